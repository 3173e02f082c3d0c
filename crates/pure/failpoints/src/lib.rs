//! Failpoints: named points in the code at which an operator or a test can delay, fail or stop a member. The names and
//! the syntax of the terms are those of etcd's test builds.
//!
//! Without the feature `on`, [`failpoint`] always returns `None`, and the compiler removes the code that depends on it.

#[cfg(feature = "on")]
mod terms;

/// The names of all failpoints. `docs/contribute/testing.md` says how to set one.
///
/// The log and the database file are written on separate threads, so a point there holds up less than in etcd. A witness has no points.
/// A defragmentation passes each of its points once. `return` makes only those with a star fail.
///
/// | held up | points |
/// |---|---|
/// | messages to other members | `raftBeforeLeaderSend`, `raftBeforeFollowerSend`, `raftDropHeartbeat`* (the leader sends no heartbeats) |
/// | the log, and so acknowledgements | `raftBeforeSave`, `walBeforeSync`, `walAfterSync`, `raftAfterSave`, `raftBeforeAdvance` |
/// | a snapshot from the leader | `raft…SaveSnap`, `raftBeforeWALSaveSnaphot`, `raft…ApplySnap`, `apply…OpenSnapshot` |
/// | the release of old log | `raftBeforeWALSaveSnaphot`, `raftAfterWALRelease` |
/// | answers to writes, linearizable reads | `beforeApplyOneEntryNormal`, `beforeApplyOneConfChange`, `commit…PreCommitHook` |
/// | the database file; clients only when the buffer is full | `…StartDBTxn`, `…WritebackBuf`, `beforeCommit`, `afterCommit` |
/// | defragmentation, and the database file | `defragOpenFileError`*, `defragBeforeCopy`, `defragdbFail`*, `defragBeforeRename` |
/// | compaction, and answers to writes | `compact…` |
/// | the start, before clients are served | `beforePublishing` |
/// | one call | `beforeSendWatchResponse`, `beforeCheckpointInLeaseRenew`, `beforeLookupWhenLeaseTimeToLive` |
/// | one call that transfers the leadership | `afterIsMemberExist` |
/// | one lease call that another member forwards | `beforeServeHTTPLeaseRenew`, `beforeLookupWhenForwardLeaseTimeToLive` |
/// | all calls on the same connection thread | `beforeRangeStreamChunk` |
pub const NAMES: &[&str] = &[
    "afterCommit",
    "afterIsMemberExist",
    "afterStartDBTxn",
    "afterWritebackBuf",
    "applyAfterOpenSnapshot",
    "applyBeforeOpenSnapshot",
    "beforeApplyOneConfChange",
    "beforeApplyOneEntryNormal",
    "beforeCheckpointInLeaseRenew",
    "beforeCommit",
    "beforeLookupWhenForwardLeaseTimeToLive",
    "beforeLookupWhenLeaseTimeToLive",
    "beforePublishing",
    "beforeRangeStreamChunk",
    "beforeSendWatchResponse",
    "beforeServeHTTPLeaseRenew",
    "beforeStartDBTxn",
    "beforeWritebackBuf",
    "commitAfterPreCommitHook",
    "commitBeforePreCommitHook",
    "compactAfterAcquiredBatchTxLock",
    "compactAfterCommitBatch",
    "compactAfterCommitScheduledCompact",
    "compactAfterSetFinishedCompact",
    "compactBeforeCommitBatch",
    "compactBeforeCommitScheduledCompact",
    "compactBeforeSetFinishedCompact",
    "defragBeforeCopy",
    "defragBeforeRename",
    "defragOpenFileError",
    "defragdbFail",
    "raftAfterApplySnap",
    "raftAfterSave",
    "raftAfterSaveSnap",
    "raftAfterWALRelease",
    "raftBeforeAdvance",
    "raftBeforeApplySnap",
    "raftBeforeFollowerSend",
    "raftBeforeLeaderSend",
    "raftBeforeSave",
    "raftBeforeSaveSnap",
    "raftBeforeWALSaveSnaphot",
    "raftDropHeartbeat",
    "walAfterSync",
    "walBeforeSync",
];

/// Runs the terms of a failpoint, which may sleep or panic. Returns the text of `return("text")`, which the caller
/// reports as an error.
#[cfg(not(feature = "on"))]
#[inline(always)]
pub const fn failpoint(_name: &str) -> Option<String> {
    None
}

/// Whether a failpoint has terms.
#[cfg(not(feature = "on"))]
#[inline(always)]
pub const fn is_set(_name: &str) -> bool {
    false
}

#[cfg(feature = "on")]
pub use enabled::{failpoint, is_set, remove, set, set_all, terms_of};

#[cfg(feature = "on")]
mod enabled {
    use std::collections::BTreeMap;
    use std::sync::{Mutex, MutexGuard, PoisonError};

    use crate::{NAMES, terms};

    /// The terms of each failpoint, in the syntax of etcd.
    static TERMS: Mutex<BTreeMap<&str, String>> = Mutex::new(BTreeMap::new());

    fn all_terms() -> MutexGuard<'static, BTreeMap<&'static str, String>> {
        TERMS.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the terms of a failpoint, which may sleep or panic. Returns the text of `return("text")`, which the caller
    /// reports as an error.
    pub fn failpoint(name: &str) -> Option<String> {
        fail::fail_point!(name, |text| Some(text.unwrap_or_default()));
        None
    }

    /// Whether a failpoint has terms.
    pub fn is_set(name: &str) -> bool {
        all_terms().contains_key(name)
    }

    fn known(name: &str) -> Result<&'static str, String> {
        let known = NAMES.iter().find(|known| **known == name);
        known
            .copied()
            .ok_or_else(|| format!("no failpoint is called {name:?}"))
    }

    /// Sets the terms of a failpoint, such as `2*sleep("200ms")->panic`.
    ///
    /// # Errors
    /// No failpoint has this name, or the terms are invalid.
    pub fn set(name: &str, text: &str) -> Result<(), String> {
        let name = known(name)?;
        fail::cfg(name, &terms::translate(text)?).map_err(|why| format!("{text:?}: {why}"))?;
        all_terms().insert(name, text.to_owned());
        Ok(())
    }

    /// Removes the terms of a failpoint.
    ///
    /// # Errors
    /// No failpoint has this name.
    pub fn remove(name: &str) -> Result<(), String> {
        let name = known(name)?;
        fail::remove(name);
        all_terms().remove(name);
        Ok(())
    }

    /// Returns the terms of a failpoint, or an empty text if it has none.
    ///
    /// # Errors
    /// No failpoint has this name.
    pub fn terms_of(name: &str) -> Result<String, String> {
        let name = known(name)?;
        Ok(all_terms().get(name).cloned().unwrap_or_default())
    }

    /// Sets several failpoints: `NAME=TERMS;NAME=TERMS`.
    ///
    /// # Errors
    /// A name or its terms are invalid. The failpoints before it are set.
    pub fn set_all(text: &str) -> Result<(), String> {
        let points = terms::points(text)?;
        points.iter().try_for_each(|(name, terms)| set(name, terms))
    }
}
