//! `watch` compared with etcd's program on the same history, and watches that last for a long time.

use std::path::Path;

use ferrite_testkit::ServerKind;

use crate::common::{
    Run, Running, SERVERS, cluster_of, ctl_at, eventually, ferrite_etcdctl, oracle, run,
    with_oracle_at_each,
};

/// Converts the output of etcdctl 3.5.1 to that of 3.7.
fn in_3_7(mut etcd: Run, form: &str) -> Run {
    if form == "json" {
        etcd.stdout = etcd
            .stdout
            .replace(
                "\"Created\":false}",
                "\"Created\":false,\"CancelReason\":\"\"}",
            )
            .replace("\"Events\":[]", "\"Events\":null");
    }
    if form == "fields" {
        etcd.stdout = etcd.stdout.replace("\"Revision\" : 0\n", "");
    }
    etcd
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn watch_history_and_errors_match_etcds_etcdctl() {
    with_oracle_at_each(both_print_the_same);
}

fn both_print_the_same(dir: &Path, etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let with = |program: &Path, env: &[(&str, &str)], args: &[&str], stdin: &str| {
        let mut all = vec!["--endpoints", endpoint, "watch"];
        all.extend(args);
        run(program, env, &all, stdin.as_bytes())
    };
    let both = |env: &[(&str, &str)], args: &[&str], stdin: &str, form: &str| {
        let from_etcd = in_3_7(with(&dir.join("etcdctl"), env, args, stdin), form);
        let ferrite = with(&ferrite_etcdctl(), env, args, stdin);
        assert_eq!(
            (ferrite.code, &ferrite.stdout, &ferrite.stderr),
            (from_etcd.code, &from_etcd.stdout, &from_etcd.stderr),
            "{args:?} {stdin:?}"
        );
        ferrite
    };
    let put = |args: &[&str]| {
        assert_eq!(ctl_at(endpoint, args).code, Some(0), "{args:?}");
    };
    put(&["put", "a", "old"]);
    put(&["put", "a", "1"]);
    put(&["put", "a", "\u{e9}\"\n"]);
    put(&["del", "a"]);
    put(&["put", "ab", "2"]);
    // A failing command ends the watch, so that the whole output can be compared.
    let end = ["--", "sh", "-c", "exit 3"];
    for form in ["simple", "json", "fields", "protobuf", "table"] {
        for args in [
            &["a", "--rev", "2", "--prev-kv", "-w", form][..],
            &["a", "--prefix", "--rev", "2", "-w", form],
            &["a", "b", "--rev=3", "--prev-kv", "-w", form],
            &["", "--prefix", "--rev", "4", "-w", form],
        ] {
            let run = both(&[], &[args, &end].concat(), "", form);
            assert_eq!(run.code, Some(if form == "table" { 4 } else { 1 }));
        }
    }
    both(
        &[],
        &[&["a", "--rev=4", "--hex"][..], &end].concat(),
        "",
        "",
    );
    let env = ["sh", "-c", "env | grep ETCD_W | sort; exit 1"];
    let run = both(&[], &[&["a", "--rev=4", "--"][..], &env].concat(), "", "");
    assert!(
        run.stdout.contains("ETCD_WATCH_EVENT_TYPE=\"PUT\"\n"),
        "{run:?}"
    );
    for command in ["nosuch", "./nosuch"] {
        both(&[], &["a", "--rev=4", "--", command, "x"], "", "");
    }
    both(
        &[],
        &["a", "--rev=4", "--", "sh", "-c", "kill -9 $$"],
        "",
        "",
    );
    for args in [
        &[][..],
        &["a", "b", "--prefix"],
        &["a", "--"],
        &["--", "echo"],
        &["--", "echo", "a"],
    ] {
        assert_eq!(both(&[], args, "", "").code, Some(128));
    }
    let key = ("ETCDCTL_WATCH_KEY", "a");
    both(&[key], &["b"], "", "");
    both(&[key], &["b", "--", "echo"], "", "");
    both(&[("ETCDCTL_WATCH_RANGE_END", "b")], &[], "", "");
    both(&[key], &[&["--rev=4"][..], &end].concat(), "", "");
    let both_ends = [key, ("ETCDCTL_WATCH_RANGE_END", "b")];
    both(&both_ends, &[&["--rev=4"][..], &end].concat(), "", "");
    for stdin in [
        "",
        "\nfoo\nwatch\nprogress\nwatch a b --prefix\n",
        "watch a --bogus\n",
        "watch a --\n",
        "watch -- echo x\nwatch --rev 1 -- echo x\nfoo\n",
        "watch --prefix\nfoo\n",
        "watch\n",
        "watch a",
    ] {
        both(&[], &["-i"], stdin, "");
    }
    // etcd's program ends with its input, so here the input stays open.
    let mut lines = Running::start(
        &ferrite_etcdctl(),
        &["--endpoints", endpoint, "watch", "-i"],
    );
    lines.write("watch \"a\" --rev 4 -- sh -c 'echo $ETCD_WATCH_REVISION; exit 3'");
    let shown: Vec<String> = (0..8).map(|_| lines.line()).collect();
    assert_eq!(shown, ["PUT", "a", "\u{e9}\"", "", "DELETE", "a", "", "6"]);
    assert_eq!(lines.end(), Some(1));
    put(&["compaction", "4"]);
    for form in ["simple", "json", "fields", "protobuf"] {
        let run = both(&[], &["a", "--rev", "2", "-w", form], "", form);
        assert_eq!(
            (run.code, run.stderr.as_str()),
            (
                Some(5),
                "watch was canceled (etcdserver: mvcc: required revision has been compacted)\nError: watch is canceled by the server\n"
            )
        );
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn nothing_is_missed_or_seen_twice_when_the_member_restarts() {
    for etcd in SERVERS {
        a_watch_survives_a_restart(etcd);
    }
}

fn a_watch_survives_a_restart(etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &[]);
    let endpoint = cluster.member(0).address().to_owned();
    let put = |value: &str| ctl_at(&endpoint, &["put", "k", value]).code == Some(0);
    assert!(put("before"));
    let args = ["--endpoints", &endpoint, "watch", "-i"];
    let mut watch = Running::start(&ferrite_etcdctl(), &args);
    watch.write("watch k");
    watch.write("watch other");
    watch.write("progress");
    // When both have reported their progress, both watches exist.
    for _ in 0..2 {
        assert_eq!(watch.line(), "progress notify: 2");
    }
    assert!(put("one"));
    let event = |value: &str| {
        let lines = [watch.line(), watch.line(), watch.line()];
        assert_eq!(lines, ["PUT", "k", value]);
    };
    event("one");
    cluster.member(0).kill9();
    cluster.member(0).start();
    eventually("a write after the restart", || put("two"));
    // A put that was answered after its timeout may have been applied more than once.
    let shown = ctl_at(&endpoint, &["get", "k", "-w", "fields"]).stdout;
    let version = shown.lines().find_map(|l| l.strip_prefix("\"Version\" : "));
    let version: usize = version.unwrap().parse().unwrap();
    for _ in 2..version {
        event("two");
    }
    assert!(put("three"));
    event("three");
    assert!(watch.is_silent());
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_member_without_a_leader_ends_the_watch() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 3, &[]);
    let endpoint = cluster.member(0).address().to_owned();
    let args = ["--endpoints", &endpoint, "watch", "-i"];
    let mut watch = Running::start(&ferrite_etcdctl(), &args);
    watch.write("watch k");
    watch.write("progress");
    assert!(watch.line().starts_with("progress notify: "));
    drop(watch);
    let args = ["--endpoints", &endpoint, "watch", "k"];
    let pair = [dir.join("etcdctl"), ferrite_etcdctl()].map(|program| {
        let args = args.map(str::to_owned);
        std::thread::spawn(move || {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            run(&program, &[], &args, b"")
        })
    });
    cluster.member(1).kill9();
    cluster.member(2).kill9();
    let [etcd, ferrite] = pair.map(|thread| thread.join().unwrap());
    assert_eq!(
        (ferrite.code, &ferrite.stdout, &ferrite.stderr),
        (etcd.code, &etcd.stdout, &etcd.stderr)
    );
    assert_eq!(
        ferrite.stderr,
        "watch was canceled (etcdserver: no leader)\nError: watch is canceled by the server\n"
    );
}
