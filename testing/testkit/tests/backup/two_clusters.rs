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
    let backup = backup_of_both(&own, &other);
    backup
        .start_until("lead to two clusters")
        .await
        .terminate()
        .await;
    // The next run remembers that.
    own.member(0).kill9();
    let _running = backup.start_until("lead to two clusters").await;
    assert!(backup.files("full-").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_answers_only_after_the_end_of_the_first_one_gets_a_new_series() {
    let ((own, _), recovered) = (one_member().await, Cluster::builder().build());
    let backup = backup_of_both(&own, &recovered);
    let _running = backup.start().await;
    own.member(0).kill9();
    recovered.start_all().await;
    backup
        .saved(put(&recovered.client(0), "key", "recovered").await)
        .await;
}

/// The copy has the same IDs, and continues the saved revision.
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
    copy.start_all().await;
    put(&copy.client(0), "key", "copy").await;
    copy.member(0).kill9();
    let backup = backup_of_both(&own, &copy);
    let running = backup.start().await;
    copy.start_all().await;
    running.logs("lead to two clusters").await;
    own.member(0).kill9();
    running.logs("the watch was interrupted").await;
    // Each comparison, and each attempt to open the watch, reads at the copy.
    let ranges = async || {
        let address: std::net::SocketAddr = copy.member(0).address().parse().expect("an address");
        let page = crate::health::page(address.port(), "/metrics");
        ferrite_testkit::sample_value(&page, "etcd_mvcc_range_total").unwrap_or(0.0)
    };
    let before = ranges().await;
    wait_until("the run has tried the copy", async || {
        ranges().await > before + 100.0
    })
    .await;
    running.terminate().await;
    // The next run knows of the conflict, although only the copy answers.
    backup
        .start_until("lead to two clusters")
        .await
        .terminate()
        .await;
    let restored = Cluster::builder().build();
    restore_member(&backup, &restored, 0, &[]);
    restored.start_all().await;
    assert_eq!(
        get(&restored.client(0), "key").await.as_deref(),
        Some("own")
    );
}
