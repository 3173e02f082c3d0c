//! Clients that read the response to a write slowly, while the member compacts, defragments or installs a snapshot.

use std::collections::BTreeMap;

use ferrite_testkit::{Cluster, Member, calls, pb, requests, wait_until};
use prost::Message as _;

use super::slow_readers::{Reader, fill};
use crate::maintenance::slow_disks::save_snapshot;
use crate::{beside_others, put};

const KEYS: usize = 100;
const VALUE_BYTES: usize = 100_000;

/// Deletes 10 MB with their previous values. Returns when the response has begun.
async fn begin_delete(cluster: &Cluster, member: usize) -> Reader {
    fill(&cluster.client(member), KEYS, VALUE_BYTES).await;
    let delete = pb::DeleteRangeRequest {
        prev_kv: true,
        ..requests::delete_range("k", "l")
    };
    let path = "/etcdserverpb.KV/DeleteRange";
    Reader::open(cluster.member(member), path, &[delete]).await
}

async fn finish(mut reader: Reader) -> (BTreeMap<String, String>, Vec<u8>) {
    reader.allow(20_000_000).await;
    reader.0.answer(1).await
}

async fn assert_whole(reader: Reader) {
    let (headers, body) = finish(reader).await;
    assert_eq!(headers["grpc-status"], "0", "{headers:?}");
    // The reader has taken the first byte of the prefix.
    let response = pb::DeleteRangeResponse::decode(&body[4..]).expect("a response");
    assert_eq!(response.prev_kvs.len(), KEYS);
    assert!((response.prev_kvs.iter()).all(|pair| pair.value == [b'v'; VALUE_BYTES][..]));
}

/// Makes the disk refuse the copies of compacted pairs, as a full one does.
fn refuse_copies(member: &Member) {
    let taken = member.data_dir().join("member/snap/db.tmp.held");
    std::fs::create_dir(taken).expect("a directory");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_outlasts_a_compaction_on_a_full_disk_and_a_defragmentation() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    refuse_copies(cluster.member(0));
    let reader = begin_delete(&cluster, 0).await;
    calls::compact(&client, put(&client, "other", "v").await).await;
    calls::defragment(&client).await;
    assert_whole(reader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_response_finds_no_room_is_reported_as_executed() {
    let _turn = beside_others().await;
    let flags = ["--memory-limit-bytes=100000000"];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let client = cluster.client(0);
    refuse_copies(cluster.member(0));
    let reader = begin_delete(&cluster, 0).await;
    calls::compact(&client, put(&client, "other", "v").await).await;
    let (headers, _) = finish(reader).await;
    assert_eq!(headers["grpc-status"], "14", "{headers:?}");
    assert!(headers["grpc-message"].contains("executed"), "{headers:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_outlasts_a_snapshot_that_lacks_its_revision() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).partitionable();
    let cluster = builder.snapshot_count(10).catchup_entries(5).start().await;
    let leader = cluster.leader().await;
    let (client, follower) = (cluster.client(leader), (leader + 1) % 3);
    let reader = begin_delete(&cluster, follower).await;
    cluster.partition(&[follower]).await;
    calls::compact(&client, put(&client, "other", "v").await).await;
    for _ in 0..40 {
        put(&client, "other", "v").await;
    }
    // The leader shortens its log after a commit of the database.
    save_snapshot(&client).await;
    let installs = || {
        cluster
            .member(follower)
            .log()
            .matches("applied snapshot")
            .count()
    };
    let before = installs();
    cluster.heal();
    wait_until("the snapshot is installed", async || installs() > before).await;
    assert_whole(reader).await;
}
