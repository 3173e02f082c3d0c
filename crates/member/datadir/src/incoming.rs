//! Checks a database from another member before it replaces this member's own: after that there is no way back.
//!
//! If the index file comes first, each page is compared with its checksum as it arrives, and nothing is read again. A database
//! without one, such as etcd's, is read and indexed when it is complete.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ferrite_apply::{AppliedPosition, Applier};
use ferrite_bolt::CopyCheck;
use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_mvcc::{Backend, NoLeases, RestoreOptions, Store};
use ferrite_peer::SnapshotCheck;
use ferrite_proto::raftpb::{Message, Snapshot};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_wal::fs::{LogFile, OpenMode};

use super::disk::Disk;
use super::engine::DatabaseView;
use super::index_file::Location;
use super::members;
use super::metadata::{DatabaseMetadata, store_term};
use super::snapshot::Manifest;
use crate::progress::Progress;
use crate::{DataDir, DatabaseOptions};

/// Numbers the transfers of this process. An aborted one may still write while its repetition arrives.
static TRANSFERS: AtomicU64 = AtomicU64::new(0);

/// The check of one transfer.
pub struct Incoming {
    disk: Disk,
    options: DatabaseOptions,
    member_id: MemberId,
    /// The applied index that the raft message promises.
    applied: LogIndex,
    /// The term of that index.
    term: Term,
    /// The raft snapshot in that message.
    snapshot: Snapshot,
    manifest: Option<Manifest>,
    /// The index file of this transfer alone. The installation of an earlier one must not take a file that is still written.
    index: Location,
    /// Its path once the database has passed the check.
    accepted_index: PathBuf,
    index_file: Option<Box<dyn LogFile>>,
    index_bytes_received: u64,
    /// Verifies the pages, once the index file is complete and has proved to be sound.
    pages: Option<CopyCheck>,
    progress: Progress,
    report_newer: Box<dyn Fn(AppliedPosition) + Send>,
}

fn damaged(reason: impl std::fmt::Display) -> String {
    format!("the received database is damaged, so this member keeps its own: {reason}")
}

impl Incoming {
    /// Begins to check what follows `message`.
    pub fn new(disk: &Disk, data_dir: &DataDir, member_id: MemberId, message: &Message) -> Self {
        let metadata = message
            .snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.metadata.as_ref());
        let manifest = Manifest::decode(&message.context);
        let size = manifest.map_or(0, |manifest| {
            manifest.index_bytes.saturating_add(manifest.database_bytes)
        });
        let transfer = TRANSFERS.fetch_add(1, Ordering::Relaxed);
        Incoming {
            disk: disk.clone(),
            options: data_dir.database_options(),
            member_id,
            applied: metadata.map_or(LogIndex::ZERO, |metadata| metadata.index),
            term: metadata.map_or(Term::ZERO, |metadata| metadata.term),
            snapshot: message.snapshot.clone().unwrap_or_default(),
            manifest,
            index: disk.index_at(data_dir.files().arriving_index(transfer)),
            accepted_index: data_dir.files().received_index(),
            index_file: None,
            index_bytes_received: 0,
            pages: None,
            progress: Progress::receiving(&data_dir.metrics, message.from, size),
            report_newer: Box::new(drop),
        }
    }

    /// Saves the index file at another path, so that a leader's transfer can run at the same time.
    #[must_use]
    pub fn with_index_at(mut self, path: PathBuf) -> Self {
        self.accepted_index = path;
        self
    }

    /// Reports the position of a database that is refused because it is newer than its raft snapshot.
    #[must_use]
    pub fn on_newer_database(mut self, report: impl Fn(AppliedPosition) + Send + 'static) -> Self {
        self.report_newer = Box::new(report);
        self
    }

    /// Saves the next part of the index file.
    fn save_index(&mut self, manifest: Manifest, bytes: &[u8]) -> std::io::Result<()> {
        let file = match &self.index_file {
            Some(file) => file,
            None => self
                .index_file
                .insert(self.index.fs.open(&self.index.path, OpenMode::Create)?),
        };
        file.write_at(self.index_bytes_received, bytes)?;
        self.index_bytes_received += bytes.len() as u64;
        if self.index_bytes_received == manifest.index_bytes {
            let found = self.index.search(Some(manifest.stamp), OpenMode::Read);
            self.pages = found.map(|found| CopyCheck::new(found.checksums, manifest.page_size));
        }
        Ok(())
    }

    /// Returns the membership that the database has, and the one that it must have.
    fn check_metadata(&self, view: &DatabaseView) -> Result<(Cluster, Cluster), String> {
        let facts = DatabaseMetadata::read(view).map_err(damaged)?;
        if facts.progress.index > self.applied {
            (self.report_newer)(facts.progress);
        }
        if facts.progress.index != self.applied {
            return Err(format!(
                "the database holds applied index {}, the raft snapshot it came with {}",
                facts.progress.index, self.applied
            ));
        }
        // This member would refuse every entry after the snapshot.
        if self.applied > LogIndex::ZERO && self.term == Term::ZERO {
            return Err("the raft snapshot has no term".to_owned());
        }
        facts.check_versions().map_err(|error| error.to_string())?;
        let is_reliable = facts.has_reliable_members() || self.snapshot.data.is_empty();
        let stored = facts.cluster(0);
        let state = (self.snapshot.metadata.as_ref()).and_then(|it| it.conf_state.as_ref());
        let cluster = match is_reliable {
            true => members::with_roles(&stored, state),
            false => members::corrected(
                &stored,
                members::of_snapshot(&self.snapshot).map_err(damaged)?,
            ),
        };
        // Databases of etcd 3.4 hold no members.
        if !cluster.members.is_empty() && cluster.member(self.member_id).is_none() {
            return Err(format!(
                "the database is that of a cluster without this member ({:x})",
                self.member_id
            ));
        }
        Ok((stored, cluster))
    }

    /// Builds the index file, checks that the store can be loaded from it, and corrects the members and the term. The
    /// stamp lets the installation use the index file.
    fn prepare(&self, file: &Path, stored: &Cluster, cluster: &Cluster) -> Result<(), String> {
        // Otherwise the received checksums would be taken over, although no page was compared with them.
        self.index.remove();
        let engine = self
            .disk
            .open_database(file, self.index.path.clone(), self.options)
            .map_err(damaged)?;
        let backend = Backend::new(engine.view().map_err(damaged)?);
        Store::restore(backend, &mut NoLeases, RestoreOptions::default()).map_err(damaged)?;
        members::replace(&engine, stored, cluster)
            .and_then(|()| store_term(&engine, self.term))
            .and_then(|()| engine.db().rewrite_stamp())
            .map_err(|error| error.to_string())
    }
}

impl SnapshotCheck for Incoming {
    fn inspect(&mut self, bytes: &[u8]) -> Result<usize, String> {
        self.progress.add(bytes.len());
        let missing = self.manifest.map_or(0, |manifest| {
            manifest.index_bytes - self.index_bytes_received
        });
        let (index, database) = bytes.split_at(missing.min(bytes.len() as u64) as usize);
        if let Some(manifest) = self.manifest.filter(|_| !index.is_empty()) {
            self.save_index(manifest, index)
                .map_err(|error| format!("saving {}: {error}", self.index.path.display()))?;
        }
        if let Some(pages) = self
            .pages
            .as_mut()
            .filter(|_| !injected_bug!("only-metadata-is-checked"))
        {
            pages.push(database).map_err(damaged)?;
        }
        Ok(index.len())
    }

    fn finish(self: Box<Self>, file: &Path) -> Result<(), String> {
        let db = self.disk.open_read_only(file).map_err(damaged)?;
        let view = DatabaseView::open(&db).map_err(damaged)?;
        let (stored, cluster) = self.check_metadata(&view)?;
        // With another page size, the check of the pages may have compared none.
        let is_verified = self.pages.is_some()
            && self.manifest.is_some_and(|manifest| {
                view.tx().stamp() == Some(manifest.stamp)
                    && view.tx().page_size() == manifest.page_size.get() as usize
            });
        Applier::check_loadable(Arc::new(view)).map_err(damaged)?;
        if !is_verified {
            if let Some(problem) = db.check_trees().map_err(damaged)? {
                return Err(damaged(problem));
            }
            drop(db);
            self.prepare(file, &stored, &cluster)?;
        }
        // Without it, the installation builds the index file again.
        let _absent = (self.index.fs).rename(&self.index.path, &self.accepted_index);
        Ok(())
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.index.remove();
    }
}
