//! `undo`: what it selects, what it shows, and what it refuses.

use std::path::Path;

use ferrite_backup::scope::{Scope, Selector};
use ferrite_backup::{Moment, undo};
use ferrite_client::{Client, Config};
use ferrite_testkit::calls::{compact, get, grant, put, revoke};
use ferrite_testkit::{Cluster, Outcome, WAIT_TIMEOUT, eventually, ferrite_program, requests, run};

use crate::restore_support::attach;
use crate::tool::{Backup, delete, one_member};

/// Takes a backup of the cluster as it is. Returns it with its revision.
async fn saved(cluster: &Cluster) -> (Backup, i64) {
    let backup = Backup::of(cluster);
    backup.start().await.terminate().await;
    let revision = backup.list()[0]["lastRevision"].as_i64();
    (backup, revision.expect("a revision"))
}

fn undo(backup: &Backup, revision: i64, arguments: &[&str]) -> Outcome {
    let revision = format!("--revision={revision}");
    let common = [
        &revision,
        "--endpoints",
        &backup.endpoints,
        "--check-after=0s",
    ];
    backup.outcome("undo", &[&common, arguments].concat())
}

/// The lines of a preview that name a key.
fn actions(outcome: &Outcome) -> Vec<&str> {
    assert_eq!(outcome.code(), Some(0), "{outcome:?}");
    let is_action = |line: &&str| {
        ["create ", "put ", "delete "]
            .iter()
            .any(|a| line.starts_with(a))
    };
    outcome.stdout.lines().filter(is_action).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn prefixes_and_patterns_select_keys_and_the_preview_hides_values() {
    let (cluster, client) = one_member().await;
    for key in [
        "a/1",
        "a/2",
        "b,c/1",
        "d/x/t/1",
        "d/x/y/t/1",
        "d/*/1",
        "e/1",
    ] {
        put(&client, key, "old secret").await;
    }
    let (backup, then) = saved(&cluster).await;
    for prefix in ["a/1", "b", "d", "e"] {
        delete(&client, prefix).await;
    }
    put(&client, "a/2", "new secret").await;
    put(&client, "a/3", "new secret").await;

    let selection = ["--prefix=a/", "--prefix=b,c/", "--pattern=d/*/t/"];
    let shown = undo(&backup, then, &selection);
    let expected = [
        r#"create "a/1""#,
        r#"put    "a/2""#,
        r#"delete "a/3""#,
        r#"create "b,c/1""#,
        r#"create "d/x/t/1""#,
    ];
    assert_eq!(actions(&shown), expected);
    assert!(!shown.text().contains("secret"), "{shown:?}");
    let compact = shown.stdout.replace(' ', "").replace('│', "|");
    let at = |text: &str| {
        compact
            .find(text)
            .unwrap_or_else(|| panic!("{text}: {shown:?}"))
    };
    assert!(at(r#"|"a/"|1|1|1|"#) < at("|total|3|1|1|"));
    assert!(at("|total|3|1|1|") < at(r#"create"a/1""#));
    let with_values = undo(&backup, then, &["--prefix=a/2", "--show-values"]);
    let line = r#"put    "a/2" "old secret" instead of "new secret""#;
    assert_eq!(actions(&with_values), [line]);
    let literal = undo(&backup, then, &["--prefix=d/*/"]);
    assert_eq!(actions(&literal), [r#"create "d/*/1""#]);
    assert_eq!(actions(&undo(&backup, then, &["--prefix="])).len(), 8);
    let mistaken = undo(&backup, then, &["--prefix=d/*/t/"]);
    assert!(
        mistaken.code() == Some(1) && mistaken.stderr.contains("only in --pattern"),
        "{mistaken:?}"
    );
    assert_eq!(
        undo(&backup, then, &["--yes"]).code(),
        Some(1),
        "no selection"
    );

    let missing = undo(&backup, then, &["--prefix=a/", "--only-missing", "--yes"]);
    assert_eq!(actions(&missing), [r#"create "a/1""#]);
    assert_eq!(get(&client, "a/1").await.as_deref(), Some("old secret"));
    assert_eq!(get(&client, "a/2").await.as_deref(), Some("new secret"));
    assert_eq!(get(&client, "a/3").await.as_deref(), Some("new secret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_confirmation_names_the_time_and_its_zone() {
    let (cluster, client) = one_member().await;
    let then = put(&client, "k", "v").await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    let now = time::OffsetDateTime::now_utc();
    let next = now.replace_nanosecond(0).expect("a time") + time::Duration::SECOND;
    let clock = |at: time::OffsetDateTime| {
        let (hour, minute, second) = at.to_hms();
        format!("{} {hour:02}:{minute:02}:{second:02}", at.date())
    };
    let typed = format!("{}+01:00", clock(next + time::Duration::HOUR));
    let limit = ferrite_backup::Moment(next.unix_timestamp() * 1000).to_string();
    eventually("the backup covers the time", WAIT_TIMEOUT, async || {
        (backup.list()[0]["to"].as_str()? > limit.as_str()).then_some(())
    })
    .await;
    running.terminate().await;
    delete(&client, "k").await;

    // `script` gives the command a terminal.
    let command = format!(
        "'{}' backup undo '{}' --prefix k --at '{typed}' --endpoints {} --check-after 0s",
        ferrite_program("etcdutl").display(),
        backup.place,
        backup.endpoints
    );
    let pipeline = r#"echo y | script --quiet --return --command "$0" /dev/null"#;
    let asked = run(Path::new("sh"), &["-c", pipeline, &command], WAIT_TIMEOUT);
    let question = asked.stdout.lines().find(|line| line.contains("[y/N]"));
    let question = question.unwrap_or_else(|| panic!("{asked:?}"));
    for part in [
        format!("{} UTC", clock(next)),
        format!("revision {then}: create 1,"),
    ] {
        assert!(question.contains(&part), "{part}: {question}");
    }
    assert_eq!(get(&client, "k").await.as_deref(), Some("v"));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_cluster_is_refused_even_with_the_same_id() {
    let (cluster, client) = one_member().await;
    put(&client, "app/a", "backed up").await;
    let (mut backup, then) = saved(&cluster).await;
    let refuses = |backup: &Backup, evidence: &str| {
        let outcome = undo(backup, then, &["--prefix=app/", "--yes"]);
        assert_eq!(outcome.code(), Some(1), "{outcome:?}");
        assert!(outcome.stderr.contains("another cluster"), "{outcome:?}");
        assert!(outcome.stderr.contains(evidence), "{outcome:?}");
    };

    // The same flags give a new cluster the same ID.
    cluster.member(0).kill9();
    std::fs::remove_dir_all(cluster.member(0).data_dir()).expect("the data is deleted");
    cluster.start_all().await;
    let client = cluster.client(0);
    refuses(&backup, "never reached");
    put(&client, "unselected", "v").await;
    put(&client, "app/b", "newer than the backup").await;
    refuses(&backup, "other keys");

    let (other, client) = one_member().await;
    put(&client, "app/b", "of the other cluster").await;
    backup.endpoints = other.endpoints().join(",");
    refuses(&backup, "its ID");
    assert!(get(&client, "app/b").await.is_some());
    let allowed = undo(
        &backup,
        then,
        &["--prefix=app/", "--yes", "--other-cluster"],
    );
    assert_eq!(
        actions(&allowed),
        [r#"create "app/a""#, r#"delete "app/b""#]
    );
    assert_eq!(get(&client, "app/a").await.as_deref(), Some("backed up"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_value_is_restored_or_reported_and_blocks_no_other_key() {
    let cluster = Cluster::builder().members(1).build();
    let member = cluster.member(0);
    let restart = async |limit: &str| {
        member.start_once_with(&[format!("--max-request-bytes={limit}")]);
        cluster.wait_healthy().await;
        let mut config = Config::new(cluster.endpoints());
        config.max_send_bytes = usize::MAX;
        Client::new(config).expect("a client")
    };
    let client = restart("4000000").await;
    let (large, medium) = ("x".repeat(3_000_000), "y".repeat(60_000));
    for (key, value) in [
        ("k/1", &medium),
        ("k/2", &large),
        ("k/3", &medium),
        ("k/4", &medium),
    ] {
        put(&client, key, value).await;
    }
    let (backup, then) = saved(&cluster).await;
    let deleted = delete(&client, "k/").await;
    compact(&client, deleted).await;
    assert_eq!(
        actions(&undo(&backup, then, &["--prefix=k/", "--yes"])).len(),
        4
    );
    assert!(get(&client, "k/2").await == Some(large));

    // With this limit, the large value does not fit, and neither do two of the others in one transaction.
    delete(&client, "k/").await;
    member.kill9();
    let client = restart("100000").await;
    let outcome = undo(&backup, then, &["--prefix=k/", "--yes"]);
    assert_eq!(outcome.code(), Some(1), "{outcome:?}");
    assert!(outcome.stderr.contains(r#"refused "k/2""#), "{outcome:?}");
    for key in ["k/1", "k/3", "k/4"] {
        assert!(get(&client, key).await.as_ref() == Some(&medium), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_restored_in_creation_order() {
    let (cluster, client) = one_member().await;
    let keys = ["k/z-owner", "k/m-child", "k/a-grandchild"];
    // The owner is the first key to be created, and the last to be changed.
    for key in keys.iter().chain(&keys[..1]) {
        put(&client, key, "v").await;
    }
    let (backup, then) = saved(&cluster).await;
    let deleted = delete(&client, "k/").await;
    assert_eq!(
        actions(&undo(&backup, then, &["--prefix=k/", "--yes"])).len(),
        3
    );

    let request = requests::watch_range("k/", "k0", deleted + 1);
    let requests =
        tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
    let mut stream = client
        .watch()
        .watch(requests)
        .await
        .expect("a watch")
        .into_inner();
    let mut found = Vec::new();
    while found.len() < keys.len() {
        let response = tokio::time::timeout(WAIT_TIMEOUT, stream.message()).await;
        let response = response
            .expect("in time")
            .expect("a response")
            .expect("no end");
        found.extend(
            response
                .events
                .into_iter()
                .filter_map(|event| Some(event.kv?.key)),
        );
    }
    assert_eq!(found, keys);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_deleted_again_fails_the_undo() {
    let (cluster, client) = one_member().await;
    put(&client, "k/kept", "v").await;
    put(&client, "k/orphan", "v").await;
    let (backup, then) = saved(&cluster).await;
    delete(&client, "k/").await;
    let collector = tokio::spawn(async move {
        eventually("the key returns", WAIT_TIMEOUT, async || {
            get(&client, "k/orphan").await
        })
        .await;
        delete(&client, "k/orphan").await;
    });
    let arguments = ["--prefix=k/", "--yes", "--check-after=3s"];
    let outcome = undo(&backup, then, &arguments);
    collector.await.expect("the key is deleted");
    assert_eq!(outcome.code(), Some(1), "{outcome:?}");
    assert!(outcome.stdout.contains("1 key(s) are as at"), "{outcome:?}");
    assert!(outcome.stderr.contains("deleted them again"), "{outcome:?}");
    assert!(outcome.stderr.ends_with(": \"k/orphan\"\n"), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_changes_no_key_that_was_written_after_the_preview() {
    let (_cluster, client) = one_member().await;
    put(&client, "a", "then").await;
    put(&client, "b", "then").await;
    let all = Scope(vec![Selector::Prefix(String::new())]);
    let earlier = undo::present(&client, &all).await.expect("the keys").keys;
    delete(&client, "a").await;
    delete(&client, "b").await;
    let present = undo::present(&client, &all).await.expect("the keys").keys;
    let plan = undo::plan(&client, &earlier, &present, false).await;
    let plan = plan.expect("a plan");
    put(&client, "a", "meanwhile").await;
    let outcome = undo::apply(&client, &plan.steps).await;
    assert_eq!(outcome.done.len(), 1);
    assert_eq!(outcome.conflicts, ["a"]);
    assert_eq!(get(&client, "a").await.as_deref(), Some("meanwhile"));
    assert_eq!(get(&client, "b").await.as_deref(), Some("then"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_in_an_outage_of_the_backup_is_refused_with_the_choices() {
    let (cluster, client) = one_member().await;
    put(&client, "k/a", "old").await;
    let (backup, before) = saved(&cluster).await;
    let good = put(&client, "k/a", "good").await;
    let at = Moment::now().with_zone();
    let bad = put(&client, "k/b", "bad").await;
    let _running = backup.start_until("continuing after").await;
    backup.saved(bad).await;

    let flags = [
        "--prefix=k/",
        "--yes",
        "--at",
        &at,
        "--endpoints",
        &backup.endpoints,
    ];
    let refused = backup.outcome("undo", &flags);
    assert_eq!(refused.code(), Some(1), "{refused:?}");
    let choices = format!("from rev:{before} to rev:{bad}");
    assert!(refused.stderr.contains(&choices), "{refused:?}");
    assert_eq!(
        actions(&undo(&backup, good, &flags[..2])),
        [r#"delete "k/b""#]
    );
    assert_eq!(get(&client, "k/a").await.as_deref(), Some("good"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_without_a_zone_is_refused_unless_the_machine_is_in_utc() {
    let (cluster, client) = one_member().await;
    put(&client, "k", "v").await;
    let (backup, _) = saved(&cluster).await;
    let listed = backup.list().remove(0);
    let at = listed["from"]
        .as_str()
        .expect("a time")
        .trim_end_matches('Z');
    let undo_in = |zone: &str, at: &str| {
        let variables = vec![("TZ".to_owned(), zone.to_owned())];
        let backup = Backup::of(&cluster).at(&backup.place, variables);
        backup.outcome(
            "undo",
            &["--prefix=k", "--at", at, "--endpoints", &backup.endpoints],
        )
    };
    assert_eq!(undo_in("UTC0", at).code(), Some(0));
    for (zone, offset) in [("IST-5:30", "+05:30"), ("EST5", "-05:00")] {
        let refused = undo_in(zone, at);
        assert_eq!(refused.code(), Some(128), "{refused:?}");
        let choices = format!("\"{at} {offset}\" for local time, or \"{at} UTC\"");
        assert!(refused.stderr.contains(&choices), "{refused:?}");
        assert_eq!(undo_in(zone, &format!("{at} UTC")).code(), Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_skipped_key_fails_the_undo() {
    let (cluster, client) = one_member().await;
    put(&client, "k/plain", "v").await;
    grant(&client, 7, 600).await;
    attach(&client, "k/leased", 7).await;
    let (backup, then) = saved(&cluster).await;
    revoke(&client, 7).await;
    delete(&client, "k/").await;
    // The second undo has nothing to put back.
    for _ in 0..2 {
        let outcome = undo(&backup, then, &["--prefix=k/", "--yes"]);
        assert_eq!(outcome.code(), Some(1), "{outcome:?}");
        assert!(
            outcome.stderr.contains("1 key(s) were skipped"),
            "{outcome:?}"
        );
        assert_eq!(get(&client, "k/plain").await.as_deref(), Some("v"));
    }
}
