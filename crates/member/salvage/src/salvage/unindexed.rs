//! Fills holes without the index file. Nothing proves a pair then, so each one that is found is reported as doubtful.

use ferrite_bolt::salvage::{DamagedFile, Leaf, Place, SECTOR_BYTES, TreeWalk};
use ferrite_mvcc::schema::{Bucket, BucketKey, REVISION_LEN, TOMBSTONE_LEN};
use ferrite_proto::mvccpb::KeyValue;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::draft::Draft;
use super::error::SalvageError;
use super::report::Report;

/// The numbers of two fields of a stored pair. The fields before the value name its key and its revisions.
const VERSION_FIELD: u32 = 4;
const LAST_FIELD: u32 = 6;

/// Decodes a pair that agrees with its revision.
fn decode(at: BucketKey, stored: &[u8]) -> Option<KeyValue> {
    let pair = KeyValue::decode(stored).ok()?;
    let is_put = pair.mod_revision == at.revision.main && pair.version > 0;
    (!pair.key.is_empty() && (at.tombstone || is_put) && u32::try_from(at.revision.sub).is_ok())
        .then_some(pair)
}

/// Whether a leaf holds nothing but revisions. An empty pair is the mark of a raised revision.
pub fn is_readable(leaf: &Leaf) -> bool {
    leaf.pairs().all(|(key, value)| {
        BucketKey::decode(key).is_ok_and(|at| value.is_empty() || decode(at, value).is_some())
    })
}

/// The revisions whose value has as many zeros in a row as a lost sector leaves.
pub fn with_blank_sector(leaf: &Leaf) -> impl Iterator<Item = i64> {
    let blank = leaf.pairs().filter(|(_, value)| {
        value
            .split(|byte| *byte != 0)
            .any(|zeros| zeros.len() >= SECTOR_BYTES)
    });
    blank.filter_map(|(key, _)| main_of(key))
}

fn main_of(key: &[u8]) -> Option<i64> {
    BucketKey::decode(key).ok().map(|at| at.revision.main)
}

/// Reports the revisions of a hole. Before `compacted` a key has one revision, so a hole there uncovers no older one.
pub fn report_gap(hole: &Place, compacted: i64, report: &mut Report) {
    let (first, last) = (
        main_of(&hole.from).unwrap_or(1),
        hole.to.as_deref().and_then(main_of),
    );
    report.note(format!(
        "page {}: changes from revision {first} to {} may be missing, and their keys cannot be named without the index file",
        hole.page,
        last.map_or("the last one".to_owned(), |last| last.to_string()),
    ));
    let last = last.unwrap_or(i64::MAX);
    report.gaps_until = report
        .gaps_until
        .max(Some(if last <= compacted { 0 } else { last }));
}

/// Returns the fields of a stored pair at the start of `bytes`, up to the field `last`.
fn fields(bytes: &[u8], last: u32) -> &[u8] {
    let (mut rest, mut previous, mut length) = (bytes, 0, 0);
    while let Ok((field, wire)) = decode_key(&mut rest)
        && (previous + 1..=last).contains(&field)
        && skip_field(wire, field, &mut rest, DecodeContext::default()).is_ok()
    {
        (previous, length) = (field, bytes.len() - rest.len());
    }
    &bytes[..length]
}

/// Finds the pairs in the bytes of a damaged leaf without its table: each follows its revision, and repeats it.
pub fn carve(
    hole: &Place,
    bytes: &[u8],
    draft: &Draft,
    report: &mut Report,
) -> Result<(), SalvageError> {
    let is_blank: Vec<bool> = bytes
        .chunks(SECTOR_BYTES)
        .map(|sector| sector.iter().all(|byte| *byte == 0))
        .collect();
    let mut previous = None;
    for offset in 0..bytes.len() {
        let revision = |length| {
            BucketKey::decode(
                bytes
                    .get(offset..offset + length)
                    .filter(|key| hole.contains(key))?,
            )
            .ok()
        };
        let Some(at) = revision(TOMBSTONE_LEN)
            .or_else(|| revision(REVISION_LEN))
            .filter(|at| Some(at.revision) > previous)
        else {
            continue;
        };
        let start = offset + at.encode().len();
        let Some(head) = decode(at, fields(&bytes[start..], VERSION_FIELD)) else {
            continue;
        };
        let stored = fields(&bytes[start..], LAST_FIELD);
        let end = start + stored.len();
        // A zero follows each pair: the start of the next revision, or padding. In a blank sector it may have replaced a field.
        let is_whole = bytes.get(end).is_none_or(|next| *next == 0)
            && !(offset / SECTOR_BYTES..=end / SECTOR_BYTES)
                .any(|sector| is_blank.get(sector) == Some(&true));
        if is_whole && decode(at, stored).is_some() {
            draft.put(Bucket::Key, &at.encode(), stored)?;
            report.unverified.insert(at.revision.main);
        } else if at.tombstone {
            continue;
        } else {
            draft.put_placeholder(at.revision, head)?;
        }
        previous = Some(at.revision);
    }
    Ok(())
}

/// Searches the file for the leaves below damaged branches. A leaf that a compaction has freed looks the same.
pub fn adopt_orphans(
    branches: &[Place],
    file: &DamagedFile,
    walk: &mut TreeWalk<'_>,
    draft: &Draft,
    report: &mut Report,
) -> Result<(), SalvageError> {
    for page in 0..file.pages() {
        let leaf = walk.orphan(page)?.filter(is_readable);
        for (key, value) in leaf.iter().flat_map(Leaf::pairs) {
            if branches.iter().any(|branch| branch.contains(key)) {
                draft.put(Bucket::Key, key, value)?;
                report.unverified.extend(main_of(key));
            }
        }
    }
    Ok(())
}
