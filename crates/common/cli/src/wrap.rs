//! Breaks lines that are longer than a terminal is wide.

/// Breaks a line at its spaces, so that no part is longer than `width` characters, unless a single word is. All parts
/// except the first are indented by `indent` spaces.
pub fn wrap(line: &str, width: usize, indent: usize) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut length = 0;
    for word in line.split(' ') {
        let letters = word.chars().count();
        // The first word of a part is added even if it is longer than `width`.
        let begun = length > if parts.is_empty() { 0 } else { indent };
        if begun && length + 1 + letters > width {
            parts.push(std::mem::replace(&mut part, " ".repeat(indent)));
            length = indent;
        } else if begun {
            part.push(' ');
            length += 1;
        }
        part.push_str(word);
        length += letters;
    }
    parts.push(part);
    parts
}

#[cfg(test)]
mod tests {
    use super::wrap;

    #[test]
    fn lines_break_at_words() {
        assert_eq!(wrap("Note: one two", 13, 6), ["Note: one two"]);
        assert_eq!(wrap("Note: one two", 12, 6), ["Note: one", "      two"]);
        assert_eq!(wrap("a longword b", 5, 2), ["a", "  longword", "  b"]);
        assert_eq!(wrap("", 5, 2), [""]);
    }
}
