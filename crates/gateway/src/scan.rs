//! Splits a stream of bytes into JSON values like Go's `encoding/json`, with its error messages. It only checks the
//! syntax; `decode` interprets the values.
//!
//! With `serde_json`, clients would lose etcd's error messages (`invalid_json_gets_gos_error_messages`, `json_responses_match_etcds`).
//! It also cannot continue within a value, and would parse a request again for each piece that arrives.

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

/// Maximum nesting depth, the same as in Go.
const NESTING_MAX: usize = 10_000;

/// The position of the scanner within a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    BeginValue,
    BeginValueOrEmpty,
    BeginString,
    BeginStringOrEmpty,
    EndValue,
    InString,
    Escape,
    /// The number of hexadecimal digits that are still missing.
    EscapeDigits(u8),
    Negative,
    Zero,
    Digits,
    Dot,
    Fraction,
    Exponent,
    ExponentSign,
    ExponentDigits,
    /// Within a literal such as `true`: the literal and the number of bytes read.
    Word(&'static str, usize),
    Over,
}

/// An open array or object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Open {
    Key,
    Value,
    Array,
}

#[derive(Debug)]
struct Scanner {
    state: State,
    open: Vec<Open>,
}

/// How a byte affects the value.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Inside,
    /// The byte is the last one of the value.
    Last,
    /// The value ended before this byte.
    After,
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

impl Scanner {
    fn new() -> Self {
        Scanner {
            state: State::BeginValue,
            open: Vec::new(),
        }
    }

    fn step(&mut self, byte: u8) -> Result<Step, JsonError> {
        use State::*;
        let next = match (self.state, byte) {
            (BeginValue | BeginValueOrEmpty | BeginString | BeginStringOrEmpty, byte)
                if is_space(byte) =>
            {
                self.state
            }
            (BeginValueOrEmpty, b']') | (BeginStringOrEmpty, b'}') => return self.close(),
            (BeginValue | BeginValueOrEmpty, byte) => match byte {
                b'{' => {
                    self.nest(Open::Key)?;
                    BeginStringOrEmpty
                }
                b'[' => {
                    self.nest(Open::Array)?;
                    BeginValueOrEmpty
                }
                b'"' => InString,
                b'-' => Negative,
                b'0' => Zero,
                b'1'..=b'9' => Digits,
                b't' => Word("true", 1),
                b'f' => Word("false", 1),
                b'n' => Word("null", 1),
                _ => return Err(unexpected(byte, "looking for beginning of value")),
            },
            (BeginString | BeginStringOrEmpty, b'"') => InString,
            (BeginString | BeginStringOrEmpty, byte) => {
                return Err(unexpected(
                    byte,
                    "looking for beginning of object key string",
                ));
            }
            (InString, b'"') => return Ok(self.end_of_value()),
            (InString, b'\\') => Escape,
            (InString, ..0x20) => return Err(unexpected(byte, "in string literal")),
            (InString, _) => InString,
            (Escape, b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => InString,
            (Escape, b'u') => EscapeDigits(4),
            (Escape, byte) => return Err(unexpected(byte, "in string escape code")),
            (EscapeDigits(1), byte) if byte.is_ascii_hexdigit() => InString,
            (EscapeDigits(left), byte) if byte.is_ascii_hexdigit() => EscapeDigits(left - 1),
            (EscapeDigits(_), byte) => {
                return Err(unexpected(byte, "in \\u hexadecimal character escape"));
            }
            (Negative, b'0') => Zero,
            (Negative, b'1'..=b'9') | (Digits, b'0'..=b'9') => Digits,
            (Negative, byte) => return Err(unexpected(byte, "in numeric literal")),
            (Zero | Digits, b'.') => Dot,
            (Zero | Digits | Fraction, b'e' | b'E') => Exponent,
            (Dot | Fraction, b'0'..=b'9') => Fraction,
            (Dot, byte) => {
                return Err(unexpected(byte, "after decimal point in numeric literal"));
            }
            (Exponent, b'+' | b'-') => ExponentSign,
            (Exponent | ExponentSign | ExponentDigits, b'0'..=b'9') => ExponentDigits,
            (Exponent | ExponentSign, byte) => {
                return Err(unexpected(byte, "in exponent of numeric literal"));
            }
            (Word(word, seen), byte) => match word.as_bytes().get(seen) {
                Some(wanted) if *wanted == byte => {
                    if seen + 1 == word.len() {
                        return Ok(self.end_of_value());
                    }
                    Word(word, seen + 1)
                }
                Some(wanted) => {
                    let wanted = char::from(*wanted);
                    let context = format!("in literal {word} (expecting '{wanted}')");
                    return Err(unexpected(byte, &context));
                }
                None => return Ok(Step::After),
            },
            (Zero | Digits | Fraction | ExponentDigits, byte) => {
                return match self.end_of_value() {
                    Step::Last => Ok(Step::After),
                    _ => self.step(byte),
                };
            }
            (EndValue, byte) if is_space(byte) => EndValue,
            (EndValue, byte) => match (self.open.last_mut(), byte) {
                (Some(open @ Open::Key), b':') => {
                    *open = Open::Value;
                    BeginValue
                }
                (Some(Open::Key), byte) => return Err(unexpected(byte, "after object key")),
                (Some(open @ Open::Value), b',') => {
                    *open = Open::Key;
                    BeginString
                }
                (Some(Open::Value), b'}') | (Some(Open::Array), b']') => return self.close(),
                (Some(Open::Value), byte) => {
                    return Err(unexpected(byte, "after object key:value pair"));
                }
                (Some(Open::Array), b',') => BeginValue,
                (Some(Open::Array), byte) => return Err(unexpected(byte, "after array element")),
                (None, _) => return Ok(Step::After),
            },
            (Over, _) => return Ok(Step::After),
        };
        self.state = next;
        Ok(Step::Inside)
    }

    fn nest(&mut self, what: Open) -> Result<(), JsonError> {
        if self.open.len() >= NESTING_MAX {
            return Err(JsonError::Invalid("exceeded max depth".to_owned()));
        }
        self.open.push(what);
        Ok(())
    }

    fn close(&mut self) -> Result<Step, JsonError> {
        self.open.pop();
        Ok(self.end_of_value())
    }

    fn end_of_value(&mut self) -> Step {
        if self.open.is_empty() {
            self.state = State::Over;
            return Step::Last;
        }
        self.state = State::EndValue;
        Step::Inside
    }
}

fn unexpected(byte: u8, context: &str) -> JsonError {
    let shown = match byte {
        b'\'' => r"'\''".to_owned(),
        b'"' => "'\"'".to_owned(),
        _ => ferrite_go_text::quote(char::from(byte).to_string().as_bytes()).replace('"', "'"),
    };
    JsonError::Invalid(format!("invalid character {shown} {context}"))
}

/// Splits incoming data into JSON values.
#[derive(Debug)]
pub struct ValueDecoder {
    scanner: Scanner,
    /// Received bytes that are not part of a returned value.
    arrived: Vec<u8>,
    /// Number of bytes in the buffer that were already scanned.
    seen: usize,
    limit: usize,
}

impl ValueDecoder {
    /// Creates a decoder with a size limit for a value, including the space before it.
    pub fn new(limit: usize) -> Self {
        ValueDecoder {
            scanner: Scanner::new(),
            arrived: Vec::new(),
            seen: 0,
            limit,
        }
    }

    /// Adds received data. Take all complete values before adding more.
    pub fn push(&mut self, piece: &[u8]) {
        self.arrived.extend_from_slice(piece);
    }

    /// Returns the next complete value without surrounding space; `None` if more data is needed.
    ///
    /// # Errors
    /// The syntax is invalid, or the value is too large.
    pub fn next_value(&mut self) -> Result<Option<Vec<u8>>, JsonError> {
        while let Some(byte) = self.arrived.get(self.seen) {
            match self.scanner.step(*byte)? {
                Step::Inside => self.seen += 1,
                Step::Last => {
                    self.seen += 1;
                    return Ok(Some(self.cut()));
                }
                Step::After => return Ok(Some(self.cut())),
            }
        }
        if self.scanner.state == State::BeginValue && self.scanner.open.is_empty() {
            // Discard data that consists only of space.
            self.arrived.clear();
            self.seen = 0;
        }
        if self.arrived.len() > self.limit {
            return Err(JsonError::TooLarge(self.arrived.len()));
        }
        Ok(None)
    }

    /// Returns a value that only the end of the data completes, such as a number; `None` if nothing is left.
    ///
    /// # Errors
    /// The last value is incomplete.
    pub fn end(&mut self) -> Result<Option<Vec<u8>>, JsonError> {
        if let Some(value) = self.next_value()? {
            return Ok(Some(value));
        }
        if self.arrived.is_empty() {
            return Ok(None);
        }
        match self.scanner.step(b' ') {
            Ok(Step::After) => Ok(Some(self.cut())),
            _ => Err(JsonError::Invalid("unexpected EOF".to_owned())),
        }
    }

    fn cut(&mut self) -> Vec<u8> {
        let rest = self.arrived.split_off(self.seen);
        let mut value = std::mem::replace(&mut self.arrived, rest);
        let space = value.iter().take_while(|byte| is_space(**byte)).count();
        value.drain(..space);
        self.seen = 0;
        self.scanner = Scanner::new();
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits a text that arrives in chunks of this size; returns all values and the final error.
    fn values(text: &[u8], size: usize) -> (Vec<String>, Option<String>) {
        let mut values = ValueDecoder::new(1 << 20);
        let mut found = Vec::new();
        for piece in text.chunks(size) {
            values.push(piece);
            loop {
                match values.next_value() {
                    Ok(Some(value)) => found.push(String::from_utf8_lossy(&value).into_owned()),
                    Ok(None) => break,
                    Err(error) => return (found, Some(error.to_string())),
                }
            }
        }
        loop {
            match values.end() {
                Ok(Some(value)) => found.push(String::from_utf8_lossy(&value).into_owned()),
                Ok(None) => return (found, None),
                Err(error) => return (found, Some(error.to_string())),
            }
        }
    }

    #[test]
    fn json_values_are_split_at_any_chunk_boundary() {
        for (text, wanted) in [
            ("", &[][..]),
            (" \n\t", &[]),
            ("{}", &["{}"]),
            (
                " {\"a\": [1, -2.5e+7, \"\\u00e4\\\"\"]} \n",
                &["{\"a\": [1, -2.5e+7, \"\\u00e4\\\"\"]}"],
            ),
            ("{}{} [] \"x\" null", &["{}", "{}", "[]", "\"x\"", "null"]),
            ("1 23 0", &["1", "23", "0"]),
            ("truefalse", &["true", "false"]),
        ] {
            for size in 1..6 {
                let (found, ended) = values(text.as_bytes(), size);
                assert_eq!(
                    (found.as_slice(), ended),
                    (
                        &wanted.iter().map(|v| (*v).to_owned()).collect::<Vec<_>>()[..],
                        None
                    ),
                    "{text} by {size}"
                );
            }
        }
    }

    #[test]
    fn invalid_json_gets_gos_error_messages() {
        for (text, wanted) in [
            ("x", "invalid character 'x' looking for beginning of value"),
            ("{", "unexpected EOF"),
            ("\"abc", "unexpected EOF"),
            ("-", "unexpected EOF"),
            ("[-]", "invalid character ']' in numeric literal"),
            (
                "{a",
                "invalid character 'a' looking for beginning of object key string",
            ),
            ("{\"a\" 1", "invalid character '1' after object key"),
            (
                "{\"a\":1 2",
                "invalid character '2' after object key:value pair",
            ),
            (
                "{\"a\":1,}",
                "invalid character '}' looking for beginning of object key string",
            ),
            ("[1 2", "invalid character '2' after array element"),
            (
                "[1,]",
                "invalid character ']' looking for beginning of value",
            ),
            ("[\"a\nb\"]", "invalid character '\\n' in string literal"),
            ("[\"\\x\"]", "invalid character 'x' in string escape code"),
            (
                "[\"\\u12g\"]",
                "invalid character 'g' in \\u hexadecimal character escape",
            ),
            ("[01]", "invalid character '1' after array element"),
            (
                "[1.x]",
                "invalid character 'x' after decimal point in numeric literal",
            ),
            (
                "[1e]",
                "invalid character ']' in exponent of numeric literal",
            ),
            (
                "[trye]",
                "invalid character 'y' in literal true (expecting 'u')",
            ),
            (
                "[nul]",
                "invalid character ']' in literal null (expecting 'l')",
            ),
            (
                "'",
                "invalid character '\\'' looking for beginning of value",
            ),
            (
                "[\"\\\"\" \"\"",
                "invalid character '\"' after array element",
            ),
        ] {
            assert_eq!(
                values(text.as_bytes(), 3).1.as_deref(),
                Some(wanted),
                "{text}"
            );
        }
        let (_, ended) = values(b"\xff", 1);
        assert_eq!(
            ended.as_deref(),
            Some("invalid character 'ÿ' looking for beginning of value")
        );
        let deep = "[".repeat(NESTING_MAX + 1);
        assert_eq!(
            values(deep.as_bytes(), 1000).1.as_deref(),
            Some("exceeded max depth")
        );
    }

    #[test]
    fn the_size_limit_counts_values_but_not_whitespace() {
        let mut values = ValueDecoder::new(10);
        values.push(&[b' '; 100]);
        assert_eq!(values.next_value(), Ok(None));
        values.push(b"[1,2,3,4,5,6");
        assert_eq!(values.next_value(), Err(JsonError::TooLarge(12)));
    }
}
