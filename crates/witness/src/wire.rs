//! What members tell each other in fields of raft messages that etcd does not read. See `docs/reference/formats/witness.md`.

use ferrite_membership::{attributes, bootstrap::BOOTSTRAP_TERM};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;

use crate::gate::Help;

/// The context of a vote request in an early election.
pub const EARLY_CAMPAIGN: &[u8] = b"CampaignEarly";
/// The context of a `MsgSnap` that no database follows.
pub const WITHOUT_DATABASE: &[u8] = b"ferrite witness";
/// The context of a message that only names a committed entry.
const COMMIT_NOTICE: &[u8] = b"ferrite commit";
/// The `commit` of each response of a witness.
pub(crate) const FROM_WITNESS: LogIndex = LogIndex::MAX;
/// The `logTerm` of a heartbeat whose sender decides for the witness.
const FOR_WITNESS: Term = Term::MAX;

/// The data of an emptied entry. No request begins with a zero byte, so no program takes it for one, or for a leader's empty entry.
const EMPTIED: &[u8] = b"\0witness";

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
/// etcd takes it for a pre-vote of a past term, and refuses it with its own term.
pub(crate) fn commit_notice(
    from: MemberId,
    to: MemberId,
    (log_term, index): (Term, LogIndex),
) -> Option<Message> {
    (log_term > BOOTSTRAP_TERM).then(|| Message {
        msg_type: MessageType::MsgPreVote as i32,
        from,
        to,
        term: BOOTSTRAP_TERM,
        log_term,
        index,
        commit: FROM_WITNESS,
        context: COMMIT_NOTICE.into(),
        ..Message::default()
    })
}

/// Whether the `log_term` and the `index` of this message name a committed entry.
pub fn is_commit_notice(message: &Message) -> bool {
    message.term == BOOTSTRAP_TERM && message.context == COMMIT_NOTICE
}

/// Returns an empty append of `term`, from which etcd learns that an entry is committed.
///
/// It changes no log, and raft compares the term of the entry. It has no sender, so the receiver records no leader.
pub fn commit_reminder(to: MemberId, term: Term, (log_term, index): (Term, LogIndex)) -> Message {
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

/// Prepares a message of a leader for its witness.
pub fn address_to_witness(message: &mut Message, help: Help) {
    match message.msg_type() {
        MessageType::MsgHeartbeat => {
            (message.log_term, message.index) = (FOR_WITNESS, LogIndex(help as u64))
        }
        MessageType::MsgSnap => message.context = WITHOUT_DATABASE.into(),
        _ => replace_values(message, EMPTIED),
    }
}

/// What the sender of this heartbeat needs, if it decides that.
pub(crate) fn decision_in(heartbeat: &Message) -> Option<Help> {
    (heartbeat.log_term == FOR_WITNESS).then_some(match heartbeat.index.0 {
        0 => Help::None,
        2 => Help::ChangeHeld,
        _ => Help::OneCopy,
    })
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
