//! Message types, their permitted senders, and the validation of received messages.

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::error::Error;

/// The ID that stands for no member.
pub const NONE: MemberId = MemberId::NONE;
/// Recipient of log writes, if asynchronous storage writes are enabled.
pub const LOCAL_APPEND_THREAD: MemberId = MemberId::MAX;
/// Recipient of entries to apply, if asynchronous storage writes are enabled.
pub const LOCAL_APPLY_THREAD: MemberId = MemberId(u64::MAX - 1);

/// Context of a vote request from a leadership transfer. It overrides leader leases.
pub(crate) const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// Whether messages of this type are never sent between members.
#[must_use]
pub fn is_local_msg(kind: MessageType) -> bool {
    use MessageType::*;
    matches!(
        kind,
        MsgHup
            | MsgBeat
            | MsgUnreachable
            | MsgSnapStatus
            | MsgCheckQuorum
            | MsgStorageAppend
            | MsgStorageAppendResp
            | MsgStorageApply
            | MsgStorageApplyResp
    )
}

/// Whether messages of this type are responses. They are accepted only from known members.
#[must_use]
pub fn is_response_msg(kind: MessageType) -> bool {
    use MessageType::*;
    matches!(
        kind,
        MsgAppResp
            | MsgVoteResp
            | MsgHeartbeatResp
            | MsgUnreachable
            | MsgReadIndexResp
            | MsgPreVoteResp
            | MsgStorageAppendResp
            | MsgStorageApplyResp
    )
}

/// Whether this is the ID of a local thread.
#[must_use]
pub fn is_local_target(id: MemberId) -> bool {
    id == LOCAL_APPEND_THREAD || id == LOCAL_APPLY_THREAD
}

/// Creates a message of this type with all other fields empty.
pub(crate) fn new_message(kind: MessageType, to: MemberId) -> Message {
    Message {
        msg_type: kind as i32,
        to,
        ..Message::default()
    }
}

/// Higher terms and snapshot indexes are refused, so that incrementing them cannot overflow. No real cluster reaches
/// this value.
const MAX_COUNTER: u64 = u64::MAX / 2;

/// Creates the error for an invalid message, with its type and sender.
pub(crate) fn invalid(m: &Message, reason: &'static str) -> Error {
    let kind = match MessageType::try_from(m.msg_type) {
        Ok(kind) => kind.as_str_name().to_owned(),
        Err(_) => format!("message of unknown type {}", m.msg_type),
    };
    Error::InvalidMessage {
        kind,
        from: m.from,
        reason,
    }
}

/// Validates a message independently of the receiver's state. `own_id` is the receiver. Later code relies on these
/// checks and does not repeat them.
pub(crate) fn check(m: &Message, own_id: MemberId) -> Result<MessageType, Error> {
    use MessageType::*;
    let Ok(kind) = MessageType::try_from(m.msg_type) else {
        return Err(invalid(m, "its type is unknown to this version"));
    };
    let from_local = matches!(kind, MsgStorageAppendResp | MsgStorageApplyResp);
    if is_local_target(m.from) && !from_local {
        return Err(invalid(m, "it names no member as its sender"));
    }
    if m.term > Term(MAX_COUNTER) {
        return Err(invalid(m, "its term is impossibly high"));
    }
    match kind {
        MsgApp | MsgSnap | MsgHeartbeat | MsgVote | MsgPreVote | MsgTimeoutNow
        | MsgReadIndexResp | MsgHeartbeatResp => {
            check_sender(m)?;
            if m.from == own_id {
                return Err(invalid(m, "a member does not send this to itself"));
            }
        }
        MsgAppResp | MsgVoteResp | MsgPreVoteResp => check_sender(m)?,
        MsgProp if m.entries.is_empty() => {
            return Err(invalid(m, "a proposal must hold at least one entry"));
        }
        MsgReadIndex if m.entries.len() != 1 => {
            return Err(invalid(m, "a read request must hold exactly one entry"));
        }
        _ => {}
    }
    match kind {
        MsgApp => check_entries(m)?,
        MsgSnap => check_snapshot(m)?,
        _ => {}
    }
    Ok(kind)
}

/// Messages between members must name their sender and its term.
fn check_sender(m: &Message) -> Result<(), Error> {
    if m.term == Term::ZERO {
        return Err(invalid(m, "it carries no term"));
    }
    if m.from == NONE {
        return Err(invalid(m, "it names no member as its sender"));
    }
    Ok(())
}

/// The entries must follow `(log_term, index)` without gaps. Their terms must not decrease or exceed the sender's
/// term.
fn check_entries(m: &Message) -> Result<(), Error> {
    let (mut index, mut term) = (m.index, m.log_term);
    for e in &m.entries {
        // The highest index is never used, so that a next index always exists.
        index = match index.0.checked_add(1).map(LogIndex) {
            Some(next) if next < LogIndex::MAX => next,
            _ => return Err(invalid(m, "its indexes overflow")),
        };
        if e.index != index {
            return Err(invalid(m, "its entries are not contiguous"));
        }
        if e.term < term {
            return Err(invalid(m, "the terms of its entries fall"));
        }
        term = e.term;
    }
    if term > m.term {
        return Err(invalid(m, "it holds a term newer than its sender's"));
    }
    Ok(())
}

fn check_snapshot(m: &Message) -> Result<(), Error> {
    let Some(meta) = m.snapshot.as_ref().and_then(|s| s.metadata.as_ref()) else {
        return Ok(()); // an empty snapshot, which the receiver ignores
    };
    if meta.index > LogIndex(MAX_COUNTER) {
        return Err(invalid(m, "its snapshot's index is impossibly high"));
    }
    if meta.term > m.term {
        return Err(invalid(m, "its snapshot's term is newer than its sender's"));
    }
    Ok(())
}
