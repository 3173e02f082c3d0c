//! Every error is one line on standard error, after any log lines, with etcd's exit code. Nothing is written to
//! standard output, and nothing panics.

use ferrite_testkit::{CertParams, Pki, ServerKind, wait_until};

use crate::common::{
    Run, cluster_of, ctl, ctl_at, ferrite_etcdctl, free_port, oracle, run, tls_cluster,
    without_causes,
};

/// Asserts that the program wrote exactly one error line with this text, and its exit code.
#[track_caller]
fn one_line(run: &Run, code: i32, words: &str) {
    assert_eq!((run.code, &run.stdout[..]), (Some(code), ""), "{run:?}");
    assert_eq!(run.stderr.lines().count(), 1, "{run:?}");
    assert!(run.stderr.contains(words), "{words}: {run:?}");
    assert!(!run.stderr.contains("panicked"), "{run:?}");
}

/// Asserts that the program wrote this advice about the address, followed by the usual error.
#[track_caller]
fn says(run: &Run, advice: &str, address: &str) {
    let lines: Vec<&str> = run.stderr.lines().collect();
    assert_eq!((run.code, lines.len()), (Some(1), 2), "{run:?}");
    assert!(
        lines[0].contains(advice) && lines[0].contains(address),
        "{advice}: {run:?}"
    );
    assert_eq!(lines[1], "Error: context deadline exceeded");
}

#[test]
fn unreachable_and_invalid_endpoints_are_named() {
    let dead = format!("127.0.0.1:{}", free_port());
    for endpoint in [&dead[..], "http://no.such.host.invalid:2379"] {
        for command in [
            &["get", "a"][..],
            &["put", "a", "b"],
            &["member", "list"],
            &["lease", "list"],
            &["user", "list"],
            &["alarm", "list"],
            &["compaction", "1"],
            &["auth", "status"],
            &["endpoint", "status", "--cluster"],
        ] {
            let args = [
                &["--endpoints", endpoint, "--command-timeout=200ms"][..],
                command,
            ]
            .concat();
            let ferrite = ctl(&args);
            // etcd reports every error of a lease command as a connection error.
            let code = if command[0] == "lease" { 2 } else { 1 };
            let (cause, _) = ferrite.stderr.split_once('\n').unwrap();
            let address = endpoint.trim_start_matches("http://");
            assert!(cause.contains(address), "{ferrite:?}");
            let ferrite = Run {
                stderr: without_causes(&ferrite.stderr),
                ..ferrite
            };
            one_line(&ferrite, code, "context deadline exceeded");
        }
    }
    // An invalid address counts as unreachable.
    for endpoint in ["ftp://x:1", "", "127.0.0.1:notaport"] {
        let args = [
            "--command-timeout=200ms",
            "--endpoints",
            endpoint,
            "get",
            "a",
        ];
        let ferrite = ctl(&args);
        assert!(matches!(ferrite.code, Some(1 | 2)), "{ferrite:?}");
        assert_eq!(
            without_causes(&ferrite.stderr).lines().count(),
            1,
            "{ferrite:?}"
        );
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn missing_permissions_are_named() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Ferrite, 1, &["--bcrypt-cost=4"]);
    let on = |program: &std::path::Path, args: &[&str]| {
        let all = [&["--endpoints", cluster.member(0).address()][..], args].concat();
        run(program, &[], &all, b"")
    };
    for args in [
        &["user", "add", "root:pw"][..],
        &["user", "add", "u:pw"],
        &["auth", "enable"],
    ] {
        assert_eq!(on(&ferrite_etcdctl(), args).code, Some(0), "{args:?}");
    }
    for args in [
        &["--user=u:pw", "put", "k", "v"][..],
        &["--user=u:pw", "get", "k"],
        &["--user=u:pw", "user", "list"],
        &["--user=u:pw", "compaction", "1"],
        &["--user=u:wrong", "get", "k"],
        &["--user=nobody:pw", "get", "k"],
        &["get", "k"],
        &["--user=u:pw", "defrag"],
    ] {
        let etcd = on(&dir.join("etcdctl"), args);
        let ferrite = on(&ferrite_etcdctl(), args);
        assert_eq!(ferrite.code, etcd.code, "{args:?} {ferrite:?} {etcd:?}");
        assert_eq!(ferrite.stderr.lines().count(), 1, "{args:?} {ferrite:?}");
        assert_eq!(ferrite.stdout, "");
        if !args.contains(&"defrag") {
            assert_eq!(ferrite.stderr, etcd.stderr, "{args:?}");
        }
    }
}

async fn top_shows_the_memory(flags: &[&str]) {
    let top = [flags, &["top", "--once", "--interval=100ms", "-w", "json"]].concat();
    // `top` waits only half a second for the metrics, which a busy machine can exceed.
    wait_until("top shows the member's memory", async || {
        let top = ctl(&top).stdout;
        top.contains("\"memoryBytes\":") && !top.contains("\"memoryBytes\":null")
    })
    .await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn untrusted_certificates_are_reported() {
    let papers = tempfile::tempdir().unwrap();
    let pki = Pki::new(papers.path(), "ca");
    let client = pki.issue("client", &CertParams::common_name("client"));
    let expired = pki.issue("expired", &CertParams::common_name("client").expired());
    let other = Pki::new(papers.path(), "other");
    let stranger = other.issue("stranger", &CertParams::common_name("client"));
    let cluster = tls_cluster(&pki, &client, &[]).await;
    let to = cluster.member(0).endpoint();
    let get = |authority: &str, paper: &ferrite_testkit::CertFiles, limit: &str| {
        let args = [
            format!("--endpoints={to}"),
            format!("--command-timeout={limit}"),
            format!("--cacert={authority}"),
            format!("--cert={}", paper.cert),
            format!("--key={}", paper.key),
            "get".to_owned(),
            "k".to_owned(),
        ];
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        ctl(&args)
    };
    let good = get(&pki.ca(), &client, "60s");
    assert_eq!(good.code, Some(0), "{good:?}");
    let address = to.trim_start_matches("https://");
    // Waiting cannot help, so the program must fail long before its timeout, which outlasts the time limit of the test.

    // The log contains the reason, whether the server or the client rejected the certificate. The line before the error
    // says what to do.
    for (authority, paper, reason, advice) in [
        (
            pki.ca(),
            &expired,
            "expired certificate",
            "rejects this client's certificate (expired certificate): give another one with --cert and --key",
        ),
        (pki.ca(), &stranger, "certificate", "with --cert and --key"),
        (
            other.ca(),
            &client,
            "certificate signed by unknown authority",
            "is signed by an unknown CA: give the file of its CA with --cacert",
        ),
    ] {
        let refused = get(&authority, paper, "1h");
        says(&refused, advice, address);
        assert!(refused.logs.contains(reason), "{reason}: {refused:?}");
    }
    let ca = pki.ca();
    let port = address.rsplit(':').next().unwrap();
    let wrong_host = format!("https://localhost:{port}");
    let plain = format!("http://{address}");
    for (flags, advice) in [
        (
            vec!["--endpoints", &plain],
            format!("speaks TLS: use https://{address}"),
        ),
        (
            vec!["--endpoints", &wrong_host, "--cacert", &ca],
            "is for other hosts (certificate is not valid for any names, but wanted to match localhost)".to_owned(),
        ),
        (
            vec!["--endpoints", to, "--cacert", &ca],
            "asks for a client certificate".to_owned(),
        ),
    ] {
        let args = [&flags[..], &["--command-timeout=1h", "get", "k"]].concat(); says(&ctl(&args), &advice, port);
    }

    // After an error of the client, `top` gives no advice about the cluster.
    let top = ["--endpoints", &plain, "top", "--once", "--interval=100ms"];
    let top = ctl(&top);
    assert!(top.stdout.contains("speaks TLS: use https://"), "{top:?}");
    assert!(
        !top.stdout.contains("quorum") && !top.stdout.contains("snapshot"),
        "{top:?}"
    );
    // Metrics are read over TLS too.
    let secure = [
        "--endpoints",
        to,
        "--cacert",
        &ca,
        "--cert",
        &client.cert,
        "--key",
        &client.key,
    ];
    top_shows_the_memory(&secure).await;
    let scale = [&secure[..], &["check", "datascale"]].concat();
    let scale = ctl(&scale);
    let passed = "PASS: Approximate system memory used : ";
    assert!(scale.stdout.contains(passed), "{scale:?}");
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn an_invalid_snapshot_is_not_saved() {
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let folder = cluster.scratch().join("a-folder");
    std::fs::create_dir(&folder).unwrap();
    let path = folder.to_str().unwrap();
    let args = ["snapshot", "save", path];
    let saved = ctl_at(cluster.member(0).address(), &args);
    one_line(&saved, 5, "could not rename");
    assert!(folder.is_dir(), "what was there stays");
    assert!(!cluster.scratch().join("a-folder.part").exists());
}
