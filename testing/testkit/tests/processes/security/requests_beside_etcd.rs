//! Unusual requests must have the same effect on Ferrite and on etcd. Otherwise a member would end, or the members' data would differ.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use ferrite_client::{Client, Code, pb};
use ferrite_proto::authpb::{Permission, permission::Type};
use ferrite_testkit::{
    Cluster, Member, Random, ServerKind, WAIT_TIMEOUT, calls, etcd35, requests, run,
};
use pb::alarm_request::AlarmAction;
use pb::request_op::Request as Op;

use super::auth::{CHEAP, add_role, add_user, count, grant_role, login, permit, switch_on, token};
use crate::beside_others;
use crate::support::wire::{self, Wire};

async fn etcd_and_ferrite() -> Cluster {
    let builder = Cluster::builder().kinds(&[ServerKind::Etcd, ServerKind::Ferrite]);
    let cluster = builder.extra_args(&[CHEAP]).start().await;
    cluster.leader().await;
    cluster
}

async fn permissions(client: &Client, role: &str) -> Vec<Permission> {
    let request = pb::AuthRoleGetRequest { role: role.into() };
    let response = client.auth().role_get(request).await;
    response.expect("the role").into_inner().perm
}

/// Grants a random right on one of so many keys, or on a short range that begins there.
async fn grant_at_random(client: &Client, role: &str, keys: u64, random: &mut Random) {
    let kind = [Type::Read, Type::Write, Type::Readwrite][random.below(3) as usize];
    let start = random.below(keys);
    let end = match random.below(4) {
        0 => String::new(),
        length => format!("{:02}", start + length),
    };
    let granted = permit(client, role, kind, &format!("{start:02}"), &end).await;
    granted.expect("a grant");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_large_role_with_repeated_keys_is_equal_on_etcd_and_ferrite() {
    let _turn = beside_others().await;
    let mut random = Random::announced("large roles");
    let cluster = etcd_and_ferrite().await;
    let [etcd, ferrite] = [0, 1].map(|member| cluster.client(member));
    for keys in [3, 10, 30] {
        let role = format!("of {keys} keys");
        add_role(&etcd, &role).await.expect("a role");
        for _ in 0..70 {
            grant_at_random(&etcd, &role, keys, &mut random).await;
        }
        let expected = permissions(&etcd, &role).await;
        assert!(expected.len() > 12, "{expected:?}");
        assert_eq!(permissions(&ferrite, &role).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_and_ferrite_permit_the_same_reversed_ranges() {
    let _turn = beside_others().await;
    let mut random = Random::announced("reversed ranges");
    let cluster = etcd_and_ferrite().await;
    let admin = cluster.client(0);
    add_user(&admin, "app", "secret").await.expect("a user");
    for role in ["first", "second"] {
        add_role(&admin, role).await.expect("a role");
        grant_role(&admin, "app", role).await.expect("its role");
        for _ in 0..20 {
            grant_at_random(&admin, role, 24, &mut random).await;
        }
    }
    switch_on(&admin).await;
    let etcd = login(&cluster, 0, "app", "secret").await;
    let ferrite = login(&cluster, 1, "app", "secret").await;
    let mut permitted = 0;
    for (start, end) in (0..24).flat_map(|start| (0..=start).map(move |end| (start, end))) {
        let (start, end) = (format!("{start:02}"), format!("{end:02}"));
        let answer = async |client| count(client, &start, &end).await.map_err(|it| it.code());
        let expected = answer(&etcd).await;
        assert_eq!(answer(&ferrite).await, expected, "from {start} to {end}");
        permitted += usize::from(expected.is_ok());
    }
    assert!(permitted > 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_name_that_the_database_cannot_store_ends_no_member() {
    let _turn = beside_others().await;
    let cluster = etcd_and_ferrite().await;
    let ferrite = cluster.client(1);
    let longest = "n".repeat(ferrite_bolt::MAX_KEY_BYTES);
    let too_long = format!("{longest}n");
    for outcome in [
        add_role(&ferrite, &too_long).await,
        add_user(&ferrite, &too_long, "secret").await,
    ] {
        let refusal = outcome.expect_err("a refusal");
        assert_eq!(refusal.code(), Code::InvalidArgument);
        assert!(refusal.message().ends_with("longer than 32768 bytes"));
    }
    add_role(&ferrite, &longest).await.expect("the longest");
    for client in [cluster.client(0), ferrite] {
        assert_eq!(permissions(&client, &longest).await, []);
        // A defragmentation commits the database first.
        calls::defragment(&client).await;
    }
}

/// A put of `key` inside so many transactions.
fn nested_put(key: &str, levels: usize) -> pb::TxnRequest {
    let innermost = requests::txn_of_ops(vec![requests::put_op(key, "value")]);
    (1..levels).fold(innermost, |inner, _| requests::txn([Op::RequestTxn(inner)]))
}

/// Returns the gRPC status and the encoded response, which may be too deep for the library.
async fn raw_txn(member: &Member, txn: &pb::TxnRequest) -> (String, Vec<u8>) {
    let mut connection = Wire::open(member.endpoint()).await;
    let message = wire::message(false, &prost::Message::encode_to_vec(txn));
    let call = wire::call("/etcdserverpb.KV/Txn", &[]);
    connection.begin(1, &call, &message).await;
    let (mut headers, response) = connection.answer(1).await;
    (headers.remove("grpc-status").expect("a status"), response)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_deeply_nested_transaction_ends_no_member() {
    let _turn = beside_others().await;
    let cluster = etcd_and_ferrite().await;
    let [etcd, ferrite] = [0, 1].map(|member| cluster.client(member));
    for levels in [49, 50, 51, 128] {
        let key = format!("through Ferrite {levels}");
        let (status, response) = raw_txn(cluster.member(1), &nested_put(&key, levels)).await;
        assert_eq!(status, "0", "{levels}");
        // Each level of the response has two tags and two lengths.
        assert!(response.len() > 4 * levels, "{levels}: {response:?}");
        assert_eq!(calls::get(&etcd, &key).await.as_deref(), Some("value"));
    }
    for member in cluster.members() {
        assert_ne!(raw_txn(member, &nested_put("refused", 129)).await.0, "0");
    }
    for levels in [50, 128] {
        let key = levels.to_string();
        // This client cannot decode a response of that depth.
        let _executed = etcd.kv().txn(nested_put(&key, levels)).await;
        assert_eq!(calls::get(&ferrite, &key).await.as_deref(), Some("value"));
    }
    assert_eq!(calls::get(&etcd, "refused").await, None);
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_deepest_transaction_that_etcd_executes_ends_no_member() {
    const LEVELS: usize = 4_999;
    const FRAME_BYTES: usize = 16 << 10;
    let _turn = beside_others().await;
    let builder = Cluster::builder().kinds(&[ServerKind::Etcd, ServerKind::Ferrite]);
    // On a busy machine, etcd needs many seconds to write this transaction into its warnings about slow requests.
    let without_warnings = [
        "--warning-apply-duration=1h",
        "--warning-unary-request-duration=1h",
    ];
    let builder = builder.extra_args_of(ServerKind::Etcd, &without_warnings);
    let cluster = builder.extra_args(&["--max-txn-ops=10000"]).start().await;
    cluster.leader().await;
    // The library would encode the levels recursively.
    let field = |number: u32, content: Vec<u8>| {
        let mut encoded = Vec::new();
        prost::encoding::bytes::encode(number, &content, &mut encoded);
        encoded
    };
    let innermost = prost::Message::encode_to_vec(&nested_put("deep", 1));
    let txn = (1..LEVELS).fold(innermost, |inner, _| field(2, field(4, inner)));
    let mut frames = wire::frame(
        wire::HEADERS,
        wire::END_HEADERS,
        1,
        &wire::call("/etcdserverpb.KV/Txn", &[]),
    );
    for part in wire::message(false, &txn).chunks(FRAME_BYTES) {
        frames.extend(wire::frame(wire::DATA, 0, 1, part));
    }
    frames.extend(wire::frame(wire::DATA, wire::END_STREAM, 1, &[]));
    let mut etcd = Wire::open(cluster.member(0).endpoint()).await;
    etcd.send(&frames).await;
    // The response is larger than the connection's window, so only its beginning arrives.
    assert!(etcd.next_of(wire::DATA).await.is_some());
    drop(etcd);

    let value = async || calls::get(&cluster.client(1), "deep").await;
    assert_eq!(value().await.as_deref(), Some("value"));
    cluster.member(1).kill9();
    cluster.member(1).start();
    cluster.wait_healthy().await;
    assert_eq!(value().await.as_deref(), Some("value"));
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_field_with_the_wrong_wire_type_that_etcd_takes_ends_no_member() {
    let _turn = beside_others().await;
    let cluster = etcd_and_ferrite().await;
    // The key, the value, and the lease with a length instead of a number.
    let put = wire::message(false, b"\x0a\x01k\x12\x01v\x1a\x01x");
    let mut etcd = Wire::open(cluster.member(0).endpoint()).await;
    let call = wire::call("/etcdserverpb.KV/Put", &[]);
    etcd.begin(1, &call, &put).await;
    assert_eq!(etcd.answer(1).await.0["grpc-status"], "0");
    let value = calls::get(&cluster.client(1), "k").await;
    assert_eq!(value.as_deref(), Some("v"));
    cluster.hash_kv_all(0).await;

    // etcd also stores such a field: the options of this user have `no_password`, and then that field with a length.
    let user = wire::message(false, b"\x0a\x01u\x1a\x05\x08\x01\x0a\x01x");
    let call = wire::call("/etcdserverpb.Auth/UserAdd", &[]);
    etcd.begin(3, &call, &user).await;
    assert_eq!(etcd.answer(3).await.0["grpc-status"], "0");
    drop(etcd);
    cluster.member(0).terminate().await;
    cluster.member(0).start_as(ServerKind::Ferrite);
    cluster.wait_healthy().await;
    let request = pb::AuthUserListRequest::default();
    let listed = cluster.client(0).auth().user_list(request).await;
    assert_eq!(listed.expect("the users").into_inner().users, ["u"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_and_ferrite_store_an_alarm_of_an_unknown_kind() {
    let _turn = beside_others().await;
    let cluster = etcd_and_ferrite().await;
    let alarms = async |member: usize, action: AlarmAction, kind: i32| {
        let (client, request) = (cluster.client(member), requests::alarm(action, 1, kind));
        let response = client.maintenance().alarm(request).await;
        response.expect("a response").into_inner().alarms.len()
    };
    assert_eq!(alarms(1, AlarmAction::Activate, 7).await, 1);
    for member in [0, 1] {
        for (kind, count) in [(0, 1), (7, 1), (8, 0)] {
            let listed = alarms(member, AlarmAction::Get, kind).await;
            assert_eq!(listed, count, "member {member}, kind {kind}");
        }
        let errors = calls::status(&cluster.client(member)).await.errors;
        assert!(errors.iter().any(|it| it.contains("alarm:7")), "{errors:?}");
    }
}

/// Runs `etcdctl` 3.5 at a member, and checks its output. The command need not be UTF-8.
fn old_etcdctl_prints(cluster: &Cluster, member: usize, command: &[u8], expected: &str) {
    let endpoint = format!("--endpoints={}", cluster.member(member).endpoint());
    let words = command.split(|it| *it == b' ').chain([endpoint.as_bytes()]);
    let words = Vec::from_iter(words.map(OsStr::from_bytes));
    let output = run(&etcd35().join("etcdctl"), &words, WAIT_TIMEOUT).text();
    assert!(output.contains(expected), "{words:?}: {output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn names_that_are_not_utf_8_have_the_same_rights_on_etcd_and_ferrite() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().kinds(&[ServerKind::Etcd35, ServerKind::Ferrite]);
    let cluster = builder.extra_args(&[CHEAP]).start().await;
    cluster.leader().await;
    for (command, expected) in [
        (&b"user add ren\xe9:pw"[..], "created"),
        (b"user add ren\xe8:pw", "created"),
        (b"user add ren\xe7:pw", "created"),
        (b"user delete ren\xe7", "deleted"),
        (b"role add caf\xe9", "created"),
        (b"role add tea", "created"),
        (b"role grant-permission caf\xe9 write k", "updated"),
        (b"user grant-role ren\xe9 tea", "granted"),
        (b"user grant-role ren\xe9 caf\xe9", "granted"),
    ] {
        old_etcdctl_prints(&cluster, 0, command, expected);
    }
    switch_on(&cluster.client(0)).await;

    // In the second round, each program runs on the database that the other one has written.
    for (etcd, ferrite) in [(0, 1), (1, 0)] {
        if etcd == 1 {
            for (member, kind) in [(etcd, ServerKind::Etcd35), (ferrite, ServerKind::Ferrite)] {
                cluster.member(member).terminate().await;
                cluster.member(member).start_as(kind);
            }
            for member in [etcd, ferrite] {
                let client = cluster.client(member);
                let logs_in = async || token(&client, "root", "rootpw").await.is_ok();
                ferrite_testkit::wait_until("a login", logs_in).await;
            }
        }
        let prints = |command: &[u8], text| old_etcdctl_prints(&cluster, etcd, command, text);
        let value = format!("at-{etcd}");
        prints(
            &[b"--user=ren\xe9:pw put k ", value.as_bytes()].concat(),
            "OK",
        );
        prints(b"--user=ren\xe8:pw put k other", "permission denied");
        prints(b"--user=root:rootpw user get ren\xe9", "caf\u{fffd} tea");

        let root = login(&cluster, ferrite, "root", "rootpw").await;
        assert_eq!(calls::get(&root, "k").await, Some(value));
        let listed = root.auth().user_list(pb::AuthUserListRequest {}).await;
        let mut users = listed.expect("the users").into_inner().users;
        users.sort();
        assert_eq!(users, ["ren\u{fffd}", "ren\u{fffd}", "root"]);
        assert!(token(&root, &users[0], "pw").await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_leader_of_etcd_gets_the_token_of_a_forwarded_promotion() {
    let _turn = beside_others().await;
    let cluster = etcd_and_ferrite().await;
    cluster.move_leader(0).await;
    switch_on(&cluster.client(0)).await;
    let root = login(&cluster, 1, "root", "rootpw").await;
    let request = pb::MemberPromoteRequest { id: 404 };
    let refusal = root.cluster().member_promote(request).await;
    let refusal = refusal.expect_err("an unknown member");
    assert_eq!(refusal.message(), "etcdserver: member not found");
}
