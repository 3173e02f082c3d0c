//! Reads many records of the key bucket into one buffer. They are read in the order of the file, so that each page is found once.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::backend::Backend;
use crate::error::Error;
use crate::file::{FileView, Record};
use crate::range::missing;
use crate::schema::Bucket;
use crate::version::Version;

/// Records to read, with the buffered values and the state of the file that hold them. So a compaction does not affect the read.
pub(crate) struct Records {
    /// Those that were in the buffers, with their values.
    buffered: Vec<(Record, Bytes)>,
    /// The others.
    in_file: Vec<Record>,
    file: Arc<dyn FileView>,
}

impl Records {
    /// Takes versions, each with its place in the buffer. The caller must hold the lock of the index in which it has found them.
    pub(crate) fn new<'v>(
        backend: &Backend,
        versions: impl Iterator<Item = (&'v Version, Range<usize>)>,
    ) -> Self {
        let mut in_file = Vec::from_iter(versions.map(|(version, place)| Record {
            key: version.key(),
            checksum: version.checksum,
            place,
        }));
        let mut values = Vec::with_capacity(in_file.len());
        let keys = in_file.iter().map(|record| record.key.encode());
        let file = backend.buffered(Bucket::Key, keys, &mut values);
        let (mut values, mut buffered) = (values.into_iter(), Vec::new());
        in_file.retain(|record| {
            let value = values.next().flatten();
            value
                .map(|it| buffered.push((record.clone(), it)))
                .is_none()
        });
        Records {
            buffered,
            in_file,
            file,
        }
    }

    /// Copies each record to its place. The caller must not hold the lock of the index.
    ///
    /// # Errors
    /// A record is missing or unreadable.
    pub(crate) fn read_into(mut self, out: &mut [u8]) -> Result<(), Error> {
        for (record, value) in self.buffered {
            if value.len() != record.place.len() {
                return Err(missing(record.key.revision));
            }
            out[record.place].copy_from_slice(&value);
        }
        self.in_file.sort_unstable_by_key(|it| it.key.revision);
        match self.file.read_records(&self.in_file, out)? {
            Some(position) => Err(missing(self.in_file[position].key.revision)),
            None => Ok(()),
        }
    }
}

/// Returns the places of versions that follow each other in a buffer, and the length of that buffer.
pub(crate) fn adjacent_places<'v>(
    versions: impl Iterator<Item = &'v Version>,
) -> (Vec<Range<usize>>, usize) {
    let mut end = 0;
    let places = versions.map(|version| {
        end += version.stored_bytes();
        end - version.stored_bytes()..end
    });
    (places.collect(), end)
}
