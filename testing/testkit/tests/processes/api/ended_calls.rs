//! A call that has timed out or was cancelled does nothing later. `limits_file.rs` has those that wait for a rate.

use std::time::Duration;

use ferrite_proto::v3lockpb::LockRequest;
use ferrite_testkit::calls::{client_with_timeout, grant};
use ferrite_testkit::{
    Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, requests, wait_until,
};

use crate::limits::fairness::{patient, sample};
use crate::proxies::grpc_proxy::{Proxy, read, serializable};
use crate::{beside_others, get, put};

/// Returns a client whose calls time out soon.
fn hasty(endpoint: &str) -> Client {
    client_with_timeout(endpoint, Duration::from_millis(200))
}

async fn lock(client: &Client, lease: i64) -> bool {
    let name = "l".into();
    client
        .lock()
        .lock(LockRequest { name, lease })
        .await
        .is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_timed_out_without_a_leader_is_not_proposed_to_the_next() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(2).start().await;
    let client = patient(&cluster, 0);
    grant(&client, 1, 600).await;
    cluster.member(1).pause();
    wait_until("no leader", async || {
        sample(&cluster, 0, "etcd_server_has_leader").await == 0.0
    })
    .await;
    let hasty = hasty(cluster.member(0).endpoint());
    assert!(!lock(&hasty, 1).await);
    hasty
        .kv()
        .put(requests::put("k", ""))
        .await
        .expect_err("no leader");
    // Takes many ticks, at each of which the member drops what no client waits for.
    client_with_timeout(cluster.member(0).endpoint(), Duration::from_secs(1))
        .kv()
        .put(requests::put("x", ""))
        .await
        .expect_err("no leader");
    cluster.member(1).resume();
    cluster.wait_healthy().await;
    put(&client, "last", "").await;
    assert_eq!(
        (get(&client, "l/1").await, get(&client, "k").await),
        (None, None)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_ends_during_the_release_does_not_stay_taken() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().sync_time(Duration::ZERO).start().await;
    let (client, member) = (patient(&cluster, 0), cluster.member(0));
    let take = async |lease| {
        grant(&client, lease, 600).await;
        let name = "l".into();
        client
            .lock()
            .lock(ferrite_proto::v3lockpb::LockRequest { name, lease })
            .await
    };
    let key = take(1).await.expect("the lock").into_inner().key;
    let release = async {
        eventually("the second call waits", WAIT_TIMEOUT, async || {
            get(&client, "l/2").await
        })
        .await;
        member.set_sync_time(Duration::from_secs(4));
        let (mut locks, request) = (
            client.lock(),
            ferrite_proto::v3lockpb::UnlockRequest { key },
        );
        tokio::time::timeout(Duration::from_millis(300), locks.unlock(request)).await
    };
    tokio::select! {
        _ = take(2) => panic!("the lock is held"),
        released = release => assert!(released.is_err(), "the release waits for its sync"),
    }
    member.set_sync_time(Duration::ZERO);
    wait_until("the key is deleted", async || {
        get(&client, "l/2").await.is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ended_call_does_not_delete_the_key_of_the_holder() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().sync_time(Duration::ZERO).start().await;
    let (client, member) = (patient(&cluster, 0), cluster.member(0));
    grant(&client, 1, 600).await;
    let campaign = async |client: &Client, value: &'static str| {
        let request = ferrite_proto::v3electionpb::CampaignRequest {
            name: "l".into(),
            lease: 1,
            value: value.into(),
        };
        client.election().campaign(request).await.is_ok()
    };
    assert!(campaign(&client, "first").await);
    // The leader campaigns again. Its call ends after the first of two writes, and is then cleaned up by a third.
    let index = async || calls::status(&client).await.raft_applied_index;
    let before = index().await;
    member.set_sync_time(Duration::from_secs(2));
    let mut pending = Box::pin(campaign(&client, "second"));
    let entered = wait_until("the first write is applied", async || {
        index().await > before
    });
    tokio::select! {
        _ = &mut pending => panic!("the call needs two writes"),
        () = entered => drop(pending),
    }
    wait_until("the call is cleaned up", async || {
        index().await >= before + 3
    })
    .await;
    assert!(get(&client, "l/1").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_times_out_in_raft_leaves_no_contender_and_no_cached_read() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().sync_time(Duration::ZERO).start().await;
    let (client, member) = (patient(&cluster, 0), cluster.member(0));
    let dir = tempfile::tempdir().expect("a directory");
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &[member.endpoint()], &[]).await;
    grant(&client, 1, 600).await;
    grant(&client, 2, 600).await;
    assert!(lock(&client, 1).await);
    put(&client, "k", "old").await;
    let cached = async || read(&proxy.client(), serializable("k")).await.remove(0).1;
    assert_eq!(cached().await, "old");

    member.set_sync_time(Duration::from_secs(1));
    let (direct, mut proxied) = (hasty(member.endpoint()), hasty(&proxy.address).kv());
    let (is_locked, written) =
        tokio::join!(lock(&direct, 2), proxied.put(requests::put("k", "new")));
    assert!(!is_locked && written.is_err());
    member.set_sync_time(Duration::ZERO);
    put(&client, "last", "").await;
    assert_eq!(Some(cached().await), get(&client, "k").await);
    wait_until("the contender leaves", async || {
        get(&client, "l/2").await.is_none()
    })
    .await;
}
