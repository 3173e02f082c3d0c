//! Masks the content of Secrets.

use crate::node::{Key, Node};
use crate::{frame, protobuf};

/// The first bytes of a value that is encrypted at rest.
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The first bytes of an object in CBOR.
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// The fields of a Secret that are not masked. Unknown and damaged fields are, because they may hold its data.
const PUBLIC: [&str; 5] = ["apiVersion", "kind", "metadata", "type", "immutable"];

/// Masks an object if it is a Secret, and returns whether it is one.
pub fn mask(object: &mut Node) -> bool {
    if (object.text_of("apiVersion"), object.text_of("kind")) != ("v1", "Secret") {
        return false;
    }
    for (_, node) in entries(object).filter(|(key, _)| !PUBLIC.iter().any(|name| key.is(name))) {
        mask_all(node);
    }
    if let Some(metadata) = object.get_mut("metadata") {
        for (key, node) in entries(metadata) {
            if key.is("annotations") {
                entries(node).for_each(|(_, annotation)| mask_copy(annotation));
            } else if key.is("(damaged)") {
                mask_all(node);
            }
        }
    }
    true
}

/// Whether a value that cannot be read may show the content of a Secret.
pub fn may_be_one(key: &[u8], value: &[u8]) -> bool {
    let Some(value) = frame::content(value) else {
        return true;
    };
    if value.starts_with(ENCRYPTED) {
        return false;
    }
    let has = |part: &[u8]| value.windows(part.len()).any(|window| window == part);
    let is_map = value.trim_ascii_start().starts_with(b"{") || value.starts_with(CBOR);
    // The API server stores them as `/registry/secrets/NAMESPACE/NAME`, or under another prefix.
    let segments = || key.split(|byte| *byte == b'/');
    [segments().nth(2), segments().nth_back(2)].contains(&Some(b"secrets"))
        || value.starts_with(protobuf::MAGIC)
        || has(b"\x12\x06Secret")
        || (is_map && has(b"apiVersion") && has(b"Secret"))
}

fn entries(node: &mut Node) -> std::slice::IterMut<'_, (Key, Node)> {
    match node {
        Node::Map(entries) => entries.iter_mut(),
        _ => Default::default(),
    }
}

/// `kubectl apply` and similar tools keep a copy of the whole Secret in an annotation, as JSON.
fn mask_copy(annotation: &mut Node) {
    if matches!(annotation, Node::Text(text) if text.contains("\"data\"") || text.contains("\"stringData\""))
    {
        mask_all(annotation);
    }
}

fn mask_all(node: &mut Node) {
    let size = match node {
        Node::Null => return,
        Node::List(items) => return items.iter_mut().for_each(mask_all),
        Node::Map(entries) => return entries.iter_mut().for_each(|(_, node)| mask_all(node)),
        Node::Bool(_) => 1,
        Node::Number(text) | Node::Text(text) => text.len(),
        Node::Bytes(bytes) | Node::Binary(bytes) => bytes.len(),
    };
    *node = masked(size);
}

/// Returns what is printed instead of this number of bytes.
pub fn masked(size: usize) -> Node {
    // The parentheses are not valid in base64, so the API server refuses a masked Secret that is applied by mistake.
    Node::Text(format!("(masked, length {size})"))
}
