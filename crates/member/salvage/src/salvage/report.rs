//! What a salvage has lost, and what it cannot vouch for. The report is on disk before an old file is replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use ferrite_cli::go_text::quote;

use crate::error::Error;

const FILE: &str = "report.txt";
/// Most lines that are printed. The file has all.
const PRINTED_LINES_MAX: usize = 1000;

/// The findings of a salvage.
#[derive(Default)]
pub struct Report {
    notes: Vec<String>,
    /// The number of keys in the result.
    pub kept: usize,
    /// The revision after the last entry of the log, before the lost keys are deleted.
    pub last_revision: i64,
    /// The keys that the result lacks, with the reason.
    pub lost: BTreeMap<Bytes, String>,
    /// The keys whose state in the result may be wrong, with the reason.
    pub doubtful: BTreeMap<Bytes, &'static str>,
    /// The revisions that were kept without proof that they are sound and belong to the commit.
    pub unverified: BTreeSet<i64>,
    /// Changes of unknown keys may be missing up to this revision.
    pub gaps_until: Option<i64>,
}

impl Report {
    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    pub fn save(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(FILE);
        self.write(&path).map_err(Error::io("write", &path))
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let mut out = BufWriter::new(File::create_new(path)?);
        writeln!(
            out,
            "the damage is accepted. Keys kept: {}, known to be lost: {}, doubtful: {}",
            self.kept,
            self.lost.len(),
            self.doubtful.len()
        )?;
        for note in &self.notes {
            writeln!(out, "{note}")?;
        }
        for (key, reason) in &self.lost {
            writeln!(out, "lost {}: {reason}", quote(key))?;
        }
        for (key, reason) in &self.doubtful {
            writeln!(out, "doubtful {}: {reason}", quote(key))?;
        }
        out.into_inner()?.sync_all()
    }
}

/// Returns the first lines of the report in a directory of kept files.
pub fn summary(kept: &Path) -> Result<Vec<String>, Error> {
    let path = kept.join(FILE);
    let mut lines: Vec<String> = File::open(&path)
        .and_then(|file| {
            BufReader::new(file)
                .lines()
                .take(PRINTED_LINES_MAX)
                .collect()
        })
        .map_err(Error::io("read", &path))?;
    lines.push(format!(
        "the old files and the whole {FILE} are in {}",
        kept.display()
    ));
    Ok(lines)
}
