//! A minimal DER reader for the values of certificate extensions.

use x509_parser::asn1_rs::{Any, FromDer};

/// The input is not valid DER.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Malformed;

/// Identifier octet of a BOOLEAN.
pub(super) const BOOLEAN: u8 = 0x01;
/// Identifier octet of an INTEGER.
pub(super) const INTEGER: u8 = 0x02;
/// Identifier octet of a BIT STRING.
pub(super) const BIT_STRING: u8 = 0x03;
/// Identifier octet of an OCTET STRING.
pub(super) const OCTET_STRING: u8 = 0x04;
/// Identifier octet of an OBJECT IDENTIFIER.
pub(super) const OID: u8 = 0x06;
/// Identifier octet of a SEQUENCE.
pub(super) const SEQUENCE: u8 = 0x30;

/// Returns the identifier octet of a context-specific primitive element.
pub(super) const fn context(number: u8) -> u8 {
    0x80 | number
}

/// Returns the identifier octet of a context-specific constructed element.
pub(super) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

/// Reads elements from the remaining input.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads the next element; returns its identifier octet and content.
    pub(super) fn any(&mut self) -> Result<(u8, &'a [u8]), Malformed> {
        let identifier = *self.0.first().ok_or(Malformed)?;
        let (rest, element) = Any::from_der(self.0).map_err(|_| Malformed)?;
        self.0 = rest;
        Ok((identifier, element.data))
    }

    /// Reads the next element if it has this identifier.
    pub(super) fn optional(&mut self, identifier: u8) -> Result<Option<&'a [u8]>, Malformed> {
        if self.0.first() == Some(&identifier) {
            Ok(Some(self.any()?.1))
        } else {
            Ok(None)
        }
    }

    /// Reads the next element, which must have this identifier.
    pub(super) fn read(&mut self, identifier: u8) -> Result<&'a [u8], Malformed> {
        self.optional(identifier)?.ok_or(Malformed)
    }

    /// Reads a sequence and returns a reader for its elements.
    pub(super) fn sequence(&mut self) -> Result<Reader<'a>, Malformed> {
        self.read(SEQUENCE).map(Reader)
    }
}

/// Decodes a non-negative INTEGER. A value too large for `u64` becomes `u64::MAX`.
pub(super) fn unsigned(content: &[u8]) -> Result<u64, Malformed> {
    match content {
        [] => Err(Malformed),
        [first, ..] if first & 0x80 != 0 => Err(Malformed),
        bytes => Ok(bytes.iter().fold(0_u64, |number, byte| {
            if number > u64::MAX >> 8 {
                u64::MAX
            } else {
                number << 8 | u64::from(*byte)
            }
        })),
    }
}

/// Decodes a BOOLEAN.
pub(super) fn boolean(content: &[u8]) -> Result<bool, Malformed> {
    match content {
        [0] => Ok(false),
        [0xff] => Ok(true),
        _ => Err(Malformed),
    }
}
