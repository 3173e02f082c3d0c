//! What the database file says about the member apart from its keys: the applied position, the membership and the
//! versions.

use std::ops::ControlFlow;

use ferrite_apply::AppliedPosition;
use ferrite_membership::version_policy::{STORAGE_VERSION_SINCE, ServerTooOld, UnsupportedStorage};
use ferrite_membership::{Cluster, ClusterId, Version, bucket};
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_mvcc::{Backend, FileView, ReadError};
use ferrite_proto::raftpb::ConfState;
use ferrite_proto::{LogIndex, MemberId, Term, walpb};

use super::engine::Engine;
use crate::version::{check_program, check_storage};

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
    /// Raft's configuration after a change that was not refused. It can be older than a snapshot that the member has received.
    conf_state: ConfState,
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
            conf_state: conf_state.map(|json| roles_in(&json)).unwrap_or_default(),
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

    /// Whether raft counts a member as a learner, by the configurations in this file and in its snapshot `record`. Either may be
    /// the newer one, and no voter is ever demoted.
    fn is_learner_in_raft(&self, record: &walpb::Snapshot, id: MemberId) -> Option<bool> {
        let states = || record.conf_state.iter().chain([&self.conf_state]);
        match states().any(|state| state.voters.contains(&id)) {
            true => Some(false),
            false => states().any(|it| it.learners.contains(&id)).then_some(true),
        }
    }

    /// A learner in this file that raft counts as a voter.
    pub fn outdated_learner(&self, record: &walpb::Snapshot) -> Option<MemberId> {
        (self.cluster.learners().map(|it| it.id))
            .find(|id| self.is_learner_in_raft(record, *id) == Some(false))
    }

    /// A voter in this file that raft counts as a learner. etcd 3.6 lists a learner as a voter after an update of its URLs.
    pub fn updated_learner(&self, record: &walpb::Snapshot) -> Option<MemberId> {
        (self.cluster.voters().map(|it| it.id))
            .find(|id| self.is_learner_in_raft(record, *id) == Some(true))
    }

    /// The cluster version.
    pub fn version(&self) -> Option<Version> {
        self.cluster.version
    }

    /// Whether any member in the file has published itself. A restore lists none that has.
    pub fn has_begun(&self) -> bool {
        ferrite_lifecycle::history::has_begun(&self.cluster)
    }

    /// The membership that is stored in the file.
    pub fn cluster(self, id: u64) -> Cluster {
        Cluster {
            id: ClusterId(id),
            ..self.cluster
        }
    }
}

/// Reads the voters and learners from the JSON of raft's configuration. No start needs that value, so a malformed one names none.
fn roles_in(json: &[u8]) -> ConfState {
    let state: serde_json::Value = serde_json::from_slice(json).unwrap_or_default();
    let ids = |role: &str| {
        let listed = state[role].as_array().into_iter().flatten();
        listed.filter_map(|id| id.as_u64().map(MemberId)).collect()
    };
    ConfState {
        voters: ids("voters"),
        learners: ids("learners"),
        ..ConfState::default()
    }
}

/// Stores the `term` of the applied index in a database that has another one or none: etcd 3.4 never writes it. A raft snapshot takes its term from the file.
///
/// # Errors
/// The database is damaged or cannot be written.
pub fn store_term(engine: &Engine, term: Term) -> Result<(), ferrite_bolt::Error> {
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

#[cfg(test)]
mod tests {
    use ferrite_membership::Member;

    use super::*;

    #[test]
    fn a_listed_voter_is_a_learner_if_one_configuration_says_so_and_the_other_has_no_promotion() {
        let voter = Member {
            id: MemberId(7),
            ..Member::default()
        };
        let (absent, learner, promoted) = ("", r#"{"learners":[7]}"#, r#"{"voters":[7]}"#);
        for (in_file, in_record, is_learner) in [
            (learner, absent, true),
            (absent, learner, true),
            (promoted, learner, false),
            (learner, promoted, false),
            (absent, absent, false),
        ] {
            let metadata = DatabaseMetadata {
                progress: AppliedPosition::default(),
                cluster: Cluster::from_members(ClusterId(1), [voter.clone()]),
                conf_state: roles_in(in_file.as_bytes()),
                storage_version: None,
            };
            let record = walpb::Snapshot {
                conf_state: Some(roles_in(in_record.as_bytes())),
                ..walpb::Snapshot::default()
            };
            let found = metadata.updated_learner(&record);
            assert_eq!(found.is_some(), is_learner, "{in_file}, {in_record}");
        }
    }
}
