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
    let running = backup.start_until("lead to two clusters").await;
    assert!(backup.files("full-").is_empty());
    other.member(0).kill9();
    running.logs("saved a full snapshot").await;
    // An outage does not move the backup to the other cluster.
    own.member(0).kill9();
    other.member(0).start();
    running.logs("only 1 of 2 endpoints").await;
    assert_eq!(backup.files("full-").len(), 1);
}

/// The copy has the same IDs, and the same revision with another value.
#[tokio::test(flavor = "multi_thread")]
async fn the_snapshot_of_a_copy_does_not_enter_the_series() {
    let ((own, client), copy) = (one_member().await, Cluster::builder().build());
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
    put(&client, "key", "own").await;
    let backup = backup_of_both(&own, &copy);
    let running = backup.start().await;
    copy.start_all().await;
    // Changes of roles cause snapshots, and leave the revision as it is.
    let number = std::cell::Cell::new(0);
    wait_until("a snapshot of the copy is refused", async || {
        number.set(number.get() + 1);
        for cluster in [&own, &copy] {
            let role = ferrite_testkit::pb::AuthRoleAddRequest {
                name: number.get().to_string(),
            };
            cluster
                .client(0)
                .auth()
                .role_add(role)
                .await
                .expect("a role");
        }
        running
            .log()
            .contains("from another cluster than the saved changes")
    })
    .await;
    running.terminate().await;
    let restored = Cluster::builder().build();
    restore_member(&backup, &restored, 0, &[]);
    restored.start_all().await;
    assert_eq!(
        get(&restored.client(0), "key").await.as_deref(),
        Some("own")
    );
}
