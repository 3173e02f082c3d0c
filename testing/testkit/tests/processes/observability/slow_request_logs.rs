//! The log lines about slow calls, reads and applied requests. Each describes the request, but contains no value or
//! password.

use std::collections::BTreeMap;

use ferrite_client::pb;
use ferrite_testkit::{Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, requests};
use pb::request_op::Request as Op;
use prost::Message as _;
use serde_json::Value;

use crate::beside_others;
use crate::security::auth::add_user;
use crate::support::wire::{DATA, END_HEADERS, END_STREAM, HEADERS, Wire, call, frame, message};

/// The message and fields of a line, without the fields that every line has.
async fn line(cluster: &Cluster, message: &str, about: &str) -> BTreeMap<String, Value> {
    let what = format!("a line {message:?} about {about}");
    eventually(&what, WAIT_TIMEOUT, async || {
        let log = cluster.member(0).log();
        log.lines().find_map(|line| {
            let mut line: BTreeMap<String, Value> = serde_json::from_str(line).ok()?;
            let hit = line.get("msg")? == message && line.values().any(|value| value == about);
            for common in ["ts", "caller", "msg"] {
                line.remove(common);
            }
            hit.then_some(line)
        })
    })
    .await
}

/// The names of the fields, and the values that do not depend on time.
fn shape(line: &BTreeMap<String, Value>) -> (Vec<&str>, String) {
    const OF_TIME: &[&str] = &["start time", "time spent", "took", "remote"];
    let names = line.keys().map(String::as_str).collect();
    let rest = line
        .iter()
        .filter(|(name, _)| !OF_TIME.contains(&name.as_str()));
    let rest = rest.map(|(name, value)| format!("{name}={value}"));
    (names, rest.collect::<Vec<_>>().join(" "))
}

fn put_of(key: &str) -> pb::PutRequest {
    requests::put(key, "secret")
}

fn range_of(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        limit: 5,
        ..Default::default()
    }
}

fn ops(ops: impl IntoIterator<Item = Op>) -> Vec<pb::RequestOp> {
    ops.into_iter().map(requests::op).collect()
}

/// Makes one call of each kind that is logged.
async fn talk(client: &Client) {
    let mut kv = client.kv();
    kv.put(put_of("k")).await.unwrap();
    kv.range(range_of("k")).await.unwrap();
    let reads = ops([
        Op::RequestRange(range_of("k")),
        Op::RequestRange(range_of("q")),
    ]);
    let read_only = requests::txn_of_ops(reads);
    kv.txn(read_only).await.unwrap();
    let compare = requests::value_equals("k", "secret");
    let write = pb::TxnRequest {
        compare: vec![compare],
        success: ops([Op::RequestPut(put_of("t"))]),
        failure: ops([Op::RequestPut(put_of("u")), Op::RequestPut(put_of("v"))]),
    };
    kv.txn(write).await.unwrap();
    let delete = requests::delete("t");
    kv.delete_range(delete).await.unwrap();
    calls::grant(client, 255, 600).await;
    add_user(client, "user", "secret").await.unwrap();
    let missing = pb::PutRequest {
        lease: 404,
        ..put_of("w")
    };
    kv.put(missing).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_range_is_logged_with_all_its_keys_and_bytes() {
    let _turn = beside_others().await;
    let flags = [
        "--warning-apply-duration=1ns",
        "--warning-unary-request-duration=1ns",
    ];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let mut kv = cluster.client(0).kv();
    for number in 0..10 {
        let put = pb::PutRequest {
            value: vec![number; 100 << 10].into(),
            ..put_of(&format!("k{number}"))
        };
        kv.put(put).await.unwrap();
    }
    let all = pb::RangeRequest {
        range_end: "l".into(),
        limit: 0,
        ..range_of("k")
    };
    let found = kv.range(all).await.unwrap().into_inner();
    assert!(found.kvs.iter().map(|kv| kv.value[0]).eq(0..10));

    let stats = line(&cluster, "request stats", "/etcdserverpb.KV/Range").await;
    assert_eq!(stats["response size"], found.encoded_len());
    let read = line(&cluster, "apply request took too long", "read-only range ").await;
    let response = read["response"].as_str().expect("text");
    let size = response.strip_prefix("range_response_count:10 size:");
    let size: usize = size.expect(response).parse().expect("a number");
    assert!((10 * (100 << 10)..=found.encoded_len()).contains(&size));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_are_logged_with_their_description() {
    let _turn = beside_others().await;
    let flags = [
        "--warning-apply-duration=1ns",
        "--warning-unary-request-duration=1ns",
    ];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let client = cluster.client(0);
    talk(&client).await;

    const STATS: &[&str] = &[
        "level",
        "remote",
        "request content",
        "request count",
        "request size",
        "response count",
        "response size",
        "response type",
        "start time",
        "time spent",
    ];
    for (method, told) in [
        (
            "/etcdserverpb.KV/Put",
            r#"request content="key:\"k\" value_size:6 " request count=1 request size=11 response count=0"#,
        ),
        (
            "/etcdserverpb.KV/Range",
            r#"request content="key:\"k\" limit:5" request count=0 request size=5 response count=1"#,
        ),
        (
            "/etcdserverpb.KV/DeleteRange",
            r#"request content="key:\"t\"" request count=0 request size=3 response count=1"#,
        ),
        (
            "/etcdserverpb.KV/Txn",
            r#"request content="compare:<> success:<request_range:{key:\"k\" limit:5} request_range:{key:\"q\" limit:5}> failure:<>" request count=2 request size=14 response count=0"#,
        ),
        (
            "/etcdserverpb.Lease/LeaseGrant",
            r#"request content="" request count=-1 request size=-1 response count=-1 response size=-1"#,
        ),
    ] {
        let line = line(&cluster, "request stats", method).await;
        let (names, rest) = shape(&line);
        assert_eq!(names, STATS);
        let start = format!("level=\"warn\" {told} ");
        assert!(rest.starts_with(&start), "{rest}\n{start}");
        let remote = line["remote"].as_str().expect("text");
        assert!(remote.starts_with("127.0.0.1:"), "{remote}");
    }

    const TOOK: &str = "apply request took too long";
    // The log is written asynchronously, and is complete when the process has ended.
    cluster.member(0).terminate().await;
    let log = cluster.member(0).log();
    let about = |prefix: &str, request: &str| {
        let found = log.lines().find_map(|line| {
            let line: BTreeMap<String, Value> = serde_json::from_str(line).ok()?;
            let text = line.get("request")?.as_str()?.to_owned();
            let hit = line.get("msg")? == TOOK && line.get("prefix")? == prefix;
            (hit && text.contains(request)).then_some(line)
        });
        found.unwrap_or_else(|| panic!("no line about {request} in\n{log}"))
    };
    for (prefix, request, response) in [
        ("", "> put:<key:\"k\" value_size:6 >", "size:"),
        (
            "read-only range ",
            "key:\"k\" limit:5",
            "range_response_count:1 size:",
        ),
        (
            "read-only txn ",
            "compare:<> success:<request_range:",
            "responses:<range_response_count:1 range_response_count:0> size:",
        ),
        (
            "",
            "> txn:<compare:<target:VALUE key:\"k\" value_size:6 > success:<request_put:<key:\"t\" value_size:6 >>",
            "size:",
        ),
        ("", "delete_range:{key:\"t\"}", "size:"),
        (
            "",
            "> lease_grant:<ttl:600-second id:00000000000000ff>",
            "size:",
        ),
        ("", "> auth_user_add:<name:user>", "size:"),
        ("", "cluster_version_set:{ver:\"3.7.0\"}", ""),
    ] {
        let line = about(prefix, request);
        assert_eq!(line["level"], "warn");
        assert_eq!(line["expected-duration"], "1ns");
        let said = line["response"].as_str().expect("text");
        assert!(said.starts_with(response), "{line:?}");
        assert_eq!(said.is_empty(), response.is_empty(), "{line:?}");
        assert!(!line.contains_key("error"), "{line:?}");
    }
    // A failed request has an error and no response.
    let line = about("", "> put:<key:\"w\" value_size:6 lease:404 >");
    assert_eq!(line["response"], "");
    assert!(
        line["error"]
            .as_str()
            .expect("text")
            .contains("lease not found")
    );
    assert!(
        !log.contains("secret"),
        "a value or a password is in the log"
    );
}

/// Fast calls are logged only at debug level.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn fast_calls_are_logged_at_debug_level_only() {
    let _turn = beside_others().await;
    for (kind, level) in [
        (ServerKind::Ferrite, "debug"),
        (ServerKind::Ferrite, "info"),
        (ServerKind::Etcd, "debug"),
    ] {
        let level_flag = format!("--log-level={level}");
        let flags = [level_flag.as_str(), "--warning-unary-request-duration=1h"];
        let cluster = Cluster::builder().kinds(&[kind]).extra_args(&flags);
        let cluster = cluster.start().await;
        let client = cluster.client(0);
        client.kv().put(put_of("k")).await.unwrap();
        if level == "debug" {
            let told = line(&cluster, "request stats", "/etcdserverpb.KV/Put").await;
            assert_eq!(told["level"], "debug", "{kind:?}");
            assert_eq!(told["request size"], 11, "{kind:?}");
            assert_eq!(
                told["request content"], "key:\"k\" value_size:6 ",
                "{kind:?}"
            );
        } else {
            calls::range(&client, range_of("k")).await;
            assert!(!cluster.member(0).log_contains("request stats"));
        }
    }
}

/// A write waits for its message and then for its turn, both before its service is called. A client can only control the first wait.
#[tokio::test(flavor = "multi_thread")]
async fn the_logged_time_of_a_write_includes_the_waits_before_its_service() {
    const PUT: &str = "/etcdserverpb.KV/Put";
    const LOCK: &str = "/v3lockpb.Lock/Lock";
    let _turn = beside_others().await;
    let flags = ["--warning-unary-request-duration=500ms"];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let mut wire = Wire::open(cluster.member(0).endpoint()).await;
    wire.send(&frame(HEADERS, END_HEADERS, 1, &call(PUT, &[])))
        .await;
    // A later call without a message ends at its deadline. By then the write is slow on the member's own clock.
    let later = call(LOCK, &[("grpc-timeout", "600m")]);
    wire.send(&frame(HEADERS, END_HEADERS, 3, &later)).await;
    assert_eq!(wire.answer(3).await.0["grpc-status"], "4");
    let put = message(false, &put_of("k").encode_to_vec());
    wire.send(&frame(DATA, END_STREAM, 1, &put)).await;
    assert_eq!(wire.answer(1).await.0["grpc-status"], "0");
    assert_eq!(line(&cluster, "request stats", PUT).await["level"], "warn");
}
