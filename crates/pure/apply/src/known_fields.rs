//! Drops the fields of an entry that etcd ignores, and replaces what is not UTF-8 in its strings.
//!
//! etcd keeps the fields of a request that it does not know, and proposes them with the request. For etcd 3.7, a field with the
//! wrong wire type is such a field. prost refuses it, and also unknown groups that are nested deeply.

use prost::encoding::encode_varint;

/// The fields of a message by their numbers.
struct Fields(&'static [(u64, Kind)]);

/// How a field is encoded.
enum Kind {
    Varint,
    Bytes,
    Text,
    Message(&'static Fields),
}

include!("gen/wire_types.rs");

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;
const FIXED_32: u64 = 5;

/// Returns the request of an entry with only the fields of the schema. Returns `None` if the data are no protobuf message, or
/// nest more than `depth` messages.
pub(crate) fn known_fields(data: &[u8], depth: usize) -> Option<Vec<u8>> {
    keep_known(
        data,
        &ETCDSERVERPB_INTERNAL_RAFT_REQUEST,
        depth,
        &mut |_, _| (),
    )
}

/// Returns the unchanged bytes of the string with this field number, in the entry of a request about users or roles.
pub(crate) fn original_string(data: &[u8], number: u64) -> &[u8] {
    // The entry, its request, and the request's permission or options.
    const DEPTH: usize = 3;
    let mut found: &[u8] = &[];
    keep_known(
        data,
        &ETCDSERVERPB_INTERNAL_RAFT_REQUEST,
        DEPTH,
        &mut |of, bytes| {
            if of == number {
                found = bytes;
            }
        },
    );
    found
}

fn keep_known<'a>(
    mut data: &'a [u8],
    fields: &Fields,
    depth: usize,
    note_string: &mut impl FnMut(u64, &'a [u8]),
) -> Option<Vec<u8>> {
    let below = depth.checked_sub(1)?;
    let mut kept = Vec::new();
    // No message of the schema has a group, so all fields inside one are unknown.
    let mut open_groups = 0_usize;
    while !data.is_empty() {
        let start = data;
        let key = take_varint(&mut data)?;
        let (number, wire_type) = (key >> 3, key & 7);
        let length = match wire_type {
            VARINT => take_varint(&mut data).map(|_| 0)?,
            FIXED_64 => 8,
            LENGTH_DELIMITED => usize::try_from(take_varint(&mut data)?).ok()?,
            START_GROUP => {
                open_groups += 1;
                0
            }
            END_GROUP => {
                open_groups = open_groups.checked_sub(1)?;
                0
            }
            FIXED_32 => 4,
            _ => return None,
        };
        let content = data.split_off(..length)?;
        let known = (fields.0.iter()).find(|(it, _)| *it == number && open_groups == 0);
        match (known, wire_type) {
            (Some((_, Kind::Varint)), VARINT) | (Some((_, Kind::Bytes)), LENGTH_DELIMITED) => {
                kept.extend_from_slice(&start[..start.len() - data.len()]);
            }
            (Some((_, Kind::Message(inner))), LENGTH_DELIMITED) => {
                put_field(
                    key,
                    &keep_known(content, inner, below, note_string)?,
                    &mut kept,
                );
            }
            (Some((_, Kind::Text)), LENGTH_DELIMITED) => {
                note_string(number, content);
                put_field(key, String::from_utf8_lossy(content).as_bytes(), &mut kept);
            }
            _ => {}
        }
    }
    (open_groups == 0).then_some(kept)
}

fn put_field(key: u64, content: &[u8], out: &mut Vec<u8>) {
    encode_varint(key, out);
    encode_varint(content.len() as u64, out);
    out.extend_from_slice(content);
}

/// Reads a varint of up to ten bytes. Like etcd up to 3.6, and unlike prost, it ignores the bits beyond the 64th.
fn take_varint(data: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *data.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
