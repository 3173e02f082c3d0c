//! The credentials of a context of `etcdctl` go only to its endpoints.

use std::path::Path;

use ferrite_testkit::{Cluster, Outcome, WAIT_TIMEOUT, ferrite_program, launch};

use super::auth::{CHEAP, switch_on};
use crate::beside_others;

const WITHHELD: &str = "the credentials of context \"a\" are not used";

fn ctl(home: &Path, dir: &Path, arguments: &[&str]) -> Outcome {
    let mut command = launch::command(ferrite_program("etcdctl"));
    command.env("XDG_CONFIG_HOME", home).current_dir(dir);
    command.args(["--dial-timeout=20s", "--command-timeout=20s"]);
    launch::run(command.args(arguments), WAIT_TIMEOUT).expect("it starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_goes_only_to_the_endpoints_of_its_context() {
    let _turn = beside_others().await;
    let start = || Cluster::builder().extra_args(&[CHEAP]).start();
    let (own, other) = tokio::join!(start(), start());
    switch_on(&own.client(0)).await;
    switch_on(&other.client(0)).await;
    let (home, url, other_url) = (
        own.scratch(),
        own.member(0).endpoint(),
        other.member(0).endpoint(),
    );
    let run = |arguments: &[&str]| ctl(home, home, arguments);
    let put_at = |endpoints: &str| run(&["--context=a", "--endpoints", endpoints, "put", "k", "v"]);
    run(&[
        "context",
        "add",
        "a",
        "--user=root:rootpw",
        "--endpoints",
        url,
    ]);
    assert_eq!(run(&["--context=a", "put", "k", "v"]).text(), "OK\n");
    assert_eq!(put_at(own.member(0).address()).text(), "OK\n");
    for endpoints in [other_url, &format!("{url},{other_url}")] {
        let said = put_at(endpoints).stderr;
        assert!(
            said.contains(WITHHELD) && said.contains("user name is empty"),
            "{said}"
        );
    }
    // The same address without TLS is another endpoint.
    let encrypted = url.replace("http:", "https:");
    run(&[
        "context",
        "add",
        "a",
        "--user=root:rootpw",
        "--endpoints",
        &encrypted,
    ]);
    assert!(put_at(url).stderr.contains("user name is empty"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_context_holds_a_cluster_secret_for_its_endpoints() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().cluster_secret().start().await;
    let (home, url) = (cluster.scratch(), cluster.member(0).endpoint());
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::copy(cluster.secret_file(), dir.path().join("secret")).expect("a copy");
    let add = [
        "context",
        "add",
        "a",
        "--cluster-secret-file=secret",
        "--endpoints",
        url,
    ];
    assert_eq!(ctl(home, dir.path(), &add).code(), Some(0));
    assert_eq!(
        ctl(home, home, &["--context=a", "put", "k", "v"]).stdout,
        "OK\n"
    );
    let other = url.replace("127.0.0.1", "localhost");
    let refused = ctl(
        home,
        home,
        &["--context=a", "--endpoints", &other, "put", "k", "v"],
    );
    assert!(
        refused.stdout.is_empty() && refused.stderr.contains(WITHHELD),
        "{refused:?}"
    );
}
