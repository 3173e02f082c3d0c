//! Linearizable reads. All reads that wait share one round in which a quorum confirms the leader.

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::LogIndex;

use super::{Effects, RaftStage};

/// Most read-index rounds in flight. Reads that arrive meanwhile share the next round.
const READ_ROUNDS_MAX: usize = 2;

#[derive(Debug, Clone)]
pub(super) struct ReadRound<R> {
    /// The context of its first request. Every later context confirms it too.
    context: u64,
    waiters: Vec<R>,
    ticks_waited: usize,
}

impl<R> RaftStage<R> {
    pub(super) fn flush_reads(&mut self) {
        if self.unsent_reads.is_empty() || self.rounds.len() >= READ_ROUNDS_MAX {
            return;
        }
        let context = self.request_read_index();
        self.rounds.push_back(ReadRound {
            context,
            waiters: std::mem::take(&mut self.unsent_reads),
            ticks_waited: 0,
        });
    }

    /// Each request has a new context, also a repeated one. A leader of etcd up to 3.6 matches acknowledgements by their
    /// context: an old one would confirm the repetition, and every read that the leader has queued before it.
    pub(super) fn request_read_index(&mut self) -> u64 {
        self.read_context = self.read_context.wrapping_add(1);
        self.raw.read_index(context_bytes(self.read_context));
        self.read_context
    }

    pub(super) fn read_confirmed(
        &mut self,
        index: LogIndex,
        context: &[u8],
        effects: &mut Effects<R>,
    ) {
        let Ok(context) = <[u8; 8]>::try_from(context).map(u64::from_le_bytes) else {
            return;
        };
        // A late response to an earlier run of this member confirms nothing.
        let own = self.params.first_read_context < context && context <= self.read_context;
        if !own && !injected_bug!("confirm-by-any-answer") {
            return;
        }
        self.priorities.trial.note_read(context, index);
        // A confirmed round also confirms every earlier round, whose reads arrived before it began.
        while self
            .rounds
            .front()
            .is_some_and(|round| round.context <= context)
        {
            if let Some(round) = self.rounds.pop_front() {
                effects.reads_ready.push((index, round.waiters));
            }
        }
    }

    /// Asks again for the reads that wait. An election has dropped their requests, even if the same member has won it.
    pub(super) fn repeat_reads(&mut self) {
        if !self.rounds.is_empty() {
            self.request_read_index();
        }
    }

    pub(super) fn tick_reads(&mut self, effects: &mut Effects<R>) {
        let hold = self.params.hold_ticks;
        let retry = self.params.read_retry_ticks;
        for round in &mut self.rounds {
            round.ticks_waited += 1;
        }
        // The rounds are sorted by the time at which they began.
        while self
            .rounds
            .front()
            .is_some_and(|round| round.ticks_waited >= hold)
        {
            let waiters = self.rounds.pop_front().map(|round| round.waiters);
            effects.slow_reads += 1;
            effects.reads_failed.push(waiters.unwrap_or_default());
        }
        let is_due = |round: &&ReadRound<R>| round.ticks_waited.is_multiple_of(retry);
        if let Some(round) = self.rounds.iter().find(is_due) {
            effects.reads_retried.push(round.context);
            if injected_bug!("repeat-read-context") {
                return self.raw.read_index(context_bytes(round.context));
            }
            self.request_read_index();
        }
    }
}

/// Encodes a read-index context as 8 bytes, little-endian, as an etcd 3.7 leader decodes it.
pub(super) fn context_bytes(context: u64) -> Bytes {
    Bytes::copy_from_slice(&context.to_le_bytes())
}
