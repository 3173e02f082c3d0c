//! Finds the end of each JSON object in a stream of bytes. `decode` checks the syntax.
//!
//! `serde_json` cannot continue within a value, and would parse a request again for each piece that arrives.

use bytes::{Buf as _, Bytes, BytesMut};

/// Why JSON cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// The syntax or a value is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The value exceeds the size limit.
    #[error("a value of more than {0} bytes")]
    TooLarge(usize),
}

/// Maximum nesting depth, in unknown fields too; the same as in Go.
const NESTING_MAX: usize = 10_000;

/// Splits incoming data into JSON objects.
#[derive(Debug, Default)]
pub struct ValueDecoder {
    /// Received bytes that are not part of a returned value.
    arrived: BytesMut,
    /// Offset of the next byte to scan. After a backslash it can lie beyond the received bytes.
    seen: usize,
    /// Number of open objects and arrays.
    depth: usize,
    is_in_string: bool,
    limit: usize,
}

impl ValueDecoder {
    /// Creates a decoder with a size limit for a value.
    pub fn new(limit: usize) -> Self {
        ValueDecoder {
            limit,
            ..ValueDecoder::default()
        }
    }

    /// Adds received data. Take all complete values before adding more.
    pub fn push(&mut self, piece: &[u8]) {
        self.arrived.extend_from_slice(piece);
    }

    /// Returns the next complete value without surrounding space; `None` if more data is needed.
    ///
    /// # Errors
    /// The value is no object, too deeply nested or too large.
    pub fn next_value(&mut self) -> Result<Option<Bytes>, JsonError> {
        if self.depth == 0 {
            let space = self.arrived.len() - self.arrived.trim_ascii_start().len();
            self.arrived.advance(space);
            match self.arrived.first() {
                Some(b'{') => {}
                Some(_) => return Err(JsonError::Invalid("expected a JSON object".to_owned())),
                // An idle stream keeps no buffer.
                None => self.arrived = BytesMut::new(),
            }
        }
        while let Some(byte) = self.next_byte() {
            match (self.is_in_string, byte) {
                (_, b'"') => self.is_in_string = !self.is_in_string,
                (true, b'\\') => self.seen += 1,
                // No string has a line break, so the client need not wait for its error.
                (true, b'\n') => self.depth = 0,
                (false, b'{' | b'[') if self.depth == NESTING_MAX => {
                    return Err(JsonError::Invalid("exceeded max depth".to_owned()));
                }
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                return Ok(Some(self.cut(self.seen)));
            }
        }
        if self.arrived.len() > self.limit {
            return Err(JsonError::TooLarge(self.arrived.len()));
        }
        Ok(None)
    }

    /// Like [`Self::next_value`], at the end of the data. An incomplete value is returned too, so that its parser
    /// names the error.
    ///
    /// # Errors
    /// The same as those of [`Self::next_value`].
    pub fn end(&mut self) -> Result<Option<Bytes>, JsonError> {
        let value = self.next_value()?;
        Ok(value.or_else(|| (self.depth > 0).then(|| self.cut(self.arrived.len()))))
    }

    /// Consumes the next byte. Skips the plain text of a string, which is most of a large request.
    fn next_byte(&mut self) -> Option<u8> {
        let rest = self.arrived.get(self.seen..)?;
        if self.is_in_string {
            self.seen += memchr::memchr3(b'"', b'\\', b'\n', rest).unwrap_or(rest.len());
        }
        let byte = *self.arrived.get(self.seen)?;
        self.seen += 1;
        Some(byte)
    }

    fn cut(&mut self, length: usize) -> Bytes {
        (self.seen, self.depth, self.is_in_string) = (0, 0, false);
        self.arrived.split_to(length).freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits a text that arrives in chunks of this size.
    fn values(text: &str, size: usize) -> Result<Vec<Bytes>, JsonError> {
        let (mut values, mut found) = (ValueDecoder::new(1 << 20), Vec::new());
        for piece in text.as_bytes().chunks(size) {
            values.push(piece);
            while let Some(value) = values.next_value()? {
                found.push(value);
            }
        }
        found.extend(values.end()?);
        Ok(found)
    }

    #[test]
    fn json_values_are_split_at_any_chunk_boundary() {
        for wanted in [
            &[][..],
            &["{}", "{}"],
            &[r#"{"a": [1, {"}": "\"}]"}], "b": "\\"}"#, r#"{"":""}"#],
            &["{\"a\n", "{}"],
            &["{}", r#"{"cut off\"#],
        ] {
            for (space, size) in [("", 1), (" \r\n\t", 1), ("", 2), ("\n", 3), ("\n", 100)] {
                let text = format!("{space}{}", wanted.join(space));
                assert_eq!(values(&text, size).expect(&text), wanted, "by {size}");
            }
        }
    }

    #[test]
    fn a_value_must_be_an_object_of_limited_depth() {
        let invalid = |text: &str| Err(JsonError::Invalid(text.to_owned()));
        for text in ["x", "[]", "null", "\"a\"", "{}}"] {
            assert_eq!(values(text, 1), invalid("expected a JSON object"), "{text}");
        }
        let nested = |depth: usize| format!("{{\"a\":{}", "[".repeat(depth - 1));
        assert!(values(&nested(NESTING_MAX), 1000).is_ok());
        let deep = values(&nested(NESTING_MAX + 1), 1000);
        assert_eq!(deep, invalid("exceeded max depth"));
    }

    #[test]
    fn the_size_limit_counts_values_but_not_whitespace() {
        let mut values = ValueDecoder::new(10);
        values.push(&[b' '; 100]);
        assert_eq!(values.next_value(), Ok(None));
        values.push(b"{\"a\":[1,2,3,");
        assert_eq!(values.next_value(), Err(JsonError::TooLarge(12)));
    }
}
