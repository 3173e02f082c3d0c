//! Writes keys and other untrusted bytes as text that cannot forge a line or control a terminal.

use std::fmt::Write as _;

use crate::go_text;

/// Returns printable text as it is, and anything else in double quotes with Go's escapes.
pub fn shown(bytes: &[u8]) -> String {
    match go_text::is_printable(bytes) && !bytes.starts_with(b"\"") {
        true => String::from_utf8_lossy(bytes).into_owned(),
        false => go_text::quote(bytes),
    }
}

/// Formats a JSON string. Only quotes, backslashes, control characters and line separators are escaped.
pub fn json_string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            c if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') => {
                let _infallible = write!(out, "\\u{:04x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Formats `"name":"text"`. Bytes that are not UTF-8 appear as `\xNN`, and the member `nameHex` then has the exact value.
pub fn json_member(name: &str, bytes: &[u8]) -> String {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return format!("\"{name}\":{}", json_string(text));
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("\"{name}\":{},\"{name}Hex\":\"{hex}\"", json_string(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_and_other_bytes_are_escaped() {
        assert_eq!(shown("/ключ/<a> b".as_bytes()), "/ключ/<a> b");
        assert_eq!(shown(b"a\n\x1b[2J\xff"), r#""a\n\x1b[2J\xff""#);
        assert_eq!(shown(br#""a\n""#), r#""\"a\\n\"""#);
        let member = |bytes| json_member("key", bytes);
        assert_eq!(member("я<\"\n\u{9b}".as_bytes()), r#""key":"я<\"\n\u009b""#);
        assert_eq!(member(b"a\xff"), r#""key":"a\\xff","keyHex":"61ff""#);
    }
}
