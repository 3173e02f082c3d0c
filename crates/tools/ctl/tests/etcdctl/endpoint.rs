//! `endpoint …` and `move-leader` compared with etcd's, and the advice about an unhealthy cluster.

use ferrite_testkit::{Member, ServerKind};

use crate::common::{
    cluster_of, ctl, ctl_at, ferrite_etcdctl, oracle, run, without_causes, without_forms,
};

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn endpoint_commands_print_etcds_fields_and_errors() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let run_ferrite = |args: &[&str]| ctl_at(endpoint, args);
    // The order of the fields. etcd 3.5.1 prints fewer, but in the same order.
    let names = |text: &str| -> Vec<String> {
        let lines = text.lines();
        lines
            .map(|l| l.split(" : ").next().unwrap().to_owned())
            .collect()
    };
    let status = run_ferrite(&["endpoint", "status", "-w", "fields"]).stdout;
    let expected = [
        "ClusterID",
        "MemberID",
        "Revision",
        "RaftTerm",
        "Version",
        "StorageVersion",
        "DBSize",
        "DBSizeInUse",
        "DBSizeQuota",
        "Leader",
        "IsLearner",
        "RaftIndex",
        "RaftAppliedIndex",
        "Errors",
        "Endpoint",
        "DowngradeTargetVersion",
        "DowngradeEnabled",
    ];
    let expected = expected.iter().map(|name| format!("\"{name}\""));
    let expected: Vec<String> = expected.chain([String::new()]).collect();
    assert_eq!(names(&status), expected);
    let hash = run_ferrite(&["endpoint", "hashkv", "-w", "fields"]).stdout;
    let tail = names(&hash).split_off(4);
    assert_eq!(tail, ["\"Endpoint\"", "\"Hash\"", "\"HashRevision\"", ""]);
    let health = run_ferrite(&["endpoint", "health", "-w", "fields"]).stdout;
    let start = format!("\"Endpoint\" : \"{endpoint}\"\n\"Health\" : true\n\"Took\" : ");
    assert!(health.starts_with(&start), "{health}");
    assert!(health.ends_with("\n\"Error\" : \n\n"), "{health}");

    let id = run_ferrite(&["member", "list"]).stdout;
    let id = id.split(',').next().unwrap();
    // Lists of endpoints with empty items, blanks and unreachable addresses, and an invalid URL.
    let lists = [
        format!("{endpoint},"),
        format!(",{endpoint}"),
        format!("{endpoint},foo"),
        format!("ftp://x, {endpoint}"),
    ];
    let lists = lists.iter().map(|list| vec![list.as_str(), "get", "k"]);
    let alone = [
        vec!["--command-timeout=300ms", "--endpoints=foo", "get", "k"],
        vec!["--command-timeout=300ms", "--endpoints=:::", "get", "k"],
        vec!["lease", "timetolive", "zz", "-w", "bogus"],
        vec!["lease", "timetolive", "-w", "bogus"],
        vec!["help", "bogus"],
    ];
    let urls = ["127.0.0.1:38390", "foo", "http://a:1/b", "http://a", ":1"].into_iter();
    let urls = urls.flat_map(|url| {
        [
            vec![endpoint, "member", "update", id, "--peer-urls", url],
            vec![endpoint, "member", "add", "x", "--peer-urls", url],
        ]
    });
    let lists = lists.chain(urls).map(|mut args| {
        args.insert(0, "--endpoints");
        args
    });
    for args in lists.chain(alone) {
        let [mut etcd, mut ferrite] =
            [dir.join("etcdctl"), ferrite_etcdctl()].map(|p| run(&p, &[], &args, b""));
        ferrite.stderr = without_causes(&without_forms(&ferrite.stderr));
        if args[0] == "help" {
            // The list of commands that follows differs.
            let end = etcd.stderr.find('\n').map_or(0, |at| at + 1);
            etcd.stderr.truncate(end);
        }
        assert_eq!(
            (ferrite.code, &ferrite.stderr),
            (etcd.code, &etcd.stderr),
            "{args:?}"
        );
        // The format of the help differs.
        assert!(
            args[0] == "help" || ferrite.stdout == etcd.stdout,
            "{args:?} {ferrite:?}"
        );
    }
    let args = [
        "--endpoints=foo",
        "--command-timeout=300ms",
        "endpoint",
        "health",
    ];
    let health = ctl(&args);
    assert_eq!(health.code, Some(1));
    assert!(
        health.stdout.contains("foo is unhealthy: ")
            || health.stderr.contains("foo is unhealthy: "),
        "{health:?}"
    );
    assert!(
        health.stderr.ends_with("Error: unhealthy cluster\n"),
        "{health:?}"
    );
    for (args, form) in [
        (&["put", "k", "v"][..], "table"),
        (&["get", "k"], "table"),
        (&["del", "k"], "table"),
        (&["lease", "list"], "table"),
        (&["alarm", "list"], "table"),
        (&["move-leader", id], "table"),
        (&["move-leader", id], "fields"),
        (
            &["member", "update", id, "--peer-urls=http://127.0.0.1:1"],
            "fields",
        ),
        (&["member", "remove", "1"], "fields"),
    ] {
        let all = [args, &["-w", form][..]].concat();
        let with = [&["--endpoints", endpoint][..], &all].concat();
        // etcd never answers a membership change that comes too soon after another (CL-11).
        let answered = |program: std::path::PathBuf| loop {
            let answer = run(&program, &[], &with, b"");
            if args[0] != "member" || !answer.stderr.contains("deadline exceeded") {
                return answer;
            }
        };
        let etcd = answered(dir.join("etcdctl"));
        let ferrite = answered(ferrite_etcdctl());
        assert_eq!(
            (ferrite.code, &ferrite.stdout, &ferrite.stderr),
            (etcd.code, &etcd.stdout, &etcd.stderr),
            "{args:?}"
        );
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn an_unhealthy_cluster_gets_a_diagnosis() {
    let cluster = cluster_of(ServerKind::Etcd, 3, &[]);
    let endpoint = cluster.member(0).address().to_owned();
    let status = |flags: &[&str]| {
        let args = [
            "--endpoints",
            &endpoint,
            "--command-timeout=2s",
            "endpoint",
            "status",
        ];
        ctl(&[&args[..], flags].concat())
    };
    let well = status(&["--cluster"]);
    assert_eq!((well.code, well.stderr.as_str()), (Some(0), ""), "{well:?}");
    cluster.member(2).kill9();
    // If the killed member was the leader, there is no member list until a new leader is elected.
    let mut two = status(&["--cluster"]);
    crate::common::eventually("a new leader", || {
        if two.stdout.lines().count() != 2 || two.stderr.contains("no leader") {
            two = status(&["--cluster"]);
            return false;
        }
        true
    });
    assert_eq!(two.code, Some(1));
    assert!(
        two.stderr
            .contains("Note: 1 of 3 members did not answer: the next loss stops all writes; start the missing members\n"),
        "{two:?}"
    );
    // Without `--cluster` there is no advice about the cluster.
    assert_eq!(status(&[]).stderr, "");
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn move_leader_transfers_leadership() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 3, &[]);
    let endpoints: Vec<&str> = cluster.members().iter().map(Member::address).collect();
    let endpoints = endpoints.join(",");
    let leader = || {
        let status = ctl_at(&endpoints, &["endpoint", "status"]).stdout;
        let rows = status.lines().map(|l| l.split(", ").collect::<Vec<_>>());
        let mut ids: Vec<(bool, String)> =
            rows.map(|r| (r[8] == "true", r[1].to_owned())).collect();
        ids.sort();
        ids
    };
    for program in [dir.join("etcdctl"), ferrite_etcdctl()] {
        let before = leader();
        let (from, to) = (&before[2].1, &before[0].1);
        assert!(before[2].0, "{before:?}");
        let args = ["--endpoints", &endpoints, "move-leader", to];
        let moved = run(&program, &[], &args, b"");
        assert_eq!(
            (moved.code, moved.stdout),
            (
                Some(0),
                format!("Leadership transferred from {from} to {to}\n")
            )
        );
        crate::common::eventually("the new leader", || {
            leader().iter().any(|(leads, id)| *leads && id == to)
        });
    }
}
