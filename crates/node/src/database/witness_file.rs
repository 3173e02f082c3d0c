//! The file `witness`, which is the whole log of a witness. See `docs/reference/formats/witness.md`.

use std::io;
use std::path::PathBuf;

use ferrite_witness::Record;

use super::disk::Disk;
use super::record_file;
use crate::config::Config;

/// The path of the file.
pub fn path(config: &Config) -> PathBuf {
    config.member_dir().join("witness")
}

pub(crate) fn read(disk: &Disk, config: &Config) -> io::Result<Record> {
    record_file::read(disk, &path(config))?.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Replaces the file. This blocks.
///
/// # Errors
/// The I/O error.
pub fn write(disk: &Disk, config: &Config, record: &Record) -> io::Result<()> {
    record_file::write(disk, &path(config), record, config.no_fsync)
}
