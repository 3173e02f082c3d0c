//! `txn`: a transaction read from standard input, line by line.

use std::io::{self, BufRead, IsTerminal, Read};

use ferrite_cli::program::Invocation;
use ferrite_client::pb::{
    self, Compare,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};

use super::kv;
use crate::console;
use crate::exit::Failure;
use crate::flags::{DEL, GET, PUT};
use crate::go_text::{parse_int, quote, unquote};
use crate::line_input::{self, Input, escaped_text, invalid, quoted_length, split};
use crate::session::Session;
use ferrite_cli::flags::{ParseError, ParsedFlags};

const SURPLUS: &str =
    "input follows the third part of the transaction; each empty line ends a part";
/// Flags of `get` that have no effect on a request within a transaction.
const OUTPUT_FLAGS: [&str; 4] = ["print-value-only", "kubernetes", "show-secrets", "stream"];

/// `txn`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let file = console::unbuffered_stdin().and_then(|it| it.0.metadata());
    let source = match file.is_ok_and(|it| it.is_file()) {
        true => Source::File,
        false if io::stdin().is_terminal() => Source::Terminal,
        false => Source::Pipe,
    };
    let prompts = session.values.bool("interactive");
    let request = read(line_input::open, source, prompts)?;
    let response = client.kv().txn(request).await?;
    session.printer.txn(response.get_ref())
}

/// Where a transaction comes from. That decides what the end of the input means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The end of a file ends all parts, because editors drop empty lines there.
    File,
    /// The writer of a pipe may have failed. So only the empty line after the third part may be missing.
    Pipe,
    /// Ctrl-D abandons the transaction.
    Terminal,
}

/// Reads the three parts, before anything is sent. The input is opened after the first prompt, because that waits for its first bytes.
fn read(
    open: impl FnOnce() -> io::Result<Input>,
    source: Source,
    prompts: bool,
) -> Result<pb::TxnRequest, Failure> {
    let prompt = |text: &str| {
        if prompts {
            console::line(text);
        }
    };
    prompt("compares:");
    let mut reader = Reader {
        input: open().map_err(|error| invalid(error.to_string()))?,
        number: 0,
        source,
    };
    let compare = reader.part(parse_compare, false)?;
    prompt("success requests (get, put, del):");
    let success = reader.part(parse_request, source == Source::File)?;
    prompt("failure requests (get, put, del):");
    let failure = reader.part(parse_request, source != Source::Terminal)?;
    reader.refuse_surplus()?;
    Ok(pb::TxnRequest {
        compare,
        success,
        failure,
    })
}

struct Reader {
    input: Input,
    /// The number of the last line.
    number: usize,
    source: Source,
}

impl Reader {
    /// Reads a part up to its empty line. With `may_end`, the end of the input stands for that line.
    fn part<T>(
        &mut self,
        parse: fn(&[u8]) -> Result<T, Failure>,
        may_end: bool,
    ) -> Result<Vec<T>, Failure> {
        let mut part = Vec::new();
        loop {
            let line = self.line()?;
            let is_whole = line.is_empty() || self.source == Source::File;
            if !line.ends_with(b"\n") && !(may_end && is_whole) {
                let cause = "The input ends too early, so nothing was sent. End each line, and each part by an empty line.";
                return Err(Failure {
                    cause: Some(cause.into()),
                    ..invalid("EOF")
                });
            }
            if line.trim_ascii().is_empty() {
                return Ok(part);
            }
            // Also on a terminal, an invalid line ends the command. Pasted lines would otherwise run without it.
            part.push(parse(line.trim_ascii()).map_err(|it| self.at_line(it))?);
        }
    }

    /// Checks the rest of a file, and what has arrived from a pipe. Its writer may wait for the result before it closes the pipe.
    fn refuse_surplus(&mut self) -> Result<(), Failure> {
        while self.source == Source::File || self.input.buffer().contains(&b'\n') {
            match &self.line()?[..] {
                [] => break,
                line if line.trim_ascii().is_empty() => {}
                _ => return Err(self.at_line(invalid(SURPLUS))),
            }
        }
        match self.input.buffer().trim_ascii() {
            [] => Ok(()),
            _ => Err(invalid(SURPLUS)),
        }
    }

    /// Returns the next line with its line feed. It is empty at the end of the input.
    fn line(&mut self) -> Result<Vec<u8>, Failure> {
        let mut line = Vec::new();
        let read = self.input.read_until(b'\n', &mut line);
        read.map_err(|error| invalid(error.to_string()))?;
        self.number += 1;
        Ok(line)
    }

    fn at_line(&self, failure: Failure) -> Failure {
        let (number, why) = (self.number, failure.cause.unwrap_or_default());
        let cause = format!("Line {number} is invalid, so nothing was sent. {why}");
        Failure {
            cause: Some(cause.trim_end().to_owned()),
            ..failure
        }
    }
}

/// Parses a comparison, such as `mod("key") > "0"`.
fn parse_compare(line: &[u8]) -> Result<Compare, Failure> {
    let line = escaped_text(line)?;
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
    if !scan.rest.is_empty() {
        return Err(invalid(format!(
            "malformed comparison: {line} (text follows the value; write each comparison on its own line, and all must hold)"
        )));
    }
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
        let (literal, rest) = self.rest.split_at(quoted_length(self.rest.as_bytes())?);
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
    let words = values.parse(&words).map_err(|error| match error {
        ParseError::Help => unreadable(),
        ParseError::Wrong { message, .. } => Failure {
            cause: Some(message),
            ..unreadable()
        },
    })?;
    for warning in values.warnings() {
        console::err(&format!("Warning: {warning}"));
    }
    for flag in OUTPUT_FLAGS.iter().filter(|it| values.bool(it)) {
        console::err(&format!("Warning: --{flag} has no effect in a transaction"));
    }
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
        let c = compare("ver(`k`) = `7`").unwrap();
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
        assert!(compare(r#"mod("k") > "0" && mod("l") > "0""#).is_err());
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

    /// Returns the number of lines in each part; `None` if the input is refused.
    fn parts(input: &'static str, source: Source, prompts: bool) -> Option<[usize; 3]> {
        let open = || Ok(Input::new(Box::new(input.as_bytes())));
        let read = read(open, source, prompts).ok()?;
        Some([read.compare.len(), read.success.len(), read.failure.len()])
    }

    #[test]
    fn a_transaction_never_runs_without_its_invalid_comparison() {
        let pasted = "mod(\"k\") > \"0\" # guard\n\nput a b\n\n\n";
        assert_eq!(parts(pasted, Source::Terminal, true), None);
    }

    #[test]
    fn only_a_file_may_end_within_a_line_or_the_second_part() {
        let (success, both) = (Some([0, 1, 0]), Some([0, 1, 1]));
        for (input, wanted) in [
            ("", [None; 3]),
            ("ver(\"a\") = \"0\"\n", [None; 3]),
            ("\ndel --prefix /app", [success, None, None]),
            ("\ndel a\n", [success, None, None]),
            ("\ndel a\n\n", [success, success, None]),
            ("\ndel a\n\nget a", [both, None, None]),
            ("\ndel a\n\nget a\n", [both, both, None]),
            ("\ndel a\n\n\n\n \n", [success; 3]),
            ("\ndel a\n\n\n\nget b", [None; 3]),
        ] {
            let sources = [Source::File, Source::Pipe, Source::Terminal];
            assert_eq!(sources.map(|it| parts(input, it, false)), wanted, "{input}");
        }
    }
}
