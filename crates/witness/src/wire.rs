//! What members tell each other in fields of raft messages that etcd does not read. See `docs/reference/formats/witness.md`.

use ferrite_membership::attributes;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;

/// The context of a vote request in an early election.
pub const EARLY_CAMPAIGN: &[u8] = b"CampaignEarly";
/// The context of a `MsgSnap` that no database follows.
pub const WITHOUT_DATABASE: &[u8] = b"ferrite witness";
/// The `commit` of each response of a witness.
pub(crate) const FROM_WITNESS: LogIndex = LogIndex::MAX;
/// The `logTerm` of a heartbeat whose sender decides for the witness.
const FOR_WITNESS: Term = Term::MAX;

/// Whether a message is the response of a witness.
pub fn is_from_witness(message: &Message) -> bool {
    message.commit == FROM_WITNESS
}

/// Prepares a message of a leader for its witness.
pub fn address_to_witness(message: &mut Message, has_one_copy: bool) {
    match message.msg_type() {
        MessageType::MsgHeartbeat => {
            (message.log_term, message.index) = (FOR_WITNESS, LogIndex(has_one_copy.into()))
        }
        MessageType::MsgSnap => message.context = WITHOUT_DATABASE.into(),
        _ => drop_values(message),
    }
}

/// Whether writes have one copy, if the sender of this heartbeat decides that.
pub(crate) fn decision_in(heartbeat: &Message) -> Option<bool> {
    (heartbeat.log_term == FOR_WITNESS).then_some(heartbeat.index != LogIndex::ZERO)
}

/// Empties all entries but those about the membership. These are copied, so that they keep no larger buffer alive.
pub fn drop_values(message: &mut Message) {
    for entry in &mut message.entries {
        let is_kept = entry.entry_type != EntryType::EntryNormal as i32
            || attributes::are_set_by(&entry.data);
        entry.data = if is_kept {
            entry.data.to_vec()
        } else {
            Vec::new()
        }
        .into();
    }
}

/// Whether an entry removes this member.
pub fn removes(entry: &Entry, id: MemberId) -> bool {
    entry.entry_type == EntryType::EntryConfChange as i32
        && ConfChange::decode(entry.data.clone()).is_ok_and(|it| {
            (it.change_type, it.node_id) == (ConfChangeType::ConfChangeRemoveNode as i32, id)
        })
}
