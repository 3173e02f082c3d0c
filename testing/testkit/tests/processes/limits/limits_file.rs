//! `--limits-file`: rates, stored bytes, and reloads.

use std::time::{Duration, Instant};

use ferrite_proto::v3electionpb::CampaignRequest;
use ferrite_proto::v3lockpb::LockRequest;
use ferrite_testkit::calls::{client_with_timeout, grant};
use ferrite_testkit::{Client, Cluster, WAIT_TIMEOUT, calls, eventually, pb, requests, wait_until};
use pb::request_op::Request as Op;
use tempfile::NamedTempFile;
use tokio::task::{JoinHandle, JoinSet};
use tonic::{Code, Status};

use crate::limits::fairness::{patient, sample};
use crate::{beside_others, get, put};

const STORED: &str = "ferrite_limit_stored_bytes{prefix=\"/events/\"}";

async fn limited(members: usize, rules: &str) -> (Cluster, NamedTempFile) {
    let file = NamedTempFile::new().expect("a file");
    std::fs::write(&file, format!("rules: [{rules}]")).expect("written");
    let flag = format!("--limits-file={}", file.path().display());
    let builder = Cluster::builder().members(members).extra_args(&[&flag]);
    let builder = builder.snapshot_count(10).catchup_entries(1);
    (builder.start().await, file)
}

fn reload(cluster: &Cluster, file: &NamedTempFile, text: &str) {
    std::fs::write(file, text).expect("written");
    cluster.member(0).signal(libc::SIGHUP);
}

async fn reaches(cluster: &Cluster, index: usize, name: &str, wanted: f64) {
    wait_until(name, async || sample(cluster, index, name).await == wanted).await;
}

fn put_of(key: &str, bytes: usize) -> pb::PutRequest {
    requests::put(key, vec![b'v'; bytes])
}

fn write(client: &Client, key: &str, bytes: usize) -> JoinHandle<Result<(), Status>> {
    let (mut kv, request) = (client.kv(), put_of(key, bytes));
    tokio::spawn(async move { kv.put(request).await.map(drop) })
}

async fn written(client: &Client, key: &str, bytes: usize) -> Result<(), Status> {
    write(client, key, bytes).await.expect("no panic")
}

fn txn_of(success: Op, failure: Op) -> pb::TxnRequest {
    let [success, failure] = [success, failure].map(|op| vec![requests::op(op)]);
    pb::TxnRequest {
        success,
        failure,
        ..Default::default()
    }
}

/// Deletes a key as Kubernetes does.
async fn delete(client: &Client, key: &'static str) {
    let delete = Op::RequestDeleteRange(requests::delete(key));
    let read = Op::RequestRange(requests::get(key));
    let deleted = client.kv().txn(txn_of(delete, read)).await;
    deleted.expect("deletes always pass");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_prefix_refuses_only_what_would_grow_it() {
    let _turn = beside_others().await;
    let (cluster, _file) = limited(1, "{name: ev, prefix: /events/, stored-bytes: 10kB}").await;
    let client = patient(&cluster, 0);
    written(&client, "/events/first", 3_000)
        .await
        .expect("room");
    let racing: Vec<_> = (0..20)
        .map(|n| write(&client, &format!("/events/{n}"), 3_000))
        .collect();
    let mut passed = 0;
    for write in racing {
        passed += usize::from(write.await.expect("no panic").is_ok());
    }
    assert!((1..=2).contains(&passed), "{passed} passed");
    let room = 10_000.0 - sample(&cluster, 0, STORED).await;
    written(&client, "/events/rest", room as usize - 30)
        .await
        .expect("room");

    let refused = written(&client, "/events/new", 100)
        .await
        .expect_err("full");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(
        refused.message().contains("limit \"ev\" exceeded"),
        "{refused}"
    );
    written(&client, "/events/first", 3_100)
        .await
        .expect_err("it grows");
    let outside = || Op::RequestPut(put_of("/pods/a", 50_000));
    let nested = txn_of(outside(), Op::RequestPut(put_of("/events/new", 100)));
    let nested = txn_of(Op::RequestTxn(nested), outside());
    let refused = client
        .kv()
        .txn(nested)
        .await
        .expect_err("a branch grows it");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let refusals = "ferrite_limit_refusals_total{mode=\"enforce\",rule=\"ev\"}";
    assert_eq!(sample(&cluster, 0, refusals).await, (23 - passed) as f64);

    written(&client, "/events/first", 3_000)
        .await
        .expect("the same size");
    written(&client, "/events0", 50_000)
        .await
        .expect("another prefix");
    delete(&client, "/events/first").await;
    written(&client, "/events/new", 2_900)
        .await
        .expect("room again");
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_bytes_are_equal_after_writes_a_received_database_and_a_restart() {
    let _turn = beside_others().await;
    let (cluster, _file) = limited(3, "{name: ev, prefix: /events/, stored-bytes: 1GiB}").await;
    cluster.move_leader(0).await;
    cluster.member(2).kill9();
    let client = patient(&cluster, 0);
    // More keys than one slice of the count.
    for round in 0..30 {
        let puts = (0..100).map(|n| put_of(&format!("/events/{}/{n}", round % 25), round));
        let puts = puts.map(|put| requests::op(Op::RequestPut(put)));
        let txn = requests::txn_of_ops(puts.collect());
        client.kv().txn(txn).await.expect("room");
    }
    delete(&client, "/events/7/7").await;
    put(&client, "/events0", "outside").await;
    let all = requests::range("/events/", "/events0");
    let pairs = calls::range(&client, all).await.kvs;
    let wanted = pairs.iter().map(prost::Message::encoded_len).sum::<usize>() as f64;
    cluster.member(1).kill9();
    for index in [1, 2] {
        cluster.member(index).start();
    }
    cluster.wait_healthy().await;
    for index in 0..3 {
        reaches(&cluster, index, STORED, wanted).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limits_delay_callers() {
    let _turn = beside_others().await;
    let rules = "{name: calls, prefix: /a/, requests-per-second: 20}, \
        {name: bytes, prefix: /b/, bytes-per-second: 20kB}";
    let (cluster, _file) = limited(1, rules).await;
    for (key, reads) in [("/a/k", false), ("/a/k", true), ("/b/k", false)] {
        let started = Instant::now();
        let calls = (0..40).map(|_| {
            let client = patient(&cluster, 0);
            async move {
                match reads {
                    true => drop(get(&client, key).await),
                    false => written(&client, key, 996).await.expect("it waits"),
                }
            }
        });
        calls.collect::<JoinSet<()>>().join_all().await;
        assert!(started.elapsed() > Duration::from_millis(990), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_file_keeps_the_rules_and_a_reload_releases_waiting_callers() {
    let _turn = beside_others().await;
    let (cluster, file) = limited(1, "{name: slow, prefix: /a/, requests-per-second: 0.001}").await;
    let (client, member) = (patient(&cluster, 0), cluster.member(0));
    put(&client, "/a/1", "v").await;
    reload(&cluster, &file, "rules:\n  - name: slow\n    prefx: /a/\n");
    member.await_log("line 3: ").await;
    assert_eq!(sample(&cluster, 0, "ferrite_limits_file_valid").await, 0.0);
    let waiting = write(&client, "/a/2", 1);
    let waits = "ferrite_limit_waits_total{mode=\"enforce\",rule=\"slow\"}";
    reaches(&cluster, 0, waits, 1.0).await;
    put(&client, "/other", "v").await;
    delete(&client, "/a/1").await;
    assert!(!waiting.is_finished());

    let watching = "rules: [{name: watch, prefix: /a/, requests-per-second: 0.001, \
        stored-bytes: 0, log-only: true}]";
    reload(&cluster, &file, watching);
    waiting.await.expect("no panic").expect("released");
    put(&client, "/a/3", "v").await;
    for (family, count) in [("waits", 1.0), ("refusals", 2.0)] {
        let name = format!("ferrite_limit_{family}_total{{mode=\"log-only\",rule=\"watch\"}}");
        assert_eq!(sample(&cluster, 0, &name).await, count, "{name}");
    }
    member.await_log("\"mode\":\"log-only\"").await;
    reaches(&cluster, 0, "ferrite_limits_file_valid", 1.0).await;

    std::fs::write(&file, "rules:\n  - name: slow\n").expect("written");
    member.kill9();
    member.start();
    assert!(!member.exit(WAIT_TIMEOUT).await.success());
    assert!(member.logs("line 2: the rule"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_for_a_user_spares_others_and_refused_callers_use_no_rate() {
    let _turn = beside_others().await;
    let rules = "{name: batch, user: 007, requests-per-second: 0.001}, \
        {name: once, prefix: /once/, requests-per-second: 0.001}";
    let (cluster, _file) = limited(1, rules).await;
    let mut auth = patient(&cluster, 0).auth();
    for name in ["root", "007"] {
        let user = requests::add_user(name, "secret");
        auth.user_add(user).await.expect("a user");
        let (user, role) = (name.into(), "root".into());
        let grant = pb::AuthUserGrantRoleRequest { user, role };
        auth.user_grant_role(grant).await.expect("a role");
    }
    let enabled = auth.auth_enable(pb::AuthEnableRequest {}).await;
    enabled.expect("authentication");
    let [root, batch, anonymous] = [0; 3].map(|index| patient(&cluster, index));
    root.login("root", "secret").await.expect("a token");
    batch.login("007", "secret").await.expect("a token");
    written(&anonymous, "/once/k", 1)
        .await
        .expect_err("no user");
    put(&root, "/once/k", "v").await;
    put(&batch, "k", "v").await;
    let waiting = write(&batch, "k", 1);
    let waits = "ferrite_limit_waits_total{mode=\"enforce\",rule=\"batch\"}";
    reaches(&cluster, 0, waits, 1.0).await;
    put(&root, "k", "v").await;
    assert!(!waiting.is_finished());
}

fn waits(rule: &str) -> String {
    format!("ferrite_limit_waits_total{{mode=\"enforce\",rule=\"{rule}\"}}")
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_do_not_wait_behind_puts_that_wait_for_bytes() {
    let _turn = beside_others().await;
    let rules = "{name: a, prefix: /a/, bytes-per-second: 1}, \
        {name: b, prefix: /b/, bytes-per-second: 1, requests-per-second: 1000}";
    let (cluster, _file) = limited(1, rules).await;
    let client = patient(&cluster, 0);
    for (rule, key) in [("a", "/a/k"), ("b", "/b/k")] {
        written(&client, key, 1_000).await.expect("the burst");
        let waiting = write(&client, key, 1_000);
        reaches(&cluster, 0, &waits(rule), 1.0).await;
        assert!(get(&client, key).await.is_some());
        assert!(!waiting.is_finished());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_counts_by_what_it_does_in_any_form() {
    let _turn = beside_others().await;
    let (cluster, file) = limited(1, "").await;
    let client = patient(&cluster, 0);
    written(&client, "/b/k", 500_000).await.expect("no rule");
    let rules = "rules: [{name: r, prefix: /r/, requests-per-second: 0.001}, \
        {name: b, prefix: /b/, bytes-per-second: 1kB}]";
    reload(&cluster, &file, rules);
    let member = cluster.member(0);
    member.await_log("\"rules\":2").await;
    let keep = pb::PutRequest {
        ignore_value: true,
        ..put_of("/b/k", 0)
    };
    client.kv().put(keep.clone()).await.expect("the burst");
    get(&client, "/r/k").await;

    let nested = |op: Op| Op::RequestTxn(txn_of(op.clone(), op));
    let read = Op::RequestRange(requests::range("/r/", "/r0"));
    let remove = Op::RequestDeleteRange(requests::delete("other"));
    let compare = Op::RequestTxn(pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "/r/k".into(),
            ..Default::default()
        }],
        ..Default::default()
    });
    for (rule, count, success, failure) in [
        ("b", 1.0, nested(Op::RequestPut(keep)), remove.clone()),
        ("r", 1.0, nested(read.clone()), nested(read.clone())),
        ("r", 2.0, read, remove),
        ("r", 3.0, compare.clone(), compare),
    ] {
        let mut kv = client.kv();
        tokio::spawn(async move { kv.txn(txn_of(success, failure)).await });
        reaches(&cluster, 0, &waits(rule), count).await;
    }
    delete(&client, "/r/k").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_lease_counts_for_stored_bytes() {
    let _turn = beside_others().await;
    let (cluster, _file) = limited(1, "{name: ev, prefix: /events/, stored-bytes: 1000}").await;
    let (mut kv, lease) = (patient(&cluster, 0).kv(), i64::MAX);
    grant(&patient(&cluster, 0), lease, 600).await;
    let first = pb::PutRequest {
        lease,
        ..put_of("/events/k", 960)
    };
    kv.put(first).await.expect("room");
    let keeping = |bytes| pb::PutRequest {
        ignore_lease: true,
        ..put_of("/events/k", bytes)
    };
    let mut bytes = 960;
    while bytes < 1_000 && kv.put(keeping(bytes + 1)).await.is_ok() {
        bytes += 1;
    }
    assert_eq!(sample(&cluster, 0, STORED).await, 1_000.0);
    kv.put(keeping(bytes)).await.expect("the same size");
}

/// Calls `Lock` or `Campaign` for the name `/l`.
async fn contend(client: Client, is_lock: bool, lease: i64) -> Result<(), Status> {
    let name = "/l".into();
    if is_lock {
        let request = LockRequest { name, lease };
        return client.lock().lock(request).await.map(drop);
    }
    let value = "v".into();
    let request = CampaignRequest { name, lease, value };
    client.election().campaign(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_or_campaign_that_ends_while_it_waits_for_a_rate_writes_nothing() {
    let _turn = beside_others().await;
    let (cluster, file) = limited(1, "{name: l, prefix: /l/, requests-per-second: 0.001}").await;
    let client = patient(&cluster, 0);
    grant(&client, 1, 600).await;
    let before = put(&client, "/l/burst", "").await;
    let hasty = client_with_timeout(cluster.member(0).endpoint(), Duration::from_millis(200));
    for is_lock in [true, false] {
        let timed_out = contend(hasty.clone(), is_lock, 1).await;
        timed_out.expect_err("it waits for the rate");
        let waited = sample(&cluster, 0, &waits("l")).await;
        let cancelled = tokio::spawn(contend(client.clone(), is_lock, 1));
        wait_until("it waits", async || {
            sample(&cluster, 0, &waits("l")).await > waited
        })
        .await;
        cancelled.abort();
    }
    // These follow the cancellations on their connections.
    get(&client, "other").await;
    eventually(
        "a read within the short timeout",
        WAIT_TIMEOUT,
        async || hasty.kv().range(requests::get("other")).await.ok(),
    )
    .await;
    reload(&cluster, &file, "rules: []");
    let member = cluster.member(0);
    member.await_log("\"rules\":0").await;
    put(&client, "other", "").await;
    assert_eq!(put(&client, "other", "").await, before + 2);
}
