//! Decides whether a database descends from an earlier state of a cluster. IDs cannot tell: a member that starts without its
//! data has the same ones.
//!
//! A run cannot read an encrypted backup, and the cluster may have compacted the earlier state. So a [`Lineage`] describes that
//! state by its revision and by samples of its keys. It is stored in plain text, and must never reveal a value.
//!
//! A cluster that deletes most of its keys and compacts its history between two snapshots looks like one that has started empty, and
//! needs an acceptance. So does a cluster that mostly holds a queue, unless the keys of the queue have leases.

use std::fs::File;
use std::path::Path;

use ferrite_bolt::{Db, ReadTx};
use ferrite_mvcc::schema::{Bucket, BucketKey};
use ferrite_proto::mvccpb::{Event, KeyValue, event::EventType};
use serde::{Deserialize, Serialize};

use crate::database;
use crate::error::Error;
use crate::temporary;

/// Maximum number of samples. They take about 500 bytes in each write of the state.
const SAMPLES_MAX: usize = 16;

/// A state of a cluster, as far as a later state must agree with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    revision: i64,
    auth_revision: u64,
    /// Keys without a lease, in the order of their last change: the newest, and those with the lowest checksums of their names.
    /// So the samples are spread evenly over old and new keys.
    samples: Vec<Sample>,
}

/// A version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredSample", into = "StoredSample")]
struct Sample {
    /// CRC-32C of the key.
    key: u32,
    created: i64,
    modified: i64,
    /// The lowest byte of the value's CRC-32C. More bytes would confirm a guessed secret.
    value: u8,
}

type StoredSample = (u32, i64, i64, u8);

impl From<StoredSample> for Sample {
    fn from((key, created, modified, value): StoredSample) -> Self {
        Self {
            key,
            created,
            modified,
            value,
        }
    }
}

impl From<Sample> for StoredSample {
    fn from(sample: Sample) -> Self {
        (sample.key, sample.created, sample.modified, sample.value)
    }
}

/// What a database has of a sample. Of several findings, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Absent,
    /// Another version of the key, with the same revision of creation.
    Rewritten,
    /// The same revisions, and another value.
    Different,
    Same,
}

impl Sample {
    fn of(kv: &KeyValue) -> Self {
        Self {
            key: crc32c::crc32c(&kv.key),
            created: kv.create_revision,
            modified: kv.mod_revision,
            value: crc32c::crc32c(&kv.value).to_le_bytes()[0],
        }
    }

    fn compare(self, other: Self) -> Finding {
        if (self.key, self.created) != (other.key, other.created) {
            Finding::Absent
        } else if self.modified != other.modified {
            Finding::Rewritten
        } else if self.value != other.value {
            Finding::Different
        } else {
            Finding::Same
        }
    }
}

/// What a database shows about an earlier state.
struct Evidence {
    revision: i64,
    compacted: i64,
    auth_revision: u64,
    /// A finding for each sample.
    findings: Vec<Finding>,
}

/// Why a database does not descend from an earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Divergence {
    /// Its revision is lower.
    #[error("its revision is {found}, and {saved} was saved")]
    Behind {
        /// The revision of the database.
        found: i64,
        /// The revision of the earlier state.
        saved: i64,
    },
    /// It has other changes at this revision.
    #[error("it has other changes at revision {0}")]
    OtherChanges(i64),
    /// Its history is compacted, and nothing that remains shows a descent.
    #[error("it lacks keys or users that were saved, and has no history that explains this")]
    Unproved,
}

impl Lineage {
    /// Describes the latest state of a snapshot file.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn of_file(path: &Path) -> Result<Self, Error> {
        Self::of(&open(path)?.begin_read()?)
    }

    /// Returns the reason if a snapshot file does not descend from this state.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn divergence_of_file(&self, path: &Path) -> Result<Option<Divergence>, Error> {
        self.divergence_of(&open(path)?.begin_read()?)
    }

    /// The revision of the state.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Describes the latest state of a database.
    pub(crate) fn of(tx: &ReadTx) -> Result<Self, Error> {
        let mut lineage = Self {
            revision: database::latest(tx)?,
            auth_revision: database::auth(tx)?.revision,
            samples: Vec::new(),
        };
        visit_changes(tx, |kv, is_put| lineage.change(kv, is_put))?;
        Ok(lineage)
    }

    /// Adds the next change of the cluster.
    pub(crate) fn add(&mut self, event: &Event) {
        if let Some(kv) = &event.kv {
            self.change(kv, event.r#type() == EventType::Put);
        }
    }

    /// Takes over the state of a snapshot, and keeps the changes that came after it.
    pub(crate) fn rebase(&mut self, snapshot: &Self) {
        let watched = std::mem::replace(self, snapshot.clone());
        self.revision = self.revision.max(watched.revision);
        for sample in watched.samples {
            if sample.modified > snapshot.revision {
                self.replace(sample.key, Some(sample));
            }
        }
    }

    fn change(&mut self, kv: &KeyValue, is_put: bool) {
        self.revision = self.revision.max(kv.mod_revision);
        let sample = Sample::of(kv);
        // A key with a lease is meant to disappear.
        self.replace(sample.key, (is_put && kv.lease == 0).then_some(sample));
    }

    fn replace(&mut self, key: u32, sample: Option<Sample>) {
        self.samples.retain(|old| old.key != key);
        self.samples.extend(sample);
        if self.samples.len() > SAMPLES_MAX {
            let highest = self.samples[..SAMPLES_MAX].iter().map(|it| it.key).max();
            self.samples.retain(|it| Some(it.key) != highest);
        }
    }

    /// Returns the reason if a database does not descend from this state.
    pub(crate) fn divergence_of(&self, tx: &ReadTx) -> Result<Option<Divergence>, Error> {
        let mut evidence = Evidence {
            revision: database::latest(tx)?,
            compacted: database::compacted(tx)?,
            auth_revision: database::auth(tx)?.revision,
            findings: vec![Finding::Absent; self.samples.len()],
        };
        visit_changes(tx, |kv, is_put| {
            if is_put {
                self.compare(kv, &mut evidence.findings);
            }
        })?;
        Ok(self.judge(&evidence))
    }

    fn compare(&self, kv: &KeyValue, findings: &mut [Finding]) {
        let found = Sample::of(kv);
        for (sample, finding) in self.samples.iter().zip(findings) {
            *finding = sample.compare(found).max(*finding);
        }
    }

    /// A descendant contradicts no sample. It also has every sampled key, or else half of them with one unchanged: a cluster
    /// that starts empty can write its first keys at the same revisions again.
    fn judge(&self, evidence: &Evidence) -> Option<Divergence> {
        if evidence.revision < self.revision {
            return Some(Divergence::Behind {
                found: evidence.revision,
                saved: self.revision,
            });
        }
        for (sample, finding) in self.samples.iter().zip(&evidence.findings) {
            let is_in_history = sample.modified > evidence.compacted;
            if *finding == Finding::Different || is_in_history && *finding != Finding::Same {
                return Some(Divergence::OtherChanges(sample.modified));
            }
        }
        let findings = &evidence.findings;
        let absent = findings.iter().filter(|it| **it == Finding::Absent).count();
        let has_everything = absent == 0 && evidence.auth_revision >= self.auth_revision;
        let descends =
            has_everything || (absent <= findings.len() / 2 && findings.contains(&Finding::Same));
        (!descends).then_some(Divergence::Unproved)
    }
}

fn open(path: &Path) -> Result<Db, Error> {
    temporary::open_database(&File::open(path).map_err(Error::io("open", path))?)
}

/// Visits the changes of a database in their order, each with whether it is a put.
fn visit_changes(tx: &ReadTx, mut visit: impl FnMut(&KeyValue, bool)) -> Result<(), Error> {
    database::scan(tx, Bucket::Key, |at, value| {
        let at = BucketKey::decode(at).map_err(|error| database::damaged(error.to_string()))?;
        // A restore records its raised revision with an empty value.
        if !value.is_empty() {
            visit(&database::decode(value)?, !at.tombstone);
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str, created: i64, modified: i64) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            create_revision: created,
            mod_revision: modified,
            ..KeyValue::default()
        }
    }

    fn judged(
        earlier: &Lineage,
        puts: &[KeyValue],
        compacted: i64,
        revision: i64,
    ) -> Option<Divergence> {
        let mut findings = vec![Finding::Absent; earlier.samples.len()];
        puts.iter()
            .for_each(|kv| earlier.compare(kv, &mut findings));
        earlier.judge(&Evidence {
            revision,
            compacted,
            auth_revision: 0,
            findings,
        })
    }

    #[test]
    fn only_a_descendant_agrees_with_the_samples() {
        use Divergence::{Behind, OtherChanges, Unproved};
        let (a, b) = (|| put("a", "1", 2, 2), || put("b", "1", 3, 3));
        let (later_a, later_b) = (|| put("a", "2", 2, 8), || put("b", "2", 3, 9));
        let mut earlier = Lineage::default();
        earlier.change(&a(), true);
        earlier.change(&b(), true);
        for (case, puts, compacted, revision, expected) in [
            ("unchanged", vec![a(), b()], -1, 3, None),
            ("a deleted key", vec![a()], 9, 9, None),
            ("all keys rewritten", vec![later_a(), later_b()], 9, 9, None),
            ("empty", vec![], -1, 1, Some(Behind { found: 1, saved: 3 })),
            ("another history", vec![a()], -1, 9, Some(OtherChanges(3))),
            (
                "another value",
                vec![a(), put("b", "2", 3, 3)],
                9,
                9,
                Some(OtherChanges(3)),
            ),
            (
                "the first key made again",
                vec![later_a()],
                9,
                9,
                Some(Unproved),
            ),
        ] {
            assert_eq!(
                judged(&earlier, &puts, compacted, revision),
                expected,
                "{case}"
            );
        }
        let only_users = Lineage {
            auth_revision: 5,
            ..Lineage::default()
        };
        assert_eq!(judged(&only_users, &[], -1, 1), Some(Unproved));
    }

    #[test]
    fn a_database_descends_if_most_keys_remain() {
        let names = [("first", 8), ("config", 120), ("job", 20)].into_iter();
        let names = names.flat_map(|(name, count)| (0..count).map(move |n| format!("{name}/{n}")));
        let keys = Vec::from_iter(names.zip(2..).map(|(key, at)| put(&key, "", at, at)));
        let mut earlier = Lineage::default();
        keys.iter().for_each(|kv| earlier.change(kv, true));
        assert_eq!(earlier.samples.len(), SAMPLES_MAX);
        assert_eq!(judged(&earlier, &keys[1..128], 2000, 2000), None);
        let first_keys_again = judged(&earlier, &keys[..8], 2000, 2000);
        assert_eq!(first_keys_again, Some(Divergence::Unproved));
    }
}
