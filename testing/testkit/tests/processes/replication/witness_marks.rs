//! No member with data is taken for a witness, and none stores what is meant for one.

use ferrite_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use ferrite_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_testkit::ServerKind::{self, Etcd, Etcd35, Etcd36, Ferrite};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, put_until_accepted, wait_until};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::two_sites::{third_voter, two_sites};
use crate::support::wire;
use crate::{beside_others, get};

/// Delivers a raft message to a member, as a late request of its sender.
async fn deliver(cluster: &Cluster, to: usize, mut message: Message) {
    let header = calls::status(&cluster.client(to)).await.header;
    let header = header.expect("a header");
    message.to = MemberId(header.member_id);
    let body = message.encode_to_vec();
    let head = format!(
        "POST /raft HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\nX-Server-From: {:x}\r\n\
         X-Server-Version: 3.7.5\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {:x}\r\n\r\n",
        body.len(),
        message.from,
        header.cluster_id
    );
    let request = [head.as_bytes(), &body].concat();
    // etcd may take seconds to close the connection.
    let (mut stream, mut status) = (wire::connect(cluster.member(to).peer_url()).await, [0; 12]);
    stream.write_all(&request).await.expect("a request");
    let response = tokio::time::timeout(WAIT_TIMEOUT, stream.read_exact(&mut status)).await;
    assert_eq!(&status, b"HTTP/1.1 204", "{response:?}");
}

/// The proposal with which a witness publishes this name to a leader of Ferrite.
fn publication(id: MemberId, name: &str) -> Message {
    let request = InternalRaftRequest {
        header: Some(RequestHeader::default()),
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
            member_id: id,
            member_attributes: Some(Attributes {
                name: name.into(),
                client_urls: Vec::new(),
            }),
        }),
        ..InternalRaftRequest::default()
    };
    Message {
        msg_type: MessageType::MsgProp as i32,
        from: id,
        commit: LogIndex::MAX,
        entries: vec![Entry {
            data: request.encode_to_vec().into(),
            ..Entry::default()
        }],
        ..Message::default()
    }
}

async fn etcd_keeps_its_data(kind: ServerKind) {
    let cluster = two_sites(Ferrite, kind).election_ms(2_000).start().await;
    let witness = MemberId(third_voter(&cluster, "m2+witness").await.id);
    cluster.move_leader(0).await;
    let leader = cluster.client(0);
    let keys = Vec::from_iter((0..20).map(|number| format!("key{number}")));
    for key in &keys {
        deliver(&cluster, 1, publication(witness, "m2+witness")).await;
        put_until_accepted(&leader, key).await;
    }
    for key in &keys {
        assert!(get(&cluster.client(1), key).await.is_some(), "{key}");
    }
    assert!(!cluster.member(0).log_contains("another program runs"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR, ETCD_36_DIR"]
async fn etcd_is_not_taken_for_the_witness_whose_proposal_it_forwards() {
    let _shared = beside_others().await;
    for kind in [Etcd, Etcd36, Etcd35] {
        etcd_keeps_its_data(kind).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_data_refuses_an_emptied_entry() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().members(2);
    let cluster = builder.election_ms(crate::STABLE_ELECTION_MS).start().await;
    let leader = cluster.leader().await;
    let (follower, client) = (1 - leader, cluster.client(1 - leader));
    put_until_accepted(&client, "before").await;
    let status = calls::status(&client).await;
    let (term, last) = (Term(status.raft_term), LogIndex(status.raft_index));
    let append = Message {
        msg_type: MessageType::MsgApp as i32,
        from: MemberId(status.leader),
        term,
        log_term: term,
        index: last,
        entries: vec![Entry {
            index: last + 1,
            term,
            data: b"\0witness"[..].into(),
            ..Entry::default()
        }],
        ..Message::default()
    };
    deliver(&cluster, follower, append).await;
    wait_until("the refusal is logged", async || {
        (cluster.member(follower)).log_contains("takes this member for a witness")
    })
    .await;
    put_until_accepted(&cluster.client(leader), "after").await;
    assert!(get(&client, "after").await.is_some());
}
