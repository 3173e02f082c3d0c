//! The text of a YAML or JSON file: prepares it for the parser, and finds the typing mistake behind a parser's error.
//!
//! A search for mistakes only explains an error, and never refuses a file. It quotes no value, which may be a password.

/// A mistake that hides the structure of a line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Typo {
    #[error("replace the no-break space (U+00A0) with a plain space")]
    NoBreakSpace,
    #[error("remove the invisible character U+{:04X}, or replace it with a plain space", u32::from(*.0))]
    Invisible(char),
    #[error("replace {0} with its ASCII form")]
    Typographic(char),
    #[error("indent with spaces, not with tabs")]
    Tab,
    #[error("write a colon and a space after the key")]
    Separator,
}

/// Removes a byte order mark. In JSON, rewrites what YAML lacks: tabs between tokens, and escaped surrogate pairs.
/// Every line keeps its number.
pub(super) fn prepare(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}');
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    if serde_json::from_str::<serde::de::IgnoredAny>(&text).is_err() {
        return text;
    }
    let (mut prepared, mut rest) = (String::new(), text.as_str());
    while let Some((before, escape)) = rest.split_once('\\') {
        prepared.extend([before, "\\"]);
        if let Some((character, after)) = surrogate_pair(escape) {
            prepared.push_str(&format!("U{:08X}", u32::from(character)));
            rest = after;
        } else {
            let mut characters = escape.chars();
            prepared.extend(characters.next());
            rest = characters.as_str();
        }
    }
    (prepared + rest).replace('\t', " ")
}

/// Decodes `ud83d\udd27` at the start of a text, and returns the rest.
fn surrogate_pair(text: &str) -> Option<(char, &str)> {
    let (high, rest) = text.strip_prefix('u')?.split_at_checked(4)?;
    let (low, rest) = rest.strip_prefix("\\u")?.split_at_checked(4)?;
    let unit = |digits| u16::from_str_radix(digits, 16).ok();
    let character = char::decode_utf16([unit(high)?, unit(low)?]).next()?.ok()?;
    (character.len_utf16() == 2).then_some((character, rest))
}

/// Returns the first character of the kinds that word processors and web pages put into a text.
pub(super) fn pasted_character(text: &str) -> Option<Typo> {
    text.chars().find_map(|c| match c {
        '\u{a0}' => Some(Typo::NoBreakSpace),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => Some(Typo::Invisible(c)),
        '\u{2010}'..='\u{201f}' | '\u{2212}' | '\u{ff1a}' => Some(Typo::Typographic(c)),
        _ => (c.is_whitespace() && !c.is_ascii()).then_some(Typo::Invisible(c)),
    })
}

/// Returns the mistakes before the values, with the numbers of their lines.
pub(super) fn typos(text: &str) -> impl Iterator<Item = (usize, Typo)> {
    let is_json = text.trim_start().starts_with('{');
    (1..)
        .zip(text.lines())
        .filter_map(move |(number, line)| Some((number, typo(line, is_json)?)))
}

fn typo(line: &str, is_json: bool) -> Option<Typo> {
    let line = line.split('#').next()?.trim_ascii_end();
    let (head, value) = line.split_once(": ").unwrap_or((line, ""));
    let pasted = pasted_character(head);
    if pasted.is_some() || is_json {
        return pasted;
    }
    if line.trim_start_matches(' ').starts_with('\t') {
        return Some(Typo::Tab);
    }
    let (key, rest) = head.trim_start().split_once([':', '='])?;
    let is_key = key
        .trim_end()
        .chars()
        .all(|c| c.is_ascii_alphabetic() || "-_".contains(c));
    let is_address = rest.starts_with("//") || rest.ends_with([',', ']']);
    let is_joined = value.is_empty() && !rest.is_empty() && !rest.starts_with('\t');
    (is_key && is_joined && !is_address).then_some(Typo::Separator)
}

/// Returns the mistake that probably caused a syntax error.
pub(super) fn cause_of(error: &saphyr_parser::ScanError, text: &str) -> Option<(usize, Typo)> {
    // The parser notices most mistakes in a later line. For a tab, it names the line of the value before it.
    typos(text).find(|(line, typo)| {
        *line <= error.marker().line() || (*typo == Typo::Tab && error.info().contains("tab"))
    })
}
