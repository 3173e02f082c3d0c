//! Chooses the style of a string in YAML as `kubectl` does: plain, in quotes, or as a block of lines.

/// Words that YAML 1.1 reads as something other than a string.
const RESERVED: &str = "y Y yes Yes YES n N no No NO true True TRUE false False FALSE on On ON off Off OFF ~ null Null NULL \
    .nan .NaN .NAN .inf .Inf .INF +.inf +.Inf +.INF -.inf -.Inf -.INF <<";

/// Returns a string without a final line feed. The lines of a block begin at the column `indent`.
pub fn string(text: &str, indent: usize) -> String {
    if text.contains(needs_escape) || has_other_type(text) {
        double_quoted(text)
    } else if text.contains('\n') {
        match text.ends_with(' ') || text.contains(" \n") {
            true => double_quoted(text),
            false => block(text, indent),
        }
    } else if has_syntax(text) {
        format!("'{}'", text.replace('\'', "''"))
    } else {
        text.to_owned()
    }
}

/// Control characters, characters that are invisible or change the direction of text, and those beyond 16 bits.
fn needs_escape(c: char) -> bool {
    (c.is_control() && c != '\n')
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fffe}'..)
}

/// Whether the text would be read as null, a boolean, a number or a time.
fn has_other_type(text: &str) -> bool {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return text.is_empty() || is_reserved(text);
    }
    let number = text.replace('_', "");
    let unsigned = number.strip_prefix(['+', '-']).unwrap_or(&number);
    let has_base = [("0x", 16), ("0o", 8), ("0b", 2)]
        .iter()
        .any(|(prefix, base)| {
            let digits = unsigned.to_ascii_lowercase();
            (digits.strip_prefix(prefix))
                .is_some_and(|digits| u64::from_str_radix(digits, *base).is_ok())
        });
    let is_decimal = number.parse::<f64>().is_ok_and(f64::is_finite);
    is_reserved(text) || has_base || is_decimal || is_base_60(unsigned) || is_time(text)
}

fn is_reserved(text: &str) -> bool {
    text.len() <= 5 && RESERVED.split(' ').any(|word| word == text)
}

fn is_digits(text: &str, lengths: std::ops::RangeInclusive<usize>) -> bool {
    lengths.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// `12:30` and `1:02:03.5` are numbers in YAML 1.1.
fn is_base_60(text: &str) -> bool {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    whole.split_once(':').is_some_and(|(first, rest)| {
        is_digits(first, 1..=usize::MAX)
            && is_digits(fraction, 0..=usize::MAX)
            && (rest.split(':'))
                .all(|part| is_digits(part, 1..=2) && (part.len() == 1 || part < "60"))
    })
}

/// A date, alone or before a time of day.
fn is_time(text: &str) -> bool {
    let (date, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "0:"));
    let parts: Vec<&str> = date.split('-').collect();
    matches!(parts[..], [year, month, day] if is_digits(year, 4..=4) && is_digits(month, 1..=2) && is_digits(day, 1..=2))
        && (time.split_once(':')).is_some_and(|(hour, _)| is_digits(hour, 1..=2))
}

/// Whether a parser would take a part of the text for YAML's own syntax.
fn has_syntax(text: &str) -> bool {
    text.starts_with(|c| " #,[]{}&*!|>'\"%@`".contains(c))
        || ["---", "...", "- ", "? "]
            .iter()
            .any(|start| text.starts_with(start))
        || matches!(text, "-" | "?")
        || text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #")
}

fn block(text: &str, indent: usize) -> String {
    let mut out = String::from("|");
    if text.starts_with([' ', '\n']) {
        out.push('2');
    }
    let lines = text.strip_suffix('\n');
    match lines {
        None => out.push('-'),
        Some(lines) if lines.is_empty() || lines.ends_with('\n') => out.push('+'),
        Some(_) => {}
    }
    for line in lines.unwrap_or(text).split('\n') {
        out.push('\n');
        if !line.is_empty() {
            out.push_str(&" ".repeat(indent));
            out.push_str(line);
        }
    }
    out
}

fn double_quoted(text: &str) -> String {
    const NAMED: &str = "\0\x07\x08\t\n\x0b\x0c\r\x1b\"\\";
    const NAMES: &[u8] = b"0abtnvfre\"\\";
    let mut out = String::from('"');
    for c in text.chars() {
        match (NAMED.find(c), u32::from(c)) {
            (Some(at), _) => out.extend(['\\', char::from(NAMES[at])]),
            _ if !needs_escape(c) => out.push(c),
            (_, code @ ..=0xff) => out.push_str(&format!("\\x{code:02X}")),
            (_, code @ ..=0xffff) => out.push_str(&format!("\\u{code:04X}")),
            (_, code) => out.push_str(&format!("\\U{code:08X}")),
        }
    }
    out.push('"');
    out
}
