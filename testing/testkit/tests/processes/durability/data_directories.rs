//! Data directories that a member starts from, and those that it refuses.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ferrite_testkit::{Cluster, ServerKind, TestProcess, run_ferrite, wait_until};

use crate::{beside_others, get, put};

#[tokio::test]
async fn a_member_starts_again_with_directories_that_are_named_without_a_slash() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(1).build();
    let (program, log) = (ServerKind::Ferrite.server(), cluster.scratch().join("log"));
    let mut arguments = cluster.member(0).command(ServerKind::Ferrite).split_off(1);
    arguments.extend(["--data-dir=data".into(), "--wal-dir=wal".into()]);
    let start = || TestProcess::start(&program, &arguments, &[], &log, "ready to serve client");
    let first = start().await;
    put(&cluster.client(0), "key", "v").await;
    first.terminate().await;
    assert!(cluster.scratch().join("wal").is_dir());
    let _second = start().await;
    assert_eq!(get(&cluster.client(0), "key").await.as_deref(), Some("v"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_directory_may_exist_and_hold_other_files() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let wal = dir.path().join("wal");
    std::fs::create_dir_all(wal.join("lost+found")).expect("made");
    std::fs::write(wal.join("notes"), "precious").expect("written");
    let before = std::fs::metadata(&wal).expect("there").ino();
    let flag = format!("--wal-dir={}", wal.display());
    let cluster = Cluster::builder().extra_args(&[&flag]).start().await;
    put(&cluster.client(0), "k", "v").await;
    cluster.member(0).kill9();
    cluster.start_all().await;
    assert_eq!(get(&cluster.client(0), "k").await.as_deref(), Some("v"));
    let notes = std::fs::read_to_string(wal.join("notes"));
    assert_eq!(notes.expect("still there"), "precious");
    assert!(wal.join("lost+found").is_dir());
    // A mount point can be neither removed nor renamed: the directory must be the same one.
    assert_eq!(std::fs::metadata(&wal).expect("there").ino(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_received_database_that_cannot_be_removed_stops_no_member() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().extra_args(&["--snapshot-count=5"]);
    let cluster = builder.start().await;
    put(&cluster.client(0), "k", "before").await;
    let received = |index: u64| {
        let name = format!("member/snap/{index:016x}.snap.db");
        cluster.member(0).data_dir().join(name)
    };
    // No user can remove a directory as a file.
    std::fs::create_dir(received(1)).expect("made");
    std::fs::write(received(2), "database").expect("written");
    wait_until("a snapshot has removed the other file", async || {
        put(&cluster.client(0), "k", "after").await;
        !received(2).exists()
    })
    .await;
    cluster.member(0).terminate().await;
    cluster.start_all().await;
    assert_eq!(get(&cluster.client(0), "k").await.as_deref(), Some("after"));
}

/// Runs a member that must refuse to start; returns its log.
fn refused(dir: &Path, flags: &[&str]) -> String {
    let data_dir = format!("--data-dir={}", dir.join("data").display());
    let mut arguments = vec![
        data_dir.as_str(),
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:1",
        "--listen-peer-urls=http://127.0.0.1:0",
    ];
    arguments.extend_from_slice(flags);
    let outcome = run_ferrite("etcd", &arguments);
    assert_eq!(outcome.code(), Some(1), "{outcome:?}");
    outcome.text()
}

#[test]
fn invalid_flags_and_directories_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let said = refused(dir.path(), &["--max-learners=-1"]);
    assert!(
        said.contains("--max-learners must be 0 or more (set to -1)"),
        "{said}"
    );
    let said = refused(dir.path(), &["--name="]);
    assert!(said.contains("couldn't find local name"), "{said}");
    assert!(!dir.path().join("data").exists());
    for kind in ["member", "proxy"] {
        std::fs::create_dir_all(dir.path().join("data").join(kind)).expect("made");
    }
    let said = refused(dir.path(), &[]);
    let both = "invalid datadir; both member and proxy directories exist";
    assert!(said.contains(both), "{said}");
}
