//! Compares the latest revisions of a snapshot with the same revisions of the watch. One address can serve the two from different
//! clusters. Single revisions of those can be equal, for example when a lease expires in both.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use ferrite_bolt::ReadTx;
use ferrite_mvcc::schema::{Bucket, Revision};
use ferrite_proto::mvccpb::Event;

use super::origin::Position;
use crate::database;
use crate::error::Error;
use crate::history::revision;
use crate::state::Sums;

/// Number of revisions from before the request of a snapshot that are compared with it. They take about 100 kB.
const KEPT_REVISIONS: usize = 4_096;

/// The checksums of consecutive revisions.
#[derive(Debug, Default)]
pub struct Revisions(BTreeMap<i64, Sums>);

impl Revisions {
    /// Begins with the revision of a position, if its changes are known.
    pub fn at(position: Position) -> Self {
        let sums = position.sums.filter(|it| *it != Sums::default());
        Self(BTreeMap::from_iter(sums.map(|it| (position.revision, it))))
    }

    /// Forgets all but the latest revisions.
    pub fn shorten(&mut self) {
        while self.0.len() > KEPT_REVISIONS {
            self.0.pop_first();
        }
    }

    /// Adds the next change.
    pub fn add(&mut self, event: &Event) {
        self.0.entry(revision(event)).or_default().add(event);
    }
}

/// The latest revisions of a snapshot.
#[derive(Debug)]
pub struct LastChanges {
    revisions: Revisions,
    first: i64,
    compacted: i64,
    latest: i64,
}

impl LastChanges {
    /// Reads them for a snapshot that was requested at this revision.
    pub fn of(snapshot: &ReadTx, requested: i64) -> Result<Self, Error> {
        let first = (requested - KEPT_REVISIONS as i64).max(0);
        let (compacted, latest) = (database::compacted(snapshot)?, database::latest(snapshot)?);
        let (from, mut revisions) = (
            Revision::new(first.max(compacted), 0).encode(),
            Revisions::default(),
        );
        if let Some(keys) = snapshot.bucket(Bucket::Key.name().as_bytes())? {
            keys.scan(&from, None, &mut |key, value| {
                // An invalid record leaves other sums.
                if let Ok(event) = ferrite_mvcc::stored_event(key, value) {
                    revisions.add(&event.into());
                }
                ControlFlow::Continue(())
            })?;
        }
        Ok(Self {
            revisions,
            first,
            compacted,
            latest,
        })
    }

    /// Whether the watch has delivered other changes for one of these revisions.
    pub fn contradict(&self, watched: &Revisions) -> bool {
        let mut common = watched
            .0
            .range(self.first.max(self.compacted)..)
            .take_while(|it| *it.0 <= self.latest);
        common.any(|(revision, expected)| {
            let found = self.revisions.0.get(revision).copied().unwrap_or_default();
            // A compaction can remove the deletions of its own revision.
            match *revision == self.compacted
                && [found, *expected].iter().any(|it| it.all == it.puts)
            {
                true => found.puts != expected.puts,
                false => found != *expected,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use ferrite_proto::mvccpb::KeyValue;
    use ferrite_proto::mvccpb::event::EventType::{self, Delete, Put};

    use super::*;

    fn revisions(changes: &[(i64, EventType, &'static str)]) -> Revisions {
        let mut revisions = Revisions::default();
        for &(mod_revision, kind, key) in changes {
            let pair = KeyValue {
                key: key.into(),
                mod_revision,
                ..Default::default()
            };
            revisions.add(&Event {
                r#type: kind.into(),
                kv: Some(pair),
                prev_kv: None,
            });
        }
        revisions
    }

    #[test]
    fn a_snapshot_must_have_the_changes_of_the_watch() {
        let [first, put, delete] = [(5, Put, "a"), (6, Put, "b"), (6, Delete, "a")];
        let watched = revisions(&[first, put, delete, (7, Put, "c")]);
        for (changes, compacted, is_foreign) in [
            (&[first, put, delete][..], -1, false),
            (&[(5, Put, "other"), put, delete], -1, true),
            (&[first, put], 5, true),
            (&[put], 6, false),
            (&[(6, Put, "other")], 6, true),
            (&[put, (6, Delete, "other")], 6, true),
        ] {
            let snapshot = LastChanges {
                revisions: revisions(changes),
                compacted,
                first: 0,
                latest: 6,
            };
            assert_eq!(snapshot.contradict(&watched), is_foreign, "{changes:?}");
        }
    }
}
