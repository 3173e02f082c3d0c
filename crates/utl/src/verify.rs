//! `etcdutl verify`: looks for damage in the data directory of a stopped member, or in a database file, as a scrub does.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_bolt::{Damage, Db, Error as BoltError, Opening, Options};
use ferrite_cli::console;
use ferrite_mvcc::file::read_summaries;
use ferrite_node::database::damage::{Scrub, describe};
use ferrite_node::database::disk::Disk;
use ferrite_node::database::engine::DatabaseView;
use ferrite_node::database::metadata::DatabaseMetadata;
use ferrite_node::files::DatabaseFiles;
use ferrite_proto::LogIndex;
use ferrite_wal::fs::{OpenMode, RealFs};

use crate::error::{ERROR, Error, Failure};
use crate::file;
use crate::salvage;
use crate::salvage::swap::{Purpose, Target};

/// Most damaged pages that are described. A destroyed file has millions.
const PAGES_MAX: usize = 100;

/// What to verify.
pub struct Verification {
    /// A data directory, or a database file.
    pub path: PathBuf,
    /// The directory of the log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Replace a damaged database by what can be saved of it.
    pub accepts_damage: bool,
}

impl Verification {
    /// Prints a line for each finding.
    ///
    /// # Errors
    /// There is damage, or a file is locked or unreadable.
    pub fn run(&self, timeout: Duration) -> Result<(), Failure> {
        file::must_exist(&self.path)?;
        match self.target().ok().and_then(|target| target.interrupted()) {
            Some(Purpose::Salvage) if self.accepts_damage => return self.salvage(timeout),
            Some(purpose) => return Err(Failure::new(ERROR, purpose.interruption())),
            None => {}
        }
        let files = self.path.is_dir().then(|| DatabaseFiles::of(&self.path));
        let database = files.as_ref().map_or(&self.path, |files| &files.database);
        file::must_exist(database)?;
        let (mut damage, applied) = find_damage(database, files.as_ref(), timeout, say)?;
        report(database, &damage);
        if self.accepts_damage && !damage.is_empty() {
            return self.salvage(timeout);
        }
        if files.is_some() {
            let dir = self
                .wal_dir
                .clone()
                .unwrap_or_else(|| self.path.join("member/wal"));
            let segments = ferrite_wal::verify(&RealFs, &dir, LogIndex(applied), &mut || {})
                .map_err(|error| Failure::new(ERROR, error.to_string()))?;
            let errors: Vec<String> = segments
                .iter()
                .map(|segment| segment.error.to_string())
                .collect();
            report(&dir, &errors);
            damage.extend(errors);
        }
        match damage.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(
                ERROR,
                format!(
                    "{} is damaged; see docs/recover/disaster-recovery.md",
                    self.path.display()
                ),
            )),
        }
    }

    fn target(&self) -> Result<Target, Error> {
        Target::of(&self.path, self.wal_dir.as_deref(), Purpose::Salvage)
    }

    fn salvage(&self, timeout: Duration) -> Result<(), Failure> {
        for line in salvage::run(&self.target()?, timeout)? {
            say(&self.path, &line);
        }
        Ok(())
    }
}

fn say(path: &Path, text: &str) {
    console::out(format!("{}: {text}\n", path.display()).as_bytes());
}

fn report(path: &Path, damage: &[String]) {
    if damage.is_empty() {
        say(path, "no damage found");
    }
    damage.iter().for_each(|finding| say(path, finding));
}

/// Returns the damage in a database, and its applied index if that is readable. `note` gets the limits of the check.
pub fn find_damage(
    path: &Path,
    files: Option<&DatabaseFiles>,
    timeout: Duration,
    note: fn(&Path, &str),
) -> Result<(Vec<String>, u64), Error> {
    match verify_database(path, files, timeout, note) {
        Err(error) if error.is_damage() => Ok((vec![error.to_string()], 0)),
        verified => verified.map_err(Error::database(path)),
    }
}

fn verify_database(
    path: &Path,
    files: Option<&DatabaseFiles>,
    timeout: Duration,
    note: fn(&Path, &str),
) -> Result<(Vec<String>, u64), BoltError> {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    let opening = Opening::at(path, options, |waited| {
        timeout.is_zero() || waited < timeout
    })?;
    let has_checksums = opening.stamp().is_some();
    if !has_checksums {
        note(
            path,
            "the last commit has no checksums, as after a run of etcd, so only the structure is verified",
        );
    }
    let found = files.and_then(|files| {
        Disk::real()
            .index_at(files.index())
            .search(opening.stamp(), OpenMode::Read)
    });
    let db = Db::with_checksums(opening, found.as_ref().map(|found| found.checksums.clone()))?;
    let (tx, mut scrub, mut damage) = (db.begin_read()?, Scrub::default(), Vec::new());
    while damage.len() < PAGES_MAX {
        match scrub.step(&db) {
            Ok(true) => {}
            Ok(false) => break,
            Err(BoltError::Damage { page, reason }) => {
                damage.push(describe(
                    &tx,
                    found.as_ref().map(|found| found.section()),
                    &Damage { page, reason },
                ));
            }
            Err(error) => return Err(error),
        }
    }
    if damage.is_empty() {
        damage.extend(db.check()?.iter().take(PAGES_MAX).map(ToString::to_string));
    }
    if damage.is_empty() && !has_checksums {
        let read = read_summaries(
            &DatabaseView::open(&db)?,
            &mut |_| ControlFlow::Continue(()),
        );
        damage.extend(read.err().map(|error| error.to_string()));
    }
    let metadata = DatabaseView::open(&db)
        .ok()
        .and_then(|view| DatabaseMetadata::read(&view).ok());
    Ok((
        damage,
        metadata.map_or(0, |metadata| metadata.progress.index.0),
    ))
}
