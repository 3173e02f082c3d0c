//! A call for a lock ends at a member that lags, and its client repeats it at the leader. The first call must leave that lock alone.

use std::time::Duration;

use ferrite_proto::v3lockpb::LockRequest;
use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{Client, Cluster, calls, wait_until};
use tonic::Status;

use super::slow_apply::{before_entries, root_and_user, three_members};
use crate::limits::fairness::patient;
use crate::security::auth::with_token;
use crate::{beside_others, get, put};

/// The key of the lease that waits behind the first holder.
const SECOND: &str = "lock/2";

async fn lock(client: &Client, lease: i64) -> Result<(), Status> {
    let name = "lock".into();
    client
        .lock()
        .lock(LockRequest { name, lease })
        .await
        .map(drop)
}

/// Grants the leases 1 and 2, and takes the lock with the first.
async fn hold(client: &Client) {
    for lease in [1, 2] {
        calls::grant(client, lease, 600).await;
    }
    lock(client, 1).await.expect("the lock");
}

async fn applied(client: &Client) -> u64 {
    calls::status(client).await.raft_applied_index
}

async fn wait_until_queued(client: &Client) {
    wait_until("the call waits", async || {
        get(client, SECOND).await.is_some()
    })
    .await;
}

/// Makes a call time out at a member before that has applied its entry.
async fn time_out_at(cluster: &Cluster, lagging: usize) {
    // The read waits until the member has applied the earlier entries.
    get(&cluster.client(lagging), "lock").await;
    before_entries(cluster, lagging, r#"1*sleep("6s")"#).await;
    let hasty = client_with_timeout(cluster.member(lagging).endpoint(), Duration::from_secs(2));
    assert!(lock(&hasty, 2).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_call_that_timed_out_does_not_release_the_lock_of_its_repetition() {
    let _turn = beside_others().await;
    let (cluster, leader, lagging) = three_members().await;
    let client = patient(&cluster, leader);
    hold(&client).await;
    time_out_at(&cluster, lagging).await;

    let before = applied(&client).await;
    calls::revoke(&client, 1).await;
    lock(&client, 2).await.expect("the lock");
    // The revocation, the repetition and the cleanup are one entry each.
    wait_until("the first call has cleaned up", async || {
        applied(&client).await >= before + 3
    })
    .await;
    assert!(get(&client, SECOND).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_call_that_its_repetition_has_overtaken_leaves_the_key_of_that_repetition() {
    let _turn = beside_others().await;
    let (cluster, leader, lagging) = three_members().await;
    let client = patient(&cluster, leader);
    hold(&client).await;
    let overtaken = async {
        wait_until_queued(&client).await;
        time_out_at(&cluster, lagging).await;
        // A cleanup would be proposed when the member applies the first call, and so before the second of these writes.
        for _ in 0..2 {
            put(&patient(&cluster, lagging), "later", "v").await;
        }
        calls::revoke(&client, 1).await;
    };
    let (held, ()) = tokio::join!(lock(&client, 2), overtaken);
    held.expect("the lock");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn with_authentication_a_call_that_ends_in_the_queue_does_not_release_the_lock_of_its_repetition()
 {
    let _turn = beside_others().await;
    let (cluster, leader, lagging) = three_members().await;
    let (root, _) = root_and_user(&cluster.client(leader)).await;
    let [client, slow] = [leader, lagging].map(|member| with_token(&cluster, member, &root));
    hold(&client).await;
    let repeated = async {
        wait_until_queued(&slow).await;
        before_entries(&cluster, lagging, r#"1*sleep("10m")"#).await;
        calls::revoke(&client, 1).await;
        lock(&client, 2).await.expect("the lock");
        applied(&client).await
    };
    let before = tokio::select! {
        answer = lock(&slow, 2) => panic!("the lagging member answers {answer:?}"),
        index = repeated => index,
    };
    wait_until("the first call has cleaned up", async || {
        applied(&client).await > before
    })
    .await;
    assert!(get(&client, SECOND).await.is_some());
}
