//! Output that needs no member: help, errors, completion and contexts.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use ferrite_testkit::ServerKind;

use crate::common::{
    cluster_of, ctl, ctl_at, ctl_with, ferrite_etcdctl, free_port, oracle, run, without_causes,
};

#[test]
fn version_prints_the_etcd_version_and_ferrites() {
    let expected = format!(
        "etcdctl version: 3.7.5\nAPI version: 3.7\nFerrite version: {}\n",
        env!("CARGO_PKG_VERSION")
    );
    let three = ctl(&["version"]);
    assert_eq!(
        (three.stdout.as_str(), three.code),
        (expected.as_str(), Some(0))
    );
    let two = ctl_with(&[("ETCDCTL_API", "2")], &["--version"]);
    assert_eq!(two.stdout, expected);
}

#[test]
fn help_is_grouped_and_points_to_the_options() {
    let help = ctl(&[]).stdout;
    let mut last = 0;
    for heading in [
        "Key-value commands",
        "Cluster maintenance commands",
        "Concurrency commands",
        "Authentication commands",
        "Utility commands",
    ] {
        let at = help.find(heading).unwrap();
        assert!(at > last);
        last = at;
    }
    assert!(help.ends_with(
        "Use \"etcdctl options\" for a list of global command-line options (applies to all commands).\n"
    ));
    assert!(!help.contains("--dial-timeout"));
    for args in [&["--help"][..], &["-h"], &["help"]] {
        assert_eq!(ctl(args).stdout, help);
    }
    let options = ctl(&["options"]).stdout;
    assert!(options.contains("--dial-timeout duration"));
    let put = ctl(&["put", "--help"]).stdout;
    assert!(put.contains("--prev-kv"));
    assert_eq!(ctl(&["help", "put"]).stdout, put);
}

#[test]
fn typos_get_a_suggestion() {
    let slip = ctl(&["pot", "a"]);
    assert_eq!(slip.code, Some(1));
    assert_eq!(
        slip.stderr,
        "Error: unknown command \"pot\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n\tput\n\ttop\n\nRun 'etcdctl --help' for usage.\n"
    );
    let slip = ctl(&["put", "--perv-kv", "a", "b"]);
    assert_eq!(
        slip.stderr,
        "Error: unknown flag: --perv-kv\nDid you mean --prev-kv?\nRun 'etcdctl put --help' for usage.\n"
    );
    let slip = ctl(&["member", "lst"]);
    assert_eq!(slip.code, Some(1));
    assert!(
        slip.stderr
            .contains("unknown command \"lst\" for \"etcdctl member\"")
    );
    assert!(slip.stderr.contains("\tlist"));
}

#[test]
fn commands_moved_to_etcdutl_point_to_it() {
    for (args, now) in [
        (&["defrag", "--data-dir=d"][..], "etcdutl defrag --data-dir"),
        (
            &["snapshot", "restore", "f", "--data-dir", "d"],
            "etcdutl snapshot restore",
        ),
        (&["snapshot", "restore", "f"], "etcdutl snapshot restore"),
        (&["snapshot", "status", "f"], "etcdutl snapshot status"),
        (&["migrate"], "etcdutl migrate"),
    ] {
        let run = ctl(args);
        assert!(run.stderr.contains(now), "{args:?} {run:?}");
        // `etcdctl snapshot restore … && systemctl start etcd` must not start the server.
        assert_eq!(run.code, Some(1), "{args:?}");
    }
}

#[test]
fn an_unreachable_member_gives_a_deadline_error_with_its_cause() {
    let endpoint = format!("127.0.0.1:{}", free_port());

    let args = [
        "--endpoints",
        &endpoint,
        "--command-timeout=300ms",
        "get",
        "a",
    ];
    let dead = ctl_with(&[("ETCDCTL_API", "3")], &args);
    assert_eq!(dead.code, Some(1));
    let cause = format!(
        "nothing listens at {endpoint}: check --endpoints, and that the member is running\n"
    );
    // The last line is the same as etcd's.
    assert_eq!(
        dead.stderr,
        format!("{cause}Error: context deadline exceeded\n")
    );
    assert!(dead.logs.contains("refused"), "{}", dead.logs);

    let health = ctl_at(
        &endpoint,
        &["--command-timeout=300ms", "endpoint", "health"],
    );
    assert_eq!(health.code, Some(1));
    assert_eq!(
        health.stderr,
        format!(
            "{endpoint} is unhealthy: failed to commit proposal: context deadline exceeded\n{cause}Error: unhealthy cluster\n"
        )
    );
}

#[test]
fn client_logs_follow_the_log_level() {
    let endpoint = format!("127.0.0.1:{}", free_port());
    let args = [
        "--endpoints",
        &endpoint,
        "--command-timeout=200ms",
        "get",
        "a",
    ];
    let logs = |level: &str| {
        let dead = ctl_with(&[("ETCD_CLIENT_DEBUG", level)], &args);
        assert!(
            dead.stderr.ends_with("Error: context deadline exceeded\n"),
            "{dead:?}"
        );
        (dead.logs, without_causes(&dead.stderr).lines().count())
    };
    let (usual, lines) = logs("");
    assert_eq!(lines, 1);
    assert!(
        usual.contains("\"msg\":\"retrying of unary invoker failed\""),
        "{usual}"
    );
    assert!(
        usual.contains("\"method\":\"/etcdserverpb.KV/Range\",\"attempt\":"),
        "{usual}"
    );
    assert!(!usual.contains("cannot connect"), "{usual}");
    assert!(logs("debug").0.contains("\"msg\":\"cannot connect\""));
    assert_eq!(logs("error").0, "");
    // An invalid level causes a warning, and the default applies.
    assert_eq!(logs("loud").1, 2);
}

#[test]
fn environment_variables_set_flags() {
    let args = ["--command-timeout=100ms", "get", "a"];
    let env = [("ETCDCTL_ENDPOINTS", "127.0.0.1:1"), ("ETCDCTL_FOO", "1")];
    let unknown = ctl_with(&env, &args);
    let error = without_causes(&unknown.stderr);
    assert_eq!(error, "Error: context deadline exceeded\n");
    assert!(unknown.logs.contains("127.0.0.1:1"), "{}", unknown.logs);
    assert!(
        unknown
            .logs
            .contains("\"msg\":\"unrecognized environment variable\",\"environment-variable\":\"ETCDCTL_FOO=***\""),
        "{}",
        unknown.logs
    );
    let args = ["--endpoints=127.0.0.1:1", "get", "a"];
    let both = ctl_with(&env, &args);
    assert_eq!(both.code, Some(1));
    assert!(
        both.logs.contains("\"level\":\"fatal\"")
            && both.logs.contains("\"msg\":\"conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))\",\"environment-variable\":\"ETCDCTL_ENDPOINTS\""),
        "{}",
        both.logs
    );
    let silent = ctl_with(
        &[("ETCDCTL_API", "3")],
        &[
            "--endpoints=127.0.0.1:1",
            "--command-timeout=100ms",
            "get",
            "a",
        ],
    );
    assert!(!silent.logs.contains("unrecognized"), "{}", silent.logs);
    // An invalid value is ignored, and the default applies.
    let bad = [("ETCDCTL_DIAL_TIMEOUT", "x"), ("ETCDCTL_HEX", "perhaps")];
    let passed = ctl_with(
        &bad,
        &[
            "--command-timeout=100ms",
            "--endpoints=127.0.0.1:1",
            "get",
            "a",
        ],
    );
    assert_eq!(
        (without_causes(&passed.stderr), passed.code),
        ("Error: context deadline exceeded\n".to_owned(), Some(1))
    );
    assert!(
        passed
            .logs
            .contains("invalid value \\\"x\\\" for ETCDCTL_DIAL_TIMEOUT"),
        "{}",
        passed.logs
    );
}

#[test]
fn invalid_tls_files_are_reported() {
    for (args, wanted) in [
        (
            &["--cert=/nowhere/c.pem", "get", "a"][..],
            "KeyFile and CertFile must both be present[key: , cert: /nowhere/c.pem]",
        ),
        (
            &["--cacert=/nowhere/ca.pem", "get", "a"],
            "open /nowhere/ca.pem: no such file or directory",
        ),
        (
            &["--cert=/dev/null", "--key=/dev/null", "get", "a"],
            "tls: failed to find any PEM data in certificate input",
        ),
        (
            &["--cacert=", "get", "a"],
            "empty string is passed to --cacert option",
        ),
    ] {
        let run = ctl(args);
        assert_eq!(run.code, Some(128));
        assert!(
            run.stderr.starts_with(&format!("Error: {wanted}")) && run.stderr.lines().count() == 1,
            "{run:?}"
        );
    }
}

#[test]
fn an_indented_pem_file_is_called_so() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = ferrite_testkit::Pki::new(dir.path(), "ca");
    let files = pki.issue("client", &ferrite_testkit::CertParams::hosts(&["client"]));
    let indented = dir.path().join("indented.pem").display().to_string();
    let flags = [
        ("cacert", pki.ca()),
        ("cert", files.cert),
        ("key", files.key),
    ];
    for (wrong, source) in &flags {
        let text = std::fs::read_to_string(source).expect("a file");
        let text: String = text.lines().flat_map(|line| ["    ", line, "\n"]).collect();
        std::fs::write(&indented, text).expect("a file");
        let given = flags.each_ref().map(|(flag, path)| {
            format!("--{flag}={}", if flag == wrong { &indented } else { path })
        });
        let run = ctl(&[&given[0], &given[1], &given[2], "get", "a"]);
        assert_eq!(
            run.stderr,
            format!(
                "Error: tls: the PEM data is indented: remove the white space at the beginning of its lines ({indented})\n"
            ),
            "--{wrong}"
        );
    }
}

#[test]
fn a_closed_output_pipe_is_no_error() {
    let mut child = Command::new(ferrite_etcdctl())
        .arg("options")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let mut stderr = String::new();
    child
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut stderr)
        .unwrap();
    child.wait().unwrap();
    assert_eq!(stderr, "");
}

#[test]
fn version_2_commands_are_pointed_to_version_3() {
    for (args, words) in [
        (&["set", "a", "b"][..], "put <key> <value>"),
        (&["mk", "a", "b"], "txn"),
        (&["ls"], "get --prefix --keys-only"),
        (&["get", "a"], "get <key>"),
        (&["rm", "a"], "del <key>"),
        (&["watch", "a"], "watch <key>"),
        (&["setdir", "a"], "put"),
        (&["backup"], "snapshot save"),
        (&["user", "list"], "user"),
        (&["get", "--quorum", "a"], "get <key>"),
        (&["role", "grant", "r", "--path", "/a", "--rw"], "role"),
        (&["--bogus", "cluster-health"], "not defined"),
    ] {
        let run = ctl_with(&[("ETCDCTL_API", "2")], args);
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{args:?}");
        assert_eq!(run.stderr.lines().count(), 1, "{run:?}");
        assert!(run.stderr.contains(words), "{run:?}");
    }
    let endpoint = format!("http://127.0.0.1:{}", free_port());
    let args = ["--endpoint", &endpoint, "member", "list"];
    let dead = ctl_with(&[("ETCDCTL_API", "2")], &args);
    assert_eq!((dead.code, dead.stdout.as_str()), (Some(2), ""));
    assert!(
        dead.stderr.starts_with(
            "Error:  client: etcd cluster is unavailable or misconfigured; error #0: "
        ),
        "{dead:?}"
    );
    let args = ["--endpoints", &endpoint, "cluster-health"];
    let dead = ctl_with(&[("ETCDCTL_API", "2")], &args);
    assert_eq!(
        (dead.code, dead.stdout.as_str()),
        (
            Some(4),
            "cluster may be unhealthy: failed to list members\n"
        )
    );
}

#[test]
fn shells_complete_commands_and_flags() {
    let script = |shell: &str| ctl(&["completion", shell]);
    for shell in ["bash", "zsh", "fish", "powershell"] {
        let script = script(shell);
        assert_eq!(script.code, Some(0));
        assert!(script.stdout.contains("__complete"), "{shell}");
    }
    let tcsh = script("tcsh");
    assert_eq!(
        (tcsh.code, tcsh.stderr.as_str()),
        (
            Some(1),
            "Error: invalid argument \"tcsh\" for \"etcdctl completion\"\n"
        )
    );
    // Uses Bash itself, as at a prompt.
    let complete = |typed: &[&str]| {
        let words: Vec<String> = typed.iter().map(|w| format!("'{w}'")).collect();
        let text = format!(
            "{}\nCOMP_WORDS=({}); COMP_CWORD={}; _etcdctl; echo \"${{COMPREPLY[@]}}\"",
            script("bash").stdout,
            words
                .join(" ")
                .replace("'etcdctl'", ferrite_etcdctl().to_str().unwrap()),
            typed.len() - 1
        );
        let output = Command::new("bash").args(["-c", &text]).output().unwrap();
        assert!(output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(complete(&["etcdctl", "wat"]), "watch\n");
    assert_eq!(complete(&["etcdctl", "user", "grant"]), "grant-role\n");
    // Bash splits a word at "=".
    let format = ["etcdctl", "get", "--write-out", "=", "js"];
    assert_eq!(complete(&format), "json\n");
    assert_eq!(
        complete(&["etcdctl", "endpoint", "status", "--clu"]),
        "--cluster --cluster-secret-file\n"
    );
    assert_eq!(
        complete(&["etcdctl", "get", "--print"]),
        "--print-value-only\n"
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_streamed_range_prints_like_a_plain_range() {
    // Only Ferrite's server can stream ranges.
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let run_ferrite = |args: &[&str]| ctl_at(cluster.member(0).address(), args);
    for n in 0..20 {
        let key = format!("k{n}");
        assert_eq!(run_ferrite(&["put", &key, &key.repeat(100)]).code, Some(0));
    }
    for args in [
        &["k", "--prefix"][..],
        &["k1"],
        &["none"],
        &["k", "--prefix", "--limit=3"],
        &["k", "--prefix", "--keys-only", "--rev=9"],
        &["k", "--prefix", "--count-only"],
        &["k", "--rev=1000"],
    ] {
        for form in ["simple", "json", "fields"] {
            let get = [&["get", "-w", form][..], args].concat();
            assert_eq!(
                run_ferrite(&[&get[..], &["--stream"]].concat()),
                run_ferrite(&get),
                "{get:?}"
            );
        }
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn completion_requests_are_answered_as_by_etcds_etcdctl() {
    let ask = |program: &Path, words: &[&str]| {
        let answer = run(program, &[], &[&["__complete"][..], words].concat(), b"");
        assert_eq!(answer.code, Some(0), "{answer:?}");
        let lines = answer.stdout.lines();
        let words = lines.map(|line| line.split('\t').next().unwrap().to_owned());
        (words.collect::<Vec<_>>(), answer.stderr)
    };
    for (words, wanted) in [
        (&["snapshot", "save", ""][..], &[":0"][..]),
        (&["--cacert", ""], &[":0"]),
        (&["lock", "a", "--", ""], &[":0"]),
        (&["get", ""], &[":4"]),
        (&["get", "--order="], &["ASCEND", "DESCEND", ":4"]),
        (&["-w", "j"], &["json", ":4"]),
        (
            &["role", "grant-permission", "r", "read"],
            &["read", "readwrite", ":4"],
        ),
        (
            &["get", "k", "--max-"],
            &[
                "--max-create-rev",
                "--max-mod-rev",
                "--max-recv-bytes",
                "--max-request-bytes",
                ":4",
            ],
        ),
    ] {
        assert_eq!(ask(&ferrite_etcdctl(), words).0, wanted, "{words:?}");
    }
    let dir = oracle();
    for words in [
        &["user", ""][..],
        &["comp"],
        &["completion", ""],
        &["help", "me"],
        &["auth", "e"],
        &["txn", "--"],
        &["user", "x"],
        &["snapshot", "save", "f"],
        &["snapshot", "sa"],
    ] {
        let etcd = ask(&dir.join("etcdctl"), words);
        assert_eq!(ask(&ferrite_etcdctl(), words), etcd, "{words:?}");
    }
}

#[test]
fn a_context_stores_how_to_connect() {
    let home = tempfile::tempdir().unwrap();
    let dead = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let with = |env: &[(&str, &str)], args: &[&str]| {
        let home = ("XDG_CONFIG_HOME", home.path().to_str().unwrap());
        ctl_with(&[&[home][..], env].concat(), args)
    };
    // The endpoint that a command connects to.
    let target = |env: &[(&str, &str)], args: &[&str]| {
        let get = [args, &["--command-timeout=100ms", "get", "k"]].concat();
        let stderr = with(env, &get).stderr;
        let rest = stderr.strip_prefix("nothing listens at ");
        rest.and_then(|rest| rest.split(": ").next())
            .unwrap_or(&stderr)
            .to_owned()
    };
    let none = with(&[], &["--context=prod", "get", "k"]);
    assert_eq!(none.code, Some(128));
    assert!(none.stderr.contains("etcdctl context add"), "{none:?}");
    let add = ["context", "add", "prod", "--endpoints", &dead[0]];
    let added = with(&[], &add);
    assert_eq!(
        (added.code, &added.stdout[..], &added.stderr[..]),
        (Some(0), "Context prod added\n", "")
    );
    let file = home.path().join("etcdctl/contexts.json");
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&file), mode(file.parent().unwrap())), (0o600, 0o700));
    assert_eq!(target(&[], &["--context=prod"]), dead[0]);
    // Without a selected context, the variable applies.
    let other = ("ETCDCTL_ENDPOINTS", &dead[1][..]);
    assert_eq!(target(&[other], &[]), dead[1]);
    assert_eq!(with(&[], &["context", "use", "prod"]).code, Some(0));
    assert_eq!(target(&[], &[]), dead[0]);
    assert_eq!(with(&[], &["context", "list"]).stdout, "* prod\n");
    // Flags and variables take precedence over the context.
    assert_eq!(target(&[other], &[]), dead[1]);
    assert_eq!(target(&[], &["--endpoints", &dead[1]]), dead[1]);
    // Storing a password causes a warning, and the password is never displayed.
    let secret = with(&[], &["context", "add", "secret", "--user=root:pw"]);
    assert!(
        secret
            .stderr
            .starts_with("Warning: the password is stored in clear text")
    );
    let shown = with(&[], &["context", "show", "secret"]);
    assert_eq!(shown.stdout, "--user=root:***\n");
    assert_eq!(with(&[], &["context", "remove", "prod"]).code, Some(0));
    assert_eq!(with(&[], &["context", "list"]).stdout, "  secret\n");
}

#[test]
fn debug_logs_every_step_of_a_connection() {
    let port = free_port();
    let endpoint = format!("localhost:{port}");
    let args = [
        "--debug",
        "--command-timeout=300ms",
        "--endpoints",
        &endpoint,
        "get",
        "k",
    ];
    let told = ctl(&args);
    let variable = format!("ETCDCTL_ENDPOINTS=[{endpoint}]\n");
    assert!(told.stderr.contains(&variable), "{told:?}");
    for step in ["connecting", "resolved the host", "cannot connect"] {
        assert!(
            told.logs.contains(&format!("\"msg\":\"{step}\"")),
            "{step}: {told:?}"
        );
    }
    assert!(told.logs.contains(&format!("127.0.0.1:{port}")), "{told:?}");
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn common_endpoint_spellings_are_accepted() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let address = cluster.member(0).address();
    for written in [
        format!("\"{address}\""),
        format!("'http://{address}'"),
        format!("\"{address},{address}\""),
        format!("HTTP://{address}/"),
        format!("http://user:password@{address}"),
        format!("http://{address}?a=b"),
    ] {
        let args = ["--max-recv-bytes=-1", "put", "k", "v"];
        let put = ctl_with(&[("ETCDCTL_ENDPOINTS", &written)], &args);
        assert_eq!(put.stdout, "OK\n", "{written}: {put:?}");
    }
}
