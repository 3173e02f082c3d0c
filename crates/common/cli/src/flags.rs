//! Parses flags like etcd's programs: `--flag=value`, `--flag value`, `-w json`, `-wjson`. Boolean flags take a value
//! only after `=`. The error messages are those of etcd's parser.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::arguments::{Argument, Arguments, Syntax};
use crate::{go_text, secret};

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Bool,
    /// An integer.
    Int,
    /// A non-negative integer.
    Uint,
    /// A duration such as `5s`.
    Duration,
    /// A string.
    Text,
    /// Strings separated by commas. Repeating the flag appends to the list.
    List,
    /// One string for each occurrence of the flag. A string may be empty or contain commas. There is no default.
    Repeated,
}

/// The definition of a flag.
#[derive(Debug)]
pub struct Flag {
    /// The long name.
    pub name: &'static str,
    /// The one-letter name.
    pub short: Option<char>,
    /// The type of its value.
    pub kind: Kind,
    /// The default value as text.
    pub default: &'static str,
    /// One line of help.
    pub help: &'static str,
}

/// Defines a flag without a one-letter name.
pub const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag {
        name,
        short: None,
        kind,
        default,
        help,
    }
}

/// Defines a boolean flag that is off by default.
pub const fn switch(name: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Bool, "false", help)
}

/// Defines a text flag that is empty by default.
pub const fn text(name: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Text, "", help)
}

impl Flag {
    /// Replaces the help.
    pub const fn with_help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    /// Adds a one-letter name.
    pub const fn short(mut self, letter: char) -> Self {
        self.short = Some(letter);
        self
    }
}

/// The value of a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A value of [`Kind::Bool`].
    Bool(bool),
    /// A value of [`Kind::Int`].
    Int(i64),
    /// A value of [`Kind::Uint`].
    Uint(u64),
    /// A value of [`Kind::Duration`].
    Duration(Duration),
    /// A value of [`Kind::Text`].
    Text(String),
    /// A value of [`Kind::List`] or [`Kind::Repeated`].
    List(Vec<String>),
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bool(value) => value.fmt(f),
            Self::Int(value) => value.fmt(f),
            Self::Uint(value) => value.fmt(f),
            Self::Duration(value) => go_text::duration(*value).fmt(f),
            Self::Text(value) => value.fmt(f),
            Self::List(value) => write!(f, "[{}]", value.join(",")),
        }
    }
}

/// The flags that a command accepts, and their values.
#[derive(Clone, Debug, Default)]
pub struct ParsedFlags {
    known: Vec<&'static Flag>,
    set: BTreeMap<&'static str, Value>,
    /// The flags whose value a later argument has replaced.
    repeated: Vec<&'static str>,
}

/// Why a command line cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub enum ParseError {
    /// The command line contains `--help` or `-h`.
    Help,
    /// The command line is invalid.
    Wrong {
        /// The message, in the wording of etcd's parser.
        message: String,
        /// The name of an unknown long flag, for suggestions.
        unknown: Option<String>,
    },
}

fn wrong(message: String) -> ParseError {
    ParseError::Wrong {
        message,
        unknown: None,
    }
}

fn unknown(name: &str) -> ParseError {
    if Syntax::PFLAG.is_help(name) {
        return ParseError::Help;
    }
    ParseError::Wrong {
        message: format!("unknown flag: --{name}"),
        unknown: Some(name.to_owned()),
    }
}

impl ParsedFlags {
    /// Creates an instance that accepts these flags. None of them is set.
    pub fn new(known: Vec<&'static Flag>) -> Self {
        Self {
            known,
            ..Self::default()
        }
    }

    fn long(&self, name: &str) -> Option<&'static Flag> {
        self.known.iter().copied().find(|f| f.name == name)
    }

    fn short(&self, name: char) -> Option<&'static Flag> {
        self.known.iter().copied().find(|f| f.short == Some(name))
    }

    /// Whether `argument` is a flag whose value is the next argument. Used for flags before the name of a command.
    pub fn takes_next(&self, argument: &str) -> bool {
        if argument.contains('=') {
            return false;
        }
        if let Some(name) = argument.strip_prefix("--") {
            return name != "help" && self.long(name).is_none_or(|f| f.kind != Kind::Bool);
        }
        let mut chars = argument.chars();
        match (chars.next(), chars.next(), chars.next()) {
            (Some('-'), Some(name), None) => {
                name != 'h' && self.short(name).is_none_or(|f| f.kind != Kind::Bool)
            }
            _ => false,
        }
    }

    /// Sets a flag from text.
    ///
    /// # Errors
    /// The error message of etcd's parser for an invalid value.
    pub fn set(&mut self, flag: &'static Flag, text: &str) -> Result<(), String> {
        let value = match flag.kind {
            Kind::Bool => Value::Bool(go_text::parse_bool(text)?),
            Kind::Int => Value::Int(go_text::parse_int(text, 0)?),
            Kind::Uint => Value::Uint(go_text::parse_uint(text, 0)?),
            Kind::Duration => Value::Duration(go_text::parse_duration(text)?),
            Kind::Text => Value::Text(text.to_owned()),
            Kind::List | Kind::Repeated => {
                let mut list = match self.set.remove(flag.name) {
                    Some(Value::List(list)) => list,
                    _ => Vec::new(),
                };
                if flag.kind == Kind::Repeated {
                    list.push(text.to_owned());
                } else if !text.is_empty() {
                    list.extend(text.split(',').map(str::to_owned));
                }
                Value::List(list)
            }
        };
        let earlier = self.set.insert(flag.name, value);
        if earlier.is_some_and(|it| it != self.set[flag.name]) {
            self.repeated.push(flag.name);
        }
        Ok(())
    }

    fn set_named(&mut self, flag: &'static Flag, text: &str) -> Result<(), ParseError> {
        self.set(flag, text).map_err(|error| {
            let name = match flag.short {
                Some(short) => format!("-{short}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            wrong(format!(
                "invalid argument {} for {} flag: {error}",
                go_text::quote(text.as_bytes()),
                go_text::quote(name.as_bytes())
            ))
        })
    }

    /// Parses the arguments of a command and returns those that are not flags.
    ///
    /// # Errors
    /// [`ParseError`].
    pub fn parse(&mut self, words: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, ParseError> {
        let mut operands = Vec::new();
        let mut arguments = Arguments::new(&Syntax::PFLAG, words);
        while let Some(argument) = arguments.next() {
            match argument.map_err(wrong)? {
                Argument::Operand(operand) => operands.push(operand.clone()),
                Argument::Letters(letters) => self.parse_short(&letters, &mut arguments)?,
                Argument::Flag(name, value) => {
                    let flag = self.long(&name).ok_or_else(|| unknown(&name))?;
                    let value = arguments.value(&name, value, flag.kind == Kind::Bool);
                    self.set_named(flag, &value.map_err(wrong)?)?;
                }
            }
        }
        if operands.len() > 1 {
            self.refuse_detached_value(words)?;
        }
        // With its bytes replaced, the value of a flag would name another file or another key.
        let is_invalid = |word: &Vec<u8>| str::from_utf8(word).is_err() && !operands.contains(word);
        match words.iter().position(is_invalid) {
            Some(at) => Err(wrong(format!(
                "{} is not UTF-8, which the value of a flag must be",
                secret::hidden_argument(words, at).unwrap_or_else(|| go_text::quote(&words[at]))
            ))),
            None => Ok(operands),
        }
    }

    /// In `del k --prev-kv true`, the last word would be the end of a range.
    fn refuse_detached_value(&self, words: &[Vec<u8>]) -> Result<(), ParseError> {
        let texts = words.iter().map(|it| String::from_utf8_lossy(it));
        let texts = Vec::from_iter(texts.take_while(|it| it != "--"));
        for [name, value] in texts.array_windows() {
            let flag = name.strip_prefix("--").and_then(|it| self.long(it));
            if flag.is_some_and(|it| it.kind == Kind::Bool)
                && ["true", "false"].contains(&value.to_lowercase().as_str())
            {
                return Err(wrong(format!(
                    "{name} takes no value after a space: write {name}={value}, or put -- before {value} if that is a key or a value"
                )));
            }
        }
        Ok(())
    }

    /// Returns a warning for each flag that has lost a value.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.repeated.iter().map(|name| repeated(name))
    }

    fn parse_short(
        &mut self,
        text: &str,
        arguments: &mut Arguments<'_, Vec<u8>>,
    ) -> Result<(), ParseError> {
        let mut text = text;
        while let Some(name) = text.chars().next() {
            let rest = &text[name.len_utf8()..];
            let Some(flag) = self.short(name) else {
                if name == 'h' {
                    return Err(ParseError::Help);
                }
                // As in `-password=…` and `-uroot:…`, a secret may follow.
                let text = text.split(['=', ':']).next().unwrap_or_default();
                return Err(wrong(format!(
                    "unknown shorthand flag: '{name}' in -{text}"
                )));
            };
            let value = if let Some(value) = rest.strip_prefix('=').filter(|v| !v.is_empty()) {
                value.to_owned()
            } else if flag.kind == Kind::Bool {
                self.set_named(flag, "true")?;
                text = rest;
                continue;
            } else if !rest.is_empty() {
                rest.to_owned()
            } else if let Some(value) = arguments.next_value() {
                value
            } else {
                return Err(wrong(format!(
                    "flag needs an argument: '{name}' in -{text}"
                )));
            };
            return self.set_named(flag, &value);
        }
        Ok(())
    }

    /// The flags that the command accepts.
    pub fn known(&self) -> &[&'static Flag] {
        &self.known
    }

    /// Returns the index of the first argument that is neither a flag nor a flag's value. It is the name of a
    /// command.
    pub fn first_word(&self, arguments: &[Vec<u8>]) -> Option<usize> {
        let mut index = 0;
        while let Some(argument) = arguments.get(index) {
            if argument == b"--" {
                return None;
            }
            if !argument.starts_with(b"-") && !argument.is_empty() {
                return Some(index);
            }
            index += 1 + usize::from(self.takes_next(&String::from_utf8_lossy(argument)));
        }
        None
    }

    /// Whether the flag was set explicitly, on the command line or otherwise.
    pub fn changed(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Returns the value of a flag or its default; `None` if the command does not accept the flag.
    pub fn get(&self, name: &str) -> Option<Value> {
        if let Some(value) = self.set.get(name) {
            return Some(value.clone());
        }
        let flag = self.long(name)?;
        if flag.kind == Kind::Repeated {
            return Some(Value::List(Vec::new()));
        }
        let mut defaults = Self::default();
        // Cannot fail: a test parses the defaults of all flags.
        defaults.set(flag, flag.default).ok()?;
        defaults.set.remove(flag.name)
    }

    /// The value of a boolean flag.
    pub fn bool(&self, name: &str) -> bool {
        matches!(self.get(name), Some(Value::Bool(true)))
    }

    /// The value of an integer flag.
    pub fn int(&self, name: &str) -> i64 {
        match self.get(name) {
            Some(Value::Int(value)) => value,
            _ => 0,
        }
    }

    /// The value of a non-negative integer flag.
    pub fn uint(&self, name: &str) -> u64 {
        match self.get(name) {
            Some(Value::Uint(value)) => value,
            _ => 0,
        }
    }

    /// The value of a text flag.
    pub fn text(&self, name: &str) -> String {
        match self.get(name) {
            Some(Value::Text(value)) => value,
            _ => String::new(),
        }
    }

    /// The value of a text flag as a path; `None` if it is empty.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        let text = self.text(name);
        (!text.is_empty()).then(|| text.into())
    }

    /// The value of a duration flag.
    pub fn duration(&self, name: &str) -> Duration {
        match self.get(name) {
            Some(Value::Duration(value)) => value,
            _ => Duration::ZERO,
        }
    }

    /// The value of a list flag.
    pub fn list(&self, name: &str) -> Vec<String> {
        match self.get(name) {
            Some(Value::List(value)) => value,
            _ => Vec::new(),
        }
    }
}

/// The warning for a flag that is given again, with another value.
pub fn repeated(name: &str) -> String {
    format!("--{name} is given more than once; only its last value applies")
}

/// Formats the flags for a help page, one per line.
pub fn help(flags: &[&Flag]) -> String {
    let rows: Vec<(String, String)> = flags
        .iter()
        .map(|flag| {
            let short = flag.short.map_or("    ".to_owned(), |s| format!("-{s}, "));
            let kind = match flag.kind {
                Kind::Bool => "",
                Kind::Int => " int",
                Kind::Uint => " uint",
                Kind::Duration => " duration",
                Kind::Text => " string",
                Kind::List => " strings",
                Kind::Repeated => " stringArray",
            };
            let default = match (flag.kind, flag.default) {
                (Kind::Bool, "false")
                | (Kind::Text | Kind::Repeated, "")
                | (Kind::Int | Kind::Uint, "0") => String::new(),
                (Kind::Text, default) => format!(" (default \"{default}\")"),
                (Kind::List, default) => format!(" (default [{default}])"),
                (_, default) => format!(" (default {default})"),
            };
            (
                format!("  {short}--{}{kind}", flag.name),
                format!("{}{default}", flag.help),
            )
        })
        .collect();
    let width = rows.iter().map(|(left, _)| left.len()).max().unwrap_or(0);
    rows.iter()
        .map(|(left, right)| format!("{left:width$}   {right}\n"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    static FLAGS: [Flag; 4] = [
        flag("write-out", Kind::Text, "simple", "").short('w'),
        switch("hex", ""),
        switch("interactive", "").short('i'),
        flag("endpoints", Kind::List, "127.0.0.1:2379", ""),
    ];

    fn parse(words: &[&str]) -> Result<(ParsedFlags, Vec<String>), ParseError> {
        let mut values = ParsedFlags::new(FLAGS.iter().collect());
        let words: Vec<Vec<u8>> = words.iter().map(|w| w.as_bytes().to_vec()).collect();
        let rest = values.parse(&words)?;
        let rest = rest
            .iter()
            .map(|r| String::from_utf8_lossy(r).into_owned())
            .collect();
        Ok((values, rest))
    }

    fn error(words: &[&str]) -> String {
        match parse(words) {
            Err(ParseError::Wrong { message, .. }) => message,
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn every_flag_syntax_is_parsed() {
        let (values, rest) =
            parse(&["a", "-w", "json", "--hex", "--", "false", "--hex=x"]).unwrap();
        assert_eq!(values.text("write-out"), "json");
        assert!(values.bool("hex"));
        assert_eq!(rest, ["a", "false", "--hex=x"]);
        assert!(error(&["a", "--hex", "false"]).contains("write --hex=false"));
        let (values, _) = parse(&["-w", "json", "-w", "table", "--hex", "--hex"]).unwrap();
        assert_eq!(Vec::from_iter(values.warnings()), [repeated("write-out")]);
        assert_eq!(parse(&["-wjson"]).unwrap().0.text("write-out"), "json");
        assert_eq!(parse(&["-w=json"]).unwrap().0.text("write-out"), "json");
        assert_eq!(parse(&["-iw", "json"]).unwrap().0.text("write-out"), "json");
        assert_eq!(parse(&["-"]).unwrap().1, ["-"]);
        let (values, _) = parse(&["--endpoints=a,b", "--endpoints", "c"]).unwrap();
        assert_eq!(values.list("endpoints"), ["a", "b", "c"]);
        assert_eq!(parse(&[]).unwrap().0.list("endpoints"), ["127.0.0.1:2379"]);
        assert!(matches!(parse(&["-h"]), Err(ParseError::Help)));
        assert!(matches!(parse(&["--help"]), Err(ParseError::Help)));
    }

    #[test]
    fn flag_errors_match_etcds() {
        assert_eq!(error(&["--foo"]), "unknown flag: --foo");
        assert_eq!(error(&["-x"]), "unknown shorthand flag: 'x' in -x");
        assert_eq!(error(&["-ix"]), "unknown shorthand flag: 'x' in -x");
        assert_eq!(
            error(&["--endpoints"]),
            "flag needs an argument: --endpoints"
        );
        assert_eq!(error(&["-w"]), "flag needs an argument: 'w' in -w");
        assert_eq!(error(&["---x"]), "bad flag syntax: ---x");
        assert_eq!(
            error(&["--hex=maybe"]),
            r#"invalid argument "maybe" for "--hex" flag: strconv.ParseBool: parsing "maybe": invalid syntax"#
        );
    }
}
