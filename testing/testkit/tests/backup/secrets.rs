//! The commands print no secret, leave no plain database behind, and touch no foreign file.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use ferrite_testkit::calls::put;
use ferrite_testkit::{TestProcess, ferrite_program, run_ferrite, wait_until};
use http::Method;

use crate::bucket::Server;
use crate::tool::{Backup, one_member};

/// A key pair for tests only.
const PUBLIC: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";
const SECRET: &str = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";

#[test]
fn a_secret_in_the_wrong_argument_is_not_printed() {
    let dir = tempfile::tempdir().expect("a folder");
    let place = dir.path().to_str().expect("UTF-8");
    let file = format!("# created: today\n{SECRET}");
    for (arguments, advice) in [
        (&["run", place, "--encrypt-to", SECRET][..], "age-keygen -y"),
        (&["run", place, "--encrypt-to", &file], "age-keygen -y"),
        (
            &["run", place, "--encrypt-to", &SECRET[4..]],
            "not a public key",
        ),
        (&["get", place, "k", "--identity", SECRET], "name of a file"),
        (&["list", "ftp://user:GFPYYSJZ@127.0.0.1/etcd"], "s3://"),
    ] {
        let arguments = [&["backup"], arguments].concat();
        let outcome = run_ferrite("etcdutl", &arguments);
        assert!(outcome.stderr.contains(advice), "{outcome:?}");
        assert!(!outcome.text().contains("GFPYYSJZ"), "{outcome:?}");
    }
}

/// The folder of an encrypted backup may be on a file server, which must not see the snapshot before it is encrypted.
#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_keeps_its_temporary_files_out_of_its_folder() {
    let (cluster, _client) = one_member().await;
    let backup = Backup::of(&cluster);
    // Temporary files have no name. A missing directory shows where they are created.
    let (place, missing) = (backup.place.clone(), backup.scratch("missing"));
    let backup = backup.at(&place, vec![("TMPDIR".to_owned(), missing.clone())]);
    let backup = backup.with(&["--encrypt-to", PUBLIC]);
    backup
        .start_until(&format!("temporary file in {missing}"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_deletes_only_its_own_partial_files() {
    let (cluster, _client) = one_member().await;
    let backup = Backup::of(&cluster);
    backup.start().await.terminate().await;
    let full = backup.files("full-").pop().expect("a snapshot");
    let own = format!("{}.part", full.display());
    let dated = backup.folder().join("20261226-manual");
    fs::create_dir(&dated).expect("a folder");
    let foreign = [
        backup.folder().join("20261226T060000Z.part"),
        full.with_file_name("notes.part"),
        dated.join("snapshot.db.part"),
    ];
    for path in foreign
        .iter()
        .map(|path| path.as_path())
        .chain([Path::new(&own)])
    {
        fs::write(path, "incomplete").expect("a file");
    }
    let _running = backup.start_until("continuing after revision").await;
    assert!(!Path::new(&own).exists());
    for path in foreign {
        assert!(path.exists(), "{}", path.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_command_leaves_no_database() {
    let (cluster, client) = one_member().await;
    // A command that waits for the changes has already written the database of the snapshot.
    let (is_stalling, stalled) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU32::new(0)),
    );
    let shared = (Arc::clone(&is_stalling), Arc::clone(&stalled));
    let server = Server::start_behind(&cluster, move |request, next| {
        let is_read = request.method() == Method::GET && request.uri().path().contains("changes-");
        if is_read && shared.0.load(Ordering::SeqCst) {
            shared.1.fetch_add(1, Ordering::SeqCst);
            return Box::pin(std::future::pending());
        }
        next(request)
    })
    .await;
    let variables = server.variables();
    let backup = Backup::of(&cluster).at("s3://etcd/one", variables.clone());
    let running = backup.start().await;
    backup.saved(put(&client, "k", "secret").await).await;
    running.terminate().await;
    is_stalling.store(true, Ordering::SeqCst);

    let work = backup.scratch("work");
    fs::create_dir(&work).expect("a folder");
    let variables: Vec<(&str, &str)> = variables.iter().map(|(n, v)| (&n[..], &v[..])).collect();
    for (command, flag, value) in [
        ("verify", "--endpoints", &backup.endpoints),
        ("restore", "--data-dir", &format!("{work}/data")),
    ] {
        let before = stalled.load(Ordering::SeqCst);
        let arguments = [
            "backup",
            command,
            &backup.place,
            "--work-dir",
            &work,
            flag,
            value,
        ];
        let log = cluster.scratch().join(format!("{command}.log"));
        let process = TestProcess::start(
            &ferrite_program("etcdutl"),
            &arguments,
            &variables,
            &log,
            "",
        )
        .await;
        wait_until("the changes are requested", async || {
            stalled.load(Ordering::SeqCst) > before
        })
        .await;
        process.signal(libc::SIGINT);
        process.terminate().await;
        let left: Vec<_> = fs::read_dir(&work).expect("a folder").collect();
        assert!(left.is_empty(), "{command}: {left:?}");
    }
}
