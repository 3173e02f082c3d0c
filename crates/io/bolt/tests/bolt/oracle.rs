//! Tests with etcd itself: Ferrite reads etcd's files, and etcd reads, checks and changes those of Ferrite. Needs
//! `ETCD_ORACLE_DIR`, a directory with `etcd`, `etcdctl` and `etcdutl`.

use ferrite_bolt::{CheckReport, Db, Error, Options, check};
use ferrite_fixtures::Rng;
use ferrite_launch::{self as launch, MemberSpec, Process, oracle};
use ferrite_proto::mvccpb::KeyValue;
use prost::Message;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use crate::common::{clean, content};

/// Checks the file. A process that another test starts also holds this process's lock between its fork and its
/// exec, so the check may have to wait.
fn checked(path: &Path) -> CheckReport {
    let since = Instant::now();
    loop {
        match check(path) {
            Err(Error::Locked { .. }) if since.elapsed() < Duration::from_secs(10) => {
                std::thread::sleep(Duration::from_millis(10));
            }
            found => return found.unwrap(),
        }
    }
}

fn run(program: &Path, args: &[&str]) -> Output {
    let out = Command::new(program)
        .env("ETCDCTL_API", "3")
        .args(args)
        .output()
        .expect("starts");
    assert!(
        out.status.success(),
        "{args:?}: {}{}",
        String::from_utf8_lossy(&out.stdout),
        String::from_utf8_lossy(&out.stderr)
    );
    out
}

struct Etcd {
    child: Process,
    endpoint: String,
    ctl: PathBuf,
}

impl Etcd {
    fn start(oracle: &Path, data_dir: &Path) -> Etcd {
        let ports = launch::free_ports(2).expect("free ports");
        let spec = MemberSpec::loopback("m", ports[0], ports[1]);
        let mut command = launch::command(oracle.join("etcd"));
        command.args(spec.flags(data_dir));
        command.arg(format!("--initial-cluster=m={}", spec.peer_url));
        let etcd = Etcd {
            child: Process::silent(&mut command).expect("etcd starts"),
            endpoint: spec.client_url,
            ctl: oracle.join("etcdctl"),
        };
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let healthy = Command::new(&etcd.ctl)
                .env("ETCDCTL_API", "3")
                .args(["--endpoints", &etcd.endpoint, "endpoint", "health"])
                .output()
                .expect("starts");
            if healthy.status.success() {
                return etcd;
            }
            assert!(Instant::now() < deadline, "etcd does not become healthy");
        }
    }

    fn ctl(&self, args: &[&str]) -> String {
        let mut all = vec!["--endpoints", &self.endpoint];
        all.extend(args);
        String::from_utf8_lossy(&run(&self.ctl, &all).stdout).into_owned()
    }

    /// Kills the process like `kill -9`.
    fn kill(self) {
        drop(self.child);
    }
}

fn status(oracle: &Path, db: &Path) -> String {
    let db = db.to_str().expect("utf-8");
    let out = run(
        &oracle.join("etcdutl"),
        &["snapshot", "status", db, "-w", "json"],
    );
    String::from_utf8_lossy(&out.stdout).into_owned()
}

fn revision_key(main: u64) -> Vec<u8> {
    let mut key = main.to_be_bytes().to_vec();
    key.push(b'_');
    key.extend(0u64.to_be_bytes());
    key
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn database_files_are_interchangeable_with_etcd() {
    let oracle = oracle();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let etcd = Etcd::start(&oracle, &data);
    let large = "x".repeat(20_000);
    for i in 0..30 {
        let value = if i % 7 == 0 { large.as_str() } else { "v" };
        etcd.ctl(&["put", &format!("key{i}"), value]);
    }
    etcd.ctl(&["compaction", "12"]);
    // Saving a snapshot writes etcd's buffered changes to the file.
    let snapshot = dir.path().join("snapshot.db");
    etcd.ctl(&["snapshot", "save", snapshot.to_str().unwrap()]);
    etcd.kill();

    let path = data.join("member/snap/db");
    let report = checked(&path);
    assert_eq!(report.problems, []);
    let db = Db::open(&path, Options::default()).unwrap();
    clean(&db);
    let tx = db.begin_read().unwrap();
    let names: Vec<String> = tx
        .buckets()
        .unwrap()
        .into_iter()
        .map(|n| String::from_utf8(n).unwrap())
        .collect();
    let mut wanted: Vec<String> = [
        "alarm",
        "auth",
        "authRoles",
        "authUsers",
        "cluster",
        "key",
        "lease",
        "members",
        "members_removed",
        "meta",
    ]
    .map(String::from)
    .into();
    wanted.sort();
    assert_eq!(names, wanted);
    let bucket = tx.bucket(b"key").unwrap().unwrap();
    let mut revisions = Vec::new();
    bucket
        .scan(b"", None, &mut |key, value| {
            assert_eq!(key.len(), 17);
            assert!(!value.is_empty());
            revisions.push(u64::from_be_bytes(key[..8].try_into().unwrap()));
            ControlFlow::Continue(())
        })
        .unwrap();
    // An empty store has revision 1, so key0 has revision 2. All keys differ, so the compaction removes none.
    assert_eq!(revisions, (2..32).collect::<Vec<u64>>());
    let meta = tx.bucket(b"meta").unwrap().unwrap();
    assert_eq!(meta.get(b"consistent_index").unwrap().unwrap().len(), 8);
    drop((tx, bucket, meta));

    // Ferrite frees and reuses pages. The data that etcd stored must not change.
    let before = content(&db);
    for round in 0..20u64 {
        let mut tx = db.begin_write().unwrap();
        let mut ferrite_bucket = tx.create_bucket_if_missing(b"ferrite").unwrap();
        for i in 0..200u64 {
            ferrite_bucket
                .put(&(i * 7919 % 1000).to_be_bytes(), &[round as u8; 150])
                .unwrap();
        }
        tx.commit().unwrap();
    }
    let mut tx = db.begin_write().unwrap();
    tx.delete_bucket(b"ferrite").unwrap();
    tx.commit().unwrap();
    for _ in 0..5 {
        let mut tx = db.begin_write().unwrap();
        tx.bucket_mut(b"alarm").unwrap().set_sequence(0);
        tx.commit().unwrap();
    }
    assert_eq!(content(&db), before);
    clean(&db);
    drop(db);

    assert!(status(&oracle, &path).contains("\"revision\":31"));
    let etcd = Etcd::start(&oracle, &data);
    assert_eq!(etcd.ctl(&["get", "key8", "--print-value-only"]), "v\n");
    assert_eq!(
        etcd.ctl(&["get", "key14", "--print-value-only"]).len(),
        large.len() + 1
    );
    etcd.ctl(&["put", "again", "yes"]);
    etcd.ctl(&["defrag"]);
    etcd.ctl(&["put", "after-defrag", "yes"]);
    etcd.ctl(&["snapshot", "save", snapshot.to_str().unwrap()]);
    etcd.kill();
    assert_eq!(checked(&path).problems, []);
    assert_eq!(checked(&snapshot).problems, []);
}

/// Encodes a key-value pair like etcd, because etcdutl decodes every value.
fn pair(revision: u64, len: usize) -> Vec<u8> {
    let revision = i64::try_from(revision).unwrap();
    KeyValue {
        key: "k".into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        value: vec![b'v'; len].into(),
        lease: 0,
    }
    .encode_to_vec()
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn etcds_etcdutl_accepts_a_ferrite_database() {
    let oracle = oracle();
    let dir = tempfile::tempdir().unwrap();
    for (n, store_freelist) in [false, true].into_iter().enumerate() {
        let path = dir.path().join(format!("db{n}"));
        let options = Options {
            store_freelist,
            ..Options::default()
        };
        let db = Db::open(&path, options).unwrap();
        let mut rng = Rng(5);
        let mut revision = 1;
        for round in 0..30 {
            let mut tx = db.begin_write().unwrap();
            let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
            bucket.set_fill_percent(0.9);
            for _ in 0..100 {
                revision += 1;
                let len = if rng.below(50) == 0 { 30_000 } else { 300 };
                let value = pair(revision, len);
                bucket.put(&revision_key(revision), &value).unwrap();
            }
            // Delete older revisions, as a compaction does.
            for old in 2..revision / 2 {
                if rng.below(3) == 0 {
                    bucket.delete(&revision_key(old)).unwrap();
                }
            }
            let mut meta = tx.create_bucket_if_missing(b"meta").unwrap();
            meta.put(b"consistent_index", &[0; 8]).unwrap();
            let mut outer = tx.create_bucket_if_missing(b"outer").unwrap();
            outer.set_sequence(round);
            let mut inner = outer.create_bucket_if_missing(b"inner").unwrap();
            inner.put(b"k", &vec![1; 1 + round as usize * 100]).unwrap();
            tx.commit().unwrap();
            clean(&db);
            // etcdutl opens the file with a shared lock, so it gets a copy while the test keeps the database open.
            if round % 5 == 0 {
                let copy = dir.path().join("copy");
                std::fs::copy(&path, &copy).unwrap();
                let text = status(&oracle, &copy);
                assert!(text.contains(&format!("\"revision\":{revision}")), "{text}");
                let mut file = std::fs::File::create(&copy).unwrap();
                let written = db.begin_read().unwrap().write_to(&mut file).unwrap();
                assert_eq!(written, std::fs::metadata(&copy).unwrap().len());
                let text = status(&oracle, &copy);
                assert!(text.contains(&format!("\"revision\":{revision}")), "{text}");
            }
        }
        drop(db);
        assert_eq!(checked(&path).problems, []);
    }
}
