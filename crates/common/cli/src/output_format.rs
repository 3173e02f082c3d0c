//! The values of `--write-out`, and the lines of the simple format.

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputFormat {
    /// Short text for people and simple scripts.
    Simple,
    /// `"Name" : value` lines.
    Fields,
    /// One JSON document.
    Json,
    /// The serialized protobuf response.
    Protobuf,
    /// A table.
    Table,
}

impl OutputFormat {
    /// Parses the name of a format.
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "simple" => Self::Simple,
            "fields" => Self::Fields,
            "json" => Self::Json,
            "protobuf" => Self::Protobuf,
            "table" => Self::Table,
            _ => return None,
        })
    }

    /// The name in the flag.
    pub fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Protobuf => "protobuf",
            Self::Table => "table",
        }
    }
}

/// Appends a key or a value as a line of the simple format. `hex` is the flag `--hex`.
pub fn push_line(out: &mut Vec<u8>, bytes: &[u8], hex: bool) {
    if hex {
        for byte in bytes {
            out.extend_from_slice(format!("\\x{byte:02x}").as_bytes());
        }
    } else {
        out.extend_from_slice(bytes);
    }
    out.push(b'\n');
}
