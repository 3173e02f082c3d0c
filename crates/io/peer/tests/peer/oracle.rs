//! A member of etcd 3.5.1 and Ferrite's transport in one cluster.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ferrite_fixtures as fixtures;
use ferrite_launch::{self as launch, MemberSpec, Process, oracle};
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use sha1::{Digest, Sha1};
use tokio::net::TcpListener;

use crate::common::*;

fn first_eight(bytes: &[u8]) -> u64 {
    Sha1::digest(bytes)
        .iter()
        .take(8)
        .fold(0, |id, &b| id << 8 | u64::from(b))
}

/// A cluster of an etcd member and Ferrite's transport, with new ports and directories.
struct Pair {
    dir: PathBuf,
    data: tempfile::TempDir,
    args: Vec<String>,
    client: String,
    ferrite: Member,
    etcd_id: MemberId,
}

impl Pair {
    async fn start(dir: PathBuf, more: &[&str]) -> Pair {
        record_logs();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let ferrite_url = format!("http://{}", listener.local_addr().expect("an address"));
        let ports = launch::free_ports(2).expect("free ports");
        let spec = MemberSpec::loopback("m1", ports[0], ports[1]);
        let peer = &spec.peer_url;
        let member_id = |url: &str| first_eight(format!("{url}t").as_bytes());
        let (ferrite_id, etcd_id) = (member_id(&ferrite_url), member_id(peer));
        let mut ids = [ferrite_id, etcd_id];
        ids.sort_unstable();
        let cluster_id = first_eight(&ids.map(u64::to_be_bytes).concat());
        let options = Options {
            cluster_id,
            ..Options::default()
        };
        let ferrite = Member::on(MemberId(ferrite_id), listener, options).await;
        ferrite
            .transport
            .add_peer(MemberId(etcd_id), std::slice::from_ref(peer));

        let data = tempfile::tempdir().expect("a directory");
        let mut args = spec.flags(&data.path().join("d"));
        args.push(format!("--initial-cluster=m1={peer},m2={ferrite_url}"));
        args.push("--initial-cluster-token=t".to_owned());
        args.extend(more.iter().map(|&flag| flag.to_owned()));
        Pair {
            dir,
            data,
            args,
            client: spec.client_url,
            ferrite,
            etcd_id: MemberId(etcd_id),
        }
    }

    /// Starts the etcd member, or starts it again with the same data directory.
    fn etcd(&self) -> Process {
        let mut command = launch::command(self.dir.join("etcd"));
        launch::log_to(&mut command, &self.log_path()).expect("a log file");
        Process(command.args(&self.args).spawn().expect("etcd starts"))
    }

    fn log_path(&self) -> PathBuf {
        self.data.path().join("log")
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).expect("its log")
    }

    async fn put(&self, value: String) {
        let (dir, client) = (self.dir.clone(), self.client.clone());
        let put = tokio::task::spawn_blocking(move || {
            Command::new(dir.join("etcdctl"))
                .env("ETCDCTL_API", "3")
                .args(["--endpoints", &client, "put", "key", &value])
                .output()
                .expect("etcdctl runs")
        });
        let put = put.await.expect("done");
        assert_eq!(String::from_utf8_lossy(&put.stdout).trim(), "OK", "{put:?}");
    }
}

/// Returns the responses of a follower that are necessary for the other member to lead and commit.
fn follower(me: MemberId) -> impl Fn(&Message) -> Vec<Message> {
    move |msg| {
        let kind = match MessageType::try_from(msg.msg_type) {
            Ok(MessageType::MsgPreVote) => MessageType::MsgPreVoteResp,
            Ok(MessageType::MsgVote) => MessageType::MsgVoteResp,
            Ok(MessageType::MsgApp) => MessageType::MsgAppResp,
            Ok(MessageType::MsgHeartbeat) => MessageType::MsgHeartbeatResp,
            _ => return Vec::new(),
        };
        vec![Message {
            index: msg.entries.last().map_or(msg.index, |e| e.index),
            context: msg.context.clone(),
            ..fixtures::message(kind, me, msg.from, msg.term)
        }]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_and_ferrites_transport_form_a_cluster() {
    let dir = oracle();
    let pair = Pair::start(dir, &[]).await;
    let (member, etcd_id, ferrite_id) = (&pair.ferrite, pair.etcd_id, pair.ferrite.id);
    member
        .node
        .answer
        .set(Box::new(follower(ferrite_id)))
        .ok()
        .expect("set once");
    let etcd = pair.etcd();

    eventually("a vote is asked for", || {
        !member.node.of_type(MessageType::MsgVote).is_empty()
    })
    .await;
    eventually("appends come", || {
        !member.node.of_type(MessageType::MsgApp).is_empty()
    })
    .await;
    eventually("heartbeats come", || {
        member.node.of_type(MessageType::MsgHeartbeat).len() > 3
    })
    .await;
    let remote = format!("{etcd_id:x}");
    for side in ["stream-reader-type", "stream-writer-type"] {
        for kind in ["stream MsgApp v2", "stream Message"] {
            let fields = [("remote-peer-id", remote.as_str()), (side, kind)];
            eventually(kind, || {
                log_count(&fields, "established TCP streaming connection") > 0
            })
            .await;
        }
    }
    eventually("a probe", || {
        member.transport.stats().members[0].rtt.is_some()
    })
    .await;

    // The cluster serves clients through the etcd member. The transport's responses complete the quorum.
    for i in 0..5 {
        pair.put(format!("value-{i}")).await;
    }
    pair.put("b".repeat(100_000)).await;
    let entries = |needle: &[u8]| {
        let appends = member.node.of_type(MessageType::MsgApp);
        let mut entries = appends
            .iter()
            .flat_map(|m| m.entries.iter().map(move |e| (m, e)));
        entries.any(|(m, e)| e.data.windows(needle.len()).any(|w| w == needle) && e.index > m.index)
    };
    for i in 0..5 {
        assert!(
            entries(format!("value-{i}").as_bytes()),
            "the put is in a decoded append"
        );
    }
    assert!(entries(&[b'b'; 100_000]), "a large entry too");
    assert!(
        member
            .node
            .of_type(MessageType::MsgApp)
            .iter()
            .all(|m| m.snapshot.is_none() && m.to == ferrite_id)
    );

    let text = pair.log();
    for line in [
        "established TCP streaming connection with remote peer",
        "peer became active",
        "ready to serve client requests",
    ] {
        assert!(text.contains(line), "etcd says {line:?}");
    }
    for line in [
        "prober detected unhealthy status",
        "failed to unmarshal",
        "panic",
    ] {
        assert!(!text.contains(line), "etcd must not say {line:?}");
    }

    drop(etcd);
    let fields = [("remote-peer-id", remote.as_str())];
    eventually("its death is named", || {
        log_count(&fields, "lost TCP streaming connection") >= 4
            && log_count(&fields, "prober detected unhealthy status") >= 2
    })
    .await;
    // The etcd member restarts with its data, and the streams connect again.
    let before = log_count(&fields, "established TCP streaming connection");
    let _etcd = pair.etcd();
    eventually("it is back", || {
        log_count(&fields, "established TCP streaming connection") >= before + 4
    })
    .await;
    let beats = member.node.of_type(MessageType::MsgHeartbeat).len();
    eventually("it leads again", || {
        member.node.of_type(MessageType::MsgHeartbeat).len() > beats + 3
    })
    .await;
    pair.ferrite.transport.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn snapshots_are_exchanged_with_etcd_in_both_directions() {
    let dir = oracle();
    let pair = Pair::start(dir, &["--snapshot-count", "5"]).await;
    let (node, ferrite_id) = (&pair.ferrite.node, pair.ferrite.id);
    // While this is set, the follower rejects all appends as if its log were empty, until it receives a database.
    let empty = Arc::new(AtomicBool::new(false));
    let state = empty.clone();
    let ack = follower(ferrite_id);
    let answer = move |msg: &Message| {
        let answers = ack(msg);
        let resp = |index, reject| Message {
            index,
            reject,
            ..fixtures::message(MessageType::MsgAppResp, ferrite_id, msg.from, msg.term)
        };
        match MessageType::try_from(msg.msg_type) {
            Ok(MessageType::MsgSnap) => {
                state.store(false, Ordering::SeqCst);
                let metadata = msg.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
                vec![resp(metadata.map_or(LogIndex::ZERO, |m| m.index), false)]
            }
            Ok(MessageType::MsgApp) if state.load(Ordering::SeqCst) => vec![resp(msg.index, true)],
            _ => answers,
        }
    };
    node.answer.set(Box::new(answer)).ok().expect("set once");
    let etcd = pair.etcd();
    eventually("a leader", || {
        node.of_type(MessageType::MsgHeartbeat).len() > 2
    })
    .await;
    for i in 0..20 {
        pair.put(format!("value-{i}").repeat(1000)).await;
    }
    drop(etcd);
    empty.store(true, Ordering::SeqCst);
    let _etcd = pair.etcd();

    eventually("its database", || {
        node.of_type(MessageType::MsgSnap).len() == 1
    })
    .await;
    let msg = node.of_type(MessageType::MsgSnap).remove(0);
    let snapshot = msg.snapshot.expect("a snapshot");
    assert!(
        String::from_utf8_lossy(&snapshot.data).contains("/0/members/"),
        "membership is in it"
    );
    let index = snapshot.metadata.expect("metadata").index;
    let snap_dir = pair.ferrite.snap_dir.path();
    let db = std::fs::read(snap_dir.join(format!("{index:016x}.snap.db"))).expect("the file");
    assert!(
        db.len() % 4096 == 0 && db.len() >= 16 * 1024,
        "{} bytes of pages",
        db.len()
    );
    assert_eq!(
        db[16..20],
        0xED0C_DAEDu32.to_le_bytes(),
        "the magic number of the first meta page"
    );
    pair.put("after".to_owned()).await;
    eventually("it says so", || {
        pair.log().contains("sent database snapshot")
    })
    .await;

    // Send the database back. The message has an old term, so the etcd member saves the file, and its raft core
    // ignores it.
    *node.source.lock() = Some((db.clone(), db.len() as u64));
    let old = Message {
        snapshot: Some(fixtures::snapshot(LogIndex(1), Term(1), None, "")),
        ..fixtures::message(MessageType::MsgSnap, ferrite_id, pair.etcd_id, Term(1))
    };
    pair.ferrite.transport.send(vec![old]);
    eventually("204", || *node.snapshots.lock() == [(pair.etcd_id, true)]).await;
    let from_etcd = pair
        .data
        .path()
        .join("d/member/snap/0000000000000001.snap.db");
    assert!(
        std::fs::read(from_etcd).expect("saved") == db,
        "the same bytes arrived"
    );
    pair.put("still there".to_owned()).await;
    pair.ferrite.transport.stop();
}
