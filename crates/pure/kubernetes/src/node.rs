//! The content of an object, independent of its encoding.

/// A value.
#[derive(Debug, Clone, PartialEq)]
pub enum Node {
    Null,
    Bool(bool),
    /// A number in decimal digits.
    Number(String),
    Text(String),
    /// A field of the type `bytes`, which Kubernetes prints as a string in base64.
    Bytes(Vec<u8>),
    /// Bytes that should be text or a message, and are not.
    Binary(Vec<u8>),
    List(Vec<Node>),
    /// Entries in the order of the encoding. A key may occur more than once.
    Map(Vec<(Key, Node)>),
}

/// The key of an entry.
#[derive(Debug, Clone, PartialEq)]
pub enum Key {
    Name(String),
    /// The number of a field that does not fit the schema.
    Number(u32),
}

impl Key {
    pub fn name(name: &str) -> Self {
        Self::Name(name.to_owned())
    }

    pub fn is(&self, name: &str) -> bool {
        matches!(self, Self::Name(own) if own == name)
    }
}

impl Node {
    pub fn number(value: impl ToString) -> Self {
        Self::Number(value.to_string())
    }

    /// Returns text if the bytes are UTF-8.
    pub fn string(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Binary(bytes.to_vec()),
        }
    }

    /// Whether this is the zero value of a Go type.
    pub fn is_zero(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Number(digits) => digits == "0",
            Self::Text(text) => text.is_empty(),
            Self::Bytes(bytes) | Self::Binary(bytes) => bytes.is_empty(),
            Self::List(items) => items.is_empty(),
            Self::Map(entries) => entries.is_empty(),
        }
    }

    pub fn get(&self, name: &str) -> Option<&Self> {
        let Self::Map(entries) = self else {
            return None;
        };
        Some(&entries.iter().rfind(|(key, _)| key.is(name))?.1)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Self> {
        let Self::Map(entries) = self else {
            return None;
        };
        Some(&mut entries.iter_mut().rfind(|(key, _)| key.is(name))?.1)
    }

    /// Returns the text of an entry. It is empty if there is no such text.
    pub fn text_of(&self, name: &str) -> &str {
        match self.get(name) {
            Some(Self::Text(text)) => text,
            _ => "",
        }
    }
}
