//! Maintenance calls on a slow disk: each ends while clients keep writing.

use std::time::Duration;

use ferrite_testkit::{
    Client, Cluster, WAIT_TIMEOUT, Workload, calls, eventually, pb, requests, wait_until,
};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

use crate::durability::failpoints;
use crate::limits::fairness::{patient, sample};
use crate::{beside_others, put};

/// Returns the database that `snapshot save` would write, without its digest.
pub async fn save_snapshot(client: &Client) -> Vec<u8> {
    let stream = client.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let messages: Result<Vec<_>, _> = stream.expect("a snapshot").into_inner().collect().await;
    let mut messages = messages.expect("the whole snapshot");
    messages.pop();
    messages.into_iter().flat_map(|part| part.blob).collect()
}

async fn defragment(client: &Client) {
    let mut maintenance = client.maintenance();
    let call = timeout(
        WAIT_TIMEOUT,
        maintenance.defragment(pb::DefragmentRequest {}),
    );
    call.await.expect("it ends").expect("a defragmentation");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_and_defragmentations_end_under_steady_writes() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).in_cloud().start().await;
    let load = Workload::new().writers(32).start(&cluster);
    load.wait_for(100).await;
    // With this disk, entries are applied during each commit of the database.
    cluster.member(0).set_sync_time(Duration::from_millis(40));
    let client = patient(&cluster, 0);
    for round in 0..3 {
        let marker = format!("written before snapshot {round}");
        put(&client, "marker", &marker).await;
        let saved = timeout(WAIT_TIMEOUT, save_snapshot(&client)).await;
        let saved = saved.expect("the snapshot ends");
        let mut parts = saved.windows(marker.len());
        assert!(parts.any(|part| part == marker.as_bytes()));
    }
    defragment(&client).await;
    load.stop().await.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn background_work_pauses_only_while_clients_write() {
    let _turn = beside_others().await;
    // A compaction pauses only between batches, and slow syncs leave it few revisions.
    let batches = [
        "--compaction-batch-limit=1",
        "--compaction-sleep-interval=1us",
    ];
    let builder = Cluster::builder().extra_args(&batches);
    let cluster = builder.in_cloud().start().await;
    let client = patient(&cluster, 0);
    let pauses = async |work: &str| {
        let name = format!("ferrite_pacing_{work}_pause_seconds_count");
        sample(&cluster, 0, &name).await
    };
    let filling = Workload::new().prefix("large").value_bytes(10_000);
    let filling = filling.start(&cluster);
    filling.wait_for(300).await;
    drop(filling.stop().await);
    // With large values, the database would grow faster than a busy machine copies it.
    let load = Workload::new().start(&cluster);
    // Short pauses add up, and count for the work that takes them. Each kind therefore runs alone.
    for work in ["defragmentation", "transfer", "compaction"] {
        wait_until(&format!("a {work} pauses"), async || {
            match work {
                "defragmentation" => defragment(&client).await,
                "transfer" => drop(save_snapshot(&client).await),
                _ => calls::compact(&client, put(&client, "k", "v").await).await,
            }
            pauses(work).await > 0.0
        })
        .await;
    }
    drop(load.stop().await);
    wait_until("the load is gone", async || {
        sample(&cluster, 0, "ferrite_pacing_load").await < 1e-4
    })
    .await;
    let before = pauses("defragmentation").await;
    defragment(&client).await;
    // Short pauses from the time of the load may add up to one more.
    assert!(pauses("defragmentation").await <= before + 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_physical_compaction_does_not_wait_for_later_compactions() {
    let _turn = beside_others().await;
    // One revision for each batch keeps a compaction pending at all times.
    let slowly = [
        "--compaction-batch-limit=1",
        "--compaction-sleep-interval=30ms",
    ];
    let builder = Cluster::builder().extra_args(&slowly);
    let cluster = builder.in_cloud().start().await;
    let client = patient(&cluster, 0);
    let write_garbage = async || {
        let mut revision = 0;
        for _ in 0..10 {
            revision = put(&client, "k", "v").await;
        }
        revision
    };
    let compact = async |revision, physical| {
        let request = pb::CompactionRequest { revision, physical };
        client.kv().compact(request).await.expect("a compaction")
    };
    let revision = write_garbage().await;
    let later_ones = async {
        eventually("the first one is applied", WAIT_TIMEOUT, async || {
            let read = requests::get_at("k", revision - 1);
            client.kv().range(read).await.err()
        })
        .await;
        loop {
            compact(write_garbage().await, false).await;
        }
    };
    tokio::select! {
        ended = timeout(WAIT_TIMEOUT, compact(revision, true)) => drop(ended.expect("it ends")),
        () = later_ones => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_defragmentation_under_load_passes_its_failpoint_once() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().variable("GOFAIL_HTTP", "127.0.0.1:0");
    let cluster = builder.in_cloud().start().await;
    let address = failpoints::address(cluster.member(0)).await;
    let load = Workload::new().value_bytes(10_000).start(&cluster);
    load.wait_for(100).await;
    failpoints::set(&address, "defragBeforeCopy", r#"1*sleep("200ms")->panic"#);
    defragment(&patient(&cluster, 0)).await;
    load.stop().await.check(&cluster).await;
}
