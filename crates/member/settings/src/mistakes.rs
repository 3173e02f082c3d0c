//! Settings with which etcd starts, and then does something else than they say. Ferrite refuses them at its start, and
//! `etcdutl takeover` finds them while etcd still runs.

use std::time::Duration;

use crate::source::Source as _;
use crate::tls_rule;
use crate::values::{Values, parse_duration};

/// The shortest duration that a configuration file may give as a number of nanoseconds. A smaller number is meant as seconds or
/// milliseconds.
pub(super) const BARE_DURATION_MIN: Duration = Duration::from_millis(1);

/// A mistake in the configuration file. `place` is the file with the line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FileMistake {
    #[error("the key {key} in {place} replaces an earlier one; keep one of them")]
    Repeated { key: String, place: String },
    #[error("the key {key} in {place} sets nothing; remove the line --- above it")]
    LaterDocument { key: String, place: String },
    #[error(
        "the key {key} in {place} means {number} nanoseconds; write a unit, as in {number}s or {number}ms"
    )]
    Nanoseconds {
        key: String,
        place: String,
        number: u64,
    },
}

/// Returns a message for each mistake of a member or a witness, including incomplete checks of certificates.
pub fn of_member(values: &Values) -> Vec<String> {
    let mut all = Vec::from_iter(values.file_mistakes.iter().map(ToString::to_string));
    let faults = tls_rule::member_faults(values);
    all.extend(faults.iter().map(ToString::to_string));
    let retention = values.text("auto-compaction-retention");
    let is_time = parse_duration(retention).is_some_and(|it| !it.is_zero());
    if is_time && values.text("auto-compaction-mode") == "revision" {
        all.push(format!(
            "{} {retention} is a time, but {} revision needs a number of revisions; give a number, or use the mode periodic",
            values.name("auto-compaction-retention"),
            values.name("auto-compaction-mode"),
        ));
    }
    all
}
