//! The bytes of the index file: a header, then frames of records. See `docs/reference/formats/index.md`.

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use ferrite_mvcc::{Summary, Version};
use ferrite_wal::fs::LogFile;
use prost::encoding::{decode_varint, encode_varint};

const HEADER: &[u8; 16] = b"ferrite index 1\n";
/// Size of a frame's head: length u32, checksum u32, kind u8.
const HEAD_BYTES: usize = 9;
/// A frame ends when its records have this size. It is also the size of one read.
const FRAME_BYTES: usize = 256 << 10;

/// Kind of a frame with the summaries of added revisions.
pub(super) const REVISIONS: u8 = 1;
/// Kind of a frame with deleted revisions.
pub(super) const DELETIONS: u8 = 2;
/// Kind of a frame with the new checksums of pages.
pub(super) const PAGES: u8 = 3;
/// Kind of an empty frame which says that a defragmentation has replaced all pages.
pub(super) const NEW_PAGES: u8 = 4;

pub(super) fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the index file is damaged")
}

/// The end of a frame.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Boundary {
    pub(super) offset: u64,
    /// The checksum of all frames up to here.
    crc: u32,
}

/// Reads a part of a file that others may append to.
#[derive(Clone)]
pub struct Section {
    pub(super) file: Arc<dyn LogFile>,
    pub(super) range: std::ops::Range<u64>,
}

impl Section {
    /// Number of bytes that are not read yet.
    pub fn remaining(&self) -> u64 {
        self.range.end.saturating_sub(self.range.start)
    }

    /// Reads all frames of a section that begins with the file. `pause` is called after each one.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn verify(self, pause: &mut dyn FnMut()) -> io::Result<()> {
        let mut frames = FrameReader::new(self, Boundary::default());
        while frames.next()?.is_some() {
            pause();
        }
        Ok(())
    }
}

impl Read for Section {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let wanted =
            usize::try_from(self.remaining()).map_or(buf.len(), |left| left.min(buf.len()));
        let read = self.file.read_at(self.range.start, &mut buf[..wanted])?;
        self.range.start += read as u64;
        Ok(read)
    }
}

/// Reads frames and verifies them.
pub(super) struct FrameReader {
    input: BufReader<Section>,
    end: u64,
    pub(super) position: Boundary,
    records: Vec<u8>,
}

impl FrameReader {
    /// Reads `section` from a boundary on. The default boundary is the start of the file.
    pub(super) fn new(mut section: Section, position: Boundary) -> Self {
        section.range.start = position.offset;
        FrameReader {
            end: section.range.end,
            input: BufReader::with_capacity(FRAME_BYTES, section),
            position,
            records: Vec::new(),
        }
    }

    /// Returns the kind and the records of the next frame.
    pub(super) fn next(&mut self) -> io::Result<Option<(u8, Records<'_>)>> {
        if self.position.offset == 0 {
            let mut header = [0; HEADER.len()];
            self.input.read_exact(&mut header)?;
            (header == *HEADER).then_some(()).ok_or_else(invalid)?;
            self.position.offset = HEADER.len() as u64;
        }
        if self.position.offset >= self.end {
            return Ok(None);
        }
        let mut head = [0; HEAD_BYTES];
        self.input.read_exact(&mut head)?;
        let [l0, l1, l2, l3, c0, c1, c2, c3, kind] = head;
        let length = u64::from(u32::from_le_bytes([l0, l1, l2, l3]));
        let offset = self.position.offset + HEAD_BYTES as u64 + length;
        (offset <= self.end).then_some(()).ok_or_else(invalid)?;
        self.records.resize(length as usize, 0);
        self.input.read_exact(&mut self.records)?;
        let crc = crc32c::crc32c_append(
            crc32c::crc32c_append(self.position.crc, &[kind]),
            &self.records,
        );
        (crc == u32::from_le_bytes([c0, c1, c2, c3]))
            .then_some(())
            .ok_or_else(invalid)?;
        self.position = Boundary { offset, crc };
        Ok(Some((kind, Records(&self.records))))
    }
}

/// The remaining records of a frame.
pub(super) struct Records<'a>(pub(super) &'a [u8]);

impl<'a> Records<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn signed(&mut self) -> io::Result<i64> {
        decode_varint(&mut self.0)
            .map(u64::cast_signed)
            .map_err(|_| invalid())
    }

    fn short(&mut self) -> io::Result<u32> {
        u32::try_from(self.signed()?).map_err(|_| invalid())
    }

    fn checksum(&mut self) -> io::Result<u32> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(invalid)?;
        self.0 = rest;
        Ok(u32::from_le_bytes(*bytes))
    }

    /// Takes a page number and its checksum.
    pub(super) fn page(&mut self) -> io::Result<(u64, u32)> {
        Ok((self.short()?.into(), self.checksum()?))
    }

    /// Takes a main revision and a sub-revision.
    pub(super) fn revision(&mut self) -> io::Result<(i64, u32)> {
        Ok((self.signed()?, self.short()?))
    }

    pub(super) fn summary(&mut self) -> io::Result<Summary<'a>> {
        let (main, sub) = self.revision()?;
        let version = Version {
            main,
            sub,
            tombstone: self.short()? != 0,
            created: self.signed()?,
            version: self.signed()?,
            length: self.short()?,
            checksum: self.checksum()?,
            lease: self.signed()?,
        };
        let length = self.short()?;
        let key = self.0.split_off(..length as usize).ok_or_else(invalid)?;
        Ok(Summary { key, version })
    }
}

/// Appends records. They reach the file when their frame ends.
pub(super) struct FrameWriter {
    file: Arc<dyn LogFile>,
    /// The end of the last frame in the file.
    pub(super) position: Boundary,
    /// The head and the records of the unfinished frame, or nothing.
    frame: Vec<u8>,
}

impl FrameWriter {
    /// Begins an empty file.
    pub(super) fn create(file: Arc<dyn LogFile>) -> io::Result<Self> {
        file.write_at(0, HEADER)?;
        Ok(FrameWriter::at(
            file,
            Boundary {
                offset: HEADER.len() as u64,
                crc: 0,
            },
        ))
    }

    /// Continues a file that ends at `position`.
    pub(super) fn at(file: Arc<dyn LogFile>, position: Boundary) -> Self {
        FrameWriter {
            file,
            position,
            frame: Vec::new(),
        }
    }

    /// The file up to `length`.
    pub(super) fn section(&self, length: u64) -> Section {
        Section {
            file: Arc::clone(&self.file),
            range: 0..length,
        }
    }

    /// Returns a frame of this kind to add records to.
    pub(super) fn frame(&mut self, kind: u8) -> io::Result<&mut Vec<u8>> {
        if self.frame.get(HEAD_BYTES - 1) != Some(&kind) || self.frame.len() >= FRAME_BYTES {
            self.end_frame()?;
            self.frame.resize(HEAD_BYTES - 1, 0);
            self.frame.push(kind);
        }
        Ok(&mut self.frame)
    }

    pub(super) fn end_frame(&mut self) -> io::Result<()> {
        let Some(length) = self.frame.len().checked_sub(HEAD_BYTES) else {
            return Ok(());
        };
        let length = u32::try_from(length).map_err(io::Error::other)?;
        let crc = crc32c::crc32c_append(self.position.crc, &self.frame[HEAD_BYTES - 1..]);
        self.frame[..HEAD_BYTES - 1]
            .copy_from_slice([length, crc].map(u32::to_le_bytes).as_flattened());
        self.file.write_at(self.position.offset, &self.frame)?;
        self.position = Boundary {
            offset: self.position.offset + self.frame.len() as u64,
            crc,
        };
        self.frame.clear();
        Ok(())
    }

    pub(super) fn summary(&mut self, Summary { key, version }: Summary<'_>) -> io::Result<()> {
        let frame = self.frame(REVISIONS)?;
        let Version {
            main,
            sub,
            tombstone,
            created,
            version,
            length,
            checksum,
            lease,
        } = version;
        put_numbers(
            frame,
            [
                main,
                sub.into(),
                tombstone.into(),
                created,
                version,
                length.into(),
            ],
        );
        frame.extend_from_slice(&checksum.to_le_bytes());
        put_numbers(frame, [lease, key.len() as i64]);
        frame.extend_from_slice(key);
        Ok(())
    }

    pub(super) fn deletion(&mut self, main: i64, sub: i64) -> io::Result<()> {
        put_numbers(self.frame(DELETIONS)?, [main, sub]);
        Ok(())
    }

    /// Adds checksums of pages, and ends the frame.
    pub(super) fn pages(&mut self, pages: impl Iterator<Item = (u64, u32)>) -> io::Result<()> {
        for (page, checksum) in pages {
            let frame = self.frame(PAGES)?;
            encode_varint(page, frame);
            frame.extend_from_slice(&checksum.to_le_bytes());
        }
        self.end_frame()
    }
}

fn put_numbers<const N: usize>(frame: &mut Vec<u8>, numbers: [i64; N]) {
    for number in numbers {
        encode_varint(number.cast_unsigned(), frame);
    }
}
