//! Reads the lines of `txn` and `watch -i` from standard input, and divides a line into words.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::{decode_text, unquote};

const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();

/// Standard input as lines.
pub type Input = BufReader<Box<dyn Read>>;

/// Opens standard input, and obeys its byte order mark. Input without one stays bytes, because keys and values need not be text.
pub fn open() -> io::Result<Input> {
    let mut input: Input = BufReader::new(Box::new(console::unbuffered_stdin()?));
    match input.fill_buf()? {
        // A terminal reports the end of the input only once.
        [] => input = BufReader::new(Box::new(io::empty())),
        [0xfe | 0xff, ..] => {
            let mut file = Vec::new();
            input.read_to_end(&mut file)?;
            let text = decode_text(&file).map_err(io::Error::other)?;
            input = BufReader::new(Box::new(Cursor::new(text)));
        }
        first if first.starts_with(UTF8_MARK) => input.consume(UTF8_MARK.len()),
        _ => {}
    }
    Ok(input)
}

/// Creates the failure for invalid input.
pub fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(exit::INVALID_INPUT, message)
}

/// Returns text that has Go's escapes. Those cannot hold other bytes than UTF-8.
pub fn escaped_text(bytes: &[u8]) -> Result<&str, Failure> {
    str::from_utf8(bytes).map_err(|_| {
        invalid("text in double quotes is not UTF-8; save the file as UTF-8, or write such a byte as \\xe9")
    })
}

/// Returns the length of the string in double quotes with which `text` begins.
pub fn quoted_length(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    let end = text.strip_prefix(b"\"")?.iter().position(|&byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    })?;
    Some(end + 2)
}

/// Splits a line into words. `"…"` supports Go's escapes, `'…'` none. Quotes within a word are part of it.
pub fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
    let unclosed = || invalid("a quote is not closed");
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let [first, inner @ ..] = rest {
        let (length, word) = match first {
            b'"' => {
                let length = quoted_length(rest).ok_or_else(unclosed)?;
                let word = unquote(escaped_text(&rest[..length])?);
                (length, word.ok_or_else(|| invalid("invalid syntax"))?)
            }
            b'\'' => {
                let end = inner.iter().position(|it| it == first);
                let word = &inner[..end.ok_or_else(unclosed)?];
                (word.len() + 2, word.to_vec())
            }
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace);
                let word = &rest[..end.unwrap_or(rest.len())];
                (word.len(), word.to_vec())
            }
        };
        if rest.get(length).is_some_and(|it| !it.is_ascii_whitespace()) {
            return Err(invalid("a space must follow a closing quote"));
        }
        words.push(word);
        rest = rest[length..].trim_ascii_start();
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_into_quoted_words() {
        for (line, words) in [
            (" put  a b\r", &["put", "a", "b"][..]),
            (r#"put 'a b' "c\td""#, &["put", "a b", "c\td"]),
            (r#"put a"b c"#, &["put", "a\"b", "c"]),
            (r#"put "" ''"#, &["put", "", ""]),
        ] {
            let words = Vec::from_iter(words.iter().map(|it| it.as_bytes()));
            assert_eq!(split(line.as_bytes()).unwrap(), words);
        }
    }

    #[test]
    fn a_line_whose_words_would_change_is_refused() {
        for line in [
            &br#"get "open end"#[..],
            b"get 'open",
            b"del 'it''s'",
            br#"get "a"b"#,
            br#"put "\q" x"#,
            b"put k \"caf\xe9\"",
        ] {
            assert!(split(line).is_err(), "{}", line.escape_ascii());
        }
    }
}
