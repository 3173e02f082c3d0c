//! The witness at its first start, beside a leader that is removed or deposed, and after a stall of its disk.

use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_witness::wire::{Extra, Heartbeat, Receiver};
use ferrite_witness::{Help, Record, Witness};
use prost::Message as _;

const LEADER: MemberId = MemberId(1);
const WITNESS: MemberId = MemberId(3);
const TERM: Term = Term(2);
/// The three entries of the bootstrap precede it.
const REMOVAL: LogIndex = LogIndex(4);

fn stating(help: Help) -> Extra {
    Extra::Heartbeat(Heartbeat {
        reads_reports: false,
        is_spare: false,
        receiver: Receiver::Witness(help),
    })
}

fn from_leader(kind: MessageType) -> Message {
    let extra = match kind {
        MessageType::MsgHeartbeat => stating(Help::OneCopy),
        _ => Extra::None,
    };
    extra.message(kind, LEADER, WITNESS, TERM)
}

/// An append of one entry, whose sender has committed all entries up to its removal.
fn append(previous_term: Term, entry: Entry) -> Message {
    Message {
        log_term: previous_term,
        index: entry.index - 1,
        commit: REMOVAL,
        entries: vec![Entry {
            term: TERM,
            ..entry
        }],
        ..from_leader(MessageType::MsgApp)
    }
}

fn new_record() -> Record {
    let members = (1..=3).map(|id| Member {
        id: MemberId(id),
        ..Member::default()
    });
    Record::new(WITNESS, Cluster::from_members(ClusterId(1), members))
}

#[test]
fn an_append_contradicts_a_committed_entry_only_if_its_sender_has_committed_its_own() {
    let record = new_record();
    let (first_term, index) = record.last();
    let mut witness = Witness::new(record, "w", 10);
    let other = Entry {
        index,
        ..Entry::default()
    };
    let mut message = append(first_term, other);
    message.commit = index - 1;
    assert_eq!(witness.step(message.clone()), Ok(()));
    assert_eq!(witness.record().last(), (first_term, index));
    message.commit = index;
    assert!(witness.step(message).is_err());
}

/// The witness must not get ahead of the member that remains.
#[test]
fn a_witness_that_stands_in_stores_no_entry_after_the_removal_of_its_leader() {
    let record = new_record();
    let first_term = record.last().0;
    let mut witness = Witness::new(record, "w", 10);
    let change = ConfChange {
        change_type: ConfChangeType::ConfChangeRemoveNode as i32,
        node_id: LEADER,
        ..ConfChange::default()
    };
    let removal = Entry {
        index: REMOVAL,
        entry_type: EntryType::EntryConfChange as i32,
        data: change.encode_to_vec().into(),
        ..Entry::default()
    };
    let write = Entry {
        index: REMOVAL + 1,
        ..Entry::default()
    };
    for message in [
        from_leader(MessageType::MsgHeartbeat),
        append(first_term, removal),
        append(TERM, write),
    ] {
        witness.step(message).expect("no fault");
    }
    assert!(witness.record().cluster.is_removed(LEADER));
    assert_eq!(witness.record().last(), (TERM, REMOVAL));
}

/// A leader of etcd renews leases without a quorum, so the vote must wait as long as after a lost link.
#[test]
fn a_witness_that_holds_a_removal_elects_another_member_after_an_election_timeout() {
    let record = new_record();
    let (log_term, index) = record.last();
    let mut witness = Witness::new(record, "w", 10);
    let mut heartbeat = from_leader(MessageType::MsgHeartbeat);
    stating(Help::ChangeHeld).write(&mut heartbeat);
    let request = Message {
        msg_type: MessageType::MsgPreVote as i32,
        from: MemberId(2),
        term: TERM + 1,
        log_term,
        index,
        ..Message::default()
    };
    let first_grant = (0..30).find(|_| {
        witness.step(heartbeat.clone()).expect("no fault");
        witness.step(request.clone()).expect("no fault");
        let (_, responses) = witness.take_write();
        witness.tick([LEADER, request.from].into());
        (responses.iter()).any(|it| it.msg_type() == MessageType::MsgPreVoteResp && !it.reject)
    });
    assert_eq!(first_grant, Some(10));
}

/// After a crash, a published witness with the record of its bootstrap would count as one that has lost its log.
#[test]
fn a_witness_publishes_itself_only_after_it_has_stored_an_entry_of_its_leader() {
    let record = new_record();
    let first_term = record.last().0;
    let mut witness = Witness::new(record, "w", 10);
    let publication = InternalRaftRequest {
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
            member_id: LEADER,
            member_attributes: Some(Attributes {
                name: "leader".into(),
                client_urls: vec!["http://leader:2379".into()],
            }),
        }),
        ..InternalRaftRequest::default()
    };
    let entry = Entry {
        index: REMOVAL,
        data: publication.encode_to_vec().into(),
        ..Entry::default()
    };
    witness.step(append(first_term, entry)).expect("no fault");
    witness.tick(Default::default());
    let is_proposal = |it: &Message| it.msg_type() == MessageType::MsgProp;
    assert!(!witness.take_messages().iter().any(is_proposal));
    let (write, after_sync) = witness.take_write();
    assert!(write.is_some() && after_sync.iter().any(is_proposal));
}

#[test]
fn a_witness_tries_its_disk_again_after_a_long_stall() {
    let mut witness = Witness::new(new_record(), "w", 10);
    let heartbeat = from_leader(MessageType::MsgHeartbeat);
    witness.step(heartbeat).expect("no fault");
    for write_ticks in [200, 0] {
        assert!(witness.take_write().0.is_some());
        (0..write_ticks).for_each(|_| witness.tick(Default::default()));
        witness.note_written();
        witness.tick(Default::default());
    }
    assert!(witness.take_write().0.is_none());
}
