//! The meta pages: creates them in a new file, and selects the one with the last commit.

use crate::error::Error;
use crate::format::{
    META, Meta, NO_FREELIST, PAGE_HEADER, PAGE_SIZE_MAX, PAGE_SIZE_MIN, STAMP, initial_image,
    page_size_ok,
};
use crate::page_file::read_bytes;
use crate::storage::PageFile;

/// Length of the file in bytes.
pub(crate) fn length(file: &dyn PageFile) -> Result<u64, Error> {
    file.len()
        .map_err(|e| Error::io("read the file's length", e))
}

/// Writes the first four pages if the file is empty or a crash interrupted its creation.
pub(crate) fn create_if_new(
    file: &dyn PageFile,
    page_size: usize,
    no_sync: bool,
) -> Result<(), Error> {
    let image = initial_image(page_size);
    let len = length(file)?;
    if len > image.len() as u64 {
        return Ok(());
    }
    let have = read_bytes(file, 0, len as usize, 0)?;
    // After an interrupted creation, the file contains only parts of this image and zeros, so it has never held data.
    let unfinished = have != image && have.iter().zip(&image).all(|(h, i)| *h == 0 || h == i);
    if !unfinished {
        return Ok(());
    }
    file.write_at(&image, 0)
        .map_err(|e| Error::io("write the first pages", e))?;
    if !no_sync {
        file.sync()
            .map_err(|e| Error::io("sync the first pages", e))?;
    }
    Ok(())
}

/// The meta page with the last commit.
pub(crate) struct ChosenMeta {
    pub meta: Meta,
    pub slot: u64,
    pub other_high_water: u64,
    /// By slot: why a meta page is invalid.
    pub rejected: Vec<(u64, String)>,
}

fn meta_at(file: &dyn PageFile, offset: u64, file_len: u64) -> Result<Result<Meta, String>, Error> {
    if offset + (PAGE_HEADER + META + STAMP) as u64 > file_len {
        return Ok(Err("beyond the end of the file".into()));
    }
    let read = || {
        read_bytes(
            file,
            offset + PAGE_HEADER as u64,
            META + STAMP,
            u64::from(offset > 0),
        )
    };
    let buf = match read() {
        // The error may pass.
        Err(error) if error.is_damage() => read()?,
        buf => buf?,
    };
    Ok(Meta::read(&buf).and_then(|m| {
        if page_size_ok(m.page_size as usize) {
            Ok(m)
        } else {
            Err(format!("page size {}", m.page_size))
        }
    }))
}

/// Reads both meta pages and returns the valid one with the higher transaction ID.
pub(crate) fn choose_meta(file: &dyn PageFile, file_len: u64) -> Result<ChosenMeta, Error> {
    let first = meta_at(file, 0, file_len)?;
    let second = match &first {
        Ok(m) => meta_at(file, u64::from(m.page_size), file_len)?,
        // The page size is in the first meta page. If that is invalid, try every offset where the second one may
        // begin.
        Err(_) => {
            let mut found = Err("not found at any page size".to_string());
            let mut size = PAGE_SIZE_MIN;
            while size <= PAGE_SIZE_MAX {
                if let Ok(m) = meta_at(file, size as u64, file_len)?
                    && m.page_size as usize == size
                {
                    found = Ok(m);
                    break;
                }
                size *= 2;
            }
            found
        }
    };
    let mut rejected = Vec::new();
    if let Err(e) = &first {
        rejected.push((0, e.clone()));
    }
    if let Err(e) = &second {
        rejected.push((1, e.clone()));
    }
    let (meta, slot, other) = match (first, second) {
        (Ok(a), Ok(b)) if a.page_size != b.page_size => {
            return Err(Error::NotADatabase {
                reason: format!(
                    "the metas disagree on the page size: {} and {}",
                    a.page_size, b.page_size
                ),
            });
        }
        (Ok(a), Ok(b)) if b.txid > a.txid => (b, 1, Some(a)),
        (Ok(a), Ok(b)) => (a, 0, Some(b)),
        (Ok(a), Err(_)) => (a, 0, None),
        (Err(_), Ok(b)) => (b, 1, None),
        (Err(a), Err(b)) => {
            return Err(Error::NotADatabase {
                reason: format!("meta page 0: {a}; meta page 1: {b}"),
            });
        }
    };
    let bytes = meta.high_water.checked_mul(u64::from(meta.page_size));
    if meta.high_water < 3 || bytes.is_none_or(|b| b > file_len) {
        return Err(Error::damage(
            slot,
            format!(
                "meta says {} pages of {} bytes, but the file has {file_len} bytes",
                meta.high_water, meta.page_size
            ),
        ));
    }
    for (what, page) in [("root", meta.root), ("free list", meta.freelist)] {
        let absent = what == "free list" && page == NO_FREELIST;
        if !absent && (page < 2 || page >= meta.high_water) {
            return Err(Error::damage(
                slot,
                format!("meta puts the {what} at page {page} of {}", meta.high_water),
            ));
        }
    }
    if meta.txid >= u64::MAX - 4 {
        return Err(Error::damage(slot, "transaction numbers are used up"));
    }
    Ok(ChosenMeta {
        slot,
        other_high_water: other.map_or(meta.high_water, |m| m.high_water),
        meta,
        rejected,
    })
}
