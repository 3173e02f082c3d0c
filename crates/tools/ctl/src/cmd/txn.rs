//! `txn`: a transaction read from standard input, line by line.

use std::io::{BufRead, IsTerminal, Read};

use ferrite_cli::program::Invocation;
use ferrite_client::pb::{
    self, Compare,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};

use super::{kv, no_words};
use crate::console;
use crate::exit::{self, Failure};
use crate::flags::{DEL, GET, PUT};
use crate::go_text::{parse_int, quote, unquote};
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(exit::INVALID_INPUT, message)
}

/// `txn`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    no_words(&call.words, "txn command does not accept argument")?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let mode = match session.values.bool("interactive") {
        true if std::io::stdin().is_terminal() => Mode::Dialogue,
        true => Mode::Prompts,
        false => Mode::Silent,
    };
    let request = read(&mut console::stdin(), mode)?;
    let response = client.kv().txn(request).await?;
    session.printer.txn(response.get_ref())
}

/// How a transaction is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Without prompts.
    Silent,
    /// With a prompt for each part. An invalid line ends the command, because the input cannot correct it.
    Prompts,
    /// With prompts, from a user at a terminal, who can enter an invalid line again.
    Dialogue,
}

/// Reads the three parts: compares, success requests, failure requests.
fn read(input: &mut dyn BufRead, mode: Mode) -> Result<pb::TxnRequest, Failure> {
    Ok(pb::TxnRequest {
        compare: read_part(input, mode, "compares:", parse_compare)?,
        success: read_part(
            input,
            mode,
            "success requests (get, put, del):",
            parse_request,
        )?,
        failure: read_part(
            input,
            mode,
            "failure requests (get, put, del):",
            parse_request,
        )?,
    })
}

fn read_part<T>(
    input: &mut dyn BufRead,
    mode: Mode,
    prompt: &str,
    parse: fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    if mode != Mode::Silent {
        console::line(prompt);
    }
    let mut part = Vec::new();
    while let Some(line) = next_line(input)? {
        match parse(&line) {
            Ok(parsed) => part.push(parsed),
            Err(failure) if mode == Mode::Dialogue => {
                let why = failure.message.unwrap_or_default();
                console::err(&format!("Ignored this line, enter it again: {why}"));
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(part)
}

/// Returns the next line, trimmed, or `None` for an empty line, which ends a part. If the input ends within a part,
/// returns an error, so that an incomplete transaction never runs.
fn next_line(input: &mut dyn BufRead) -> Result<Option<Vec<u8>>, Failure> {
    let mut line = Vec::new();
    input
        .read_until(b'\n', &mut line)
        .map_err(|e| invalid(e.to_string()))?;
    if line.pop() != Some(b'\n') {
        return Err(invalid("EOF"));
    }
    let trimmed = line.trim_ascii();
    Ok((!trimmed.is_empty()).then(|| trimmed.to_vec()))
}

/// Parses a comparison, such as `mod("key") > "0"`.
fn parse_compare(line: &[u8]) -> Result<Compare, Failure> {
    let line = String::from_utf8_lossy(line);
    let malformed = || invalid(format!("malformed comparison: {line}"));
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    let mut scan = Scanner::new(rest);
    let key = scan.quoted();
    let closed = key.is_some() && scan.literal(')') && scan.space();
    let operator = if closed { scan.word() } else { None };
    let value = match operator {
        Some(_) if scan.space() => scan.quoted(),
        _ => None,
    };
    let (Some(key), Some(operator), Some(value)) = (&key, &operator, &value) else {
        return Err(invalid(format!(
            "malformed comparison: {line}; got {target}({}) {} {}",
            quote(key.as_deref().unwrap_or_default()),
            operator.as_deref().unwrap_or_default(),
            quote(value.as_deref().unwrap_or_default())
        )));
    };
    let number = |base| {
        parse_int(&String::from_utf8_lossy(value), base)
            .map_err(|_| invalid(format!("invalid txn compare request: {line}")))
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (
            CompareTarget::Create,
            TargetUnion::CreateRevision(number(10)?),
        ),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (
            CompareTarget::Value,
            TargetUnion::Value(value.clone().into()),
        ),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => {
            return Err(invalid(format!(
                "malformed comparison: {line} (unknown target {target})"
            )));
        }
    };
    let result = match operator.as_str() {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => {
            return Err(invalid(format!(
                "malformed comparison: {line} (unknown operator {operator}; use =, !=, > or <)"
            )));
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.clone().into(),
        range_end: bytes::Bytes::new(),
        target_union: Some(union),
    })
}

/// Parses parts of a line like Go's `Sscanf`.
struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    fn new(text: &'a str) -> Self {
        Self { rest: text }
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
    }

    /// Skips spaces. Returns `false` if there is neither a space nor the end of the line.
    fn space(&mut self) -> bool {
        let before = self.rest.len();
        self.skip_space();
        self.rest.len() < before || self.rest.is_empty()
    }

    fn literal(&mut self, c: char) -> bool {
        match self.rest.strip_prefix(c) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn word(&mut self) -> Option<String> {
        self.skip_space();
        let end = self
            .rest
            .find(char::is_whitespace)
            .unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        (!word.is_empty()).then(|| word.to_owned())
    }

    /// Parses a string in double quotes with escapes, or in backquotes without escapes.
    fn quoted(&mut self) -> Option<Vec<u8>> {
        self.skip_space();
        if let Some(rest) = self.rest.strip_prefix('`') {
            let (text, rest) = rest.split_once('`')?;
            self.rest = rest;
            return Some(text.as_bytes().to_vec());
        }
        let inner = self.rest.strip_prefix('"')?;
        let mut escaped = false;
        let end = inner.find(|c| {
            let ends = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            ends
        })?;
        let (literal, rest) = self.rest.split_at(end + 2);
        self.rest = rest;
        unquote(literal)
    }
}

/// Parses a `put`, `get` or `del` command.
fn parse_request(line: &[u8]) -> Result<pb::RequestOp, Failure> {
    let text = String::from_utf8_lossy(line).into_owned();
    let mut words = split(line)?;
    if words.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {text}")));
    }
    let unreadable = || invalid(format!("invalid txn request: {text}"));
    // Flags before the command name are still unknown, and an unknown flag consumes the next word.
    let index = ParsedFlags::default().first_word(&words);
    let typed = words.remove(index.ok_or_else(unreadable)?);
    let (name, flags) = [("get", GET), ("put", PUT), ("del", DEL)]
        .into_iter()
        .find(|(name, _)| name.as_bytes().starts_with(&typed))
        .ok_or_else(unreadable)?;
    let mut values = ParsedFlags::new(flags.iter().collect());
    let words = values.parse(&words).map_err(|_| unreadable())?;
    let request = match name {
        // Standard input contains the transaction itself, so a value must be on the command's line.
        "put" => Request::RequestPut(kv::put_request(
            &values,
            &words,
            &mut std::io::empty().take(0),
        )?),
        "get" => Request::RequestRange(kv::get_request(&values, &words)?),
        "del" => Request::RequestDeleteRange(kv::del_request(&values, &words)?),
        _ => return Err(unreadable()),
    };
    Ok(pb::RequestOp {
        request: Some(request),
    })
}

/// Splits a line into words. `"…"` supports Go's escapes, `'…'` none.
pub fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
    let space = |b: &u8| b.is_ascii_whitespace();
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(&first) = rest.first() {
        let (length, word) = match first {
            b'"' => {
                let mut escaped = false;
                let end = rest.iter().skip(1).position(|&b| {
                    let ends = b == b'"' && !escaped;
                    escaped = b == b'\\' && !escaped;
                    ends
                });
                match end {
                    Some(end) => {
                        let literal = &rest[..end + 2];
                        let word =
                            unquote_bytes(literal).ok_or_else(|| invalid("invalid syntax"))?;
                        (literal.len(), Some(word))
                    }
                    None => (1, None),
                }
            }
            b'\'' => match rest.iter().skip(1).position(|&b| b == b'\'') {
                Some(end) => (end + 2, Some(rest[1..=end].to_vec())),
                None => (1, None),
            },
            b if space(&b) => (1, None),
            _ => {
                let length = rest.iter().position(space).unwrap_or(rest.len());
                (length, Some(rest[..length].to_vec()))
            }
        };
        words.extend(word);
        rest = &rest[length..];
    }
    Ok(words)
}

fn unquote_bytes(literal: &[u8]) -> Option<Vec<u8>> {
    unquote(&String::from_utf8_lossy(literal))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(line: &str) -> Result<Compare, String> {
        parse_compare(line.as_bytes()).map_err(|f| f.message.unwrap_or_default())
    }

    #[test]
    fn comparisons_are_parsed() {
        let c = compare(r#"mod("k") > "0""#).unwrap();
        assert_eq!((c.result, c.target), (1, 2));
        assert_eq!(c.target_union, Some(TargetUnion::ModRevision(0)));
        let c = compare(r#"value("a\"b\x00") !=   "v w""#).unwrap();
        assert_eq!(&c.key[..], b"a\"b\0");
        assert_eq!(c.target_union, Some(TargetUnion::Value("v w".into())));
        let c = compare("ver(`k`) = `7` and more").unwrap();
        assert_eq!(c.target_union, Some(TargetUnion::Version(7)));
        let c = compare(r#"lease("k") = "1f""#).unwrap();
        assert_eq!(c.target_union, Some(TargetUnion::Lease(31)));
    }

    #[test]
    fn malformed_comparisons_are_refused() {
        for (line, message) in [
            ("x", "malformed comparison: x"),
            (
                r#"mod("k")>"0""#,
                r#"malformed comparison: mod("k")>"0"; got mod("k")  """#,
            ),
            (
                r#"mod(k) > "0""#,
                r#"malformed comparison: mod(k) > "0"; got mod("")  """#,
            ),
            (
                r#"mod("k") > 0"#,
                r#"malformed comparison: mod("k") > 0; got mod("k") > """#,
            ),
            (
                r#"foo("k") = "0""#,
                r#"malformed comparison: foo("k") = "0" (unknown target foo)"#,
            ),
            (
                r#"mod("k") = "x""#,
                r#"invalid txn compare request: mod("k") = "x""#,
            ),
        ] {
            assert_eq!(compare(line), Err(message.to_owned()));
        }
        assert!(compare(r#"mod("k") ? "0""#).is_err());
    }

    #[test]
    fn a_line_is_split_into_quoted_words() {
        let words = |line: &str| {
            split(line.as_bytes()).map(|w| {
                w.into_iter()
                    .map(|w| super::super::text(&w))
                    .collect::<Vec<_>>()
            })
        };
        assert_eq!(words("put  a b").unwrap(), ["put", "a", "b"]);
        assert_eq!(
            words(r#"put 'a b' "c\td""#).unwrap(),
            ["put", "a b", "c\td"]
        );
        assert_eq!(words(r#"put a"b c"#).unwrap(), ["put", "a\"b", "c"]);
        assert_eq!(words(r#"put "open end"#).unwrap(), ["put", "open", "end"]);
        assert_eq!(words(r#"put "" ''"#).unwrap(), ["put", "", ""]);
        assert!(words(r#"put "\q" x"#).is_err());
    }

    #[test]
    fn txn_requests_are_parsed() {
        let parse = |line: &str| {
            parse_request(line.as_bytes()).map_err(|f| (f.code, f.message.unwrap_or_default()))
        };
        let op = parse("put --prev-kv k v").unwrap().request;
        assert!(matches!(op, Some(Request::RequestPut(p)) if p.prev_kv && &p.value[..] == b"v"));
        let op = parse("g k --prefix").unwrap().request;
        assert!(matches!(op, Some(Request::RequestRange(r)) if &r.range_end[..] == b"l"));
        let op = parse("del k").unwrap().request;
        assert!(matches!(op, Some(Request::RequestDeleteRange(_))));
        assert_eq!(
            parse("put").unwrap_err(),
            (3, "invalid txn compare request: put".into())
        );
        assert_eq!(
            parse("foo a").unwrap_err(),
            (3, "invalid txn request: foo a".into())
        );
        assert_eq!(
            parse("get a --foo").unwrap_err(),
            (3, "invalid txn request: get a --foo".into())
        );
        assert_eq!(parse("--prefix get f").unwrap_err().0, 3);
        assert_eq!(parse("put a").unwrap_err().0, 128);
    }

    #[test]
    fn interactive_input_asks_again_after_an_invalid_line() {
        let typed = "mod(k) > 0\nmod(\"k\") > \"0\"\n\nputt a b\nput a b\n\n\n";
        let request = read(&mut typed.as_bytes(), Mode::Dialogue).unwrap();
        assert_eq!((request.compare.len(), request.success.len()), (1, 1));
        assert_eq!(
            read(&mut typed.as_bytes(), Mode::Prompts).unwrap_err().code,
            3
        );
    }

    #[test]
    fn truncated_input_is_refused() {
        let parse =
            |text: &str| read(&mut text.as_bytes(), Mode::Silent).map_err(|f| (f.code, f.message));
        assert_eq!(parse("").unwrap_err(), (3, Some("EOF".into())));
        assert_eq!(parse("\n\nput a b").unwrap_err(), (3, Some("EOF".into())));
        let whole = parse("ver(\"a\") = \"0\"\n\nput a b\n\nget a\nget b\n\n").unwrap();
        assert_eq!(
            (
                whole.compare.len(),
                whole.success.len(),
                whole.failure.len()
            ),
            (1, 1, 2)
        );
    }
}
