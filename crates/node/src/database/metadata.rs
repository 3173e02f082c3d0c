//! What the database file says about the member apart from its keys: the applied position, the membership and the
//! versions.

use std::ops::ControlFlow;

use ferrite_apply::AppliedPosition;
use ferrite_membership::version_policy::{STORAGE_VERSION_SINCE, ServerTooOld, UnsupportedStorage};
use ferrite_membership::{Cluster, Version, bucket};
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_mvcc::{Backend, FileView, ReadError};
use ferrite_proto::{LogIndex, MemberId, Term, walpb};

use super::engine::Engine;
use crate::state::version::{check_program, check_storage};

/// The keys and values of a bucket.
type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Why this server cannot use a database.
#[derive(Debug, thiserror::Error)]
pub enum Incompatible {
    /// The cluster version is too new for this server.
    #[error(transparent)]
    TooOld(#[from] ServerTooOld),
    /// A newer server has changed the storage version of the database.
    #[error(
        "storage {0}: a newer program has changed the layout of the database; start this member with that program, and downgrade the cluster first"
    )]
    Storage(#[from] UnsupportedStorage),
}

/// How a database differs from the raft snapshot that it is named after.
#[derive(Debug, thiserror::Error)]
pub enum OtherSnapshot {
    /// It has applied another entry last.
    #[error("holds applied index {} of term {}", .0.index, .0.term)]
    Position(AppliedPosition),
    /// It lacks this member.
    #[error("is that of a cluster without member {0:x}")]
    Membership(MemberId),
}

/// The metadata in the database file.
#[derive(Debug)]
pub struct DatabaseMetadata {
    /// The applied position.
    pub progress: AppliedPosition,
    cluster: Cluster,
    /// The learners in raft's configuration after the last change that was not refused.
    raft_learners: Vec<MemberId>,
    storage_version: Option<Version>,
}

impl DatabaseMetadata {
    /// Reads the metadata.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn read(view: &dyn FileView) -> Result<Self, ReadError> {
        let number = |name: &str| -> Result<u64, ReadError> {
            match view.get(Bucket::Meta, name.as_bytes())? {
                None => Ok(0),
                Some(bytes) => <[u8; 8]>::try_from(&bytes[..])
                    .map(u64::from_be_bytes)
                    .map_err(|_| {
                        ReadError(format!(
                            "bucket meta: {name} has {} bytes, not 8",
                            bytes.len()
                        ))
                    }),
            }
        };
        let pairs = |bucket: Bucket| -> Result<Pairs, ReadError> {
            let mut out = Vec::new();
            view.scan(bucket, &[], None, &mut |key, value| {
                out.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })?;
            Ok(out)
        };
        fn borrow(pairs: &[(Vec<u8>, Vec<u8>)]) -> impl Iterator<Item = (&[u8], &[u8])> {
            pairs.iter().map(|(key, value)| (&key[..], &value[..]))
        }
        let mut cluster = Cluster::default();
        bucket::load(
            &mut cluster,
            borrow(&pairs(Bucket::Members)?),
            borrow(&pairs(Bucket::MembersRemoved)?),
            borrow(&pairs(Bucket::Cluster)?),
        )
        .map_err(|error| ReadError(error.to_string()))?;
        let storage_version = match view.get(Bucket::Meta, schema::STORAGE_VERSION.as_bytes())? {
            None => None,
            Some(bytes) => Some(
                std::str::from_utf8(&bytes)
                    .ok()
                    .and_then(|text| text.parse().ok())
                    .ok_or_else(|| {
                        ReadError(format!(
                            "bucket meta: {} is no version",
                            schema::STORAGE_VERSION
                        ))
                    })?,
            ),
        };
        let conf_state = view.get(Bucket::Meta, schema::CONF_STATE.as_bytes())?;
        Ok(DatabaseMetadata {
            raft_learners: conf_state.map_or(Vec::new(), |json| learners_in(&json)),
            storage_version,
            progress: AppliedPosition {
                index: LogIndex(number(schema::CONSISTENT_INDEX)?),
                term: Term(number(schema::TERM)?),
            },
            cluster,
        })
    }

    /// Whether this server is compatible with the file's storage version and cluster version.
    ///
    /// # Errors
    /// [`Incompatible`].
    pub fn check_versions(&self) -> Result<(), Incompatible> {
        if let Some(stored) = self.storage_version {
            check_storage(stored)?;
        }
        if let Some(version) = self.cluster.version {
            check_program(version)?;
        }
        Ok(())
    }

    /// Checks that this is the database of a raft snapshot. After `--force-new-cluster`, two clusters can have the same index
    /// and term, but not the same members. Databases of etcd 3.4 hold no term.
    ///
    /// # Errors
    /// [`OtherSnapshot`].
    pub fn check_snapshot(&self, record: &walpb::Snapshot) -> Result<(), OtherSnapshot> {
        let AppliedPosition { index, term } = self.progress;
        if index != record.index || ![Term::ZERO, record.term].contains(&term) {
            return Err(OtherSnapshot::Position(self.progress));
        }
        let mut ids =
            (record.conf_state.iter()).flat_map(|it| it.voters.iter().chain(&it.learners));
        match ids.find(|id| self.cluster.member(**id).is_none()) {
            Some(id) if self.has_reliable_members() => Err(OtherSnapshot::Membership(*id)),
            _ => Ok(()),
        }
    }

    /// Whether no etcd before 3.6 can have written the members. Otherwise the version-2 store decides. etcd 3.5 keeps the
    /// storage version of a backup that it has restored, so the cluster version counts first.
    pub fn has_reliable_members(&self) -> bool {
        let version = self.cluster.version.or(self.storage_version);
        !self.cluster.members.is_empty() && version >= Some(STORAGE_VERSION_SINCE)
    }

    /// A learner in this file that is a voter in an earlier or equally old snapshot `record`. No voter is ever demoted.
    pub(crate) fn outdated_learner(&self, record: &walpb::Snapshot) -> Option<MemberId> {
        let voters = &record.conf_state.as_ref()?.voters;
        (self.cluster.learners().map(|it| it.id)).find(|id| voters.contains(id))
    }

    /// A voter in this file that raft counts as a learner. etcd 3.6 lists a learner as a voter after an update of its URLs.
    /// The configuration in a received or restored file can be older than that of its snapshot `record`.
    pub(crate) fn updated_learner(&self, record: &walpb::Snapshot) -> Option<MemberId> {
        let has_voted = |id| (record.conf_state.iter()).any(|state| state.voters.contains(&id));
        (self.cluster.voters().map(|it| it.id))
            .find(|id| self.raft_learners.contains(id) && !has_voted(*id))
    }

    /// The cluster version.
    pub fn version(&self) -> Option<Version> {
        self.cluster.version
    }

    /// The membership that is stored in the file.
    pub fn cluster(self, id: u64) -> Cluster {
        Cluster { id, ..self.cluster }
    }
}

/// The learners in the JSON of raft's configuration. No start needs that value, so a malformed one names none.
fn learners_in(json: &[u8]) -> Vec<MemberId> {
    let state: serde_json::Value = serde_json::from_slice(json).unwrap_or_default();
    let ids = state["learners"].as_array().into_iter().flatten();
    ids.filter_map(|id| id.as_u64().map(MemberId)).collect()
}

/// Stores the `term` of the applied index in a database that has another one or none: etcd 3.4 never writes it. A raft snapshot takes its term from the file.
///
/// # Errors
/// The database is damaged or cannot be written.
pub(crate) fn store_term(engine: &Engine, term: Term) -> Result<(), ferrite_bolt::Error> {
    let (backend, key) = (Backend::new(engine.view()?), schema::TERM.as_bytes());
    let differs = (backend.get(Bucket::Meta, key))
        .is_ok_and(|stored| stored.is_none_or(|bytes| bytes[..] != term.0.to_be_bytes()));
    if !differs || term == Term::ZERO {
        return Ok(());
    }
    backend.put(Bucket::Meta, key, &term.0.to_be_bytes());
    backend
        .freeze()
        .map_or(Ok(()), |batch| engine.commit(&batch).map(drop))
}
