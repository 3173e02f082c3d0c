//! Turns the core's appends into jobs for the log stage, and keeps the log in memory in step with the disk.
//!
//! A commit index alone is written with the next job or tick. After a crash, the member learns it again from the leader or from its
//! database. Only a membership change waits for its commit index; see `changes`.
//!
//! The log in memory has a limit in bytes. A follower that needs a dropped entry gets a snapshot, which covers that entry.

use bytes::Bytes;
use ferrite_injected_bugs::{injected_bug, rare_branch};
use ferrite_proto::raftpb::{ConfState, Entry, HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use super::catch_up::CatchUp;
use super::changes::LoggedChanges;
use super::consensus::Core;
use super::interface::{PersistJob, Persisted};
use crate::stage::invariants;
use crate::state::revocations::{LeaseBasis, Revocations, granted_by, revoked_by};

#[derive(Debug, Clone, Default)]
pub struct Log {
    pub changes: LoggedChanges,
    pub catch_up: CatchUp,
    last_hard_state: HardState,
    /// A hard state in which only the commit index has changed. It needs no sync, so it goes to the log with the next job.
    deferred: Option<HardState>,
    /// The revocations that this member has appended as the leader, as far as the log in memory reaches back.
    revocations: Revocations,
    /// Those of them that a grant of the same ID follows.
    reused_leases: Revocations,
}

impl Log {
    pub fn new(entries: &[Entry], last_hard_state: HardState) -> Log {
        let mut log = Log {
            last_hard_state,
            ..Log::default()
        };
        log.changes.note_entries(entries);
        log.changes.note_stored(last_hard_state.commit);
        log
    }

    /// The last term that the log stage has got.
    pub fn term(&self) -> Term {
        self.last_hard_state.term
    }

    pub fn persist_job(&mut self, core: &Core, message: Message) -> Option<PersistJob> {
        debug_assert_eq!(message.msg_type(), MessageType::MsgStorageAppend);
        let hard_state = (message.term != Term::ZERO
            || message.vote != MemberId::NONE
            || message.commit != LogIndex::ZERO)
            .then_some(HardState {
                term: message.term,
                vote: message.vote,
                commit: message.commit,
            });
        let mut must_sync = !message.entries.is_empty() || message.snapshot.is_some();
        self.changes.note_entries(&message.entries);
        self.note_revocations(core, &message.entries);
        if let Some(state) = &hard_state {
            must_sync |= self
                .changes
                .needs_sync(self.last_hard_state.commit, state.commit);
            invariants::keeps_term_and_vote(self.last_hard_state, *state);
            must_sync |=
                state.term != self.last_hard_state.term || state.vote != self.last_hard_state.vote;
            self.last_hard_state = *state;
        }
        self.deferred = hard_state.or(self.deferred);
        (must_sync || !message.responses.is_empty()).then(|| PersistJob {
            hard_state: self.deferred.take(),
            entries: message.entries,
            snapshot: message.snapshot,
            responses: message.responses,
            must_sync,
        })
    }

    /// A job that only tries the disk, by writing the newest hard state again.
    pub fn sync_job(&mut self, responses: Vec<Message>) -> PersistJob {
        self.deferred = None;
        PersistJob {
            hard_state: Some(self.last_hard_state),
            responses,
            must_sync: true,
            ..PersistJob::default()
        }
    }

    pub fn take_deferred(&mut self) -> Option<PersistJob> {
        self.deferred.take().map(|hard_state| PersistJob {
            hard_state: Some(hard_state),
            ..PersistJob::default()
        })
    }

    /// Gives the log in memory what the disk has. Returns the messages that have waited for it.
    pub fn store(&mut self, core: &mut Core, done: Persisted) -> Vec<Message> {
        let storage = core.storage_mut();
        if let Some(hard_state) = done.hard_state {
            storage.set_hard_state(hard_state);
            self.changes.note_stored(hard_state.commit);
        }
        let installed = (done.snapshot).map_or(Ok(()), |snapshot| storage.apply_snapshot(snapshot));
        let stored = installed.and_then(|()| storage.append(&done.entries));
        assert!(
            stored.is_ok(),
            "the log in memory refuses what the disk has: {stored:?}"
        );
        done.responses
    }

    /// Releases the log before an index up to which the database is durable.
    pub fn release(&mut self, core: &mut Core, index: LogIndex, conf_state: ConfState) {
        // The apply stage can install a snapshot before the log stage has reported it. The stored log then has other entries.
        if core.has_unstable_snapshot() && !injected_bug!("old-log-survives-snapshot") {
            rare_branch!("a commit of the database is reported before a received snapshot");
            return;
        }
        // It has other entries too while the reports of the last writes are on their way.
        if index > core.stored_index() {
            return;
        }
        // The database can be ahead of this index in the middle of a batch. A campaign reads the entries after it.
        let (applied, params) = (core.applied(), &core.params);
        let storage = core.raw.storage_mut();
        // A later snapshot may have overtaken this index. That is not an error.
        if storage
            .create_snapshot(index, Some(conf_state), Bytes::new())
            .is_err()
        {
            return;
        }
        let mut keep_from = index.saturating_sub(params.catchup_entries);
        let mut bytes = storage.bytes();
        for entry in storage.log() {
            if bytes <= params.log_bytes_max || entry.index > index {
                break;
            }
            bytes -= entry.data.len() as u64;
            keep_from = keep_from.max(entry.index);
        }
        let keep_from =
            self.catch_up
                .keep_after(keep_from.min(applied), storage.bytes(), params.catch_up);
        if keep_from > LogIndex::ZERO {
            let _already_compacted = storage.compact(keep_from);
        }
    }

    fn note_revocations(&mut self, core: &Core, entries: &[Entry]) {
        if !core.is_leader() {
            (self.revocations, self.reused_leases) = Default::default();
            return;
        }
        for entry in entries {
            if let Some(id) = revoked_by(entry) {
                self.revocations.add(id, entry.index, core.log_start());
            } else if let Some(id) = granted_by(entry)
                && let Some(revoked_at) = self.revocations.last(id)
            {
                self.reused_leases.add(id, revoked_at, core.log_start());
            }
        }
    }

    /// Whether the log may have revoked one of these leases after their basis, and granted its ID again.
    pub fn may_have_reused(&self, core: &Core, leases: &LeaseBasis) -> bool {
        let is_unknown = leases.applied < core.log_start();
        (leases.ids.iter())
            .any(|id| is_unknown || self.reused_leases.last(*id) > Some(leases.applied))
    }
}
