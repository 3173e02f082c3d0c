//! Runs the same commands with etcd's etcdctl and with Ferrite's against the same etcd server. Where 3.7 prints
//! something else, the test contains the expected output.

use std::path::Path;

use ferrite_testkit::ServerKind;

use crate::common::{
    Run, cluster_of, ctl, ctl_at, ctl_with, ferrite_etcdctl, oracle, run, with_oracle_at_each,
    without_causes, without_forms, without_numbers,
};

/// Runs one command with both programs.
fn both(dir: &Path, endpoint: &str, args: &[&str], stdin: &[u8]) -> (Run, Run) {
    let mut all = vec!["--endpoints", endpoint];
    all.extend(args);
    let change = args[0] == "member" && args[1] != "list";
    let run_one = |program: &Path| {
        if change {
            changes_have_settled(dir, endpoint);
        }
        run(program, &[], &all, stdin)
    };
    (run_one(&dir.join("etcdctl")), run_one(&ferrite_etcdctl()))
}

/// Waits until etcd 3.5.1 accepts another membership change. Its raft silently drops a change while the previous one is
/// not applied yet, and the call then runs into its deadline; etcd's own etcdctl hangs in the same way. A membership
/// change is answered shortly before it is applied, but a later write is answered only after that.
fn changes_have_settled(dir: &Path, endpoint: &str) {
    let args = ["--endpoints", endpoint, "put", "settled", ""];
    let put = run(&dir.join("etcdctl"), &[], &args, b"");
    assert_eq!(put.code, Some(0), "{put:?}");
}

/// Removes numbers that grow with every write.
fn without_revisions(text: &str) -> String {
    let names = ["evision\":", "evision\" : ", "version\":", "ersion\" : "];
    without_numbers(text, &names)
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn output_matches_etcds_etcdctl() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let run_ferrite = |args: &[&str], stdin: &[u8]| {
        let mut all = vec!["--endpoints", endpoint];
        all.extend(args);
        let run = run(&ferrite_etcdctl(), &[], &all, stdin);
        assert_eq!(run.code, Some(0), "{args:?} {run:?}");
    };
    run_ferrite(&["put", "foo", "bar"], b"");
    run_ferrite(&["put", "foo", "<&\"é\u{301}>"], b"");
    run_ferrite(&["put", "foo2"], b"a\nb\x00\xff\\\"");
    run_ferrite(&["put", "--", "-dash", "-w"], b"");
    run_ferrite(&["put", "empty", ""], b"");

    let forms = ["simple", "json", "fields", "protobuf"];
    let reads: &[&[&str]] = &[
        &["get", "foo"],
        &["get", "--prefix", "f"],
        &["get", "", "--from-key"],
        &["get", "", "--prefix"],
        &["get", "foo", "--keys-only"],
        &["get", "missing"],
        &["get", "foo", "--rev=2"],
        &["get", "f", "--prefix", "--limit=1"],
        &[
            "get",
            "f",
            "--prefix",
            "--order=DESCEND",
            "--sort-by=MODIFY",
        ],
        &["get", "f", "--prefix", "--order", "ascend"],
        &["get", "empty", "foo2"],
        &["get", "foo", "--consistency=s"],
        &["get", "--", "-dash"],
        &["get", "f", "--prefix", "--count-only"],
        &["get", "foo", "--print-value-only"],
        &["member", "list"],
        &["alarm", "list"],
    ];
    for read in reads {
        for form in forms {
            let args = [&["-w", form], *read].concat();
            let (etcd, ferrite) = both(&dir, endpoint, &args, b"");
            if form == "fields" && read[0] == "member" {
                // etcd 3.7 omits a revision of zero.
                let etcd = etcd.stdout.replace("\"Revision\" : 0\n", "");
                assert_eq!(ferrite.stdout, etcd, "{args:?}");
                continue;
            }
            assert_eq!(
                (ferrite.code, &ferrite.stdout, &ferrite.stderr),
                (etcd.code, &etcd.stdout, &etcd.stderr),
                "{args:?}"
            );
        }
    }
    let plain: &[&[&str]] = &[
        &["get", "foo", "--hex"],
        &["g", "foo"],
        &["get", "foo", "--write-out=json", "--hex"],
        &["del", "nothere"],
        // Without `-w fields`, which crashes etcd's program.
        &["alarm", "disarm"],
        &["alarm", "disarm", "-w", "json"],
    ];
    for args in plain {
        let (etcd, ferrite) = both(&dir, endpoint, args, b"");
        assert_eq!(
            (ferrite.code, ferrite.stdout),
            (etcd.code, etcd.stdout),
            "{args:?}"
        );
    }

    // Each program makes its own writes, so the revisions differ.
    let writes: &[(&[&str], &[u8])] = &[
        (&["put", "w", "1"], b""),
        (&["put", "w", "2", "--prev-kv"], b""),
        (&["put", "w", "--ignore-value", "--prev-kv"], b""),
        (&["put", "w", "--ignore-lease"], b"from stdin\n"),
        (
            &["txn"],
            b"ver(\"w\") > \"0\"\n\nput w 3 --prev-kv\nget w\n\n\n",
        ),
        (
            &["txn", "-i"],
            b"val(\"w\") = \"nope\"\n\n\nput d 1\ndel e --prefix --prev-kv\n\n",
        ),
        (&["txn"], b"\nget w\nput d 1\ndel dd\n\n\n"),
    ];
    for (write, stdin) in writes {
        // An additional run before, so that both find the same data.
        run_ferrite(write, stdin);
        for form in ["simple", "json", "fields"] {
            let mut args = write.to_vec();
            args.extend(["-w", form]);
            let (etcd, ferrite) = both(&dir, endpoint, &args, stdin);
            assert_eq!(
                (ferrite.code, without_revisions(&ferrite.stdout)),
                (etcd.code, without_revisions(&etcd.stdout)),
                "{args:?}"
            );
        }
    }
    for args in [
        &["del", "w", "--prev-kv"][..],
        &["del", "d", "--prefix", "-w", "json"],
    ] {
        run_ferrite(&["put", "w", "x"], b"");
        run_ferrite(&["put", "d", "x"], b"");
        run_ferrite(&["put", "d2", "x"], b"");
        let mut all = vec!["--endpoints", endpoint];
        all.extend(args);
        let etcd = run(&dir.join("etcdctl"), &[], &all, b"");
        run_ferrite(&["put", "w", "x"], b"");
        run_ferrite(&["put", "d", "x"], b"");
        run_ferrite(&["put", "d2", "x"], b"");
        let ferrite = ctl(&all);
        assert_eq!(
            without_revisions(&ferrite.stdout),
            without_revisions(&etcd.stdout)
        );
    }
    let (etcd, ferrite) = both(&dir, endpoint, &["compaction", "3"], b"");
    assert_eq!(etcd.stdout, "compacted revision 3\n");
    assert_eq!(
        (ferrite.code, ferrite.stderr.as_str()),
        (
            Some(1),
            "Error: etcdserver: mvcc: required revision has been compacted\n"
        )
    );
    let ferrite = ctl_at(endpoint, &["compact", "4", "--physical"]);
    assert_eq!(
        (ferrite.code, ferrite.stdout.as_str()),
        (Some(0), "compacted revision 4\n")
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn errors_equal_those_of_etcdctl() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let mistakes: &[&[&str]] = &[
        &["get"],
        &["get", "a", "b", "--prefix"],
        &["get", "a", "--prefix", "--from-key"],
        &["get", "a", "--keys-only", "--count-only"],
        &["get", "a", "--count-only"],
        &["get", "a", "--count-only", "-w", "json"],
        &["get", "a", "--print-value-only", "-w", "json"],
        &["get", "foo", "--order=x"],
        &["get", "foo", "--sort-by=x"],
        &["get", "foo", "--consistency=x"],
        &["get", "foo", "-w", "xml"],
        &["get", "foo", "-w", "table"],
        &["get", "foo", "--rev=100000"],
        &["get", ""],
        &["put"],
        &["put", "a"],
        &["put", "a", "b", "--lease=zz"],
        &["put", "a", "b", "--lease=77"],
        &["put", "a", "--ignore-value", "x"],
        &["put", "", "v"],
        &["del"],
        &["del", "a", "b", "c"],
        &["del", "a", "b", "--prefix"],
        &["compaction"],
        &["compaction", "x"],
        &["compaction", "100000"],
        &["member", "remove"],
        &["member", "remove", "zz"],
        &["member", "add"],
        &["member", "add", "a", "b", "http://x"],
        &["member", "add", "a"],
        &["member", "update", "1"],
        &["member", "promote", "12"],
        &["member", "remove", "12"],
        &["move-leader"],
        &["move-leader", "x"],
        &["move-leader", "12"],
        &["alarm", "list", "x"],
        &["alarm", "disarm", "x"],
        &["txn", "x"],
        &["txn"],
        &["--cert=", "get", "a"],
    ];
    for args in mistakes {
        let (etcd, mut ferrite) = both(&dir, endpoint, args, b"");
        if args.contains(&"--consistency=x") {
            // The message must contain the invalid value.
            assert!(ferrite.stderr.contains("unknown consistency flag \"x\""));
        }
        ferrite.logs.clear();
        ferrite.stderr = without_forms(&without_causes(&ferrite.stderr));
        assert_eq!(
            (ferrite.code, &ferrite.stdout, &ferrite.stderr),
            (etcd.code, &etcd.stdout, &etcd.stderr),
            "{args:?}"
        );
    }
    let args = ["--endpoints=", "get", "a"];
    let etcd = run(&dir.join("etcdctl"), &[], &args, b"");
    let ferrite = ctl(&args);
    assert_eq!((ferrite.code, &ferrite.stderr), (etcd.code, &etcd.stderr));
    // etcd's program prints these errors twice, with its help.
    for args in [
        &["pot"][..],
        &["version2"],
        &["get", "foo", "--bogus"],
        &["-x", "get", "foo"],
        &["get", "foo", "-w"],
        &["--endpoints"],
        &["--dial-timeout=5", "get", "foo"],
        &["--dial-timeout=5x", "get", "foo"],
        &["get", "foo", "--hex=maybe"],
        &["get", "foo", "--limit=x"],
        &["---x", "get"],
        &["--nonsense", "get", "foo"],
    ] {
        let etcd = run(&dir.join("etcdctl"), &[], args, b"");
        let ferrite = ctl(args);
        let first = |text: &str| text.lines().next().unwrap_or_default().to_owned();
        assert_eq!(
            (ferrite.code, first(&ferrite.stderr)),
            (etcd.code, first(&etcd.stderr)),
            "{args:?}"
        );
        assert_eq!(ferrite.stdout, "");
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn txn_input_is_parsed_as_by_etcds_etcdctl() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let inputs = [
        "\n\n\n",
        "x\n",
        "mod(\"k\")>\"0\"\n",
        "mod(k) > \"0\"\n",
        "mod(\"k\") > 0\n",
        "foo(\"k\") = \"0\"\n",
        "mod(\"k\") = \"x\"\n",
        "mod( \"k\") = \"1\"\n\n\n\n",
        "mod(\"k\" ) = \"1\"\n",
        "mod(\"k\")  =   \"1\"\n\n\n\n",
        "mod(\"k\") =\"1\"\n",
        "mod (\"k\") = \"1\"\n",
        "mod(\"k\\x\") = \"1\"\n",
        "mod(`k`) = `0`\n\n\n\n",
        "  ver(\"k\") = \"0\"  \n   \n\n\n",
        "c(\"k\") < \"5\"\ncreate(\"k\") != \"5\"\nversion(\"k\") = \"0\"\nval(\"k\") = \"\"\n\n\n\n",
        "\nput\n",
        "\nfoo a b\n",
        "\nget \"a\\q\" b\n",
        "\nput a\n",
        "\nget \"f\\x6fo\"\n\n\n",
        "\nget a\"b c\"\n\n\n",
        "\nget --prefix f --keys-only\n\n\n",
        "\n--prefix get f\n",
        "\nge foo\n\n\n",
        "\nget foo\nget foo --rev=1000\n\n\n",
        "\nput a b\nput a c\n\n\n",
    ];
    for input in inputs {
        let (etcd, mut ferrite) = both(&dir, endpoint, &["txn"], input.as_bytes());
        ferrite.stderr = without_causes(&ferrite.stderr);
        assert_eq!(
            (ferrite.code, &ferrite.stdout, &ferrite.stderr),
            (etcd.code, &etcd.stdout, &etcd.stderr),
            "{input:?}"
        );
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn status_and_hashes_are_printed_as_by_etcdctl() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let run_ferrite = |args: &[&str]| ctl_at(endpoint, args);
    let ids = run_ferrite(&["member", "list"]).stdout;
    let id = ids.split(',').next().unwrap().to_owned();

    for words in [
        "endpoint status",
        "endpoint status -w json",
        "endpoint status -w table",
        "endpoint hashkv",
        "endpoint hashkv -w table",
    ] {
        let mut args = vec!["--endpoints", endpoint];
        args.extend(words.split(' '));
        // A new member still commits to its database, which changes the sizes. Compare while the status stays the same.
        let etcd = || run(&dir.join("etcdctl"), &[], &args, b"").stdout;
        let unchanged = (0..10).find_map(|_| {
            let (before, printed) = (etcd(), ctl(&args).stdout);
            (etcd() == before).then_some((printed, before))
        });
        let (printed, expected) = unchanged.expect("the status stops changing");
        assert_eq!(printed, expected, "{words}");
    }

    let health = run_ferrite(&["endpoint", "health"]);
    assert_eq!(health.code, Some(0));
    assert!(
        health.stdout.starts_with(&format!(
            "{endpoint} is healthy: successfully committed proposal: took = "
        )),
        "{health:?}"
    );
    let cluster = run_ferrite(&["endpoint", "health", "--cluster", "-w", "json"]).stdout;
    assert!(
        cluster.starts_with(&format!(
            "[{{\"endpoint\":\"http://{endpoint}\",\"health\":true,\"took\":\""
        )),
        "{cluster}"
    );
    for args in [
        ["endpoint", "status"],
        ["endpoint", "health"],
        ["endpoint", "hashkv"],
    ] {
        let mut all = args.to_vec();
        all.extend(["-w", "protobuf"]);
        let run = run_ferrite(&all);
        assert_eq!(
            (run.code, run.stderr.as_str()),
            (Some(4), "Error: protobuf not supported as output format\n")
        );
    }
    assert_eq!(
        run_ferrite(&["member", "list", "--consistency=s"]).stdout,
        ids
    );
    let members = run_ferrite(&["member", "list", "-w", "fields", "--hex"]).stdout;
    assert!(members.contains(&format!("\"ID\" : {id}\n")) && !members.contains("Revision"));

    // A deletion with a key and a range end warns and waits; `--range` starts it at once.
    run_ferrite(&["put", "r1", "x"]);
    let start = std::time::Instant::now();
    let run = run_ferrite(&["del", "r", "s"]);
    assert_eq!(run.stdout, "1\n");
    assert!(start.elapsed().as_secs() >= 2);
    assert_eq!(
        run.stderr,
        "Warning: Keys between \"r\" and \"s\" will be deleted. Please interrupt the command within next 2 seconds to cancel. You can provide `--range` flag to avoid the delay.\n"
    );
    let run = run_ferrite(&["del", "r", "s", "--range"]);
    assert_eq!((run.stdout.as_str(), run.stderr.as_str()), ("0\n", ""));

    let defrag = run_ferrite(&["defrag"]).stdout;
    assert!(
        defrag.starts_with(&format!(
            "Finished defragmenting etcd member[{endpoint}]. took "
        )),
        "{defrag}"
    );
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("s.db");
    let saved = run_ferrite(&["snapshot", "save", file.to_str().unwrap()]);
    assert_eq!(
        saved.stdout,
        format!(
            "Snapshot saved at {}\nServer version 3.7.0\n",
            file.display()
        )
    );
    let etcdutl = run_status(&dir, &file);
    assert!(etcdutl.contains("\"totalKey\":"), "{etcdutl}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

fn run_status(dir: &Path, file: &Path) -> String {
    let args = ["snapshot", "status", file.to_str().unwrap(), "-w", "json"];
    run(&dir.join("etcdutl"), &[], &args, b"").stdout
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn member_commands_match_etcds_etcdctl() {
    with_oracle_at_each(come_and_go);
}

fn come_and_go(dir: &Path, etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let run_ferrite = |args: &[&str]| {
        changes_have_settled(dir, endpoint);
        ctl_at(endpoint, args)
    };
    let peer = crate::common::free_port();
    let urls = format!("--peer-urls=http://127.0.0.1:{peer}");
    let added = run_ferrite(&["member", "add", "new", &urls, "--learner"]).stdout;
    let id = added.split_whitespace().nth(1).unwrap().to_owned();
    assert!(
        added.starts_with(&format!("Member {id:>16} added as learner to cluster ")),
        "{added}"
    );
    assert!(
        added.contains("\n\nETCD_NAME=\"new\"\nETCD_INITIAL_CLUSTER=\""),
        "{added}"
    );
    assert!(
        added.ends_with(&format!(
            "ETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://127.0.0.1:{peer}\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        )),
        "{added}"
    );
    let list = run_ferrite(&["member", "list"]).stdout;
    assert!(
        list.contains(&format!(
            "{id}, unstarted, , http://127.0.0.1:{peer}, , true\n"
        )),
        "{list}"
    );
    let v2 = ctl_with(
        &[("ETCDCTL_API", "2")],
        &["--endpoints", endpoint, "member", "list"],
    );
    assert!(
        v2.stdout.contains(&format!(
            "{id}[unstarted]: peerURLs=http://127.0.0.1:{peer}\n"
        )),
        "{v2:?}"
    );
    let promoted = run_ferrite(&["member", "promote", &id]);
    assert_eq!(
        (promoted.code, promoted.stderr.as_str()),
        (
            Some(1),
            "Error: etcdserver: can only promote a learner member which is in sync with leader\n"
        )
    );
    let updated = run_ferrite(&["member", "update", &id, "--peer-urls=http://127.0.0.1:1"]).stdout;
    assert!(
        updated.starts_with(&format!("Member {id:>16} updated in cluster ")),
        "{updated}"
    );
    let removed = run_ferrite(&["member", "remove", &id]);
    assert!(
        removed
            .stdout
            .starts_with(&format!("Member {id:>16} removed from cluster ")),
        "{removed:?}"
    );
}
