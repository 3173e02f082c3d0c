//! A log file that is rotated when it reaches its maximum size.
//!
//! Names, limits and settings are those of lumberjack, which etcd uses. A rotated file gets the time inserted before
//! its extension. A separate thread compresses it if configured, and deletes files that are too many or too old. If the
//! file cannot be rotated, lines still go to it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use ferrite_os::local_offset_seconds;

use super::line_file::{LineFile, Unwritten};
use super::shifted;
use ferrite_settings::log::Rotation;

/// Permissions of a new file if there is no old one to copy them from.
const MODE: u32 = 0o600;
const DAY: Duration = Duration::from_hours(24);
/// Time between attempts to rotate a file that cannot be rotated.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The current log file.
#[derive(Debug)]
pub struct RotatingFile {
    path: PathBuf,
    settings: Rotation,
    file: LineFile<File>,
    size: u64,
    max_bytes: u64,
    /// When to try again after a failed rotation.
    retry_at: Option<Instant>,
    /// Wakes the thread that prunes rotated files. `None` before the first rotation.
    pruner: Option<SyncSender<()>>,
}

impl RotatingFile {
    /// Opens the existing file for appending, or creates it with its parent directories.
    ///
    /// # Errors
    /// Returns the system's error.
    pub fn open(path: &Path, settings: Rotation) -> io::Result<Self> {
        if let Some(folder) = path
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
        {
            std::fs::create_dir_all(folder)?;
        }
        let (file, size) = open_append(path, MODE)?;
        Ok(RotatingFile {
            path: path.to_owned(),
            max_bytes: settings.max_bytes(),
            settings,
            file: LineFile::new(file),
            size,
            retry_at: None,
            pruner: None,
        })
    }

    /// Writes one line. Rotates the file first if the line would exceed its maximum size.
    ///
    /// # Errors
    /// Returns the line if it cannot be written to the file.
    pub fn write<'a>(&mut self, line: &'a [u8]) -> Result<(), Unwritten<'a>> {
        let length = line.len() as u64;
        if self.size > 0 && self.size + length > self.max_bytes {
            self.rotate_if_full(length);
        }
        self.file.write(line)?;
        self.size += length;
        Ok(())
    }

    /// Opens the file by its name again, after another program has renamed it.
    ///
    /// # Errors
    /// Returns the system's error.
    pub fn reopen(&mut self) -> io::Result<()> {
        self.open_new(MODE)
    }

    fn open_new(&mut self, mode: u32) -> io::Result<()> {
        let (file, size) = open_append(&self.path, mode)?;
        (self.file, self.size) = (LineFile::new(file), size);
        Ok(())
    }

    fn rotate_if_full(&mut self, line_bytes: u64) {
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        // Another program may have truncated the file, such as logrotate with `copytruncate`.
        self.size = self
            .file
            .inner()
            .metadata()
            .map_or(self.size, |file| file.len());
        if self.size == 0 || self.size + line_bytes <= self.max_bytes {
            return;
        }
        self.retry_at = None;
        if let Err(error) = self.rotate() {
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
            tracing::warn!(
                path = %self.path.display(),
                error = %error,
                "cannot rotate the log file; new lines still go to it"
            );
        }
    }

    fn rotate(&mut self) -> io::Result<()> {
        let old = std::fs::metadata(&self.path).ok();
        let backup = self.backup_path(SystemTime::now());
        if old.is_some() {
            std::fs::rename(&self.path, &backup)?;
        }
        let mode = old.as_ref().map_or(MODE, |old| old.mode() & 0o7777);
        if let Err(error) = self.open_new(mode) {
            // Restore the name of the old file, which stays open.
            let _renamed = std::fs::rename(&backup, &self.path);
            return Err(error);
        }
        if let Some(old) = old {
            // Only a privileged process can change the owner; otherwise the file keeps its own.
            let _kept = std::os::unix::fs::chown(&self.path, Some(old.uid()), Some(old.gid()));
        }
        self.prune();
        Ok(())
    }

    /// Wakes the thread that prunes the rotated files, and starts it first if necessary. If it cannot be started, the
    /// next rotation tries again.
    fn prune(&mut self) {
        let settings = &self.settings;
        if settings.max_backups == 0 && settings.max_age_days == 0 && !settings.compress {
            return;
        }
        if self.pruner.is_none() {
            self.pruner = start_pruner(self.path.clone(), settings.clone())
                .inspect_err(|error| {
                    tracing::warn!(error = %error, "cannot start the thread for old log files");
                })
                .ok();
        }
        if let Some(pruner) = &self.pruner {
            // If the channel is full, the thread has yet to start another run, which includes this file.
            let _woken = pruner.try_send(());
        }
    }

    fn backup_path(&self, now: SystemTime) -> PathBuf {
        let offset = match self.settings.local_time {
            true => local_offset_seconds(now),
            false => 0,
        };
        let (prefix, extension) = parts(&self.path);
        self.path
            .with_file_name(format!("{prefix}{}{extension}", stamp(now, offset)))
    }
}

fn start_pruner(path: PathBuf, settings: Rotation) -> io::Result<SyncSender<()>> {
    let (sender, receiver) = sync_channel(1);
    std::thread::Builder::new()
        .name("old-logs".into())
        .spawn(move || {
            while receiver.recv().is_ok() {
                if let Err(error) = prune_backups(&path, &settings, SystemTime::now()) {
                    tracing::warn!(
                        path = %path.display(),
                        error = %error,
                        "cannot compress or delete old log files"
                    );
                }
            }
        })?;
    Ok(sender)
}

fn open_append(path: &Path, mode: u32) -> io::Result<(File, u64)> {
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(mode)
        .open(path)?;
    let size = file.metadata()?.len();
    Ok((file, size))
}

/// Splits a name around the time: `etcd.log` becomes `etcd-` and `.log`.
fn parts(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (stem, extension) = match name.rfind('.') {
        Some(dot) => name.split_at(dot),
        None => (&*name, ""),
    };
    (format!("{stem}-"), extension.to_owned())
}

/// Formats a time as `2006-01-02T15-04-05.000`.
fn stamp(at: SystemTime, offset_seconds: i64) -> String {
    let at = shifted(at, offset_seconds);
    format!(
        "{}T{:02}-{:02}-{:02}.{:03}",
        at.date(),
        at.hour(),
        at.minute(),
        at.second(),
        at.millisecond()
    )
}

/// A rotated file.
struct Backup {
    path: PathBuf,
    stamp: String,
    compressed: bool,
}

fn backups(path: &Path) -> io::Result<Vec<Backup>> {
    let (prefix, extension) = parts(path);
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (bare, compressed) = match name.strip_suffix(".gz") {
            Some(bare) => (bare, true),
            None => (name.as_str(), false),
        };
        let stamp = bare
            .strip_prefix(&prefix)
            .and_then(|rest| rest.strip_suffix(&extension))
            .filter(|stamp| is_stamp(stamp));
        if let Some(stamp) = stamp {
            found.push(Backup {
                path: entry.path(),
                stamp: stamp.to_owned(),
                compressed,
            });
        }
    }
    // Newest first: the times sort chronologically as text.
    found.sort_by(|a, b| b.stamp.cmp(&a.stamp));
    Ok(found)
}

fn is_stamp(text: &str) -> bool {
    let form = b"0000-00-00T00-00-00.000";
    text.len() == form.len()
        && text.bytes().zip(form).all(|(byte, form)| match form {
            b'0' => byte.is_ascii_digit(),
            other => byte == *other,
        })
}

/// Deletes the files that are too many or too old, and compresses the rest.
fn prune_backups(path: &Path, settings: &Rotation, now: SystemTime) -> io::Result<()> {
    let offset = match settings.local_time {
        true => local_offset_seconds(now),
        false => 0,
    };
    let age = DAY.saturating_mul(u32::try_from(settings.max_age_days).unwrap_or(u32::MAX));
    let oldest = (settings.max_age_days > 0)
        .then(|| now.checked_sub(age))
        .flatten()
        .map(|oldest| stamp(oldest, offset));
    let mut kept: Vec<String> = Vec::new();
    for backup in backups(path)? {
        if !kept.contains(&backup.stamp) {
            kept.push(backup.stamp.clone());
        }
        let too_many = settings.max_backups > 0 && kept.len() > settings.max_backups;
        let too_old = oldest.as_ref().is_some_and(|oldest| backup.stamp < *oldest);
        if too_many || too_old {
            std::fs::remove_file(&backup.path)?;
        } else if settings.compress && !backup.compressed {
            compress(&backup.path)?;
        }
    }
    Ok(())
}

/// Compresses a file. Deletes the source only when the compressed file is complete.
fn compress(path: &Path) -> io::Result<()> {
    let mut target = path.as_os_str().to_owned();
    target.push(".gz");
    let target = PathBuf::from(target);
    let mut source = File::open(path)?;
    let metadata = source.metadata()?;
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(metadata.mode() & 0o7777)
        .open(&target)?;
    let _kept = std::os::unix::fs::chown(&target, Some(metadata.uid()), Some(metadata.gid()));
    let mut gzip = flate2::write::GzEncoder::new(file, flate2::Compression::default());
    let written = io::copy(&mut source, &mut gzip).and_then(|_| gzip.finish().map(drop));
    if let Err(error) = written {
        let _gone = std::fs::remove_file(&target);
        return Err(error);
    }
    std::fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use std::io::Read;

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> = std::fs::read_dir(folder)
            .expect("a folder")
            .map(|entry| {
                entry
                    .expect("an entry")
                    .file_name()
                    .to_string_lossy()
                    .into_owned()
            })
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_log_file_is_rotated_and_old_ones_are_deleted() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("sub/etcd.log");
        let mut settings =
            Rotation::parse(r#"{"maxbackups": 2, "compress": true}"#).expect("valid");
        settings.max_size_mb = 1;
        let mut log = RotatingFile::open(&path, settings.clone()).expect("a log");
        log.max_bytes = 20;
        for line in 0..5 {
            log.write(format!("line {line} of twelve\n").as_bytes())
                .expect("written");
            // The times in the names have a resolution of one millisecond.
            std::thread::sleep(Duration::from_millis(3));
        }
        let started = Instant::now();
        let found = loop {
            let found = names(path.parent().expect("a folder"));
            let compressed = found.iter().filter(|name| name.ends_with(".gz"));
            if found.len() == 3 && compressed.count() == 2 {
                break found;
            }
            assert!(started.elapsed() < Duration::from_secs(20), "{found:?}");
            std::thread::sleep(Duration::from_millis(5));
        };
        assert_eq!(found[2], "etcd.log");
        for (name, line) in found
            .iter()
            .zip(["line 2 of twelve\n", "line 3 of twelve\n"])
        {
            assert!(
                name.starts_with("etcd-20") && name.ends_with(".log.gz"),
                "{name}"
            );
            let file = File::open(path.with_file_name(name)).expect("there");
            let mut text = String::new();
            flate2::read::GzDecoder::new(file)
                .read_to_string(&mut text)
                .expect("gzip");
            assert_eq!(text, line);
        }
        assert_eq!(
            std::fs::read_to_string(&path).expect("there"),
            "line 4 of twelve\n"
        );
        // An existing file is appended to, and its size counts.
        let mut log = RotatingFile::open(&path, settings).expect("a log");
        assert_eq!(log.size, 17);
        log.write(b"more\n").expect("written");
        assert_eq!(
            std::fs::read_to_string(&path).expect("there"),
            "line 4 of twelve\nmore\n"
        );
    }

    #[test]
    fn lines_go_to_the_old_file_if_it_cannot_be_renamed() {
        let dir = tempfile::tempdir().expect("a folder");
        // With a time in it, the name is too long for any file system.
        let path = dir.path().join("x".repeat(250));
        let settings = Rotation::parse("{}").expect("valid");
        let mut log = RotatingFile::open(&path, settings).expect("a log");
        log.max_bytes = 10;
        for line in ["one of three\n", "two of three\n", "three\n"] {
            log.write(line.as_bytes()).expect("written");
        }
        assert_eq!(
            std::fs::read_to_string(&path).expect("there"),
            "one of three\ntwo of three\nthree\n"
        );
        assert_eq!(names(dir.path()).len(), 1);
    }

    #[test]
    fn a_truncated_file_is_rotated_when_it_is_full_again() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("etcd.log");
        let settings = Rotation::parse("{}").expect("valid");
        let mut log = RotatingFile::open(&path, settings).expect("a log");
        log.max_bytes = 10;
        log.write(b"123456\n").expect("written");
        std::fs::write(&path, "").expect("truncated");
        log.write(b"abcdef\n").expect("written");
        assert_eq!(names(dir.path()), ["etcd.log"]);
        assert_eq!(std::fs::read_to_string(&path).expect("there"), "abcdef\n");
        log.write(b"ghi\n").expect("written");
        assert_eq!(names(dir.path()).len(), 2);
    }

    #[test]
    fn rotation_deletes_by_age_and_keeps_foreign_files() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("etcd.log");
        for name in [
            "etcd-2020-01-01T00-00-00.000.log",
            "etcd-2020-01-01T00-00-00.000.log.gz",
            "etcd-2020-01-03T00-00-00.000.log",
            "etcd-notes.log",
            "etcd.log",
        ] {
            std::fs::write(dir.path().join(name), "").expect("written");
        }
        let settings = Rotation::parse(r#"{"maxage": 1}"#).expect("valid");
        let now = UNIX_EPOCH + Duration::from_secs(1_578_052_800); // 2020-01-03T12:00:00Z
        prune_backups(&path, &settings, now).expect("tidied");
        assert_eq!(
            names(dir.path()),
            [
                "etcd-2020-01-03T00-00-00.000.log",
                "etcd-notes.log",
                "etcd.log"
            ]
        );
    }
}
