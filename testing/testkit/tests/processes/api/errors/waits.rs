//! Errors about timeouts: a member that lags behind, a lost leader, calls without a response.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ferrite_client::pb;
use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{
    Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, requests, wait_until,
};
use pb::watch_request::RequestUnion;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request};

use super::{put_request, refused, wire};
use crate::{beside_others, http_get, put};

const ELECTION: Duration = Duration::from_secs(1);

/// A client of one member that waits longer than the server does, and does not retry.
fn patient(cluster: &Cluster, member: usize) -> Client {
    client_with_timeout(cluster.member(member).endpoint(), WAIT_TIMEOUT)
}

async fn ids(cluster: &Cluster) -> Vec<u64> {
    (cluster.statuses().await.iter())
        .map(|(_, status)| status.header.as_ref().map_or(0, |header| header.member_id))
        .collect()
}

fn put_at(client: &Client, key: &'static str) -> tokio::task::JoinHandle<(Code, String)> {
    let client = client.clone();
    tokio::spawn(async move { refused(client.kv().put(put_request(key)).await) })
}

/// ER-50: the leader is paused before it can log the puts, and another member is elected. etcd loses the puts, and
/// the new leader names the cause. Ferrite proposes them again.
async fn lost_with_its_leader(kind: ServerKind) -> Said {
    let cluster = Cluster::builder().kinds(&[kind, kind, kind]).start().await;
    let leader = cluster.leader().await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let clients = followers.map(|follower| patient(&cluster, follower));
    for client in &clients {
        calls::range(client, requests::get("k")).await;
    }
    cluster.member(leader).pause();
    // The puts must come at most two election timeouts before the new leader, because etcd looks for the cause only
    // within that time.
    tokio::time::sleep(ELECTION / 2).await;
    let calls = clients.map(|client| put_at(&client, "k"));
    let elected = cluster.leader().await;
    if kind == ServerKind::Ferrite {
        for call in calls {
            let said = call.await.unwrap();
            if said.0 != Code::Ok {
                return Err(format!("{said:?}"));
            }
        }
        return Ok(());
    }
    for (follower, call) in followers.into_iter().zip(calls) {
        let text = match follower == elected {
            true => "etcdserver: request timed out, possibly due to previous leader failure",
            false => "etcdserver: request timed out",
        };
        expect(&call.await.unwrap(), text)?;
    }
    Ok(())
}

/// ER-51: a leader has lost its followers and is paused before it steps down.
async fn lost_with_its_followers(kind: ServerKind) -> Said {
    // With this timeout it is still the leader when it is paused, even on a slow machine.
    let cluster = Cluster::builder()
        .kinds(&[kind, kind, kind])
        .extra_args(&["--election-timeout=3000"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let client = patient(&cluster, leader);
    calls::range(&client, requests::get("k")).await;
    let gone = [(leader + 1) % 3, (leader + 2) % 3];
    gone.into_iter()
        .for_each(|member| cluster.member(member).kill9());
    let call = put_at(&client, "k");
    let noticed = async || {
        let log = cluster.member(leader).log();
        let lost = log.matches("peer became inactive").count();
        // The put must already wait in the server, or it would start to wait only after the pause.
        let page = http_get(cluster.member(leader).endpoint(), "/metrics").await;
        let waits = page.contains("\netcd_server_proposals_pending 1\n");
        (lost >= 2 && waits).then_some(())
    };
    eventually(
        "the put waits, and the links are lost",
        WAIT_TIMEOUT,
        noticed,
    )
    .await;
    cluster.member(leader).pause();
    // The request timeout of eleven seconds passes.
    tokio::time::sleep(Duration::from_millis(11_500)).await;
    cluster.member(leader).resume();
    let said = call.await.unwrap();
    let text = "etcdserver: request timed out, possibly due to connection lost";
    expect(&said, text)
}

/// ER-49: the leader accepted the put, then lost its followers and stepped down before the timeout.
async fn taken_and_left(kind: ServerKind) -> Said {
    let cluster = Cluster::builder().kinds(&[kind, kind, kind]).start().await;
    let leader = cluster.leader().await;
    let client = patient(&cluster, leader);
    calls::range(&client, requests::get("k")).await;
    let gone = [(leader + 1) % 3, (leader + 2) % 3];
    gone.into_iter()
        .for_each(|member| cluster.member(member).kill9());
    let said = put_at(&client, "k").await.unwrap();
    expect(&said, "etcdserver: request timed out")
}

/// `Err` describes an unexpected answer: it is wrong, or the machine was too slow for the planned timing.
type Said = Result<(), String>;

fn expect(said: &(Code, String), text: &str) -> Said {
    match *said == (Code::Unavailable, text.to_owned()) {
        true => Ok(()),
        false => Err(format!("{said:?} instead of {text:?}")),
    }
}

/// Repeats a case up to three times. The answer depends on tenths of a second: on a busy machine an election or a
/// pause comes late, and another cause is then the true one. Three failures in a row are no coincidence.
async fn said_once_in_three<F: Future<Output = Said>>(kind: ServerKind, case: fn(ServerKind) -> F) {
    let mut others = Vec::new();
    for _ in 0..3 {
        match case(kind).await {
            Ok(()) => return,
            Err(other) => others.push(other),
        }
    }
    panic!("{kind:?}: {others:?}");
}

async fn time_outs(kind: ServerKind) {
    tokio::join!(
        said_once_in_three(kind, lost_with_its_leader),
        said_once_in_three(kind, lost_with_its_followers),
        said_once_in_three(kind, taken_and_left)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_error_names_its_cause() {
    let _turn = beside_others().await;
    time_outs(ServerKind::Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn a_timeout_error_of_etcd_names_its_cause() {
    let _turn = beside_others().await;
    time_outs(ServerKind::Etcd).await;
}

/// A leader that transfers its leadership accepts no proposals. Ferrite holds them back until the new leader is
/// known. etcd refuses those of its own clients and loses those of followers.
async fn transfer(kind: ServerKind) {
    // The transfer lasts for one election timeout, in which the puts must arrive.
    let builder = Cluster::builder().election_ms(2_500);
    let cluster = builder.kinds(&[kind, kind, kind]).start().await;
    let leader = cluster.leader().await;
    let (target, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = patient(&cluster, leader);
    let follower = patient(&cluster, other);
    put(&client, "k", "v").await;
    calls::range(&follower, requests::get("k")).await;
    let target_id = ids(&cluster).await[target];
    cluster.member(target).pause();
    let since = Instant::now();
    let moving = {
        let endpoint = cluster.member(leader).endpoint().to_owned();
        tokio::spawn(async move {
            let path = "/etcdserverpb.Maintenance/MoveLeader";
            let request = pb::MoveLeaderRequest { target_id };
            wire::call(&endpoint, path, "application/grpc", Some("3S"), &request).await
        })
    };
    let started = "leadership transfer starting";
    cluster.member(leader).await_log(started).await;
    let forwarded = put_at(&follower, "f");
    if kind == ServerKind::Ferrite {
        put(&client, "k", "held").await;
        let (code, text) = forwarded.await.unwrap();
        assert_eq!(code, Code::Ok, "{text}");
        return check_transfer(moving.await.unwrap().status, kind);
    }
    let dropped = eventually("a proposal is dropped", WAIT_TIMEOUT, async || {
        let said = refused(client.kv().put(put_request("k")).await);
        (said.0 != Code::Ok).then_some(said)
    });
    let dropped = dropped.await;
    assert_eq!(
        dropped,
        (Code::Unknown, "raft proposal dropped".into()),
        "{kind:?}"
    );
    check_transfer(moving.await.unwrap().status, kind);
    assert!(since.elapsed() >= Duration::from_secs(3), "{kind:?}");
    // The transfer is given up after an election timeout.
    put(&client, "k", "v").await;
    let (code, text) = forwarded.await.unwrap();
    assert_eq!(code, Code::Unavailable, "{kind:?}: {text}");
    assert!(text.starts_with("etcdserver: request timed out"), "{text}");
}

/// The transfer to a member that does not respond has failed.
fn check_transfer(status: (u32, String), kind: ServerKind) {
    let own = "etcdserver: request timed out, leader transfer took too long";
    // The call and the transfer time out at the same moment, and etcd reports either of them.
    let expired = kind == ServerKind::Etcd && status == (4, "context deadline exceeded".to_owned());
    assert!(
        expired || status == (2, own.to_owned()),
        "{kind:?}: {status:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn requests_during_a_leader_transfer_fail_as_in_etcd() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        transfer(kind).await;
    }
}

/// ER-26: the member has committed more entries than it may have waiting to be applied.
async fn behind(kind: ServerKind) {
    const KEYS: usize = 20_000;
    const FLOOD: usize = 5_200;
    const LAG_MAX: u64 = 5_000;
    /// Long enough to commit all puts, on a busy machine too.
    const STANDSTILL: Duration = Duration::from_secs(12);
    const READS_TRIED: usize = 4;
    const READS_MAX: usize = 120;
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = patient(&cluster, 0);
    let fill = (0..KEYS / 100).map(|batch| {
        let client = client.clone();
        tokio::spawn(async move {
            let ops = (0..100).map(|n| {
                let key = format!("many/{batch}/{n}");
                pb::request_op::Request::RequestPut(put_request(&key))
            });
            client.kv().txn(requests::txn(ops)).await.expect("room")
        })
    });
    for batch in fill.collect::<Vec<_>>() {
        batch.await.unwrap();
    }
    // A transaction that takes long to apply, because it reads and sorts everything repeatedly.
    let slow = |reads: usize| {
        let client = client.clone();
        let everything = pb::RangeRequest {
            range_end: "z".into(),
            sort_order: pb::range_request::SortOrder::Descend as i32,
            sort_target: pb::range_request::SortTarget::Value as i32,
            limit: 1,
            ..requests::get("many")
        };
        let read = pb::request_op::Request::RequestRange(everything);
        let write = pb::request_op::Request::RequestPut(put_request("slow"));
        let slow = requests::txn(std::iter::repeat_n(read, reads).chain([write]));
        tokio::spawn(async move { client.kv().txn(slow).await.map(drop) })
    };
    // Uses the shortest measurement: the machine may be busy now and idle later.
    let mut one = Duration::MAX;
    for _ in 0..4 {
        let since = Instant::now();
        slow(READS_TRIED).await.unwrap().expect("a slow one");
        one = one.min(since.elapsed() / READS_TRIED as u32);
    }
    let mut reads = (STANDSTILL.as_micros() / one.as_micros().max(1)) as usize;
    while reads > 0 {
        let share = reads.min(READS_MAX);
        // The call times out, but the transaction is still applied.
        slow(share);
        reads -= share;
    }
    let lag = async || {
        let status = calls::status(&client).await;
        status.raft_index - status.raft_applied_index
    };
    wait_until("the slow ones are being applied", async || lag().await > 0).await;
    let mut flood = tokio::task::JoinSet::new();
    for _ in 0..FLOOD {
        let client = client.clone();
        // Puts would wait for their turn instead of filling the backlog.
        let alarms = pb::AlarmRequest::default();
        flood.spawn(async move { client.maintenance().alarm(alarms).await });
    }
    wait_until("the member is far behind", async || lag().await > LAG_MAX).await;
    // The refused put returns at once; the others wait.
    let said = refused(client.kv().put(put_request("k")).await);
    let text = "etcdserver: too many requests";
    assert_eq!(said, (Code::Unknown, text.to_owned()), "{kind:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_with_an_apply_backlog_refuses_requests() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        behind(kind).await;
    }
}

fn requires_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let required = AsciiMetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", required);
    request
}

/// The time of day at which a member logged the first line with this text.
fn logged_at(log: &str, text: &str) -> Option<Duration> {
    let line = log.lines().find(|line| line.contains(text))?;
    let (_, rest) = line.split_once('T')?;
    let (clock, _) = rest.split_once('Z')?;
    let mut parts = clock.split(':');
    let hours: u64 = parts.next()?.parse().ok()?;
    let minutes: u64 = parts.next()?.parse().ok()?;
    let seconds: f64 = parts.next()?.parse().ok()?;
    Some(Duration::from_secs(hours * 3600 + minutes * 60) + Duration::from_secs_f64(seconds))
}

/// Streams that require a leader end after the third check in a row that finds none, all at the same moment.
async fn looks(kind: ServerKind) {
    let cluster = Cluster::builder().kinds(&[kind, kind, kind]).start().await;
    let leader = cluster.leader().await;
    let client = patient(&cluster, leader);
    calls::grant(&client, 7, 600).await;
    let (watches, receiver) = tokio::sync::mpsc::unbounded_channel();
    let create = requests::watcher("k", "", 0);
    let create = RequestUnion::CreateRequest(create);
    watches
        .send(pb::WatchRequest {
            request_union: Some(create),
        })
        .unwrap();
    let request = requires_leader(UnboundedReceiverStream::new(receiver));
    let mut watch = client.watch().watch(request).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    let (renewals, receiver) = tokio::sync::mpsc::unbounded_channel();
    renewals.send(pb::LeaseKeepAliveRequest { id: 7 }).unwrap();
    let request = requires_leader(UnboundedReceiverStream::new(receiver));
    let renewed = client.lease().lease_keep_alive(request).await;
    let mut renewed = renewed.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
    for gone in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.member(gone).kill9();
    }
    let ended = async {
        let (watch, renewed) = tokio::join!(watch.message(), renewed.message());
        [watch.map(drop), renewed.map(drop)]
    };
    let ended = tokio::time::timeout(WAIT_TIMEOUT, ended)
        .await
        .expect("an end");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    for ended in ended {
        let ended = ended.expect_err("no leader");
        assert_eq!(ended.code(), Code::Unavailable, "{kind:?}");
        assert_eq!(ended.message(), "etcdserver: no leader", "{kind:?}");
    }
    let log = cluster.member(leader).log();
    let lost = logged_at(&log, "lost leader").expect("a line about it");
    let day = Duration::from_hours(24);
    let today = Duration::from_nanos((now.as_nanos() % day.as_nanos()) as u64);
    let after = (today + day).saturating_sub(lost);
    let after = Duration::from_nanos((after.as_nanos() % day.as_nanos()) as u64);
    assert!(after >= ELECTION * 2, "{kind:?}: after {after:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn streams_that_require_a_leader_end_after_three_leaderless_checks() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        looks(kind).await;
    }
}

/// A restarted member serves no client before it has contact with the cluster. Then even a serializable read
/// returns every write that was acknowledged before the restart.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_restarted_member_serves_no_client_before_it_has_a_quorum() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        let cluster = Cluster::builder().kinds(&[kind, kind, kind]).start().await;
        let leader = cluster.leader().await;
        put(&cluster.client(leader), "k", "v").await;
        for member in cluster.members() {
            member.kill9();
        }
        let follower = (leader + 1) % 3;
        cluster.member(follower).start();
        let endpoint = cluster.member(follower).endpoint().to_owned();
        let address = endpoint.strip_prefix("http://").expect("clear text");
        // The kernel accepts the connections, but the server does not read from them yet.
        eventually("the port is bound", WAIT_TIMEOUT, async || {
            tokio::net::TcpStream::connect(address).await.ok()
        })
        .await;
        let serializable = requests::serializable_get("k");
        let asked = {
            let (endpoint, serializable) = (endpoint.clone(), serializable.clone());
            let path = "/etcdserverpb.KV/Range";
            tokio::spawn(async move {
                wire::call(&endpoint, path, "application/grpc", None, &serializable).await
            })
        };
        // Time for an answer that must not come.
        tokio::time::sleep(ELECTION * 2).await;
        assert!(!asked.is_finished(), "{kind:?}: answered without a quorum");
        cluster.member(leader).start();
        let answer = tokio::time::timeout(WAIT_TIMEOUT, asked)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(answer.status.0, 0, "{kind:?}: {answer:?}");
        let found = cluster.client(follower).kv().range(serializable).await;
        assert_eq!(found.unwrap().get_ref().count, 1, "{kind:?}");
    }
}
