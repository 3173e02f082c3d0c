//! `make-mirror` between two etcd clusters.

use ferrite_testkit::{CertParams, Pki, ServerKind};

use crate::common::{
    Running, at_each, cluster_of, ctl, ctl_at, eventually, ferrite_etcdctl, oracle, run,
    tls_cluster,
};

fn keys(endpoint: &str) -> String {
    ctl_at(endpoint, &["get", "", "--prefix"]).stdout
}

fn put(endpoint: &str, args: &[&str]) {
    eventually("a write", || ctl_at(endpoint, args).code == Some(0));
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn keys_and_changes_are_mirrored_to_the_destination_prefix() {
    at_each(a_mirror_of_each);
}

fn a_mirror_of_each(etcd: ServerKind) {
    let source = cluster_of(etcd, 1, &[]);
    let target = cluster_of(etcd, 1, &[]);
    let from = source.member(0).address();
    let to = target.member(0).address().to_owned();
    let mirror = |args: &[&str]| {
        let all = [&["--endpoints", from, "make-mirror"][..], args, &[&to]].concat();
        Running::start(&ferrite_etcdctl(), &all)
    };
    put(from, &["put", "a/1", "one"]);
    put(from, &["put", "a/2", "two"]);
    put(from, &["put", "b", "not this"]);
    let arrives = |expected: &str| eventually(expected, || keys(&to) == expected);

    let running = mirror(&["--prefix", "a/"]);
    arrives("a/1\none\na/2\ntwo\n");
    put(from, &["del", "a/1"]);
    put(from, &["put", "a/3", "three"]);
    put(from, &["put", "b", "nor this"]);
    arrives("a/2\ntwo\na/3\nthree\n");
    // The destination stops and starts again.
    target.member(0).kill9();
    put(from, &["put", "a/4", "four"]);
    target.member(0).start();
    put(from, &["put", "a/5", "five"]);
    arrives("a/2\ntwo\na/3\nthree\na/4\nfour\na/5\nfive\n");
    drop(running);

    put(&to, &["del", "", "--prefix"]);
    let running = mirror(&["--prefix=a/", "--dest-prefix=z/", "--max-txn-ops=1"]);
    arrives("z/2\ntwo\nz/3\nthree\nz/4\nfour\nz/5\nfive\n");
    put(from, &["del", "a/", "--prefix"]);
    arrives("");
    drop(running);

    put(from, &["put", "a/6", "six"]);
    let running = mirror(&["--prefix=a/", "--no-dest-prefix"]);
    arrives("6\nsix\n");
    drop(running);

    // With `--rev`: earlier keys are not copied, and the prefix is kept.
    put(&to, &["del", "", "--prefix"]);
    let shown = ctl_at(from, &["put", "a/7", "seven", "-w", "fields"]).stdout;
    let revision = shown
        .lines()
        .find_map(|l| l.strip_prefix("\"Revision\" : "));
    let revision = format!("--rev={}", revision.unwrap());
    let running = mirror(&["--prefix=a/", &revision]);
    arrives("a/7\nseven\n");
    drop(running);

    put(from, &["compaction", revision.trim_start_matches("--rev=")]);
    let run = ctl_at(from, &["make-mirror", "--rev=2", &to]);
    assert_eq!(
        (run.code, run.stderr.as_str()),
        (
            Some(1),
            "Error: etcdserver: mvcc: required revision has been compacted\n"
        )
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn errors_equal_those_of_etcds_make_mirror() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    for args in [
        &["make-mirror"][..],
        &["make-mirror", "a", "b"],
        &[
            "make-mirror",
            endpoint,
            "--dest-prefix=a",
            "--no-dest-prefix",
        ],
    ] {
        let all = [&["--endpoints", endpoint][..], args].concat();
        let [etcd, ferrite] =
            [dir.join("etcdctl"), ferrite_etcdctl()].map(|p| run(&p, &[], &all, b""));
        assert_eq!(
            (ferrite.code, ferrite.stdout, ferrite.stderr),
            (etcd.code, etcd.stdout, etcd.stderr),
            "{args:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_destination_with_tls_and_users_is_written_to() {
    let papers = tempfile::tempdir().unwrap();
    let pki = Pki::new(papers.path(), "ca");
    let client = pki.issue("client", &CertParams::common_name("client"));
    let target = tls_cluster(&pki, &client, &["--bcrypt-cost=4"]).await;
    let to = target.member(0).endpoint();
    let papers = [
        format!("--cacert={}", pki.ca()),
        format!("--cert={}", client.cert),
        format!("--key={}", client.key),
    ];
    let there = |args: &[&str]| {
        let mut all = vec!["--endpoints", to];
        all.extend(papers.iter().map(String::as_str));
        all.extend(args);
        ctl(&all)
    };
    for args in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        let done = there(args);
        assert_eq!(done.code, Some(0), "{args:?} {done:?}");
    }
    let source = cluster_of(ServerKind::Etcd, 1, &[]);
    let from = source.member(0).address();
    put(from, &["put", "a", "one"]);

    let dest = [
        format!("--dest-cacert={}", pki.ca()),
        format!("--dest-cert={}", client.cert),
        format!("--dest-key={}", client.key),
        "--dest-insecure-transport=false".to_owned(),
    ];
    let mirror = |more: &[&'static str]| -> Vec<String> {
        let words = ["--endpoints", from, "make-mirror"].map(str::to_owned);
        let more = more.iter().map(|word| (*word).to_owned());
        let all = words.into_iter().chain(dest.iter().cloned()).chain(more);
        all.chain([to.to_owned()]).collect()
    };
    let refused = |args: &[String]| {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        ctl(&args)
    };
    // With a wrong password, or without a user, nothing is written.
    let wrong = refused(&mirror(&["--dest-user=root:wrong"]));
    assert_eq!(
        (wrong.code, &wrong.stderr[..]),
        (
            Some(2),
            "Error: etcdserver: authentication failed, invalid user ID or password\n"
        )
    );
    let nobody = refused(&mirror(&[]));
    assert_eq!(nobody.code, Some(1), "{nobody:?}");

    let args = mirror(&["--dest-user=root", "--dest-password=secret"]);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let running = Running::start(&ferrite_etcdctl(), &args);
    let keys = || there(&["--user=root:secret", "get", "", "--prefix"]).stdout;
    eventually("the first key", || keys() == "a\none\n");
    put(from, &["put", "b", "two"]);
    eventually("a change", || keys() == "a\none\nb\ntwo\n");
    drop(running);
}

#[test]
fn keys_that_the_source_lacks_are_deleted_or_kept_only_on_request() {
    let [source, target] = [0, 1].map(|_| cluster_of(ServerKind::Ferrite, 1, &[]));
    let (from, to) = (source.member(0).address(), target.member(0).address());
    let words = [
        "--endpoints",
        from,
        "make-mirror",
        "--prefix=a/",
        "--dest-prefix=z/",
        to,
    ];
    let start = |more: &[&str]| Running::start(&ferrite_etcdctl(), &[&words[..], more].concat());
    let refused = |more: &[&str]| {
        let run = ctl(&[&words[..], more].concat());
        (run.code.unwrap(), run.stderr)
    };
    let arrives = |expected: &str| eventually(expected, || keys(to) == expected);
    put(to, &["put", "other", "stays"]);
    put(from, &["put", "a/1", "one"]);
    put(from, &["put", "a/2", "two"]);
    let running = start(&[]);
    arrives("other\nstays\nz/1\none\nz/2\ntwo\n");
    drop(running);
    // A second run needs no flag while the source has every key.
    put(from, &["put", "a/2", "new"]);
    let running = start(&[]);
    arrives("other\nstays\nz/1\none\nz/2\nnew\n");
    drop(running);

    put(from, &["del", "a/1"]);
    put(from, &["put", "a/3", "three"]);
    let before = keys(to);
    let expected = "Error: the destination has 1 key that the source lacks, such as \"z/1\"\n\
        Nothing was written. Add --prune to delete such keys, or --merge to keep them.\n";
    assert_eq!(refused(&[]), (1, expected.to_owned()));
    assert_eq!(refused(&["--prune", "--merge"]).0, 128);
    assert_eq!(refused(&["--prune", "--rev=2"]).0, 128);
    let mistyped = refused(&["--prune", "--prefix=b/"]).1;
    assert!(
        mistyped.contains("would empty the destination"),
        "{mistyped}"
    );
    put(from, &["put", "c/heartbeat", "1"]);
    let wiped = refused(&["--prune", "--prefix=c/"]).1;
    assert!(wiped.contains("would delete 2 of 2 keys"), "{wiped}");
    assert_eq!(keys(to), before);
    let into_itself = ctl_at(
        from,
        &[
            "make-mirror",
            "--prefix=a/",
            "--no-dest-prefix",
            "--prune",
            from,
        ],
    );
    assert!(
        into_itself
            .stderr
            .contains("would delete keys of the source"),
        "{into_itself:?}"
    );

    let running = start(&["--merge"]);
    arrives("other\nstays\nz/1\none\nz/2\nnew\nz/3\nthree\n");
    drop(running);
    let _running = start(&["--prune"]);
    arrives("other\nstays\nz/2\nnew\nz/3\nthree\n");
}

#[test]
fn pruning_compares_more_keys_than_one_page_holds() {
    let fast = ["--unsafe-no-fsync", "--max-txn-ops=3000"];
    let [source, target] = [0, 1].map(|_| cluster_of(ServerKind::Ferrite, 1, &fast));
    let (from, to) = (source.member(0).address(), target.member(0).address());
    for (endpoint, step) in [(from, 2), (to, 1)] {
        let puts = (0..2_500)
            .step_by(step)
            .map(|at| format!("put k{at:04} v\n"));
        let txn = format!("\n{}\n\n", puts.collect::<String>());
        let written = run(
            &ferrite_etcdctl(),
            &[],
            &["--endpoints", endpoint, "txn"],
            txn.as_bytes(),
        );
        assert_eq!(written.code, Some(0), "{written:?}");
    }
    let refused = ctl_at(from, &["make-mirror", to]).stderr;
    assert!(refused.contains("has 1250 keys that"), "{refused}");
    let args = ["--endpoints", from, "make-mirror", "--prune", to];
    let _running = Running::start(&ferrite_etcdctl(), &args);
    eventually("equal keys", || keys(to) == keys(from));
}
