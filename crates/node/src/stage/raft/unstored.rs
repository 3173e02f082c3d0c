//! How far a member runs ahead of its disk, and when it cannot keep up with its cluster.
//!
//! A committed entry is on a quorum of disks, so a member applies it without waiting for its own. The entries that wait for the disk
//! stay in memory. When they fill their share, the member sends no receipts, and while its disk is stalled it takes no appends.

use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Entry, Message, MessageType};

use super::{Effects, PersistJob, RaftStage};
use crate::state::status::DiskState;

/// What waits for the disk of this member.
#[derive(Debug, Clone, Default)]
pub(super) struct Unstored {
    /// The memory of the jobs that the log stage has not completed.
    bytes: u64,
    /// The highest commit index that a leader has named, and that this member may lack.
    announced: LogIndex,
    /// A committed index that this member has neither applied nor stored, and for how many ticks.
    lag: Option<(LogIndex, usize)>,
    /// Ticks for which the last heartbeat of a leader of an earlier term counts.
    earlier_leader_ticks: usize,
    /// Ticks without a leader, up to an election timeout.
    leaderless_ticks: usize,
    is_behind: bool,
}

/// The core keeps a second copy of each entry, which shares its data. A job has room for four responses.
fn job_bytes(entries: &[Entry]) -> u64 {
    let data: usize = entries.iter().map(|it| it.data.len()).sum();
    (data + 2 * size_of_val(entries) + size_of::<PersistJob>() + 4 * size_of::<Message>()) as u64
}

impl Unstored {
    pub(super) fn begin_write(&mut self, entries: &[Entry]) {
        self.bytes += job_bytes(entries);
    }

    pub(super) fn end_write(&mut self, entries: &[Entry]) {
        self.bytes = self.bytes.saturating_sub(job_bytes(entries));
    }
}

impl<R> RaftStage<R> {
    /// The bytes of the log in memory, stored or not.
    pub fn log_bytes(&self) -> u64 {
        self.raw.storage().bytes() + self.unstored.bytes
    }

    pub(super) fn has_room_ahead(&self) -> bool {
        self.unstored.bytes < self.params.log_bytes_max && !self.refuses_entries()
    }

    /// The index up to which the disk has the log.
    pub(super) fn stored_index(&self) -> LogIndex {
        match self.raw.has_unstable_snapshot() {
            true => self.leadership.stored,
            false => self.raw.stored_index(),
        }
    }

    /// Sees each message of another member. Returns whether raft may handle it. To the leader, a refused append is lost on the way.
    pub(super) fn note_append(&mut self, message: &Message) -> bool {
        if message.msg_type() == MessageType::MsgHeartbeat && message.term < self.raw.term() {
            self.unstored.earlier_leader_ticks = self.params.election_ticks;
            // Each response would wait in memory for the disk.
            return !self.is_disk_stalled();
        }
        let is_stalled_append = message.msg_type() == MessageType::MsgApp
            && (self.is_disk_stalled() || self.refuses_entries());
        let committed = match message.msg_type() {
            MessageType::MsgReadIndexResp
                if message.index > self.raw.last_index() || self.is_disk_stalled() =>
            {
                message.index
            }
            _ if is_stalled_append => message.commit,
            _ => return true,
        };
        if (message.from, message.term) == (self.raw.leader(), self.raw.term()) {
            self.unstored.announced = self.unstored.announced.max(committed);
        }
        !is_stalled_append || self.has_room_ahead()
    }

    /// Sees each message that the core emits.
    pub(super) fn limit_receipt(&self, message: &mut Message) {
        if !self.has_room_ahead() && message.msg_type() == MessageType::MsgHeartbeatResp {
            message.commit = LogIndex::ZERO;
        }
    }

    /// A member with a stalled disk is behind when it has lacked a committed entry for an election timeout, and until it has that entry.
    /// A quorum has stored every committed entry, so a quorum is never behind.
    pub(super) fn tick_unstored(&mut self, effects: &mut Effects<R>) {
        let (status, is_stalled) = (
            self.raw.basic_status(),
            self.is_disk_stalled() || self.refuses_entries(),
        );
        let reached = status.applied.max(self.stored_index());
        // Without a leader, no other member serves its clients better.
        let has_leader = self.knows_leader();
        let state = &mut self.unstored;
        state.earlier_leader_ticks = state.earlier_leader_ticks.saturating_sub(1);
        state.leaderless_ticks = match has_leader {
            true => 0,
            false => (state.leaderless_ticks + 1).min(self.params.election_ticks),
        };
        let committed = status.hard_state.commit.max(state.announced);
        let lag = state.lag.filter(|(index, _)| reached < *index);
        let ticks = lag.map_or(0, |(_, ticks)| ticks + 1);
        let lasts = ticks >= self.params.election_ticks;
        state.is_behind = has_leader && lasts && (is_stalled || state.is_behind);
        // A member that is behind returns with all that was announced during its stall.
        let goal = match lag {
            Some((index, _)) if !(state.is_behind && is_stalled) => index,
            _ => committed,
        };
        state.lag = (reached < goal).then_some((goal, ticks));
        let is_due = |ticks: usize| ticks > 0 && ticks.is_multiple_of(self.params.election_ticks);
        if is_due(self.disks.own.writes.current_ticks()) && !self.raw.is_leader() {
            // A leader of etcd sends no appends to a member that gives way, and its heartbeats do not tell what is committed.
            self.request_read_index();
        } else if is_due(ticks) && has_leader && self.unstored.bytes == 0 {
            // A member that waits for a database writes nothing to its log that would show a stall.
            effects.persist.push(self.sync_job(Vec::new()));
        }
    }

    /// Whether this member waits for its disk to store a new term, while the others go on in an earlier one. It can neither follow nor
    /// answer their leader, so a leader that needed it would have stepped down within two election timeouts.
    fn is_alone_in_its_term(&self) -> bool {
        !self.knows_leader()
            // During a transfer, a late heartbeat of the old leader proves nothing.
            && self.unstored.leaderless_ticks >= self.params.election_ticks
            && self.unstored.earlier_leader_ticks > 0
            && self.disks.own.writes.current_ticks() > 3 * self.params.election_ticks
    }

    pub(super) fn disk_state(&self, committed: LogIndex) -> DiskState {
        match self.is_disk_stalled() {
            _ if self.unstored.is_behind || self.stands_aside() => DiskState::Behind,
            true if self.is_alone_in_its_term() => DiskState::Behind,
            true if committed > self.stored_index() => DiskState::Bypassed,
            true => DiskState::Stalled,
            false => DiskState::Working,
        }
    }
}
