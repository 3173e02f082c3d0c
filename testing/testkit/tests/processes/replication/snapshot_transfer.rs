//! A follower that receives the leader's database: what it refuses, what it accepts, and what waits meanwhile.

use std::path::Path;

use ferrite_proto::raftpb::{ConfState, Message, MessageType, Snapshot, SnapshotMetadata};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_testkit::{
    Builder, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, requests, wait_until,
};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::lagging_stages::replace_by_empty;
use crate::durability::failpoints;
use crate::maintenance::slow_disks::save_snapshot;
use crate::support::wire::{address, connect};
use crate::{beside_others, get, put};

const PAGE_BYTES: usize = 4096;

fn short_log() -> Builder {
    let builder = Cluster::builder().members(3).election_ms(5_000);
    builder.snapshot_count(10).catchup_entries(5)
}

/// Writes until the leader's log is too short for a member that was away.
async fn leave_behind(cluster: &Cluster, leader: usize) {
    let client = cluster.client(leader);
    for number in 0..40 {
        put(&client, &format!("k{number}"), &"v".repeat(300)).await;
    }
    // The leader shortens its log after a commit of the database.
    save_snapshot(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn changes_from_before_a_received_database_never_reach_it() {
    let _turn = beside_others().await;
    let builder = short_log().variable("GOFAIL_HTTP", "127.0.0.1:0");
    let cluster = builder.in_cloud().start().await;
    let leader = cluster.leader().await;
    let follower = cluster.member((leader + 1) % 3);
    let failpoints = failpoints::address(follower).await;
    let client = cluster.client(follower.index());
    // The first snapshot begins a slow commit. The second waits for the commit after it.
    failpoints::set(&failpoints, "beforeCommit", r#"1*sleep("4s")"#);
    let save = || {
        let client = client.clone();
        tokio::spawn(async move { save_snapshot(&client).await })
    };
    put(&client, "first", "v").await;
    let first = save();
    for _ in 0..5 {
        put(&client, "deleted", "v").await;
    }
    let second = save();

    cluster.partition(&[follower.index()]).await;
    let delete = requests::delete("deleted");
    let deleted = cluster.client(leader).kv().delete_range(delete).await;
    deleted.expect("a delete");
    leave_behind(&cluster, leader).await;
    cluster.heal();
    follower.await_log("applied snapshot").await;
    for saved in [first, second] {
        let saved = tokio::time::timeout(WAIT_TIMEOUT, saved).await;
        saved.expect("the snapshot ends").expect("a snapshot");
    }

    follower.kill9();
    cluster.start_all().await;
    assert_eq!(get(&client, "deleted").await, None);
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_leader_whose_commit_hangs_hands_over_for_a_member_that_the_quorum_needs() {
    let _turn = beside_others().await;
    let builder = short_log()
        .members(4)
        .election_ms(2_000)
        .variable("GOFAIL_HTTP", "127.0.0.1:0");
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let leader = cluster.leader().await;
    leave_behind(&cluster, leader).await;
    let failpoints = failpoints::address(cluster.member(leader)).await;
    failpoints::set(&failpoints, "beforeCommit", r#"sleep("10m")"#);
    let new = cluster.member((leader + 1) % 4);
    replace_by_empty(&cluster, new, (leader + 2) % 4).await;
    new.start_once_with(&["--initial-cluster-state=existing".to_owned()]);
    // It follows a leader only after all voters have answered.
    new.await_log("elected leader").await;
    cluster.member((leader + 3) % 4).kill9();
    new.ready(WAIT_TIMEOUT * 2).await;
    assert!(get(&cluster.client(new.index()), "k0").await.is_some());
}

/// The database of a leader, with the message that it would send.
struct Transfer {
    cluster_id: u64,
    message: Message,
    database: Vec<u8>,
}

/// Leaves the member 2 behind and alone, and returns the transfer that it needs. The raft snapshot has no data.
async fn transfer_to_last_member(cluster: &Cluster) -> Transfer {
    cluster.move_leader(0).await;
    let client = cluster.client(0);
    let members = calls::members(&client).await;
    let to = cluster.link(2, 0).await.from_id;
    cluster.partition(&[2]).await;
    leave_behind(cluster, 0).await;
    let (status, database) = eventually("a database at rest", WAIT_TIMEOUT, async || {
        let status = async || calls::try_status(&client).await.ok();
        let before = status().await?.into_inner();
        let database = save_snapshot(&client).await;
        let after = status().await?.into_inner();
        (before.raft_applied_index == after.raft_index).then_some((after, database))
    })
    .await;
    cluster.member(0).kill9();
    cluster.member(1).kill9();
    cluster.heal();
    let metadata = SnapshotMetadata {
        conf_state: Some(ConfState {
            voters: members.iter().map(|member| MemberId(member.id)).collect(),
            ..ConfState::default()
        }),
        index: LogIndex(status.raft_index),
        term: Term(status.raft_term),
    };
    Transfer {
        cluster_id: status.header.expect("a header").cluster_id,
        message: Message {
            msg_type: MessageType::MsgSnap as i32,
            from: MemberId(status.leader),
            to: MemberId(to),
            term: Term(status.raft_term),
            snapshot: Some(Snapshot {
                metadata: Some(metadata),
                ..Snapshot::default()
            }),
            ..Message::default()
        },
        database,
    }
}

impl Transfer {
    /// Sends `database` as the leader would. Returns the response.
    async fn post(&self, peer_url: &str, database: &[u8]) -> String {
        let message = self.message.encode_to_vec();
        let body = [
            &(message.len() as u64).to_be_bytes(),
            &message[..],
            database,
        ]
        .concat();
        let head = format!(
            "POST /raft/snapshot HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}\r\n\
             X-Etcd-Cluster-ID: {:x}\r\nX-Server-Version: 3.7.5\r\nX-Min-Cluster-Version: 3.0.0\r\n\r\n",
            address(peer_url),
            body.len(),
            self.cluster_id
        );
        let mut stream = connect(peer_url).await;
        let request = [head.as_bytes(), &body].concat();
        stream.write_all(&request).await.expect("a request");
        let mut response = String::new();
        stream
            .read_to_string(&mut response)
            .await
            .expect("a response");
        response
    }

    /// Returns the offset of the leaf that holds the newest copy of this key.
    fn leaf_with(&self, key: &[u8]) -> usize {
        let mut pages = self.database.chunks(PAGE_BYTES);
        let page = pages.rposition(|page| page.windows(key.len()).any(|part| part == key));
        page.expect("the key is in the database") * PAGE_BYTES
    }
}

fn remove_snap_files(data_dir: &Path) {
    let files = std::fs::read_dir(data_dir.join("member/snap")).expect("a directory");
    let paths = files.map(|file| file.expect("a file").path());
    let snap_files: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|kind| kind == "snap"))
        .collect();
    assert!(!snap_files.is_empty());
    for path in snap_files {
        std::fs::remove_file(path).expect("the file can be removed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_with_a_flipped_bit_in_a_leaf_header_is_refused_and_a_sound_one_is_accepted() {
    let _turn = beside_others().await;
    let cluster = short_log().partitionable().start().await;
    let transfer = transfer_to_last_member(&cluster).await;
    let follower = cluster.member(2);
    let leaf = transfer.leaf_with(b"k39");
    // The page's ID, its type and its number of elements.
    for bit in 0..12 * 8 {
        let mut damaged = transfer.database.clone();
        damaged[leaf + bit / 8] ^= 1 << (bit % 8);
        let response = transfer.post(follower.peer_url(), &damaged).await;
        assert!(response.contains("is damaged"), "bit {bit}: {response}");
    }
    assert!(!follower.log_contains("applying snapshot"));

    let response = transfer.post(follower.peer_url(), &transfer.database).await;
    assert!(response.starts_with("HTTP/1.1 204"), "{response}");
    follower.await_log("applied snapshot").await;
    follower.kill9();
    cluster.start_all().await;
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_member_whose_log_hangs_takes_no_second_database() {
    let _turn = beside_others().await;
    let builder = short_log().variable("GOFAIL_HTTP", "127.0.0.1:0");
    let cluster = builder.partitionable().start().await;
    let transfer = transfer_to_last_member(&cluster).await;
    let follower = cluster.member(2);
    let failpoints = failpoints::address(follower).await;
    failpoints::set(&failpoints, "raftBeforeSaveSnap", r#"sleep("10m")"#);
    let post = async || transfer.post(follower.peer_url(), &transfer.database).await;
    let first = post().await;
    assert!(first.starts_with("HTTP/1.1 204"), "{first}");
    // Raft accepts the first snapshot after that response.
    wait_until("a snapshot is refused", async || {
        (post().await).contains("has not installed the previous snapshot")
    })
    .await;

    follower.kill9();
    cluster.start_all().await;
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_removes_the_database_that_raft_has_ignored() {
    let _turn = beside_others().await;
    let cluster = short_log().partitionable().start().await;
    let mut transfer = transfer_to_last_member(&cluster).await;
    let follower = cluster.member(2);
    let has_received = || {
        let names =
            std::fs::read_dir(follower.data_dir().join("member/snap")).expect("a directory");
        (names.flatten()).any(|it| it.file_name().to_string_lossy().ends_with(".snap.db"))
    };
    // The sender seems to be a deposed leader.
    transfer.message.term = Term(1);
    let whole = transfer.post(follower.peer_url(), &transfer.database).await;
    assert!(
        whole.starts_with("HTTP/1.1 204") && has_received(),
        "{whole}"
    );
    let cut = transfer
        .post(follower.peer_url(), &transfer.database[..100])
        .await;
    assert!(cut.starts_with("HTTP/1.1 500") && !has_received(), "{cut}");
}

/// The main branch of etcd sends raft snapshots without data and writes no `.snap` files.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn raft_snapshots_without_data_and_directories_without_snap_files_are_accepted() {
    let _turn = beside_others().await;
    let cluster = short_log().partitionable().start().await;
    let transfer = transfer_to_last_member(&cluster).await;
    let follower = cluster.member(2);
    transfer.post(follower.peer_url(), &transfer.database).await;
    follower.await_log("applied snapshot").await;
    follower.kill9();
    for member in [0, 1] {
        remove_snap_files(cluster.member(member).data_dir());
    }
    follower.start_as(ServerKind::Etcd);
    cluster.start_all().await;
    cluster.wait_healthy().await;
    assert!(get(&cluster.client(2), "k39").await.is_some());
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_reads_hang_hands_over_for_a_member_that_the_quorum_needs() {
    let _turn = beside_others().await;
    let cluster = short_log()
        .members(4)
        .election_ms(2_000)
        .faulty_reads()
        .start()
        .await;
    let index = cluster.leader().await;
    let [leader, late, dead, sound] = [0, 1, 2, 3].map(|it| cluster.member((index + it) % 4));
    late.kill9();
    leave_behind(&cluster, index).await;
    let file = leader.data_dir().join("member/snap/db");
    leader.disk().hang_file(Some(&file)).expect("a file");
    late.start();
    wait_until("the snapshot waits", async || {
        leader.disk().hanging_calls() > 0
    })
    .await;
    dead.kill9();
    late.ready(WAIT_TIMEOUT * 2).await;
    assert!(get(&cluster.client(sound.index()), "k0").await.is_some());
}
