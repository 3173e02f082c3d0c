//! `etcdutl verify`: looks for damage in the data directory of a stopped member, or in a database file, as a scrub does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_cli::console;
use ferrite_datadir::files::DatabaseFiles;
use ferrite_proto::LogIndex;
use ferrite_salvage::salvage::swap::{Purpose, Target};
use ferrite_salvage::verify::find_damage;
use ferrite_salvage::{file, salvage};
use ferrite_wal::fs::RealFs;

use crate::error::{ERROR, Error, Failure};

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
                    "{} is damaged; see docs/recover/damage.md",
                    self.path.display()
                ),
            )),
        }
    }

    fn target(&self) -> Result<Target, Error> {
        Target::of(&self.path, self.wal_dir.as_deref(), Purpose::Salvage)
    }

    fn salvage(&self, timeout: Duration) -> Result<(), Failure> {
        let target = self.target()?;
        let lines = salvage::run(&target, timeout).map_err(|error| {
            let hint = match target.interrupted() {
                Some(_) => {
                    "The member cannot start until this command has succeeded: run it again."
                }
                None => "The old files are kept; see docs/recover/damage.md.",
            };
            Failure {
                hint: Some(hint.to_owned()),
                ..Failure::new(ERROR, error.to_string())
            }
        })?;
        for line in lines {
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
