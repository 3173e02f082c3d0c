//! Transfers of databases between members: the file is complete and durable, or it is refused and removed.

use std::fs;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ferrite_fixtures as fixtures;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;

use crate::common;
use crate::common::*;

fn snapshot(from: &Member, to: MemberId, index: LogIndex) -> Message {
    let mut msg = from.message(MessageType::MsgSnap, to);
    msg.snapshot = Some(fixtures::snapshot(index, Term(3), None, ""));
    msg
}

fn database(len: usize) -> Vec<u8> {
    (0..len as u32)
        .map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect()
}

fn files(member: &Member) -> Vec<String> {
    let dir = member.snap_dir.path();
    let mut names: Vec<String> = fs::read_dir(dir)
        .expect("readable")
        .map(|e| {
            e.expect("an entry")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    names.sort();
    names
}

fn read(member: &Member, name: &str) -> Vec<u8> {
    fs::read(member.snap_dir.path().join(name)).expect("a file")
}

fn send_snapshot(from: &Member, to: MemberId, index: LogIndex) {
    from.transport.send(vec![snapshot(from, to, index)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_snapshots_are_transferred_in_both_directions() {
    let (a, b) = (Member::start(1).await, Member::start(2).await);
    a.knows(&b);
    b.knows(&a);
    let db = database(7_654_321);
    for (from, to) in [(&a, &b), (&b, &a)] {
        *from.node.source.lock() = Some((db.clone(), db.len() as u64));
        send_snapshot(from, to.id, LogIndex(0x1234));
        eventually("the report", || !from.node.snapshots.lock().is_empty()).await;
        assert_eq!(*from.node.snapshots.lock(), [(to.id, true)]);
        assert_eq!(files(to), ["0000000000001234.snap.db"]);
        assert!(
            read(to, "0000000000001234.snap.db") == db,
            "the bytes are the same"
        );
        let got = to.node.of_type(MessageType::MsgSnap);
        let data = got[0].snapshot.as_ref().map(|s| s.data.clone());
        assert_eq!(
            data.as_deref(),
            Some(&b"{\"membership\":1}"[..]),
            "the message is the opened one"
        );
    }
    let sent = &a.transport.stats().members[0];
    assert_eq!(
        (sent.snapshot_send_success, sent.snapshot_send_inflight),
        (1, 0)
    );
    assert_eq!(
        (
            sent.snapshot_receive_success,
            sent.snapshot_receive_seconds.count
        ),
        (1, 1)
    );

    // A second database for the same index: it replaces the first.
    *a.node.source.lock() = Some((database(10), 10));
    send_snapshot(&a, MemberId(2), LogIndex(0x1234));
    eventually("the second report", || a.node.snapshots.lock().len() == 2).await;
    assert_eq!(a.node.snapshots.lock()[1], (MemberId(2), true));
    assert_eq!(files(&b), ["0000000000001234.snap.db"]);
    assert_eq!(read(&b, "0000000000001234.snap.db").len(), 10);
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncated_or_refused_snapshot_is_reported_and_leaves_no_file() {
    record_logs();
    let a = Member::start(1).await;
    let b = Member::start(2).await;
    let other_cluster = Member::start_with(
        3,
        Options {
            cluster_id: 0xbad,
            ..Options::default()
        },
    )
    .await;
    let newer = Options {
        version: "4.1.0".into(),
        min_version: "4.0.0".into(),
        ..Options::default()
    };
    let newer = Member::start_with(4, newer).await;
    for to in [&b, &other_cluster, &newer] {
        a.knows(to);
    }
    let mut expected = Vec::new();

    // The file is shorter than announced.
    *a.node.source.lock() = Some((database(3_000_000), 5_000_000));
    send_snapshot(&a, MemberId(2), LogIndex(9));
    expected.push((MemberId(2), false));
    eventually("half a body", || *a.node.snapshots.lock() == expected).await;

    *a.node.source.lock() = Some((database(3_000_000), 3_000_000));
    for to in [3, 4] {
        send_snapshot(&a, MemberId(to), LogIndex(9));
        expected.push((MemberId(to), false));
        eventually("a refusal", || *a.node.snapshots.lock() == expected).await;
    }
    for (to, reason) in [("3", "cluster ID mismatch"), ("4", "incompatible version")] {
        let fields = [("remote-peer-id", to), ("error", reason)];
        assert_eq!(
            log_count(&fields, "failed to send database snapshot"),
            1,
            "{reason}"
        );
    }
    // The receiver's queue is full after the file was saved.
    b.node.full.store(true, Ordering::Relaxed);
    send_snapshot(&a, MemberId(2), LogIndex(10));
    expected.push((MemberId(2), false));
    eventually("a full queue", || *a.node.snapshots.lock() == expected).await;
    b.node.full.store(false, Ordering::Relaxed);
    // There is no database to send, or the member is unknown.
    *a.node.source.lock() = None;
    for to in [77, 2] {
        send_snapshot(&a, MemberId(to), LogIndex(11));
        expected.push((MemberId(to), false));
        eventually("nothing to send", || *a.node.snapshots.lock() == expected).await;
    }

    eventually("temporary files are gone", || {
        files(&b) == ["000000000000000a.snap.db"]
    })
    .await;
    assert!(files(&other_cluster).is_empty() && files(&newer).is_empty());
    assert!(b.node.received.lock().is_empty());
    assert!(!a.is_told_removed());

    // A member that knows the sender as removed refuses before the database is sent. The sender then stops.
    b.node.removed.lock().push(MemberId(1));
    *a.node.source.lock() = Some((database(3_000_000), 3_000_000));
    send_snapshot(&a, MemberId(2), LogIndex(12));
    expected.push((MemberId(2), false));
    eventually("403", || *a.node.snapshots.lock() == expected).await;
    assert!(a.is_told_removed());
    assert_eq!(files(&b), ["000000000000000a.snap.db"]);
    // Both sides count each failure. The receiver counts it for the sender if it knows the sender's ID.
    let sent = a.transport.stats().members;
    for (id, failures) in [(2, 4), (3, 1), (4, 1)] {
        let to = sent
            .iter()
            .find(|member| member.id == MemberId(id))
            .expect("known");
        assert_eq!(to.snapshot_send_failures, failures, "to {id}");
        assert!(to.sent_failures >= failures, "to {id}: {to:?}");
        assert_eq!(
            (to.snapshot_send_success, to.snapshot_send_inflight),
            (0, 0)
        );
        assert_eq!(to.snapshot_send_seconds.count, 0, "to {id}");
    }
    let received = b.transport.stats();
    let from = received
        .members
        .iter()
        .find(|member| member.id == MemberId(1));
    let from = from.expect("it has been heard of");
    // The receiver counts the incomplete file, the full queue and the removed sender.
    assert_eq!(
        (
            from.snapshot_receive_failures,
            from.snapshot_receive_success
        ),
        (3, 0)
    );
    assert_eq!(
        other_cluster
            .transport
            .stats()
            .unknown_snapshot_receive_failures,
        1
    );
    for member in [a, b, other_cluster, newer] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_or_stalled_sender_leaves_no_file() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let b = Member::start_with(2, Options::with_read_timeout_ms(500)).await;
    let a = Member::start(1).await;
    let msg = snapshot(&a, MemberId(2), LogIndex(5));
    let mut request = b"POST /raft/snapshot HTTP/1.1\r\nHost: x\r\nX-Server-Version: 3.5.1\r\n\
        X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: cafe\r\nContent-Length: 1000000\r\n\r\n"
        .to_vec();
    request.extend((msg.encoded_len() as u64).to_be_bytes());
    request.extend(msg.encode_to_vec());
    request.extend(database(5000));

    let mut dying = b.dial().await;
    dying.write_all(&request).await.expect("written");
    eventually("a temporary file", || {
        files(&b).iter().any(|f| f.starts_with("tmp"))
    })
    .await;
    drop(dying);
    eventually("it is removed", || files(&b).is_empty()).await;

    let mut stalling = b.dial().await;
    stalling.write_all(&request).await.expect("written");
    let mut answer = Vec::new();
    let read = stalling.read_to_end(&mut answer);
    tokio::time::timeout(common::WAIT_TIMEOUT, read)
        .await
        .expect("a deadline")
        .expect("read");
    let answer = String::from_utf8_lossy(&answer).into_owned();
    assert!(
        answer.contains(" 500 ") && answer.contains("failed to save KV snapshot ("),
        "{answer}"
    );
    eventually("nothing is left", || files(&b).is_empty()).await;

    // The next transfer is accepted.
    a.knows(&b);
    *a.node.source.lock() = Some((database(5000), 5000));
    send_snapshot(&a, MemberId(2), LogIndex(5));
    eventually("the next one", || {
        *a.node.snapshots.lock() == [(MemberId(2), true)]
    })
    .await;
    a.stop().await;
    b.stop().await;
}

/// KB-12: two members send a database to the same member at the same time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_snapshots_are_delivered_one_at_a_time() {
    let (a, c, b) = (
        Member::start(1).await,
        Member::start(3).await,
        Member::start(2).await,
    );
    // The check takes long enough for the second database to arrive, if it were accepted meanwhile.
    *b.node.look.lock() = Duration::from_secs(1);
    for (sender, index) in [(&a, 50), (&c, 51)] {
        sender.knows(&b);
        let db = database(2_000_000 + index as usize);
        *sender.node.source.lock() = Some((db.clone(), db.len() as u64));
        send_snapshot(sender, MemberId(2), LogIndex(index));
    }
    eventually("both", || b.node.of_type(MessageType::MsgSnap).len() == 2).await;
    assert_eq!(
        files(&b),
        ["0000000000000032.snap.db", "0000000000000033.snap.db"]
    );
    assert_eq!(read(&b, "0000000000000033.snap.db").len(), 2_000_051);
    assert!(
        !b.node.overlapped.load(Ordering::SeqCst),
        "two databases were taken in at the same time"
    );
    for member in [a, b, c] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_disk_hangs_writes_only_one_database() {
    let follower = Member::start(9).await;
    *follower.node.look.lock() = Duration::from_secs(60);
    let senders = tokio::join!(Member::start(1), Member::start(2), Member::start(3));
    let senders = <[Member; 3]>::from(senders);
    for sender in &senders {
        sender.knows(&follower);
        *sender.node.source.lock() = Some((database(1_000), 1_000));
        send_snapshot(sender, follower.id, LogIndex(sender.id.0));
    }
    let reports = || {
        Vec::from_iter(
            senders
                .iter()
                .flat_map(|it| it.node.snapshots.lock().clone()),
        )
    };
    eventually("two refusals", || reports().len() >= 2).await;
    assert_eq!(reports(), [(follower.id, false); 2]);
    assert_eq!(files(&follower).len(), 1);

    // A further check in progress ends the one that waits.
    follower.node.looking.fetch_add(1, Ordering::SeqCst);
    eventually("the first is saved", || reports().len() == 3).await;
    assert_eq!(follower.node.of_type(MessageType::MsgSnap).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_request_does_not_leave_a_connected_member_inactive() {
    record_logs();
    let (a, b) = Member::connected_pair(0xf1, 0xf2).await;
    *a.node.source.lock() = Some((database(1_000), 5_000));
    send_snapshot(&a, b.id, LogIndex(9));
    eventually("a failure", || !a.node.snapshots.lock().is_empty()).await;
    eventually("the link", || a.transport.active_since(b.id).is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_complete_database_reaches_raft_although_its_connection_has_closed() {
    let (leader, follower) = tokio::join!(Member::start(1), Member::start(2));
    *follower.node.look.lock() = Duration::from_secs(3);
    leader.knows(&follower);
    *leader.node.source.lock() = Some((database(1_000), 1_000));
    send_snapshot(&leader, follower.id, LogIndex(9));
    eventually("the check", || {
        follower.node.looking.load(Ordering::SeqCst) > 0
    })
    .await;
    leader.transport.stop();
    eventually("the message", || {
        follower.node.of_type(MessageType::MsgSnap).len() == 1
    })
    .await;
}

struct SlowDisk;

impl std::io::Read for SlowDisk {
    fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
        std::thread::sleep(Duration::from_millis(10));
        Ok(1)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_snapshots_do_not_hold_up_that_of_a_later_term() {
    let (follower, leader) = tokio::join!(Member::start(1), Member::start(2));
    let deposed = tokio::join!(Member::start(3), Member::start(4));
    for sender in [&deposed.0, &deposed.1] {
        *sender.node.reader.lock() = Some(Box::new(SlowDisk));
    }
    for (sender, term) in [(&deposed.0, 3), (&deposed.1, 4), (&leader, 5)] {
        let before = files(&follower);
        sender.knows(&follower);
        *sender.node.source.lock() = Some((database(100_000), 100_000));
        let message = snapshot(sender, follower.id, LogIndex(term));
        sender.transport.send(vec![Message {
            term: Term(term),
            ..message
        }]);
        let has_new_file = || files(&follower).iter().any(|it| !before.contains(it));
        eventually("a transfer", has_new_file).await;
    }
    eventually("the later database", || {
        files(&follower).contains(&"0000000000000005.snap.db".to_owned())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_snapshot_for_a_member_cancels_the_earlier_one() {
    let (leader, follower) = tokio::join!(Member::start(1), Member::start(2));
    leader.knows(&follower);
    *leader.node.reader.lock() = Some(Box::new(SlowDisk));
    for index in [4, 5] {
        *leader.node.source.lock() = Some((database(100_000), 100_000));
        send_snapshot(&leader, follower.id, LogIndex(index));
        eventually("a transfer", || !files(&follower).is_empty()).await;
    }
    eventually("only the later database", || {
        files(&follower) == ["0000000000000005.snap.db"]
    })
    .await;
    eventually("a report", || !leader.node.snapshots.lock().is_empty()).await;
    assert_eq!(*leader.node.snapshots.lock(), [(follower.id, true)]);
}
