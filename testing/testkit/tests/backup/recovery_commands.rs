//! The ways back from a mistake: `get`, `diff`, `undo` and `restore`.

use std::collections::BTreeSet;

use ferrite_backup::history::{History, Target};
use ferrite_backup::view::{self, Selection};
use ferrite_backup::{Identities, Storage};
use ferrite_testkit::calls::{get, put};
use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, pb, requests, run};
use serde_json::Value;

use crate::restore_support::noise;
use crate::tool::{Backup, delete, one_member};

#[tokio::test(flavor = "multi_thread")]
async fn undo_restores_a_deleted_prefix_and_keeps_newer_writes() {
    let (cluster, client) = one_member().await;
    put(&client, "app/a", "1").await;
    put(&client, "app/b", "ä \"quoted\"").await;
    let backup = Backup::of(&cluster);
    let run = backup.start().await;
    let before = put(&client, "app/c", "3").await;
    delete(&client, "app/").await;
    put(&client, "app/a", "new").await;
    let last = put(&client, "app/d", "4").await;
    backup.saved(last).await;

    let revision = before.to_string();
    let at = ["--revision", &revision];
    let text = backup.ok("get", &["app/", "--prefix", at[0], at[1]]);
    assert_eq!(text, "app/a\n1\napp/b\nä \"quoted\"\napp/c\n3\n");
    let json = backup.ok("get", &["app/c", at[0], at[1], "-w", "json"]);
    let json: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(json["kvs"][0]["value"], "Mw==");
    assert_eq!(json["kvs"][0]["mod_revision"], before);
    assert_eq!(backup.ok("get", &["app/c"]), "", "it is deleted now");

    let from = format!("rev:{before}");
    let diff = backup.ok("diff", &["--prefix", "app/", "--from", &from]);
    let lines: Vec<&str> = diff.lines().collect();
    assert_eq!(
        lines,
        [
            "~ \"app/a\" \"1\" -> \"new\"",
            "- \"app/b\" \"ä \\\"quoted\\\"\"",
            "- \"app/c\" \"3\"",
            "+ \"app/d\" \"4\"",
        ]
    );

    // Without --yes it only shows the changes.
    let undo = [
        "--prefix",
        "app/",
        at[0],
        at[1],
        "--endpoints",
        &backup.endpoints,
    ];
    let shown = backup.ok("undo", &[&undo[..], &["--show-values"]].concat());
    assert!(shown.contains("create \"app/c\" \"3\""), "{shown}");
    assert_eq!(get(&client, "app/c").await, None);
    backup.ok("undo", &[&undo[..], &["--yes"]].concat());
    assert_eq!(get(&client, "app/a").await.as_deref(), Some("1"));
    assert_eq!(get(&client, "app/b").await.as_deref(), Some("ä \"quoted\""));
    assert_eq!(get(&client, "app/d").await, None);
    let again = backup.ok("undo", &[&undo[..], &["--yes"]].concat());
    assert!(again.contains("nothing to put back"), "{again}");
    assert_eq!(run.terminate().await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn history_has_compacted_changes_and_undo_takes_a_context() {
    let (cluster, client) = one_member().await;
    put(&client, "app/a", "1").await;
    put(&client, "app/b", "2").await;
    let backup = Backup::of(&cluster);
    let _run = backup.start().await;
    let before = put(&client, "app/c", "3").await;
    delete(&client, "app/").await;
    put(&client, "app/a", "new").await;
    let revision = put(&client, "app/d", "4").await;
    backup.saved(revision).await;
    let request = pb::CompactionRequest {
        revision,
        physical: true,
    };
    client.kv().compact(request).await.expect("a compaction");

    let history = backup.ok("history", &["app/a", "--diff"]);
    let lines: Vec<&str> = history.lines().collect();
    let ends = [
        " UTC  delete  app/a",
        "  - 1",
        " UTC  create  app/a",
        "  + new",
    ];
    assert!(
        lines.len() == 4
            && lines
                .iter()
                .zip(ends)
                .all(|(line, end)| line.ends_with(end)),
        "{history}"
    );
    let all = backup.ok("history", &["app/", "--prefix", "-w", "json"]);
    let first: Value = serde_json::from_str(all.lines().next().expect("a line")).expect("JSON");
    assert_eq!(
        (all.lines().count(), &first["revision"]),
        (6, &before.into()),
        "{all}"
    );

    let config = backup.scratch("config");
    let variable = format!("XDG_CONFIG_HOME={config}");
    let etcdctl = ferrite_testkit::ferrite_program("etcdctl")
        .display()
        .to_string();
    let add = [
        &variable[..],
        &etcdctl,
        "context",
        "add",
        "prod",
        "--endpoints",
        &backup.endpoints,
    ];
    assert_eq!(
        ferrite_testkit::run("/usr/bin/env".as_ref(), &add, WAIT_TIMEOUT).code(),
        Some(0)
    );
    let named =
        Backup::of(&cluster).at(&backup.place, vec![("XDG_CONFIG_HOME".to_owned(), config)]);
    let unchanged = named.ok("undo", &["--prefix=app/", "--at=now", "--context=prod"]);
    assert!(unchanged.contains("nothing to put back"), "{unchanged}");
}

/// While `backup run` saves changes, it replaces small files by a larger one.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_replaced_during_a_read_is_found_again() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let _run = backup.start().await;
    let then = put(&client, "a", "then").await;
    backup.saved(then).await;
    let place = backup.folder().to_str().expect("UTF-8");
    let storage = Storage::open(place).expect("a folder");
    let opened = History::open(storage, None, Identities::default()).await;
    let mut history = opened.expect("a backup");
    let listed = backup.files("changes-");
    for n in 0..3 {
        put(&client, "a", &noise(n, 1 << 20)).await;
    }
    eventually("the file is replaced", WAIT_TIMEOUT, async || {
        (!listed.last()?.exists()).then_some(())
    })
    .await;
    let chosen = history.choose(Target::Revision(then)).await;
    let (chosen, key) = (chosen.expect("the revision"), Selection::Key("a".into()));
    let keys = view::keys_at(&mut history, &chosen, &key).await;
    let keys = keys.expect("the keys");
    assert_eq!(keys.values().next().expect("a key").value, "then");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_and_ferrite_start_on_a_restored_directory() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let run_process = backup.start().await;
    // A watch does not deliver roles and the time to live of leases.
    let role = pb::AuthRoleAddRequest {
        name: "reader".to_owned(),
    };
    client.auth().role_add(role).await.expect("a role");
    run_process.logs("saved the users").await;
    calls::grant(&client, 7, 600).await;
    let request = requests::leased_put("leased", "", 7);
    client.kv().put(request).await.expect("a put");
    let before = put(&client, "k", "then").await;
    let last = put(&client, "k", "later").await;
    backup.saved(last).await;
    run_process.terminate().await;

    let kinds = [ServerKind::Ferrite, ServerKind::Etcd];
    for kind in kinds {
        let restored = Cluster::builder().kinds(&[kind]).build();
        let member = restored.member(0);
        let data_dir = member.data_dir().display().to_string();
        let revision = before.to_string();
        let initial = format!("{}={}", member.name(), member.peer_url());
        backup.ok(
            "restore",
            &[
                "--revision",
                &revision,
                "--data-dir",
                &data_dir,
                "--name",
                member.name(),
                "--initial-cluster",
                &initial,
                "--initial-advertise-peer-urls",
                member.peer_url(),
            ],
        );
        restored.start_all().await;
        let client = restored.client(0);
        assert_eq!(get(&client, "k").await.as_deref(), Some("then"), "{kind:?}");
        let roles = client.auth().role_list(pb::AuthRoleListRequest {}).await;
        let roles = roles.expect("the roles").into_inner().roles;
        assert_eq!(roles, ["reader"], "{kind:?}");
        let lease = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        let lease = client.lease().lease_time_to_live(lease).await;
        let lease = lease.expect("the lease").into_inner();
        assert_eq!((lease.granted_ttl, lease.keys.len()), (600, 1), "{kind:?}");
        let next = put(&client, "k", "again").await;
        assert!(next > 1_000_000_000, "revisions are raised: {next}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_is_compared_with_the_cluster() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    for n in 0..50 {
        put(&client, &format!("k{}", n % 7), "v").await;
    }
    let last = delete(&client, "k3").await;
    calls::compact(&client, last - 10).await;
    backup.saved(last).await;
    let text = backup.ok("verify", &["--endpoints", &backup.endpoints]);
    assert!(text.contains("equal to the cluster"), "{text}");
    running.terminate().await;

    // Every changed byte is found.
    let changes = backup.files("changes-").pop().expect("a file with changes");
    let mut bytes = std::fs::read(&changes).expect("its content");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&changes, bytes).expect("a changed file");
    let outcome = backup.outcome("verify", &["--endpoints", &backup.endpoints]);
    assert_eq!(outcome.code(), Some(1), "{outcome:?}");
    assert!(
        outcome.stderr.contains("its content was changed"),
        "{outcome:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_is_readable_only_with_its_key() {
    // A key pair for tests only.
    const PUBLIC: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";
    const SECRET: &str = "# made for a test\r\nAGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX\r\n";
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster).with(&["--encrypt-to", PUBLIC]);
    let _running = backup.start().await;
    let last = put(&client, "secret-key", "secret-value").await;
    backup.saved(last).await;
    for file in backup.files("") {
        let content = std::fs::read(&file).expect("its content");
        let is_encrypted = content.starts_with(b"age-encryption.org/v1\n");
        assert!(
            is_encrypted || file.ends_with("series.json"),
            "{}",
            file.display()
        );
    }
    let refused = backup.outcome("get", &["secret-key"]);
    assert!(refused.stderr.contains("--identity"), "{refused:?}");
    let key = backup.scratch("key.txt");
    std::fs::write(&key, SECRET).expect("a file");
    let read = backup.ok(
        "get",
        &["secret-key", "--identity", &key, "--print-value-only"],
    );
    assert_eq!(read, "secret-value\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_health_say_how_old_the_backup_is() {
    let (cluster, client) = one_member().await;
    let port = ferrite_testkit::Ports::take_until_exit();
    let address = format!("127.0.0.1:{port}");
    let backup = Backup::of(&cluster).with(&["--listen-metrics", &address]);
    let _running = backup.start().await;
    let last = put(&client, "k", "v").await;
    backup.saved(last).await;
    let ask = |path: &str| {
        let url = format!("http://{address}{path}");
        run(std::path::Path::new("curl"), &["-si", &url], WAIT_TIMEOUT).stdout
    };
    let page = eventually("the revision is in the metrics", WAIT_TIMEOUT, async || {
        let page = ask("/metrics");
        let saved = format!("ferrite_backup_saved_revision {last}\n");
        page.contains(&saved).then_some(page)
    })
    .await;
    let value = |name: &str| {
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map(|value| value.parse::<f64>().expect("a number"))
    };
    let age = value("ferrite_backup_age_seconds").expect("the age");
    assert!(age < 30.0, "{age}");
    assert!(ask("/health").starts_with("HTTP/1.1 200 OK"));
    // The alert rule, the panels and the manual name metrics that exist.
    for (text, least) in [
        (include_str!("../../../../docs/prometheus/alerts.yml"), 4),
        (include_str!("../../../../docs/grafana/ferrite.json"), 3),
        (include_str!("../../../../docs/run/backup.md"), 7),
    ] {
        let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
        let names: BTreeSet<&str> = words
            .filter(|word| word.starts_with("ferrite_backup_"))
            .collect();
        assert!(names.len() >= least, "{names:?}");
        for name in names {
            assert!(value(name).is_some(), "{name} is not on the page");
        }
    }
}
