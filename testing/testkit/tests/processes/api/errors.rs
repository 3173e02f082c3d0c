//! Every error that a client can cause: its row, how to cause it, and the answer. The same table runs against
//! Ferrite and etcd.
//!
//! Errors about users are in `users`, about timeouts in `waits`, about bytes that no client library sends in
//! `wire`. `order` tests which of two errors is returned.
//!
//! Some errors are missing, because no client can cause them reliably: ER-15 and ER-62 (the caller is gone), ER-24
//! (between members), ER-43 (a race, or a JSON web token), ER-46 and ER-52 (moments around elections), ER-47 (a
//! cluster of version 2), ER-48 (a member that is about to stop), ER-59 (the moment before the cluster's first
//! version), ER-61 (3.7 only logs it), ER-63 (nothing returns it).

mod order;
mod users;
mod waits;
pub(crate) mod wire;

use std::time::{Duration, Instant};

use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{
    Client, Cluster, Ports, Process, ServerKind, WAIT_TIMEOUT, calls, eventually, launch, pb,
    requests, wait_until,
};
use pb::downgrade_request::DowngradeAction as Action;
use pb::request_op::Request as Op;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Response, Status};

use crate::{STABLE_ELECTION_MS, beside_others, put};

/// A row, its expected code and text, and whether etcd can be tested with it.
type Row = (&'static str, Code, &'static str, bool);

/// The errors of a single member, in this order, because some rows use what earlier ones have left.
const OF_ONE_MEMBER: &[Row] = &[
    (
        "ER-01 range",
        Code::InvalidArgument,
        "etcdserver: key is not provided",
        true,
    ),
    (
        "ER-01 put",
        Code::InvalidArgument,
        "etcdserver: key is not provided",
        true,
    ),
    (
        "ER-01 delete",
        Code::InvalidArgument,
        "etcdserver: key is not provided",
        true,
    ),
    (
        "ER-01 compare",
        Code::InvalidArgument,
        "etcdserver: key is not provided",
        true,
    ),
    (
        "ER-02 operation",
        Code::InvalidArgument,
        "etcdserver: key not found",
        true,
    ),
    (
        "ER-02 put",
        Code::InvalidArgument,
        "etcdserver: key not found",
        true,
    ),
    (
        "ER-03",
        Code::InvalidArgument,
        "etcdserver: value is provided",
        true,
    ),
    (
        "ER-04",
        Code::InvalidArgument,
        "etcdserver: lease is provided",
        true,
    ),
    (
        "ER-05 one level",
        Code::InvalidArgument,
        "etcdserver: too many operations in txn request",
        true,
    ),
    (
        "ER-05 nested",
        Code::InvalidArgument,
        "etcdserver: too many operations in txn request",
        true,
    ),
    (
        "ER-06",
        Code::InvalidArgument,
        "etcdserver: duplicate key given in txn request",
        true,
    ),
    (
        "ER-07",
        Code::InvalidArgument,
        "etcdserver: invalid client api version",
        true,
    ),
    (
        "ER-08 order",
        Code::InvalidArgument,
        "etcdserver: invalid sort option",
        true,
    ),
    (
        "ER-08 target",
        Code::InvalidArgument,
        "etcdserver: invalid sort option",
        true,
    ),
    (
        "ER-10 range",
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
        true,
    ),
    (
        "ER-10 compact",
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
        true,
    ),
    (
        "ER-10 hash",
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
        true,
    ),
    (
        "ER-09 range",
        Code::OutOfRange,
        "etcdserver: mvcc: required revision has been compacted",
        true,
    ),
    (
        "ER-09 compact",
        Code::OutOfRange,
        "etcdserver: mvcc: required revision has been compacted",
        true,
    ),
    (
        "ER-09 txn",
        Code::OutOfRange,
        "etcdserver: mvcc: required revision has been compacted",
        true,
    ),
    (
        "ER-12 put",
        Code::NotFound,
        "etcdserver: requested lease not found",
        true,
    ),
    (
        "ER-12 revoke",
        Code::NotFound,
        "etcdserver: requested lease not found",
        true,
    ),
    (
        "ER-13",
        Code::FailedPrecondition,
        "etcdserver: lease already exists",
        true,
    ),
    (
        "ER-14",
        Code::OutOfRange,
        "etcdserver: too large lease TTL",
        true,
    ),
    (
        "ER-16",
        Code::FailedPrecondition,
        "etcdserver: member ID already exist",
        true,
    ),
    (
        "ER-17",
        Code::FailedPrecondition,
        "etcdserver: Peer URLs already exists",
        true,
    ),
    (
        "ER-17 update",
        Code::FailedPrecondition,
        "etcdserver: Peer URLs already exists",
        true,
    ),
    (
        "ER-18",
        Code::Unknown,
        "etcdserver: re-configuration failed due to not enough started members",
        true,
    ),
    (
        "ER-19 none",
        Code::InvalidArgument,
        "etcdserver: given member URLs are invalid",
        true,
    ),
    (
        "ER-19 bad",
        Code::InvalidArgument,
        "etcdserver: given member URLs are invalid",
        true,
    ),
    (
        "ER-20 remove",
        Code::NotFound,
        "etcdserver: member not found",
        true,
    ),
    (
        "ER-20 update",
        Code::NotFound,
        "etcdserver: member not found",
        true,
    ),
    (
        "ER-20 promote",
        Code::NotFound,
        "etcdserver: member not found",
        true,
    ),
    (
        "ER-76 removed",
        Code::NotFound,
        "etcdserver: member not found",
        true,
    ),
    (
        "ER-57",
        Code::InvalidArgument,
        "etcdserver: wrong downgrade target version format",
        true,
    ),
    (
        "ER-58",
        Code::InvalidArgument,
        "etcdserver: invalid downgrade target version",
        true,
    ),
    (
        "ER-60",
        Code::FailedPrecondition,
        "etcdserver: cluster has a downgrade job in progress",
        true,
    ),
    (
        "ER-74 action",
        Code::Unknown,
        "etcdserver: unknown method",
        true,
    ),
    (
        "ER-21",
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member",
        true,
    ),
    (
        "ER-22",
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader",
        true,
    ),
    (
        "ER-23",
        Code::FailedPrecondition,
        "etcdserver: too many learner members in cluster",
        true,
    ),
    (
        "ER-25",
        Code::InvalidArgument,
        "etcdserver: request is too large",
        true,
    ),
    (
        "GR-04",
        Code::ResourceExhausted,
        "grpc: received message larger than max (2200009 vs. 2097152)",
        true,
    ),
    (
        "ER-56",
        Code::FailedPrecondition,
        "etcdserver: bad leader transferee",
        true,
    ),
    (
        "ER-11 put",
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
        true,
    ),
    (
        "ER-11 txn",
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
        true,
    ),
    (
        "ER-11 lease",
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
        true,
    ),
    (
        "ER-54 put",
        Code::DataLoss,
        "etcdserver: corrupt cluster",
        true,
    ),
    (
        "ER-54 delete",
        Code::DataLoss,
        "etcdserver: corrupt cluster",
        true,
    ),
];

/// The code and text of an error.
fn refused<T: std::fmt::Debug>(answer: Result<Response<T>, Status>) -> (Code, String) {
    match answer {
        Ok(response) => (Code::Ok, format!("{:?}", response.get_ref())),
        // The client repeats calls that fail with "unavailable" until its timeout.
        Err(status) => match calls::retried_error(&status) {
            Some(text) => (Code::Unavailable, text),
            None => (status.code(), status.message().to_owned()),
        },
    }
}

/// The code and text of the error that a stream ended with.
async fn first<T: std::fmt::Debug>(
    answer: Result<Response<tonic::Streaming<T>>, Status>,
) -> (Code, String) {
    match answer {
        Err(status) => refused::<T>(Err(status)),
        Ok(stream) => refused(match stream.into_inner().message().await {
            Ok(message) => Ok(Response::new(message)),
            Err(status) => Err(status),
        }),
    }
}

fn put_request(key: &str) -> pb::PutRequest {
    requests::put(key, "v")
}

fn puts(count: usize) -> impl Iterator<Item = Op> {
    (0..count).map(|n| Op::RequestPut(put_request(&format!("many{n}"))))
}

/// etcd never answers a membership change that comes too soon after another (CL-11), so the call is repeated.
async fn persistently<T>(
    call: impl AsyncFn() -> Result<Response<T>, Status>,
) -> Result<Response<T>, Status> {
    eventually(
        "a membership change is answered",
        WAIT_TIMEOUT,
        async || {
            tokio::time::timeout(Duration::from_secs(4), call())
                .await
                .ok()
        },
    )
    .await
}

/// Causes the error of a row.
async fn provoke(row: &str, client: &Client, cluster: &Cluster) -> (Code, String) {
    let (mut kv, mut lease) = (client.kv(), client.lease());
    let mut maintenance = client.maintenance();
    let members = || client.cluster();
    let member_add = async |request: pb::MemberAddRequest| {
        persistently(async || members().member_add(request.clone()).await).await
    };
    let member_remove = async |request: pb::MemberRemoveRequest| {
        persistently(async || members().member_remove(request).await).await
    };
    let member_update = async |request: pb::MemberUpdateRequest| {
        persistently(async || members().member_update(request.clone()).await).await
    };
    let member_promote = async |request: pb::MemberPromoteRequest| {
        persistently(async || members().member_promote(request).await).await
    };
    let own = async || calls::members(client).await.remove(0);
    let add = |url: &str, is_learner| pb::MemberAddRequest {
        peer_urls: Vec::from([url.to_owned()]),
        is_learner,
    };
    let alarm = async |action: i32, alarm: i32| {
        let request = requests::alarm(action, own().await.id, alarm);
        calls::alarm(client, request).await;
    };
    let grant = |id, ttl| pb::LeaseGrantRequest { id, ttl };
    let downgrade = async |action: Action, version: &str| {
        // The cluster may not have a version yet (ER-59).
        eventually("the cluster has its version", WAIT_TIMEOUT, async || {
            let request = requests::downgrade(action, version);
            let answer = client.maintenance().downgrade(request).await;
            let early = (answer.as_ref())
                .is_err_and(|status| status.message().contains("cluster version not found"));
            (!early).then_some(answer)
        })
        .await
    };
    match row {
        "ER-01 range" => refused(kv.range(requests::get("")).await),
        "ER-01 put" => refused(kv.put(put_request("")).await),
        "ER-01 delete" => refused(kv.delete_range(pb::DeleteRangeRequest::default()).await),
        "ER-01 compare" => {
            let compare = Vec::from([pb::Compare::default()]);
            refused(
                kv.txn(pb::TxnRequest {
                    compare,
                    ..Default::default()
                })
                .await,
            )
        }
        "ER-02 operation" => {
            let success = Vec::from([pb::RequestOp { request: None }]);
            refused(kv.txn(requests::txn_of_ops(success)).await)
        }
        "ER-02 put" => {
            let request = pb::PutRequest {
                value: bytes::Bytes::new(),
                ignore_value: true,
                ..put_request("missing")
            };
            refused(kv.put(request).await)
        }
        "ER-03" => {
            let request = pb::PutRequest {
                ignore_value: true,
                ..put_request("k")
            };
            refused(kv.put(request).await)
        }
        "ER-04" => {
            let request = pb::PutRequest {
                ignore_lease: true,
                lease: 1,
                ..put_request("k")
            };
            refused(kv.put(request).await)
        }
        "ER-05 one level" => refused(kv.txn(requests::txn(puts(129))).await),
        // KB-24: a nested transaction gets the operations that its parent leaves of the limit.
        "ER-05 nested" => {
            let inner = Op::RequestTxn(requests::txn(puts(128)));
            refused(kv.txn(requests::txn([inner])).await)
        }
        "ER-06" => {
            let twice = ["k", "k"].map(|key| Op::RequestPut(put_request(key)));
            refused(kv.txn(requests::txn(twice)).await)
        }
        "ER-07" => {
            let mut request = Request::new(requests::get("k"));
            let bad = AsciiMetadataValue::try_from(&b"\xff\xfe"[..]).unwrap();
            request.metadata_mut().insert("client-api-version", bad);
            refused(kv.range(request).await)
        }
        "ER-08 order" => refused(
            kv.range(pb::RangeRequest {
                sort_order: 3,
                ..requests::get("k")
            })
            .await,
        ),
        "ER-08 target" => refused(
            kv.range(pb::RangeRequest {
                sort_target: 5,
                ..requests::get("k")
            })
            .await,
        ),
        "ER-10 range" => refused(kv.range(requests::get_at("k", 999)).await),
        "ER-10 compact" => refused(kv.compact(requests::compaction(999)).await),
        "ER-10 hash" => refused(
            maintenance
                .hash_kv(pb::HashKvRequest { revision: 999 })
                .await,
        ),
        "ER-09 range" => {
            let revision = put(client, "k", "v").await;
            put(client, "k", "v").await;
            kv.compact(requests::physical_compaction(revision))
                .await
                .unwrap();
            refused(kv.range(requests::get_at("k", 1)).await)
        }
        "ER-09 compact" => refused(kv.compact(requests::compaction(1)).await),
        "ER-09 txn" => {
            let past = Op::RequestRange(requests::get_at("k", 1));
            let request = requests::txn([past, Op::RequestPut(put_request("k"))]);
            refused(kv.txn(request).await)
        }
        "ER-12 put" => refused(
            kv.put(pb::PutRequest {
                lease: 404,
                ..put_request("k")
            })
            .await,
        ),
        "ER-12 revoke" => refused(lease.lease_revoke(pb::LeaseRevokeRequest { id: 404 }).await),
        "ER-13" => {
            lease.lease_grant(grant(7, 600)).await.unwrap();
            refused(lease.lease_grant(grant(7, 600)).await)
        }
        "ER-14" => refused(lease.lease_grant(grant(8, 9_000_000_001)).await),
        // The ID is a hash of the URL and the current second, so two calls within a second get the same.
        "ER-16" => {
            for _ in 0..20 {
                let first = member_add(add("http://127.0.0.1:1", true)).await.unwrap();
                let answer = refused(member_add(add("http://127.0.0.1:1", true)).await);
                let id = first.into_inner().member.unwrap().id;
                member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
                if answer.1 != "etcdserver: Peer URLs already exists" {
                    return answer;
                }
            }
            panic!("no two calls within one second");
        }
        "ER-17" => refused(member_add(add(cluster.member(0).peer_url(), true)).await),
        "ER-17 update" => {
            let added = member_add(add("http://127.0.0.1:2", true)).await.unwrap();
            let id = added.into_inner().member.unwrap().id;
            let peer_urls = Vec::from([cluster.member(0).peer_url().to_owned()]);
            let answer = refused(member_update(pb::MemberUpdateRequest { id, peer_urls }).await);
            member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
            answer
        }
        "ER-18" => {
            let id = own().await.id;
            refused(member_remove(pb::MemberRemoveRequest { id }).await)
        }
        "ER-19 none" => refused(member_add(pb::MemberAddRequest::default()).await),
        "ER-19 bad" => refused(member_add(add("127.0.0.1:1", false)).await),
        "ER-20 remove" => refused(member_remove(pb::MemberRemoveRequest { id: 404 }).await),
        "ER-20 update" => {
            let peer_urls = Vec::from(["http://127.0.0.1:3".to_owned()]);
            refused(member_update(pb::MemberUpdateRequest { id: 404, peer_urls }).await)
        }
        "ER-20 promote" => refused(member_promote(pb::MemberPromoteRequest { id: 404 }).await),
        "ER-76 removed" => {
            let added = member_add(add("http://127.0.0.1:6", true)).await.unwrap();
            let id = added.into_inner().member.unwrap().id;
            member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
            refused(member_remove(pb::MemberRemoveRequest { id }).await)
        }
        "ER-57" => refused(downgrade(Action::Validate, "3.x").await),
        "ER-58" => refused(downgrade(Action::Validate, "3.0.0").await),
        "ER-60" => {
            downgrade(Action::Enable, "3.6.0").await.unwrap();
            let answer = refused(downgrade(Action::Enable, "3.6.0").await);
            // ER-61: there is no second downgrade to cancel, but 3.7 returns no error.
            for _ in 0..2 {
                downgrade(Action::Cancel, "").await.unwrap();
            }
            answer
        }
        "ER-74 action" => {
            let request = pb::DowngradeRequest {
                action: 9,
                version: String::new(),
            };
            refused(client.maintenance().downgrade(request).await)
        }
        "ER-21" => {
            let id = own().await.id;
            refused(member_promote(pb::MemberPromoteRequest { id }).await)
        }
        "ER-22" => {
            let added = member_add(add("http://127.0.0.1:4", true)).await.unwrap();
            let id = added.into_inner().member.unwrap().id;
            refused(member_promote(pb::MemberPromoteRequest { id }).await)
        }
        // The learner of the previous row still exists.
        "ER-23" => refused(member_add(add("http://127.0.0.1:5", true)).await),
        "ER-25" => {
            let value = vec![0; 1_600_000].into();
            refused(
                kv.put(pb::PutRequest {
                    value,
                    ..put_request("k")
                })
                .await,
            )
        }
        "GR-04" => {
            let value = vec![0; 2_200_000 + 9 - 3 - 5].into();
            let mut kv = large(client).kv();
            refused(
                kv.put(pb::PutRequest {
                    value,
                    ..put_request("k")
                })
                .await,
            )
        }
        "ER-56" => refused(
            maintenance
                .move_leader(pb::MoveLeaderRequest { target_id: 404 })
                .await,
        ),
        "ER-11 put" => {
            alarm(1, 1).await;
            refused(kv.put(put_request("k")).await)
        }
        "ER-11 txn" => refused(kv.txn(requests::txn(puts(1))).await),
        "ER-11 lease" => {
            let answer = refused(lease.lease_grant(grant(9, 600)).await);
            // Requests that free space are accepted.
            kv.delete_range(requests::delete("k")).await.unwrap();
            alarm(2, 1).await;
            put(client, "k", "v").await;
            answer
        }
        "ER-54 put" => {
            alarm(1, 2).await;
            refused(kv.put(put_request("k")).await)
        }
        "ER-54 delete" => {
            let request = requests::delete("k");
            let answer = refused(kv.delete_range(request).await);
            alarm(2, 2).await;
            put(client, "k", "v").await;
            answer
        }
        other => panic!("no way to bring {other} about"),
    }
}

/// A client without its own size limit, so that the server refuses large requests.
fn large(client: &Client) -> Client {
    let mut config = client.channel().config().clone();
    config.max_send_bytes = 8 << 20;
    Client::new(config).unwrap()
}

async fn one_member(kind: ServerKind) {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = client_with_timeout(cluster.member(0).endpoint(), WAIT_TIMEOUT);
    put(&client, "k", "v").await;
    let mut wrong = Vec::new();
    for (row, code, text, etcd_too) in OF_ONE_MEMBER {
        if kind == ServerKind::Etcd && !etcd_too {
            continue;
        }
        eprintln!("{kind:?}: {row}");
        let (said_code, said) = provoke(row, &client, &cluster).await;
        if (said_code, said.as_str()) != (*code, *text) {
            wrong.push(format!(
                "{row}: {said_code:?} {said:?}, not {code:?} {text:?}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{kind:?}:\n{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn errors_of_a_single_member_match_etcds() {
    let _turn = beside_others().await;
    one_member(ServerKind::Ferrite).await;
    one_member(ServerKind::Etcd).await;
}

/// A process that joins as a learner; dropping this ends it.
struct Learner {
    _process: Process,
    endpoint: String,
}

impl Learner {
    /// Adds a learner to the cluster and starts it; returns its client URL.
    async fn join(cluster: &Cluster, kind: ServerKind, ports: &mut Ports) -> (Self, Client) {
        let new = ports.member("learner");
        let request = requests::add_learner(&new.peer_url);
        // The members must have been connected for five seconds (CL-03).
        eventually("a learner can be added", WAIT_TIMEOUT, async || {
            let mut members = cluster.client(0).cluster();
            members.member_add(request.clone()).await.ok()
        })
        .await;
        // The learner may get the list of members from any of them, so all must have applied the addition.
        cluster.wait_healthy().await;
        let mut command = launch::command(kind.server());
        command.args(cluster.join_flags(&new));
        let learner = Self {
            _process: Process::silent(&mut command).expect("a server starts"),
            endpoint: new.client_url.clone(),
        };
        let client = Client::new(ferrite_client::Config::new([new.client_url])).unwrap();
        eventually("the learner knows what it is", WAIT_TIMEOUT, async || {
            let status = calls::try_status(&client).await.ok()?;
            (status.get_ref().is_learner && status.get_ref().leader != 0).then_some(())
        })
        .await;
        (learner, client)
    }
}

const NOT_FOR_LEARNERS: &str = "etcdserver: rpc not supported for learner";

async fn several_members(kind: ServerKind) {
    let ports = &mut Ports::default();
    let cluster = Cluster::builder().kinds(&[kind, kind, kind]).start().await;
    let leader = cluster.leader().await;
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);

    let ids: Vec<u64> = (cluster.statuses().await.iter())
        .map(|(_, status)| status.header.as_ref().map_or(0, |header| header.member_id))
        .collect();

    // ER-45
    let request = pb::MoveLeaderRequest {
        target_id: ids[follower],
    };
    let answer = refused(
        cluster
            .client(follower)
            .maintenance()
            .move_leader(request)
            .await,
    );
    assert_eq!(
        answer,
        (Code::FailedPrecondition, "etcdserver: not leader".into())
    );

    // ER-55 and GR-08: which calls a learner answers.
    let (learner, at_learner) = Learner::join(&cluster, kind, ports).await;
    let mut kv = at_learner.kv();
    let no = (Code::FailedPrecondition, NOT_FOR_LEARNERS.to_owned());
    assert_eq!(refused(kv.range(requests::get("k")).await), no);
    assert_eq!(refused(kv.put(put_request("k")).await), no);
    assert_eq!(refused(kv.txn(requests::txn([])).await), no);
    let leases = pb::LeaseLeasesRequest {};
    assert_eq!(refused(at_learner.lease().lease_leases(leases).await), no);
    assert_eq!(
        refused(
            at_learner
                .cluster()
                .member_list(pb::MemberListRequest {
                    linearizable: false,
                })
                .await
        ),
        no
    );
    let txn_of_reads = requests::txn([Op::RequestRange(requests::serializable_get("k"))]);
    assert_eq!(refused(kv.txn(txn_of_reads).await), no);
    let maintenance = || at_learner.maintenance();
    let hash = pb::HashRequest {};
    assert_eq!(refused(maintenance().hash(hash).await), no);
    let hash = pb::HashKvRequest { revision: 0 };
    assert_eq!(refused(maintenance().hash_kv(hash).await), no);
    let alarms = pb::AlarmRequest::default();
    assert_eq!(refused(maintenance().alarm(alarms).await), no);
    let defragment = pb::DefragmentRequest {};
    assert_eq!(refused(maintenance().defragment(defragment).await), no);
    let status = pb::AuthStatusRequest {};
    assert_eq!(refused(at_learner.auth().auth_status(status).await), no);
    let health = ferrite_testkit::health::HealthCheckRequest::default();
    assert_eq!(refused(at_learner.health().check(health.clone()).await), no);
    // A stream may report the error before or with its first answer.
    let watch = at_learner.watch().watch(tokio_stream::empty()).await;
    assert_eq!(first(watch).await, no);
    let mut lease = at_learner.lease();
    let renewals = lease.lease_keep_alive(tokio_stream::empty()).await;
    assert_eq!(first(renewals).await, no);
    assert_eq!(first(at_learner.health().watch(health).await).await, no);
    if kind == ServerKind::Ferrite {
        let mut request = Request::new(requests::get("k"));
        let bad = AsciiMetadataValue::try_from(&b"\xff\xfe"[..]).unwrap();
        request.metadata_mut().insert("client-api-version", bad);
        assert_eq!(refused(kv.range(request).await), no, "before the version");
    }
    let snapshot = maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut snapshot = snapshot.unwrap().into_inner();
    let piece = snapshot.message().await.unwrap().expect("a piece");
    assert!(!piece.blob.is_empty() && piece.header.is_none());
    drop(snapshot);
    let serializable = requests::serializable_get("k");
    kv.range(serializable).await.unwrap();
    let status = calls::try_status(&at_learner).await.unwrap();
    assert!(status.get_ref().is_learner);
    // ER-56: a learner cannot become the leader.
    let own = status.into_inner().header;
    let target_id = own.expect("a header").member_id;
    let request = pb::MoveLeaderRequest { target_id };
    let mut at_leader = cluster.client(leader).maintenance();
    assert_eq!(
        refused(at_leader.move_leader(request).await),
        (
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee".into()
        )
    );
    if kind == ServerKind::Ferrite {
        // HT-04; etcd 3.5.1 does not have this check.
        let ready = crate::support::wire::get(&learner.endpoint, "/readyz/non_learner").await;
        assert_eq!(
            ready.body,
            "[-]non_learner failed: not supported for learner\n\n"
        );
    }
    drop(learner);

    // ER-53: one voter is down, so removing another would cost the quorum.
    cluster.member(other).kill9();
    let gone = format!("{:x}", ids[other]);
    wait_until("the loss of a voter is noticed", async || {
        let log = cluster.member(leader).log();
        log.lines()
            .any(|line| line.contains("peer became inactive") && line.contains(&gone))
    })
    .await;
    let client = cluster.client(leader);
    let request = pb::MemberRemoveRequest { id: ids[follower] };
    let answer = refused(client.cluster().member_remove(request).await);
    assert_eq!(
        answer,
        (Code::Unavailable, "etcdserver: unhealthy cluster".into())
    );

    // ER-44 and ER-49: without a quorum.
    cluster.member(follower).kill9();
    let answer = eventually("the leader notices", WAIT_TIMEOUT, async || {
        let mut request = Request::new(requests::serializable_get("k"));
        request
            .metadata_mut()
            .insert("hasleader", AsciiMetadataValue::from_static("true"));
        let answer = refused(client.kv().range(request).await);
        (answer.0 != Code::Ok).then_some(answer)
    })
    .await;
    assert_eq!(answer, (Code::Unavailable, "etcdserver: no leader".into()));
    // GR-06: a call that requires a leader fails before anything else is checked.
    let mut request = Request::new(requests::get(""));
    let required = AsciiMetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", required);
    let answer = refused(client.kv().range(request).await);
    assert_eq!(answer, (Code::Unavailable, "etcdserver: no leader".into()));
    let waiting = |limit| client_with_timeout(cluster.member(leader).endpoint(), limit);
    // The member gives up the read after seven seconds, or later on a busy machine.
    let (reader, writer) = (waiting(WAIT_TIMEOUT), waiting(Duration::from_secs(10)));
    let since = Instant::now();
    let (mut reads, mut writes) = (reader.kv(), writer.kv());
    let (read, write) = tokio::join!(
        reads.range(requests::get("k")),
        writes.put(put_request("k"))
    );
    assert_eq!(
        refused(read),
        (Code::Unavailable, "etcdserver: request timed out".into())
    );
    let (code, text) = refused(write);
    assert_eq!(text, "context deadline exceeded");
    if kind == ServerKind::Ferrite {
        assert_eq!(code, Code::DeadlineExceeded);
    }
    assert!(
        since.elapsed() >= Duration::from_secs(6),
        "{:?}",
        since.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_a_ferrite_cluster_match_the_table() {
    let _turn = beside_others().await;
    several_members(ServerKind::Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn errors_of_an_etcd_cluster_match_the_table() {
    let _turn = beside_others().await;
    several_members(ServerKind::Etcd).await;
}

/// Raft drops a membership change while another is not applied yet; the caller must still get an answer (CL-11).
#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_may_follow_each_other_at_once() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let mut members = cluster.client(0).cluster();
    for n in 0..50 {
        let request = requests::add_learner(format!("http://127.0.0.1:{}", n + 1));
        let added = members.member_add(request).await.unwrap().into_inner();
        let id = added.member.unwrap().id;
        let request = pb::MemberRemoveRequest { id };
        members.member_remove(request).await.unwrap();
    }
}

/// GR-12: the header of every answer, and which answers have none or no revision.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn response_headers_match_etcds() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        let cluster = Cluster::builder()
            .election_ms(STABLE_ELECTION_MS)
            .kinds(&[kind, kind])
            .start()
            .await;
        let leader = cluster.leader().await;
        let client = cluster.client(leader);
        put(&client, "k", "1").await;
        put(&client, "k", "2").await;
        let revision = put(&client, "k", "3").await;
        let ids: Vec<u64> = (cluster.statuses().await.iter())
            .map(|(_, status)| status.header.as_ref().map_or(0, |header| header.member_id))
            .collect();
        let check = |header: Option<pb::ResponseHeader>, revision: i64| {
            let header = header.expect("a header");
            assert_eq!(header.member_id, ids[leader], "{kind:?}");
            assert!(header.cluster_id != 0 && header.raft_term > 0, "{kind:?}");
            assert_eq!(header.revision, revision, "{kind:?}");
        };
        let mut kv = client.kv();
        let compaction = requests::physical_compaction(revision);
        let answer = kv.compact(compaction).await.unwrap().into_inner();
        check(answer.header, revision);
        let mut maintenance = client.maintenance();
        let answer = maintenance.hash(pb::HashRequest {}).await.unwrap();
        check(answer.into_inner().header, revision);
        let answer = maintenance.hash_kv(pb::HashKvRequest { revision: 0 });
        check(answer.await.unwrap().into_inner().header, revision);
        let answer = maintenance.alarm(pb::AlarmRequest::default());
        check(answer.await.unwrap().into_inner().header, revision);
        let answer = client.auth().auth_status(pb::AuthStatusRequest {}).await;
        check(answer.unwrap().into_inner().header, revision);
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
        let answer = client.lease().lease_grant(grant).await.unwrap();
        check(answer.into_inner().header, revision);
        let ask = pb::LeaseTimeToLiveRequest {
            id: 404,
            keys: true,
        };
        let answer = client.lease().lease_time_to_live(ask).await.unwrap();
        check(answer.into_inner().header, revision);
        let answer = calls::try_linearizable_members(&client).await.unwrap();
        check(answer.into_inner().header, 0);
        // One watch from a compacted revision, then one for future events.
        let (watches, receiver) = tokio::sync::mpsc::unbounded_channel();
        for start_revision in [1, 0] {
            let create = requests::watcher("k", "", start_revision);
            let create = pb::watch_request::RequestUnion::CreateRequest(create);
            let request_union = Some(create);
            watches.send(pb::WatchRequest { request_union }).unwrap();
        }
        let receiver = tokio_stream::wrappers::UnboundedReceiverStream::new(receiver);
        let mut stream = client.watch().watch(receiver).await.unwrap().into_inner();
        let (mut created, mut canceled) = (0, 0);
        while created < 2 || canceled < 1 {
            let answer = stream.message().await.unwrap().expect("an answer");
            if answer.created {
                created += 1;
                check(answer.header, revision);
            } else {
                canceled += 1;
                assert_eq!((answer.canceled, answer.compact_revision), (true, revision));
                check(answer.header, 0);
            }
        }
        let mut pieces = maintenance
            .snapshot(pb::SnapshotRequest {})
            .await
            .unwrap()
            .into_inner();
        while let Some(piece) = pieces.message().await.unwrap() {
            assert_eq!(piece.header, None, "{kind:?}");
        }
        let answer = maintenance.defragment(pb::DefragmentRequest {}).await;
        assert_eq!(answer.unwrap().into_inner().header, None, "{kind:?}");
        let target_id = ids[1 - leader];
        let request = pb::MoveLeaderRequest { target_id };
        let answer = maintenance.move_leader(request).await.unwrap();
        assert_eq!(answer.into_inner().header, None, "{kind:?}");
    }
}
