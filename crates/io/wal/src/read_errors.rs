//! Distinguishes a bad sector from a read error that passes.
//!
//! A disk reports both as `EIO`, and so does a file system that finds a wrong checksum. Only repeated reads tell them apart.

use std::io;
use std::path::Path;
use std::time::Duration;

use crate::error::Error;
use crate::fs::LogFile;

/// The number of `EIO` on Linux and macOS. `io::ErrorKind` has no name for it.
const EIO: i32 = 5;
/// The pause before a failed read is repeated for the first time. Each further pause is twice as long.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// The pauses add up to 5 seconds. That is long, because a damaged log can cost the member its ID.
const REPEATS: u32 = 9;

pub(crate) fn is_eio(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EIO)
}

/// Reads until `buf` is full or the file ends. Returns the number of bytes.
pub(crate) fn read_once(file: &dyn LogFile, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
    let mut at = 0;
    while at < buf.len() {
        match file.read_at(offset + at as u64, &mut buf[at..])? {
            0 => break,
            n => at += n,
        }
    }
    Ok(at)
}

/// Like [`read_once`], and repeats the read after `EIO`. If that error lasts, the result is [`Error::Unreadable`].
pub(crate) fn read_with_retries(
    file: &dyn LogFile,
    path: &Path,
    offset: u64,
    buf: &mut [u8],
) -> Result<usize, Error> {
    let mut pauses = (0..REPEATS).map(|repeat| FIRST_PAUSE * (1 << repeat));
    loop {
        match read_once(file, offset, buf) {
            Err(source) if is_eio(&source) => match pauses.next() {
                Some(pause) => std::thread::sleep(pause),
                None => {
                    return Err(Error::Unreadable {
                        file: path.into(),
                        offset,
                        source,
                    });
                }
            },
            read => return read.map_err(|error| crate::error::io("read", path)(error)),
        }
    }
}
