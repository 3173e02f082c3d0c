//! The text of `export` and `import`. `docs/reference/formats/export.md` describes it.
//!
//! No line depends on spaces at its ends or on its line end, so editors and git cannot change a byte of a key or a value.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::go_text::{decode_text, is_printable, quote, unquote};

/// The first line.
pub const BEGIN: &str = "etcdctl export 1";
/// The last line. An export that has failed lacks it.
pub const END: &str = "end";

fn is_plain(bytes: &[u8]) -> bool {
    is_printable(bytes) && !bytes.ends_with(b" ")
}

/// Appends the lines of a pair.
pub fn put_pair(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
    let mut put_line = |start: &str, text: &[u8]| {
        out.extend_from_slice(start.as_bytes());
        out.extend_from_slice(text);
        out.push(b'\n');
    };
    match is_plain(key) && !matches!(key, [b' ' | b'"', ..]) {
        true => put_line("key ", key),
        false => put_line("key ", quote(key).as_bytes()),
    }
    for line in value
        .split(|byte| *byte == b'\n')
        .filter(|_| !value.is_empty())
    {
        match line {
            [] => put_line("  |", line),
            _ if is_plain(line) => put_line("  | ", line),
            _ => put_line("  ", quote(line).as_bytes()),
        }
    }
}

/// Why a text is no export.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The bytes are no text.
    #[error("{0}")]
    Encoding(String),
    /// A line is wrong.
    #[error("line {0}: {1}")]
    Line(usize, String),
    /// The text is empty, or was cut off.
    #[error("the input ends before the line \"{END}\", so it is incomplete")]
    Incomplete,
}

/// Parses a whole export. Returns its pairs in the order of their keys.
pub fn parse(bytes: &[u8]) -> Result<Vec<(Bytes, Bytes)>, FormatError> {
    let text = decode_text(bytes).map_err(|error| FormatError::Encoding(error.to_string()))?;
    let lines = (1..).zip(text.lines().map(str::trim));
    let mut lines = lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .peekable();
    let wrong = |number, text: &str| FormatError::Line(number, text.to_owned());
    let unquoted = |number, text| {
        unquote(text).ok_or_else(|| wrong(number, "the quotes or an escape in them are invalid"))
    };
    match lines.next().ok_or(FormatError::Incomplete)? {
        (_, line) if line.eq_ignore_ascii_case(BEGIN) => {}
        (number, _) => return Err(wrong(number, &format!("an export begins with \"{BEGIN}\""))),
    }
    let mut pairs = BTreeMap::new();
    loop {
        let (number, line) = lines.next().ok_or(FormatError::Incomplete)?;
        let key = match line
            .split_once([' ', '\t'])
            .map(|(word, key)| (word, key.trim_start()))
        {
            None if line.eq_ignore_ascii_case(END) => break,
            Some((word, key)) if word.eq_ignore_ascii_case("key") && key.starts_with('"') => {
                unquoted(number, key)?
            }
            Some((word, key)) if word.eq_ignore_ascii_case("key") => key.into(),
            _ => {
                return Err(wrong(
                    number,
                    "expected \"key\" and a key, \"|\" or a quote after such a line, or \"end\"",
                ));
            }
        };
        let mut value = Vec::new();
        while let Some((number, line)) = lines.next_if(|(_, line)| line.starts_with(['|', '"'])) {
            match line.strip_prefix('|') {
                Some(text) => {
                    value.extend_from_slice(text.strip_prefix(' ').unwrap_or(text).as_bytes())
                }
                None => value.extend(unquoted(number, line)?),
            }
            value.push(b'\n');
        }
        value.pop();
        if key.is_empty() {
            return Err(wrong(number, "the key is empty"));
        }
        if let Some((first, _)) = pairs.insert(Bytes::from(key), (number, value)) {
            return Err(wrong(number, &format!("line {first} has the same key")));
        }
    }
    match lines.next() {
        Some((number, _)) => Err(wrong(
            number,
            "nothing may follow \"end\"; import each export by itself",
        )),
        None => Ok(pairs
            .into_iter()
            .map(|(key, (_, value))| (key, value.into()))
            .collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive_an_editor_that_changes_line_ends_and_spaces() {
        let parts: [&[u8]; 12] = [
            b"",
            b" ",
            b"\n",
            b"\r",
            b"\"",
            b"|",
            b"#",
            b"end",
            b"\xff",
            b"\t",
            "é\u{a0}".as_bytes(),
            b"\\n",
        ];
        let all = parts.iter().flat_map(|a| {
            parts
                .iter()
                .flat_map(move |b| parts.map(|c| [a, b, c].concat()))
        });
        let pairs = BTreeMap::from_iter(
            all.clone()
                .map(|it| (it.clone(), it))
                .filter(|it| !it.0.is_empty())
                .chain([(vec![0], vec![])]),
        );
        let mut text = format!("{BEGIN}\n").into_bytes();
        for (key, value) in &pairs {
            put_pair(key, value, &mut text);
        }
        let text = String::from_utf8(text).expect("text") + END;
        let expected = Vec::from_iter(
            pairs
                .into_iter()
                .map(|(key, value)| (key.into(), value.into())),
        );
        let utf16 = "\u{feff}"
            .encode_utf16()
            .chain(text.encode_utf16())
            .flat_map(u16::to_le_bytes);
        for saved in [
            text.clone().into_bytes(),
            text.replace('\n', " \r\n\t").into_bytes(),
            utf16.collect(),
        ] {
            assert!(parse(&saved).as_ref() == Ok(&expected));
        }
    }

    #[test]
    fn a_wrong_line_is_named() {
        for (text, message) in [
            ("", "incomplete"),
            ("{}", "line 1: an export begins"),
            ("etcdctl export 1\nkey a\n| b\n", "incomplete"),
            ("etcdctl export 1\n| b\nend", "line 2: expected"),
            ("etcdctl export 1\nkey a\nb\nend", "line 3: expected"),
            ("etcdctl export 1\nkey a\n\"b\nend", "line 3: the quotes"),
            (
                "etcdctl export 1\nkey \"\"\nend",
                "line 2: the key is empty",
            ),
            (
                "etcdctl export 1\nkey a\n\nkey \"a\"\nend",
                "line 4: line 2 has the same key",
            ),
            ("etcdctl export 1\nend\nkey a", "line 3: nothing may follow"),
        ] {
            let error = parse(text.as_bytes()).expect_err(text).to_string();
            assert!(error.contains(message), "{text:?}: {error}");
        }
    }
}
