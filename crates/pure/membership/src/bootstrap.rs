//! The initial log entries of a new cluster: each adds one voter, in the order of their IDs.

use bytes::Bytes;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use ferrite_proto::{LogIndex, Term};
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::member::Member;

/// Term of the initial entries.
pub const BOOTSTRAP_TERM: Term = Term(1);

/// The entries 1 to n that every bootstrap member puts into its log as committed. The bytes are those of etcd up to
/// 3.6, which writes zero values for the request ID and the type. etcd 3.7 omits a zero ID, but reads both forms.
pub fn conf_change_for_bootstrap<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<Entry> {
    let mut members: Vec<&Member> = members.into_iter().collect();
    members.sort_unstable_by_key(|member| member.id);
    let entry = |(index, member): (LogIndex, &Member)| {
        let change = ConfChange {
            id: 0,
            change_type: ConfChangeType::ConfChangeAddNode as i32,
            node_id: member.id,
            context: member.to_json().into(),
        };
        Entry {
            entry_type: EntryType::EntryConfChange as i32,
            term: BOOTSTRAP_TERM,
            index,
            data: encode_explicit(&change),
        }
    };
    (1..).map(LogIndex).zip(members).map(entry).collect()
}

/// Encodes a conf change with every field, including zeros, as etcd up to 3.6 does.
pub fn encode_explicit(change: &ConfChange) -> Bytes {
    let mut out = Vec::with_capacity(32 + change.context.len());
    let type_bits = i64::from(change.change_type) as u64;
    for (tag, value) in [(1, change.id), (2, type_bits), (3, change.node_id.0)] {
        encode_key(tag, WireType::Varint, &mut out);
        encode_varint(value, &mut out);
    }
    if !change.context.is_empty() {
        encode_key(4, WireType::LengthDelimited, &mut out);
        encode_varint(change.context.len() as u64, &mut out);
        out.extend_from_slice(&change.context);
    }
    out.into()
}
