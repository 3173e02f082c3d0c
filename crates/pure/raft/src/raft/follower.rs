//! The follower: handles appends and heartbeats, and forwards requests to the leader.

use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Message, MessageType};

use super::{Campaign, Raft};
use crate::config::ReadOnlyOption;
use crate::error::Error;
use crate::log::EntryId;
use crate::message::{self, NONE, new_message};
use crate::ready::ReadState;
use crate::storage::Storage;

impl<S: Storage> Raft<S> {
    pub(super) fn step_follower(&mut self, kind: MessageType, mut m: Message) -> Result<(), Error> {
        use MessageType::*;
        match kind {
            MsgApp | MsgHeartbeat | MsgSnap => {
                self.election_elapsed = 0;
                self.lead = m.from;
                match kind {
                    MsgApp => self.handle_append_entries(m)?,
                    MsgHeartbeat => self.handle_heartbeat(m)?,
                    _ => self.handle_snapshot(m)?,
                }
            }
            MsgProp if self.lead == NONE || self.cfg.disable_proposal_forwarding => {
                return Err(Error::ProposalDropped);
            }
            MsgProp | MsgTransferLeader | MsgReadIndex if self.lead != NONE => {
                m.to = self.lead;
                self.send(m);
            }
            // With lease-based reads, the leader relies on its followers not forgetting it.
            MsgForgetLeader if self.cfg.read_only != ReadOnlyOption::LeaseBased => self.lead = NONE,
            // Skip the pre-vote: the leader itself has requested this election and waits for it.
            MsgTimeoutNow if self.campaign_allowed => {
                self.order_ticks = self.order_life();
                self.hup(Campaign::Transfer);
            }
            MsgReadIndexResp => match m.entries.as_mut_slice() {
                [entry] => self.read_states.push(ReadState {
                    index: m.index,
                    request_ctx: std::mem::take(&mut entry.data),
                }),
                _ => return Err(message::invalid(&m, "it must hold exactly one entry")),
            },
            _ => {}
        }
        Ok(())
    }

    fn handle_append_entries(&mut self, mut m: Message) -> Result<(), Error> {
        let mut answer = new_message(MessageType::MsgAppResp, m.from);
        let prev = EntryId {
            term: m.log_term,
            index: m.index,
        };
        if m.index < self.log.committed {
            // An old message. The log of a leader that can still commit contains every committed entry, so the logs match.
            match self.log.check_committed(prev, &m.entries) {
                // This member can know a commit of a later term than its own: from a snapshot, or from `learn_commit`. So an entry
                // that the sender has not committed proves nothing, because the sender may be deposed.
                Err(Error::CommittedConflict { index, .. }) if m.commit < index => return Ok(()),
                outcome => outcome?,
            }
            answer.index = self.log.committed;
            self.send(answer);
            return Ok(());
        }
        let entries = std::mem::take(&mut m.entries);
        let is_empty = entries.is_empty();
        if let Some(last) = self.log.maybe_append(prev, entries, m.commit)? {
            if is_empty && self.cfg.skip_repeated_acks && last <= self.acknowledged {
                return Ok(());
            }
            self.acknowledged = last;
            answer.index = last;
        } else {
            // The last index at which the logs might match; see the leader's handling of rejections.
            let hint = m.index.min(self.log.last_index());
            let (hint, term) = self.log.find_conflict_by_term(hint, m.log_term);
            answer.reject = true;
            answer.index = m.index;
            (answer.reject_hint, answer.log_term) = (hint, term);
        }
        self.send(answer);
        Ok(())
    }

    fn handle_heartbeat(&mut self, m: Message) -> Result<(), Error> {
        self.log.commit_to(m.commit)?;
        // If an acknowledgement was lost, the leader sends an empty append after the response to this heartbeat.
        // One that waits for the disk is not lost.
        let receipt = self.receipt();
        let waits_for_disk = receipt == self.acknowledged && receipt >= self.log.unstable.offset;
        if !waits_for_disk {
            self.acknowledged = LogIndex::ZERO;
        }
        let mut answer = new_message(MessageType::MsgHeartbeatResp, m.from);
        answer.commit = receipt;
        answer.context = m.context; // the leader's context, unchanged
        self.send(answer);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ferrite_fixtures as fixtures;
    use ferrite_proto::raftpb::{Entry, Message, MessageType};
    use ferrite_proto::{LogIndex, MemberId, Term};

    use crate::{Config, MemStorage, RawNode};

    /// Member 2 of two voters, with a snapshot at index 1.
    fn follower(runs_ahead_of_storage: bool) -> RawNode<MemStorage> {
        let mut storage = MemStorage::new();
        let conf_state = fixtures::voters([1, 2]);
        let snapshot = fixtures::snapshot(LogIndex(1), Term(1), Some(conf_state), "");
        storage.apply_snapshot(snapshot).expect("an empty log");
        let config = Config {
            id: MemberId(2),
            applied: LogIndex(1),
            async_storage_writes: true,
            skip_repeated_acks: true,
            runs_ahead_of_storage,
            ..Config::default()
        };
        RawNode::new(config, storage).expect("a valid configuration")
    }

    fn append(index: u64, commit: u64, entries: Vec<Entry>) -> Message {
        Message {
            log_term: Term(1),
            index: LogIndex(index),
            commit: LogIndex(commit),
            entries,
            ..fixtures::message(MessageType::MsgApp, MemberId(1), MemberId(2), Term(1))
        }
    }

    fn heartbeat(commit: u64) -> Message {
        Message {
            commit: LogIndex(commit),
            ..fixtures::message(MessageType::MsgHeartbeat, MemberId(1), MemberId(2), Term(1))
        }
    }

    /// The messages that the follower sends because of this one, also those to its own log.
    fn step(follower: &mut RawNode<MemStorage>, message: Message) -> Vec<Message> {
        follower.step(message).expect("a valid message");
        follower.ready().messages
    }

    fn acknowledges(sent: &[Message]) -> bool {
        let mut all = sent.iter().flat_map(|message| &message.responses);
        all.any(|message| message.msg_type == MessageType::MsgAppResp as i32)
    }

    #[test]
    fn an_empty_append_is_acknowledged_once_between_heartbeats() {
        let mut follower = follower(false);
        let entry = fixtures::entry(LogIndex(2), Term(1), "");
        let mut acknowledges = |message| acknowledges(&step(&mut follower, message));
        assert!(acknowledges(append(1, 1, vec![entry])));
        assert!(!acknowledges(append(2, 2, Vec::new())));
        assert!(!acknowledges(heartbeat(2)));
        assert!(acknowledges(append(2, 2, Vec::new())));
        assert!(!acknowledges(append(2, 2, Vec::new())));
    }

    #[test]
    fn a_lost_acknowledgement_is_followed_by_a_receipt_and_by_its_repetition() {
        let mut follower = follower(true);
        let entry = fixtures::entry(LogIndex(2), Term(1), "");
        let receipt = |sent: Vec<Message>| {
            let mut all = sent.into_iter();
            let response = all.find(|sent| sent.msg_type == MessageType::MsgHeartbeatResp as i32);
            response.map(|response| response.commit)
        };
        let to_log = step(&mut follower, append(1, 1, vec![entry.clone()]));

        // The acknowledgement waits for the disk, so the follower does not repeat it.
        assert_eq!(
            receipt(step(&mut follower, heartbeat(1))),
            Some(LogIndex(2))
        );
        assert!(!acknowledges(&step(
            &mut follower,
            append(2, 1, Vec::new())
        )));

        // The disk has stored the entry, and the network loses the acknowledgement.
        follower
            .storage_mut()
            .append(&[entry])
            .expect("the next entry");
        let responses = to_log.into_iter().flat_map(|message| message.responses);
        for response in responses.filter(|response| response.to == MemberId(2)) {
            step(&mut follower, response);
        }
        assert_eq!(
            receipt(step(&mut follower, heartbeat(1))),
            Some(LogIndex(2))
        );
        assert!(acknowledges(&step(&mut follower, append(2, 1, Vec::new()))));
    }
}
