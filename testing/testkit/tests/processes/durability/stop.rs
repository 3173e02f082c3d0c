//! A stop that takes long loses nothing.

use std::time::{Duration, Instant};

use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, pb, requests};

use crate::{beside_others, get, put};

#[tokio::test]
async fn no_lease_expires_while_a_stop_waits_for_a_snapshot() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    for key in 0..24 {
        put(&client, &key.to_string(), &"v".repeat(1_000_000)).await;
    }
    let snapshot = client.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut snapshot = snapshot.expect("a snapshot").into_inner();
    let lease = calls::grant(&client, 1, 4).await;
    let request = requests::leased_put("leased", "v", lease);
    client.kv().put(request).await.expect("a put");

    // A link of 2 MB/s.
    let save_slowly = async {
        while let Ok(Some(part)) = snapshot.message().await {
            tokio::time::sleep(Duration::from_micros(part.blob.len() as u64 / 2)).await;
        }
        std::future::pending().await
    };
    let signalled = Instant::now();
    tokio::select! {
        () = save_slowly => {}
        _ = member.terminate() => {}
    }
    assert!(
        signalled.elapsed().as_secs() >= 5,
        "the stop must outlast the lease"
    );
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    let found = get(&cluster.client(0), "leased").await;
    assert_eq!(found.as_deref(), Some("v"));
}
