//! What a member with data does for the witness of its cluster. [`Gate`] decides which entries it gets.

use std::collections::BTreeSet;

use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{ConfChange, Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::LOCAL_APPEND_THREAD;
use ferrite_witness::{Gate, Help, Indexes, wire};

use super::RaftStage;

/// Election timeouts after which a silent impostor is forgotten. One that runs responds or campaigns within two.
const IMPOSTOR_TIMEOUTS: usize = 3;

/// What the stage knows about witnesses. There are two only while one replaces the other.
#[derive(Debug, Clone, Default)]
pub(super) struct Witnesses {
    pub(super) ids: BTreeSet<MemberId>,
    /// Those of them whose last response was that of a witness. Only these get entries.
    shown: BTreeSet<MemberId>,
    /// The gate, and its term.
    gate: (Gate, Term),
    /// The members whose processes seem to have ended.
    pub(super) stopped: BTreeSet<MemberId>,
    /// The index of the last entry that removes this member.
    pub(super) own_removal: Option<LogIndex>,
    /// The last change of the membership in the log, and its index.
    last_change: Option<(LogIndex, ConfChange)>,
    /// The ticks for which this leader has held that change without hearing a quorum of the new voters.
    silent_ticks: usize,
    pub(super) help: Help,
    /// A witness has refused this member for its log, and there has been no leader since.
    pub(super) is_ahead: bool,
    /// The ticks for which another program still counts as running under the ID of a witness.
    pub(super) impostor_ticks: usize,
    /// The simulator imitates etcd.
    is_ignored: bool,
}

impl Witnesses {
    pub(super) fn note_membership(&mut self, cluster: &Cluster) {
        self.ids.retain(|id| {
            !cluster.is_removed(*id)
                && cluster
                    .member(*id)
                    .is_none_or(|it| it.client_urls.is_empty())
        });
        self.ids.extend(
            cluster
                .witnesses()
                .filter(|_| !self.is_ignored)
                .map(|it| it.id),
        );
        self.shown.retain(|id| self.ids.contains(id));
    }

    /// Notes that the connection to a member is lost. Another program may answer the next one.
    pub(super) fn note_unreachable(&mut self, id: MemberId) {
        self.shown.remove(&id);
    }

    /// Notes entries that the log gets. They replace those from their first index on.
    pub(super) fn note_entries(&mut self, entries: &[Entry], own_id: MemberId) {
        if let Some(first) = entries.first() {
            self.own_removal.take_if(|index| *index >= first.index);
            self.last_change.take_if(|(index, _)| *index >= first.index);
        }
        for entry in entries {
            if let Some(change) = wire::change_in(entry) {
                self.last_change = Some((entry.index, change));
            }
            if wire::removes(entry, own_id) {
                self.own_removal = Some(entry.index);
            }
        }
    }
}

impl<R> RaftStage<R> {
    /// Takes a witness for an ordinary follower, as etcd does.
    #[cfg(feature = "simulated-disk")]
    pub fn ignore_witnesses(&mut self) {
        self.witnesses = Witnesses {
            is_ignored: true,
            ..Witnesses::default()
        };
        self.raw.limit_appends(&self.witnesses.ids, LogIndex::ZERO);
    }

    /// Whether the cluster has a witness.
    pub fn has_witness(&self) -> bool {
        !self.witnesses.ids.is_empty()
    }

    /// Sees each message of another member. A witness responds before it has published its role.
    ///
    /// Returns whether raft may handle it. etcd under the ID of a witness would apply the emptied entries, and could lead without keys.
    pub(super) fn note_witness(&mut self, message: &Message) -> bool {
        let (from, witnesses) = (message.from, &mut self.witnesses);
        witnesses.stopped.remove(&from);
        let is_listed = witnesses.ids.contains(&from);
        let is_witness = match wire::is_from_witness(message) {
            _ if witnesses.is_ignored => return true,
            Some(is_witness) => is_witness,
            None => return !is_listed || witnesses.shown.contains(&from),
        };
        if !is_witness {
            if is_listed {
                witnesses.shown.remove(&from);
                witnesses.impostor_ticks = IMPOSTOR_TIMEOUTS * self.params.election_ticks;
            }
            return !is_listed;
        }
        if self.raw.progress().any(|(id, _)| id == from) {
            witnesses.impostor_ticks = 0;
            witnesses.shown.insert(from);
            if witnesses.ids.insert(from) {
                self.feed_witness();
            }
        }
        if matches!(
            message.msg_type(),
            MessageType::MsgPreVoteResp | MessageType::MsgVoteResp
        ) {
            let last = self.raw.last_index();
            self.witnesses.is_ahead = (message.log_term, message.index)
                > (self.raw.entry_term(last).unwrap_or(Term::ZERO), last);
        }
        true
    }

    /// Whether the witness would refuse every follower that can campaign. A follower can if its disk is at least twice as quick as
    /// the `commit_ticks` of this leader, or if its speed is unknown.
    pub(super) fn witness_bars_followers(&self, commit_ticks: usize) -> bool {
        let helped = self.witnesses.gate.0.helped();
        let is_quick =
            |id| (self.report_of(id)).is_none_or(|it| it.write_ticks <= commit_ticks / 2);
        let mut followers = (self.raw.progress()).filter(|(id, it)| {
            *id != self.params.id && !it.is_learner && !self.witnesses.ids.contains(id)
        });
        self.witnesses.help != Help::None
            && !followers.any(|(id, it)| it.matched >= helped && is_quick(id))
    }

    /// Whether this leader must refuse its removal. The witness would not help to commit it, and no later write could pass it.
    pub(super) fn is_indispensable(&self) -> bool {
        let keeps_up = |id| (id == self.params.id || self.keeps_up(id)).then_some(1u64);
        self.raw.is_leader()
            && !self.witnesses.ids.is_empty()
            && (self.witnesses.help != Help::None || self.raw.reached_by_quorum(keeps_up) == 0)
    }

    /// Sees each message that the core emits.
    pub(super) fn address_witness(&mut self, message: &mut Message) {
        if message.to == LOCAL_APPEND_THREAD {
            self.witnesses
                .note_entries(&message.entries, self.params.id);
        } else if self.witnesses.ids.contains(&message.to) {
            // To raft, the entries are lost on the way.
            if message.msg_type() == MessageType::MsgApp
                && !self.witnesses.shown.contains(&message.to)
            {
                message.entries.clear();
            }
            wire::address_to_witness(message, self.witnesses.help);
        }
    }

    fn voters_after_unapplied_change(&self) -> Option<BTreeSet<MemberId>> {
        let (index, change) = self.witnesses.last_change.as_ref()?;
        if *index <= self.raw.basic_status().applied {
            return None;
        }
        self.voters_after(change)
    }

    /// See [`Indexes::committable_after_change`]. A voter that is added has no progress, and counts as one that will get the log.
    fn committable_after_change(&self) -> Option<LogIndex> {
        let voters = self.voters_after_unapplied_change()?;
        if !voters.contains(&self.params.id) {
            return Some(LogIndex::ZERO);
        }
        let reached_by = |voter: &MemberId| {
            let is_present = *voter == self.params.id || self.witnesses.ids.contains(voter);
            let progress = (self.raw.progress()).find(|(id, _)| id == voter && !is_present);
            progress.map_or(LogIndex::MAX, |(_, it)| it.matched)
        };
        let mut reached = Vec::from_iter(voters.iter().map(reached_by));
        reached.sort_unstable();
        Some(reached[(reached.len() - 1) / 2])
    }

    /// For a leader: the last entry that is committed, or that the witness may have.
    pub(super) fn committed_or_helped(&self) -> LogIndex {
        let (gate, term) = &self.witnesses.gate;
        let committed = self.raw.basic_status().hard_state.commit;
        match *term == self.raw.term() {
            true => committed.max(gate.helped()),
            false => committed,
        }
    }

    /// The indexes of a leader whose cluster has a witness.
    fn indexes(&mut self) -> Option<Indexes> {
        if self.witnesses.ids.is_empty() || !self.raw.is_leader() {
            return None;
        }
        let committed = self.raw.basic_status().hard_state.commit;
        let committable_after_change = self.committable_after_change();
        let (raw, witnesses) = (&self.raw, &mut self.witnesses);
        if witnesses.gate.1 != raw.term() {
            witnesses.gate = (Gate::default(), raw.term());
        }
        let matched = |id| {
            raw.progress()
                .find(|(of, _)| *of == id)
                .map(|(_, it)| it.matched)
        };
        Some(Indexes {
            last: raw.last_index(),
            synced: matched(self.params.id).unwrap_or(committed),
            committed,
            copied: raw
                .reached_by_quorum(|id| matched(id).filter(|_| !witnesses.ids.contains(&id))),
            committable: raw.reached_by_quorum(|id| match witnesses.ids.contains(&id) {
                true => Some(raw.last_index()),
                false => matched(id),
            }),
            committable_after_change,
            is_stopping: self.is_stopping,
        })
    }

    pub(super) fn tick_witness(&mut self) {
        self.witnesses.impostor_ticks = self.witnesses.impostor_ticks.saturating_sub(1);
        self.witnesses.is_ahead &= !self.knows_leader();
        if let Some(log) = self.indexes() {
            self.witnesses.gate.0.tick(log, self.params.election_ticks);
        }
    }

    /// Counts a tick. Returns whether this leader steps down. It then campaigns late, because another member may reach more voters.
    ///
    /// This is raft's check of the quorum, for the voters after a held change. So a leader steps down only if it would after the commit.
    pub(super) fn tick_held_change(&mut self) -> bool {
        let is_silent = |voter: &&MemberId| {
            **voter != self.params.id
                && (self.raw.progress()).any(|(id, it)| id == **voter && !it.recent_active)
        };
        let lacks_quorum = self.witnesses.help == Help::ChangeHeld
            && (self.voters_after_unapplied_change()).is_some_and(|voters| {
                voters.iter().filter(is_silent).count() >= voters.len().div_ceil(2)
            });
        let (state, election_ticks) = (&mut self.witnesses, self.params.election_ticks);
        state.silent_ticks = if lacks_quorum {
            state.silent_ticks + 1
        } else {
            0
        };
        let steps_down = state.silent_ticks >= election_ticks;
        if steps_down {
            self.demote();
        }
        steps_down
    }

    /// Sends the witness what it may have.
    pub(super) fn feed_witness(&mut self) {
        let log = self.indexes();
        let Witnesses {
            ids,
            gate: (gate, _),
            stopped,
            help,
            ..
        } = &mut self.witnesses;
        let runs = |id| (!ids.contains(&id) && !stopped.contains(&id)).then_some(1u64);
        let limit = log.map_or(LogIndex::ZERO, |log| {
            gate.limit(log, self.raw.reached_by_quorum(runs) == 0)
        });
        *help = log.map_or(Help::None, |log| gate.help(log));
        self.raw.limit_appends(ids, limit);
    }
}
