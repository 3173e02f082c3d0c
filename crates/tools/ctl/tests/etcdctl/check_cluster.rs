//! `check cluster`.

use ferrite_testkit::ServerKind::{Etcd, Ferrite};
use ferrite_testkit::calls::put;
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, ferrite_program, wait_until};
use serde_json::Value;

use crate::common::{Run, ctl, ctl_at};

fn check(cluster: &Cluster, flags: &[&str]) -> Run {
    let arguments = [&["--command-timeout=2s", "check", "cluster"], flags].concat();
    ctl_at(cluster.member(0).endpoint(), &arguments)
}

async fn until_it_says(cluster: &Cluster, flags: &[&str], code: i32, text: &str) {
    wait_until(text, async || {
        let run = check(cluster, flags);
        run.code == Some(code) && run.stdout.contains(text)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_ready_for_production_is_safe() {
    let builder = Cluster::builder().members(3).cluster_secret();
    let cluster = builder
        .extra_args(&["--auto-compaction-retention=1h"])
        .start()
        .await;
    let secret = format!("--cluster-secret-file={}", cluster.secret_file().display());
    wait_until(
        "no finding about the peers, the history or the data",
        async || {
            let run = check(&cluster, &[&secret, "-w", "json"]);
            let answer: Value = serde_json::from_str(&run.stdout).expect("JSON");
            let findings = answer["findings"].as_array().expect("a list");
            let is_expected = |it: &Value| {
                it["severity"] == "info"
                    || !it["cause"].to_string().contains("peer port") && it["topic"] == "access"
            };
            assert_eq!(answer["safe"], run.code == Some(0));
            findings.iter().all(is_expected)
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn an_unsafe_set_up_is_listed_worst_first_also_without_a_quorum() {
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Etcd])
        .extra_args_at(0, &["--quota-backend-bytes=100000000"])
        .extra_args_at(1, &["--unsafe-no-fsync", "--max-txn-ops=500"])
        .start()
        .await;
    put(&cluster.client_all(), "k", "v").await;
    let run = check(&cluster, &[]);
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(
        run.stdout
            .starts_with("critical  --unsafe-no-fsync is set on m1: "),
        "{run:?}"
    );
    for text in [
        "--quota-backend-bytes differs: m0 100000000, m1 2147483648, m2 2147483648",
        "--max-txn-ops differs: m0 128, m1 500\n",
        "the client port of m0, m1, m2 can read and change every key",
        "the peer port of m0, m1, m2 has full control",
        "the flags and certificates of m2 were not checked",
    ] {
        assert!(run.stdout.contains(text), "{text}: {run:?}");
    }
    assert!(!run.stdout.contains("compared"), "{run:?}");

    cluster.member(2).kill9();
    until_it_says(&cluster, &["--without=m2"], 0, "m2 may stop now.").await;
    until_it_says(
        &cluster,
        &["--without=m1"],
        1,
        "no quorum: m2 does not answer",
    )
    .await;
    cluster.member(1).kill9();
    until_it_says(
        &cluster,
        &[],
        1,
        "critical  2 of 3 members did not answer: no quorum",
    )
    .await;
    let unknown = check(&cluster, &["--without=m7"]);
    assert!(
        unknown.code == Some(128) && unknown.stderr.contains("no member has the name"),
        "{unknown:?}"
    );
    let surplus = ctl(&["check", "cluster", "m1"]);
    assert!(
        surplus.stderr.contains("accepts no arguments"),
        "{surplus:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_link_between_followers_is_found_by_every_tool() {
    let cluster = Cluster::builder().members(3).partitionable().start().await;
    cluster.move_leader(0).await;
    until_it_says(&cluster, &["--without=m0"], 0, "m0 may stop now.").await;
    cluster.cut_links(&[1], &[2]).await;
    until_it_says(
        &cluster,
        &["--without=m0"],
        1,
        "no quorum: m1 is not connected to m2, m2 is not connected to m1",
    )
    .await;
    until_it_says(
        &cluster,
        &["--without=m1"],
        0,
        "m1 is not connected to m2, although both run: ",
    )
    .await;
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    for (program, line) in [
        ("etcdctl", "endpoint status --cluster"),
        ("etcdctl", "top --once --interval=100ms"),
        ("etcdutl", "takeover check --member=m0 --wait=1s"),
    ] {
        let arguments = Vec::from_iter(line.split(' ').chain([&endpoints[..]]));
        wait_until(line, async || {
            let outcome = ferrite_testkit::run(&ferrite_program(program), &arguments, WAIT_TIMEOUT);
            outcome.text().contains("although both run")
        })
        .await;
    }
    cluster.heal();
    until_it_says(&cluster, &["--without=m0"], 0, "m0 may stop now.").await;
}
