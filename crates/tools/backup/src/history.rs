//! Reads the files of a backup: finds the revision for a time, and delivers a full snapshot and the changes after it.
//! Damaged files are replaced by others that contain the same revisions, if there are any.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;

use ferrite_proto::mvccpb::Event;

use crate::catalog::{self, Catalog, Located, Plan, Series};
use crate::changes::{self, Reader, Record};
use crate::doubt;
use crate::error::Error;
use crate::moment::Moment;
use crate::names::{ChangesName, Checksum, FullName};
use crate::seal::{self, Identities};
use crate::storage::Storage;
use crate::temporary::WorkDir;

/// Size of the copy buffer in bytes.
const COPY_BYTES: usize = 1 << 20;
/// Length of the hash at the end of a snapshot. It is not a part of the database.
const HASH_BYTES: u64 = 32;

/// The state of the cluster to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The last saved state.
    Latest,
    /// The state at this time.
    At(Moment),
    /// The state at this revision.
    Revision(i64),
}

/// A revision of a series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// The series.
    pub series: String,
    /// The revision.
    pub revision: i64,
    /// ID of the cluster that the backup is of.
    pub cluster_id: u64,
    /// The state that was requested.
    pub target: Target,
}

/// A backup that is open for reading.
#[derive(Debug)]
pub struct History {
    storage: Storage,
    work: WorkDir,
    keys: Identities,
    catalog: Catalog,
    /// The highest revision in any series, whichever is read.
    highest_revision: i64,
    damaged: BTreeSet<String>,
    /// The number of the only series that is read.
    series: Option<u64>,
    /// The ID of the only snapshot that is read.
    snapshot: Option<String>,
    /// The snapshot of the last replay.
    used: Option<FullName>,
    warnings: Vec<String>,
}

impl History {
    /// Lists a backup. Temporary files are created in `work_dir`, or in the system's directory for them.
    ///
    /// # Errors
    /// The store does not respond, or contains no backup.
    pub async fn open(
        storage: Storage,
        work_dir: Option<PathBuf>,
        keys: Identities,
    ) -> Result<Self, Error> {
        let catalog = Catalog::read_existing(&storage).await?;
        let warnings = Vec::from_iter(
            catalog
                .state
                .as_ref()
                .and_then(|it| it.two_clusters_warning()),
        );
        Ok(Self {
            storage,
            work: WorkDir::new(work_dir),
            keys,
            highest_revision: catalog.highest_revision(),
            catalog,
            damaged: BTreeSet::new(),
            series: None,
            snapshot: None,
            used: None,
            warnings,
        })
    }

    /// Reads only the series with this number.
    ///
    /// # Errors
    /// There is no such series.
    pub fn select_series(&mut self, number: u64) -> Result<(), Error> {
        self.series = Some(number);
        self.catalog.series.retain(|one| one.number() == number);
        match self.catalog.series.is_empty() {
            true => Err(Error::NotCovered(format!(
                "the backup has no series {number}; `etcdutl backup list` shows the series"
            ))),
            false => Ok(()),
        }
    }

    /// Reads only the snapshot with this ID, even if it is damaged and another one could replace it.
    pub fn select_snapshot(&mut self, id: &str) {
        self.snapshot = Some(id.trim().to_ascii_lowercase());
    }

    /// Whether `--series` has selected one series.
    pub(crate) fn is_one_series(&self) -> bool {
        self.series.is_some()
    }

    /// Lists the backup again.
    pub(crate) async fn list_again(&mut self) -> Result<(), Error> {
        let mut catalog = Catalog::read_existing(&self.storage).await?;
        let is_selected = |one: &Series| self.series.is_none_or(|number| one.number() == number);
        catalog.series.retain(is_selected);
        catalog.without(&self.damaged);
        self.catalog = catalog;
        Ok(())
    }

    /// The highest revision in any series, also in those that are not selected.
    #[must_use]
    pub fn highest_revision(&self) -> i64 {
        self.highest_revision
    }

    /// The snapshot that has the users of the last state that was read.
    #[must_use]
    pub fn used(&self) -> Option<&FullName> {
        self.used.as_ref()
    }

    /// Why the chosen states may be older than the requested ones, or of another cluster.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// What the backup contains.
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Names of the files that were found to be damaged.
    #[must_use]
    pub fn damaged(&self) -> &BTreeSet<String> {
        &self.damaged
    }

    pub(crate) fn work(&self) -> &WorkDir {
        &self.work
    }

    /// Finds the revision of the requested state.
    ///
    /// # Errors
    /// The backup does not contain it, contains it more than once, has it from one of two clusters, or does not know
    /// which revision the cluster had at the time.
    pub async fn choose(&mut self, target: Target) -> Result<Chosen, Error> {
        let (series, revision) = match target {
            Target::Latest => self.latest()?,
            Target::Revision(revision) => {
                (self.catalog.series_of(revision)?.name.clone(), revision)
            }
            Target::At(at) => self.locate(at).await?,
        };
        if self.series.is_none() {
            let doubt = doubt::about(&self.catalog, &series)?;
            self.warnings
                .extend(doubt.filter(|it| !self.warnings.contains(it)));
        }
        Ok(Chosen {
            cluster_id: self.series_named(&series).map_or(0, |one| one.cluster_id),
            series,
            revision,
            target,
        })
    }

    /// The ranges of revisions in the series of a chosen state, in ascending order.
    #[must_use]
    pub fn spans_of(&self, chosen: &Chosen) -> Vec<catalog::Span> {
        let series = self.series_named(&chosen.series);
        series.map(|it| self.catalog.spans(it)).unwrap_or_default()
    }

    /// Finds a series by the name of its directory.
    #[must_use]
    pub fn series_named(&self, name: &str) -> Option<&Series> {
        self.catalog.series.iter().find(|one| one.name == name)
    }

    fn latest(&mut self) -> Result<(String, i64), Error> {
        let (series, point) = self.catalog.latest().ok_or_else(|| {
            Error::NotCovered("the backup has no complete full snapshot".to_owned())
        })?;
        let is_current = self.catalog.state.as_ref().is_some_and(|state| {
            state.series == series.name
                && state.revision <= point.revision
                && !state.stopped
                && !state.is_old(Moment::now())
        });
        let warning = format!(
            "the backup ends at {} with revision {}; later changes are missing, if there were any",
            point.time, point.revision
        );
        if !is_current && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
        Ok((series.name.clone(), point.revision))
    }

    /// Finds the revision that was the latest one at a time.
    async fn locate(&mut self, at: Moment) -> Result<(String, i64), Error> {
        loop {
            let (series, file, first, since) = match self.catalog.locate(at)? {
                Located::Revision(series, revision) => return Ok((series.name.clone(), revision)),
                Located::Within(series, file, first) => (series, file, first, None),
                Located::Between(series, known, file) => {
                    (series, file, known.revision, Some(known.time))
                }
            };
            let (series, file) = (series.name.clone(), file.clone());
            let mut search = TimeSearch::new(at, file.name.from - 1, since);
            let read = self.records(&file, |_, record| {
                search.visit(&record);
                Ok(())
            });
            match (read.await, since) {
                (Ok(()), _) => {}
                // The state before the file does not need it.
                (Err(_), Some(since)) => search.next = Some((since, file.name.start)),
                (Err(error), None) => {
                    self.recover(error).await?;
                    continue;
                }
            }
            if let Some((known, arrived)) = search.next
                && known < at
                && search.last >= first
            {
                let (before, after) = (search.last, search.last_unsure.max(search.last + 1));
                return Err(Error::NotCovered(format!(
                    "the revision at {at} is unknown, because no run received the changes between {known} and {arrived} in time. \
                     Instead of the time, pass rev:{before} for the state before all of these changes, or a later revision: \
                     `etcdutl backup diff` shows what was changed from rev:{before} to rev:{after}"
                )));
            }
            return Ok((series, search.last.max(first)));
        }
    }

    /// Finds the files for a chosen state.
    pub(crate) fn plan(&self, chosen: &Chosen) -> Result<Plan<'_>, Error> {
        let revision = chosen.revision;
        let lacks = || self.catalog.lacks(revision);
        let series = self.series_named(&chosen.series).ok_or_else(lacks)?;
        if let Some(id) = &self.snapshot {
            let named = series.snapshots().find(|it| it.name.id() == *id);
            let users = named.map(|it| &it.name).filter(|it| it.is_users_only);
            let is_base = |full: &FullName| {
                !full.is_users_only && users.is_some_and(|users| full.order() < users.order())
            };
            let plan = series.plan(revision, |name| name.id() == *id || is_base(name));
            return plan.filter(|it| it.source_of_users().id() == *id).ok_or_else(|| {
                Error::NotCovered(format!(
                    "series {} has no snapshot {id} from which revision {revision} can be restored",
                    series.number()
                ))
            });
        }
        // A later snapshot of the same revision can have other users.
        let earlier = match chosen.target {
            Target::At(at) => series.plan(revision, |full| full.time <= at),
            Target::Latest | Target::Revision(_) => None,
        };
        let plan = earlier.or_else(|| series.plan(revision, |_| true));
        plan.ok_or_else(lacks)
    }

    /// Prepares another attempt after an error: excludes a damaged file, so that others with the same revisions replace it, or
    /// lists the backup again if `backup run` has meanwhile merged the file with others. Returns any other error.
    async fn recover(&mut self, error: Error) -> Result<(), Error> {
        match error {
            Error::Damaged { name, reason } if !self.damaged.contains(&name) => {
                self.damaged.insert(name.clone());
                self.catalog.without(&self.damaged);
                if self.catalog.latest().is_none() {
                    return Err(Error::Damaged { name, reason });
                }
                Ok(())
            }
            // A share can answer with any error for a file that another machine has deleted.
            Error::Absent { ref name } | Error::Store { ref name, .. }
                if self.catalog.contains(name) =>
            {
                match self.list_again().await.is_err() || self.catalog.contains(name) {
                    true => Err(error),
                    false => Ok(()),
                }
            }
            error => Err(error),
        }
    }

    /// Replays the state at a revision. `start` receives the database of a full snapshot, and `change` each later
    /// change and lease together with the value that `start` returned. If a file is damaged or was replaced, the replay
    /// starts again with other files.
    ///
    /// # Errors
    /// No undamaged files contain the revision, or a callback failed.
    pub(crate) async fn replay<T>(
        &mut self,
        chosen: &Chosen,
        mut start: impl FnMut(File) -> Result<T, Error>,
        mut change: impl FnMut(&mut T, Record) -> Result<(), Error>,
    ) -> Result<T, Error> {
        let mut cause: Option<(String, String)> = None;
        loop {
            let plan = match (self.plan(chosen), cause.take()) {
                (Ok(plan), earlier) => {
                    cause = earlier;
                    plan
                }
                // Report the damaged file, which is the reason why the revision is missing.
                (Err(_), Some((name, reason))) => {
                    let reason = format!("{reason}; without it, {}", self.catalog.summary());
                    return Err(Error::Damaged { name, reason });
                }
                (Err(error), None) => return Err(error),
            };
            let full = plan.full.clone();
            let files: Vec<_> = plan.changes.into_iter().cloned().collect();
            let replayed = async {
                let database = self
                    .database(&full.path, full.name.sum, full.name.encrypted)
                    .await?;
                let mut state = start(database)?;
                let mut done = full.name.revision;
                for file in &files {
                    let after = done;
                    // The block with the last change that is not after the revision, and whether a later one was read.
                    let (mut last_block, mut is_past) = (0, false);
                    self.records(file, |block, record| {
                        let record = match record {
                            Record::Event(event) => {
                                let revision = changes::revision(&event);
                                is_past = revision > chosen.revision;
                                if revision <= after || is_past {
                                    return Ok(());
                                }
                                (done, last_block) = (revision, block);
                                Record::Event(event)
                            }
                            // Which blocks follow depends on when the backup is read.
                            _ if is_past && block != last_block => return Ok(()),
                            Record::Lease(lease) if is_past => Record::LaterLease(lease),
                            record => record,
                        };
                        change(&mut state, record)
                    })
                    .await?;
                }
                Ok(state)
            };
            match replayed.await {
                Ok(state) => {
                    self.used = Some(full.name);
                    return Ok(state);
                }
                Err(error) => {
                    if let Error::Damaged { name, reason } = &error {
                        cause = Some((name.clone(), reason.clone()));
                    }
                    self.recover(error).await?;
                }
            }
        }
    }

    /// Reads the users of a chosen state, unless they are those of its full snapshot.
    ///
    /// # Errors
    /// The file cannot be read, or it is damaged and was selected.
    pub(crate) async fn users(&mut self, chosen: &Chosen) -> Result<Option<File>, Error> {
        loop {
            let Some(catalog::File { path, name }) = self.plan(chosen)?.users.cloned() else {
                return Ok(None);
            };
            match self.database(&path, name.sum, name.encrypted).await {
                Ok(file) => {
                    self.used = Some(name);
                    return Ok(Some(file));
                }
                Err(error) if self.snapshot.is_some() => return Err(error),
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// Opens a stored file and compares it with the checksum in its name.
    async fn checked(&self, path: &str, sum: Checksum) -> Result<File, Error> {
        let mut file = self.storage.open_file(path, &self.work).await?;
        seal::check(&mut file, path, sum)?;
        Ok(file)
    }

    /// Decompresses the database of a full snapshot into a temporary file.
    async fn database(&self, path: &str, sum: Checksum, encrypted: bool) -> Result<File, Error> {
        let stored = self.checked(path, sum).await?;
        let mut source = seal::open(stored, path, encrypted, &self.keys)?;
        let mut database = self.work.file()?;
        let mut buffer = vec![0; COPY_BYTES];
        let mut length = 0;
        loop {
            let read = source
                .read(&mut buffer)
                .map_err(|error| Error::decoding(path, error))?;
            if read == 0 {
                break;
            }
            let written = database.write_all(&buffer[..read]);
            written.map_err(Error::io("write to", self.work.path()))?;
            length += read as u64;
        }
        if length < HASH_BYTES {
            return Err(Error::damaged(path, "it contains no database"));
        }
        let ready = database
            .set_len(length - HASH_BYTES)
            .and_then(|()| database.rewind());
        ready.map_err(Error::io("write to", self.work.path()))?;
        Ok(database)
    }

    /// Reads a file with changes. `visit` receives each record with the number of its block.
    pub(crate) async fn records(
        &self,
        catalog::File { path, name }: &catalog::File<ChangesName>,
        mut visit: impl FnMut(usize, Record) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let stored = self.checked(path, name.sum).await?;
        let content = seal::open(stored, path, name.encrypted, &self.keys)?;
        let mut reader = Reader::new(path, content);
        while let Some(record) = reader.next()? {
            visit(reader.block(), record)?;
        }
        Ok(())
    }
}

/// Finds the last change in a file that had arrived at a time.
struct TimeSearch {
    at: Moment,
    /// The revision of this change.
    last: i64,
    /// The last revision that may have been made before the time or after it.
    last_unsure: i64,
    /// The earliest time at which the next change was made, and when it arrived.
    next: Option<(Moment, Moment)>,
    /// The same for the changes that follow the last record with a time.
    current: (Moment, Moment),
    /// The time that makes a pair with the next one.
    previous: Option<Moment>,
}

impl TimeSearch {
    /// `since` is the earliest time at which the first change was made, unless the file says otherwise.
    fn new(at: Moment, before: i64, since: Option<Moment>) -> Self {
        Self {
            at,
            last: before,
            last_unsure: before,
            next: None,
            current: (Moment(i64::MIN), Moment(i64::MIN)),
            previous: since,
        }
    }

    fn visit(&mut self, record: &Record) {
        match record {
            Record::Time(time) => {
                self.current = (self.previous.replace(*time).unwrap_or(*time), *time);
            }
            Record::Event(event) => {
                self.previous = None;
                if self.current.0 < self.at {
                    self.last_unsure = changes::revision(event);
                }
                match self.current.1 <= self.at {
                    true => (self.last, self.next) = (changes::revision(event), None),
                    false => self.next = self.next.or(Some(self.current)),
                }
            }
            Record::Lease(_) | Record::LaterLease(_) => {}
        }
    }
}

/// The revision at which a change was made.
pub(crate) fn revision(event: &Event) -> i64 {
    changes::revision(event)
}
