//! The codec of the fields that members borrow in raft messages, and that etcd does not read. See `docs/reference/formats/witness.md`.
//!
//! No other module knows which field carries which value.

use ferrite_membership::{attributes, bootstrap::BOOTSTRAP_TERM};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;

use crate::gate::Help;
use crate::report::Report;

/// The priority of etcd. A priority is sent XOR this value, so that the default is an absent field.
pub const PRIORITY_DEFAULT: u64 = 1;

const EARLY_CAMPAIGN: &[u8] = b"CampaignEarly";
const TRANSFER_CAMPAIGN: &[u8] = b"CampaignTransfer";
const WITHOUT_DATABASE: &[u8] = b"ferrite witness";
const COMMIT_NOTICE: &[u8] = b"ferrite commit";
/// The `commit` of each response of a witness.
const FROM_WITNESS: LogIndex = LogIndex::MAX;
/// The `logTerm` of a heartbeat whose sender decides for the witness.
const FOR_WITNESS: Term = Term::MAX;
/// The data of an emptied entry. No request begins with a zero byte, so no program takes it for one, or for a leader's empty entry.
const EMPTIED: &[u8] = b"\0witness";

/// The term and the index of an entry.
pub type EntryId = (Term, LogIndex);

/// What a message says beyond raft's own protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extra {
    /// The message borrows no field.
    None,
    /// A heartbeat.
    Heartbeat(Heartbeat),
    /// A response to a heartbeat.
    Status(Status),
    /// A request for a vote or a pre-vote.
    VoteRequest {
        /// Why the election has begun.
        campaign: Campaign,
        /// The sender's last membership change, or a later committed entry.
        change: Option<EntryId>,
    },
    /// A response to such a request.
    VoteResponse {
        /// As in the request.
        change: Option<EntryId>,
        /// The last entry of a witness.
        witness_log: Option<EntryId>,
    },
    /// A request for a pre-vote with an empty log, which no candidate has. It holds the sender's time, in ticks.
    Challenge(Option<u64>),
    /// The refusal of a challenge, which repeats that time. Only Ferrite sends it, and only after a sync of its log.
    Answer(Option<u64>),
    /// A witness names a committed entry. etcd takes that for a pre-vote of a past term, and refuses it with its own term.
    CommitNotice(EntryId),
    /// The entries are for a witness. Only those about the membership have their data.
    Emptied,
    /// The snapshot is for a witness. No database follows it.
    WithoutDatabase,
    /// A read carries this many bytes, with which its sender tries a link.
    Padding(usize),
}

/// What a leader states in each heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// Whether the leader reads the [`Report`] in the response. etcd does not.
    pub reads_reports: bool,
    /// Whether a quorum without the receiver stores and applies entries.
    pub is_spare: bool,
    /// What the leader takes the receiver for.
    pub receiver: Receiver,
}

/// The part of a heartbeat that depends on the role of its receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receiver {
    /// A member with data. etcd takes a witness for one too.
    Member {
        /// The priority of the leader.
        leader_priority: u64,
        /// The highest priority among its current followers.
        best_priority: u64,
    },
    /// A witness. The leader sends it only what it may acknowledge.
    Witness(Help),
}

/// What a follower states in each response to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// Its priority.
    pub priority: u64,
    /// The speed of its log, and the voters that it could elect a leader with.
    pub report: Report,
    /// Whether its next entry waits for the database.
    pub waits_for_database: bool,
    /// Whether the response has no receipt, which raft itself writes and reads.
    pub lacks_receipt: bool,
}

impl From<Report> for Status {
    fn from(report: Report) -> Status {
        Status {
            priority: PRIORITY_DEFAULT,
            report,
            waits_for_database: false,
            lacks_receipt: false,
        }
    }
}

/// Why an election has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Campaign {
    /// The election timeout has passed.
    Timeout,
    /// The process of the leader seems to have ended.
    Early,
    /// The leader has ordered it.
    Transfer,
}

impl Campaign {
    /// Reads a request for a vote or a pre-vote.
    pub fn of(request: &Message) -> Campaign {
        match &request.context[..] {
            EARLY_CAMPAIGN => Campaign::Early,
            TRANSFER_CAMPAIGN => Campaign::Transfer,
            _ => Campaign::Timeout,
        }
    }
}

impl Extra {
    /// Decodes a message. Any content is valid.
    pub fn read(message: &Message) -> Extra {
        use MessageType::*;
        let entry = (message.log_term, message.index);
        let change = || message.entries.first().map(|it| (it.term, it.index));
        let time = || message.context[..].try_into().ok().map(u64::from_le_bytes);
        let number = |field: LogIndex| field.0.min(u32::MAX.into()) as usize;
        match message.msg_type() {
            _ if message.entries.iter().any(is_emptied) => Extra::Emptied,
            MsgHeartbeat => Extra::Heartbeat(Heartbeat {
                reads_reports: message.reject,
                is_spare: message.vote != MemberId::NONE,
                receiver: match entry {
                    (FOR_WITNESS, LogIndex(0)) => Receiver::Witness(Help::None),
                    (FOR_WITNESS, LogIndex(2)) => Receiver::Witness(Help::ChangeHeld),
                    (FOR_WITNESS, _) => Receiver::Witness(Help::OneCopy),
                    (leader, best) => Receiver::Member {
                        leader_priority: leader.0 ^ PRIORITY_DEFAULT,
                        best_priority: best.0 ^ PRIORITY_DEFAULT,
                    },
                },
            }),
            MsgHeartbeatResp => Extra::Status(Status {
                priority: message.log_term.0 ^ PRIORITY_DEFAULT,
                report: Report {
                    write_ticks: number(message.index),
                    candidates: number(message.reject_hint).checked_sub(1),
                },
                waits_for_database: message.reject,
                lacks_receipt: message.commit == LogIndex::ZERO,
            }),
            MsgPreVote if message.term == BOOTSTRAP_TERM && message.context == COMMIT_NOTICE => {
                Extra::CommitNotice(entry)
            }
            MsgPreVote if message.log_term == Term::ZERO => Extra::Challenge(time()),
            MsgPreVote | MsgVote => Extra::VoteRequest {
                campaign: Campaign::of(message),
                change: change(),
            },
            MsgPreVoteResp if !message.context.is_empty() => Extra::Answer(time()),
            MsgPreVoteResp | MsgVoteResp => Extra::VoteResponse {
                change: change(),
                witness_log: (message.commit == FROM_WITNESS).then_some(entry),
            },
            MsgSnap if message.context == WITHOUT_DATABASE => Extra::WithoutDatabase,
            MsgReadIndex => Extra::Padding(message.context.len()),
            _ => Extra::None,
        }
    }

    /// Encodes this value into a message of the matching type.
    pub fn write(self, message: &mut Message) {
        let time =
            |ticks: Option<u64>| Vec::from_iter(ticks.into_iter().flat_map(u64::to_le_bytes));
        match self {
            Extra::None => {}
            Extra::Heartbeat(heartbeat) => {
                message.reject = heartbeat.reads_reports;
                message.vote = MemberId(heartbeat.is_spare.into());
                (message.log_term, message.index) = match heartbeat.receiver {
                    Receiver::Witness(help) => (FOR_WITNESS, LogIndex(help as u64)),
                    Receiver::Member {
                        leader_priority,
                        best_priority,
                    } => (
                        Term(leader_priority ^ PRIORITY_DEFAULT),
                        LogIndex(best_priority ^ PRIORITY_DEFAULT),
                    ),
                };
            }
            Extra::Status(status) => {
                let candidates = status.report.candidates;
                message.log_term = Term(status.priority ^ PRIORITY_DEFAULT);
                message.index = LogIndex(status.report.write_ticks as u64);
                message.reject_hint = LogIndex(candidates.map_or(0, |it| it as u64 + 1));
                message.reject = status.waits_for_database;
                if status.lacks_receipt {
                    message.commit = LogIndex::ZERO;
                }
            }
            Extra::VoteRequest { campaign, change } => {
                message.entries = naming(change);
                message.context = match campaign {
                    Campaign::Timeout => Default::default(),
                    Campaign::Early => EARLY_CAMPAIGN.into(),
                    Campaign::Transfer => TRANSFER_CAMPAIGN.into(),
                };
            }
            Extra::VoteResponse {
                change,
                witness_log,
            } => {
                message.entries = naming(change);
                (message.log_term, message.index) = witness_log.unwrap_or_default();
            }
            Extra::Challenge(ticks) => message.context = time(ticks).into(),
            Extra::Answer(ticks) => (message.reject, message.context) = (true, time(ticks).into()),
            Extra::CommitNotice(entry) => {
                (message.term, message.context) = (BOOTSTRAP_TERM, COMMIT_NOTICE.into());
                (message.log_term, message.index) = entry;
            }
            Extra::Emptied => replace_values(message, EMPTIED),
            Extra::WithoutDatabase => message.context = WITHOUT_DATABASE.into(),
            Extra::Padding(0) => message.context.clear(),
            Extra::Padding(bytes) => message.context = vec![0; bytes].into(),
        }
    }

    /// Returns a new message with this value.
    pub fn message(self, kind: MessageType, from: MemberId, to: MemberId, term: Term) -> Message {
        let mut message = Message {
            msg_type: kind as i32,
            from,
            to,
            term,
            ..Message::default()
        };
        self.write(&mut message);
        message
    }
}

/// The entries with which a message of an election names a change. A witness would take an ordinary entry for a write.
fn naming(change: Option<EntryId>) -> Vec<Entry> {
    Vec::from_iter(change.map(|(term, index)| Entry {
        term,
        index,
        entry_type: EntryType::EntryConfChange as i32,
        ..Entry::default()
    }))
}

/// Marks a message as that of a witness.
pub(crate) fn from_witness(message: Message) -> Message {
    Message {
        commit: FROM_WITNESS,
        ..message
    }
}

/// Whether a witness has sent this message; `None` if the message cannot tell. A member may pass on the request of another one,
/// and etcd does that with a proposal under its own ID. No member passes on a response or a request for votes.
pub fn is_from_witness(message: &Message) -> Option<bool> {
    use MessageType::{MsgProp, MsgReadIndex, MsgTransferLeader};
    let may_be_forwarded = matches!(
        message.msg_type(),
        MsgProp | MsgReadIndex | MsgTransferLeader
    );
    (!may_be_forwarded).then_some(message.commit == FROM_WITNESS)
}

/// Returns the message with which a witness names a committed entry, unless all members begin with that entry.
pub(crate) fn commit_notice(from: MemberId, to: MemberId, entry: EntryId) -> Option<Message> {
    let notice = Extra::CommitNotice(entry).message(MessageType::MsgPreVote, from, to, Term::ZERO);
    (entry.0 > BOOTSTRAP_TERM).then(|| from_witness(notice))
}

/// Returns an empty append of `term`, from which etcd learns that an entry is committed.
///
/// It changes no log, and raft compares the term of the entry. It has no sender, so the receiver records no leader.
pub fn commit_reminder(to: MemberId, term: Term, (log_term, index): EntryId) -> Message {
    Message {
        msg_type: MessageType::MsgApp as i32,
        from: MemberId::NONE,
        to,
        term,
        index,
        log_term,
        commit: index,
        ..Message::default()
    }
}

/// Whether an entry has lost its data on the way to a witness.
pub fn is_emptied(entry: &Entry) -> bool {
    entry.data == EMPTIED
}

/// Empties all entries but those about the membership.
pub fn drop_values(message: &mut Message) {
    replace_values(message, b"");
}

/// The entries that keep their data are copied, so that they keep no larger buffer alive.
fn replace_values(message: &mut Message, replacement: &'static [u8]) {
    for entry in &mut message.entries {
        let is_kept = entry.entry_type != EntryType::EntryNormal as i32
            || attributes::are_set_by(&entry.data);
        entry.data = match is_kept {
            true => entry.data.to_vec().into(),
            false => replacement.into(),
        };
    }
}

/// Whether an entry removes this member.
pub fn removes(entry: &Entry, id: MemberId) -> bool {
    removed_by(entry) == Some(id)
}

/// The member that an entry removes.
pub fn removed_by(entry: &Entry) -> Option<MemberId> {
    let change = change_in(entry)?;
    (change.change_type == ConfChangeType::ConfChangeRemoveNode as i32).then_some(change.node_id)
}

/// The change of the membership that an entry holds.
pub fn change_in(entry: &Entry) -> Option<ConfChange> {
    let is_change = entry.entry_type == EntryType::EntryConfChange as i32;
    is_change
        .then(|| ConfChange::decode(entry.data.clone()))?
        .ok()
}
