//! Decides how a member repairs its database.
//!
//! # Why a repair does no harm
//!
//! The database follows from the log, and raft's promises are in the log. A repair takes back no entry and no vote, so the member
//! keeps its ID and counts in every quorum. It remains to show that the database gets no wrong byte, and loses no right one.
//!
//! 1. A revision has the same bytes on every member, and its checksum was computed when it was written. A pair with that checksum
//!    is right, whichever member has sent it. So any member is a source of pairs, also one that is damaged itself.
//! 2. A lost pair is never treated as absent: a transaction that compares it would be applied differently here. It stays known as
//!    damage until it is written again, or until this member's own compaction deletes it.
//! 3. The checksums of a whole database prove only that it is what its sender wrote. So the sender must know of no damage, and no
//!    `CORRUPT` alarm may name it. Its database must not be empty, nor older than the entries that this member can apply to it.
//! 4. The damaged database may hold the only copy of a write. It stays in place until its replacement is verified and durable,
//!    and is then renamed. Without space for both, the member waits.
//! 5. A member that is [outvoted](crate::comparison) has wrong data with right checksums. It takes a whole database, and only
//!    from that majority. It counts as damaged, so it sends its own to no member.
//!
//! A failed attempt has changed nothing, so attempts are repeated without a limit, with growing pauses.

use std::time::Duration;

use ferrite_proto::{LogIndex, MemberId};

use crate::{Backoff, Wait};

/// Longest pause between two attempts. Each reads the index file and the branches of the database.
pub const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Number of attempts after which a stage that fails without a damaged page gets another database.
const RETRIES_MAX: u32 = 5;
/// Number of attempts, with pauses of 6 seconds in all, during which a read error may still pass.
const READ_ERROR_ATTEMPTS: u32 = 5;
/// Time for which a leader may be stalled. Most repairs end sooner, and need no election.
const STALL_MAX: Duration = Duration::from_secs(1);

const NO_SOURCE: &str = "Start the other members. If they have sound databases and a quorum, replace this member (etcdctl member remove, \
    then add). Otherwise see docs/recover/damage.md, \"When no member can help\"";
const ONLY_COPY: &str = "Write the lost keys again and compact the history, or stop this member and run etcdutl verify \
    --accept-damage; see docs/recover/damage.md, \"When no member can help\"";

/// What a running member knows about its database, after it has read the damaged pages again.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// `--auto-repair`.
    pub is_enabled: bool,
    /// Whether a page is damaged.
    pub is_damaged: bool,
    /// Whether the data differs from that of a majority.
    pub is_outvoted: bool,
    /// Whether an entry cannot be applied, or a batch cannot be committed.
    pub is_stalled: bool,
    /// Whether a damaged leaf has known revisions, and this attempt has not tried to write them again.
    pub has_untried_leaves: bool,
    /// Whether this member's running compaction deletes all that is lost.
    pub is_being_compacted: bool,
    /// Number of attempts that have failed since the member was sound.
    pub failures: u32,
}

/// What a running member does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing: the database is sound.
    Done,
    /// Look again after a pause: the error seems to have passed.
    Retry,
    /// Fetch the lost pairs, and write the damaged leaves again.
    RewriteLeaves,
    /// Fetch a whole database; see [`choose_sources`].
    ReplaceDatabase,
    /// Serve what is sound, and look again after a pause.
    Wait(Wait),
}

/// Returns the cheapest step that can help.
pub fn next_step(facts: Facts) -> Step {
    match facts {
        Facts {
            is_damaged: false,
            is_outvoted: false,
            is_stalled: false,
            ..
        } => Step::Done,
        Facts {
            is_damaged: false,
            is_outvoted: false,
            failures: ..RETRIES_MAX,
            ..
        } => Step::Retry,
        Facts {
            is_enabled: false, ..
        } => Step::Wait(disabled()),
        Facts {
            has_untried_leaves: true,
            ..
        } => Step::RewriteLeaves,
        Facts {
            is_being_compacted: true,
            is_outvoted: false,
            is_stalled: false,
            ..
        } => Step::Wait(wait(
            "the running compaction deletes the lost revisions",
            "Nothing has to be done",
        )),
        _ => Step::ReplaceDatabase,
    }
}

fn wait(reason: impl std::fmt::Display, way_out: &'static str) -> Wait {
    Wait {
        state: crate::wait::State::Repair,
        reason: format!("the database is damaged, and {reason}"),
        way_out,
    }
}

/// The wait of a member whose repair is switched off.
pub fn disabled() -> Wait {
    wait(
        "--auto-repair is off",
        "Start this member with --auto-repair=true, or stop it and run etcdutl verify",
    )
}

/// The wait of a member whose log names other members, but whose undamaged files and flags lack their URLs.
pub fn lacks_peer_urls() -> Wait {
    wait(
        "the peer URLs of the other members are lost with it",
        "Start this member with all members in --initial-cluster",
    )
}

/// The wait after an attempt that has failed with this error.
pub fn failed(error: impl std::fmt::Display) -> Wait {
    wait(format_args!("its repair has failed: {error}"), NO_SOURCE)
}

/// The wait during the transfer of a database.
pub fn receiving(source: &str) -> Wait {
    wait(
        format_args!("{source} is sending its own"),
        "Nothing has to be done",
    )
}

/// The wait for the installation of a fetched database with this applied index.
pub fn installing(index: LogIndex) -> Wait {
    wait(
        format_args!("a fetched one is installed once this member has the log up to entry {index}"),
        "If a member with a sound database leads, nothing has to be done. Otherwise start the other members. If they are damaged too, \
        restore a backup or a snapshot",
    )
}

/// What a member states about its database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Offer {
    /// Whether it knows of damage.
    pub is_damaged: bool,
    /// Whether a `CORRUPT` alarm names it.
    pub is_alarmed: bool,
    /// Its applied index.
    pub index: LogIndex,
    /// The size of the transfer in bytes.
    pub bytes: u64,
}

/// Why a member is no source of a whole database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// With the error of the request.
    #[error("does not answer ({0})")]
    Silent(String),
    /// It runs etcd.
    #[error("runs a program that offers no database")]
    OtherProgram,
    /// It states another cluster ID.
    #[error("belongs to another cluster")]
    OtherCluster,
    /// Its state differs from that of the other members.
    #[error("is named by the CORRUPT alarm")]
    Alarmed,
    /// The damaged member is outvoted, and this one is not among that majority.
    #[error("is not known to have the data of the majority")]
    OutsideMajority,
    /// It has applied no entry.
    #[error("has no data")]
    Empty,
    /// It knows of a damaged page.
    #[error("is damaged too")]
    Damaged,
    /// The damaged member lacks the entries that follow its database.
    #[error("is behind")]
    Behind,
}

impl Offer {
    /// Checks the offer for a member that needs at least this applied index. Sender and receiver both do that.
    ///
    /// # Errors
    /// [`Unfit`].
    pub fn check(self, needed_index: LogIndex) -> Result<Offer, Unfit> {
        match self.index {
            _ if self.is_alarmed => Err(Unfit::Alarmed),
            LogIndex::ZERO => Err(Unfit::Empty),
            _ if self.is_damaged => Err(Unfit::Damaged),
            index if index < needed_index => Err(Unfit::Behind),
            _ => Ok(self),
        }
    }
}

/// Whether `CORRUPT` alarms with these member IDs name a member. ID 0 names all: the check has found no majority.
pub fn is_alarmed(alarms: impl IntoIterator<Item = MemberId>, member_id: MemberId) -> bool {
    alarms
        .into_iter()
        .any(|id| id == member_id || id == MemberId::NONE)
}

/// Why no database is fetched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoSource {
    /// The reason and the way out.
    pub wait: Wait,
    /// Whether waiting cannot help: there is no other member of Ferrite.
    pub is_final: bool,
}

/// Returns the members to fetch a database from, the most current one first. `space_bytes` is the space that it may take.
///
/// # Errors
/// [`NoSource`].
pub fn choose_sources(
    answers: Vec<(String, Result<Offer, Unfit>)>,
    needed_index: LogIndex,
    space_bytes: u64,
) -> Result<Vec<String>, NoSource> {
    let (mut fit, mut reasons, mut is_final) = (Vec::new(), Vec::new(), true);
    for (member, answer) in answers {
        match answer.and_then(|offer| offer.check(needed_index)) {
            Ok(offer) => fit.push((member, offer)),
            Err(unfit) => {
                is_final &= matches!(unfit, Unfit::OtherProgram | Unfit::OtherCluster);
                reasons.push(format!("{member} {unfit}"));
            }
        }
    }
    let Some(smallest) = fit.iter().map(|(_, offer)| offer.bytes).min() else {
        let (reasons, way_out) = if reasons.is_empty() {
            ("there is none".to_owned(), ONLY_COPY)
        } else {
            (reasons.join("; "), NO_SOURCE)
        };
        return Err(NoSource {
            wait: wait(
                format_args!("no other member can repair it: {reasons}"),
                way_out,
            ),
            is_final,
        });
    };
    if smallest > space_bytes {
        let reason = format!(
            "the disk has no space for a second one of {} MiB and a segment of the log",
            smallest.div_ceil(1 << 20)
        );
        return Err(NoSource {
            wait: wait(reason, "Free space on this disk, or enlarge it"),
            is_final: false,
        });
    }
    fit.retain(|(_, offer)| offer.bytes <= space_bytes);
    fit.sort_by_key(|(_, offer)| std::cmp::Reverse(offer.index));
    Ok(fit.into_iter().map(|(member, _)| member).collect())
}

/// When a running member attempts a repair. Times count from any fixed moment.
#[derive(Debug, Clone)]
pub struct Schedule {
    backoff: Backoff,
    failures: u32,
    /// The end of the pause after a failed attempt.
    due: Duration,
}

impl Default for Schedule {
    fn default() -> Self {
        Schedule {
            backoff: Backoff::up_to(PAUSE_MAX),
            failures: 0,
            due: Duration::ZERO,
        }
    }
}

impl Schedule {
    /// Whether a page that has answered `EIO` at each attempt counts as a bad sector.
    pub fn outlasts_read_errors(&self) -> bool {
        self.failures() > READ_ERROR_ATTEMPTS
    }

    /// Whether the pause has ended.
    pub fn is_due(&self, now: Duration) -> bool {
        self.due <= now
    }

    /// See [`Facts::failures`].
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Begins the pause after a failed attempt.
    pub fn fail(&mut self, now: Duration) {
        self.failures = self.failures.saturating_add(1);
        self.due = now + self.backoff.pause();
    }

    /// Whether the damage has just become a lasting one. A leader then hands over once, because it cannot send its database.
    pub fn has_become_lasting(&self) -> bool {
        self.failures == RETRIES_MAX
    }
}

/// When a leader that cannot apply or commit hands over its leadership.
#[derive(Debug, Clone, Default)]
pub struct Handover(Option<Schedule>);

impl Handover {
    /// Whether to begin a transfer. The pauses grow, because clients wait during each transfer that fails.
    pub fn is_due(&mut self, now: Duration, is_stalled: bool, is_leader: bool) -> bool {
        if !(is_stalled && is_leader) {
            self.0 = None;
            return false;
        }
        let schedule = self.0.get_or_insert(Schedule {
            due: now + STALL_MAX,
            ..Schedule::default()
        });
        let is_due = schedule.is_due(now);
        if is_due {
            schedule.fail(now + STALL_MAX);
        }
        is_due
    }
}

/// Decides when a damaged leader hands over because a member needs a database that it cannot send.
#[derive(Debug, Default)]
pub struct FailedTransfers {
    count: u64,
    schedule: Schedule,
}

impl FailedTransfers {
    /// Takes the number of failed transfers so far. The pauses grow over all terms, because the next leader may be damaged too.
    pub fn is_handover_due(&mut self, now: Duration, count: u64) -> bool {
        let is_due = std::mem::replace(&mut self.count, count) < count && self.schedule.is_due(now);
        if is_due {
            self.schedule.fail(now + STALL_MAX);
        }
        is_due
    }
}

/// Whether a healthy member removes a file that a repair or a rejoin has replaced: after a week, or if its own files may need the
/// space. A defragmentation or a transfer needs another database, and the log fills one segment while it prepares the next. All sizes
/// are in bytes.
pub fn removes_kept_file(age: Duration, available: u64, database: u64, segment: u64) -> bool {
    age > Duration::from_secs(7 * 24 * 3600) || available < database.saturating_add(2 * segment)
}
