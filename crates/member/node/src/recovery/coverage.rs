//! Checks at a start that the log contains every entry that counts as committed.
//!
//! Ferrite commits to its database only what its log has stored. etcd applies entries while it writes them, so after a crash its database can be
//! ahead of its log, or of a tail that these entries replace. That cannot be told from a log that has lost entries.

use ferrite_apply::AppliedPosition;
use ferrite_datadir::log_position::{is_other_entry, term_of};
use ferrite_membership::Version;
use ferrite_proto::{LogIndex, walpb};

use super::StartError;

/// Returns the position of a database that has `stored` one, with the term that the `log` after the `record` has for it.
///
/// # Errors
/// The log lacks an applied or a committed entry.
pub(super) fn applied_position(
    stored: AppliedPosition,
    cluster_version: Option<Version>,
    record: &walpb::Snapshot,
    log: &ferrite_wal::Recovered,
) -> Result<AppliedPosition, StartError> {
    let (applied, commit) = (stored.index, log.hard_state.commit);
    let last = log.entries.last().map_or(record.index, |entry| entry.index);
    if applied > last {
        return Err(StartError::AppliedBeyondLog { applied, last });
    }
    if commit > last {
        return Err(StartError::CommitBeyondLog { commit, last });
    }
    if applied == LogIndex::ZERO {
        return Ok(stored);
    }
    let term = term_of(&log.entries, applied).unwrap_or(record.term);
    if is_other_entry(stored, cluster_version, term, commit) {
        return Err(StartError::AppliedOtherEntry {
            applied,
            applied_term: stored.term,
            logged_term: term,
        });
    }
    Ok(AppliedPosition { term, ..stored })
}

#[cfg(test)]
mod tests {
    use ferrite_proto::Term;
    use ferrite_proto::raftpb::Entry;
    use ferrite_proto::raftpb::HardState;

    use super::*;

    /// The log has entry 1 of term 2, and the database has applied an entry 1 of `term`.
    fn start(term: u64, minor: u64, commit: u64) -> Result<Term, StartError> {
        let (index, term, commit) = (LogIndex(1), Term(term), LogIndex(commit));
        let log = ferrite_wal::Recovered {
            hard_state: HardState {
                commit,
                ..HardState::default()
            },
            entries: vec![Entry {
                index,
                term: Term(2),
                ..Entry::default()
            }],
            metadata: Default::default(),
        };
        let (stored, version) = (AppliedPosition { index, term }, Version::new(3, minor, 0));
        applied_position(stored, Some(version), &walpb::Snapshot::default(), &log).map(|it| it.term)
    }

    #[test]
    fn an_uncommitted_entry_of_another_term_is_not_taken_for_the_applied_one() {
        for term in [1, 3] {
            let refused = start(term, 7, 0);
            assert!(matches!(refused, Err(StartError::AppliedOtherEntry { .. })));
        }
        // The terms are equal, the entry is committed, or the database has no reliable term.
        for (term, minor, commit) in [(2, 7, 0), (3, 7, 1), (0, 7, 0), (3, 4, 0)] {
            assert_eq!(start(term, minor, commit).ok(), Some(Term(2)));
        }
    }
}
