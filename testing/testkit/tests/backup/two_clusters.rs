//! The endpoints of a run lead to two clusters.

use ferrite_testkit::calls::{get, put};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, run, wait_until};

use crate::restore_support::restore_member;
use crate::tool::{Backup, one_member};

fn backup_of_both(own: &Cluster, other: &Cluster) -> Backup {
    let mut backup = Backup::of(own);
    backup.endpoints = [own.endpoints(), other.endpoints()].concat().join(",");
    backup
}

#[tokio::test(flavor = "multi_thread")]
async fn no_series_begins_while_two_clusters_answer() {
    let ((own, _), (other, _)) = (one_member().await, one_member().await);
    let mut backup = backup_of_both(&own, &other);
    backup
        .start_until("lead to two clusters")
        .await
        .terminate()
        .await;
    // The next run remembers that, also if one endpoint has another spelling.
    backup.endpoints = format!("{},{}", own.member(0).address(), other.member(0).endpoint());
    own.member(0).kill9();
    let _running = backup.start_until("lead to two clusters").await;
    assert!(backup.files("full-").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_answers_only_during_an_outage_needs_its_own_endpoints() {
    let ((own, _), recovered) = (one_member().await, Cluster::builder().build());
    let mut backup = backup_of_both(&own, &recovered);
    let running = backup.start().await;
    own.member(0).kill9();
    recovered.start_all().await;
    running.logs("may lead to another cluster").await;
    running.terminate().await;
    assert_eq!(backup.files("full-").len(), 1);
    backup.endpoints = recovered.endpoints().join(",");
    let _running = backup.start().await;
    backup
        .saved(put(&recovered.client(0), "key", "recovered").await)
        .await;
}

/// The copy has the same IDs and the same data when the run first sees it.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_does_not_enter_the_backup_even_during_an_outage() {
    let ((own, client), copy) = (one_member().await, Cluster::builder().build());
    put(&client, "key", "own").await;
    own.member(0).terminate().await;
    let arguments = [
        "-aT".as_ref(),
        own.member(0).data_dir(),
        copy.member(0).data_dir(),
    ];
    assert_eq!(run("cp".as_ref(), &arguments, WAIT_TIMEOUT).code(), Some(0));
    own.start_all().await;
    let backup = backup_of_both(&copy, &own);
    let running = backup.start().await;
    copy.start_all().await;
    running.logs("lead to two clusters").await;
    own.member(0).kill9();
    put(&copy.client(0), "key", "copy").await;
    running.logs("may lead to another cluster").await;
    running.terminate().await;
    // The next run knows the copy, although only that answers.
    let running = backup.start_until("may lead to another cluster").await;
    own.start_all().await;
    backup
        .saved(put(&own.client(0), "later", "own").await)
        .await;
    running.terminate().await;
    let restored = Cluster::builder().build();
    restore_member(&backup, &restored, 0, &[]);
    restored.start_all().await;
    for key in ["key", "later"] {
        assert_eq!(get(&restored.client(0), key).await.as_deref(), Some("own"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_down_at_the_start_is_used_after_its_comparison() {
    let cluster = Cluster::builder().members(3).start().await;
    cluster.member(1).terminate().await;
    let mut backup = Backup::of(&cluster);
    backup.endpoints = cluster.endpoints()[..2].join(",");
    let _running = backup.start().await;
    cluster.member(1).start();
    wait_until("the state names the member", async || {
        let files = std::fs::read_dir(backup.folder())
            .expect("a folder")
            .flatten();
        let mut states = files.flat_map(|it| std::fs::read_to_string(it.path()));
        states.any(|it| it.contains(cluster.member(1).endpoint()))
    })
    .await;
    cluster.member(0).terminate().await;
    backup
        .saved(put(&cluster.client(1), "key", "own").await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_member_does_not_replace_the_chosen_one_during_an_outage() {
    let cluster = Cluster::builder().members(3).start().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    // The run can read only at the first two members then.
    cluster.member(2).terminate().await;
    backup
        .saved(put(&cluster.client(0), "key", "own").await)
        .await;
    (0..2).for_each(|it| cluster.member(it).kill9());
    cluster
        .member(2)
        .start_once_with(&["--force-new-cluster".to_owned()]);
    running.logs("may lead to another cluster").await;
    running.terminate().await;
    let _next = backup.start_until("may lead to another cluster").await;
}
