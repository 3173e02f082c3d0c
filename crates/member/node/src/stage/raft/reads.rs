//! Linearizable reads. All reads that wait share one round in which a quorum confirms the leader.
//!
//! A response also releases earlier rounds, whose reads began before the later request was sent. The repetition of a request at a new
//! leader also begins after its reads. No context is used twice, not even after a restart. A renewal or an expiry checks after its round
//! that its member leads in the same term.

use std::collections::VecDeque;

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::LogIndex;

use super::consensus::Core;
use super::interface::Effects;

/// Most read-index rounds in flight. Reads that arrive meanwhile share the next round.
const READ_ROUNDS_MAX: usize = 2;

#[derive(Debug, Clone)]
struct ReadRound<R> {
    /// The context of its first request. Every later context confirms it too.
    context: u64,
    waiters: Vec<R>,
    ticks_waited: usize,
}

#[derive(Debug, Clone)]
pub struct Reads<R> {
    /// The reads for the next round.
    pub unsent: Vec<R>,
    rounds: VecDeque<ReadRound<R>>,
    last_context: u64,
}

impl<R> Reads<R> {
    pub fn new(last_context: u64) -> Self {
        Reads {
            unsent: Vec::new(),
            rounds: VecDeque::new(),
            last_context,
        }
    }

    pub fn flush(&mut self, core: &mut Core) {
        if self.unsent.is_empty() || self.rounds.len() >= READ_ROUNDS_MAX {
            return;
        }
        let context = self.request_index(core);
        self.rounds.push_back(ReadRound {
            context,
            waiters: std::mem::take(&mut self.unsent),
            ticks_waited: 0,
        });
    }

    /// Each request has a new context, also a repeated one. A leader of etcd up to 3.6 matches acknowledgements by their
    /// context: an old one would confirm the repetition, and every read that the leader has queued before it.
    pub fn next_context(&mut self) -> u64 {
        self.last_context = self.last_context.wrapping_add(1);
        self.last_context
    }

    pub fn request_index(&mut self, core: &mut Core) -> u64 {
        core.read_index(context_bytes(self.next_context()));
        self.last_context
    }

    /// Handles the response to a request. Returns its context, if it belongs to this run.
    pub fn confirm(
        &mut self,
        core: &Core,
        index: LogIndex,
        context: &[u8],
        effects: &mut Effects<R>,
    ) -> Option<u64> {
        let context = u64::from_le_bytes(context.try_into().ok()?);
        // A late response to an earlier run of this member confirms nothing.
        let own = core.params.first_read_context < context && context <= self.last_context;
        if !own && !injected_bug!("confirm-by-any-answer") {
            return None;
        }
        // A confirmed round also confirms every earlier round, whose reads arrived before it began.
        while let Some(round) = self.rounds.pop_front_if(|it| it.context <= context) {
            effects.reads_ready.push((index, round.waiters));
        }
        Some(context)
    }

    /// Asks again for the reads that wait. An election has dropped their requests, even if the same member has won it.
    pub fn repeat(&mut self, core: &mut Core) {
        if !self.rounds.is_empty() {
            self.request_index(core);
        }
    }

    pub fn tick(&mut self, core: &mut Core, effects: &mut Effects<R>) {
        let hold = core.params.hold_ticks;
        let retry = core.params.read_retry_ticks;
        for round in &mut self.rounds {
            round.ticks_waited += 1;
        }
        // The rounds are sorted by the time at which they began.
        while let Some(round) = self.rounds.pop_front_if(|it| it.ticks_waited >= hold) {
            effects.slow_reads += 1;
            effects.reads_failed.push(round.waiters);
        }
        let is_due = |round: &&ReadRound<R>| round.ticks_waited.is_multiple_of(retry);
        if let Some(round) = self.rounds.iter().find(is_due) {
            effects.reads_retried.push(round.context);
            if injected_bug!("repeat-read-context") {
                return core.read_index(context_bytes(round.context));
            }
            self.request_index(core);
        }
    }
}

/// Encodes a read-index context as 8 bytes, little-endian, as an etcd 3.7 leader decodes it.
pub fn context_bytes(context: u64) -> Bytes {
    Bytes::copy_from_slice(&context.to_le_bytes())
}
