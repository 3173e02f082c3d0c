//! Removes a torn tail from the last segment, after copying the segment.

use std::path::Path;

use crate::error::{Error, io};
use crate::fs::{Fs, LogFile, OpenMode};
use crate::read_errors::read_with_retries;
use crate::reader::{LogReader, segments};

/// Bytes copied at a time to the `.broken` file.
const COPY_BYTES: usize = 1 << 20;

/// Truncates the last segment after its last valid record if it ends in a torn one. Returns any other damage as an
/// error, because repairing it could lose acknowledged entries.
pub(crate) fn repair(fs: &dyn Fs, dir: &Path) -> Result<(), Error> {
    let all = segments(fs, dir)?;
    let Some(last) = all.last() else {
        return Err(Error::NotFound { dir: dir.into() });
    };
    let path = dir.join(&last.name);
    let file = fs.open(&path, OpenMode::Write).map_err(io("open", &path))?;
    file.try_lock().map_err(io("lock", &path))?;
    let mut reader = LogReader::open(fs, dir, std::slice::from_ref(last))?;
    let offset = loop {
        match reader.next() {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(Error::UnexpectedEof { offset, .. }) => break offset,
            Err(error) => return Err(error),
        }
    };

    let copy_path = dir.join(format!("{}.broken", last.name));
    if let Err(error) = copy(fs, &*file, &path, &copy_path) {
        // A part of a copy would only fill the disk.
        let _not_created = fs.remove_file(&copy_path);
        // The torn record was never acknowledged, so the member can start without the copy.
        if !error.is_full_disk() {
            return Err(error);
        }
    }
    fs.sync_dir(dir).map_err(io("sync", dir))?;

    file.set_len(offset).map_err(io("truncate", &path))?;
    file.sync().map_err(io("sync", &path))
}

fn copy(fs: &dyn Fs, file: &dyn LogFile, path: &Path, copy_path: &Path) -> Result<(), Error> {
    let copy = fs
        .open(copy_path, OpenMode::Create)
        .map_err(io("create", copy_path))?;
    let mut block = vec![0; COPY_BYTES];
    let mut at = 0;
    loop {
        let read = read_with_retries(file, path, at, &mut block)?;
        if read == 0 {
            break;
        }
        copy.write_at(at, &block[..read])
            .map_err(io("write", copy_path))?;
        at += read as u64;
    }
    copy.sync().map_err(io("sync", copy_path))
}
