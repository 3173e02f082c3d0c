//! The order of the server's checks: which error a call with two faults returns.

use ferrite_client::pb;
use ferrite_proto::authpb::permission::Type;
use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT, requests};
use pb::alarm_request::AlarmAction;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request};

use super::{large, puts, refused};
use crate::beside_others;
use crate::security::auth::{
    CHEAP, add_role, add_user, grant_role, permit, switch_on, token, with_token,
};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const NO_KEY: &str = "etcdserver: key is not provided";
const DENIED: &str = "etcdserver: permission denied";
const BAD_TOKEN: &str = "etcdserver: invalid auth token";
const CORRUPT: &str = "etcdserver: corrupt cluster";

fn put_of(key: &str, size: usize) -> pb::PutRequest {
    requests::put(key, vec![b'v'; size])
}

/// A request with a client version that is not valid text.
fn of_bad_version<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let bad = AsciiMetadataValue::try_from(&b"\xff\xfe"[..]).unwrap();
    request.metadata_mut().insert("client-api-version", bad);
    request
}

async fn without_room(kind: ServerKind) {
    let cluster = Cluster::builder().kinds(&[kind]);
    let flags = [CHEAP, "--quota-backend-bytes=1"];
    let cluster = cluster.extra_args(&flags).start().await;
    let client = cluster.client(0);
    switch_on(&client).await;
    let stranger = with_token(&cluster, 0, "nobody.1");
    let mut wrong = Vec::new();
    let mut check = |what: &str, said: (Code, String), text: &str| {
        if said.1 != text {
            wrong.push(format!("{what}: {said:?}, not {text:?}"));
        }
    };
    // The server checks for free space before the request itself and before the token.
    let (mut kv, mut lease) = (stranger.kv(), stranger.lease());
    let said = refused(kv.put(put_of("", 1)).await);
    check("room before key", said, NO_SPACE);
    let said = refused(kv.txn(requests::txn(puts(129))).await);
    check("room before operations", said, NO_SPACE);
    let grant = pb::LeaseGrantRequest { id: 1, ttl: 60 };
    let said = refused(lease.lease_grant(grant).await);
    check("room before token", said, NO_SPACE);
    if kind == ServerKind::Ferrite {
        let said = refused(kv.put(of_bad_version(put_of("k", 1))).await);
        let text = "etcdserver: invalid client api version";
        check("version before room", said, text);
    }
    // Requests that need no space go on to the next check.
    let delete = pb::DeleteRangeRequest::default();
    let said = refused(kv.delete_range(delete).await);
    check("key before token", said, NO_KEY);
    assert!(wrong.is_empty(), "{kind:?}:\n{}", wrong.join("\n"));
}

async fn with_users(kind: ServerKind) {
    let cluster = Cluster::builder().kinds(&[kind]).extra_args(&[CHEAP]);
    let cluster = cluster.start().await;
    let client = cluster.client(0);
    crate::put(&client, "a", "1").await;
    let revision = crate::put(&client, "a", "2").await;
    add_user(&client, "user", "userpw").await.expect("a user");
    add_role(&client, "role").await.expect("a role");
    let permitted = permit(&client, "role", Type::Readwrite, "mine", "").await;
    permitted.expect("a permission");
    grant_role(&client, "user", "role").await.expect("granted");
    switch_on(&client).await;
    let as_user = async |name: &str| {
        let given = token(&client, name, &format!("{name}pw")).await;
        with_token(&cluster, 0, &given.expect("a token"))
    };
    let (root, user) = (as_user("root").await, as_user("user").await);
    let stranger = with_token(&cluster, 0, "nobody.1");
    let mut wrong = Vec::new();
    let mut check = |what: &str, said: (Code, String), text: &str| {
        if said.1 != text {
            wrong.push(format!("{what}: {said:?}, not {text:?}"));
        }
    };

    // The request is checked before the token.
    let said = refused(stranger.kv().range(requests::get("")).await);
    check("range: key before token", said, NO_KEY);
    let said = refused(stranger.kv().put(put_of("", 1)).await);
    check("put: key before token", said, NO_KEY);
    let said = refused(stranger.kv().txn(requests::txn(puts(129))).await);
    let text = "etcdserver: too many operations in txn request";
    check("txn: operations before token", said, text);
    let bad = pb::MemberAddRequest::default();
    let said = refused(user.cluster().member_add(bad).await);
    let text = "etcdserver: given member URLs are invalid";
    check("member add: URLs before permission", said, text);

    // The token is checked before the size.
    let huge = put_of("k", 1_600_000);
    let said = refused(large(&stranger).kv().put(huge.clone()).await);
    check("put: token before size", said, BAD_TOKEN);
    // The size is checked before the permission.
    let said = refused(large(&user).kv().put(huge).await);
    let text = "etcdserver: request is too large";
    check("put: size before permission", said, text);

    // The permission is checked before the revision.
    let future = requests::get_at("k", revision + 100);
    let said = refused(user.kv().range(future.clone()).await);
    check("range: permission before revision", said, DENIED);
    let own = pb::RangeRequest {
        key: "mine".into(),
        ..future
    };
    let said = refused(user.kv().range(own).await);
    let text = "etcdserver: mvcc: required revision is a future revision";
    check("range: what is permitted", said, text);
    let compaction = requests::compaction(revision + 100);
    let unknown = requests::downgrade(99, "bad");
    if kind == ServerKind::Ferrite {
        // etcd 3.5.1 allows these to all users.
        let said = refused(user.kv().compact(compaction).await);
        check("compact: root before revision", said, DENIED);
        let transfer = pb::MoveLeaderRequest { target_id: 404 };
        let said = refused(user.maintenance().move_leader(transfer).await);
        check("move leader: root before target", said, DENIED);
        let said = refused(user.maintenance().downgrade(unknown.clone()).await);
        check("downgrade: root before action", said, DENIED);
    }
    let said = refused(root.maintenance().downgrade(unknown).await);
    check("downgrade: action", said, "etcdserver: unknown method");

    // When a write is applied: first the alarms, then the permission, then the store.
    let leased = |key: &str| pb::PutRequest {
        lease: 404,
        ..put_of(key, 1)
    };
    let said = refused(user.kv().put(leased("k")).await);
    check("put: permission before lease", said, DENIED);
    let said = refused(user.kv().put(leased("mine")).await);
    let text = "etcdserver: requested lease not found";
    check("put: lease", said, text);
    let alarm = async |action: AlarmAction, alarm: pb::AlarmType| {
        let request = requests::alarm(action, 0, alarm);
        root.maintenance().alarm(request).await.expect("alarms");
    };
    alarm(AlarmAction::Activate, pb::AlarmType::Nospace).await;
    let said = refused(user.kv().put(leased("k")).await);
    check("put: space before permission", said, NO_SPACE);
    let delete = requests::delete("k");
    if kind == ServerKind::Ferrite {
        // During a space alarm etcd 3.5.1 lets all users delete.
        let said = refused(user.kv().delete_range(delete.clone()).await);
        check("delete: no space needed", said, DENIED);
    }
    alarm(AlarmAction::Activate, pb::AlarmType::Corrupt).await;
    let said = refused(user.kv().put(leased("k")).await);
    check("put: corruption before space", said, CORRUPT);
    let said = refused(user.kv().delete_range(delete).await);
    check("delete: corruption before permission", said, CORRUPT);
    // Reads are not applied through the log, so alarms do not affect them.
    let said = refused(user.kv().range(requests::get("k")).await);
    check("range: permission, whatever the alarms", said, DENIED);
    alarm(AlarmAction::Deactivate, pb::AlarmType::Corrupt).await;
    alarm(AlarmAction::Deactivate, pb::AlarmType::Nospace).await;
    let said = refused(user.kv().put(leased("k")).await);
    check("put: after the alarms", said, DENIED);
    assert!(wrong.is_empty(), "{kind:?}:\n{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_request_with_two_errors_gets_the_same_one_as_in_etcd() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        tokio::join!(without_room(kind), with_users(kind));
    }
}

/// Writes until the quota is reached; returns how many refused writes were executed.
async fn refused_and_there(kind: ServerKind) -> i64 {
    const WRITERS: usize = 8;
    const WRITES_MAX: usize = 200;
    let cluster = Cluster::builder().kinds(&[kind]);
    let flag = "--quota-backend-bytes=8388608";
    let cluster = cluster.extra_args(&[flag]).start().await;
    let client = client_with_timeout(cluster.member(0).endpoint(), WAIT_TIMEOUT);
    // At any time, most of these writes have passed the first check and are not applied yet.
    let writers = (0..WRITERS).map(|writer| {
        let client = client.clone();
        tokio::spawn(async move {
            for n in 0..WRITES_MAX {
                let key = format!("k{writer}/{n}");
                let said = refused(client.kv().put(put_of(&key, 500_000)).await);
                if said.0 != Code::Ok {
                    return (key, said);
                }
            }
            panic!("{kind:?}: there is no end of room");
        })
    });
    let mut there = 0;
    for writer in writers.collect::<Vec<_>>() {
        let (key, said) = writer.await.expect("a refusal");
        assert_eq!(said, (Code::ResourceExhausted, NO_SPACE.to_owned()));
        let found = client.kv().range(requests::get(&key)).await.unwrap();
        there += found.get_ref().count;
    }
    let request = pb::AlarmRequest {
        alarm: pb::AlarmType::Nospace as i32,
        ..Default::default()
    };
    ferrite_testkit::wait_until("the alarm is raised", async || {
        let alarms = client.maintenance().alarm(request).await.unwrap();
        alarms.get_ref().alarms.len() == 1
    })
    .await;
    there
}

/// The server checks the quota again when it applies a write. If the quota is exceeded by then, it executes the
/// write and raises the alarm. etcd returns an error for that write.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_write_that_is_refused_for_space_was_not_executed_unlike_in_etcd() {
    const TRIES: usize = 6;
    let _turn = beside_others().await;
    // Which writes are in progress when the file grows depends on timing.
    let mut executed_by_etcd = 0;
    for _ in 0..TRIES {
        assert_eq!(refused_and_there(ServerKind::Ferrite).await, 0);
        if executed_by_etcd == 0 {
            executed_by_etcd = refused_and_there(ServerKind::Etcd).await;
        }
    }
    assert!(executed_by_etcd > 0, "the load never meets that moment");
}
