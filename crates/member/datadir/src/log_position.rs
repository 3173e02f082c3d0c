//! Compares the applied position of a database with the entries of a log.

use ferrite_apply::AppliedPosition;
use ferrite_membership::Version;
use ferrite_proto::raftpb::Entry;
use ferrite_proto::{LogIndex, Term};

/// From this cluster version on, every member stores the term of its applied index. etcd 3.4 keeps that of a restored backup.
const TERM_STORED_SINCE: Version = Version::new(3, 5, 0);

/// The term of the entry with this index.
pub fn term_of(entries: &[Entry], index: LogIndex) -> Option<Term> {
    let entry = entries.iter().find(|entry| entry.index == index);
    entry.map(|entry| entry.term)
}

/// Whether a database has `applied` another entry than the one of `logged_term` that a log with this `commit` index has there.
pub fn is_other_entry(
    applied: AppliedPosition,
    cluster_version: Option<Version>,
    logged_term: Term,
    commit: LogIndex,
) -> bool {
    let has_term = applied.term != Term::ZERO && cluster_version >= Some(TERM_STORED_SINCE);
    has_term && applied.term != logged_term && commit < applied.index
}
