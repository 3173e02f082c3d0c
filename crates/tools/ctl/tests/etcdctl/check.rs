//! `check …` and `downgrade`.

use ferrite_testkit::ServerKind;

use crate::common::{cluster_of, ctl_at, ferrite_etcdctl, oracle, run};

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn check_perf_and_datascale_report_a_result_and_delete_their_keys() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let run_ferrite = |args: &[&str]| ctl_at(endpoint, args);
    let perf = run_ferrite(&[
        "check",
        "perf",
        "--duration=1s",
        "--auto-compact",
        "--auto-defrag",
    ]);
    let lines: Vec<&str> = perf.stdout.lines().collect();
    assert!(
        lines[0].starts_with("Compacting with revision "),
        "{perf:?}"
    );
    assert!(lines[1].starts_with("Compacted with revision "), "{perf:?}");
    assert_eq!(
        lines[2..4],
        [
            format!("Defragmenting \"{endpoint}\""),
            format!("Defragmented \"{endpoint}\""),
        ]
    );
    // The result depends on the speed of this machine, so both results are accepted.
    let judged = |line: &str, good: &str, bad: &str, unit: &str| {
        assert!(
            (line.starts_with(good) || line.starts_with(bad)) && line.ends_with(unit),
            "{line}"
        );
        line.starts_with(good)
    };
    let passed = [
        judged(
            lines[4],
            "PASS: Throughput is ",
            "FAIL: Throughput too low: ",
            " writes/s",
        ),
        judged(
            lines[5],
            "PASS: Slowest request took ",
            "Slowest request took too long: ",
            "s",
        ),
        judged(lines[6], "PASS: Stddev is ", "Stddev too high: ", "s"),
    ];
    let passed = passed.iter().all(|p| *p);
    assert_eq!(lines[7..], [if passed { "PASS" } else { "FAIL" }]);
    assert_eq!(perf.code, Some(i32::from(!passed)));
    let left = ["get", "/etcdctl-check-", "--prefix", "--keys-only"];
    assert_eq!(run_ferrite(&left).stdout, "");

    let scale = run_ferrite(&["check", "datascale"]);
    let lines: Vec<&str> = scale.stdout.lines().collect();
    assert_eq!(
        lines[0],
        "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 concurrent clients]."
    );
    assert!(
        lines[1].starts_with("PASS: Approximate system memory used : ")
            && lines[1].ends_with(" MB."),
        "{scale:?}"
    );
    assert_eq!(run_ferrite(&left).stdout, "");

    run_ferrite(&["put", "/etcdctl-check-perf/x", "y"]);
    run_ferrite(&["put", "/etcdctl-check-datascale/x", "y"]);
    for args in [
        &["check", "perf"][..],
        &["check", "datascale"],
        &["check", "perf", "--load=z"],
        &["check", "datascale", "--load=z"],
    ] {
        let all = [&["--endpoints", endpoint][..], args].concat();
        let etcd = run(&dir.join("etcdctl"), &[], &all, b"");
        let ferrite = run_ferrite(args);
        assert_eq!(
            (ferrite.code, ferrite.stdout, ferrite.stderr),
            (etcd.code, etcd.stdout, etcd.stderr),
            "{args:?}"
        );
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn downgrade_commands_reach_the_server() {
    let dir = oracle();
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    for words in [
        "validate",
        "enable a b",
        "validate 3.5",
        "cancel",
        "validate 3.6",
        "validate 3.6 -w json",
        "validate 3.6 -w fields",
        "enable 3.5",
    ] {
        let mut args = vec!["--endpoints", cluster.member(0).address(), "downgrade"];
        args.extend(words.split(' '));
        let [etcd, ferrite] = [dir.join("etcdctl"), ferrite_etcdctl()].map(|program| {
            let run = run(&program, &[], &args, b"");
            (run.code, run.stdout, run.stderr)
        });
        assert_eq!(ferrite, etcd, "{words}");
    }
}
