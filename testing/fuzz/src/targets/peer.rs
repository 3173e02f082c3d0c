//! Input from other members: both kinds of streams, in chunks. Every decoded message goes to a consensus core,
//! which must not panic.

use bytes::BytesMut;
use ferrite_fixtures as fixtures;
use ferrite_peer::codec::{MessageDecoder, MsgAppDecoder, MsgAppEncoder, encode_message};
use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{Config, MemStorage, RawNode, Storage, decode_conf_change};

use crate::{Target, feature};

/// The msgapp stream.
pub const MSGAPP: Target = Target {
    name: "msgapp_stream",
    about: "a stream of appends in its stateful form, in pieces, each message into a consensus core",
    run: msgapp,
    seeds: msgapp_seeds,
    len_max: 4096,
};

/// The message stream.
pub const MESSAGES: Target = Target {
    name: "message_stream",
    about: "a stream of messages, in pieces, each into a consensus core",
    run: messages,
    seeds: message_seeds,
    len_max: 4096,
};

/// Maximum number of messages for the core, because each takes some time.
const STEPS_MAX: usize = 64;

/// Member 1 of a cluster of 1, 2 and 3. Its log has the entries 1 to 5, of which 3 are committed.
struct Core {
    raw: RawNode<MemStorage>,
    steps: usize,
    /// Term, vote and commit index before the last message. They must never be reset.
    before: (Term, MemberId, LogIndex),
}

impl Core {
    fn new() -> Self {
        let mut storage = MemStorage::with_conf_state(fixtures::voters([1, 2, 3]));
        let entries: Vec<Entry> = (1..=5).map(|index| entry(index, 1, b"")).collect();
        storage
            .append(&entries)
            .unwrap_or_else(|error| panic!("an empty log takes entries: {error}"));
        storage.set_hard_state(fixtures::hard_state(Term(1), MemberId::NONE, LogIndex(3)));
        let config = Config {
            id: MemberId(1),
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let raw = RawNode::new(config, storage)
            .unwrap_or_else(|error| panic!("a sound core starts: {error}"));
        let mut core = Core {
            raw,
            steps: 0,
            before: Default::default(),
        };
        core.work();
        core
    }

    fn step(&mut self, message: Message) {
        if self.steps == STEPS_MAX {
            return;
        }
        self.steps += 1;
        let kind = message.msg_type;
        match self.raw.step(message) {
            Ok(()) => feature(&format!("taken {}", "k".repeat(kind.clamp(0, 32) as usize))),
            Err(error) => feature(&error.to_string()),
        }
        self.work();
    }

    fn work(&mut self) {
        let mut rounds = 0;
        while self.raw.has_ready() {
            rounds += 1;
            assert!(rounds < 1_000, "a core that never has done all its work");
            let ready = self.raw.ready();
            if let Some(state) = ready.hard_state {
                let (term, vote, commit) = self.before;
                assert!(
                    state.term >= term && state.commit >= commit,
                    "taken back: {:?} after {:?}",
                    state,
                    self.before
                );
                assert!(
                    state.term > term || vote == MemberId::NONE || state.vote == vote,
                    "a second vote in term {term}"
                );
                self.before = (state.term, state.vote, state.commit);
                self.raw.storage_mut().set_hard_state(state);
            }
            if let Some(snapshot) = ready.snapshot {
                feature("a snapshot");
                self.raw
                    .storage_mut()
                    .apply_snapshot(snapshot)
                    .unwrap_or_else(|error| panic!("a snapshot handed out is in order: {error}"));
            }
            self.raw
                .storage_mut()
                .append(&ready.entries)
                .unwrap_or_else(|error| panic!("entries handed out fit: {error}"));
            for entry in &ready.committed_entries {
                feature("committed");
                if let Ok(change) = decode_conf_change(entry)
                    && let Err(error) = self.raw.apply_conf_change(entry.index, &change)
                {
                    feature(&error.to_string());
                }
            }
            self.raw.advance();
        }
        let last = self.raw.storage().last_index();
        let commit = self.raw.basic_status().hard_state.commit;
        assert!(commit <= last, "committed {commit}, the log ends at {last}");
    }
}

/// Returns the input in chunks. The first byte determines their size.
fn chunks(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (size, rest) = bytes
        .split_first()
        .map_or((1, bytes), |(size, rest)| (usize::from(*size), rest));
    rest.chunks(size.max(1) * 4)
}

fn msgapp(bytes: &[u8]) {
    let mut decoder = MsgAppDecoder::new(MemberId(1), MemberId(2));
    let mut core = Core::new();
    let mut all = Vec::new();
    'stream: for chunk in chunks(bytes) {
        decoder.feed(chunk);
        loop {
            match decoder.next_message() {
                Ok(Some(message)) => {
                    all.push(message.clone());
                    core.step(message);
                }
                Ok(None) => break,
                Err(error) => {
                    feature(&error.to_string());
                    break 'stream;
                }
            }
        }
    }
    // A decoded message that is encoded again must be decoded to the same message. The short form contains neither
    // sender nor recipient, and only consecutive entries, so skip messages that Ferrite would not send on this
    // stream.
    let (mut encoder, mut decoder) = (
        MsgAppEncoder::default(),
        MsgAppDecoder::new(MemberId(1), MemberId(2)),
    );
    for message in all {
        let fits_stream = message.msg_type == MessageType::MsgApp as i32
            && (message.from, message.to) == (MemberId(2), MemberId(1))
            && message.term != Term::ZERO
            && follow(&message);
        if !fits_stream {
            continue;
        }
        let mut out = BytesMut::new();
        encoder.encode(&message, &mut out);
        decoder.feed(&out);
        match decoder.next_message() {
            Ok(Some(again)) => {
                assert_eq!(again.entries, message.entries, "said again");
                assert_eq!(
                    (again.term, again.log_term, again.index, again.commit),
                    (
                        message.term,
                        message.log_term,
                        message.index,
                        message.commit
                    ),
                    "said again"
                );
            }
            Ok(None) => panic!("half a message came out of an encoder"),
            Err(error) => panic!("what we encode we cannot read: {error}"),
        }
    }
}

fn follow(message: &Message) -> bool {
    message
        .entries
        .iter()
        .zip(1u64..)
        .all(|(entry, at)| Some(entry.index.0) == message.index.0.checked_add(at))
}

fn messages(bytes: &[u8]) {
    let mut decoder = MessageDecoder::new(1 << 20);
    let mut core = Core::new();
    for chunk in chunks(bytes) {
        decoder.feed(chunk);
        loop {
            match decoder.next_message() {
                Ok(Some(message)) => {
                    let mut out = BytesMut::new();
                    encode_message(&message, &mut out);
                    let mut second = MessageDecoder::new(1 << 21);
                    second.feed(&out);
                    match second.next_message() {
                        Ok(Some(again)) => assert_eq!(again, message, "said again"),
                        other => panic!("what we encode we cannot read: {other:?}"),
                    }
                    core.step(message);
                }
                Ok(None) => break,
                Err(error) => return feature(&error.to_string()),
            }
        }
    }
}

fn entry(index: u64, term: u64, data: &[u8]) -> Entry {
    fixtures::entry(LogIndex(index), Term(term), data.to_vec())
}

fn message(kind: MessageType, term: u64) -> Message {
    fixtures::message(kind, MemberId(2), MemberId(1), Term(term))
}

fn append(term: u64, index: u64, entries: &[Entry], commit: u64) -> Message {
    Message {
        log_term: Term(term),
        index: LogIndex(index),
        entries: entries.to_vec(),
        commit: LogIndex(commit),
        ..message(MessageType::MsgApp, term)
    }
}

fn msgapp_seeds() -> Vec<Vec<u8>> {
    let stream = |messages: &[Message]| {
        let (mut encoder, mut out) = (MsgAppEncoder::default(), BytesMut::new());
        out.extend_from_slice(&[255]);
        for message in messages {
            encoder.encode(message, &mut out);
        }
        out.to_vec()
    };
    let first = Message {
        log_term: Term(1),
        ..append(2, 5, &[entry(6, 2, b"a")], 5)
    };
    vec![
        stream(&[
            first.clone(),
            append(2, 6, &[entry(7, 2, b"b"), entry(8, 2, b"")], 6),
            ferrite_peer::codec::link_heartbeat(),
            append(2, 8, &[], 8),
        ]),
        stream(&[
            first,
            append(3, 4, &[entry(5, 3, b"other"), entry(6, 3, b"")], 9),
        ]),
    ]
}

fn message_seeds() -> Vec<Vec<u8>> {
    let kinds = [
        MessageType::MsgHup,
        MessageType::MsgBeat,
        MessageType::MsgProp,
        MessageType::MsgApp,
        MessageType::MsgAppResp,
        MessageType::MsgVote,
        MessageType::MsgVoteResp,
        MessageType::MsgSnap,
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResp,
        MessageType::MsgUnreachable,
        MessageType::MsgSnapStatus,
        MessageType::MsgCheckQuorum,
        MessageType::MsgTransferLeader,
        MessageType::MsgTimeoutNow,
        MessageType::MsgReadIndex,
        MessageType::MsgReadIndexResp,
        MessageType::MsgPreVote,
        MessageType::MsgPreVoteResp,
    ];
    let mut seeds = Vec::new();
    let mut all = BytesMut::new();
    all.extend_from_slice(&[2]);
    for kind in kinds {
        let mut one = message(kind, 2);
        one.index = LogIndex(5);
        one.log_term = Term(1);
        one.commit = LogIndex(5);
        one.context = vec![1; 8].into();
        if kind == MessageType::MsgProp {
            one.term = Term::ZERO;
            one.entries = vec![entry(0, 0, b"proposed")];
        }
        if kind == MessageType::MsgSnap {
            one.snapshot = Some(fixtures::snapshot(
                LogIndex(9),
                Term(2),
                Some(fixtures::voters([1, 2])),
                "",
            ));
        }
        encode_message(&one, &mut all);
        let mut alone = BytesMut::new();
        alone.extend_from_slice(&[255]);
        encode_message(&one, &mut alone);
        seeds.push(alone.to_vec());
    }
    seeds.push(all.to_vec());
    // The member is elected and then receives a response.
    let mut led = BytesMut::new();
    led.extend_from_slice(&[255]);
    for one in [
        message(MessageType::MsgTimeoutNow, 1),
        message(MessageType::MsgVoteResp, 2),
        Message {
            index: LogIndex(6),
            ..message(MessageType::MsgAppResp, 2)
        },
        Message {
            reject: true,
            reject_hint: LogIndex(2),
            index: LogIndex(6),
            ..message(MessageType::MsgAppResp, 2)
        },
    ] {
        encode_message(&one, &mut led);
    }
    seeds.push(led.to_vec());
    seeds
}
