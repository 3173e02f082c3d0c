//! Decodes text files as editors and shells save them.

/// A file has another encoding, or is no text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line}: the text is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8"
)]
pub struct NotText {
    line: usize,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark.
///
/// # Errors
/// The bytes are invalid, or the text contains U+0000, as UTF-16 without the mark does.
pub fn decode_text(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    let is_wrong = |c| c == '\0' || (is_invalid && c == char::REPLACEMENT_CHARACTER);
    match text.lines().position(|line| line.contains(is_wrong)) {
        Some(index) => Err(NotText { line: index + 1 }),
        None => Ok(text.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_decoded_or_its_first_wrong_line_is_named() {
        for (bytes, wanted) in [
            (&b"\xef\xbb\xbfa"[..], Ok("a")),
            (b"\xff\xfe\xe9\0", Ok("é")),
            (b"\xfe\xff\0\xe9", Ok("é")),
            (b"\xef\xbf\xbd", Ok("\u{fffd}")),
            (b"a\n\xe9", Err(2)),
            (b"a\0\n\0", Err(1)),
            (b"\xff\xfe\n\0a", Err(2)),
        ] {
            let wanted = wanted.map(str::to_owned).map_err(|line| NotText { line });
            assert_eq!(decode_text(bytes), wanted, "{bytes:?}");
        }
    }
}
