//! Snapshots, defragmentation, downgrades and members: compared with etcd's program, against both servers.

use std::path::Path;
use std::process::{Command, Stdio};

use ferrite_testkit::{Member, Process, ServerKind};

use crate::common::{
    Run, Running, SERVERS, Terminal, cluster_of, ctl_at, ctl_with, ferrite_etcdctl, free_port,
    oracle, run, without_causes,
};

fn run_ferrite(member: &Member, args: &[&str]) -> Run {
    ctl_at(member.address(), args)
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn snapshot_save_shows_progress_on_a_terminal() {
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let file = cluster.scratch().join("snapshot.db");
    let path = file.to_str().unwrap();
    let mut terminal = Terminal::open();
    let mut child = Command::new(ferrite_etcdctl())
        .args(["--endpoints", cluster.member(0).address()])
        .args(["snapshot", "save", path])
        .stdin(Stdio::null())
        .stdout(terminal.slave())
        .stderr(terminal.slave())
        .spawn()
        .unwrap();
    let mut screen = String::new();
    let end = format!("Snapshot saved at {path}\r\nServer version 3.7.0\r\n");
    terminal.until(&mut screen, &end);
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let (_, shown) = screen.split_once("saving [").expect("a bar");
    assert!(shown.contains("] 100% ("), "{screen:?}");
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn snapshot_save_prints_the_path_and_the_version() {
    let dir = oracle();
    let version = "Server version 3.7.0\n";
    for etcd in SERVERS {
        let cluster = cluster_of(etcd, 1, &[]);
        let member = cluster.member(0);
        run_ferrite(member, &["put", "k", "v"]);
        let file = cluster.scratch().join("snapshot.db");
        let path = file.to_str().unwrap();
        let saved = run_ferrite(member, &["snapshot", "save", path]);
        assert_eq!(
            (saved.code, saved.stdout, &saved.stderr[..]),
            (Some(0), format!("Snapshot saved at {path}\n{version}"), "")
        );
        for message in ["fetching snapshot", "fetched snapshot", "saved"] {
            assert!(saved.logs.contains(&format!("\"msg\":\"{message}\"")));
        }
        let part = format!("{path}.part");
        assert!(file.is_file() && !Path::new(&part).exists());

        // Failures print etcd's message and leave no file behind.
        let nowhere = cluster.scratch().join("no/such/folder/snapshot.db");
        let two = format!("{0},{0}", member.address());
        for args in [
            &["snapshot", "save"][..],
            &["snapshot", "save", nowhere.to_str().unwrap()],
            &["--endpoints", &two, "snapshot", "save", path],
            &["--command-timeout=1ns", "snapshot", "save", &part],
        ] {
            let all = [&["--endpoints", member.address()][..], args].concat();
            // A second `--endpoints` adds to the first, so here there is only one.
            let all = if args[0] == "--endpoints" { args } else { &all };
            let [from_etcd, ferrite] = [dir.join("etcdctl"), ferrite_etcdctl()]
                .map(|program| run(&program, &[], all, b""));
            assert_eq!(ferrite.code, from_etcd.code, "{ferrite:?} {from_etcd:?}");
            assert_eq!(ferrite.stdout, from_etcd.stdout);
            if args == ["--endpoints", &two, "snapshot", "save", path] {
                assert_eq!(ferrite.stderr, from_etcd.stderr);
            }
            assert_eq!(
                without_causes(&ferrite.stderr).lines().count(),
                1,
                "{ferrite:?}"
            );
        }
        assert!(!Path::new(&part).exists());
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_snapshot_can_go_into_a_pipe() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let path = |name: &str| cluster.scratch().join(name).to_str().unwrap().to_owned();
    let (pipe, copy) = (path("pipe"), path("copy"));
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let mut reader = Command::new("cp").args([&pipe, &copy]).spawn().unwrap();
    let saved = run_ferrite(cluster.member(0), &["snapshot", "save", &pipe]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    assert!(
        saved
            .stdout
            .starts_with(&format!("Snapshot saved at {pipe}\n"))
    );
    assert!(reader.wait().unwrap().success());
    // Standard output contains the database and nothing else.
    let script = "\"$0\" --endpoints \"$1\" snapshot save /dev/stdout 2>/dev/null | cat > \"$2\"";
    let direct = path("direct");
    let sent = Command::new("sh")
        .args([
            "-c",
            script,
            ferrite_etcdctl().to_str().unwrap(),
            cluster.member(0).address(),
            &direct,
        ])
        .status();
    assert!(sent.unwrap().success());
    for file in [&copy, &direct] {
        let status = Command::new(dir.join("etcdutl"))
            .args(["snapshot", "status", file])
            .output();
        let status = status.unwrap();
        assert!(status.status.success(), "{file}: {status:?}");
    }
}

#[test]
fn a_snapshot_replaces_a_longer_file_wherever_it_is() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    // On Linux this directory holds regular files among the devices.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let dir = dir.unwrap();
    let file = dir.path().join("x.db");
    let script = |save: &str| format!("\"$0\" --endpoints \"$1\" snapshot save {save}");
    for (save, has_older) in [
        ("\"$2\"", false),
        ("\"$2\"", true),
        ("/dev/stdout 1<>\"$2\"", true),
        ("/dev/fd/3 3<>\"$2\"", true),
    ] {
        if has_older {
            std::fs::write(&file, vec![7; 4 << 20]).unwrap();
        }
        let mut command = Command::new("sh");
        command.args(["-c", &script(save)]).arg(ferrite_etcdctl());
        let saved = command.arg(cluster.member(0).address()).arg(&file).output();
        let saved = saved.unwrap();
        assert!(saved.status.success(), "{save}: {saved:?}");
        let restored = tempfile::tempdir_in(cluster.scratch()).unwrap();
        let mut command = Command::new(ferrite_testkit::ferrite_program("etcdutl"));
        command.args(["snapshot", "restore", "--data-dir"]);
        let outcome = command
            .arg(restored.path().join("data"))
            .arg(&file)
            .output();
        let outcome = outcome.unwrap();
        assert!(outcome.status.success(), "{save}: {outcome:?}");
    }
}

/// As in etcd, these commands have no time limit. They wait for longer than the default of `--command-timeout`.
#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn commands_wait_for_a_member_that_restarts() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    cluster.member(0).kill9();
    let endpoint = cluster.member(0).address().to_owned();
    let file = cluster.scratch().join("snapshot.db");
    let start = |args: &[&str]| {
        let args = [&["--endpoints", &endpoint, "--dial-timeout=0s"][..], args].concat();
        Running::start(&ferrite_etcdctl(), &args)
    };
    let mut waiting = [
        start(&["user", "list"]),
        start(&["lease", "list"]),
        start(&["snapshot", "save", file.to_str().unwrap()]),
        start(&["txn"]),
    ];
    for _ in 0..3 {
        waiting[3].write("");
    }
    // A variable limits a snapshot like the flag does.
    let limit = ("ETCDCTL_COMMAND_TIMEOUT", "5500ms");
    let args = ["--endpoints", &endpoint, "snapshot", "save", "/dev/null"];

    let limited = ctl_with(&[limit], &args);
    assert_eq!(limited.code, Some(5), "{limited:?}");
    assert!(
        limited
            .stderr
            .ends_with("Error: context deadline exceeded\n"),
        "{limited:?}"
    );

    cluster.member(0).start();
    for command in &mut waiting {
        assert_eq!(command.end(), Some(0));
    }
    assert!(file.is_file());
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_defragmentation_that_fails_names_the_member() {
    let dir = oracle();
    let endpoint = format!("127.0.0.1:{}", free_port());
    let args = [
        "--endpoints",
        &endpoint,
        "--command-timeout=200ms",
        "defrag",
    ];
    for program in [dir.join("etcdctl"), ferrite_etcdctl()] {
        let run = run(&program, &[], &args, b"");
        assert_eq!((run.code, &run.stdout[..]), (Some(1), ""), "{run:?}");
        let line = without_causes(&run.stderr);
        let line = line.trim_end();
        let start = format!("Failed to defragment etcd member[{endpoint}]");
        assert!(line.starts_with(&start), "{run:?}");
        assert!(line.ends_with("(context deadline exceeded)"), "{run:?}");
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_downgrade_is_validated_enabled_and_cancelled() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let out = |args: &[&str]| {
        let run = run_ferrite(cluster.member(0), &[&["downgrade"], args].concat());
        assert_eq!((run.code, &run.stderr[..]), (Some(0), ""), "{run:?}");
        run.stdout
    };
    let says = |step: &str| format!("Downgrade {step} success, cluster version 3.7\n");
    crate::common::eventually("the cluster's version", || {
        run_ferrite(cluster.member(0), &["downgrade", "validate", "3.6"]).code == Some(0)
    });
    assert_eq!(out(&["validate", "3.6"]), says("validate"));
    assert_eq!(out(&["enable", "3.6"]), says("enable"));
    let status = run_ferrite(cluster.member(0), &["endpoint", "status"]).stdout;
    assert!(status.trim_end().ends_with(", 3.6.0, true"), "{status}");
    let again = run_ferrite(cluster.member(0), &["downgrade", "enable", "3.6"]);
    assert_eq!(
        (again.code, &again.stderr[..]),
        (
            Some(1),
            "Error: etcdserver: cluster has a downgrade job in progress\n"
        )
    );
    assert_eq!(out(&["cancel"]), says("cancel"));
    let json = out(&["validate", "3.6", "-w", "json"]);
    assert!(json.ends_with("},\"version\":\"3.7\"}\n"), "{json}");
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_learner_is_added_and_promoted() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let (client, peer) = (free_port(), free_port());
    let url = format!("http://127.0.0.1:{peer}");
    let urls = format!("--peer-urls={url}");
    let added = run_ferrite(
        cluster.member(0),
        &["member", "add", "two", "--learner", &urls],
    );
    assert_eq!(added.code, Some(0), "{added:?}");
    let setting = |name: &str| {
        let line = added.stdout.lines().find_map(|l| l.strip_prefix(name));
        line.unwrap().trim_matches('"').to_owned()
    };
    // The new member is started with exactly the printed settings.
    let _learner = std::process::Command::new(ServerKind::Ferrite.server())
        .arg(format!(
            "--data-dir={}",
            cluster.scratch().join("two").display()
        ))
        .arg(format!("--listen-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--advertise-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--listen-peer-urls={url}"))
        .env("ETCD_NAME", setting("ETCD_NAME="))
        .env("ETCD_INITIAL_CLUSTER", setting("ETCD_INITIAL_CLUSTER="))
        .env("ETCD_INITIAL_ADVERTISE_PEER_URLS", url)
        .env("ETCD_INITIAL_CLUSTER_STATE", "existing")
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn()
        .map(Process)
        .unwrap();
    let id = added.stdout.split_whitespace().nth(1).unwrap();
    let mut promoted = run_ferrite(cluster.member(0), &["member", "promote", id]);
    crate::common::eventually("the learner in step", || {
        if promoted.code == Some(0) {
            return true;
        }
        assert!(
            promoted.stderr.contains("in sync with leader"),
            "{promoted:?}"
        );
        promoted = run_ferrite(cluster.member(0), &["member", "promote", id]);
        false
    });
    let list = run_ferrite(cluster.member(0), &["member", "list"]).stdout;
    let start = format!("Member {id:>16} promoted in cluster ");
    assert!(promoted.stdout.starts_with(&start), "{promoted:?}");
    let line = list.lines().find(|l| l.starts_with(id)).unwrap();
    assert!(line.contains(", started, two, ") && line.ends_with(", false"));
}
