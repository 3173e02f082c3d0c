//! A member commits more than it can apply: which calls wait, which fail, and which are preferred.

use std::time::{Duration, Instant};

use ferrite_testkit::calls::{client_with_timeout, error_text, grant, status};
use ferrite_testkit::{Client, Cluster, WAIT_TIMEOUT, calls, eventually, pb, requests, wait_until};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::api::errors::wire;
use crate::api::slow_apply::{before_entries, renew};
use crate::limits::fairness::sample;
use crate::replication::lagging_stages::with_failpoints;
use crate::{measuring, put};

/// The number of committed but not applied entries above which proposals fail.
const BACKLOG_MAX: u64 = 5_000;

fn client(cluster: &Cluster, patience: Duration) -> Client {
    client_with_timeout(cluster.member(0).endpoint(), patience)
}

/// A single member. The time limit of proposals grows with the election timeout.
async fn prepared(gates: &str) -> (Cluster, Client) {
    let builder = with_failpoints(1).extra_args(&["--election-timeout=10000", gates]);
    let cluster = builder.start().await;
    cluster
        .member(0)
        .await_log("cluster version is updated")
        .await;
    let client = client(&cluster, WAIT_TIMEOUT);
    (cluster, client)
}

/// Stops the apply stage before a put, and returns that call once it is committed.
async fn hold_apply(cluster: &Cluster, client: &Client) -> JoinHandle<i64> {
    let before = status(client).await.raft_applied_index;
    before_entries(cluster, 0, "pause").await;
    let writer = client.clone();
    let held = tokio::spawn(async move { put(&writer, "held", "v").await });
    wait_until("it is committed", async || {
        status(client).await.raft_index > before
    })
    .await;
    held
}

/// FG-09, LE-05: the answer to a lease renewal while the member cannot apply an entry.
async fn renewed_meanwhile(gates: &str) -> (Result<i64, Status>, Duration) {
    let (cluster, client) = prepared(gates).await;
    grant(&client, 7, 600).await;
    let held = hold_apply(&cluster, &client).await;
    let begin = Instant::now();
    let answer = renew(&client, 7).await;
    let took = begin.elapsed();
    // The remaining time is known only for applied leases, so this call waits with and without the feature gate.
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    // Sent directly, because a client would retry.
    let endpoint = cluster.member(0).endpoint();
    let path = "/etcdserverpb.Lease/LeaseTimeToLive";
    let left = wire::call(endpoint, path, "application/grpc", None, &request).await;
    assert_eq!(left.status, (Code::Unavailable as u32, LATE.to_owned()));
    before_entries(&cluster, 0, "off").await;
    held.await.expect("the held put");
    assert_eq!(renew(&client, 7).await.expect("a renewal"), 600);
    (answer, took)
}

const LATE: &str = "etcdserver: request timed out, waiting for the applied index took too long";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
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
    let held = hold_apply(&cluster, &client).await;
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
    let committed = eventually(
        "each call is refused or committed",
        WAIT_TIMEOUT,
        async || {
            let refusals = sample(&cluster, 0, "ferrite_pacing_refusals_total").await as u64;
            let status = status(&client).await;
            let backlog = status.raft_index - status.raft_applied_index;
            (backlog + refusals > 6_000).then_some(status.raft_index)
        },
    )
    .await;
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
    // The call either fails at once, or waits for its turn to be applied.
    let request = pb::LeaseRevokeRequest { id: 7 };
    let revoker = client.clone();
    let revocation =
        tokio::spawn(async move { revoker.lease().lease_revoke(request).await.map(drop) });
    wait_until("the revocation is refused or committed", async || {
        revocation.is_finished() || status(&client).await.raft_index > committed
    })
    .await;
    before_entries(&cluster, 0, "off").await;
    held.await.expect("the held put");
    let outcome = revocation.await.expect("no panic");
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
#[ignore = "needs failpoints"]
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
