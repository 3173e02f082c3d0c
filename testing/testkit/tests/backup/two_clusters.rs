//! The endpoints of a run lead to two clusters.

use ferrite_testkit::calls::{alarm, compact, delete, get, put};
use ferrite_testkit::{
    Cluster, Ports, TestProcess, WAIT_TIMEOUT, ferrite_program, pb, requests, run, wait_until,
};

use crate::health::page;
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

/// A running cluster with one key, and a stopped copy of its disk.
async fn cluster_and_copy() -> (Cluster, Cluster) {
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
    (own, copy)
}

async fn replace_by_copy(own: &Cluster, copy: &Cluster) {
    let member = own.member(0);
    copy.member(0).terminate().await;
    member.kill9();
    std::fs::remove_dir_all(member.data_dir()).expect("a data directory");
    std::fs::rename(copy.member(0).data_dir(), member.data_dir()).expect("the copy");
    own.start_all().await;
}

#[track_caller]
fn assert_restore_needs_a_series(backup: &Backup) {
    let outcome = backup.outcome("restore", &["--data-dir", &backup.scratch("refused")]);
    assert!(
        outcome.code() != Some(0) && outcome.stderr.contains("add --series"),
        "{outcome:?}"
    );
}

#[track_caller]
fn assert_reads(backup: &Backup, flags: &[&str], value: &str, warning: &str) {
    let outcome = backup.outcome("get", &[&["key"], flags].concat());
    assert!(
        outcome.stdout.contains(value) && outcome.stderr.contains(warning),
        "{outcome:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_alone_answers_at_new_endpoints_gets_an_unconfirmed_series() {
    let (own, copy) = cluster_and_copy().await;
    let mut backup = Backup::of(&own);
    backup.start().await.terminate().await;
    own.member(0).terminate().await;
    copy.start_all().await;
    backup.endpoints = format!("{},{}", own.member(0).address(), copy.member(0).endpoint());
    let running = backup.start().await;
    backup
        .saved(put(&copy.client(0), "key", "copy").await)
        .await;
    assert_reads(&backup, &[], "copy", "series 2 may be of a copy");
    own.start_all().await;
    running.logs("lead to two clusters").await;
    running.terminate().await;
    assert_restore_needs_a_series(&backup);
    assert_reads(&backup, &["--series=1"], "own", "");

    backup.endpoints = own.endpoints().join(",");
    backup.start().await.terminate().await;
    backup.ok("accept", &["--series=3"]);
    assert_reads(&backup, &[], "own", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_is_told_that_the_backup_has_an_earlier_cluster() {
    let ((own, _), (other, client)) = (one_member().await, one_member().await);
    put(&client, "key", "other").await;
    let mut backup = Backup::of(&own);
    backup.start().await.terminate().await;
    backup.endpoints = other.endpoints().join(",");
    backup.start().await.terminate().await;
    assert_reads(&backup, &[], "other", "does not continue series 1");
}

/// The copy has the same IDs and the same data when the run first sees it.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_does_not_enter_the_backup_even_during_an_outage() {
    let (own, copy) = cluster_and_copy().await;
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
    assert_restore_needs_a_series(&backup);
    let restored = Cluster::builder().build();
    restore_member(&backup, &restored, 0, &["--series=1"]);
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
    let running = backup.start().await;
    cluster.member(1).start();
    running.logs("the series is confirmed").await;
    cluster.member(0).terminate().await;
    backup
        .saved(put(&cluster.client(1), "key", "own").await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_member_gets_an_unconfirmed_series() {
    for (members, forced) in [(3, 0), (2, 1)] {
        let cluster = Cluster::builder().members(members).start().await;
        let backup = Backup::of(&cluster);
        let running = backup.start().await;
        backup
            .saved(put(&cluster.client(forced), "key", "own").await)
            .await;
        cluster.members().iter().for_each(|it| it.kill9());
        let member = cluster.member(forced);
        member.start_once_with(&["--force-new-cluster".to_owned()]);
        member.ready(WAIT_TIMEOUT).await;
        backup
            .saved(put(&cluster.client(forced), "key", "forced").await)
            .await;
        wait_until("the second series has its snapshot", async || {
            backup.files("full-").len() == 2
        })
        .await;
        assert_reads(&backup, &[], "forced", "series 2 may be of a copy");
        assert_reads(&backup, &["--series=1"], "own", "");
        running.terminate().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_member_at_the_only_endpoint_does_not_continue_the_series() {
    let cluster = Cluster::builder().members(2).start().await;
    let (member, mut backup) = (cluster.member(0), Backup::of(&cluster));
    backup.endpoints = member.endpoint().to_owned();
    put(&cluster.client(0), "key", "own").await;
    backup.start().await.terminate().await;
    cluster.members().iter().for_each(|it| it.kill9());
    member.start_once_with(&["--force-new-cluster".to_owned()]);
    member.ready(WAIT_TIMEOUT).await;
    put(&cluster.client(0), "key", "forced").await;
    backup.start().await.terminate().await;
    assert_reads(&backup, &[], "forced", "has dropped 1 of its 2 members");
    assert_reads(&backup, &["--series=1"], "own", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_of_the_other_cluster_does_not_continue_the_series() {
    let (own, copy) = cluster_and_copy().await;
    let mut backup = Backup::of(&own);
    backup.start().await.terminate().await;
    copy.start_all().await;
    backup.endpoints = [own.endpoints(), copy.endpoints()].concat().join(",");
    backup
        .start_until("lead to two clusters")
        .await
        .terminate()
        .await;
    put(&copy.client(0), "key", "copy").await;
    backup.endpoints = copy.endpoints().join(",");
    backup.start().await.terminate().await;
    assert_reads(&backup, &[], "copy", "has led to one of two clusters");
    assert_reads(&backup, &["--series=1"], "own", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_at_a_new_address_does_not_continue_the_series() {
    let (own, copy) = cluster_and_copy().await;
    let mut backup = Backup::of(&own);
    backup.start().await.terminate().await;
    copy.start_all().await;
    put(&copy.client(0), "key", "copy").await;
    backup.endpoints = copy.endpoints().join(",");
    backup.start().await.terminate().await;
    assert_reads(&backup, &[], "copy", "no endpoint is known");
    assert_reads(&backup, &["--series=1"], "own", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_behind_a_proxy_begins_a_new_series() {
    restore_behind_a_proxy(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_of_two_clusters_that_wait_in_one_stream_are_not_joined() {
    restore_behind_a_proxy(true).await;
}

/// A backup whose endpoint is a proxy before these members.
async fn behind_proxy(own: &Cluster, members: &str) -> (Backup, TestProcess) {
    let mut backup = Backup::of(own);
    backup.endpoints = format!("127.0.0.1:{}", Ports::take_until_exit());
    let arguments = [
        "grpc-proxy",
        "start",
        "--endpoints",
        members,
        "--listen-addr",
        &backup.endpoints,
    ];
    let log = own.scratch().join("proxy.log");
    let proxy = TestProcess::start(
        &ferrite_program("etcd"),
        &arguments,
        &[],
        &log,
        "started gRPC proxy",
    )
    .await;
    (backup, proxy)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_before_a_cluster_and_its_copy_gets_no_snapshot_saved() {
    let (own, copy) = cluster_and_copy().await;
    copy.start_all().await;
    put(&copy.client(0), "key", "copy").await;
    let (backup, _proxy) = behind_proxy(&own, &backup_of_both(&own, &copy).endpoints).await;
    // No cluster refuses leases, then the copy does, and then both do.
    for full in [None, Some(&copy), Some(&own)] {
        if let Some(cluster) = full {
            let activate = pb::alarm_request::AlarmAction::Activate;
            alarm(
                &cluster.client(0),
                requests::alarm(activate, 1, pb::AlarmType::Nospace),
            )
            .await;
        }
        backup
            .start_until("lead to two clusters")
            .await
            .terminate()
            .await;
        assert!(backup.files("full-").is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_appears_behind_a_proxy_ends_the_series_and_readers_refuse_it() {
    let (own, copy) = cluster_and_copy().await;
    let (backup, _proxy) = behind_proxy(&own, &backup_of_both(&own, &copy).endpoints).await;
    let running = backup.start().await;
    copy.start_all().await;
    running.logs("lead to two clusters").await;
    wait_until("the series is marked", async || {
        backup.outcome("list", &[]).stdout.contains("mixed: ")
    })
    .await;
    running.terminate().await;
    assert_restore_needs_a_series(&backup);
    assert_reads(&backup, &["--series=1"], "own", "");

    copy.member(0).kill9();
    put(&own.client(0), "key", "later").await;
    backup.start().await.terminate().await;
    assert_reads(&backup, &[], "later", "has led to two clusters");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_moves_to_a_copy_with_the_same_past_does_not_continue_the_series() {
    let (own, copy) = cluster_and_copy().await;
    let (backup, _proxy) = behind_proxy(&own, &backup_of_both(&own, &copy).endpoints).await;
    backup.start().await.terminate().await;
    // The next run can grant no lease, and needs that of the first one.
    let activate = pb::alarm_request::AlarmAction::Activate;
    alarm(
        &own.client(0),
        requests::alarm(activate, 1, pb::AlarmType::Nospace),
    )
    .await;
    let running = backup.start_until("continuing after").await;
    own.member(0).kill9();
    copy.start_all().await;
    let revision = put(&copy.client(0), "key", "copy").await;
    running.logs("the lease of this run is gone").await;
    backup.saved(revision).await;
    assert_reads(&backup, &["--series=1"], "own", "");
}

async fn restore_behind_a_proxy(is_paused: bool) {
    let (own, copy) = cluster_and_copy().await;
    let member = own.member(0);
    let (backup, _proxy) = behind_proxy(&own, member.endpoint()).await;
    let running = backup.start().await;
    if is_paused {
        running.pause();
    }
    let lost = put(&own.client(0), "key", "lost").await;
    if !is_paused {
        backup.saved(lost).await;
    }

    // The copy has more revisions and no lower term, so only its changes tell it apart.
    copy.start_all().await;
    put(&copy.client(0), "key", "restored").await;
    let revision = put(&copy.client(0), "later", "restored").await;
    replace_by_copy(&own, &copy).await;
    let port = member
        .address()
        .rsplit(':')
        .next()
        .and_then(|it| it.parse().ok())
        .expect("a port");
    wait_until("the proxy watches the copy", async || {
        page(port, "/metrics").lines().any(|it| {
            it.strip_prefix("etcd_debugging_mvcc_events_total ")
                .is_some_and(|count| count != "0")
        })
    })
    .await;
    running.resume();
    backup.saved(revision).await;
    backup.ok("accept", &["--series=2"]);
    assert_reads(&backup, &[], "restored", "the cluster was restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_another_deletion_at_a_compacted_revision_begins_a_new_series() {
    let (own, copy) = cluster_and_copy().await;
    copy.start_all().await;
    let (backup, mut revision) = (Backup::of(&own), 0);
    let running = backup.start().await;
    for (client, deleted) in [(own.client(0), "key"), (copy.client(0), "other")] {
        revision = put(&client, "other", "v").await + 1;
        delete(&client, deleted).await;
    }
    backup.saved(revision).await;
    running.terminate().await;
    compact(&copy.client(0), revision).await;
    replace_by_copy(&own, &copy).await;
    let later = put(&own.client(0), "later", "v").await;
    let _running = backup.start().await;
    backup.saved(later).await;
    backup.ok("accept", &["--series=2"]);
    assert_reads(&backup, &[], "own", "the cluster was restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_moves_to_a_copy_with_the_same_past_does_not_continue_the_series() {
    let (own, copy) = cluster_and_copy().await;
    copy.start_all().await;
    put(&copy.client(0), "key", "copy").await;
    let mut backup = Backup::of(&own);
    backup.endpoints = own.member(0).endpoint().replace("127.0.0.1", "localhost");
    let running = backup.start().await;
    replace_by_copy(&own, &copy).await;
    running.logs("the lease of this run is gone").await;
    assert_reads(&backup, &["--series=1"], "own", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_the_same_term_is_noticed_behind_a_second_endpoint() {
    let (own, copy) = cluster_and_copy().await;
    let (mut backup, _proxy) = behind_proxy(&own, &backup_of_both(&own, &copy).endpoints).await;
    backup.endpoints = format!("{},{}", own.member(0).endpoint(), backup.endpoints);
    let running = backup.start().await;
    copy.start_all().await;
    running.logs("lead to two clusters").await;
    assert_reads(&backup, &["--series=1"], "own", "");
}
