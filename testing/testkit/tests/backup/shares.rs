//! Folders as shares have them: calls fail, files are missing for a while, and a deleted file cannot be opened again.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use ferrite_testkit::{
    Cluster, Outcome, TestProcess, WAIT_TIMEOUT, eventually, ferrite_program, run,
};

use crate::health::{health, metric, observed};
use crate::memory_bucket::{KEEP, Objects, expired_and_kept, old_backup};
use crate::restore_support::{restored, try_restore};
use crate::tool::{Backup, one_member};

/// Copies a backup from a bucket into a folder.
fn in_folder(cluster: &Cluster, objects: &Objects) -> (Backup, u16) {
    let (backup, port) = observed(cluster);
    for (name, object) in objects {
        let path = backup.folder().join(name);
        fs::create_dir_all(path.with_file_name("")).expect("a folder");
        fs::write(path, object).expect("a file");
    }
    (backup, port)
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_deleted_while_a_file_cannot_be_examined() {
    let (cluster, client) = one_member().await;
    let objects = old_backup(&cluster, &client).await;
    let (backup, port) = in_folder(&cluster, &objects);
    let backup = backup.with(&[KEEP]);
    // Each call for a link to itself fails.
    let (full, away) = (backup.files("full-").remove(0), backup.scratch("away"));
    fs::rename(&full, &away).expect("a rename");
    symlink(&full, &full).expect("a link");
    let _running = backup.start_until("cannot examine").await;
    health(port, 503, "the check or the deletion of files fails").await;
    assert!(metric(port, "cleanup_failing_seconds") > 0.0);
    let exists = |name: &String| backup.folder().join(name).symlink_metadata().is_ok();
    assert!(objects.keys().all(exists));
    restored(&backup, &[]);

    fs::rename(&away, &full).expect("a rename");
    health(port, 200, "saved up to").await;
    let (expired, kept) = expired_and_kept(&objects);
    assert!(kept.iter().all(exists) && !expired.iter().any(exists));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_latest_file_that_cannot_be_read_is_replaced_and_not_marked() {
    let (cluster, _client) = one_member().await;
    let backup = Backup::of(&cluster);
    backup.start().await.terminate().await;
    let full = backup.files("full-").remove(0);
    fs::remove_file(&full).expect("a deletion");
    symlink(&full, &full).expect("a link");
    let _running = backup.start().await;
    restored(&backup, &[]);
    assert!(backup.files(".damaged").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_refuses_to_end_before_the_last_saved_revision() {
    let (cluster, client) = one_member().await;
    let (backup, _) = in_folder(&cluster, &old_backup(&cluster, &client).await);
    for (part, flags) in [
        ("changes-0000000000000000008", "--series 2 --revision 7"),
        ("/00000002-", "--series 1 --revision 2"),
    ] {
        backup
            .files(part)
            .iter()
            .try_for_each(fs::remove_file)
            .expect("deletions");
        let (outcome, _) = try_restore(&backup, &[]);
        assert_eq!(outcome.code(), Some(1), "{outcome:?}");
        assert!(outcome.stderr.contains(flags), "{outcome:?}");
        restored(&backup, &Vec::from_iter(flags.split(' ')));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_cut_file_shows_what_was_saved() {
    let (cluster, client) = one_member().await;
    let (backup, _) = in_folder(&cluster, &old_backup(&cluster, &client).await);
    fs::remove_dir_all(backup.folder().join("state-files")).expect("a deletion");
    fs::write(backup.files("changes-").pop().expect("a file"), "").expect("a cut file");
    let (outcome, _) = try_restore(&backup, &[]);
    assert!(
        outcome.stderr.contains("revision 8 was saved"),
        "{outcome:?}"
    );
    for full in &backup.files("full-")[1..] {
        fs::write(full, "").expect("a cut file");
    }
    let (outcome, _) = try_restore(&backup, &[]);
    assert!(outcome.stderr.contains("add --series 1"), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_hangs_is_unhealthy() {
    let (cluster, _client) = one_member().await;
    let (backup, port) = observed(&cluster);
    let running = backup.start().await;
    // Opening a pipe waits for a writer.
    let name = format!("full-{:019}-20200101T000000000Z-r-0-00000000.db.gz", 1);
    let pipe = backup.files("full-")[0]
        .with_file_name(name)
        .display()
        .to_string();
    assert_eq!(
        run(Path::new("mkfifo"), &[pipe], WAIT_TIMEOUT).code(),
        Some(0)
    );
    let is_reported = async || running.log().contains("does not answer").then_some(());
    eventually("the hang is reported", 3 * WAIT_TIMEOUT, is_reported).await;
    health(port, 503, "does not answer").await;
    assert_eq!(running.terminate().await.code(), Some(0));
}

/// Runs `etcdutl` while system calls for a path fail with EIO. Returns `None` if there was no such call.
fn with_error(
    backup: &Backup,
    path: &Path,
    calls: &str,
    when: &str,
    arguments: &[&str],
) -> Option<Outcome> {
    let (trace, path) = (backup.scratch("trace"), path.display().to_string());
    let inject = format!("--inject={calls}:error=EIO:when={when}");
    let program = ferrite_program("etcdutl").display().to_string();
    let all = [
        &["-f", "-o", &trace, "-P", &path, &inject, &program],
        arguments,
    ]
    .concat();
    let outcome = run(Path::new("strace"), &all, WAIT_TIMEOUT);
    fs::read_to_string(trace)
        .expect("a trace")
        .contains("INJECTED")
        .then_some(outcome)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn no_failed_system_call_makes_a_restore_return_less() {
    let (cluster, client) = one_member().await;
    let (backup, _) = in_folder(&cluster, &old_backup(&cluster, &client).await);
    // The state would show that a revision is missing.
    fs::remove_dir_all(backup.folder().join("state-files")).expect("a deletion");
    let bump = "--bump-revision=1000";
    let whole = try_restore(&backup, &[bump]).0.stdout;
    let [full, changes] =
        ["full-", "changes-"].map(|part| backup.files(part).pop().expect("a file"));
    let mut failed = 0;
    for path in [
        &full,
        &changes,
        full.parent().expect("a series"),
        backup.folder(),
    ] {
        for calls in ["%%stat", "openat", "read", "getdents64"] {
            for when in 1.. {
                let data_dir = tempfile::tempdir().expect("a folder");
                let flag = format!("--data-dir={}", data_dir.path().display());
                let arguments = ["backup", "restore", &backup.place, &flag, bump];
                let Some(outcome) = with_error(&backup, path, calls, &when.to_string(), &arguments)
                else {
                    break;
                };
                let is_reported =
                    outcome.code() == Some(1) && outcome.stderr.contains("os error 5");
                assert!(
                    is_reported || outcome.stdout == whole,
                    "{calls} {when}: {outcome:?}"
                );
                assert!(
                    !outcome.stderr.contains("damaged"),
                    "{calls} {when}: {outcome:?}"
                );
                failed += 1;
            }
        }
    }
    assert!(failed >= 10, "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_failed_restore_keeps_a_data_directory_that_it_cannot_examine() {
    let (cluster, _client) = one_member().await;
    let (backup, data_dir) = (Backup::of(&cluster), cluster.member(0).data_dir());
    let snapshot = backup.scratch("snapshot");
    fs::write(&snapshot, "no database").expect("a file");
    let (flag, wal_dir) = (
        format!("--data-dir={}", data_dir.display()),
        backup.scratch("wal"),
    );
    let arguments = [
        "snapshot",
        "restore",
        &snapshot,
        &flag,
        "--wal-dir",
        &wal_dir,
    ];
    let outcome = with_error(&backup, data_dir, "%%stat", "1..2", &arguments).expect("a call");
    assert_eq!(outcome.code(), Some(1), "{outcome:?}");
    assert!(data_dir.join("member/snap/db").exists());
}

/// On CIFS, the links in `/proc/self/fd` do not open a deleted file. Here they do not exist.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn temporary_files_are_never_opened_again() {
    let (cluster, _client) = one_member().await;
    let backup = Backup::of(&cluster);
    let (unshare, program) = (
        Path::new("unshare"),
        ferrite_program("etcdutl").display().to_string(),
    );
    let script = r#"mount -t tmpfs none /proc && exec "$0" backup "$@""#;
    let words = |command, flag, value| {
        [
            "--mount",
            "sh",
            "-c",
            script,
            &program,
            command,
            &backup.place,
            flag,
            value,
        ]
    };
    let log = cluster.scratch().join("run.log");
    let arguments = words("run", "--endpoints", &backup.endpoints);
    let _running =
        TestProcess::start(unshare, &arguments, &[], &log, "saved a full snapshot").await;
    let data_dir = backup.scratch("restored");
    for arguments in [
        words("verify", "--endpoints", &backup.endpoints),
        words("restore", "--data-dir", &data_dir),
    ] {
        let outcome = run(unshare, &arguments, WAIT_TIMEOUT);
        assert_eq!(outcome.code(), Some(0), "{outcome:?}");
    }
    let verified = run(Path::new(&program), &["verify", &data_dir], WAIT_TIMEOUT);
    assert_eq!(verified.code(), Some(0), "{verified:?}");
}
