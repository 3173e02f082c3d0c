//! Applies entries to a database that a repair has fetched, until it has the state that the member has already served.

use std::sync::Arc;

use ferrite_apply::{Applier, Lessor, StateError};
use ferrite_membership::Cluster;
use ferrite_mvcc::{Backend, ReadError, RestoreOptions, Store};
use ferrite_proto::Revision;
use ferrite_proto::raftpb::Entry;

use super::engine::Engine;
use super::metadata::DatabaseMetadata;

/// The entries that a fetched database lacks, and the member that has applied them.
pub struct Replay {
    /// The entries, in log order.
    pub entries: Vec<Entry>,
    /// How the member applies entries.
    pub config: ferrite_apply::Config,
    /// Its membership.
    pub cluster: Arc<Cluster>,
    /// Its revision after the last entry.
    pub revision: Revision,
    /// Whether the member has skipped entries after that revision. The fetched database may then have a higher one.
    pub has_skipped: bool,
    /// Whether the member's data differs from that of a majority. Its revision then proves nothing.
    pub is_outvoted: bool,
}

/// Why a fetched database cannot reach the member's state.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The file cannot be opened or written.
    #[error(transparent)]
    File(#[from] ferrite_bolt::Error),
    /// Its metadata is unreadable.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Its revisions are unreadable.
    #[error(transparent)]
    Store(#[from] ferrite_mvcc::Error),
    /// An entry cannot be applied.
    #[error(transparent)]
    Entry(#[from] StateError),
    /// It has another history.
    #[error("the fetched database reaches revision {0} where this member has revision {1}")]
    Diverged(Revision, Revision),
}

impl Replay {
    /// Applies the entries in one commit, and compares the revisions. It does that also if there are no entries.
    ///
    /// # Errors
    /// [`ReplayError`]. The database must then not be used.
    pub fn run(&self, engine: &Engine) -> Result<(), ReplayError> {
        let view = engine.view()?;
        let metadata = DatabaseMetadata::read(&*view)?;
        let position = metadata.progress;
        let cluster = Cluster {
            max_learners: self.cluster.max_learners,
            ..metadata.cluster(self.cluster.id.0)
        };
        let backend = Backend::new(view);
        let mut lessor = Lessor::load(&backend, self.config.lease_ttl_min_seconds)?;
        let store = Arc::new(Store::restore(
            backend.clone(),
            &mut lessor,
            RestoreOptions::default(),
        )?);
        let mut applier = Applier::new(
            self.config.clone(),
            backend,
            store,
            cluster,
            lessor,
            position,
        )?;
        for entry in &self.entries {
            applier.apply(entry, |_| false)?;
        }
        let revision = Revision(applier.store().current_revision());
        let differs = revision < self.revision || (revision > self.revision && !self.has_skipped);
        if differs && !self.is_outvoted {
            return Err(ReplayError::Diverged(revision, self.revision));
        }
        if self.entries.is_empty() {
            return Ok(());
        }
        applier.save_consistent_index();
        if let Some(batch) = applier.backend().freeze() {
            engine.commit(&batch)?;
        }
        Ok(())
    }
}
