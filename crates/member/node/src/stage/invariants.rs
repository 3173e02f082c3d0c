//! The invariants of ARCHITECTURE.md that connect two stages. One stage checks before it hands work over, the other around its write.

use ferrite_injected_bugs::invariant;
use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{HardState, Message, MessageType};

/// The term never falls, and a member has one vote in a term.
#[track_caller]
pub(super) fn keeps_term_and_vote(before: HardState, after: HardState) {
    let keeps_vote = before.vote == ferrite_raft::NONE || before.vote == after.vote;
    invariant!(
        before.term < after.term || (before.term == after.term && keeps_vote),
        "{after:?} follows {before:?}"
    );
}

/// Durable before acknowledged: a message that bypasses the log stage promises nothing.
#[track_caller]
pub(super) fn needs_no_sync(message: &Message) {
    let kind = message.msg_type();
    let is_promise = match kind {
        MessageType::MsgAppResp => !message.reject,
        _ => matches!(kind, MessageType::MsgVote | MessageType::MsgVoteResp),
    };
    invariant!(!is_promise, "{kind:?} is sent without the log");
}

/// Durable before acknowledged: the log has a granted vote, a candidate's vote for itself, or a later term.
#[track_caller]
pub(super) fn vote_is_logged(message: &Message, logged: HardState) {
    let candidate = match message.msg_type() {
        MessageType::MsgVote => message.from,
        MessageType::MsgVoteResp if !message.reject => message.to,
        _ => return,
    };
    let term = message.term;
    invariant!(
        term < logged.term || (term, candidate) == (logged.term, logged.vote),
        "the vote for {candidate:x} in term {term} is not in {logged:?}"
    );
}

/// The log comes first: it gets an entry before the apply stage does, and syncs it before the database does.
#[track_caller]
pub(super) fn applied_is_logged(applied: LogIndex, log_end: LogIndex) {
    invariant!(
        applied <= log_end,
        "entry {applied} is applied, and the log ends at {log_end}"
    );
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use ferrite_proto::{MemberId, Term};

    use super::*;

    fn state(term: u64, vote: u64) -> HardState {
        HardState {
            term: Term(term),
            vote: MemberId(vote),
            commit: LogIndex::ZERO,
        }
    }

    #[test]
    fn only_a_later_term_replaces_a_vote() {
        let vote = Message {
            msg_type: MessageType::MsgVoteResp.into(),
            term: Term(5),
            to: MemberId(1),
            ..Message::default()
        };
        for (term, voted, holds) in [
            (5, 1, true),
            (6, 0, true),
            (5, 2, false),
            (5, 0, false),
            (4, 1, false),
        ] {
            let after = state(term, voted);
            assert_eq!(
                catch_unwind(|| keeps_term_and_vote(state(5, 1), after)).is_ok(),
                holds
            );
            assert_eq!(catch_unwind(|| vote_is_logged(&vote, after)).is_ok(), holds);
        }
    }
}
