//! The same log with two implementations: etcd 3.5.1 starts from Ferrite's log, and Ferrite reads etcd's.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ferrite_fixtures as fixtures;
use ferrite_launch::{self as launch, MemberSpec, Process, oracle};
use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::raftpb::HardState;
use ferrite_wal::fs::RealFs;
use ferrite_wal::{Options, Wal, snap};
use prost::Message;

use crate::common::{entry, start};

struct Etcd {
    process: Process,
    client: String,
    ctl: PathBuf,
}

impl Etcd {
    fn start(oracle: &Path, data: &Path, peer_port: u16) -> Etcd {
        let port = launch::free_ports(1).expect("a free port")[0];
        let spec = MemberSpec::loopback("n1", port, peer_port);
        let mut command = launch::command(oracle.join("etcd"));
        command.args(spec.flags(data));
        command.args(["--snapshot-count", "10", "--logger", "zap"]);
        command.arg(format!("--initial-cluster=n1={}", spec.peer_url));
        Etcd {
            process: Process::silent(&mut command).expect("etcd starts"),
            client: spec.client_url,
            ctl: oracle.join("etcdctl"),
        }
    }

    fn ctl(&self, arguments: &[&str]) -> Option<String> {
        let mut command = Command::new(&self.ctl);
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &self.client, "--command-timeout=5s"]);
        let output = command.args(arguments).output().expect("etcdctl runs");
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs an `etcdctl` command until it succeeds, and returns its output.
    fn ask(&mut self, arguments: &[&str]) -> String {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            if let Some(answer) = self.ctl(arguments) {
                return answer;
            }
            if let Some(status) = self.process.try_wait().expect("asks") {
                panic!("etcd ended ({status}) instead of answering {arguments:?}");
            }
            assert!(Instant::now() < deadline, "no answer to {arguments:?}");
        }
    }

    fn kill(self) {
        drop(self.process);
    }
}

fn put(id: u64, key: &str, value: &str) -> Vec<u8> {
    let put = fixtures::put(key.to_owned(), value.to_owned());
    let header = fixtures::header(id);
    InternalRaftRequest {
        header: Some(header),
        put: Some(put),
        ..InternalRaftRequest::default()
    }
    .encode_to_vec()
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn logs_are_interchangeable_with_etcd() {
    let oracle = oracle();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let data = directory.path().join("data");
    let peer_port = launch::free_ports(1).expect("a free port")[0];

    let mut etcd = Etcd::start(&oracle, &data, peer_port);
    for number in 0..25 {
        etcd.ask(&["put", &format!("etcd{number}"), "v"]);
    }
    etcd.kill();

    // Ferrite opens the log of a killed etcd member, and appends a committed put.
    let dir = data.join("member/wal");
    let snap_dir = data.join("member/snap");
    let snaps = snap::on_disk(&snap_dir);
    let snapshots = Wal::valid_snapshots_on(&RealFs, &dir).expect("reads");
    let loaded = snaps.load_newest_matching(&snapshots).expect("reads");
    let newest = loaded.snapshot.expect("a snapshot");
    let from = snapshots.last().expect("records");
    assert_eq!(newest.metadata.as_ref().map(|m| m.index), Some(from.index));
    assert!(from.index >= LogIndex(20));
    let (mut wal, read) = Wal::open(&dir, from, Options::default()).expect("opens");
    let index = wal.last_index() + 1;
    assert!(
        read.entries
            .iter()
            .any(|e| e.data.windows(6).any(|w| w == b"etcd24"))
    );
    let append = |wal: &mut Wal, key: &str| {
        let index = wal.last_index() + 1;
        let state = HardState {
            commit: index,
            ..*wal.hard_state()
        };
        let entry = entry(index, state.term, &put(index.0, key, "from ferrite"));
        wal.save(Some(&state), &[entry], true).expect("saves");
    };
    append(&mut wal, "ferrite");
    assert_eq!(wal.last_index(), index);
    wal.close().expect("closes");

    let mut etcd = Etcd::start(&oracle, &data, peer_port);
    assert_eq!(etcd.ask(&["get", "ferrite"]), "ferrite\nfrom ferrite\n");
    assert_eq!(etcd.ask(&["get", "etcd24"]), "etcd24\nv\n");
    etcd.ask(&["put", "again", "v"]);
    etcd.kill();

    // A log written only by Ferrite, with many segments and a copy of the `.snap` file.
    let snapshots = Wal::valid_snapshots_on(&RealFs, &dir).expect("reads");
    let loaded = snaps.load_newest_matching(&snapshots).expect("reads");
    let newest = loaded.snapshot.expect("a snapshot");
    std::fs::remove_file(snap_dir.join(&snaps.names().expect("lists")[0])).expect("removes");
    snap::save(&snap_dir, &newest).expect("saves");
    let whole = Wal::read(&dir, &start()).expect("reads");
    std::fs::remove_dir_all(&dir).expect("removes");
    let small = Options {
        segment_bytes: 1000,
        ..Options::default()
    };
    let mut wal = Wal::create(&dir, &whole.metadata, small).expect("creates");
    for entry in &whole.entries {
        let state = HardState {
            commit: entry.index,
            ..whole.hard_state
        };
        wal.save(Some(&state), std::slice::from_ref(entry), false)
            .expect("saves");
        for snapshot in snapshots.iter().filter(|s| s.index == entry.index) {
            wal.save_snapshot(snapshot).expect("saves");
        }
    }
    append(&mut wal, "ferrite too");
    assert!(wal.segment() > 2, "several segments");
    wal.close().expect("closes");

    let mut etcd = Etcd::start(&oracle, &data, peer_port);
    assert_eq!(
        etcd.ask(&["get", "ferrite too"]),
        "ferrite too\nfrom ferrite\n"
    );
    assert_eq!(etcd.ask(&["get", "again"]), "again\nv\n");
    etcd.ask(&["put", "last", "v"]);
    etcd.kill();
    let after = Wal::read(&dir, snapshots.last().expect("records")).expect("reads");
    assert!(
        after
            .entries
            .iter()
            .any(|e| e.data.windows(4).any(|w| w == b"last"))
    );
}
