//! `etcdutl verify`: looks for damage in the data directory of a stopped member, or in a database file, as a scrub does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_bolt::{Damage, Db, Error as BoltError, Opening, Options};
use ferrite_cli::console;
use ferrite_node::database::damage::{Scrub, describe};
use ferrite_node::database::disk::Disk;
use ferrite_node::database::engine::DatabaseView;
use ferrite_node::database::metadata::DatabaseMetadata;
use ferrite_node::files::DatabaseFiles;
use ferrite_wal::fs::{OpenMode, RealFs};

use crate::error::{ERROR, Error, Failure};
use crate::file;

/// Most damaged pages that are described. A destroyed file has millions.
const PAGES_MAX: usize = 100;

/// What to verify.
pub struct Verification {
    /// A data directory, or a database file.
    pub path: PathBuf,
    /// The directory of the log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Remove the checksums of a damaged database, so that it is used as it is.
    pub accepts_damage: bool,
}

impl Verification {
    /// Prints a line for each finding.
    ///
    /// # Errors
    /// There is damage, or a file is locked or unreadable.
    pub fn run(&self, timeout: Duration) -> Result<(), Failure> {
        file::must_exist(&self.path)?;
        let files = self.path.is_dir().then(|| DatabaseFiles::of(&self.path));
        let database = files.as_ref().map_or(&self.path, |files| &files.database);
        file::must_exist(database)?;
        let (mut damage, applied) = match verify_database(database, files.as_ref(), timeout) {
            Err(error) if error.is_damage() => (vec![error.to_string()], 0),
            verified => verified.map_err(Error::database(database))?,
        };
        report(database, &damage);
        if self.accepts_damage && !damage.is_empty() {
            file::open_to_write(database, timeout)?
                .rewrite_stamp()
                .map_err(Error::database(database))?;
            say(
                database,
                "the damage is accepted, and the file is used as it is. Write the keys above again",
            );
            damage.clear();
        }
        if files.is_some() {
            let dir = self
                .wal_dir
                .clone()
                .unwrap_or_else(|| self.path.join("member/wal"));
            let segments = ferrite_wal::verify(&RealFs, &dir, applied, &mut || {})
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
                    "{} is damaged; see docs/disaster-recovery.md",
                    self.path.display()
                ),
            )),
        }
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

/// Returns the damage in a database, and its applied index if that is readable.
fn verify_database(
    path: &Path,
    files: Option<&DatabaseFiles>,
    timeout: Duration,
) -> Result<(Vec<String>, u64), BoltError> {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    let opening = Opening::at(path, options, |waited| {
        timeout.is_zero() || waited < timeout
    })?;
    if opening.stamp().is_none() {
        say(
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
    let metadata = DatabaseView::open(&db)
        .ok()
        .and_then(|view| DatabaseMetadata::read(&view).ok());
    Ok((
        damage,
        metadata.map_or(0, |metadata| metadata.progress.index),
    ))
}
