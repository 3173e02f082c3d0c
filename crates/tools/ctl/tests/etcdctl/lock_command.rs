//! A command runs only while `etcdctl lock` holds its lock.

use std::path::Path;

use ferrite_testkit::ServerKind;
use ferrite_testkit::launch::{SIGKILL, SIGTERM};

use crate::common::{Running, cluster_of, ctl_at, eventually, ferrite_etcdctl};

/// A shell whose child prints its process ID and does the work.
const NESTED: &str = "sh -c 'echo $$; exec sleep 100'; echo too late";

/// Runs a script under the lock `l`. Standard error goes to standard output.
fn under_lock(endpoint: &str, flags: &[&str], script: &str) -> Running {
    let program = ferrite_etcdctl();
    let merged = ["-c", "exec \"$0\" \"$@\" 2>&1", program.to_str().unwrap()];
    let lock = [
        "--endpoints",
        endpoint,
        "lock",
        "l",
        "--ttl=600",
        "--",
        "sh",
        "-c",
        script,
    ];
    Running::start(Path::new("sh"), &[&merged[..], flags, &lock].concat())
}

fn is_running(id: &str) -> bool {
    let id: u32 = id.parse().unwrap();
    ferrite_os::process_parents().iter().any(|it| it.0 == id)
}

fn queue(endpoint: &str, flags: &[&str]) -> Vec<String> {
    let keys = ctl_at(
        endpoint,
        &[flags, &["get", "l/", "--prefix", "--keys-only"]].concat(),
    );
    keys.stdout.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn a_signal_reaches_the_command_and_the_lock_is_held_until_it_ends() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let endpoint = cluster.member(0).address();
    // The outer shell ends at the signal. The inner one cleans up until the file exists.
    let scratch = tempfile::tempdir().unwrap();
    let done = scratch.path().join("done");
    let cleanup = format!(
        "echo cleanup; until [ -e {} ]; do sleep 0.1; done; exit",
        done.display()
    );
    let script = format!(
        "sh -c 'trap \"{cleanup}\" TERM; echo $$; for i in $(seq 999); do sleep 0.1; done' 2>/dev/null; echo too late"
    );
    let mut lock = under_lock(endpoint, &[], &script);
    let worker = lock.line();
    lock.signal(SIGTERM);
    assert_eq!(lock.line(), "cleanup");
    assert_eq!(queue(endpoint, &[]).len(), 1);
    std::fs::write(&done, "").unwrap();
    assert_eq!(lock.line(), "Error: signal: terminated");
    assert_eq!(lock.end(), Some(255));
    assert!(!is_running(&worker) && queue(endpoint, &[]).is_empty());
}

#[test]
fn a_hangup_ends_the_whole_command_unless_it_is_ignored() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let (endpoint, program) = (cluster.member(0).address(), ferrite_etcdctl());
    for (disposition, ended_by) in [("-", "hangup"), ("", "terminated")] {
        let start = format!("trap '{disposition}' HUP; exec \"$0\" \"$@\" 2>&1");
        let shell = ["-c", &start, program.to_str().unwrap()];
        let lock = [
            "--endpoints",
            endpoint,
            "lock",
            "l",
            "--",
            "sh",
            "-c",
            NESTED,
        ];
        let mut lock = Running::start(Path::new("sh"), &[&shell[..], &lock].concat());
        let worker = lock.line();
        lock.signal(rustix::process::Signal::HUP.as_raw());
        if disposition.is_empty() {
            lock.signal(SIGTERM);
        }
        while lock.line() != format!("Error: signal: {ended_by}") {}
        assert_eq!(lock.end(), Some(255));
        assert!(!is_running(&worker) && queue(endpoint, &[]).is_empty());
    }
}

#[test]
fn a_lost_lock_stops_the_command_and_is_an_error() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let endpoint = cluster.member(0).address();
    let ignores_sigterm = format!("trap '' TERM; {NESTED}");
    for (script, revokes) in [(NESTED, true), (NESTED, false), (&ignores_sigterm, false)] {
        let mut lock = under_lock(endpoint, &[], script);
        let worker = lock.line();
        let key = queue(endpoint, &[]).remove(0);
        match revokes {
            true => ctl_at(endpoint, &["lease", "revoke", key.trim_start_matches("l/")]),
            false => ctl_at(endpoint, &["del", &key]),
        };
        assert_eq!(lock.line(), "The lock is lost; stopping the command");
        assert_eq!(lock.line(), "Error: session expired");
        assert_eq!(lock.end(), Some(1));
        assert!(!is_running(&worker), "{script}");
    }
}

#[test]
fn a_command_that_succeeds_after_its_lock_was_lost_is_an_error() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let endpoint = cluster.member(0).address();
    // etcdctl is paused meanwhile, so it finds the command finished.
    let script = format!(
        "kill -STOP $PPID; {} --endpoints {endpoint} del $ETCD_LOCK_KEY; (sleep 0.2; kill -CONT $PPID) &",
        ferrite_etcdctl().display()
    );
    assert_eq!(under_lock(endpoint, &[], &script).end(), Some(1));
}

#[test]
#[cfg(target_os = "linux")]
fn the_command_ends_when_etcdctl_is_killed() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let lock = under_lock(cluster.member(0).address(), &[], "echo $$; exec sleep 100");
    let worker = lock.line();
    assert!(is_running(&worker));
    lock.signal(SIGKILL);
    eventually("the command ends", || !is_running(&worker));
}

#[test]
fn a_waiter_whose_token_has_ended_gets_the_lock() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &["--bcrypt-cost=4"]);
    let endpoint = cluster.member(0).address();
    let root = ["--user=root:secret"];
    let admin = |args: &[&str]| assert_eq!(ctl_at(endpoint, args).code, Some(0), "{args:?}");
    admin(&["user", "add", "root:secret"]);
    admin(&["user", "grant-role", "root", "root"]);
    admin(&["auth", "enable"]);
    let holder = under_lock(endpoint, &root, NESTED);
    holder.line();
    let mut waiter = under_lock(endpoint, &root, "echo mine");
    eventually("the waiter's key", || queue(endpoint, &root).len() == 2);
    // This ends all tokens.
    admin(&[root[0], "auth", "disable"]);
    admin(&["auth", "enable"]);
    holder.signal(SIGTERM);
    while waiter.line() != "mine" {}
    assert_eq!(waiter.end(), Some(0));
    assert!(queue(endpoint, &root).is_empty());
}
