//! Small files that hold one line: a checksum and JSON. Each is replaced as a whole.

use std::io::{self, ErrorKind};
use std::path::Path;

use ferrite_wal::fs::{OpenMode, read_all};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::disk::Disk;

fn checksum(json: &str) -> String {
    format!("{:08x}", crc32c::crc32c(json.as_bytes()))
}

/// Reads a file, if it exists. Damage is [`ErrorKind::InvalidData`].
pub fn read<T: DeserializeOwned>(disk: &Disk, path: &Path) -> io::Result<Option<T>> {
    let read = || read_all(&**disk.fs(), path);
    let bytes = match read().or_else(|_| read()) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) if error.raw_os_error() == Some(libc::EIO) => Vec::new(),
        bytes => bytes?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let record = (text.trim_end().split_once(' '))
        .filter(|(sum, json)| *sum == checksum(json))
        .and_then(|(_, json)| serde_json::from_str(json).ok());
    record
        .map(Some)
        .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the file is damaged"))
}

/// Replaces a file.
pub fn write(disk: &Disk, path: &Path, record: &impl Serialize, no_fsync: bool) -> io::Result<()> {
    let (json, temporary) = (serde_json::to_string(record)?, path.with_extension("tmp"));
    let file = disk.fs().open(&temporary, OpenMode::Create)?;
    file.write_at(0, format!("{} {json}\n", checksum(&json)).as_bytes())?;
    if no_fsync {
        return disk.fs().rename(&temporary, path);
    }
    file.sync()?;
    disk.rename(&temporary, path)
}
