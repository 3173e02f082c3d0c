//! Masks the content of Secrets.

use crate::node::{Key, Node};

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
    // The parentheses are not valid in base64, so the API server refuses a masked Secret that is applied by mistake.
    *node = Node::Text(format!("(masked, length {size})"));
}
