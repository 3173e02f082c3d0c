//! Fills holes by the index file. It knows each revision but for its value, and any bytes with the right checksum are that value.

use std::collections::BTreeMap;

use bytes::Bytes;
use ferrite_bolt::salvage::{DamagedFile, Place};
use ferrite_datadir::index_file::{LiveRevisions, Section};
use ferrite_mvcc::schema::{Bucket, BucketKey, Revision};
use ferrite_mvcc::{Summary, Version};
use ferrite_proto::etcdserverpb::compare::TargetUnion;
use ferrite_proto::mvccpb::KeyValue;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::draft::Draft;
use super::error::SalvageError;
use super::log::{Log, Parts, bounds};

/// The file is searched in parts of this many bytes.
const WINDOW_BYTES: usize = 8 << 20;
/// Largest pair in which a flipped bit is corrected. At this size, other damage looks like a flip in one of 32,768 cases.
const CORRECTED_BYTES_MAX: usize = 16 << 10;
/// The first byte of a stored pair: the tag of its key.
const KEY_TAG: u8 = 0x0a;
/// Two revisions with one key and one value differ by at most this many bytes before the value.
const NUMBERS_BYTES_MAX: usize = 33;

/// A revision in a hole.
struct Missing {
    version: Version,
    /// The pair without its value.
    pair: KeyValue,
}

impl Missing {
    fn of(Summary { key, version }: Summary<'_>) -> Self {
        // A deletion stores only its key. The mark of a raised revision stores nothing.
        let mod_revision = if version.tombstone || key.is_empty() {
            0
        } else {
            version.main
        };
        let pair = KeyValue {
            key: Bytes::copy_from_slice(key),
            create_revision: version.created,
            mod_revision,
            version: version.version,
            value: Bytes::new(),
            lease: version.lease,
        };
        Missing { version, pair }
    }

    /// Stores these bytes if they are the revision.
    fn accept(&self, stored: &[u8], draft: &Draft) -> bool {
        let is_same = stored.len() == self.version.length as usize
            && crc32c::crc32c(stored) == self.version.checksum;
        if is_same {
            draft
                .backend
                .put(Bucket::Key, &place_of(&self.version).encode(), stored);
        }
        is_same
    }

    /// The same, also if one bit of the value is flipped. A running member may have copied it to a page with another checksum.
    fn accept_corrected(&self, stored: &[u8], draft: &Draft) -> bool {
        let corrected = || {
            let head = KeyValue {
                lease: 0,
                ..self.pair.clone()
            }
            .encode_to_vec();
            let mut bytes = (stored.len() <= CORRECTED_BYTES_MAX && stored.starts_with(&head))
                .then(|| stored.to_vec())?;
            ferrite_bolt::correct_flip(&mut bytes, crc32c::crc32c(stored) ^ self.version.checksum)
                .then_some(bytes)
        };
        self.accept(stored, draft) || corrected().is_some_and(|bytes| self.accept(&bytes, draft))
    }

    fn accept_value(&self, value: &Bytes, draft: &Draft) -> bool {
        let pair = KeyValue {
            value: value.clone(),
            ..self.pair.clone()
        };
        pair.encoded_len() == self.version.length as usize
            && self.accept(&pair.encode_to_vec(), draft)
    }
}

fn place_of(version: &Version) -> BucketKey {
    BucketKey {
        revision: Revision::new(version.main, version.sub.into()),
        tombstone: version.tombstone,
    }
}

/// Stores the revisions in the holes, which ascend. Only the last one of a key needs its value: the compaction removes the others.
pub fn fill(
    holes: &[Place],
    index: Section,
    file: &DamagedFile,
    log: Option<&Log>,
    draft: &Draft,
) -> Result<(), SalvageError> {
    let (mut missing, mut revisions) = (BTreeMap::new(), LiveRevisions::new(index));
    let mut visit = |summary: Summary<'_>| {
        let at = place_of(&summary.version).encode();
        let begun = &holes[..holes.partition_point(|hole| *hole.from <= *at)];
        if !begun.last().is_some_and(|hole| hole.contains(&at)) {
            missing.remove(summary.key);
            return Ok(());
        }
        let revision = Missing::of(summary);
        // This completes a deletion or an empty value. For any other put it keeps the history of the key in order.
        let stored = revision.pair.encode_to_vec();
        draft
            .put(Bucket::Key, &at, &stored)
            .map_err(std::io::Error::other)?;
        match summary.version.tombstone || revision.accept(&stored, draft) {
            true => missing.remove(summary.key),
            false => missing.insert(revision.pair.key.clone(), revision),
        };
        Ok(())
    };
    while revisions
        .step(&mut visit)
        .map_err(SalvageError::Index)?
        .is_some()
    {}
    search_file(&mut missing, file, draft)?;
    if let Some(log) = log {
        search_log(&mut missing, log, draft)?;
        search_segments(&mut missing, log, draft)?;
    }
    missing
        .into_values()
        .try_for_each(|lost| draft.put_placeholder(place_of(&lost.version).revision, lost.pair))
}

/// Takes a length and that many bytes from the front.
fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = decode_varint(rest).ok()?;
    rest.split_off(..usize::try_from(length).ok()?)
}

/// Returns the value of a stored pair from the bytes after its key. Up to three numbers precede it.
fn value_after_key(mut rest: &[u8]) -> Option<&[u8]> {
    for _ in 0..=3 {
        match decode_key(&mut rest).ok()? {
            (_, WireType::Varint) => decode_varint(&mut rest).ok()?,
            _ => return take_bytes(&mut rest),
        };
    }
    None
}

/// Searches every byte: the rest of a damaged leaf, the leaves below a damaged branch, earlier copies in free pages, and other
/// revisions with the same value.
fn search_file(
    missing: &mut BTreeMap<Bytes, Missing>,
    file: &DamagedFile,
    draft: &Draft,
) -> Result<(), SalvageError> {
    let overlap = missing
        .values()
        .map(|wanted| wanted.version.length as usize + NUMBERS_BYTES_MAX)
        .max()
        .unwrap_or(0);
    for offset in (0..file.size()).step_by(WINDOW_BYTES) {
        if missing.is_empty() {
            break;
        }
        let length = (file.size() - offset).min(WINDOW_BYTES as u64) as usize;
        let window = Bytes::from(file.read(offset, length + overlap)?);
        search_bytes(missing, &window, length, draft);
        draft.commit_if_due()?;
    }
    Ok(())
}

/// Searches the entries that are too old for a replay too. A put begins with its key and its value, as a stored pair does.
fn search_segments(
    missing: &mut BTreeMap<Bytes, Missing>,
    log: &Log,
    draft: &Draft,
) -> Result<(), SalvageError> {
    for path in log.segments() {
        // A segment that cannot be read only yields no value.
        if !missing.is_empty()
            && let Ok(bytes) = std::fs::read(path).map(Bytes::from)
        {
            search_bytes(missing, &bytes, bytes.len(), draft);
            draft.commit_if_due()?;
        }
    }
    Ok(())
}

/// Accepts the missing pairs that begin in the first `length` bytes.
fn search_bytes(
    missing: &mut BTreeMap<Bytes, Missing>,
    bytes: &Bytes,
    length: usize,
    draft: &Draft,
) {
    for start in memchr::memchr_iter(KEY_TAG, &bytes[..length]) {
        let mut rest = &bytes[start + 1..];
        if let Some(key) = take_bytes(&mut rest)
            && let Some(wanted) = missing.get(key)
            && (value_after_key(rest)
                .is_some_and(|value| wanted.accept_value(&bytes.slice_ref(value), draft))
                || bytes[start..]
                    .get(..wanted.version.length as usize)
                    .is_some_and(|stored| wanted.accept_corrected(stored, draft)))
        {
            missing.remove(key);
        }
    }
}

/// Tries each value that the log puts or compares. So a value that stays lost differs from all that the log compares it with.
fn search_log(
    missing: &mut BTreeMap<Bytes, Missing>,
    log: &Log,
    draft: &Draft,
) -> Result<(), SalvageError> {
    for parts in log.entries.iter().map(Parts::of) {
        let put = parts
            .puts
            .iter()
            .map(|put| (bounds(&put.key, &[]), &put.value));
        let compared = parts
            .compares
            .iter()
            .filter_map(|compare| match &compare.target_union {
                Some(TargetUnion::Value(value)) => {
                    Some((bounds(&compare.key, &compare.range_end), value))
                }
                _ => None,
            });
        for (keys, value) in put.chain(compared) {
            let found = missing
                .range::<[u8], _>(keys)
                .filter(|(_, wanted)| wanted.accept_value(value, draft));
            for key in found.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                missing.remove(&key);
            }
        }
        draft.commit_if_due()?;
    }
    Ok(())
}
