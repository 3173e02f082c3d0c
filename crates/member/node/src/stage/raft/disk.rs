//! Judges the disks of this member: that of the log, and that of the database. It reads the core, and never changes it.
//!
//! **The log.** A committed entry is on a quorum of disks, so a member applies it without waiting for its own. The entries that wait for
//! the disk stay in memory. When they fill their share, the member sends no receipts, and while its log is stalled it takes no appends.
//!
//! **The database.** Its log may be sound, so a member whose apply stage waits goes on voting and storing. It tells its leader, and the
//! leader tells it whether a quorum without it does not wait. Only such a spare follower stands aside: it sends its clients away, and
//! takes no more entries than its memory holds. A leader hands over first.
//!
//! To raft, the appends that a member does not take are lost messages. If that member then needs a snapshot, it counts as down until its
//! disk returns.
//!
//! A crash takes back what a member has applied before its sync. The member then serves only once it has applied its new publication, and
//! so all that it had applied before.

use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Entry, Message};
use ferrite_witness::{DiskHealth, Reporter};

use super::consensus::{Core, count_while};
use super::interface::PersistJob;
use crate::pacing::constants::DATABASE_STALL_TIMEOUTS;
use crate::state::status::DiskState;

/// What a member must try to learn whether it keeps up.
#[derive(Debug, Clone, Copy)]
pub enum Inquiry {
    /// A leader of etcd sends no appends to a member that gives way, and its heartbeats do not tell what is committed.
    CommitIndex,
    /// A member that waits for a database writes nothing to its log that would show a stall.
    Sync,
}

#[derive(Debug, Clone, Default)]
struct Database {
    /// The applied index that was reported for the next tick, if the database is busy.
    busy_at: Option<LogIndex>,
    /// The index at which the apply stage waits for the database, and for how many ticks.
    waits_at: Option<LogIndex>,
    wait_ticks: usize,
    /// What the last heartbeat has said.
    is_spare: bool,
    /// For how many ticks the others could have gone on without this member. Equally slow disks are seldom all idle for long.
    spare_ticks: usize,
    is_full: bool,
}

/// How far this member is behind its cluster.
#[derive(Debug, Clone, Default)]
struct Lag {
    /// The highest commit index that a leader has named, and that this member may lack.
    announced: LogIndex,
    /// A committed index that this member has neither applied nor stored, and for how many ticks.
    lacks: Option<(LogIndex, usize)>,
    /// Ticks for which the last heartbeat of a leader of an earlier term counts.
    earlier_leader_ticks: usize,
    /// Ticks without a leader, up to an election timeout.
    leaderless_ticks: usize,
    is_behind: bool,
}

#[derive(Debug, Clone)]
pub struct Disk {
    pub reporter: Reporter,
    /// The memory of the jobs that the log stage has not completed.
    pub unstored_bytes: u64,
    election_ticks: usize,
    database: Database,
    lag: Lag,
}

/// The core keeps a second copy of each entry, which shares its data. A job has room for four responses.
fn job_bytes(entries: &[Entry]) -> u64 {
    let data: usize = entries.iter().map(|it| it.data.len()).sum();
    (data + 2 * size_of_val(entries) + size_of::<PersistJob>() + 4 * size_of::<Message>()) as u64
}

impl Disk {
    pub fn new(election_ticks: usize) -> Disk {
        Disk {
            reporter: Reporter::new(election_ticks),
            unstored_bytes: 0,
            election_ticks,
            database: Database::default(),
            lag: Lag::default(),
        }
    }

    /// The state of the log's disk, by the write in progress. The leader judges a slow one by its report.
    fn log(&self) -> DiskHealth {
        let limits = [usize::MAX, self.election_ticks, 3 * self.election_ticks + 1];
        DiskHealth::after(self.reporter.writes.current_ticks(), limits)
    }

    /// The state of the database's disk, by the wait of the next entry.
    pub fn database(&self) -> DiskHealth {
        let timeout = self.election_ticks;
        let limits = [
            timeout.div_ceil(2),
            DATABASE_STALL_TIMEOUTS * timeout,
            usize::MAX,
        ];
        DiskHealth::after(self.database.wait_ticks, limits)
    }

    /// What both disks mean for the clients. `stored` is the index up to which the disk has the log.
    pub fn state(&self, core: &Core, stored: LogIndex) -> DiskState {
        match self.log() {
            _ if self.lag.is_behind || self.stands_aside() => DiskState::Behind,
            DiskHealth::Working | DiskHealth::Slow => DiskState::Working,
            DiskHealth::Hung if self.is_alone_in_its_term(core) => DiskState::Behind,
            _ if core.committed() > stored => DiskState::Bypassed,
            _ => DiskState::Stalled,
        }
    }

    pub fn is_log_stalled(&self) -> bool {
        self.log() >= DiskHealth::Stalled
    }

    /// Whether the database is stalled, and the others can go on without this member.
    pub fn gives_way(&self) -> bool {
        self.database() >= DiskHealth::Stalled && self.database.spare_ticks >= self.election_ticks
    }

    fn stands_aside(&self) -> bool {
        self.database.is_spare && self.gives_way()
    }

    /// Whether the member stands aside, and the entries that it has not applied fill their share of the memory.
    fn refuses_entries(&self) -> bool {
        self.database.is_full && self.stands_aside()
    }

    pub fn has_room(&self, core: &Core) -> bool {
        self.unstored_bytes < core.params.log_bytes_max && !self.refuses_entries()
    }

    /// Whether this member waits to store a new term, while the others go on in an earlier one. It can neither follow nor
    /// answer their leader, so a leader that needed it would have stepped down within two election timeouts.
    fn is_alone_in_its_term(&self, core: &Core) -> bool {
        // During a transfer, a late heartbeat of the old leader proves nothing.
        !core.knows_leader()
            && self.lag.leaderless_ticks >= self.election_ticks
            && self.lag.earlier_leader_ticks > 0
    }

    pub fn begin_write(&mut self, entries: &[Entry]) {
        self.reporter.writes.begin(1);
        self.unstored_bytes += job_bytes(entries);
    }

    pub fn end_write(&mut self, entries: &[Entry]) {
        self.reporter.writes.end(!entries.is_empty());
        self.unstored_bytes = self.unstored_bytes.saturating_sub(job_bytes(entries));
    }

    pub fn note_database_busy(&mut self, applied: LogIndex) {
        self.database.busy_at = Some(applied);
    }

    pub fn is_database_busy(&self) -> bool {
        self.database.busy_at.is_some()
    }

    /// Notes what a heartbeat of the current leader says.
    pub fn note_spare(&mut self, is_spare: bool) {
        self.database.is_spare = is_spare;
    }

    /// Notes a transfer of the leadership. If it fails, the next one waits for another election timeout.
    pub fn note_transfer(&mut self) {
        self.database.spare_ticks = 0;
    }

    /// Whether raft may answer a heartbeat of an earlier term. Each response would wait in memory for a stalled log.
    pub fn admits_earlier_leader(&mut self) -> bool {
        self.lag.earlier_leader_ticks = self.election_ticks;
        !self.is_log_stalled()
    }

    /// Whether raft may handle an append. To the leader, a refused one is lost on the way.
    pub fn admits_append(&mut self, core: &Core, append: &Message) -> bool {
        if !self.is_log_stalled() && !self.refuses_entries() {
            return true;
        }
        self.note_announced(core, append, append.commit);
        self.has_room(core)
    }

    pub fn note_read_index(&mut self, core: &Core, response: &Message) {
        if response.index > core.last_index() || self.is_log_stalled() {
            self.note_announced(core, response, response.index);
        }
    }

    fn note_announced(&mut self, core: &Core, message: &Message, committed: LogIndex) {
        if (message.from, message.term) == (core.leader(), core.term()) {
            self.lag.announced = self.lag.announced.max(committed);
        }
    }

    /// Counts a tick of the database. `has_successor` tells whether this member leads, and a sound follower could take over.
    pub fn tick_database(&mut self, core: &Core, has_successor: bool) {
        let it = &mut self.database;
        let applied = it.busy_at.take().filter(|it| *it < core.committed());
        let waits = count_while(
            &mut it.wait_ticks,
            applied.is_some() && applied == it.waits_at,
        ) > 0;
        it.waits_at = applied;
        it.is_spare &= core.knows_leader() && !core.is_leader();
        count_while(&mut it.spare_ticks, waits && (it.is_spare || has_successor));
        self.database.is_full =
            self.stands_aside() && (self.database.is_full || self.fills_share(core));
    }

    /// Once it refuses entries, the member may need a snapshot and so its disk to return. So it also uses the share for transfers.
    fn fills_share(&self, core: &Core) -> bool {
        let newest = core.storage().log().iter().rev();
        let waiting = newest.take_while(|it| Some(it.index) > self.database.waits_at);
        // The queue of the apply stage has a second copy of each entry, which shares its data.
        let bytes: usize = waiting.map(|it| it.data.len() + 2 * size_of_val(it)).sum();
        bytes as u64 >= core.params.catch_up.bytes
    }

    /// A member with a stalled disk is behind when it has lacked a committed entry for an election timeout, and until it has that entry.
    /// A quorum has stored every committed entry, so a quorum is never behind.
    pub fn tick_lag(&mut self, core: &Core, stored: LogIndex) -> Option<Inquiry> {
        let is_stalled = self.is_log_stalled() || self.refuses_entries();
        let (lag, reached) = (&mut self.lag, core.applied().max(stored));
        // Without a leader, no other member serves its clients better.
        let has_leader = core.knows_leader();
        lag.earlier_leader_ticks = lag.earlier_leader_ticks.saturating_sub(1);
        lag.leaderless_ticks =
            count_while(&mut lag.leaderless_ticks, !has_leader).min(self.election_ticks);
        let lacks = lag.lacks.filter(|(index, _)| reached < *index);
        let ticks = lacks.map_or(0, |(_, ticks)| ticks + 1);
        lag.is_behind = has_leader && ticks >= self.election_ticks && (is_stalled || lag.is_behind);
        // A member that is behind returns with all that was announced during its stall.
        let goal = match lacks {
            Some((index, _)) if !(lag.is_behind && is_stalled) => index,
            _ => core.committed().max(lag.announced),
        };
        lag.lacks = (reached < goal).then_some((goal, ticks));
        let is_due = |ticks: usize| ticks > 0 && ticks.is_multiple_of(self.election_ticks);
        if is_due(self.reporter.writes.current_ticks()) && !core.is_leader() {
            return Some(Inquiry::CommitIndex);
        }
        (is_due(ticks) && has_leader && self.unstored_bytes == 0).then_some(Inquiry::Sync)
    }
}
