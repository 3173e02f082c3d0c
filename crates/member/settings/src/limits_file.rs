//! `--limits-file`: reads the rules. `docs/run/overload.md` describes the format.
//!
//! Unlike in `--config-file`, an unknown key is a mistake, every message has a line, and names stay text: the user
//! `007` is not the number 7. So this module reads the events of the YAML parser, and not the tree of [`super::yaml`].

use std::io::Read as _;
use std::path::{Path, PathBuf};

use ferrite_cli::go_text::{NotText, decode_text};
use ferrite_node::admission::limits::Rule;
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use crate::values::Values;
use crate::yaml_text;

/// Maximum size of the file in bytes.
const BYTES_MAX: u64 = 1 << 20;
/// Maximum number of rules. Each request is compared with all of them.
const RULES_MAX: usize = 100;
const KEYS: &str =
    "name, user, prefix, requests-per-second, bytes-per-second, stored-bytes and log-only";

/// A file and the rules that it contained.
#[derive(Debug, Clone)]
pub struct LimitsFile {
    /// Where the file is.
    pub path: PathBuf,
    /// The rules, in the order of the file.
    pub rules: Vec<Rule>,
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LimitsError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The file is too large.
    #[error("the file is larger than {BYTES_MAX} bytes")]
    TooLarge,
    /// The file has a wrong encoding.
    #[error(transparent)]
    NotText(#[from] NotText),
    /// The file has a mistake in this line.
    #[error("line {0}: {1}")]
    Mistake(usize, String),
}

/// Reads the file that the flag names, if any.
pub(super) fn from_flag(values: &Values) -> Result<Option<LimitsFile>, String> {
    let path = match values.text("limits-file") {
        "" => return Ok(None),
        path => PathBuf::from(path),
    };
    match read(&path) {
        Ok(rules) => Ok(Some(LimitsFile { path, rules })),
        Err(error) => Err(format!("--limits-file {}: {error}", path.display())),
    }
}

/// Reads the rules of a file.
///
/// # Errors
/// [`LimitsError`].
pub fn read(path: &Path) -> Result<Vec<Rule>, LimitsError> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path)?;
    if file.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        return Err(LimitsError::TooLarge);
    }
    parse(&bytes)
}

fn parse(bytes: &[u8]) -> Result<Vec<Rule>, LimitsError> {
    let text = yaml_text::prepare(&decode_text(bytes)?);
    let mut reader = Reader {
        parser: Parser::new_from_str(&text),
        text: &text,
        line: 1,
    };
    reader.file()
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    text: &'a str,
    /// Line of the last event.
    line: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, LimitsError> {
        loop {
            let Some(parsed) = self.parser.next_event() else {
                return Ok(Event::StreamEnd);
            };
            let (event, span) = parsed.map_err(|error| {
                let (line, cause) = match yaml_text::cause_of(&error, self.text) {
                    Some((line, typo)) => (line, typo.to_string()),
                    None => (error.marker().line(), error.info().to_owned()),
                };
                LimitsError::Mistake(line, format!("this is not YAML: {cause}"))
            })?;
            self.line = span.start.line();
            if !matches!(
                event,
                Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd
            ) {
                return Ok(event);
            }
        }
    }

    fn mistake<T>(&self, reason: impl Into<String>) -> Result<T, LimitsError> {
        Err(LimitsError::Mistake(self.line, reason.into()))
    }

    /// Returns the next key of a mapping in its usual spelling, or `None` at the end of the mapping.
    fn key(&mut self) -> Result<Option<String>, LimitsError> {
        match self.next()? {
            Event::MappingEnd => Ok(None),
            Event::Scalar(key, ..) => Ok(Some(key.to_lowercase().replace('_', "-"))),
            _ => self.mistake("expected a key, such as `name:`"),
        }
    }

    fn file(&mut self) -> Result<Vec<Rule>, LimitsError> {
        // An empty file may be one that an editor is writing, so it does not remove the rules.
        if !matches!(self.next()?, Event::MappingStart(..))
            || self.key()?.is_none_or(|key| key != "rules")
        {
            if let Some((line, typo)) = yaml_text::typos(self.text).next()
                && line == self.line
            {
                return self.mistake(typo.to_string());
            }
            return self.mistake("the file must begin with `rules:`; for none, write `rules: []`");
        }
        let rules = match self.next()? {
            Event::SequenceStart(..) => self.rules()?,
            Event::Scalar(text, style, ..) if is_null(&text, style) => Vec::new(),
            _ => return self.mistake("`rules` must be a list: begin each rule with `- name:`"),
        };
        if let Some(key) = self.key()? {
            return self.mistake(format!("{key:?} is outside the list of rules"));
        }
        match self.next()? {
            Event::StreamEnd => Ok(rules),
            _ => self.mistake("a second document begins here; put all rules into one list"),
        }
    }

    fn rules(&mut self) -> Result<Vec<Rule>, LimitsError> {
        let mut rules: Vec<Rule> = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(rules),
                Event::MappingStart(..) => {}
                Event::Scalar(text, ..) => {
                    return self.mistake(format!("{text:?} is not `key:`, a space and a value"));
                }
                _ => return self.mistake("expected a rule, such as `- name: events`"),
            }
            let line = self.line;
            let rule = self.rule()?;
            check(&rule, &rules).map_err(|reason| LimitsError::Mistake(line, reason))?;
            rules.push(rule);
        }
    }

    fn rule(&mut self) -> Result<Rule, LimitsError> {
        let (mut rule, mut seen) = (Rule::default(), Vec::new());
        while let Some(key) = self.key()? {
            let line = self.line;
            let set = match self.next()? {
                _ if seen.contains(&key) => Err("the rule has this key twice".into()),
                Event::Scalar(text, style, ..) if !is_null(&text, style) => {
                    set(&mut rule, &key, &text, style)
                }
                _ => Err("expected one value".into()),
            };
            set.map_err(|reason| LimitsError::Mistake(line, format!("{key:?}: {reason}")))?;
            seen.push(key);
        }
        Ok(rule)
    }
}

fn is_null(text: &str, style: ScalarStyle) -> bool {
    style == ScalarStyle::Plain && matches!(text, "" | "~" | "null")
}

fn set(rule: &mut Rule, key: &str, text: &str, style: ScalarStyle) -> Result<(), String> {
    let rate = |rate: f64| match rate > 0.0 {
        true => Ok(Some(rate)),
        false => Err("a rate must be above 0; leave the key out for no limit"),
    };
    match key {
        "name" => rule.name = name(text, style)?,
        "user" => rule.user = Some(name(text, style)?),
        "prefix" => rule.prefix = Some(name(text, style)?),
        "requests-per-second" => {
            let mistake = || format!("{text:?} is not a number such as 500 or 0.5");
            rule.requests_per_second = rate(number(text).ok_or_else(mistake)?)?;
        }
        "bytes-per-second" => rule.bytes_per_second = rate(size(text)?)?,
        "stored-bytes" => rule.stored_bytes = Some(size(text)? as u64),
        "log-only" => {
            rule.log_only = match &*text.trim().to_lowercase() {
                "true" | "yes" | "on" => true,
                "false" | "no" | "off" => false,
                _ => return Err(format!("{text:?} is neither true nor false")),
            }
        }
        _ => return Err(format!("unknown key; a rule has {KEYS}")),
    }
    Ok(())
}

/// Refuses what would silently match nothing: typographic quotes and invisible characters. Within straight quotes
/// they are taken as they are.
fn name(text: &str, style: ScalarStyle) -> Result<String, String> {
    let is_suspect =
        |c: char| (c.is_whitespace() && c != ' ') || "“”„‘’«»\u{200b}\u{feff}".contains(c);
    let is_quoted = matches!(style, ScalarStyle::SingleQuoted | ScalarStyle::DoubleQuoted);
    match text.chars().find(|c| is_suspect(*c)) {
        Some(found) if !is_quoted => Err(format!(
            "{text:?} contains {found:?}; remove it, or put the value in straight quotes"
        )),
        _ => Ok(text.to_owned()),
    }
}

fn number(text: &str) -> Option<f64> {
    let number: f64 = text.trim().replace('_', "").parse().ok()?;
    (number.is_finite() && number >= 0.0).then_some(number)
}

fn size(text: &str) -> Result<f64, String> {
    let lower = text.trim().to_lowercase();
    let digits = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = &lower[digits.len()..];
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (letter, base) = (unit.strip_suffix('i')).map_or((unit, 1000.0), |letter| (letter, 1024.0));
    let power = (0..)
        .zip(["", "k", "m", "g", "t"])
        .find(|(_, known)| *known == letter);
    match (number(digits), power) {
        (Some(number), Some((power, _))) => Ok(number * f64::powi(base, power)),
        _ => Err(format!(
            "{text:?} is not a size such as 4096, 500kB or 1.5GiB"
        )),
    }
}

fn check(rule: &Rule, earlier: &[Rule]) -> Result<(), String> {
    let has_rate = rule.requests_per_second.is_some() || rule.bytes_per_second.is_some();
    let reason = if rule.name.is_empty() {
        return Err("the rule has no `name`".into());
    } else if earlier.len() >= RULES_MAX {
        return Err(format!("the file has more than {RULES_MAX} rules"));
    } else if earlier.iter().any(|other| other.name == rule.name) {
        "has the name of an earlier rule"
    } else if rule.user.is_none() && rule.prefix.is_none() {
        "needs a `user` or a `prefix`"
    } else if rule.stored_bytes.is_some() && rule.prefix.is_none() {
        "needs a `prefix` for `stored-bytes`, because keys have no owner"
    } else if !has_rate && rule.stored_bytes.is_none() {
        "needs `requests-per-second`, `bytes-per-second` or `stored-bytes`"
    } else {
        return Ok(());
    };
    Err(format!("the rule {:?} {reason}", rule.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: &str = "rules:\n  - name: événements\n    user: 007\n    prefix: /registry/events/\n    \
        requests-per-second: 0.5\n    bytes-per-second: 500kB\n    stored-bytes: 1.5GiB\n    log-only: true\n";

    #[test]
    fn a_limits_file_parses_in_any_encoding_and_line_ending() {
        let wanted = [Rule {
            name: "événements".into(),
            user: Some("007".into()),
            prefix: Some("/registry/events/".into()),
            requests_per_second: Some(0.5),
            bytes_per_second: Some(500_000.0),
            stored_bytes: Some(3 << 29),
            log_only: true,
        }];
        let quoted = CLEAN
            .replace("007", "'007'")
            .replace("1.5GiB", "\"1.5 gi\"");
        let typed = CLEAN.replace("log-only: true", "Log_Only:  Yes  # for a week");
        let line_ends = ["\r\n", "\r", " \n\n"].map(|end| CLEAN.replace('\n', end));
        for text in [CLEAN.into(), quoted, typed].into_iter().chain(line_ends) {
            let marked = format!("\u{feff}{text}");
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
            let saved: [Vec<u8>; 4] = [
                text.into(),
                marked.clone().into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ];
            for bytes in saved {
                assert_eq!(parse(&bytes).expect("valid"), wanted, "{bytes:?}");
            }
        }
        for none in ["rules: []", "rules:\n# - name: a\n", "{\"rules\": []}"] {
            assert_eq!(parse(none.as_bytes()).expect("valid"), []);
        }
    }

    #[test]
    fn a_limits_file_error_names_its_line() {
        let twice = format!("true\n{}", CLEAN.trim_start_matches("rules:\n"));
        for (old, new, line, reason) in [
            (CLEAN, "", 1, "must begin with `rules:`"),
            ("user:", "usr:", 3, "\"usr\": unknown key"),
            ("user:", "name:", 3, "twice"),
            (
                CLEAN,
                "rules:\n- name:\u{a0}a\n",
                2,
                "\\u{a0}a\" is not `key:`",
            ),
            ("user: ", "user:\u{a0}", 3, "no-break space"),
            ("007", "", 3, "expected one value"),
            ("007", "[a, b]", 3, "expected one value"),
            ("007", "“007”", 3, "straight quotes"),
            ("007", "007\u{a0}", 3, "\\u{a0}"),
            ("    prefix", "\tprefix", 4, "not YAML"),
            ("    prefix: /registry/events/\n", "", 2, "no owner"),
            ("0.5", "0,5", 5, "not a number"),
            ("0.5", "0", 5, "above 0"),
            ("500kB", "500 kbit", 6, "not a size"),
            ("1.5GiB", "-1", 7, "not a size"),
            ("true", "maybe", 8, "neither true nor false"),
            ("    log-only", "log-only", 8, "outside the list"),
            ("true", "true\n---\nrules: []", 10, "second document"),
            ("true", &twice, 9, "name of an earlier rule"),
        ] {
            let error = parse(CLEAN.replace(old, new).as_bytes()).expect_err(new);
            let error = error.to_string();
            let is_named = error.starts_with(&format!("line {line}: ")) && error.contains(reason);
            assert!(is_named, "{new:?}: {error}");
        }
        let latin = parse(b"rules:\n  - name: \xe9v\n").expect_err("Latin-1");
        assert!(latin.to_string().starts_with("line 2: the text is neither"));
    }

    #[test]
    fn a_limits_file_may_have_all_escapes_of_json() {
        let text = r#"{"rules": [{"name": "\u00e9\ud83d\udd27", "prefix": "\/\\ud83d\\udd27", "stored-bytes": 1}]}"#;
        let rules = parse(text.replace(' ', "\t").as_bytes()).expect("valid");
        assert_eq!(rules[0].name, "é🔧");
        assert_eq!(rules[0].prefix.as_deref(), Some(r"/\ud83d\udd27"));
    }
}
