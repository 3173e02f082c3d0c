//! Keeps the bytes of a string field that is not UTF-8. etcd up to 3.6 takes such names for users and roles.
//!
//! A member must store such a name, and decide about its rights, exactly as etcd does. So the name is escaped where it is read
//! from an entry or from the database, and restored where it is written. The escaped form exists only in memory.

use std::borrow::Cow;

/// Begins an escaped text, in which each further character stands for one byte. Unicode reserves this noncharacter for the
/// internal use of programs.
const MARK: char = '\u{fdd0}';

/// Returns the bytes as text. They are escaped only if they are not UTF-8.
#[must_use]
pub fn escape(bytes: &[u8]) -> Cow<'_, str> {
    let escaped = |_| {
        let characters = bytes.iter().copied().map(char::from);
        std::iter::once(MARK).chain(characters).collect()
    };
    std::str::from_utf8(bytes).map_or_else(escaped, Cow::Borrowed)
}

/// Returns the bytes from which [`escape`] has made this text.
#[must_use]
pub fn unescape(text: &str) -> Cow<'_, [u8]> {
    escaped_bytes(text).map_or(Cow::Borrowed(text.as_bytes()), Cow::Owned)
}

/// Whether the text stands for bytes that are not UTF-8.
#[must_use]
pub fn is_escaped(text: &str) -> bool {
    escaped_bytes(text).is_some()
}

fn escaped_bytes(text: &str) -> Option<Vec<u8>> {
    let characters = text.strip_prefix(MARK)?.chars();
    let bytes: Option<Vec<u8>> = characters.map(|it| u8::try_from(it).ok()).collect();
    bytes.filter(|it| std::str::from_utf8(it).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invalid_text_is_escaped_and_all_bytes_return() {
        for valid in ["", "root", "иван", "\u{fdd0}root", "\u{fdd0}иван"] {
            assert_eq!(escape(valid.as_bytes()), valid);
            assert_eq!(unescape(valid), valid.as_bytes());
            assert!(!is_escaped(valid));
        }
        for invalid in [&b"caf\xe9"[..], b"\xe8\xe2\xe0\xed", b"\xef\xb7\x90\xff"] {
            assert!(is_escaped(&escape(invalid)));
            assert_eq!(unescape(&escape(invalid)), invalid);
        }
    }
}
