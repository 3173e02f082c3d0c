//! The content of a file with changes: blocks of records, each with a checksum. A revision is never split between
//! blocks.

use std::io::{ErrorKind, Read};

use ferrite_proto::leasepb::Lease;
use ferrite_proto::mvccpb::Event;
use prost::Message;

use crate::error::Error;
use crate::moment::Moment;

/// The start of a block. The number is the version of the format.
const MAGIC: &[u8; 18] = b"ferrite changes 1\n";
const TIME: u8 = b'T';
const EVENT: u8 = b'E';
const LEASE: u8 = b'L';
const END: u8 = b'Z';
/// Maximum length of a record in bytes. A longer one means that the file is damaged: by default, etcd accepts requests
/// of up to 1.5 MB.
const RECORD_MAX: u32 = 1 << 30;

/// An entry of a block.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// The changes that follow arrived at this time. If another time comes directly before it, they were made at unknown
    /// times between the two.
    Time(Moment),
    /// A change.
    Event(Event),
    /// A lease that earlier changes refer to. Its time to live is 0 if it had ended when the run asked for it.
    Lease(Lease),
    /// A lease that is recorded after the revision to restore, in the same block. Only a replay delivers this.
    LaterLease(Lease),
}

/// Writes a block.
#[derive(Debug)]
pub struct Block {
    bytes: Vec<u8>,
    last: i64,
}

impl Block {
    pub fn new() -> Self {
        Self {
            bytes: MAGIC.to_vec(),
            last: 0,
        }
    }

    /// Size of the block so far, in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The revision of the last change; 0 without changes.
    pub fn last(&self) -> i64 {
        self.last
    }

    fn record(&mut self, kind: u8, payload: &[u8]) {
        self.bytes.push(kind);
        // A message that gRPC has delivered is shorter than 4 GB.
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(payload);
    }

    pub fn time(&mut self, at: Moment) {
        self.record(TIME, &at.0.to_le_bytes());
    }

    pub fn event(&mut self, event: &Event) {
        self.last = revision(event);
        self.record(EVENT, &event.encode_to_vec());
    }

    pub fn lease(&mut self, lease: &Lease) {
        self.record(LEASE, &lease.encode_to_vec());
    }

    /// Appends the end record, which has the last revision and the checksum.
    pub fn finish(mut self) -> Vec<u8> {
        let crc = crc32c::crc32c(&self.bytes);
        let mut end = self.last.to_le_bytes().to_vec();
        end.extend_from_slice(&crc.to_le_bytes());
        self.record(END, &end);
        self.bytes
    }
}

/// The revision of a change.
pub fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Reads the records of a file.
pub struct Reader<'a> {
    name: &'a str,
    source: Box<dyn Read>,
    crc: u32,
    /// Whether the next bytes are inside a block.
    inside: bool,
    /// Number of blocks that have begun.
    blocks: usize,
    last: i64,
    buffer: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub fn new(name: &'a str, source: Box<dyn Read>) -> Self {
        Self {
            name,
            source,
            crc: 0,
            inside: false,
            blocks: 0,
            last: 0,
            buffer: Vec::new(),
        }
    }

    /// The number of the block that the last record was in, from 1.
    pub fn block(&self) -> usize {
        self.blocks
    }

    fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::damaged(self.name, reason)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        let read = self.source.read_exact(bytes);
        read.map_err(|error| Error::decoding(self.name, error))
    }

    /// Reads the start of the next block. Returns `false` at the end of the file.
    fn begin(&mut self) -> Result<bool, Error> {
        let mut magic = [0; MAGIC.len()];
        let first = loop {
            match self.source.read(&mut magic[..1]) {
                Ok(read) => break read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::decoding(self.name, error)),
            }
        };
        if first == 0 {
            return Ok(false);
        }
        self.fill(&mut magic[1..])?;
        if magic != *MAGIC {
            let newer = magic.starts_with(b"ferrite changes ");
            return Err(self.damaged(if newer {
                "a newer version of etcdutl has written it"
            } else {
                "it contains no changes"
            }));
        }
        self.crc = crc32c::crc32c(&magic);
        self.inside = true;
        self.blocks += 1;
        Ok(true)
    }

    /// Returns the next record; `None` at the end of the file.
    pub fn next(&mut self) -> Result<Option<Record>, Error> {
        loop {
            if !self.inside && !self.begin()? {
                return Ok(None);
            }
            let mut head = [0; 5];
            self.fill(&mut head)?;
            let [kind, length @ ..] = head;
            let length = u32::from_le_bytes(length);
            if length > RECORD_MAX {
                return Err(self.damaged(format!("a record has {length} bytes")));
            }
            // Do not trust the length: reserve only what the file contains.
            let mut payload = std::mem::take(&mut self.buffer);
            payload.clear();
            let read = (&mut self.source)
                .take(length.into())
                .read_to_end(&mut payload)
                .map_err(|error| Error::decoding(self.name, error))?;
            if read != length as usize {
                return Err(self.damaged("it was cut off"));
            }
            let record = self.record(kind, &payload, &head);
            self.buffer = payload;
            if let Some(record) = record? {
                return Ok(Some(record));
            }
        }
    }

    fn record(&mut self, kind: u8, payload: &[u8], head: &[u8]) -> Result<Option<Record>, Error> {
        let undecodable = |error: prost::DecodeError| Error::damaged(self.name, error.to_string());
        let record = match kind {
            TIME => {
                let bytes = payload
                    .try_into()
                    .map_err(|_| Error::damaged(self.name, "a time has a wrong length"))?;
                Some(Record::Time(Moment(i64::from_le_bytes(bytes))))
            }
            EVENT => {
                let event = Event::decode(payload).map_err(undecodable)?;
                if revision(&event) < self.last.max(1) {
                    return Err(self.damaged("its revisions are not in order"));
                }
                self.last = revision(&event);
                Some(Record::Event(event))
            }
            LEASE => Some(Record::Lease(Lease::decode(payload).map_err(undecodable)?)),
            END => {
                let mut expected = self.last.to_le_bytes().to_vec();
                expected.extend_from_slice(&self.crc.to_le_bytes());
                if payload != expected {
                    return Err(self.damaged("a checksum is wrong"));
                }
                self.inside = false;
                None
            }
            _ => return Err(self.damaged(format!("it has a record of unknown kind {kind}"))),
        };
        self.crc = crc32c::crc32c_append(self.crc, head);
        self.crc = crc32c::crc32c_append(self.crc, payload);
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::mvccpb::KeyValue;

    fn event(mod_revision: i64) -> Event {
        Event {
            kv: Some(KeyValue {
                key: "k".into(),
                mod_revision,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn file() -> Vec<u8> {
        let mut first = Block::new();
        first.time(Moment(7));
        first.event(&event(5));
        first.event(&event(5));
        let mut second = Block::new();
        second.lease(&Lease {
            id: 1,
            ttl: 60,
            remaining_ttl: 0,
        });
        second.event(&event(6));
        [first.finish(), second.finish()].concat()
    }

    fn read(bytes: Vec<u8>) -> Result<usize, Error> {
        let mut reader = Reader::new("f", Box::new(std::io::Cursor::new(bytes)));
        let mut records = 0;
        while reader.next()?.is_some() {
            records += 1;
        }
        Ok(records)
    }

    #[test]
    fn change_files_keep_their_byte_format() {
        let mut block = Block::new();
        block.time(Moment(1));
        block.event(&event(2));
        let bytes = block.finish();
        let expected = [
            &b"ferrite changes 1\n"[..],
            b"T\x08\0\0\0\x01\0\0\0\0\0\0\0",
            b"E\x07\0\0\0\x12\x05\x0a\x01k\x18\x02",
            b"Z\x0c\0\0\0\x02\0\0\0\0\0\0\0",
        ]
        .concat();
        assert_eq!(bytes[..expected.len()], expected);
        assert_eq!(bytes.len(), expected.len() + 4);
    }

    #[test]
    fn change_records_round_trip_and_damage_is_detected() {
        let whole = file();
        assert_eq!(read(whole.clone()).ok(), Some(5));
        for length in 1..whole.len() {
            let cut = read(whole[..length].to_vec());
            // A cut between two blocks is only detected by the length in the file name.
            assert!(cut.is_err() || matches!(cut, Ok(3)), "{length}");
        }
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 0x10;
            assert!(read(changed).is_err(), "byte {at}");
        }
    }
}
