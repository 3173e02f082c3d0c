//! The log beside a `member/snap/db` that is restored in place of a snapshot. It holds the writes that a killed member had not
//! committed to that file. The source is only read.

use std::path::{Path, PathBuf};

use ferrite_datadir::files::DatabaseFiles;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_proto::raftpb::{Entry, EntryType};
use ferrite_wal::Wal;

use crate::error::Error;
use crate::salvage::draft::Draft;
use crate::salvage::error::SalvageError;
use crate::salvage::log::Log;
use crate::salvage::replay;

/// The log of the member whose database is restored.
pub(super) struct SourceLog {
    log: Log,
    database: PathBuf,
}

impl SourceLog {
    /// Reads the log if `file` is the database in a data directory.
    pub(super) fn beside(file: &Path) -> Result<Option<SourceLog>, Error> {
        let absolute = std::path::absolute(file).map_err(Error::io("stat", file))?;
        // A pipe has no real path.
        let mut paths = [absolute].into_iter().chain(file.canonicalize().ok());
        let Some(database) = paths.find(|path| path.ends_with("snap/db")) else {
            return Ok(None);
        };
        let Some(member_dir) = database.ancestors().nth(2) else {
            return Ok(None);
        };
        let dir = member_dir.join("wal");
        if Wal::exists(&dir)? {
            let log = Log::read_from(&dir, None).map_err(|error| refusal(&database, error))?;
            return Ok(Some(SourceLog { log, database }));
        }
        // Only Ferrite writes an index file. etcd commits each write to its database within 100 ms.
        let index = DatabaseFiles::of(member_dir.parent().unwrap_or(member_dir)).index();
        match index.try_exists().map_err(Error::io("stat", &index))? {
            true => Err(Error::SourceLogMissing { database, dir }),
            false => Ok(None),
        }
    }

    /// Applies the rest of the log to the `copy` of the database, for a new cluster of this many `members`. Returns the number of
    /// applied entries.
    pub(super) fn apply_to(self, copy: &Path, members: usize) -> Result<usize, Error> {
        let refuse = |error| refusal(&self.database, error);
        let draft = Draft::create(copy, "").map_err(refuse)?;
        let read = || Ok(DatabaseMetadata::read(&*draft.commit()?)?);
        let metadata: DatabaseMetadata = read().map_err(refuse)?;
        let entries = self.rest(&metadata).map_err(refuse)?;
        if !entries.iter().any(is_request) {
            return Ok(0);
        }
        // The other members may get the file without the log, or their own files. Leases and users would differ at one revision.
        if members > 1 {
            return Err(Error::SourceLogAhead(self.database.clone()));
        }
        self.replay(draft, metadata, entries).map_err(refuse)?;
        Ok(entries.len())
    }

    /// The entries after the database. Those beyond the saved commit index may be acknowledged too. etcd's database can be ahead of its log.
    fn rest(&self, metadata: &DatabaseMetadata) -> Result<&[Entry], SalvageError> {
        match metadata.progress.index < self.log.end().1 {
            true => self.log.continuing(metadata.progress, metadata.version()),
            false => Ok(&[]),
        }
    }

    fn replay(
        &self,
        draft: Draft,
        metadata: DatabaseMetadata,
        entries: &[Entry],
    ) -> Result<(), SalvageError> {
        let mut state = replay::load(draft.backend.clone(), metadata, &self.log, &self.database)?;
        for entry in entries {
            state.apply(entry, |_| false)?;
            draft.commit_if_due()?;
        }
        drop(state);
        draft.close()
    }
}

/// Whether a restore would keep the effect of an entry. It replaces the members, and the first entry of a leader is empty.
fn is_request(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryNormal as i32 && !entry.data.is_empty()
}

fn refusal(database: &Path, error: SalvageError) -> Error {
    match error {
        SalvageError::File(error) => error,
        SalvageError::Database(error) => Error::database(database)(error),
        other => Error::SourceLog {
            database: database.to_owned(),
            reason: match other {
                SalvageError::Log { reason, .. } => reason,
                other => other.to_string(),
            },
        },
    }
}
