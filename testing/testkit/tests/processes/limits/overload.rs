//! A member commits more than it can apply: which calls wait, which fail, and which are preferred.

use std::time::{Duration, Instant};

use ferrite_testkit::calls::{client_with_timeout, error_text, grant, status};
use ferrite_testkit::{Client, Cluster, WAIT_TIMEOUT, calls, eventually, pb, requests, wait_until};
use pb::request_op::Request as Op;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use crate::api::errors::wire;
use crate::limits::fairness::sample;
use crate::{measuring, put};

/// The number of keys that each read of a slow transaction sorts.
const KEYS: usize = 2_000;
/// The number of committed but not applied entries above which proposals fail.
const BACKLOG_MAX: u64 = 5_000;

fn client(cluster: &Cluster, patience: Duration) -> Client {
    client_with_timeout(cluster.member(0).endpoint(), patience)
}

/// A transaction with one write and many reads, which run when it is applied.
fn heavy(reads: usize) -> pb::TxnRequest {
    let read = Op::RequestRange(pb::RangeRequest {
        limit: 1,
        sort_order: pb::range_request::SortOrder::Descend as i32,
        sort_target: pb::range_request::SortTarget::Value as i32,
        keys_only: true,
        ..requests::range("big/", "big0")
    });
    let write = Op::RequestPut(requests::put("written", "v"));
    let all = std::iter::repeat_n(read, reads).chain([write]);
    requests::txn(all)
}

/// A single member that accepts this many operations, with keys for them to read. The time limit of proposals grows
/// with the election timeout.
async fn prepared(gates: &str) -> (Cluster, Client) {
    let cluster = Cluster::builder()
        .extra_args(&["--max-txn-ops=100000", "--election-timeout=10000", gates])
        .start()
        .await;
    let client = client(&cluster, WAIT_TIMEOUT);
    let keys = (0..KEYS).map(|n| Op::RequestPut(requests::put(format!("big/{n:06}"), "v")));
    let request = requests::txn(keys);
    client.kv().txn(request).await.expect("keys to read");
    (cluster, client)
}

/// Keeps the member busy applying a transaction for about this long; returns once it has begun.
async fn busy(client: &Client, long: Duration) -> JoinHandle<Result<(), Status>> {
    const MEASURE: u32 = 150;
    const TIMES: usize = 4;
    let measure = heavy(MEASURE as usize);
    // Uses the shortest measurement: the machine may be busy now and idle later.
    let mut each = Duration::MAX;
    for _ in 0..TIMES {
        let begin = Instant::now();
        calls::txn(client, measure.clone()).await;
        each = each.min(begin.elapsed() / MEASURE);
    }
    eprintln!("a read takes {each:?}");
    let reads = long.as_nanos() / each.as_nanos().max(1);
    let request = heavy(usize::try_from(reads).expect("a number of reads"));
    let before = status(client).await.raft_applied_index;
    let working = client.clone();
    let work = tokio::spawn(async move { working.kv().txn(request).await.map(drop) });
    wait_until("it is committed", async || {
        status(client).await.raft_index > before
    })
    .await;
    work
}

async fn renew(client: &Client, id: i64) -> Result<i64, Status> {
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut answers = client.lease().lease_keep_alive(request).await?.into_inner();
    let answer = answers.next().await.expect("an answer to every request")?;
    Ok(answer.ttl)
}

/// FG-09, LE-05: the answer to a lease renewal while the member applies an entry for six seconds.
async fn renewed_meanwhile(gates: &str) -> (Result<i64, Status>, Duration) {
    let (cluster, client) = prepared(gates).await;
    grant(&client, 7, 600).await;
    let work = busy(&client, Duration::from_secs(6)).await;
    let begin = Instant::now();
    let answer = renew(&client, 7).await;
    let took = begin.elapsed();
    assert!(
        !work.is_finished(),
        "the entry was applied too soon: {took:?}"
    );
    // The remaining time is known only for applied leases, so this call waits with and without the feature gate.
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    // Sent directly, because a client would retry.
    let endpoint = cluster.member(0).endpoint();
    let path = "/etcdserverpb.Lease/LeaseTimeToLive";
    let left = wire::call(endpoint, path, "application/grpc", None, &request).await;
    assert!(!work.is_finished(), "the entry was applied too soon");
    assert_eq!(left.status, (Code::Unavailable as u32, LATE.to_owned()));
    work.await.expect("no panic").expect("the entry");
    assert_eq!(renew(&client, 7).await.expect("a renewal"), 600);
    (answer, took)
}

const LATE: &str = "etcdserver: request timed out, waiting for the applied index took too long";

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_renewed_while_apply_lags_unless_the_gate_is_off() {
    let _turn = measuring().await;
    let (answer, _took) = renewed_meanwhile("--feature-gates=FastLeaseKeepAlive=true").await;
    assert_eq!(answer.expect("at once"), 600);
    let (answer, took) = renewed_meanwhile("--feature-gates=FastLeaseKeepAlive=false").await;
    let status = answer.expect_err("it waits a second for nothing");
    assert_eq!(
        (status.code(), error_text(&status).as_str()),
        (Code::Unavailable, LATE)
    );
    assert!(took >= Duration::from_secs(1), "{took:?}");
}

/// FG-10, KB-22, GR-13: with five thousand entries committed and not applied, the member accepts revocations and
/// refuses everything else. Without the feature gate it refuses revocations, too.
async fn revoked_in_overload(gates: &str) -> Result<(), Status> {
    let (cluster, client) = prepared(gates).await;
    grant(&client, 7, 600).await;
    grant(&client, 8, 600).await;
    put(&client, "k", "v").await;
    let work = busy(&client, Duration::from_secs(6)).await;
    let mut calls = tokio::task::JoinSet::new();
    let connections: Vec<Client> = (0..8)
        .map(|_| self::client(&cluster, WAIT_TIMEOUT))
        .collect();
    for n in 0..6_000 {
        let client = connections[n % connections.len()].clone();
        // Puts would wait for their turn instead of filling the backlog.
        calls.spawn(async move {
            let request = pb::AlarmRequest::default();
            client.maintenance().alarm(request).await.map(drop)
        });
    }
    let mut full = || async {
        let status = status(&client).await;
        let backlog = status.raft_index - status.raft_applied_index;
        (backlog > BACKLOG_MAX).then_some(())
    };
    eventually("the backlog is full", WAIT_TIMEOUT, &mut full).await;
    let refused = async |call: Result<(), Status>| {
        let status = call.expect_err("too much waits already");
        (status.code(), status.message().to_owned())
    };
    let too_many = (Code::Unknown, "etcdserver: too many requests".to_owned());
    let request = pb::LeaseGrantRequest { id: 9, ttl: 600 };
    let grant = client.lease().lease_grant(request).await.map(drop);
    assert_eq!(refused(grant).await, too_many);
    let request = requests::compaction(1);
    let compaction = client.kv().compact(request).await.map(drop);
    assert_eq!(refused(compaction).await, too_many);
    assert!(!work.is_finished(), "the entry was applied too soon");
    // The call either fails at once, or waits for its turn to be applied.
    let request = pb::LeaseRevokeRequest { id: 7 };
    let outcome = client.lease().lease_revoke(request).await.map(drop);
    work.await.expect("no panic").expect("the entry");
    let mut taken = 0;
    while let Some(call) = calls.join_next().await {
        match call.expect("no panic") {
            Ok(()) => taken += 1,
            Err(status) => {
                assert_eq!((status.code(), status.message().to_owned()), too_many);
            }
        }
    }
    assert!(taken >= BACKLOG_MAX - 10, "{taken} taken");
    let refusals = 6_000 - taken + 2 + u64::from(outcome.is_err());
    assert!(sample(&cluster, 0, "ferrite_pacing_refusals_total").await >= refusals as f64);
    // Afterwards the member works normally.
    put(&client, "k", "after").await;
    calls::revoke(&client, 8).await;
    outcome
}

#[tokio::test(flavor = "multi_thread")]
async fn revocations_have_priority_in_overload_only_with_the_gate() {
    let _turn = measuring().await;
    let outcome = revoked_in_overload("--feature-gates=PriorityRequest=true").await;
    outcome.expect("it is taken");
    let outcome = revoked_in_overload("--feature-gates=PriorityRequest=false").await;
    let status = outcome.expect_err("it is refused like everything else");
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unknown, "etcdserver: too many requests")
    );
}
