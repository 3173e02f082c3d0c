//! File names of the log and of the snapshot files. Only parses and formats names.

use ferrite_proto::{LogIndex, Term};

/// Suffix of a segment.
pub const WAL_SUFFIX: &str = ".wal";
/// Suffix of a raft snapshot file.
pub const SNAP_SUFFIX: &str = ".snap";
/// Suffix of a database received from a leader.
pub const SNAP_DB_SUFFIX: &str = ".snap.db";

/// Name of segment `seq`, whose first entry has index `index`.
pub fn wal_name(seq: u64, index: LogIndex) -> String {
    format!("{seq:016x}-{index:016x}{WAL_SUFFIX}")
}

/// Sequence number and first index from a segment's name; `None` if it is not a segment.
pub fn parse_wal_name(name: &str) -> Option<(u64, LogIndex)> {
    parse_pair(name.strip_suffix(WAL_SUFFIX)?).map(|(seq, index)| (seq, LogIndex(index)))
}

/// Name of the `.snap` file for a term and index.
pub fn snap_name(term: Term, index: LogIndex) -> String {
    format!("{term:016x}-{index:016x}{SNAP_SUFFIX}")
}

/// Name of a database received for a raft snapshot at this index.
pub fn snap_db_name(index: LogIndex) -> String {
    format!("{index:016x}{SNAP_DB_SUFFIX}")
}

/// The index in the name of a `.snap` file or of a received database; `None` for any other name.
pub(crate) fn parse_snap_index(name: &str) -> Option<LogIndex> {
    let index = match name.strip_suffix(SNAP_DB_SUFFIX) {
        Some(stem) => parse_hex(stem)?,
        None => parse_pair(name.strip_suffix(SNAP_SUFFIX)?)?.1,
    };
    Some(LogIndex(index))
}

fn parse_pair(stem: &str) -> Option<(u64, u64)> {
    let (first, second) = stem.split_once('-')?;
    if first.len() != 16 || second.len() != 16 {
        return None;
    }
    Some((parse_hex(first)?, parse_hex(second)?))
}

fn parse_hex(text: &str) -> Option<u64> {
    // `from_str_radix` accepts a sign, which file names do not have.
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_match_etcds_and_foreign_files_are_ignored() {
        assert_eq!(
            wal_name(1, LogIndex(0x2a)),
            "0000000000000001-000000000000002a.wal"
        );
        assert_eq!(
            parse_wal_name(&wal_name(7, LogIndex::MAX)),
            Some((7, LogIndex::MAX))
        );
        assert_eq!(
            snap_name(Term(2), LogIndex(255)),
            "0000000000000002-00000000000000ff.snap"
        );
        assert_eq!(snap_db_name(LogIndex(16)), "0000000000000010.snap.db");
        for foreign in [
            "0.tmp",
            "x.wal",
            "1-2.wal",
            "+00000000000000a-0000000000000000.wal",
            "a.wal.broken",
            "",
        ] {
            assert_eq!(parse_wal_name(foreign), None, "{foreign}");
        }
    }
}
