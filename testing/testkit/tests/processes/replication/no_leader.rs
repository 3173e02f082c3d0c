//! A single member without a leader: which calls it answers, which fail, and which wait.

use std::time::{Duration, Instant};

use ferrite_client::{Config, last_failure};
use ferrite_testkit::calls::error_text;
use ferrite_testkit::{Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, pb, requests};
use pb::alarm_request::AlarmAction;
use tonic::Status;

use crate::{beside_others, put};

/// Longer than every time limit of the server, the longest of which is seven seconds.
const CALLERS_LIMIT: Duration = Duration::from_secs(9);

/// The member may be cut off from a cluster that has changed the key and the leases since.
async fn refuses_reads_without_a_serializable_option(cluster: &Cluster, member: usize) {
    let endpoint = cluster.member(member).endpoint();
    let client = calls::client_with_timeout(endpoint, Duration::from_millis(500));
    let mut holds_lock = requests::txn_if(vec![requests::value_equals("k", "v")], Vec::new());
    let compared = client.kv().txn(holds_lock.clone()).await;
    compared.expect_err("a comparison needs a quorum");
    let listed = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
    listed.expect_err("the list of leases needs a quorum");

    let local = pb::request_op::Request::RequestRange(requests::serializable_get("k"));
    holds_lock.success.push(requests::op(local));
    let compared = calls::txn(&cluster.client(member), holds_lock).await;
    assert!(compared.succeeded);
}

async fn alone_and_asked(kind: ServerKind) {
    let cluster = Cluster::builder()
        .kinds(&[kind; 3])
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let (left, mut ids) = ((leader + 1) % 3, Vec::new());
    let client = cluster.client(left);
    for id in [70, 7, 700] {
        let request = pb::LeaseGrantRequest { id, ttl: 600 };
        client.lease().lease_grant(request).await.expect("a lease");
        ids.push(id);
    }
    put(&client, "k", "v").await;
    let alarm = |action: AlarmAction, alarm: pb::AlarmType| requests::alarm(action, 123, alarm);
    let raised = alarm(AlarmAction::Activate, pb::AlarmType::Nospace);
    let raised = client.maintenance().alarm(raised).await;
    raised.expect("an alarm");
    let members = calls::try_linearizable_members(&client)
        .await
        .expect("a list")
        .into_inner()
        .members;
    let spare = members
        .iter()
        .find(|member| member.name == format!("m{leader}"));
    let spare = spare.expect("the leader is listed").id;

    // LE-07: a follower returns the leases, in any order.
    let leases = async || {
        let found = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
        let found = found.expect("leases").into_inner().leases;
        let mut found: Vec<i64> = found.iter().map(|lease| lease.id).collect();
        found.sort_unstable();
        found
    };
    ids.sort_unstable();
    assert_eq!(leases().await, ids, "{kind:?}");

    cluster.member(leader).kill9();
    cluster.member((leader + 2) % 3).kill9();
    // MN-01, MN-11: calls that the member answers by itself.
    let status = eventually("it notices that nobody leads", WAIT_TIMEOUT, async || {
        let status = calls::status(&client).await;
        (status.leader == 0).then_some(status)
    })
    .await;
    // Go's text format randomly doubles the space.
    let errors: Vec<String> = (status.errors.iter())
        .map(|error| error.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    assert_eq!(
        errors,
        ["etcdserver: no leader", "memberID:123 alarm:NOSPACE"],
        "{kind:?}"
    );
    if kind == ServerKind::Ferrite {
        assert_eq!(status.db_size_quota, 2 << 30, "the default");
        refuses_reads_without_a_serializable_option(&cluster, left).await;
    }

    // MN-11, CL-11: calls that need the log.
    let with_timeout = |timeout| {
        let mut config = Config::new([cluster.member(left).endpoint()]);
        config.call_timeout = Some(timeout);
        Client::new(config).expect("a loopback endpoint")
    };
    let (patient, unlimited) = (with_timeout(CALLERS_LIMIT), with_timeout(20 * WAIT_TIMEOUT));
    let timed = async |what: &str, call: std::pin::Pin<Box<dyn Future<Output = Status> + '_>>| {
        let begin = Instant::now();
        (what.to_owned(), call.await, begin.elapsed())
    };
    let peer_urls = Vec::from(["http://127.0.0.1:1".to_owned()]);
    let add = pb::MemberAddRequest {
        peer_urls: peer_urls.clone(),
        is_learner: false,
    };
    let update = pb::MemberUpdateRequest {
        id: spare,
        peer_urls,
    };
    let list = alarm(AlarmAction::Get, pb::AlarmType::None);
    let (alarms, added, removed, updated) = tokio::join!(
        timed(
            "alarms",
            Box::pin(async {
                let mut maintenance = unlimited.maintenance();
                let call = tokio::time::timeout(WAIT_TIMEOUT, maintenance.alarm(list));
                let ended = call.await.expect("the server has its own time limit");
                ended.expect_err("no quorum")
            })
        ),
        timed(
            "add",
            Box::pin(async {
                patient
                    .cluster()
                    .member_add(add)
                    .await
                    .expect_err("no quorum")
            })
        ),
        timed(
            "remove",
            Box::pin(async {
                calls::try_remove_member(&patient, spare)
                    .await
                    .expect_err("no quorum")
            })
        ),
        timed(
            "update",
            Box::pin(async {
                patient
                    .cluster()
                    .member_update(update)
                    .await
                    .expect_err("no quorum")
            })
        ),
    );
    assert!(
        error_text(&alarms.1).contains("context deadline exceeded"),
        "{kind:?}: {alarms:?}"
    );

    for (what, status, took) in [added, removed, updated] {
        // The member also knows the caller's deadline, and may be the first to report it. etcd may do so by resetting the stream.
        assert!(
            status.message().contains("context deadline exceeded")
                && (kind == ServerKind::Etcd
                    || last_failure(&status).is_none_or(|it| it == "context deadline exceeded")),
            "{kind:?} {what}: {status:?}"
        );
        assert!(took >= CALLERS_LIMIT, "{kind:?} {what} after {took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_without_a_leader_serves_local_reads_and_refuses_writes() {
    let _turn = beside_others().await;
    tokio::join!(
        alone_and_asked(ServerKind::Ferrite),
        alone_and_asked(ServerKind::Etcd)
    );
}
