//! What a member with data does for the witness of its cluster. [`Gate`] decides which entries it gets.

use std::collections::BTreeSet;

use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{ConfChange, Entry};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_witness::wire::{self, Extra};
use ferrite_witness::{Gate, Help, Indexes};

use super::consensus::{Core, count_while};

/// Election timeouts after which a silent impostor is forgotten. One that runs responds or campaigns within two.
const IMPOSTOR_TIMEOUTS: usize = 3;

/// What the stage knows about witnesses. There are two only while one replaces the other.
#[derive(Debug, Clone, Default)]
pub struct Witnesses {
    pub ids: BTreeSet<MemberId>,
    /// Those of them whose last response was that of a witness. Only these get entries.
    shown: BTreeSet<MemberId>,
    /// The gate, and its term.
    gate: (Gate, Term),
    /// The members whose processes seem to have ended.
    pub stopped: BTreeSet<MemberId>,
    /// The index of the last entry that removes this member.
    pub own_removal: Option<LogIndex>,
    /// The last change of the membership in the log, and its index.
    last_change: Option<(LogIndex, ConfChange)>,
    /// The ticks for which this leader has held that change without hearing a quorum of the new voters.
    silent_ticks: usize,
    pub help: Help,
    /// A witness has refused this member for its log, and there has been no leader since.
    pub is_ahead: bool,
    /// The ticks for which another program still counts as running under the ID of a witness.
    pub impostor_ticks: usize,
    /// The simulator imitates etcd.
    is_ignored: bool,
}

impl Witnesses {
    pub fn note_membership(&mut self, cluster: &Cluster) {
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
    pub fn note_unreachable(&mut self, id: MemberId) {
        self.shown.remove(&id);
    }

    /// Notes entries that the log gets. They replace those from their first index on.
    pub fn note_entries(&mut self, entries: &[Entry], own_id: MemberId) {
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

    /// Takes a witness for an ordinary follower, as etcd does.
    #[cfg(feature = "simulated-disk")]
    pub fn ignore(&mut self, core: &mut Core) {
        *self = Witnesses {
            is_ignored: true,
            ..Witnesses::default()
        };
        core.limit_appends(&self.ids, LogIndex::ZERO);
    }

    pub fn is_shown(&self, id: MemberId) -> bool {
        self.shown.contains(&id)
    }

    /// See [`Gate::helped`].
    pub fn helped(&self) -> LogIndex {
        self.gate.0.helped()
    }

    /// Notes whether a message is that of a witness, which responds before it has published its role.
    ///
    /// Returns whether raft may handle it. etcd under the ID of a witness would apply the emptied entries, and could lead without keys.
    pub fn admits(
        &mut self,
        core: &mut Core,
        from: MemberId,
        is_witness: Option<bool>,
        extra: Extra,
    ) -> bool {
        self.stopped.remove(&from);
        let is_listed = self.ids.contains(&from);
        match is_witness {
            _ if self.is_ignored => return true,
            None => return !is_listed || self.is_shown(from),
            Some(false) if is_listed => {
                self.shown.remove(&from);
                self.impostor_ticks = IMPOSTOR_TIMEOUTS * core.params.election_ticks;
                return false;
            }
            Some(true) if core.matched(from).is_some() => {
                self.impostor_ticks = 0;
                self.shown.insert(from);
                if self.ids.insert(from) {
                    self.feed(core);
                }
            }
            Some(_) => {}
        }
        if let Extra::VoteResponse {
            witness_log: Some(end),
            ..
        } = extra
        {
            self.is_ahead = end > core.log_end();
        }
        true
    }

    fn voters_after_unapplied_change(&self, core: &Core) -> Option<BTreeSet<MemberId>> {
        let (index, change) = self.last_change.as_ref()?;
        if *index <= core.applied() {
            return None;
        }
        core.voters_after(change)
    }

    /// See [`Indexes::committable_after_change`]. A voter that is added has no progress, and counts as one that will get the log.
    fn committable_after_change(&self, core: &Core) -> Option<LogIndex> {
        let voters = self.voters_after_unapplied_change(core)?;
        if !voters.contains(&core.id()) {
            return Some(LogIndex::ZERO);
        }
        let reached_by = |voter: &MemberId| {
            let is_present = *voter == core.id() || self.ids.contains(voter);
            (core.matched(*voter).filter(|_| !is_present)).unwrap_or(LogIndex::MAX)
        };
        let mut reached = Vec::from_iter(voters.iter().map(reached_by));
        reached.sort_unstable();
        Some(reached[(reached.len() - 1) / 2])
    }

    /// For a leader: the last entry that is committed, or that the witness may have.
    pub fn committed_or_helped(&self, core: &Core) -> LogIndex {
        let (gate, term) = &self.gate;
        let committed = core.committed();
        match *term == core.term() {
            true => committed.max(gate.helped()),
            false => committed,
        }
    }

    /// The indexes of a leader whose cluster has a witness.
    fn indexes(&mut self, core: &Core) -> Option<Indexes> {
        if self.ids.is_empty() || !core.is_leader() {
            return None;
        }
        if self.gate.1 != core.term() {
            self.gate = (Gate::default(), core.term());
        }
        let reached = |of_witness| {
            core.reached_by_quorum(|id| match self.ids.contains(&id) {
                true => of_witness,
                false => core.matched(id),
            })
        };
        Some(Indexes {
            last: core.last_index(),
            synced: core.matched(core.id()).unwrap_or(core.committed()),
            committed: core.committed(),
            copied: reached(None),
            committable: reached(Some(core.last_index())),
            committable_after_change: self.committable_after_change(core),
            is_stopping: core.is_stopping,
        })
    }

    pub fn tick(&mut self, core: &Core) {
        self.impostor_ticks = self.impostor_ticks.saturating_sub(1);
        self.is_ahead &= !core.knows_leader();
        if let Some(log) = self.indexes(core) {
            self.gate.0.tick(log, core.params.election_ticks);
        }
    }

    /// Counts a tick. Returns whether this leader steps down.
    ///
    /// This is raft's check of the quorum, for the voters after a held change. So a leader steps down only if it would after the commit.
    pub fn tick_held_change(&mut self, core: &Core) -> bool {
        let is_silent = |voter: &&MemberId| {
            **voter != core.id()
                && core
                    .progress()
                    .any(|(id, it)| id == **voter && !it.recent_active)
        };
        let lacks_quorum = self.help == Help::ChangeHeld
            && (self.voters_after_unapplied_change(core)).is_some_and(|voters| {
                voters.iter().filter(is_silent).count() >= voters.len().div_ceil(2)
            });
        count_while(&mut self.silent_ticks, lacks_quorum) >= core.params.election_ticks
    }

    /// Sends the witness what it may have.
    pub fn feed(&mut self, core: &mut Core) {
        let log = self.indexes(core);
        let runs = |id| !self.ids.contains(&id) && !self.stopped.contains(&id);
        let gate = &mut self.gate.0;
        let limit = log.map_or(LogIndex::ZERO, |log| gate.limit(log, !core.is_quorum(runs)));
        self.help = log.map_or(Help::None, |log| gate.help(log));
        core.limit_appends(&self.ids, limit);
    }
}
