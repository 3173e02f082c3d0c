//! What fills the database and who loads it: `du`, `top` and the log line of a NOSPACE alarm.

use std::time::Duration;

use ferrite_client::ferritepb::{LoadRequest, LoadResponse, UsageRequest};
use ferrite_client::{Code, prefix_end};
use ferrite_testkit::ServerKind::{Etcd, Ferrite};
use ferrite_testkit::{
    CertParams, Client, Cluster, Outcome, Pki, WAIT_TIMEOUT, calls, eventually, pb, requests,
    run_ferrite, wait_until,
};

use serde_json::{Value, json};

use crate::security::auth::{CHEAP, add_user, switch_on, token, with_token};
use crate::{beside_others, get, put};

fn ctl(cluster: &Cluster, member: usize, arguments: &[&str]) -> Outcome {
    let connection = [
        "--command-timeout=30s",
        "--endpoints",
        cluster.member(member).endpoint(),
    ];
    run_ferrite("etcdctl", &[&connection, arguments].concat())
}

#[track_caller]
fn parsed(outcome: &Outcome) -> Value {
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
    serde_json::from_str(&outcome.stdout).expect("JSON")
}

/// Runs `top` until it satisfies a condition: on a busy machine a member may miss its time limit.
async fn top(cluster: &Cluster, more: &[&str], holds: impl Fn(&str) -> bool) -> String {
    eventually("the output of top", WAIT_TIMEOUT, async || {
        let outcome = ctl(
            cluster,
            0,
            &[&["top", "--once", "--interval=100ms"], more].concat(),
        );
        eprintln!("{}", outcome.text());
        holds(&outcome.stdout).then_some(outcome.stdout)
    })
    .await
}

async fn load(client: &Client) -> LoadResponse {
    let response = client.insight().load(LoadRequest::default()).await;
    response.expect("the load").into_inner()
}

/// Writes 1,500 small keys, which span slices of the index and pages of a range, and some with history.
async fn fill(client: &Client) {
    for batch in 0..15 {
        let put = |number| requests::put_op(format!("/app/small/{batch}/{number}"), "");
        let txn = requests::txn_of_ops((0..100).map(put).collect());
        calls::txn(client, txn).await;
    }
    put(client, "/app/large/one", &"x".repeat(300_000)).await;
    put(client, "/app/large/one", &"x".repeat(100_000)).await;
    put(client, "/app/deleted/one", &"x".repeat(200_000)).await;
    put(client, "/apq/\x1b[2J\n/x", "").await;
    let delete = requests::delete("/app/deleted/one");
    client.kv().delete_range(delete).await.expect("a delete");
}

#[tokio::test(flavor = "multi_thread")]
async fn du_agrees_between_the_index_a_snapshot_and_a_data_directory() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    fill(&client).await;
    assert_eq!(
        ctl(&cluster, 0, &["du", "/app", "--limit=2", "--largest=1"]).stdout,
        "KEYS    LIVE  HISTORY  PREFIX\n   \
            1  100 kB   300 kB  /app/large/\n   \
            0     0 B   200 kB  /app/deleted/\n\
         1500   35 kB      0 B  (1 more)\n\
         1501  135 kB   500 kB  (total)\n\
         \n\
         KEYS    LIVE  HISTORY  LARGEST KEY\n   \
            1  100 kB   300 kB  /app/large/one\n"
    );
    for format in ["simple", "table", "fields"] {
        let text = ctl(&cluster, 0, &["du", "--depth=2", "-w", format]).stdout;
        assert!(
            text.contains(r#""/apq/\x1b[2J\n/""#) && !text.contains('\x1b'),
            "{text}"
        );
    }
    let encoded = ctl(&cluster, 0, &["du", "/none/", "-w", "protobuf"]).stdout;
    assert!(encoded.contains("/none/"), "{encoded}");
    let by_letter = parsed(&ctl(&cluster, 0, &["du", "--separator=pp", "-w", "json"]));
    assert_eq!(by_letter["entries"][0]["name"], "/app");
    for flag in ["--depth=0", "--limit=10001", "--separator="] {
        assert_eq!(ctl(&cluster, 0, &["du", flag]).code(), Some(128), "{flag}");
    }
    let request = UsageRequest {
        limit: u32::MAX,
        ..Default::default()
    };
    let refused = client.insight().usage(request).await.expect_err("too many");
    assert_eq!(refused.code(), Code::InvalidArgument);

    let flags = ["--depth=3", "--largest=3", "-w", "json"];
    let du = || parsed(&ctl(&cluster, 0, &[&["du"][..], &flags].concat()));
    let du_of = |path: &std::path::Path| {
        let arguments = [&["du", path.to_str().expect("text")][..], &flags].concat();
        parsed(&run_ferrite("etcdutl", &arguments))
    };
    let snapshot = cluster.scratch().join("snapshot.db");
    ctl(
        &cluster,
        0,
        &["snapshot", "save", snapshot.to_str().expect("text")],
    );
    assert_eq!(du_of(&snapshot), du());

    calls::compact(&client, put(&client, "last", "").await).await;
    let compacted = du();
    assert_eq!(compacted["total"]["historyBytes"], 0);
    cluster.member(0).terminate().await;
    assert_eq!(du_of(cluster.member(0).data_dir()), compacted);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn with_a_member_of_etcd_the_tools_say_what_is_missing() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().kinds(&[Ferrite, Etcd]).start().await;
    fill(&cluster.client(0)).await;
    let paged = ctl(&cluster, 1, &["du", "-w", "json", "--depth=2"]);
    assert!(
        paged.stderr.contains("history is not available"),
        "{}",
        paged.text()
    );
    assert!(!paged.stdout.contains("history"), "{}", paged.stdout);
    let indexed = parsed(&ctl(&cluster, 0, &["du", "-w", "json", "--depth=2"]));
    let live = |report: &Value| {
        let entries = report["entries"].as_array().expect("entries").iter();
        let entries = entries.filter(|entry| entry["keys"] != 0);
        entries
            .map(|it| json!([it["name"], it["keys"], it["liveBytes"]]))
            .collect::<Vec<_>>()
    };
    assert_eq!(live(&parsed(&paged)), live(&indexed));
    assert_eq!(live(&indexed).len(), 3);

    let info = format!(
        "Info: who loads {} is not available: etcd",
        cluster.member(1).name()
    );
    top(&cluster, &[], |text| {
        text.contains(&info) && text.contains("\n/app/large/ ")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_names_the_three_largest_prefixes() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .extra_args(&["--quota-backend-bytes=1400000"])
        .start()
        .await;
    let client = cluster.client(0);
    for (key, kilobytes) in [
        ("pods/a", 40),
        ("events/a", 100),
        ("events/a", 1),
        ("nodes/a", 20),
        ("roles/a", 1),
        ("leases/a", 19),
        ("secrets/a", 19),
    ] {
        put(
            &client,
            &format!("/registry/{key}"),
            &"x".repeat(kilobytes * 1000),
        )
        .await;
    }
    let too_large = requests::put("k", vec![0; 1_400_000]);
    client.kv().put(too_large).await.expect_err("no space");
    let expected = r#""largest-prefixes":"\"/registry/events/\": 1 keys, 1.0 kB live, 100 kB history; \"/registry/pods/\": 1 keys, 40 kB live, 0 B history; \"/registry/nodes/\": 1 keys, 20 kB live, 0 B history""#;
    cluster.member(0).await_log(expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn top_shows_the_load_of_all_members_over_tls() {
    // `top` gives each member half a second for its metrics.
    let _turn = crate::measuring().await;
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::new(dir.path(), "ca");
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    let own = pki.issue("client", &CertParams::common_name("billing"));
    let ca = pki.ca();
    let flags = [
        "--cert-file",
        &server.cert,
        "--key-file",
        &server.key,
        "--trusted-ca-file",
        &ca,
        "--client-cert-auth",
    ];
    let cluster = Cluster::builder()
        .members(2)
        .encrypted_clients(pki.client(Some(&own)));
    let cluster = cluster.extra_args(&flags).start().await;
    for (member, requests) in [(0, 3), (1, 5)] {
        let client = cluster.client(member);
        for _ in 0..requests {
            put(&client, "/app/hot/key", &"x".repeat(200_000)).await;
        }
    }
    let tls = ["--cacert", &ca, "--cert", &own.cert, "--key", &own.key];
    let is_complete = |text: &str| {
        text.contains("\"answers\":true")
            && !text.contains("\"answers\":false")
            && !text.contains("\"memoryBytes\":null")
            && !text.contains("\"requestsPerSecond\":null")
            && !text.contains("not available")
    };
    let json = top(
        &cluster,
        &[&tls[..], &["-w", "json", "--window=hour"]].concat(),
        is_complete,
    )
    .await;
    let load = &serde_json::from_str::<Value>(&json).expect("JSON")["load"];
    let brief = |row: &Value, names: &[&str]| {
        names
            .iter()
            .map(|name| row[name].clone())
            .collect::<Value>()
    };
    assert_eq!(
        brief(&load["keys"][0], &["name", "requests", "errors"]),
        json!(["/app/hot/key", 8, 0])
    );
    assert_eq!(
        brief(&load["prefixes"][0], &["name", "bytesIn"]),
        json!(["/app/hot/", 8 * 200_018])
    );
    for (row, member, requests) in [(0, 1, 5), (1, 0, 3)] {
        let expected = json!([
            "billing",
            "/app/hot/",
            cluster.member(member).name(),
            requests
        ]);
        assert_eq!(
            brief(
                &load["clients"][row],
                &["user", "prefix", "member", "requests"]
            ),
            expected
        );
    }
    top(&cluster, &[&tls[..], &["--window=hour"]].concat(), |text| {
        let first = text
            .lines()
            .skip_while(|line| !line.starts_with("CLIENT "))
            .nth(1);
        first.is_some_and(|line| {
            line.starts_with("127.0.0.1:") && line.contains(" billing  /app/hot/ ")
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_write_shows_where_it_waited() {
    const SYNC: Duration = Duration::from_millis(300);
    let _turn = beside_others().await;
    let cluster = Cluster::builder().sync_time(Duration::ZERO).start().await;
    let client = cluster.client(0);
    cluster.member(0).set_sync_time(SYNC);
    put(&client, "slow", "value").await;
    cluster.member(0).set_sync_time(Duration::ZERO);
    let future = requests::get_at("failing", 1000);
    client
        .kv()
        .range(future)
        .await
        .expect_err("a future revision");
    let load = load(&client).await;
    let slow = load
        .slowest
        .iter()
        .find(|it| it.key == "slow")
        .expect("the put");
    let stages: Vec<_> = slow.stages.iter().map(|stage| &stage.name[..]).collect();
    assert_eq!(
        (&slow.method[..], &stages[..]),
        ("Put", &["receive", "commit", "apply", "respond"][..])
    );
    assert!(
        u128::from(slow.stages[1].micros) >= SYNC.as_micros(),
        "{slow:?}"
    );
    let sum: u64 = slow.stages.iter().map(|stage| stage.micros).sum();
    assert!(sum.abs_diff(slow.micros) <= 4, "{slow:?}");
    let failing = load.keys.iter().find(|row| row.name == "failing");
    assert_eq!(
        failing.and_then(|row| row.load).map(|load| load.errors),
        Some(1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_does_not_read_is_shown_with_its_lag() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let (client, watching) = (cluster.client(0), cluster.client(0));
    let create = pb::WatchCreateRequest {
        key: "/app/w/".into(),
        range_end: prefix_end(b"/app/w/"),
        ..Default::default()
    };
    let request = requests::create_watch(create);
    let mut stream = watching
        .watch()
        .watch(tokio_stream::once(request))
        .await
        .expect("a stream")
        .into_inner();
    stream.message().await.expect("created");
    let watched = async || {
        let load = load(&client).await;
        let row = load.prefixes.iter().find(|row| row.name == "/app/w/");
        let of_prefix = row.and_then(|row| row.load).expect("the prefix");
        let mut of_clients = load.clients.iter().filter_map(|row| row.load);
        let of_client = of_clients
            .find(|load| load.watchers > 0)
            .unwrap_or_default();
        assert_eq!(
            (of_client.watchers, of_client.watcher_lag),
            (of_prefix.watchers, of_prefix.watcher_lag)
        );
        of_prefix
    };
    let idle = watched().await;
    assert_eq!((idle.watchers, idle.watcher_lag), (1, 0));
    // Write until the buffers of the connection are full.
    let mut written = 0;
    while watched().await.watcher_lag < 5 {
        put(&client, "/app/w/key", &"x".repeat(1 << 20)).await;
        written += 1;
        assert!(written < 100);
    }
    let mut received = 0;
    while received < written {
        received += stream
            .message()
            .await
            .expect("no error")
            .expect("events")
            .events
            .len();
    }
    let served = watched().await;
    assert!(
        served.watcher_lag == 0 && served.bytes_out >= (written as u64) << 20,
        "{served:?}"
    );
    drop(stream);
    wait_until("no watcher", async || watched().await.watchers == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn history_counts_for_the_watcher_that_reads_it() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    put(&client, "/old/key", "").await;
    let requests = [("/old/key", 1), ("/new/key", 0)].map(|(key, start_revision)| {
        let create = pb::WatchCreateRequest {
            key: key.into(),
            start_revision,
            ..Default::default()
        };
        requests::create_watch(create)
    });
    let watching = cluster
        .client(0)
        .watch()
        .watch(tokio_stream::iter(requests))
        .await;
    let mut stream = watching.expect("a stream").into_inner();
    for _ in 0..3 {
        stream.message().await.expect("two watchers and an event");
    }
    let load = load(&client).await;
    assert_eq!(load.clients[0].prefix, "/old/");
    let reads = load.prefixes[0].load.map(|load| load.history_reads);
    assert_eq!(
        (&load.prefixes[0].name[..], reads),
        (&b"/old/"[..], Some(1))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_authentication_only_root_sees_keys() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().extra_args(&[CHEAP]).start().await;
    let anonymous = cluster.client(0);
    put(&anonymous, "/hidden/key", "").await;
    add_user(&anonymous, "app", "password")
        .await
        .expect("a user");
    switch_on(&anonymous).await;
    let app = with_token(
        &cluster,
        0,
        &token(&anonymous, "app", "password").await.expect("a token"),
    );
    for (client, code) in [
        (&anonymous, Code::InvalidArgument),
        (&app, Code::PermissionDenied),
    ] {
        let usage = client.insight().usage(UsageRequest::default()).await;
        let load = client.insight().load(LoadRequest::default()).await;
        assert_eq!(
            [usage.err(), load.err()].map(|status| status.map(|it| it.code())),
            [Some(code); 2]
        );
    }
    let refused = ctl(&cluster, 0, &["--user=app:password", "du"]);
    assert!(
        refused
            .stderr
            .contains("Name a prefix that this user may read"),
        "{}",
        refused.text()
    );
    let is_partial =
        |text: &str| text.contains("it needs the role root") && text.contains("1 of 1 members");
    assert!(
        !top(&cluster, &["--user=app:password"], is_partial)
            .await
            .contains("hidden")
    );

    let root = with_token(
        &cluster,
        0,
        &token(&anonymous, "root", "rootpw").await.expect("a token"),
    );
    get(&root, "/hidden/key").await;
    let users: Vec<_> = load(&root)
        .await
        .clients
        .into_iter()
        .filter_map(|row| row.client)
        .map(|it| it.user)
        .collect();
    assert!(
        users.contains(&"app".to_owned()) && users.contains(&"root".to_owned()),
        "{users:?}"
    );
    assert!(
        ctl(&cluster, 0, &["--user=root:rootpw", "du"])
            .stdout
            .contains("/hidden/")
    );
}
