//! The types of the message tables, which `ferrite-codegen` generates from the schema.

/// A message type.
#[derive(Debug)]
pub struct Message {
    /// Its fields by number, which is also their order in JSON.
    pub fields: &'static [Field],
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// The field number.
    pub number: u32,
    /// The name in etcd's schema, which is used for output.
    pub name: &'static str,
    /// The name in camel case, which is also accepted as input.
    pub camel: &'static str,
    /// The type of the field.
    pub kind: Kind,
    /// Whether the field is repeated.
    pub repeated: bool,
    /// The full name of the `oneof` that contains the field.
    pub oneof: Option<&'static str>,
}

/// The type of a field.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// A boolean.
    Bool,
    /// An unsigned 32-bit integer.
    Uint32,
    /// A signed 64-bit integer.
    Int64,
    /// An unsigned 64-bit integer.
    Uint64,
    /// Text.
    String,
    /// Bytes.
    Bytes,
    /// An enum value.
    Enum(&'static Enum),
    /// Another message.
    Message(&'static Message),
}

impl Kind {
    /// The type's name in protobuf.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Bool => "bool",
            Kind::Uint32 => "uint32",
            Kind::Int64 => "int64",
            Kind::Uint64 => "uint64",
            Kind::String => "string",
            Kind::Bytes => "bytes",
            Kind::Enum(_) => "enum",
            Kind::Message(_) => "message",
        }
    }
}

/// An enum type.
#[derive(Debug)]
pub struct Enum {
    /// Each name and its number.
    pub values: &'static [(&'static str, i32)],
}

/// A gRPC method.
#[derive(Debug)]
pub struct Method {
    /// The gRPC path.
    pub path: &'static str,
    /// The type of the request.
    pub input: &'static Message,
    /// The type of the response.
    pub output: &'static Message,
    /// Whether the client sends a stream of messages.
    pub client_streaming: bool,
    /// Whether the server sends a stream of messages.
    pub server_streaming: bool,
}

impl Message {
    /// Finds a field by its schema name or its camel case name.
    pub(crate) fn by_name(&self, name: &str) -> Option<&'static Field> {
        let camel = self.fields.iter().find(|field| field.camel == name);
        camel.or_else(|| self.fields.iter().find(|field| field.name == name))
    }

    /// Finds a field by its number.
    pub(crate) fn by_number(&self, number: u64) -> Option<&'static Field> {
        self.fields
            .iter()
            .find(|field| u64::from(field.number) == number)
    }
}

include!("gen/tables.rs");
