//! Runs programs and makes database files.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use ferrite_bolt::{Db, Options};
use ferrite_mvcc::schema::{BucketKey, Revision};
use ferrite_proto::mvccpb::KeyValue;
use ferrite_testkit::Ports;
use ferrite_testkit::launch::{self, MemberSpec, Process};
pub use ferrite_testkit::oracle;
use prost::Message;

/// Time limit for every program. It allows for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// The result of a program.
#[derive(Debug)]
pub struct Outcome {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Outcome {
    /// Asserts success; returns the standard output.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// Asserts that the program failed with this exit code; returns the error line.
    #[track_caller]
    pub fn fails(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        let line = self.err.lines().find_map(|l| l.strip_prefix("Error: "));
        line.unwrap_or_else(|| panic!("no error line: {self:?}"))
            .to_owned()
    }
}

/// Runs a program until it ends.
pub fn run(program: &Path, arguments: &[&str]) -> Outcome {
    let ended = ferrite_testkit::run(program, arguments, PATIENCE);
    Outcome {
        code: ended.code(),
        out: ended.stdout,
        err: ended.stderr,
    }
}

/// Runs Ferrite's `etcdutl`.
pub fn utl(arguments: &[&str]) -> Outcome {
    run(Path::new(env!("CARGO_BIN_EXE_etcdutl")), arguments)
}

/// Converts a path to an argument.
pub fn s(path: &Path) -> &str {
    path.to_str().expect("test paths are text")
}

/// Returns a URL on which no server listens.
pub fn free_url() -> String {
    launch::loopback_url(Ports::take_until_exit(), false)
}

/// The data of a server: keys with revisions, leases with their keys, users and roles.
#[derive(Debug, PartialEq, Eq)]
pub struct Contents {
    pub keys: String,
    pub leases: String,
    pub rights: String,
}

/// A running server with one member. It is killed when this is dropped.
pub struct Server {
    child: Process,
    client: String,
    etcdctl: PathBuf,
    log: PathBuf,
}

impl Server {
    /// Starts `etcd` on a data directory, as the member `default` with this peer URL.
    pub fn start(etcd: &Path, oracle: &Path, data: &Path, peer: &str) -> Self {
        let spec = MemberSpec {
            name: "default".to_owned(),
            client_url: free_url(),
            peer_url: peer.to_owned(),
        };
        let (mut command, log) = (launch::command(etcd), data.with_extension("log"));
        std::fs::write(&log, "")
            .and_then(|()| launch::log_to(&mut command, &log))
            .expect("an empty log file");
        command.args(spec.flags(data)).arg("--bcrypt-cost=4");
        command.args(launch::bootstrap_flags([&spec], "etcd-cluster"));
        let mut server = Self {
            child: Process(command.spawn().expect("the server starts")),
            client: spec.client_url,
            etcdctl: oracle.join("etcdctl"),
            log,
        };
        let started = Instant::now();
        while server.ctl_may_fail(&["endpoint", "health"]).code != Some(0) {
            let ended = server.child.try_wait().expect("its state");
            assert!(
                ended.is_none() && started.elapsed() < PATIENCE,
                "{} does not serve ({ended:?}): {}",
                etcd.display(),
                launch::read_log(&server.log)
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        server
    }

    /// Like [`Server::ctl`], for commands that may fail.
    pub fn ctl_may_fail(&self, arguments: &[&str]) -> Outcome {
        let all = [&["--endpoints", &self.client][..], arguments].concat();
        run(&self.etcdctl, &all)
    }

    /// Runs etcd's `etcdctl` on this server.
    #[track_caller]
    pub fn ctl(&self, arguments: &[&str]) -> String {
        let outcome = self.ctl_may_fail(arguments);
        assert_eq!(
            outcome.code,
            Some(0),
            "{arguments:?}: {outcome:?}\n{}",
            launch::read_log(&self.log)
        );
        outcome.out
    }

    /// Returns the data that a restore must preserve.
    pub fn contents(&self) -> Contents {
        let keys = self.ctl(&["get", "", "--prefix", "-w", "json"]);
        let mut rights = self.ctl(&["user", "list"]) + &self.ctl(&["role", "list"]);
        for role in self.ctl(&["role", "list"]).lines() {
            rights += &self.ctl(&["role", "get", role]);
        }
        for user in self.ctl(&["user", "list"]).lines() {
            rights += &self.ctl(&["user", "get", user]);
        }
        Contents {
            keys: keys.split_once("\"kvs\":").expect("keys").1.to_owned(),
            leases: self.leases(),
            rights,
        }
    }

    /// Returns all leases with their granted time to live and their keys. The remaining time is omitted, because it
    /// changes.
    #[track_caller]
    fn leases(&self) -> String {
        let list = self.ctl(&["lease", "list"]);
        list.lines()
            .skip(1)
            .map(|id| {
                let lease = self.ctl(&["lease", "timetolive", id, "--keys"]);
                let (granted, rest) = lease.split_once(", remaining(").expect("a lease");
                let (_, keys) = rest.split_once("), ").expect("its keys");
                format!("{granted} {keys}")
            })
            .collect()
    }

    /// Returns the hash of the key space.
    pub fn hash_kv(&self) -> String {
        number_after(
            &self.ctl(&["endpoint", "hashkv", "-w", "json"]),
            "\"hash\":",
        )
    }

    /// Returns the server's log.
    pub fn log(&self) -> String {
        launch::read_log(&self.log)
    }
}

/// Returns the digits after a text.
pub fn number_after(text: &str, what: &str) -> String {
    let rest = text
        .split_once(what)
        .unwrap_or_else(|| panic!("{what} in {text}"))
        .1;
    rest.chars()
        .take_while(|c| c.is_ascii_digit() || *c == '-')
        .collect()
}

/// Creates a database like etcd's: the keys `k0` to `k<n-1>` from revision 2 on, and then the deletion of `k0`.
pub fn make_database(path: &Path, keys: i64, value_bytes: usize) {
    let db = Db::open(path, Options::default()).expect("a new database");
    let mut tx = db.begin_write().expect("a transaction");
    for name in [
        "alarm",
        "auth",
        "cluster",
        "key",
        "lease",
        "members",
        "members_removed",
        "meta",
    ] {
        tx.create_bucket_if_missing(name.as_bytes())
            .expect("a bucket");
    }
    for n in 0..keys {
        let kv = KeyValue {
            key: format!("k{n}").into(),
            create_revision: n + 2,
            mod_revision: n + 2,
            version: 1,
            value: vec![b'v'; value_bytes].into(),
            lease: 0,
        };
        let revision = Revision::new(n + 2, 0).encode();
        tx.put(b"key", &revision, &kv.encode_to_vec()).expect("put");
    }
    let gone = BucketKey {
        revision: Revision::new(keys + 2, 0),
        tombstone: true,
    };
    let kv = KeyValue {
        key: "k0".into(),
        ..KeyValue::default()
    };
    tx.put(b"key", &gone.encode(), &kv.encode_to_vec())
        .expect("put");
    tx.put(
        b"members",
        b"abc",
        br#"{"id":2748,"peerURLs":["http://old:1"],"name":"old"}"#,
    )
    .expect("put");
    tx.put(b"members_removed", b"def", b"removed").expect("put");
    tx.put(b"cluster", b"clusterVersion", b"3.7.0")
        .expect("put");
    tx.put(b"meta", b"consistent_index", &77u64.to_be_bytes())
        .expect("put");
    tx.put(b"meta", b"term", &5u64.to_be_bytes()).expect("put");
    tx.put(b"meta", b"storageVersion", b"3.7.0").expect("put");
    tx.commit().expect("commit");
}

/// Creates a snapshot file, which is a database followed by its hash.
pub fn make_snapshot(database: &Path, snapshot: &Path) {
    let mut bytes = std::fs::read(database).expect("the database");
    let hash = digest(&SHA256, &bytes);
    bytes.write_all(hash.as_ref()).expect("memory");
    std::fs::write(snapshot, bytes).expect("the snapshot");
}

/// Returns all keys and values of all buckets.
pub fn pairs(path: &Path) -> Vec<(String, Vec<u8>, Vec<u8>)> {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    let db = Db::open(path, options).expect("a database");
    let tx = db.begin_read().expect("a view");
    let mut out = Vec::new();
    for name in tx.buckets().expect("buckets") {
        let bucket = tx.bucket(&name).expect("a bucket").expect("there");
        let text = String::from_utf8(name).expect("text");
        bucket
            .scan(&[], None, &mut |key, value| {
                out.push((text.clone(), key.to_vec(), value.to_vec()));
                std::ops::ControlFlow::Continue(())
            })
            .expect("scan");
    }
    out
}
