//! Reads the objects that Kubernetes stores, and prints them as `kubectl get -o yaml` does.
//!
//! Nothing in an object is dropped. A field that the schema does not describe keeps its number, and bytes that are no field
//! are printed as they are. Different bytes can still give the same text, for example with fields in another order: compare
//! values, never their texts.

mod frame;
mod json;
mod node;
mod protobuf;
mod scalar;
mod schema;
mod secret;
mod wire;
mod yaml;

use node::{Key, Node};

/// An object of Kubernetes.
#[derive(Debug)]
pub struct Object(Node);

impl Object {
    /// Reads a value in protobuf or JSON, also in a compression frame. Returns `None` if it is no object of Kubernetes.
    pub fn read(value: &[u8]) -> Option<Self> {
        let value = &*frame::content(value)?;
        let object = Self(match value.strip_prefix(protobuf::MAGIC) {
            Some(envelope) => protobuf::object(envelope)?,
            None => json::parse(value)?,
        });
        let has = |name| !object.0.text_of(name).is_empty();
        (has("apiVersion") && has("kind")).then_some(object)
    }

    /// Returns the kind, the namespace and the name: `Pod default/web`.
    pub fn title(&self) -> String {
        let metadata = self.0.get("metadata").unwrap_or(&Node::Null);
        let (kind, name) = (self.0.text_of("kind"), metadata.text_of("name"));
        match metadata.text_of("namespace") {
            "" => format!("{kind} {name}"),
            namespace => format!("{kind} {namespace}/{name}"),
        }
    }

    /// Replaces the content of a Secret by its size. Returns whether the object is a Secret.
    pub fn mask_secret(&mut self) -> bool {
        secret::mask(&mut self.0)
    }

    /// Adds `metadata.resourceVersion`. The API server does not store it, but takes it from the revision of the key.
    pub fn set_revision(&mut self, revision: i64) {
        const NAME: &str = "resourceVersion";
        if let Some(metadata) = self.0.get_mut("metadata")
            && metadata.get(NAME).is_none()
            && let Node::Map(entries) = metadata
        {
            entries.push((Key::name(NAME), Node::Text(revision.to_string())));
        }
    }

    /// Returns the object as a YAML document. It has no control characters except line feeds.
    pub fn yaml(&self) -> String {
        yaml::document(&self.0)
    }
}

/// Returns any value as a YAML document that consists of one string.
pub fn bytes_as_yaml(value: &[u8]) -> String {
    yaml::document(&Node::string(value))
}

/// Returns a YAML document with only the size of a value that [`Object::read`] refuses, if it may be a Secret. `key` is
/// empty if it is not known.
pub fn masked_as_yaml(key: &[u8], value: &[u8]) -> Option<String> {
    secret::may_be_one(key, value).then(|| yaml::document(&secret::masked(value.len())))
}

#[cfg(test)]
mod tests;
