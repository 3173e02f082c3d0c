//! Names of the files of a backup. A name has the file's revisions, times, length and checksum. A listing therefore
//! shows what the backup covers, and which files are truncated.

use std::fmt;

use crate::moment::Moment;

/// File with the state of the last run in a folder.
pub const STATE: &str = "state.json";
/// Directory with the numbered states of a bucket.
pub const STATES: &str = "state-files";
/// File that describes a series.
pub const SERIES: &str = "series.json";
const ENCRYPTED: &str = ".age";

/// Length and CRC-32C of a stored file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    /// Length in bytes.
    pub bytes: u64,
    /// CRC-32C of the bytes.
    pub crc: u32,
}

/// A full snapshot, or the users of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullName {
    /// Whether the file has only the users, the roles and the auth switch.
    pub is_users_only: bool,
    /// The latest revision in the snapshot.
    pub revision: i64,
    /// Time at which the snapshot began.
    pub time: Moment,
    /// The run that wrote the file.
    pub run: String,
    /// Checksum of the file.
    pub sum: Checksum,
    /// Whether the file is encrypted.
    pub encrypted: bool,
}

/// All changes from one revision to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangesName {
    /// The first revision.
    pub from: i64,
    /// The last revision.
    pub to: i64,
    /// The last known time at which the revision before `from` was the latest one.
    pub start: Moment,
    /// The last known time at which `to` was the latest revision.
    pub end: Moment,
    /// The run that wrote the file.
    pub run: String,
    /// Checksum of the file.
    pub sum: Checksum,
    /// Whether the file is encrypted.
    pub encrypted: bool,
}

/// The name of a file in a series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileName {
    /// A full snapshot, or the users of one.
    Full(FullName),
    /// Changes.
    Changes(ChangesName),
}

/// A fact about a stored file. It is an empty file whose name is that of the stored file with another ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The file differed from its checksum when a run last read it.
    Damaged,
    /// The revision of the snapshot could be restored before the snapshot existed, with other users or leases.
    Revises,
}

impl Mark {
    const ALL: [Self; 2] = [Self::Damaged, Self::Revises];

    fn ending(self) -> &'static str {
        match self {
            Self::Damaged => ".damaged",
            Self::Revises => ".revises",
        }
    }

    /// The path of this mark for a stored file.
    pub fn of(self, path: &str) -> String {
        format!("{path}{}", self.ending())
    }
}

/// A fact about a series. It is an empty file in the series' directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeriesMark {
    /// The first snapshot does not descend from the series before.
    Diverged,
    /// An operator has said that the series has the right data.
    Accepted,
}

impl SeriesMark {
    const ALL: [Self; 2] = [Self::Diverged, Self::Accepted];

    fn name(self) -> &'static str {
        match self {
            Self::Diverged => "diverged",
            Self::Accepted => "accepted",
        }
    }

    /// Whether a name without its directory is that of such a mark.
    pub fn is_one(name: &str) -> bool {
        Self::ALL.iter().any(|mark| mark.name() == name)
    }

    /// The path of this mark for a series.
    pub fn of(self, series: &str) -> String {
        format!("{series}/{}", self.name())
    }
}

/// Returns the name of the stored file that a mark is about. Other names are returned unchanged.
pub fn without_mark(name: &str) -> &str {
    let mut marks = Mark::ALL.into_iter();
    let marked = marks.find_map(|mark| name.strip_suffix(mark.ending()));
    marked.unwrap_or(name)
}

impl FullName {
    /// Its place among the snapshots of a series.
    pub fn order(&self) -> (i64, Moment) {
        (self.revision, self.time)
    }

    /// The text by which `--snapshot` selects this snapshot: its checksum.
    pub fn id(&self) -> String {
        format!("{:08x}", self.sum.crc)
    }
}

fn suffix(encrypted: bool) -> &'static str {
    if encrypted { ENCRYPTED } else { "" }
}

impl fmt::Display for FullName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{:019}-{}-{}-{}-{:08x}.db.gz{}",
            if self.is_users_only { "users" } else { "full" },
            self.revision,
            self.time.compact(),
            self.run,
            self.sum.bytes,
            self.sum.crc,
            suffix(self.encrypted)
        )
    }
}

impl fmt::Display for ChangesName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "changes-{:019}-{:019}-{}-{}-{}-{}-{:08x}.gz{}",
            self.from,
            self.to,
            self.start.compact(),
            self.end.compact(),
            self.run,
            self.sum.bytes,
            self.sum.crc,
            suffix(self.encrypted)
        )
    }
}

impl FileName {
    /// Parses a name without its directory. Returns `None` for files that are not part of a backup.
    pub fn parse(name: &str) -> Option<Self> {
        let (name, encrypted) = match name.strip_suffix(ENCRYPTED) {
            Some(name) => (name, true),
            None => (name, false),
        };
        let name = name.strip_suffix(".gz")?;
        let (name, is_full) = match name.strip_suffix(".db") {
            Some(name) => (name, true),
            None => (name, false),
        };
        let parts: Vec<&str> = name.split('-').collect();
        let sum = |bytes: &str, crc: &str| {
            Some(Checksum {
                bytes: bytes.parse().ok()?,
                crc: u32::from_str_radix(crc, 16).ok()?,
            })
        };
        match parts[..] {
            [kind @ ("full" | "users"), revision, time, run, bytes, crc] if is_full => {
                Some(Self::Full(FullName {
                    is_users_only: kind == "users",
                    revision: positive(revision)?,
                    time: Moment::from_compact(time)?,
                    run: run.to_owned(),
                    sum: sum(bytes, crc)?,
                    encrypted,
                }))
            }
            ["changes", from, to, start, end, run, bytes, crc] if !is_full => {
                let (from, to) = (positive(from)?, positive(to)?);
                (from <= to).then_some(())?;
                Some(Self::Changes(ChangesName {
                    from,
                    to,
                    start: Moment::from_compact(start)?,
                    end: Moment::from_compact(end)?,
                    run: run.to_owned(),
                    sum: sum(bytes, crc)?,
                    encrypted,
                }))
            }
            _ => None,
        }
    }
}

fn positive(text: &str) -> Option<i64> {
    // Use only half of the range, so that arithmetic on revisions cannot overflow.
    text.parse().ok().filter(|n| (1..i64::MAX / 2).contains(n))
}

/// Returns the path of a numbered state. Paths sort by their numbers.
pub fn numbered_state(number: u64) -> String {
    format!("{STATES}/{number:019}.json")
}

/// Whether this is the path of a numbered state.
pub fn is_numbered_state(path: &str) -> bool {
    let number = path.split(['/', '.']).nth(1).map(str::parse);
    matches!(number, Some(Ok(number)) if numbered_state(number) == path)
}

/// Returns the name of a series. Names sort in the order in which the series were started.
pub fn series(number: u64, run: &str) -> String {
    format!("{number:08}-{run}")
}

/// Parses the number in the name of a series. Returns `None` for other names.
pub fn series_number(name: &str) -> Option<u64> {
    let (number, run) = name.split_once('-')?;
    let digits = number.len() == 8 && number.bytes().all(|b| b.is_ascii_digit());
    (digits && !run.is_empty())
        .then(|| number.parse().ok())
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_keep_their_format() {
        let sum = Checksum {
            bytes: 4096,
            crc: 0x00ab_cdef,
        };
        let full = FullName {
            is_users_only: false,
            revision: 1001,
            time: Moment(1_797_845_820_123),
            run: "0a1b2c3d".to_owned(),
            sum,
            encrypted: false,
        };
        let text = "full-0000000000000001001-20261221T093700123Z-0a1b2c3d-4096-00abcdef.db.gz";
        assert_eq!(full.to_string(), text);
        assert_eq!(FileName::parse(text), Some(FileName::Full(full)));
        let changes = ChangesName {
            from: 1002,
            to: 1500,
            start: Moment(1_797_845_820_123),
            end: Moment(1_797_845_830_000),
            run: "0a1b2c3d".to_owned(),
            sum,
            encrypted: true,
        };
        let text = "changes-0000000000000001002-0000000000000001500-20261221T093700123Z-20261221T093710000Z-0a1b2c3d-4096-00abcdef.gz.age";
        assert_eq!(changes.to_string(), text);
        assert_eq!(FileName::parse(text), Some(FileName::Changes(changes)));
    }

    #[test]
    fn foreign_files_are_not_part_of_a_backup() {
        for name in [
            "",
            "full.db.gz",
            "notes.txt",
            "full-0-x-y-1-2.db.gz",
            "changes-2-1-a-b-c-1-2.gz",
        ] {
            assert_eq!(FileName::parse(name), None, "{name}");
        }
        assert_eq!(series_number("00000012-0a1b2c3d"), Some(12));
        assert_eq!(series_number("12-0a1b2c3d"), None);
        assert_eq!(series_number("lost+found"), None);
    }
}
