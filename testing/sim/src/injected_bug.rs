//! Injected bugs, which the checkers must find. The executor or the simulated disk injects some of them around the
//! production stages. The others are at an `injected_bug!` in the production crates, and exist only in builds with
//! the feature `mutations`, never in programs that ship.

use std::io;
use std::path::Path;

use ferrite_wal::fs::{Fs, LogFile, OpenMode};
use ferrite_wal::memfs::MemFs;

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InjectedBug {
    /// The log's fsync returns without syncing.
    LogSyncLies,
    /// The database's fsync returns without syncing.
    DatabaseSyncLies,
    /// Raft and the peers are notified of a write before the log begins it.
    PersistedTooEarly,
    /// The vote is not written.
    ForgetVote,
    /// The applied index in a commit is lower than that of the data.
    LoseAppliedIndex,
    /// A read is served without confirmation by a quorum.
    ReadWithoutQuorum,
    /// A read is served before its index is applied.
    ReadBeforeApplied,
    /// A proposal is passed to raft twice.
    ProposeTwice,
    /// The transport sends a message again when its response is lost.
    ResendUnanswered,
    /// One member skips an entry.
    SkipEntry,
    /// A new leader's entries are applied as soon as they are appended.
    ApplyUncommitted,
    /// A bug inside a production crate.
    InProduction(&'static str),
}

/// The bugs around the production code.
const EXECUTOR_BUGS: [InjectedBug; 11] = [
    InjectedBug::LogSyncLies,
    InjectedBug::DatabaseSyncLies,
    InjectedBug::PersistedTooEarly,
    InjectedBug::ForgetVote,
    InjectedBug::LoseAppliedIndex,
    InjectedBug::ReadWithoutQuorum,
    InjectedBug::ReadBeforeApplied,
    InjectedBug::ProposeTwice,
    InjectedBug::ResendUnanswered,
    InjectedBug::SkipEntry,
    InjectedBug::ApplyUncommitted,
];

/// The bugs inside the production crates, by the name in `injected_bug!`.
const PRODUCTION_BUGS: &[&str] = &[
    "witness-acknowledges-at-once",
    "witness-stores-held",
    "witness-gets-unsynced",
    "one-copy-never-ends",
    "witness-removes-leader",
    "leaving-leader-keeps-witness",
    "a-moment-ends-absence",
    "rolled-back-voter-serves",
    "any-address-is-accepted",
    "founder-is-careless",
    "remove-without-quorum",
    "leaver-returns",
    "histories-are-mixed",
    "restored-is-empty",
    "unmarked-log-is-admitted",
    "silent-is-empty",
    "replacement-is-final",
    "force-is-repeated",
    "lost-value-gets-checksum",
    "repair-forgets-entries",
    "repair-trusts-pairs",
    "append-without-term-check",
    "vote-twice",
    "vote-for-shorter-log",
    "commit-old-term",
    "commit-by-minority",
    "read-before-term-commit",
    "heartbeat-commits-all",
    "accept-bad-checksum",
    "acknowledge-before-fsync",
    "lose-hard-state",
    "install-does-not-wait",
    "defragmentation-forgets",
    "expire-when-deposed",
    "promote-lagging",
    "apply-twice",
    "auth-differs",
    "alarm-differs",
    "revoke-leaves-keys",
    "renewal-lost",
    "never-expires",
    "keys-stay-attached",
    "checksums-are-ignored",
    "index-forgets-tombstones",
    "tombstone-too-early",
    "compaction-takes-pinned",
    "catch-up-skips",
    "full-queue-drops",
    "progress-while-behind",
    "reuse-under-readers",
    "leader-reads-alone",
    "users-stay-at-install",
    "future-watch-hears-past",
    "now-is-later",
    "history-after-compaction",
    "txn-tells-twice",
    "unreadable-log-is-none",
    "unreadable-is-absent",
    "ids-by-the-clock-alone",
    "any-requester-confirms",
    "repeat-too-early",
    "repeat-answered",
    "repeat-sent",
    "stalled-leader-renews",
    "scrub-keeps-damaged-segment",
    "scrub-removes-needed-segment",
    "layout-stays-above",
    "downgrade-unsaved",
    "tokens-outlive-users",
    "tokens-live-for-ever",
    "tokens-do-not-wait",
    "flush-during-install",
    "flush-waits-for-idle",
    "refusal-ends-leader",
    "only-metadata-is-checked",
    "hash-needs-idle-store",
    "lead-before-own-vote",
    "old-change-after-snapshot",
    "apply-change-before-commit-is-stored",
    "failed-rename-keeps-database",
    "deadlines-follow-batch",
    "lease-missing-without-read",
    "renewal-passes-revocation",
    "history-passes-progress",
];

impl InjectedBug {
    /// Returns all bugs that this build can inject.
    pub fn all() -> impl Iterator<Item = InjectedBug> {
        let inside = PRODUCTION_BUGS.iter().filter(|_| ferrite_injected_bugs::ON);
        EXECUTOR_BUGS
            .into_iter()
            .chain(inside.map(|name| InjectedBug::InProduction(name)))
    }

    /// Returns the bug's name.
    pub fn name(self) -> String {
        match self {
            InjectedBug::InProduction(name) => name.to_owned(),
            outside => format!("{outside:?}"),
        }
    }

    /// Returns the bug with this name.
    pub fn named(name: &str) -> Option<InjectedBug> {
        InjectedBug::all().find(|known| known.name() == name)
    }
}

/// A disk whose fsync may have an injected bug.
pub struct LyingFs {
    disk: MemFs,
    mutation: Option<InjectedBug>,
}

impl LyingFs {
    /// Creates a disk. Without a bug, its fsync is correct.
    pub fn new(disk: MemFs, mutation: Option<InjectedBug>) -> Self {
        LyingFs { disk, mutation }
    }
}

struct LyingFile(Box<dyn LogFile>);

impl LogFile for LyingFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, data)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn evict(&self, bytes: u64) -> io::Result<()> {
        self.0.evict(bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn try_lock(&self) -> io::Result<()> {
        self.0.try_lock()
    }
}

impl Fs for LyingFs {
    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Box<dyn LogFile>> {
        let file = self.disk.open(path, how)?;
        let is_log = path.extension().is_some_and(|kind| kind == "wal");
        let is_database = path.file_name().is_some_and(|name| name == "db");
        let lies = match self.mutation {
            Some(InjectedBug::LogSyncLies) => is_log,
            Some(InjectedBug::DatabaseSyncLies) => is_database,
            _ => false,
        };
        Ok(if lies {
            Box::new(LyingFile(file))
        } else {
            file
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
}
