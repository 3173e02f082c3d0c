//! Log files that cannot be written, and log files that another program rotates.

use std::path::Path;

use ferrite_testkit::{Cluster, WAIT_TIMEOUT, eventually};

use crate::beside_others;

/// Writes to `/dev/full` fail like those to a full disk.
#[tokio::test(flavor = "multi_thread")]
async fn lines_of_a_full_disk_go_to_standard_error() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .extra_args(&["--log-outputs=/dev/full"])
        .start()
        .await;
    let member = cluster.member(0);
    let text = "the log file cannot be written; lines go to standard error";
    member.await_log(text).await;
    assert!(member.logs("No space left on device"));
}

async fn contains(path: &Path, text: &str) -> String {
    eventually(text, WAIT_TIMEOUT, async || {
        let log = std::fs::read_to_string(path).unwrap_or_default();
        log.contains(text).then_some(log)
    })
    .await
}

/// Rotates the file like logrotate: first with `copytruncate`, then with `create` and a signal.
#[tokio::test(flavor = "multi_thread")]
async fn another_program_may_rotate_the_file() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (log, old) = (dir.path().join("etcd.log"), dir.path().join("etcd.log.1"));
    let cluster = Cluster::builder()
        .extra_args(&[&format!("--log-outputs={}", log.display())])
        .build();
    let member = cluster.member(0);
    member.start();
    contains(&log, "ready to serve client requests").await;
    std::fs::copy(&log, &old).expect("copied");
    let file = std::fs::File::options().write(true).open(&log);
    file.and_then(|file| file.set_len(0)).expect("truncated");
    member.signal(libc::SIGHUP);
    let text = contains(&log, "opened log files again").await;
    assert!(text.starts_with('{'), "{text:?}");

    std::fs::rename(&log, &old).expect("renamed");
    member.signal(libc::SIGHUP);
    let text = contains(&log, "opened log files again").await;
    assert!(text.starts_with('{'), "{text:?}");
    member.terminate().await;
    let log = std::fs::read_to_string(&log).expect("the new file");
    assert!(log.lines().count() > 1, "{log}");
}
