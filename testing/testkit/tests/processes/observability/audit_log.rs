//! `--audit-log`: what it says, what it never says, and its file.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_proto::authpb::permission::Type;
use ferrite_proto::v3lockpb::LockRequest;
use ferrite_testkit::calls::grant;
use ferrite_testkit::{
    CertParams, Client, Cluster, Pki, WAIT_TIMEOUT, calls, eventually, pb, requests, run,
    run_ferrite, wait_until,
};
use pb::request_op::Request as Op;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::security::auth::{
    CHEAP, add_role, add_user, change_password, grant_role, permit, switch_on, token, with_token,
};
use crate::support::wire::{Wire, call, connect};
use crate::{beside_others, get, put};

async fn start(more: &[&str]) -> (TempDir, PathBuf, Cluster) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    let flag = format!("--audit-log={}", path.display());
    let cluster = Cluster::builder().extra_args(&[&[&flag[..], CHEAP], more].concat());
    (dir, path, cluster.start().await)
}

/// Waits for a line with this text. Returns the lines without their times and addresses, and without that of the bootstrap.
async fn lines_until(path: &Path, last: &str) -> Vec<Value> {
    let text = eventually(last, WAIT_TIMEOUT, async || {
        let text = std::fs::read_to_string(path).ok()?;
        (text.contains(last) && text.ends_with('\n')).then_some(text)
    });
    let parse = |line: &str| {
        let mut line: serde_json::Map<_, _> = serde_json::from_str(line).expect(line);
        assert!(
            line.remove("time")
                .is_some_and(|time| time.as_str().is_some_and(|time| time.ends_with('Z')))
        );
        let address = line.remove("address").map(|address| address.to_string());
        assert_eq!(
            address.is_some_and(|it| it.contains("127.0.0.1:")),
            line.contains_key("user")
        );
        Value::Object(line)
    };
    let mut lines = Vec::from_iter(text.await.lines().map(parse));
    lines.retain(|line| line["method"] != "MemberAdded");
    lines
}

fn put_of(key: &'static [u8], lease: i64) -> pb::PutRequest {
    requests::leased_put(key, "secret-value", lease)
}

/// Creates a watcher, and returns whether it was accepted.
async fn watch(client: &Client, key: &'static str) -> bool {
    let request = requests::watch(key, 0);
    let stream = client.watch().watch(tokio_stream::once(request)).await;
    let created = stream.expect("a stream").into_inner().message().await;
    !created.expect("no error").expect("a response").canceled
}

/// Changes keys in every way, between requests that change nothing.
async fn change_keys(client: &Client) {
    put(client, "/ключ\n\"<", "secret-value").await;
    get(client, "/not-logged").await;
    assert!(watch(client, "/not-logged").await);
    put(client, "/noisy/a", "secret-value").await;
    grant(client, 0xab, 600).await;
    client
        .kv()
        .put(put_of(b"a\xff", 0xab))
        .await
        .expect("a put");
    client
        .kv()
        .put(put_of(b"no-lease", 7))
        .await
        .expect_err("no such lease");
    let nested = requests::txn([Op::RequestPut(put_of(b"taken", 0))]);
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "absent".into(),
            result: pb::compare::CompareResult::Greater.into(),
            ..Default::default()
        }],
        success: vec![requests::op(Op::RequestPut(put_of(b"not-taken", 0)))],
        failure: vec![requests::op(Op::RequestTxn(nested))],
    };
    calls::txn(client, txn.clone()).await;
    let unchanged = pb::TxnRequest {
        failure: vec![],
        ..txn
    };
    calls::txn(client, unchanged).await;
    let delete = pb::DeleteRangeRequest {
        key: "/noisy/".into(),
        range_end: "/z".into(),
        prev_kv: true,
    };
    client.kv().delete_range(delete).await.expect("a delete");
    calls::revoke(client, 0xab).await;
    grant(client, 0xcd, 4).await;
    client
        .lock()
        .lock(LockRequest {
            name: "lock".into(),
            lease: 0xcd,
        })
        .await
        .expect("the lock");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_change_of_a_key_has_a_line() {
    let _turn = beside_others().await;
    let (_dir, path, cluster) = start(&["--audit-log-exclude-prefixes=/noisy/,"]).await;
    let client = cluster.client(0);
    change_keys(&client).await;
    let ok = |method: &str, mut more: Value| {
        (more["method"], more["result"], more["user"]) = (method.into(), "OK".into(), "".into());
        more
    };
    let expected = [
        ok("Put", json!({"key": "/ключ\n\"<", "revision": 2})),
        ok(
            "LeaseGrant",
            json!({"lease": "ab", "ttl": 600, "revision": 3}),
        ),
        ok(
            "Put",
            json!({"key": "a\\xff", "keyHex": "61ff", "lease": "ab", "revision": 4}),
        ),
        json!({"user": "", "method": "Put", "key": "no-lease", "lease": "7", "result": "NotFound",
            "error": "etcdserver: requested lease not found"}),
        ok(
            "Txn",
            json!({"ops": [{"op": "Put", "key": "taken"}], "succeeded": false, "revision": 5}),
        ),
        ok(
            "DeleteRange",
            json!({"key": "/noisy/", "rangeEnd": "/z", "deleted": 1, "revision": 6}),
        ),
        ok(
            "LeaseRevoke",
            json!({"lease": "ab", "revision": 7,
            "ops": [{"op": "DeleteRange", "key": "a\\xff", "keyHex": "61ff"}]}),
        ),
        ok(
            "LeaseGrant",
            json!({"lease": "cd", "ttl": 4, "revision": 7}),
        ),
        ok(
            "Lock",
            json!({"succeeded": true, "revision": 8,
            "ops": [{"op": "Put", "key": "lock/cd"}, {"op": "Range", "key": "lock/", "rangeEnd": "lock0"}]}),
        ),
        json!({"method": "LeaseExpire", "result": "OK", "lease": "cd", "revision": 9,
            "ops": [{"op": "DeleteRange", "key": "lock/cd"}]}),
    ];
    assert_eq!(lines_until(&path, "LeaseExpire").await, expected);
    let text = std::fs::read_to_string(&path).expect("the file");
    assert!(text.contains(r#""/ключ\n\"<""#), "{text}");
    let mode = std::fs::metadata(&path)
        .expect("the file")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_and_refusals_name_the_user_but_no_secret() {
    let _turn = beside_others().await;
    let (_dir, path, cluster) = start(&["--audit-log-exclude-prefixes=/private/"]).await;
    let anonymous = cluster.client(0);
    add_user(&anonymous, "app", "first-secret")
        .await
        .expect("a user");
    change_password(&anonymous, "app", "second-secret")
        .await
        .expect("a password");
    add_role(&anonymous, "writer").await.expect("a role");
    permit(&anonymous, "writer", Type::Write, "/app/", "/app0")
        .await
        .expect("a permission");
    grant_role(&anonymous, "app", "writer")
        .await
        .expect("its role");
    switch_on(&anonymous).await;
    token(&anonymous, "app", "wrong-secret")
        .await
        .expect_err("refused");
    let given = token(&anonymous, "app", "second-secret")
        .await
        .expect("a token");
    let app = with_token(&cluster, 0, &given);
    let range = requests::get("/private/x");
    app.kv()
        .range(range.clone())
        .await
        .expect_err("no permission");
    anonymous.kv().range(range).await.expect_err("no user");
    assert!(!watch(&app, "/private/w").await);
    calls::try_remove_member(&app, 0xf)
        .await
        .expect_err("not root");
    app.kv().put(put_of(b"", 0)).await.expect_err("no key");
    let long = requests::put(vec![0xff; 1 << 20], "");
    anonymous.kv().put(long).await.expect_err("no user");
    put(&app, "/app/last", "secret-value").await;

    let mut lines = lines_until(&path, "/app/last").await;
    let long = lines.remove(lines.len() - 2);
    assert_eq!(
        (&long["cut"], &long["keyHex"]),
        (&true.into(), &"ff".repeat(1024).into())
    );
    let brief = |line: &Value| {
        let members = [
            "user",
            "method",
            "name",
            "role",
            "permission",
            "key",
            "member",
            "result",
        ];
        let texts = members.iter().filter_map(|name| line[name].as_str());
        texts
            .filter(|text| !text.is_empty())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let expected = [
        "UserAdd app OK",
        "UserChangePassword app OK",
        "RoleAdd writer OK",
        "RoleGrantPermission writer WRITE /app/ OK",
        "UserGrantRole app writer OK",
        "UserAdd root OK",
        "UserGrantRole root root OK",
        "AuthEnable OK",
        "Authenticate app InvalidArgument",
        "app Authenticate app OK",
        "app Range /private/x PermissionDenied",
        "Range /private/x InvalidArgument",
        "app Watch /private/w PermissionDenied",
        "app MemberRemove f PermissionDenied",
        "app Put InvalidArgument",
        "app Put /app/last OK",
    ];
    assert_eq!(lines.iter().map(brief).collect::<Vec<_>>(), expected);
    let text = std::fs::read_to_string(&path).expect("the file");
    for secret in ["secret", "rootpw", "$2", &given] {
        assert!(!text.contains(secret), "{secret} in {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_can_be_added_and_the_file_is_rotated() {
    let _turn = beside_others().await;
    let flags = [
        "--audit-log-reads",
        "--enable-log-rotation",
        r#"--log-rotation-config-json={"maxsize":1}"#,
    ];
    let (dir, path, cluster) = start(&flags).await;
    let client = cluster.client(0);
    get(&client, "read").await;
    assert!(watch(&client, "watched").await);
    let lines = lines_until(&path, "watched").await;
    assert!(lines.contains(
        &json!({"user": "", "method": "Range", "key": "read", "revision": 1, "result": "OK"})
    ));
    assert!(
        lines.contains(&json!({"user": "", "method": "Watch", "key": "watched", "result": "OK"}))
    );

    for letter in ["a", "b"] {
        get(&client, &letter.repeat(600_000)).await;
    }
    let lines = lines_until(&path, "bbbbbbbb").await;
    assert_eq!(lines.len(), 1);
    assert_eq!(std::fs::read_dir(dir.path()).expect("the files").count(), 2);

    std::fs::rename(&path, dir.path().join("moved")).expect("renamed");
    cluster.member(0).signal(libc::SIGHUP);
    wait_until("a new file", async || path.exists()).await;
    put(&client, "before-the-end", "").await;
    cluster.member(0).terminate().await;
    assert!(
        std::fs::read_to_string(&path)
            .expect("the file")
            .contains("before-the-end")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_output_delays_no_request_and_counts_what_it_lost() {
    const REQUESTS: u64 = 60;
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("pipe");
    assert_eq!(
        run(Path::new("mkfifo"), &[&path], WAIT_TIMEOUT).code(),
        Some(0)
    );
    let pipe = std::fs::File::options()
        .read(true)
        .write(true)
        .open(&path)
        .expect("the pipe");
    let flags = [
        &format!("--audit-log={}", path.display()),
        "--audit-log-reads",
        "--audit-log-exclude-prefixes=health",
    ];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let (client, key) = (cluster.client(0), "k".repeat(200_000));
    for _ in 0..REQUESTS {
        get(&client, &key).await;
    }
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let (mut written, mut lost) = (0, 0);
        for line in BufReader::new(pipe).lines() {
            let line: Value = serde_json::from_str(&line.expect("a line")).expect("JSON");
            written += u64::from(line["key"] == key);
            lost += line["lost"].as_u64().unwrap_or(0);
            if written + lost >= REQUESTS {
                return sender.send((written, lost));
            }
        }
        Ok(())
    });
    let (written, lost) = receiver
        .recv_timeout(WAIT_TIMEOUT)
        .expect("every request is written or counted");
    assert!(lost > 0 && written + lost == REQUESTS, "{written} + {lost}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_names_a_client_of_the_json_gateway() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let (pki, path) = (Pki::new(dir.path(), "ca"), dir.path().join("audit.log"));
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    let tls = pki.client(Some(&pki.issue("app", &CertParams::common_name("app"))));
    let cluster = Cluster::builder().encrypted_clients(tls.clone());
    let cluster = cluster.extra_args(&[
        &format!("--audit-log={}", path.display()),
        &format!("--cert-file={}", server.cert),
        &format!("--key-file={}", server.key),
        &format!("--trusted-ca-file={}", pki.ca()),
        "--client-cert-auth",
    ]);
    let cluster = cluster.start().await;
    let stream = connect(cluster.member(0).endpoint()).await;
    let mut wire = Wire::over(tls.connect("127.0.0.1", stream).await.expect("TLS")).await;
    let json = [(":scheme", "https"), ("content-type", "application/json")];
    let head = call("/v3/kv/put", &json);
    wire.begin(1, &head, br#"{"key":"YQ=="}"#).await;
    wire.answer(1).await;
    let expected = json!({"user": "", "certificate": "app", "method": "Put", "result": "OK",
        "key": "a", "revision": 2});
    assert_eq!(lines_until(&path, "Put").await, [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_expired_key_has_a_line_while_leadership_moves() {
    const LEASES: i64 = 200;
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let paths = [0, 1, 2].map(|index| dir.path().join(format!("{index}.log")));
    let mut builder = Cluster::builder().members(3).sync_time(Duration::ZERO);
    for (index, path) in paths.iter().enumerate() {
        builder = builder.extra_args_at(index, &[&format!("--audit-log={}", path.display())]);
    }
    let cluster = builder.start().await;
    let leader = cluster.leader().await;
    let writes = (1..=LEASES).map(|id| {
        let client = cluster.client(leader);
        async move {
            grant(&client, id, 2).await;
            let put = pb::PutRequest {
                key: format!("k{id}").into(),
                ..put_of(b"", id)
            };
            client.kv().put(put).await.is_ok()
        }
    });
    let written = writes.collect::<tokio::task::JoinSet<_>>().join_all().await;
    // The others commit its revocations long before it applies them.
    let member = cluster.member(leader);
    member.set_sync_time(Duration::from_millis(400));
    // The first check may find only one lease.
    eventually("revocations follow each other", WAIT_TIMEOUT, async || {
        let text = std::fs::read_to_string(&paths[leader]).ok()?;
        (text.matches("LeaseExpire").count() > 32).then_some(())
    })
    .await;
    cluster.move_leader((leader + 1) % 3).await;
    member.set_sync_time(Duration::ZERO);
    wait_until("a line for each key", async || {
        let texts = paths
            .each_ref()
            .map(|path| std::fs::read_to_string(path).expect("a log"));
        let text = texts.concat();
        let expiries = text
            .lines()
            .filter(|line| line.contains(r#""LeaseExpire","result":"OK","ops""#));
        expiries.count() == written.iter().filter(|it| **it).count()
    })
    .await;
}

#[test]
fn a_member_does_not_start_without_its_audit_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = format!("--data-dir={}/data", dir.path().display());
    for (flag, message) in [
        (
            &format!("--audit-log={}", dir.path().display())[..],
            "is a directory",
        ),
        ("--audit-log-reads", "need --audit-log"),
    ] {
        let urls = [
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:0",
            "--listen-peer-urls=http://127.0.0.1:0",
        ];
        let outcome = run_ferrite("etcd", &[&[&data_dir[..], flag][..], &urls].concat());
        assert!(
            outcome.code() == Some(1) && outcome.stderr.contains(message),
            "{}",
            outcome.text()
        );
    }
}
