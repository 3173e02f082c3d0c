//! The bytes of the borrowed fields. Other releases and etcd read them, so they never change.

use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_witness::wire::{Campaign, Extra, Heartbeat, Receiver, Status};
use ferrite_witness::{Help, Report};
use prost::Message as _;

/// Asserts that `extra` adds these fields to a message, in protobuf, and is read from them.
#[track_caller]
fn check(kind: MessageType, extra: Extra, fields: &[u8]) {
    check_in(plain(kind), extra, fields);
}

#[track_caller]
fn check_in(mut message: Message, extra: Extra, fields: &[u8]) {
    let mut expected = message.clone();
    expected.merge(fields).expect("protobuf");
    extra.write(&mut message);
    assert_eq!(message, expected);
    assert_eq!(Extra::read(&expected), extra);
}

fn plain(kind: MessageType) -> Message {
    Extra::None.message(kind, MemberId(1), MemberId(2), Term(5))
}

#[test]
fn a_heartbeat_keeps_its_bytes() {
    let member = |leader_priority, best_priority| Receiver::Member {
        leader_priority,
        best_priority,
    };
    let witness = |help: &[u8]| {
        [
            b"\x28\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x50\x01",
            help,
        ]
        .concat()
    };
    for (reads_reports, is_spare, receiver, fields) in [
        (false, false, member(1, 1), vec![]),
        (
            true,
            true,
            member(0, 6),
            b"\x28\x01\x30\x07\x50\x01\x68\x01".to_vec(),
        ),
        (true, false, Receiver::Witness(Help::None), witness(b"")),
        (
            true,
            false,
            Receiver::Witness(Help::OneCopy),
            witness(b"\x30\x01"),
        ),
        (
            true,
            false,
            Receiver::Witness(Help::ChangeHeld),
            witness(b"\x30\x02"),
        ),
    ] {
        let heartbeat = Heartbeat {
            reads_reports,
            is_spare,
            receiver,
        };
        check(
            MessageType::MsgHeartbeat,
            Extra::Heartbeat(heartbeat),
            &fields,
        );
    }
}

#[test]
fn a_heartbeat_response_keeps_its_bytes() {
    let with_receipt = || Message {
        commit: LogIndex(9),
        ..plain(MessageType::MsgHeartbeatResp)
    };
    let of_etcd = Report {
        write_ticks: 0,
        candidates: None,
    };
    check_in(with_receipt(), Extra::Status(of_etcd.into()), b"");
    let status = Status {
        priority: 2,
        report: Report {
            write_ticks: 12,
            candidates: Some(3),
        },
        waits_for_database: true,
        lacks_receipt: true,
    };
    check_in(
        with_receipt(),
        Extra::Status(status),
        b"\x28\x03\x30\x0c\x40\x00\x50\x01\x58\x04",
    );
}

#[test]
fn the_messages_of_an_election_keep_their_bytes() {
    use MessageType::{MsgPreVote, MsgPreVoteResp, MsgVote, MsgVoteResp};
    let (entry, named) = ((Term(4), LogIndex(9)), b"\x3a\x06\x08\x01\x10\x04\x18\x09");
    for kind in [MsgPreVote, MsgVote] {
        for (campaign, change, fields) in [
            (Campaign::Timeout, Some(entry), &named[..]),
            (Campaign::Early, None, b"\x62\x0dCampaignEarly"),
            (Campaign::Transfer, None, b"\x62\x10CampaignTransfer"),
        ] {
            let request = Message {
                log_term: Term(4),
                ..plain(kind)
            };
            check_in(request, Extra::VoteRequest { campaign, change }, fields);
        }
    }
    for kind in [MsgPreVoteResp, MsgVoteResp] {
        let response = |change, witness_log| Extra::VoteResponse {
            change,
            witness_log,
        };
        check(kind, response(Some(entry), None), named);
        let marked = Message {
            commit: LogIndex(u64::MAX),
            ..plain(kind)
        };
        check_in(marked, response(None, Some(entry)), b"\x28\x04\x30\x09");
    }
    check(
        MsgPreVote,
        Extra::Challenge(Some(0x0102)),
        b"\x62\x08\x02\x01\0\0\0\0\0\0",
    );
    check(
        MsgPreVoteResp,
        Extra::Answer(Some(0x0102)),
        b"\x50\x01\x62\x08\x02\x01\0\0\0\0\0\0",
    );
    check(
        MsgPreVote,
        Extra::CommitNotice(entry),
        b"\x20\x01\x28\x04\x30\x09\x62\x0eferrite commit",
    );
}

#[test]
fn reads_snapshots_and_emptied_entries_keep_their_bytes() {
    check(
        MessageType::MsgReadIndex,
        Extra::Padding(3),
        b"\x62\x03\0\0\0",
    );
    check(
        MessageType::MsgSnap,
        Extra::WithoutDatabase,
        b"\x62\x0fferrite witness",
    );
    let mut append = plain(MessageType::MsgApp);
    append.entries.push(Entry {
        data: "a value".into(),
        ..Entry::default()
    });
    assert_eq!(Extra::read(&append), Extra::None);
    Extra::Emptied.write(&mut append);
    assert_eq!(append.entries[0].data, "\0witness");
    assert_eq!(Extra::read(&append), Extra::Emptied);
}
