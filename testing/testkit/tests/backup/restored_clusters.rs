//! A restored cluster works with the flags of the old one, and its members are equal.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use ferrite_testkit::calls::{compact, get, grant, put, revoke};
use ferrite_testkit::{Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, pb, requests, wait_until};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;

use crate::health::{metric, observed};
use crate::lost_data::lose_disk;
use crate::restore_support::{
    AS_ROOT, CHEAP_PASSWORDS, ROOT, add_user, attach, both_kinds, enable_auth, printed_flags,
    restore_member, restored, try_restore,
};
use crate::tool::{Backup, one_member};

async fn with_users(kind: ServerKind) -> (Cluster, Client) {
    let builder = Cluster::builder().kinds(&[kind]);
    let cluster = builder.extra_args(&[CHEAP_PASSWORDS]).start().await;
    let client = cluster.client(0);
    add_user(&client, ROOT.0, "root").await;
    (cluster, client)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_restore_fits_into_the_quota_and_has_no_alarm() {
    let quota = ["--quota-backend-bytes=4194304"];
    let builder = || Cluster::builder().extra_args(&quota);
    let cluster = builder().members(1).start().await;
    let client = cluster.client(0);
    let alarm =
        |action: pb::alarm_request::AlarmAction| requests::alarm(action, 7, pb::AlarmType::Nospace);
    let raised = alarm(pb::alarm_request::AlarmAction::Activate);
    calls::alarm(&client, raised).await;
    let backup = Backup::of(&cluster);
    let _running = backup.start().await;
    let ended = alarm(pb::alarm_request::AlarmAction::Deactivate);
    client.maintenance().alarm(ended).await.expect("its end");
    let value = "v".repeat(100_000);
    for n in 0..60 {
        let revision = put(&client, "k", &value).await;
        if n % 10 == 9 {
            backup.saved(revision).await;
            compact(&client, revision).await;
        }
    }
    for (kind, flags) in both_kinds()
        .into_iter()
        .zip([&[][..], &["--bump-revision=0"]])
    {
        let new = builder().kinds(&[kind]).build();
        restore_member(&backup, &new, 0, flags);
        let file = fs::metadata(new.member(0).data_dir().join("member/snap/db"));
        assert!(file.expect("a database").len() < 1 << 20, "{kind:?}");
        new.start_all().await;
        let client = new.client(0);
        assert!(get(&client, "k").await == Some(value.clone()), "{kind:?}");
        put(&client, "k", &value).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_auth_switch_is_saved_and_its_revision_needs_a_choice() {
    for kind in both_kinds() {
        let (cluster, client) = with_users(kind).await;
        let backup = Backup::of(&cluster).with(&[AS_ROOT]);
        let running = backup.start().await;
        let last = put(&client, "k", "v").await;
        backup.saved(last).await;
        let revision = format!("--revision={last}");
        let (first, open) = try_restore(&backup, &[&revision]);
        enable_auth(&client).await;
        running.logs("saved the users").await;
        assert!(restored(&backup, &[]).is_auth_enabled(), "{kind:?}");
        backup.ok("verify", &["--endpoints", &backup.endpoints, AS_ROOT]);

        // The second machine gets the state of the first, or a question.
        let flags = printed_flags(&first.stdout);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        assert_eq!(restored(&backup, &flags), open);
        let (refused, _) = try_restore(&backup, &[&revision]);
        assert_eq!(refused.code(), Some(1), "{refused:?}");
        let choice = format!("--snapshot {} ", flags[5]);
        assert!(refused.stderr.contains(&choice), "{refused:?}");
        let next = put(&client, "k", "w").await;
        backup.saved(next).await;
        assert!(restored(&backup, &[&format!("--revision={next}")]).is_auth_enabled());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_restore_says_if_the_auth_switch_could_not_be_saved() {
    let (cluster, client) = with_users(ServerKind::Etcd).await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    backup.saved(put(&client, "k", "open").await).await;
    enable_auth(&client).await;
    running.logs("a full snapshot has failed").await;
    // The watch has begun without a user, and etcd lets it go on.
    let last = put(&client, "k", "v").await;
    backup.saved(last).await;
    running.terminate().await;
    let (refused, _) = try_restore(&backup, &[&format!("--revision={last}")]);
    assert!(refused.stderr.contains("add --snapshot"), "{refused:?}");
    let (refused, _) = try_restore(&backup, &[]);
    assert_eq!(refused.code(), Some(1), "{refused:?}");
    let (_, id) = refused
        .stderr
        .split_once("add --snapshot ")
        .expect("a choice");
    let (outcome, _) = try_restore(&backup, &["--snapshot", id.trim()]);
    assert!(outcome.stderr.contains("anybody can read"), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_and_a_deleted_user_are_saved_within_an_interval() {
    const EVERY: Duration = Duration::from_secs(2);
    let (cluster, client) = with_users(ServerKind::Ferrite).await;
    add_user(&client, "alice", "root").await;
    add_user(&client, "bob", "root").await;
    enable_auth(&client).await;
    let backup = Backup::of(&cluster).with(&[AS_ROOT, &format!("--every={EVERY:?}")]);
    let running = backup.start().await;
    let password = pb::AuthUserChangePasswordRequest {
        name: "alice".to_owned(),
        password: "new".to_owned(),
        ..Default::default()
    };
    client
        .auth()
        .user_change_password(password)
        .await
        .expect("a password");
    let bob = pb::AuthUserDeleteRequest {
        name: "bob".to_owned(),
    };
    client.auth().user_delete(bob).await.expect("a deletion");
    let changed = Instant::now();
    let flags = ["--endpoints", &backup.endpoints, AS_ROOT];
    wait_until("the users are saved", async || {
        backup.outcome("verify", &flags).code() == Some(0)
    })
    .await;
    // A busy machine gets a margin, which is less than the pause between other snapshots.
    assert!(changed.elapsed() < EVERY * 4, "{:?}", changed.elapsed());
    lose_disk(&cluster);
    running.terminate().await;
    assert_eq!(backup.files("full-").len(), 1, "the keys are not copied");

    let (first, member) = try_restore(&backup, &[]);
    let flags = printed_flags(&first.stdout);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    assert_eq!(restored(&backup, &flags), member);
    restore_member(&backup, &cluster, 0, &[]);
    cluster.start_all().await;
    let client = cluster.client(0);
    for name in ["alice", "bob"] {
        client.login(name, ROOT.1).await.expect_err(name);
    }
    client.login("alice", "new").await.expect("a login");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_file_with_users_is_refused_by_a_restore_and_replaced_by_a_run() {
    let (cluster, client) = with_users(ServerKind::Ferrite).await;
    let backup = Backup::of(&cluster);
    let lose_users = || {
        for file in backup.files("users-") {
            fs::remove_file(file).expect("a deletion");
        }
    };
    let has_user = |name: &str| restored(&backup, &[]).0["authUsers"].contains_key(name.as_bytes());
    let add = async |name: &str| {
        let added = client
            .auth()
            .user_add(requests::add_user(name, ROOT.1))
            .await;
        added.expect("a user");
        let flags = ["--endpoints", &backup.endpoints];
        wait_until("the user is saved", async || {
            backup.outcome("verify", &flags).code() == Some(0)
        })
        .await;
    };
    let running = backup.start().await;
    add("alice").await;
    running.terminate().await;
    lose_users();
    let (refused, _) = try_restore(&backup, &[]);
    assert!(refused.stderr.contains("damaged or missing"), "{refused:?}");
    let running = backup.start().await;
    assert!(has_user("alice"));

    add("bob").await;
    lose_users();
    wait_until("another snapshot", async || {
        running.log().matches("saved a full snapshot").count() == 2
    })
    .await;
    assert!(has_user("bob"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_restore_to_an_earlier_point_cancels_resumed_watches() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    let early = put(&client, "k", "early").await;
    backup.saved(put(&client, "k", "late").await).await;
    running.terminate().await;
    let early_flags = ["--series=1", &format!("--revision={early}")];
    let restore = async |flags: &[&str]| {
        lose_disk(&cluster);
        restore_member(&backup, &cluster, 0, flags);
        cluster.start_all().await;
        cluster.client(0)
    };
    let (outcome, first) = try_restore(&backup, &[]);
    let flags = printed_flags(&outcome.stdout);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let client = restore(&flags).await;
    let running = backup.start().await;
    let seen = put(&client, "k", "seen").await;
    backup.saved(seen).await;
    running.terminate().await;
    assert_eq!(
        backup.ok("get", &["k"]),
        "k\nseen\n",
        "a restored cluster descends"
    );
    assert_eq!(restored(&backup, &flags), first, "a late member agrees");

    // One of several members has only the backup to go by.
    let flags = printed_flags(&try_restore(&backup, &early_flags).0.stdout);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let client = restore(&flags).await;
    assert_eq!(get(&client, "k").await.as_deref(), Some("early"));
    assert_watch_is_compacted(&client, seen).await;

    // A single member also passes the revisions that no run has saved.
    let mut seen = put(&client, "k", "unsaved").await;
    for _ in 0..2 {
        let client = restore(&early_flags).await;
        assert_watch_is_compacted(&client, seen).await;
        seen = put(&client, "k", "unsaved").await;
    }
    let client = restore(&[&early_flags[..], &["--bump-revision=0"]].concat()).await;
    assert_eq!(put(&client, "k", "next").await, early + 1);
}

async fn assert_watch_is_compacted(client: &Client, seen: i64) {
    let request = requests::watch_range("k", "l", seen + 1);
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let stream = client.watch().watch(requests).await.expect("a watch");
    let mut ends = stream
        .into_inner()
        .map(|it| it.expect("a response"))
        .filter(|it| it.canceled);
    let end = tokio::time::timeout(WAIT_TIMEOUT, ends.next()).await;
    assert!(end.expect("in time").expect("an end").compact_revision > seen);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn every_lease_keeps_its_time_to_live_when_the_cluster_dies() {
    const LEASES: i64 = 1200;
    for kind in both_kinds() {
        let cluster = Cluster::builder().kinds(&[kind]).start().await;
        let client = cluster.client(0);
        let (backup, port) = observed(&cluster);
        // No save comes before the end of the cluster.
        let backup = backup.with(&["--every=1h"]);
        let running = backup.start().await;
        let mut clients = JoinSet::new();
        for first in 1..=40 {
            let client = client.clone();
            clients.spawn(async move {
                for id in (first..=LEASES).step_by(40) {
                    grant(&client, id, 86_400 + id).await;
                    attach(&client, &id.to_string(), id).await;
                }
            });
        }
        clients.join_all().await;
        wait_until("the changes arrive", async || {
            let received = metric(port, "changes_total");
            received == LEASES as f64
        })
        .await;
        cluster.member(0).kill9();
        running.terminate().await;
        let expected: BTreeMap<i64, i64> = (1..=LEASES).map(|id| (id, 86_400 + id)).collect();
        assert!(restored(&backup, &[]).leases() == expected, "{kind:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_revision_gives_the_same_member_whatever_is_saved_later() {
    for kind in both_kinds() {
        let cluster = Cluster::builder().kinds(&[kind]).start().await;
        let client = cluster.client(0);
        for id in 1..=3 {
            grant(&client, id, 600).await;
        }
        attach(&client, "revoked", 1).await;
        attach(&client, "stays", 2).await;
        let backup = Backup::of(&cluster);
        let running = backup.start().await;
        revoke(&client, 1).await;
        revoke(&client, 3).await;
        grant(&client, 4, 700).await;
        let then = attach(&client, "reused", 4).await;
        backup.saved(then).await;
        let revision = format!("--revision={then}");
        let first = restored(&backup, &[&revision]);
        assert_eq!(first.leases(), [(2, 600), (4, 700)].into(), "{kind:?}");
        running.terminate().await;

        // A compaction, a lease and a snapshot, all at the same revision.
        compact(&client, then).await;
        grant(&client, 5, 800).await;
        let backup = backup.with(&["--full-every=100ms"]);
        let running = backup.start().await;
        assert_eq!(restored(&backup, &[&revision]), first, "{kind:?}");
        running.terminate().await;

        let backup = backup.with(&["--full-every=1d"]);
        let _running = backup.start_until("continuing after").await;
        backup.saved(attach(&client, "reused", 4).await).await;
        attach(&client, "later", 5).await;
        revoke(&client, 4).await;
        grant(&client, 4, 900).await;
        backup.saved(attach(&client, "reused", 4).await).await;
        assert_eq!(restored(&backup, &[&revision]), first, "{kind:?}");
        let latest = restored(&backup, &[]).leases();
        assert_eq!(latest, [(2, 600), (4, 900), (5, 800)].into(), "{kind:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_that_is_in_two_series_is_refused() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    put(&client, "k", "older").await;
    let old = put(&client, "k", "old").await;
    backup.saved(old).await;
    running.terminate().await;
    let (first, member) = try_restore(&backup, &[]);

    cluster.member(0).terminate().await;
    fs::remove_dir_all(cluster.member(0).data_dir()).expect("the data is deleted");
    cluster.start_all().await;
    let _running = backup.start().await;
    let client = cluster.client(0);
    for _ in 0..3 {
        backup.saved(put(&client, "k", "new").await).await;
    }
    let revision = format!("--revision={old}");
    let (refused, _) = try_restore(&backup, &[&revision]);
    for outcome in [refused, backup.outcome("get", &["k", &revision])] {
        assert_eq!(outcome.code(), Some(1), "{outcome:?}");
        let names = |choice| outcome.stderr.contains(choice);
        assert!(names("--series 1 ") && names("--series 2 "), "{outcome:?}");
    }
    let flags = printed_flags(&first.stdout);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    assert_eq!(restored(&backup, &flags), member);
    assert_eq!(
        backup.ok("get", &["k", &revision, "--series=1"]),
        "k\nold\n"
    );
    assert_eq!(
        backup.ok("get", &["k", &revision, "--series=2"]),
        "k\nnew\n"
    );
    assert_eq!(backup.list()[1]["series"], 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn verify_compares_leases_users_and_the_auth_switch() {
    for kind in both_kinds() {
        let (cluster, client) = with_users(kind).await;
        let backup = Backup::of(&cluster);
        let running = backup.start().await;
        grant(&client, 7, 600).await;
        backup.saved(attach(&client, "k", 7).await).await;
        running.terminate().await;
        let flags = ["--endpoints", &backup.endpoints, AS_ROOT];
        backup.ok("verify", &flags);
        let differs = |text: &str| {
            let outcome = backup.outcome("verify", &flags);
            assert_eq!(outcome.code(), Some(1), "{outcome:?}");
            assert!(outcome.stderr.contains(text), "{kind:?}: {outcome:?}");
        };
        let password = pb::AuthUserChangePasswordRequest {
            name: ROOT.0.to_owned(),
            password: ROOT.1.to_owned(),
            ..Default::default()
        };
        let changed = client.auth().user_change_password(password).await;
        changed.expect("a password");
        differs("a password may differ");
        add_user(&client, "alice", "root").await;
        differs("user \"alice\" is missing");
        enable_auth(&client).await;
        differs("authentication is disabled, and enabled in the cluster");

        // The same keys and the same ID of the cluster, and another time to live.
        cluster.member(0).terminate().await;
        fs::remove_dir_all(cluster.member(0).data_dir()).expect("the data is deleted");
        cluster.start_all().await;
        let client = cluster.client(0);
        grant(&client, 7, 900).await;
        attach(&client, "k", 7).await;
        differs("a time to live of 600 s, and of 900 s in the cluster");
    }
}

/// The files in `layout-1` are those that the first released `etcdutl backup run` wrote for etcd 3.7.5, with authentication. The key
/// `gone` was deleted between two runs.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_first_released_layout_is_restored() {
    let place = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/backup/layout-1");
    for kind in both_kinds() {
        let new = Cluster::builder().kinds(&[kind]).build();
        let backup = Backup::of(&new).at(place, Vec::new());
        let leases = [(0x49a6_a2b3_2e57_9808, 3600), (0x49a6_a2b3_2e57_984c, 7200)];
        assert_eq!(restored(&backup, &["--revision=5"]).leases(), leases.into());
        let earlier = restored(&backup, &["--revision=4"]).leases();
        assert_eq!(earlier, [leases[0]].into());
        let at = |time| backup.outcome("get", &["", "--prefix", "--at", time]);
        let watched = at("2026-12-26T16:28:16.5Z");
        assert_eq!(watched.text(), "gone\n1\nk\n1\nold\n1\n");
        let outage = at("2026-12-26T16:28:22Z");
        assert!(outage.stderr.contains("pass rev:6 "), "{outage:?}");
        assert_eq!(at("rev:6").stdout, "gone\n1\nk\n2\nnew\n1\nold\n1\n");

        restore_member(&backup, &new, 0, &[]);
        new.start_all().await;
        let client = new.client(0);
        let listed = client.auth().user_list(pb::AuthUserListRequest {}).await;
        listed.expect_err("authentication is enabled");
        client.login(ROOT.0, ROOT.1).await.expect("a login");
        assert_eq!(get(&client, "k").await.as_deref(), Some("3"));
        assert_eq!(get(&client, "gone").await, None);
        attach(&client, "more", leases[1].0).await;
    }
}
