//! Opens database files that no server uses.

use std::path::Path;
use std::time::Duration;

use ferrite_bolt::{Db, Options};

use crate::error::Error;

/// Fails if the path is the data directory of a witness, or the place of the database in it.
///
/// # Errors
/// [`Error::Witness`].
pub fn refuse_witness(path: &Path) -> Result<(), Error> {
    let above = path
        .ancestors()
        .nth(3)
        .filter(|_| path.ends_with("member/snap/db"));
    let data_dir = above.unwrap_or(path);
    match data_dir.join("member/witness").is_file() {
        true => Err(Error::Witness(data_dir.to_owned())),
        false => Ok(()),
    }
}

/// Fails if the file does not exist.
///
/// # Errors
/// The operating system's error.
pub fn must_exist(path: &Path) -> Result<(), Error> {
    std::fs::metadata(path)
        .map(drop)
        .map_err(Error::io("stat", path))
}

/// Opens a database read-only. Waits up to `timeout` for a writer to release its lock; zero waits forever.
///
/// # Errors
/// The file is locked or damaged, or is not a database.
pub fn open_read_only(path: &Path, timeout: Duration) -> Result<Db, Error> {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    open(path, options, timeout)
}

/// Opens an existing database for writing. Waits up to `timeout` for other processes to release their locks; zero
/// waits forever.
///
/// # Errors
/// The file is locked or damaged, or is not a database.
pub fn open_to_write(path: &Path, timeout: Duration) -> Result<Db, Error> {
    // Check first that the file is a database: opening an empty file for writing would initialize it as one.
    drop(open_read_only(path, timeout)?);
    open(path, Options::default(), timeout)
}

fn open(path: &Path, options: Options, timeout: Duration) -> Result<Db, Error> {
    Db::open_waiting(path, options, |waited| {
        timeout.is_zero() || waited < timeout
    })
    .map_err(Error::database(path))
}
