//! Settings with which etcd starts, and then does something else than they say. Ferrite refuses them at its start, and
//! `etcdutl takeover` finds them while etcd still runs.

use crate::source::Source as _;
use crate::tls_rule;
use crate::values::{Values, parse_duration};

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
