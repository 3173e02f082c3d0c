//! A `range_end` that is present on the wire and empty means one key. Protobuf libraries omit an empty field, so the
//! requests are encoded here.

use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_testkit::{Cluster, ServerKind, pb, requests, wait_until};
use prost::Message as _;

use crate::support::wire::{self, Wire};
use crate::{beside_others, get, put};

/// Encodes a field that has a length, even if it is empty.
fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut bytes);
    bytes
}

/// A `RangeRequest` or `DeleteRangeRequest`.
fn one_key(key: &str) -> Vec<u8> {
    [field(1, key.as_bytes()), field(2, b"")].concat()
}

/// A `TxnRequest` that reads and deletes a key if its value is its name. The later key `z` has another value.
fn transaction(key: &str) -> Vec<u8> {
    let compare = requests::value_equals(key, key);
    let compare = [compare.encode_to_vec(), field(64, b"")].concat();
    let (range, delete) = (field(1, &one_key(key)), field(3, &one_key(key)));
    [field(1, &compare), field(2, &range), field(2, &delete)].concat()
}

async fn call<T: prost::Message + Default>(endpoint: &str, method: &str, request: &[u8]) -> T {
    let mut wire = Wire::open(endpoint).await;
    let headers = wire::call(&format!("/etcdserverpb.KV/{method}"), &[]);
    wire.begin(1, &headers, &wire::message(false, request))
        .await;
    let (headers, body) = wire.answer(1).await;
    assert_eq!(headers["grpc-status"], "0", "{headers:?}");
    T::decode(&body[5..]).expect("a response")
}

/// Forwards an `InternalRaftRequest` to the leader as a follower does, so that the log contains exactly these bytes.
async fn propose(cluster: &Cluster, request: &[u8]) {
    let leader = cluster.leader().await;
    let statuses = cluster.statuses().await;
    let header = |is_leader: bool| {
        let found = statuses.iter().find(|(at, _)| (*at == leader) == is_leader);
        found
            .and_then(|(_, status)| status.header)
            .expect("a status")
    };
    let id = pb::RequestHeader {
        id: 39,
        ..Default::default()
    };
    let message = Message {
        msg_type: MessageType::MsgProp.into(),
        to: MemberId(header(true).member_id),
        from: MemberId(header(false).member_id),
        entries: vec![Entry {
            data: [request, &field(100, &id.encode_to_vec())].concat().into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let body = message.encode_to_vec();
    let head = format!(
        "POST /raft HTTP/1.1\r\nHost: member\r\nConnection: close\r\nX-Etcd-Cluster-ID: {:x}\r\n\
         X-Server-From: {:x}\r\nX-Server-Version: 3.7.5\r\nX-Min-Cluster-Version: 3.0.0\r\n\
         Content-Length: {}\r\n\r\n",
        header(true).cluster_id,
        message.from,
        body.len()
    );
    let url = cluster.member(leader).peer_url();
    let answer = wire::told(url, &[head.as_bytes(), &body].concat()).await;
    assert!(
        answer.starts_with(b"HTTP/1.1 204"),
        "{}",
        answer.escape_ascii()
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn an_empty_range_end_means_one_key_on_every_member() {
    let _turn = beside_others().await;
    let kinds = [ServerKind::Ferrite, ServerKind::Etcd, ServerKind::Ferrite];
    let cluster = Cluster::builder().kinds(&kinds).start().await;
    let client = cluster.client(0);
    put(&client, "z", "stays").await;
    for member in cluster.members() {
        let endpoint = member.endpoint();
        put(&client, "a", "a").await;
        put(&client, "b", "b").await;
        let range: pb::RangeResponse = call(endpoint, "Range", &one_key("a")).await;
        assert_eq!((range.count, range.kvs.len()), (1, 1));
        let delete: pb::DeleteRangeResponse = call(endpoint, "DeleteRange", &one_key("a")).await;
        assert_eq!(delete.deleted, 1);
        let txn: pb::TxnResponse = call(endpoint, "Txn", &transaction("b")).await;
        assert!(txn.succeeded);
        assert!(matches!(
            &txn.responses[0].response,
            Some(pb::response_op::Response::ResponseRange(range)) if range.count == 1
        ));
    }
    for request in [field(5, &one_key("c")), field(6, &transaction("c"))] {
        put(&client, "c", "c").await;
        // A proposal is lost if the leader changes. Repeating it changes nothing.
        wait_until("the entry is applied", async || {
            propose(&cluster, &request).await;
            get(&client, "c").await.is_none()
        })
        .await;
    }
    for index in 0..kinds.len() {
        let client = cluster.client(index);
        assert_eq!(get(&client, "b").await, None);
        assert_eq!(get(&client, "z").await.as_deref(), Some("stays"));
    }
    let revision = put(&client, "last", "").await;
    cluster.wait_healthy().await;
    cluster.hash_kv_all(revision).await;
}
