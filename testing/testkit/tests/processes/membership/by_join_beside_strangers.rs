//! A newcomer needs the token, and with authentication an order. The audit log has each change of the membership.

use ferrite_testkit::{Cluster, WAIT_TIMEOUT, eventually, wait_until};
use serde_json::Value;

use super::by_join::{
    etcdctl, machines, new_url, order, says, start, start_at, survey, three_voters, utl_succeeds,
    vote, wipe,
};
use super::by_join_beside_copies::kill;
use crate::beside_others;
use crate::security::auth::CHEAP;
use crate::support::wire;

const ROOT: &str = "--user=root:rootpw";

/// The members, as root sees them at a machine.
async fn members(cluster: &Cluster, at: usize) -> Vec<String> {
    eventually("the members are listed", WAIT_TIMEOUT, async || {
        let outcome = etcdctl(cluster, at, &format!("member list {ROOT}")).await;
        (outcome.code() == Some(0)).then(|| outcome.stdout.lines().map(str::to_owned).collect())
    })
    .await
}

/// Waits until the first machine lists a voter at this URL, whose line differs from those `before`.
async fn votes_at(cluster: &Cluster, url: &str, before: &[String]) {
    let is_new = |line: &String| {
        line.contains(&format!(" {url},")) && line.ends_with("false") && !before.contains(line)
    };
    wait_until(url, async || members(cluster, 0).await.iter().any(is_new)).await;
}

/// Checks that a machine waits with the command for its URL, and is no member.
async fn waits_for_admission(cluster: &Cluster, at: usize, url: &str) {
    says(cluster, at, &format!("etcdctl member admit {url}")).await;
    let listed = members(cluster, 0).await;
    assert!(!listed.concat().contains(&format!(" {url},")), "{listed:?}");
}

#[tokio::test]
async fn a_machine_without_the_token_enters_no_cluster() {
    let _shared = beside_others().await;
    let cluster = machines(2).extra_args(&["--cluster-size=1"]).build();
    let token = ["--initial-cluster-token", "hard-to-guess"];
    start(&cluster, &[0], &[token[0], token[1], "--auto-init"]);
    order(&cluster, 0, "cluster resize 2").await;
    // The test kit has given that flag in its other form.
    let page = wire::get(cluster.member(0).endpoint(), "/debug/vars")
        .await
        .body;
    assert!(
        page.contains("token=***") && !page.contains(token[1]),
        "{page}"
    );
    start(&cluster, &[1], &["--initial-cluster-token=etcd-cluster"]);
    says(&cluster, 1, "another --initial-cluster-token").await;
    vote(&cluster, &[0]).await;

    kill(&cluster, &[1]);
    start(&cluster, &[1], &token);
    vote(&cluster, &[0, 1]).await;
}

#[tokio::test]
async fn with_authentication_a_newcomer_needs_an_order_which_ends_with_its_promotion() {
    let _shared = beside_others().await;
    let cluster = machines(2).extra_args(&["--cluster-size=1", CHEAP]).build();
    let (log, url) = (
        cluster.scratch().join("audit.log"),
        cluster.member(1).peer_url(),
    );
    start(
        &cluster,
        &[0],
        &["--auto-init", &format!("--audit-log={}", log.display())],
    );
    order(&cluster, 0, "cluster resize 2").await;
    enable_authentication(&cluster).await;
    start(&cluster, &[1], &[]);
    waits_for_admission(&cluster, 1, url).await;
    let mistyped = etcdctl(&cluster, 0, &format!("member admit ftp://m1 {ROOT}")).await;
    assert!(
        mistyped.stderr.contains("is no peer URL"),
        "{}",
        mistyped.text()
    );

    let admit = format!("member admit {url} {ROOT}");
    order(&cluster, 0, &admit).await;
    votes_at(&cluster, url, &[]).await;
    // Neither this repetition nor the first order lets the next machine at that address in.
    order(&cluster, 0, &admit).await;
    order(
        &cluster,
        0,
        &format!("member leave {} {ROOT}", cluster.member(1).name()),
    )
    .await;
    wipe(&cluster, 1);
    start(&cluster, &[1], &["--name=stranger"]);
    waits_for_admission(&cluster, 1, url).await;

    let changes = eventually("the removal is audited", WAIT_TIMEOUT, async || {
        let text = std::fs::read_to_string(&log).ok()?;
        let lines = text.lines().flat_map(serde_json::from_str::<Value>);
        let changes = Vec::from_iter(lines.filter(|it| it["index"].is_u64()).skip(1));
        changes
            .iter()
            .any(|it| it["method"] == "MemberRemoved")
            .then_some(changes)
    })
    .await;
    let methods = Vec::from_iter(changes.iter().map(|it| &it["method"]));
    assert_eq!(methods, ["MemberAdded", "MemberPromoted", "MemberRemoved"]);
    assert!(changes[0]["peerURLs"] == url && changes[0]["isLearner"] == true);
    assert!(
        changes
            .iter()
            .all(|it| it["member"] == changes[0]["member"])
    );
}

#[tokio::test]
async fn with_authentication_a_wiped_member_rejoins_and_a_moved_one_needs_an_order() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3).extra_args(&[CHEAP])).await;
    enable_authentication(&cluster).await;
    let before = members(&cluster, 0).await;
    wipe(&cluster, 2);
    start(&cluster, &[2], &[]);
    votes_at(&cluster, cluster.member(2).peer_url(), &before).await;

    kill(&cluster, &[2]);
    let url = new_url();
    start_at(&cluster, 2, &url, &[]);
    waits_for_admission(&cluster, 2, &url).await;
    order(&cluster, 1, &format!("member admit {url} {ROOT}")).await;
    votes_at(&cluster, &url, &[]).await;
}

#[tokio::test]
async fn the_participants_of_a_recovery_need_no_order() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3).extra_args(&[CHEAP])).await;
    enable_authentication(&cluster).await;
    kill(&cluster, &[0, 1, 2]);
    let urls = [(); 3].map(|()| new_url());
    for (at, url) in urls.iter().enumerate() {
        start_at(&cluster, at, url, &["--join", &urls.join(",")]);
    }
    survey(&cluster, 0, 3).await;
    utl_succeeds(&cluster, 0, "recover").await;
    for url in &urls {
        votes_at(&cluster, url, &[]).await;
    }
}

/// Repeats the steps if an election is in their way.
async fn enable_authentication(cluster: &Cluster) {
    wait_until("authentication is enabled", async || {
        etcdctl(cluster, 0, "user add root:rootpw").await;
        etcdctl(cluster, 0, "auth enable").await;
        let status = etcdctl(cluster, 0, &format!("auth status {ROOT}")).await;
        status.stdout.contains("Authentication Status: true")
    })
    .await;
}
