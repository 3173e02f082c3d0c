//! `lock` and `elect`: both programs wait in the same queue, in any order.

use std::path::{Path, PathBuf};

use ferrite_testkit::ServerKind;
use ferrite_testkit::launch::{SIGINT, SIGTERM};

use crate::common::{
    Running, cluster_of, ctl, eventually, ferrite_etcdctl, run, with_oracle_at_each,
};

/// Removes the lease ID at the end of a lock's key, or of every path.
fn without_lease(text: &str) -> String {
    let parts = text.split('/').enumerate().map(|(at, part)| {
        let rest = part.trim_start_matches(|c: char| at > 0 && c.is_ascii_hexdigit());
        if at > 0 {
            format!("/{rest}")
        } else {
            rest.to_owned()
        }
    });
    parts.collect()
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn lock_runs_a_command_like_etcds_etcdctl() {
    with_oracle_at_each(commands_run_under_the_lock);
}

fn commands_run_under_the_lock(dir: &Path, etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    for args in [
        &["lock", "l", "--", "sh", "-c", "echo $ETCD_LOCK_KEY"][..],
        &["lock", "l", "--", "sh", "-c", "echo a; echo b >&2; exit 7"],
        &["lock", "l", "echo", "hi"],
        &["lock", "l", "nosuch"],
        &["lock", "l", "./nosuch"],
        &["lock", "l", "--", "sh", "-c", "kill -9 $$"],
        &["lock"],
        &["elect"],
        &["elect", "e"],
        &["elect", "e", "p", "-l"],
        &["elect", "e", "p", "x"],
    ] {
        let all = [&["--endpoints", endpoint][..], args].concat();
        let [from_etcd, ferrite] =
            [dir.join("etcdctl"), ferrite_etcdctl()].map(|p| run(&p, &[], &all, b""));
        assert_eq!(
            (ferrite.code, without_lease(&ferrite.stdout)),
            (from_etcd.code, without_lease(&from_etcd.stdout)),
            "{args:?} {ferrite:?}"
        );
        let first = |text: &str| text.lines().next().unwrap_or_default().to_owned();
        assert_eq!(first(&ferrite.stderr), first(&from_etcd.stderr), "{args:?}");
    }
    let args = ["lock", "l", "sh", "-c", "exit"];
    assert_eq!(
        ctl(&args).stderr,
        "Error: unknown shorthand flag: 'c' in -c\nRun 'etcdctl lock --help' for usage.\n"
    );
    // With two nested locks, the command gets the key of the outer one.
    for program in [dir.join("etcdctl"), self::ferrite_etcdctl()] {
        let outer = [
            "--endpoints",
            endpoint,
            "lock",
            "o",
            "--",
            program.to_str().unwrap(),
        ];
        let inner = [
            "--endpoints",
            endpoint,
            "lock",
            "i",
            "--",
            "sh",
            "-c",
            "echo $ETCD_LOCK_KEY",
        ];
        let key = run(&program, &[], &[&outer[..], &inner].concat(), b"").stdout;
        assert!(key.starts_with("o/"), "{key}");
    }
    // The revision at which the lock was acquired.
    let revision = ["lock", "l", "--", "sh", "-c", "echo $ETCD_LOCK_REV"];
    let all = [&["--endpoints", endpoint][..], &revision].concat();
    let of =
        |program: &Path| -> i64 { run(program, &[], &all, b"").stdout.trim().parse().unwrap() };
    let from_etcd = of(&dir.join("etcdctl"));
    // Between the two revisions, etcd's key was deleted and Ferrite's was written.
    assert_eq!(of(&ferrite_etcdctl()), from_etcd + 2);
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn both_etcdctl_programs_share_one_lock_queue() {
    with_oracle_at_each(they_stand_in_one_line);
}

fn they_stand_in_one_line(dir: &Path, etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let base = ["--endpoints", endpoint];
    let waiting = |count: usize| {
        let args = [&base[..], &["get", "l/", "--prefix", "--keys-only"]].concat();
        eventually("their places in the line", || {
            let keys = ctl(&args).stdout;
            keys.lines().filter(|l| !l.is_empty()).count() == count
        });
    };
    let lock = |program: &PathBuf| Running::start(program, &[&base[..], &["lock", "l"]].concat());
    let (from_etcd, ferrite) = (dir.join("etcdctl"), ferrite_etcdctl());
    let mut first = lock(&from_etcd);
    assert!(first.line().starts_with("l/"));
    let mut second = lock(&ferrite);
    waiting(2);
    let mut third = lock(&from_etcd);
    waiting(3);
    let mut fourth = lock(&ferrite);
    waiting(4);
    // A client that stops waiting leaves the queue.
    fourth.signal(SIGINT);
    assert_eq!(fourth.end(), Some(1));
    waiting(3);
    assert!(second.is_silent() && third.is_silent());
    first.signal(SIGINT);
    assert_eq!(first.end(), Some(0));
    assert!(second.line().starts_with("l/"));
    assert!(third.is_silent());
    second.signal(SIGTERM);
    assert_eq!(second.end(), Some(0));
    assert!(third.line().starts_with("l/"));
    third.signal(SIGINT);
    assert_eq!(third.end(), Some(0));
    waiting(0);
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn both_etcdctl_programs_observe_one_election() {
    with_oracle_at_each(both_see_the_elections);
}

fn both_see_the_elections(dir: &Path, etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let base = ["--endpoints", endpoint];
    let programs = [dir.join("etcdctl"), ferrite_etcdctl()];
    let start =
        |at: usize, args: &[&str]| Running::start(&programs[at], &[&base[..], args].concat());
    let mut observers = [0, 1].map(|at| start(at, &["elect", "-l", "e"]));
    let led_by = |observers: &[Running], value: &str| {
        let [a, b] = [0, 1].map(|at| [observers[at].line(), observers[at].line()]);
        assert_eq!(a, b);
        assert_eq!(b[1], value);
    };
    let mut ferrite = start(1, &["elect", "e", "ferrite"]);
    assert!(ferrite.line().starts_with("e/"));
    assert_eq!(ferrite.line(), "ferrite");
    led_by(&observers, "ferrite");
    let mut from_etcd = start(0, &["elect", "e", "from_etcd"]);
    let args = [&base[..], &["get", "e/", "--prefix", "--keys-only"]].concat();
    eventually("a second candidate", || {
        let keys = run(&programs[1], &[], &args, b"").stdout;
        keys.lines().filter(|l| !l.is_empty()).count() == 2
    });
    // A leader can change its value.
    let get = [
        &base[..],
        &[
            "get",
            "e/",
            "--prefix",
            "--limit=1",
            "--sort-by=CREATE",
            "--order=ASCEND",
            "--keys-only",
        ],
    ]
    .concat();
    let key = run(&programs[1], &[], &get, b"").stdout;
    let key = key.lines().next().unwrap();
    let put = [&base[..], &["put", key, "changed", "--ignore-lease"]].concat();
    assert_eq!(run(&programs[1], &[], &put, b"").code, Some(0));
    led_by(&observers, "changed");
    ferrite.signal(SIGINT);
    assert_eq!(ferrite.end(), Some(0));
    assert!(from_etcd.line().starts_with("e/"));
    led_by(&observers, "from_etcd");
    let mut next = start(1, &["elect", "e", "next", "-w", "fields"]);
    eventually("another candidate", || {
        let keys = run(&programs[1], &[], &args, b"").stdout;
        keys.lines().filter(|l| !l.is_empty()).count() == 2
    });
    from_etcd.signal(SIGINT);
    assert_eq!(from_etcd.end(), Some(0));
    let fields: Vec<String> = (0..12).map(|_| next.line()).collect();
    assert_eq!(fields[8], "\"Value\" : \"next\"", "{fields:?}");
    assert_eq!(fields[10..], ["\"More\" : false", "\"Count\" : 1"]);
    led_by(&observers, "next");
    for observer in &mut observers {
        observer.signal(SIGINT);
        assert_eq!(observer.end(), Some(0));
    }
    next.signal(SIGINT);
    assert_eq!(next.end(), Some(0));
}

/// A client that cannot renew its lease must give up the lock before another client can acquire it.
#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_lock_ends_when_its_only_member_is_gone() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let endpoint = cluster.member(0).address().to_owned();
    // Redirects standard error to standard output, to read both in order.
    let program = ferrite_etcdctl();
    let program = program.to_str().unwrap();
    let lock = |name: &str, command: &[&str]| {
        let merged = ["-c", "exec \"$0\" \"$@\" 2>&1", program];
        let args = ["--endpoints", &endpoint, "lock", name, "--ttl=2"];
        Running::start(Path::new("sh"), &[&merged[..], &args, command].concat())
    };
    let until = |lock: &Running, end: &str| while !lock.line().starts_with(end) {};
    let mut busy = lock("l", &["--", "sh", "-c", "echo mine; sleep 100"]);
    until(&busy, "mine");
    let mut waiting = lock("l", &[]);
    let mut held = lock("m", &[]);
    until(&held, "m/");
    // A client that has no lease yet would wait for a member instead.
    let queue = [
        "--endpoints",
        &endpoint,
        "get",
        "l/",
        "--prefix",
        "--keys-only",
    ];
    eventually("the second client waits for the lock", || {
        let keys = run(Path::new(program), &[], &queue, b"").stdout;
        keys.lines().filter(|line| !line.is_empty()).count() == 2
    });
    cluster.member(0).kill9();
    until(&held, "Error: session expired");
    until(&waiting, "Error: mutex: session is expired");
    until(&busy, "The lock is lost; stopping the command");
    until(&busy, "Error: session expired");
    for lock in [&mut held, &mut waiting, &mut busy] {
        assert_eq!(lock.end(), Some(1));
    }
}

/// The leader sees its key disappear, and the other candidate then finds its own missing.
#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn candidates_give_up_when_their_leases_end() {
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let program = ferrite_etcdctl();
    let elect = |value: &str| {
        let merged = ["-c", "exec \"$0\" \"$@\" 2>&1", program.to_str().unwrap()];
        let args = ["--endpoints", endpoint, "elect", "e", value];
        Running::start(Path::new("sh"), &[&merged[..], &args].concat())
    };
    let until = |candidate: &Running, end: &str| while candidate.line() != end {};
    let mut leader = elect("first");
    until(&leader, "first");
    let mut waiting = elect("second");
    let call = |args: &[&str]| {
        let all = [&["--endpoints", endpoint][..], args].concat();
        run(&program, &[], &all, b"").stdout
    };
    let keys = || {
        call(&[
            "get",
            "e/",
            "--prefix",
            "--keys-only",
            "--sort-by=CREATE",
            "--order=DESCEND",
        ])
    };
    eventually("two keys", || keys().split_whitespace().count() == 2);
    for key in keys().split_whitespace() {
        call(&["lease", "revoke", key.trim_start_matches("e/")]);
    }
    for candidate in [&mut leader, &mut waiting] {
        until(candidate, "Error: elect: session expired");
        assert_eq!(candidate.end(), Some(1));
    }
}
