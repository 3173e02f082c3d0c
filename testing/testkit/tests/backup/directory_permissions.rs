//! The commands work with the rights that the manual gives them: one writable directory, and a read-only root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use ferrite_testkit::calls::put;
use ferrite_testkit::{Outcome, WAIT_TIMEOUT, ferrite_program, run, run_ferrite};

use crate::bucket::Server;
use crate::tool::{Backup, one_member};

/// Runs `etcdutl backup` through a command that restricts it.
fn restricted(wrapper: &[&str], arguments: &[&str]) -> Outcome {
    let program = ferrite_program("etcdutl");
    let command = [program.to_str().expect("UTF-8"), "backup"];
    let all = [wrapper, &command, arguments].concat();
    let outcome = run(Path::new("/usr/bin/env"), &all, WAIT_TIMEOUT);
    assert_eq!(outcome.code(), Some(0), "{arguments:?}: {outcome:?}");
    outcome
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a folder");
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let mut names: Vec<String> = entries.flatten().map(name).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_needs_only_the_data_directory() {
    let (cluster, client) = one_member().await;
    put(&client, "k", "v").await;
    let backup = Backup::of(&cluster);
    backup.start().await.terminate().await;
    let parent = cluster.scratch().join("lib");
    let (volume, current) = (parent.join("volume"), parent.join("current"));
    fs::create_dir_all(volume.join("lost+found")).expect("a folder");
    fs::create_dir(&current).expect("a folder");
    let set_mode =
        |mode| fs::set_permissions(&parent, Permissions::from_mode(mode)).expect("a mode");
    set_mode(0o111);
    // Without its capabilities, root obeys the modes of files like any other owner.
    let as_owner: &[&str] = match parent.metadata().expect("a folder").uid() {
        0 => &["setpriv", "--bounding-set=-all", "--inh-caps=-all"],
        _ => &[],
    };
    let data_dir = volume.to_str().expect("UTF-8");
    restricted(
        as_owner,
        &["restore", &backup.place, "--data-dir", data_dir],
    );
    let inside = [&["--chdir", current.to_str().expect("UTF-8")], as_owner].concat();
    restricted(&inside, &["restore", &backup.place, "--data-dir", "."]);
    set_mode(0o700);
    assert_eq!(names(&volume), ["lost+found", "member"]);
    assert_eq!(names(&current), ["member"]);
    let database = current.join("member/snap/db");
    assert_eq!(
        database.metadata().expect("a database").mode() & 0o777,
        0o600
    );
    let arguments = ["snapshot", "status", database.to_str().expect("UTF-8")];
    let status = run_ferrite("etcdutl", &arguments);
    assert_eq!(status.code(), Some(0), "{status:?}");
}

/// Makes the system's temporary directories read-only, except for the directory `$0`, and runs the arguments.
const READ_ONLY: &str = r#"mount --bind "$0" "$0"
for dir in /tmp /var/tmp; do mount --rbind $dir $dir; mount -o remount,bind,ro $dir; done
exec "$@""#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn every_recovery_command_works_with_a_read_only_root() {
    let (cluster, client) = one_member().await;
    let scratch = cluster.scratch().to_str().expect("UTF-8");
    let pod = [
        "--unset=TMPDIR",
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-ec",
        READ_ONLY,
        scratch,
    ];
    let probe = run(
        Path::new("/usr/bin/env"),
        &[&pod[..], &["true"]].concat(),
        WAIT_TIMEOUT,
    );
    assert_eq!(
        probe.code(),
        Some(0),
        "this test needs root: {}",
        probe.stderr
    );
    put(&client, "k", "v").await;
    let backup = Backup::of(&cluster);
    backup.start().await.terminate().await;
    let (place, endpoints) = (
        &backup.place[..],
        format!("--endpoints={}", backup.endpoints),
    );
    assert_eq!(restricted(&pod, &["get", place, "k"]).stdout, "k\nv\n");
    restricted(&pod, &["diff", place, "--prefix=", "--from=rev:2"]);
    restricted(
        &pod,
        &["undo", place, "--prefix=", "--revision=2", &endpoints],
    );
    restricted(&pod, &["verify", place, &endpoints]);

    // With a bucket, only the data directory is writable.
    let server = Server::start(&cluster).await;
    let backup = Backup::of(&cluster).at("s3://etcd/one", server.variables());
    backup.start().await.terminate().await;
    let variables: Vec<String> = (server.variables().iter())
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let wrapper: Vec<&str> = (pod.into_iter().chain(["env"]))
        .chain(variables.iter().map(String::as_str))
        .collect();
    restricted(
        &wrapper,
        &[
            "restore",
            &backup.place,
            "--data-dir",
            &backup.scratch("data"),
        ],
    );
}
