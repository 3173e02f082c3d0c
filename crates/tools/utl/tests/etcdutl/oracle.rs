//! Compares Ferrite with etcd: each `etcdutl` reads the files of the other, and servers run on the restored
//! directories.

use std::path::{Path, PathBuf};
use std::process::Command;

use ferrite_proto::{raftpb, walpb};
use ferrite_testkit::ferrite_program;
use ferrite_wal::{Wal, snap};
use prost::Message;

use crate::common::{Contents, Server, free_url, number_after, oracle, pairs, run, s, utl};

/// A snapshot from etcd 3.5.1, and the data of its server at that time.
struct Saved {
    folder: tempfile::TempDir,
    oracle: PathBuf,
    snapshot: PathBuf,
    contents: Contents,
    revision: String,
    hash: String,
    /// The data directory of the server, which was killed.
    data: PathBuf,
}

impl Saved {
    fn make() -> Self {
        let oracle = oracle();
        Self::by(&oracle.join("etcd"), oracle)
    }

    fn by(etcd: &Path, oracle: PathBuf) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path().join("first");
        let server = Server::start(etcd, &oracle, &data, &free_url());
        for n in 0..80 {
            let value = format!("value {n}").repeat(1 + n % 20);
            server.ctl(&["put", &format!("key{}", n % 30), &value]);
        }
        server.ctl(&["put", "leased", "x"]);
        let granted = server.ctl(&["lease", "grant", "100000"]);
        let lease = granted.split(' ').nth(1).expect("a lease");
        server.ctl(&["put", "leased", "x", "--lease", lease]);
        server.ctl(&["del", "key7"]);
        server.ctl(&["compact", "50"]);
        server.ctl(&["put", "key7", "again"]);
        for grant in [
            &["user", "add", "alice:pw"][..],
            &["role", "add", "reader"],
            &[
                "role",
                "grant-permission",
                "reader",
                "read",
                "key",
                "--prefix",
            ],
            &["user", "grant-role", "alice", "reader"],
        ] {
            server.ctl(grant);
        }
        let snapshot = folder.path().join("snapshot");
        let hash = server.hash_kv();
        server.ctl(&["snapshot", "save", s(&snapshot)]);
        let contents = server.contents();
        let header = server.ctl(&["get", "leased", "-w", "json"]);
        let revision = number_after(&header, "\"revision\":");
        drop(server);
        Self {
            folder,
            oracle,
            snapshot,
            contents,
            revision,
            hash,
            data,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Restores the snapshot with one of the tools, for a cluster of one member with this peer URL.
    #[track_caller]
    fn restore(&self, tool: &Path, file: &Path, name: &str, peer: &str, more: &[&str]) -> PathBuf {
        let data = self.path(name);
        let cluster = format!("default={peer}");
        let base = [
            "snapshot",
            "restore",
            s(file),
            "--data-dir",
            s(&data),
            "--initial-cluster",
            &cluster,
            "--initial-advertise-peer-urls",
            peer,
        ];
        run(tool, &[&base, more].concat()).ok();
        data
    }

    /// Asserts that a server has the saved keys with their revisions, leases, users and roles.
    #[track_caller]
    fn same(&self, server: &Server) {
        assert!(self.contents.leases.contains("attached keys([leased])"));
        assert!(self.contents.rights.contains("User: alice\nRoles: reader"));
        assert_eq!(server.contents(), self.contents);
    }

    /// Asserts that a server on a restored directory has the saved data and accepts writes.
    #[track_caller]
    fn serves(&self, etcd: &Path, data: &Path, peer: &str) {
        let server = Server::start(etcd, &self.oracle, data, peer);
        self.same(&server);
        assert_eq!(server.hash_kv(), self.hash);
        let put = server.ctl(&["put", "new", "x", "-w", "json"]);
        let next: i64 = self.revision.parse::<i64>().expect("a number") + 1;
        assert_eq!(number_after(&put, "\"revision\":"), next.to_string());
        let members = server.ctl(&["member", "list"]);
        assert_eq!(members.lines().count(), 1, "{members}");
        assert!(
            members.contains(peer) && members.contains("started"),
            "{members}"
        );
        // The restored password still works, and grants exactly the permissions of the role.
        for enable in [
            &["user", "add", "root:secret"][..],
            &["user", "grant-role", "root", "root"],
            &["auth", "enable"],
        ] {
            server.ctl(enable);
        }
        assert!(
            server
                .ctl(&["--user=alice:pw", "get", "key1"])
                .starts_with("key1\n")
        );
        let refused = server.ctl_may_fail(&["--user=alice:pw", "put", "key1", "x"]);
        assert_eq!(refused.fails(1), "etcdserver: permission denied");
        let wrong = server.ctl_may_fail(&["--user=alice:wrong", "get", "key1"]);
        assert!(wrong.code != Some(0), "{wrong:?}");
        server.ctl(&["--user=root:secret", "auth", "disable"]);
    }
}

fn ferrite_etcdutl() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_etcdutl"))
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn status_and_hashkv_equal_etcds() {
    let saved = Saved::make();
    let etcdutl = saved.oracle.join("etcdutl");
    for file in [saved.snapshot.clone(), saved.data.join("member/snap/db")] {
        let etcd = run(&etcdutl, &["snapshot", "status", s(&file), "-w", "json"]).ok();
        let ferrite = utl(&["snapshot", "status", s(&file), "-w", "json"]).ok();
        // Since 3.6, `totalKey` has another meaning, and `version` is new.
        for field in ["\"hash\":", "\"revision\":", "\"totalSize\":"] {
            assert_eq!(
                number_after(&ferrite, field),
                number_after(&etcd, field),
                "{field}"
            );
        }
        assert_eq!(number_after(&ferrite, "\"totalKey\":"), "31");
    }
    // etcdutl 3.5.1 has no `hashkv`, but its server has.
    let hash = utl(&["hashkv", s(&saved.snapshot), "-w", "json"]).ok();
    assert_eq!(number_after(&hash, "\"hash\":"), saved.hash);
    assert_eq!(number_after(&hash, "\"compactRevision\":"), "50");
    assert_eq!(
        utl(&["hashkv", s(&saved.snapshot), "--rev", "49"]).fails(1),
        "mvcc: required revision has been compacted"
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn restored_directories_equal_those_of_etcds_etcdutl() {
    let saved = Saved::make();
    let flags = [
        "--name",
        "b",
        "--initial-cluster-token",
        "a-token",
        "--initial-cluster",
        "a=http://127.0.0.1:2380,b=http://127.0.0.2:2380,b=http://127.0.0.2:2390,c=http://127.0.0.3:2380",
        "--initial-advertise-peer-urls",
        "http://127.0.0.2:2390,http://127.0.0.2:2380",
        "--bump-revision=0",
    ];
    let [etcd, ferrite] = [
        ("etcd", saved.oracle.join("etcdutl")),
        ("ferrite", ferrite_etcdutl().into()),
    ]
    .map(|(name, tool)| {
        let data = saved.path(name);
        let base = [
            "snapshot",
            "restore",
            s(&saved.snapshot),
            "--data-dir",
            s(&data),
        ];
        run(&tool, &[&base[..], &flags].concat()).ok();
        data.join("member")
    });
    let log = |member: &Path| {
        let start = walpb::Snapshot::default();
        let mut read = Wal::read(&member.join("wal"), &start).expect("a log");
        for entry in &mut read.entries {
            // etcd 3.7 omits the empty ID of these changes, which etcd 3.5 and Ferrite write.
            let change = raftpb::ConfChange::decode(&entry.data[..]).expect("a change");
            entry.data = change.encode_to_vec().into();
        }
        (
            read,
            Wal::newest_valid_snapshot(&member.join("wal")).expect("records"),
        )
    };
    assert_eq!(log(&ferrite), log(&etcd));
    let snapshot = |member: &Path| {
        let dir = member.join("snap");
        let names = snap::on_disk(&dir).names().expect("names");
        let loaded = snap::on_disk(&dir)
            .load(&dir.join(&names[0]))
            .expect("a snapshot");
        (
            names,
            loaded.metadata,
            String::from_utf8_lossy(&loaded.data).into_owned(),
        )
    };
    let (ferrite_snap, etcd_snap) = (snapshot(&ferrite), snapshot(&etcd));
    assert_eq!(
        (&ferrite_snap.0, &ferrite_snap.1),
        (&etcd_snap.0, &etcd_snap.1)
    );
    assert_eq!(
        ferrite_membership::v2store::decode(ferrite_snap.2.as_bytes()).expect("ferrite"),
        ferrite_membership::v2store::decode(etcd_snap.2.as_bytes()).expect("etcd"),
    );
    let rows = |member: &Path| {
        let mut all = pairs(&member.join("snap/db"));
        // Ferrite writes the ConfState of the new cluster. etcd leaves the old one, which it never reads.
        all.retain(|(bucket, key, _)| bucket != "meta" || key != b"confState");
        all
    };
    assert_eq!(rows(&ferrite), rows(&etcd));
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn etcd_starts_on_a_restored_directory() {
    let saved = Saved::make();
    let peer = free_url();
    let data = saved.restore(
        ferrite_etcdutl(),
        &saved.snapshot,
        "restored",
        &peer,
        &["--bump-revision=0"],
    );
    saved.serves(&saved.oracle.join("etcd"), &data, &peer);
    // Defragment and start again. The key that was written before must still exist.
    utl(&["defrag", "--data-dir", s(&data)]).ok();
    let server = Server::start(&saved.oracle.join("etcd"), &saved.oracle, &data, &peer);
    assert!(server.ctl(&["get", "new"]).contains("x"));
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_bumped_revision_is_compacted_in_etcd() {
    let saved = Saved::make();
    let peer = free_url();
    let bump = ["--bump-revision", "100000", "--mark-compacted"];
    let data = saved.restore(ferrite_etcdutl(), &saved.snapshot, "bumped", &peer, &bump);
    let server = Server::start(&saved.oracle.join("etcd"), &saved.oracle, &data, &peer);
    let header = server.ctl(&["get", "leased", "-w", "json"]);
    let expected = saved.revision.parse::<i64>().expect("a number") + 100_000;
    assert_eq!(number_after(&header, "\"revision\":"), expected.to_string());
    saved.same(&server);

    let peer = free_url();
    let data = saved.restore(ferrite_etcdutl(), &saved.snapshot, "by-clock", &peer, &[]);
    saved.same(&Server::start(
        &saved.oracle.join("etcd"),
        &saved.oracle,
        &data,
        &peer,
    ));
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn ferrite_starts_on_a_restored_directory() {
    let saved = Saved::make();
    let etcd = ferrite_program("etcd");
    let peer = free_url();
    let data = saved.restore(
        ferrite_etcdutl(),
        &saved.snapshot,
        "restored",
        &peer,
        &["--bump-revision=0"],
    );
    saved.serves(&etcd, &data, &peer);
    let peer = free_url();
    let bump = ["--bump-revision", "1000", "--mark-compacted"];
    let data = saved.restore(ferrite_etcdutl(), &saved.snapshot, "bumped", &peer, &bump);
    let server = Server::start(&etcd, &saved.oracle, &data, &peer);
    saved.same(&server);
    assert!(!server.log().contains("panicked"), "{}", server.log());
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn etcds_etcdutl_restores_a_ferrite_database() {
    let oracle = oracle();
    let etcd = ferrite_program("etcd");
    let saved = Saved::by(&etcd, oracle);
    let etcdutl = saved.oracle.join("etcdutl");
    // Both tools must accept a snapshot from Ferrite's server, including its hash.
    let peer_a = free_url();
    let data = saved.restore(&etcdutl, &saved.snapshot, "streamed", &peer_a, &[]);
    drop(Server::start(&etcd, &saved.oracle, &data, &peer_a));
    let from_etcd = run(
        &etcdutl,
        &["snapshot", "status", s(&saved.snapshot), "-w", "json"],
    )
    .ok();
    let ferrite = utl(&["snapshot", "status", s(&saved.snapshot), "-w", "json"]).ok();
    for field in ["\"hash\":", "\"revision\":", "\"totalSize\":"] {
        assert_eq!(
            number_after(&ferrite, field),
            number_after(&from_etcd, field),
            "{field}"
        );
    }
    // The database file of the killed server.
    let copy = saved.path("copy.db");
    let copied = Command::new("cp")
        .args([&saved.data.join("member/snap/db"), &copy])
        .status();
    assert!(copied.expect("cp").success());
    let peer_b = free_url();
    saved.restore(&etcdutl, &copy, "copied", &peer_b, &["--skip-hash-check"]);
}
