//! Connects the core to [`Addresses`], which decides for a member with `--join` whose messages count.

use ferrite_lifecycle::join::addresses::{Addresses, Receipt};
use ferrite_membership::Cluster;
use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use ferrite_raft::quorum::Unconfirmed;
use ferrite_raft::{LOCAL_APPEND_THREAD, is_local_target};
use prost::Message as _;

use super::{Effects, RaftStage};

pub(super) fn changes(entries: &[Entry]) -> impl Iterator<Item = (LogIndex, ConfChange)> {
    let changes = entries
        .iter()
        .filter(|entry| entry.entry_type == EntryType::EntryConfChange as i32);
    changes.filter_map(|entry| Some((entry.index, ConfChange::decode(entry.data.clone()).ok()?)))
}

impl<R> RaftStage<R> {
    /// Reads the applied membership and the log, before the first step. With `own_urls`, members count by their addresses.
    pub fn begin(&mut self, cluster: &Cluster, own_urls: Option<&[String]>) {
        let log = self.raw.storage().log();
        self.witnesses.note_entries(log, self.params.id);
        if let Some(urls) = own_urls {
            self.addresses
                .insert(Addresses::new(self.params.id, urls, cluster))
                .note_append(LogIndex::ZERO, changes(log));
        }
        self.note_membership(self.raw.basic_status().applied, cluster);
    }

    pub(super) fn note_membership(&mut self, index: LogIndex, cluster: &Cluster) {
        self.witnesses.note_membership(cluster);
        if let Some(addresses) = &mut self.addresses {
            addresses.note_applied(index, cluster);
            self.recount();
        }
    }

    /// Whether a change moves a voter on which this leader's commits depend, because other voters lag. That voter would count in no
    /// majority from then on, so neither the move nor a later write could be committed.
    pub(super) fn moves_needed_voter(&self, change: &ConfChange) -> bool {
        let is_move = change.change_type == ConfChangeType::ConfChangeUpdateNode as i32;
        if !is_move || self.addresses.is_none() || !self.raw.is_leader() {
            return false;
        }
        let mut current = self.raw.config().voters.ids();
        let voters = current.len();
        // A witness acknowledges committed entries late on purpose.
        let is_sound_witness = |id| self.witnesses.ids.contains(&id) && self.is_sound(id);
        current.retain(|id| self.has_earlier_commits(*id) || is_sound_witness(*id));
        current.contains(&change.node_id)
            && current.len() == voters / 2 + 1
            && current.len() < voters
    }

    fn recount(&mut self) {
        if let Some(addresses) = &self.addresses {
            let new_voters = addresses.new_voters(self.raw.config().voters.ids().len());
            self.raw.set_unconfirmed(Unconfirmed {
                ids: addresses.unconfirmed(),
                new_voters,
            });
        }
    }

    /// Handles a message of another member.
    pub(super) fn receive(&mut self, mut message: Message, effects: &mut Effects<R>) {
        let Some(addresses) = &mut self.addresses else {
            return self.step_message(message, effects);
        };
        let (from, term, address) = (message.from, message.term, message.vote.0);
        let is_tracked = self.raw.progress().any(|(id, _)| id == from);
        match addresses.receive(&mut message, self.raw.basic_status().hard_state, is_tracked) {
            Receipt::Handle => {}
            Receipt::FirstOfSender => self.recount(),
            Receipt::OtherProcess => {
                self.raw.forget_member(from);
                self.recount();
            }
            Receipt::Drop => return,
        }
        let asks_for_vote = message.msg_type() == MessageType::MsgVote;
        self.step_message(message, effects);
        if let Some(addresses) = self.addresses.as_mut().filter(|_| asks_for_vote) {
            let state = self.raw.basic_status().hard_state;
            if (state.term, state.vote) == (term, from) {
                addresses.note_vote(term, address);
            }
        }
    }

    /// Sees each message that the core emits. So a move is noted before any member can acknowledge it.
    pub(super) fn note_output(&mut self, message: &mut Message) {
        let Some(addresses) = &mut self.addresses else {
            return;
        };
        if !is_local_target(message.to) {
            addresses.stamp(message);
        } else if message.to == LOCAL_APPEND_THREAD {
            let responses = message
                .responses
                .iter_mut()
                .filter(|it| it.to != self.params.id);
            responses.for_each(|response| addresses.stamp(response));
            let snapshot = message
                .snapshot
                .as_ref()
                .and_then(|it| it.metadata.as_ref());
            snapshot.inspect(|it| addresses.note_snapshot(it.index));
            let first = message
                .entries
                .first()
                .map_or(LogIndex::MAX, |entry| entry.index);
            if addresses.note_append(first, changes(&message.entries)) {
                self.recount();
            }
        }
    }
}
