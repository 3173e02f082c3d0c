//! JSON that is byte for byte equal to that of Go's encoder.

use serde::Serialize;

/// Serializes a value as compact JSON. Escapes the characters that Go escapes for HTML.
pub(crate) fn to_string(value: &impl Serialize) -> String {
    // These types have only string keys and no floats, so serialization cannot fail.
    let plain = serde_json::to_string(value).unwrap_or_else(|error| unreachable!("{error}"));
    if !plain.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return plain;
    }
    // These characters occur only inside strings, so they can be replaced in the whole text.
    let mut escaped = String::with_capacity(plain.len() + 16);
    for c in plain.chars() {
        match c {
            '<' => escaped.push_str("\\u003c"),
            '>' => escaped.push_str("\\u003e"),
            '&' => escaped.push_str("\\u0026"),
            '\u{2028}' => escaped.push_str("\\u2028"),
            '\u{2029}' => escaped.push_str("\\u2029"),
            c => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    #[test]
    fn json_is_escaped_as_in_go() {
        assert_eq!(
            super::to_string(&"a<b>&\u{2028}\"\n\u{1}é"),
            r#""a\u003cb\u003e\u0026\u2028\"\n\u0001é""#
        );
    }
}
