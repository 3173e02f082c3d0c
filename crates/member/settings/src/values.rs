//! Reads the values of the server's flags from the command line, the environment or a configuration file.
//!
//! The syntax is that of Go's `flag` package: `-x`, `--x`, `--x=v`, `--x v`. A boolean only takes a value after `=`.
//! Every flag can also be set by a variable: `ETCD_` and its name in capitals.

use std::collections::BTreeMap;

use ferrite_cli::arguments::{Argument, Arguments, SHADOWED, Syntax};
use ferrite_cli::go_text;
use ferrite_cli::removed_flags::{Replacement, replacement};
use ferrite_cli::secret::{self, Secret};
use ferrite_net::web_pages::Origins;

use crate::feature_gates::Features;
use crate::file::{self, FileError, FileMistake};
use crate::flags::{FLAGS, Flag, Kind, env_name, find};
use crate::ignored_tls::{self, IgnoredSetting};
use crate::successors::Successor;
use crate::urls::{Url, parse_origins, parse_urls};

/// Why the arguments or variables are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// `-h` or `--help` was given.
    #[error("help requested")]
    Help,
    /// The command line cannot be parsed: prints the usage and exits with status 2.
    #[error("{0}")]
    Usage(String),
    /// A value is invalid: exits with status 1.
    #[error("{0}")]
    Invalid(String),
    /// A flag is also set by a variable: logs a fatal line and exits with status 1.
    #[error("{SHADOWED}: {0}")]
    Shadowed(String),
    /// Printed without a log line: exits with status 1.
    #[error("{0}")]
    Unlogged(String),
}

/// Something about the source of the settings that should be logged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FlagNotice {
    /// A configuration file was read, and all other settings are ignored.
    Loaded(String),
    /// A variable set a flag. Contains its name and value.
    Recognized(String, String),
    /// A variable that sets no flag. Its value is hidden, unless it is that of a removed flag.
    Unrecognized(String),
    /// A flag or variable that etcd has removed, and the argument that replaces it.
    Removed {
        /// The flag or variable.
        name: String,
        /// The argument; empty if it sets nothing.
        successor: String,
    },
    /// An unknown key in the configuration file.
    UnknownKey {
        /// The file.
        file: String,
        /// The line of the key.
        line: Option<usize>,
        /// The key, with its sections.
        key: String,
        /// The key that was probably meant.
        suggestion: Option<String>,
    },
    /// A flag or variable that asks for something else than the configuration file.
    BesideFile(String),
    /// A flag that is on the command line again, with another value.
    Repeated(&'static str),
    /// `ETCD_VERSION` sets no flag, but is common in containers.
    Version(String),
}

impl FlagNotice {
    /// Logs the notice.
    pub fn log(&self) {
        match self {
            FlagNotice::Loaded(path) => tracing::info!(
                path,
                "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided"
            ),
            FlagNotice::Recognized(name, value) => tracing::info!(
                "variable-name" = name,
                "variable-value" = value,
                "recognized and used environment variable"
            ),
            FlagNotice::Unrecognized(variable) => match suggest_variable(variable) {
                Some(suggestion) => tracing::warn!(
                    "environment-variable" = variable,
                    "did-you-mean" = suggestion,
                    "unrecognized environment variable"
                ),
                None => tracing::warn!(
                    "environment-variable" = variable,
                    "unrecognized environment variable"
                ),
            },
            FlagNotice::Removed { name, successor } => tracing::warn!(
                flag = name,
                successor,
                "this flag was removed from etcd; its successor is used"
            ),
            FlagNotice::UnknownKey {
                file,
                line,
                key,
                suggestion,
            } => tracing::warn!(
                path = file,
                line,
                key,
                "did-you-mean" = suggestion.as_deref().unwrap_or_default(),
                "unknown key in the configuration file; it sets nothing"
            ),
            FlagNotice::BesideFile(name) => {
                tracing::warn!("{name} has no effect beside --config-file; set it in the file");
            }
            FlagNotice::Repeated(name) => {
                tracing::warn!("{}", ferrite_cli::flags::repeated(name));
            }
            FlagNotice::Version(value) => tracing::warn!(
                key = "ETCD_VERSION",
                value,
                "cannot set special environment variable"
            ),
        }
    }
}

/// The flags that were set, and their source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Values {
    /// The values without passwords and tokens.
    given: BTreeMap<&'static str, String>,
    /// The whole values of the flags that contain a password or a token.
    secrets: BTreeMap<&'static str, Secret>,
    /// Things that should be logged, such as unknown variables.
    pub notices: Vec<FlagNotice>,
    /// Settings that are meant for TLS, and set nothing.
    pub(super) ignored_tls: Vec<IgnoredSetting>,
    /// What the configuration file does not say as it is meant.
    pub(super) file_mistakes: Vec<FileMistake>,
    file: Option<String>,
    /// The command line begins with `witness`.
    pub is_witness: bool,
}

/// Returns the variable that was probably meant by `NAME=value`.
fn suggest_variable(variable: &str) -> Option<String> {
    let (name, value) = variable.split_once('=').unwrap_or((variable, ""));
    let name = flag_of_variable(name)?;
    match replacement(&name) {
        Some(Replacement::Flag(new)) => return Some(env_name(new)),
        Some(Replacement::Gate(gate)) => {
            return Some(format!("{}={gate}={value}", env_name("feature-gates")));
        }
        Some(Replacement::Setting(new, fixed)) => {
            return Some(format!("{}={fixed}", env_name(new)));
        }
        Some(Replacement::Nothing { .. }) => return None,
        None => {}
    }
    let known = closest_flag(&name)?;
    // An empty value sets nothing, whatever its name.
    (known != name).then(|| env_name(known))
}

fn misplaced_secret(setting: &str) -> FlagError {
    FlagError::Invalid(format!(
        "{setting} contains a cluster secret: put the secret into a file, and name that with --cluster-secret-file"
    ))
}

/// Returns the name of the flag that a variable would set.
fn flag_of_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("ETCD_")?;
    Some(name.to_lowercase().replace('_', "-"))
}

fn closest_flag(name: &str) -> Option<&'static str> {
    // By their spelling, these names of etcd 2 are closer to the flags for a member's own certificate.
    match name {
        "ca-file" => return Some("trusted-ca-file"),
        "peer-ca-file" => return Some("peer-trusted-ca-file"),
        _ => {}
    }
    let shown = FLAGS.iter().filter(|flag| !flag.help.is_empty());
    ferrite_cli::closest(shown.map(|flag| flag.name), name)
}

impl Values {
    /// Parses the command line, without the program's name, and then the variables.
    ///
    /// # Errors
    /// Returns a [`FlagError`] with etcd's message.
    pub fn parse(
        arguments: &[String],
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, FlagError> {
        Values::parse_for_process(arguments, variables, str::to_owned)
    }

    /// Like [`Values::parse`], for another process. `locate` returns the path under which this one finds its files.
    ///
    /// # Errors
    /// The same as for [`Values::parse`].
    pub fn parse_for_process(
        arguments: &[String],
        variables: impl IntoIterator<Item = (String, String)>,
        locate: impl Fn(&str) -> String,
    ) -> Result<Self, FlagError> {
        let mut values = Values::default();
        let mut removed_gates = values.read_arguments(arguments)?;
        if values.bool("version") {
            return Ok(values);
        }
        let variables: BTreeMap<String, String> = variables
            .into_iter()
            .filter(|(name, _)| name.starts_with("ETCD_"))
            .collect();
        if let Some((name, _)) = variables.iter().find(|it| secret::has_cluster_secret(it.1)) {
            return Err(misplaced_secret(name));
        }
        let file = match values.text("config-file") {
            "" => variables.get("ETCD_CONFIG_FILE").map_or("", String::as_str),
            path => path,
        };
        if !file.is_empty() {
            let mut filed = Values::from_file(&locate(file))?;
            filed.note_beside_file(&values, &variables);
            return filed.with_secrets_apart();
        }
        values.read_variables(variables.clone(), &mut removed_gates)?;
        values.note_misspelled_checks(&variables);
        values.add_gates(&removed_gates);
        values.with_secrets_apart()
    }

    /// Moves passwords and tokens to where only [`Values::secret`] finds them. Refuses a cluster secret: as a name, a token or a
    /// path, it would reach the data directory.
    fn with_secrets_apart(mut self) -> Result<Self, FlagError> {
        for (flag, value) in &mut self.given {
            if secret::has_cluster_secret(value) {
                return Err(misplaced_secret(&format!("--{flag}")));
            }
            let shown = secret::shown(flag, value).into_owned();
            if shown != *value {
                self.secrets
                    .insert(*flag, std::mem::replace(value, shown).into());
            }
        }
        Ok(self)
    }

    /// Notes the flags and variables that ask for something else than the configuration file.
    fn note_beside_file(&mut self, arguments: &Values, variables: &BTreeMap<String, String>) {
        for flag in FLAGS
            .iter()
            .filter(|it| !["config-file", "version"].contains(&it.name))
        {
            let variable = env_name(flag.name);
            for (value, name) in [
                (arguments.given.get(flag.name), format!("--{}", flag.name)),
                (variables.get(&variable), variable),
            ] {
                let differs = |value: &str, other: &str| !is_same(flag.name, value, other);
                let Some(value) =
                    value.filter(|it| !it.is_empty() && differs(it, self.text(flag.name)))
                else {
                    continue;
                };
                if ignored_tls::flags().any(|it| it == flag.name) && differs(value, flag.default) {
                    let key = file::key_of(flag).unwrap_or_default();
                    let ignored = IgnoredSetting::BesideFile { name, key };
                    self.ignored_tls.push(ignored);
                } else {
                    self.notices.push(FlagNotice::BesideFile(name));
                }
            }
        }
    }

    /// Notes the variables that misspell a check of certificates which is not set otherwise.
    fn note_misspelled_checks(&mut self, variables: &BTreeMap<String, String>) {
        for (name, value) in variables {
            let is_off = value.is_empty() || go_text::parse_bool(value).is_ok_and(|on| !on);
            let meant = flag_of_variable(name).and_then(|it| ignored_tls::misspelled_check(&it));
            // `ETCD_CLIENT_CERT_PATH` is no misspelled switch.
            let fits = |flag: &str| find(flag).is_some_and(|it| check(it, value).is_ok());
            if let Some(flag) = meant.filter(|flag| !is_off && fits(flag) && !self.is_set(flag)) {
                self.ignored_tls.push(IgnoredSetting::Variable {
                    name: name.clone(),
                    meant: env_name(flag),
                });
            }
        }
    }

    /// Reads the command line. Returns the feature gates that replace removed flags.
    fn read_arguments(&mut self, arguments: &[String]) -> Result<Vec<String>, FlagError> {
        let mut arguments = Arguments::new(&Syntax::GO, arguments);
        // The previous argument, if it was a flag without a value.
        let mut bare: Option<String> = None;
        let mut removed_gates = Vec::new();
        while let Some(argument) = arguments.next() {
            let (name, value) = match argument.map_err(FlagError::Usage)? {
                Argument::Flag(name, value) => (name, value),
                Argument::Letters(letters) => (letters, None),
                Argument::Operand(word) => {
                    return Err(FlagError::Invalid(stray_argument(word, bare.as_deref())));
                }
            };
            let (flag, value) = match find(&name) {
                Some(flag) => (flag, value),
                None if Syntax::GO.is_help(&name) => return Err(FlagError::Help),
                None => {
                    let successor = Successor::of(&name, value.as_deref())
                        .ok_or_else(|| FlagError::Usage(unknown(&name, value.as_deref())))?;
                    self.note_removed(&format!("--{name}"), &successor);
                    bare = value.is_none().then(|| name.clone());
                    match successor {
                        Successor::Flag(flag, value) => (flag, value),
                        Successor::Gate(gate) => {
                            removed_gates.push(gate);
                            continue;
                        }
                        Successor::Off => continue,
                    }
                }
            };
            bare = (value.is_none() && flag.kind == Kind::Bool).then(|| flag.name.to_owned());
            let is_switch = matches!(flag.kind, Kind::Bool | Kind::Ignored);
            let value = arguments
                .value(&name, value, is_switch)
                .map_err(FlagError::Usage)?;
            check(flag, &value).map_err(|why| {
                FlagError::Usage(match flag.kind {
                    Kind::Bool => format!("invalid boolean value {value:?} for -{name}: {why}"),
                    _ => format!("invalid value {value:?} for flag -{name}: {why}"),
                })
            })?;
            let value = match flag.kind {
                // A repeated flag adds to the gates or addresses before it.
                _ if flag.kind == Kind::Gates || flag.name == "join" => {
                    joined(&[self.given.get(flag.name).map_or("", String::as_str), &value])
                }
                // An empty value keeps the previous URLs but marks the flag as set.
                Kind::Urls if value.is_empty() => self.text(flag.name).to_owned(),
                _ => value,
            };
            let adds = flag.kind == Kind::Gates || flag.name == "join";
            let earlier = self.given.insert(flag.name, value.clone());
            if earlier.is_some_and(|it| !adds && !is_same(flag.name, &it, &value)) {
                self.notices.push(FlagNotice::Repeated(flag.name));
            }
        }
        Ok(removed_gates)
    }

    fn note_removed(&mut self, name: &str, successor: &Successor) {
        self.notices.push(FlagNotice::Removed {
            name: name.to_owned(),
            successor: successor.argument(),
        });
    }

    /// Adds the feature gates that replace removed flags. Those of `--feature-gates` take precedence.
    fn add_gates(&mut self, gates: &[String]) {
        if gates.is_empty() {
            return;
        }
        let all = self.given.entry("feature-gates").or_default();
        // The last value of a gate applies.
        *all = joined(&[&gates.join(","), all]);
    }

    /// Reads all settings from a file.
    fn from_file(path: &str) -> Result<Self, FlagError> {
        let bytes = file::read_bytes(path).map_err(FlagError::Invalid)?;
        // etcd's messages do not name the file.
        let placed = |why: String| format!("{why} (in {path})");
        let contents = file::parse(bytes).map_err(|error| match error {
            FileError::Logged(why) => FlagError::Invalid(placed(why)),
            FileError::Unlogged(why) => FlagError::Unlogged(placed(why)),
        })?;
        let mut notices = vec![FlagNotice::Loaded(path.to_owned())];
        let removed = contents.removed.into_iter();
        notices.extend(removed.map(|(key, successor)| FlagNotice::Removed {
            name: key,
            successor: successor.line(),
        }));
        let place = |line: Option<usize>| line.map_or(path.to_owned(), |it| format!("{path}:{it}"));
        let at = |(key, line): (&str, usize)| (key.to_owned(), place(Some(line)));
        let mut file_mistakes = Vec::new();
        for (key, place) in contents.lines.repeated().map(at) {
            file_mistakes.push(FileMistake::Repeated { key, place });
        }
        for (key, place) in contents.lines.in_later_documents().map(at).take(1) {
            file_mistakes.push(FileMistake::LaterDocument { key, place });
        }
        for (key, number) in contents.bare_durations {
            let place = place(contents.lines.find(&key));
            file_mistakes.push(FileMistake::Nanoseconds { key, place, number });
        }
        let mut ignored_tls = Vec::new();
        let has_peer_ca = (contents.settings.iter())
            .any(|(flag, value)| *flag == "peer-trusted-ca-file" && !value.is_empty());
        for unknown in contents.unknown {
            let line = contents.lines.find(&unknown.key);
            // Many guides have this key. The CA alone makes the check that it asks for.
            let is_implied =
                has_peer_ca && unknown.key == "peer-transport-security.peer-client-cert-auth";
            if unknown.is_tls && !is_implied {
                ignored_tls.push(IgnoredSetting::Key {
                    key: unknown.key.clone(),
                    place: place(line),
                    meant: unknown.suggestion.clone(),
                });
            }
            notices.push(FlagNotice::UnknownKey {
                file: path.to_owned(),
                line,
                // Without a space after the colon, the value is part of the key.
                key: unknown.key.split(':').next().unwrap_or_default().to_owned(),
                suggestion: unknown.suggestion,
            });
        }
        Ok(Values {
            given: contents.settings.into_iter().collect(),
            secrets: BTreeMap::new(),
            notices,
            ignored_tls,
            file_mistakes,
            file: Some(path.to_owned()),
            is_witness: false,
        })
    }

    /// Whether the settings come from a configuration file.
    pub fn is_from_file(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the path of the configuration file.
    pub fn config_file(&self) -> Option<&str> {
        self.file.as_deref()
    }

    fn read_variables(
        &mut self,
        mut variables: BTreeMap<String, String>,
        removed_gates: &mut Vec<String>,
    ) -> Result<(), FlagError> {
        if let Some(version) = variables.remove("ETCD_VERSION").filter(|v| !v.is_empty()) {
            self.notices.push(FlagNotice::Version(version));
        }
        for flag in FLAGS {
            let name = env_name(flag.name);
            let Some(value) = variables.remove(&name) else {
                continue;
            };
            if self.given.contains_key(flag.name) {
                return Err(FlagError::Shadowed(name));
            }
            if value.is_empty() {
                variables.insert(name, value);
                continue;
            }
            check(flag, &value).map_err(|why| {
                FlagError::Invalid(format!("invalid value {value:?} for {name}: {why}"))
            })?;
            let shown = secret::shown(flag.name, &value).into_owned();
            self.notices.push(FlagNotice::Recognized(name, shown));
            self.given.insert(flag.name, value);
        }
        for (name, value) in variables {
            if !self.read_removed_variable(&name, &value, removed_gates) {
                let unrecognized = match flag_of_variable(&name).and_then(|it| replacement(&it)) {
                    Some(_) => format!("{name}={value}"),
                    None => secret::unknown_variable(&name, &value),
                };
                self.notices.push(FlagNotice::Unrecognized(unrecognized));
            }
        }
        Ok(())
    }

    /// Sets the successor of a removed variable. Returns `false` if there is none, if it is set already, or if the value
    /// is invalid: etcd ignores such variables.
    fn read_removed_variable(
        &mut self,
        variable: &str,
        value: &str,
        removed_gates: &mut Vec<String>,
    ) -> bool {
        let Some(successor) = flag_of_variable(variable)
            .filter(|_| !value.is_empty())
            .and_then(|name| Successor::of(&name, Some(value)))
        else {
            return false;
        };
        if let Successor::Flag(flag, Some(value)) = &successor {
            if self.given.contains_key(flag.name) || check(flag, value).is_err() {
                return false;
            }
            self.given.insert(flag.name, value.clone());
        }
        self.note_removed(variable, &successor);
        if let Successor::Gate(gate) = successor {
            removed_gates.push(gate);
        }
        true
    }

    /// Whether the flag was set by an argument, a variable or the file.
    pub fn is_set(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Returns the value, without secrets, or the default. Returns an empty string for an unknown flag.
    pub fn text(&self, name: &str) -> &str {
        (self.given.get(name)).map_or_else(|| self.default_of(name), String::as_str)
    }

    /// Returns the default of a flag. With the cluster secret, the default URLs have TLS.
    pub fn default_of(&self, name: &str) -> &'static str {
        let secret = self.given.get("cluster-secret-file");
        let has_secret = secret.is_some_and(|path| !path.is_empty());
        match find(name).map_or("", |flag| flag.default) {
            "http://localhost:2379" if has_secret => "https://localhost:2379",
            "http://localhost:2380" if has_secret => "https://localhost:2380",
            default => default,
        }
    }

    /// Returns the value of a flag that may contain a password or a token.
    pub fn secret(&self, name: &str) -> Secret {
        let whole = self.secrets.get(name).cloned();
        whole.unwrap_or_else(|| self.text(name).into())
    }

    /// Returns the items of a list flag. An empty value that was set explicitly gives one empty item.
    pub fn list(&self, name: &str) -> Vec<String> {
        let between = match self.is_from_file() && self.is_set(name) {
            true => file::LIST_SEPARATOR,
            false => ',',
        };
        let text = self.text(name);
        if text.is_empty() && !self.is_set(name) {
            return Vec::new();
        }
        text.split(between).map(str::to_owned).collect()
    }

    /// Returns a validated boolean.
    pub fn bool(&self, name: &str) -> bool {
        go_text::parse_bool(self.text(name)).unwrap_or(false)
    }

    /// Returns a validated unsigned integer.
    pub fn unsigned(&self, name: &str) -> u64 {
        parse_unsigned(self.text(name)).unwrap_or(0)
    }

    /// Returns a validated signed integer.
    pub fn signed(&self, name: &str) -> i64 {
        go_text::parse_int(self.text(name), 0).unwrap_or(0)
    }

    /// Returns a validated duration.
    pub fn duration(&self, name: &str) -> std::time::Duration {
        parse_duration(self.text(name)).unwrap_or_default()
    }

    /// Returns the validated feature gates.
    pub fn features(&self, name: &str) -> Features {
        Features::parse(self.text(name)).unwrap_or_default()
    }

    /// Returns the validated origins.
    pub fn origins(&self, name: &str) -> Origins {
        parse_origins(self.text(name)).unwrap_or_default()
    }

    /// Returns a validated list of URLs.
    pub fn urls(&self, name: &str) -> Vec<Url> {
        match self.text(name) {
            "" => Vec::new(),
            text => parse_urls(text).unwrap_or_default(),
        }
    }
}

/// Whether two values of a member's flag mean the same.
pub(super) fn is_same(flag: &str, one: &str, other: &str) -> bool {
    match find(flag).map(|it| &it.kind) {
        Some(Kind::Bool) => go_text::parse_bool(one) == go_text::parse_bool(other),
        Some(Kind::Duration) => parse_duration(one) == parse_duration(other),
        _ => one
            .split([',', file::LIST_SEPARATOR])
            .eq(other.split([',', file::LIST_SEPARATOR])),
    }
}

/// Joins lists of feature gates.
fn joined(lists: &[&str]) -> String {
    let given: Vec<&str> = lists
        .iter()
        .copied()
        .filter(|list| !list.is_empty())
        .collect();
    given.join(",")
}

/// Describes an argument that belongs to no flag. `bare` is the flag before it, if that had no value.
fn stray_argument(word: &str, bare: Option<&str>) -> String {
    let text = format!("{word:?} is not a valid flag");
    if let (Some(flag), Ok(_)) = (bare, go_text::parse_bool(word)) {
        return format!("{text}: write --{flag}={word}");
    }
    match bare.is_none() && word.len() > 3 {
        true if !ferrite_cli::similar(["gateway", "grpc-proxy"].into_iter(), word).is_empty() => {
            format!("{text}, and the commands are gateway and grpc-proxy")
        }
        _ => text,
    }
}

/// Describes a flag that cannot be used: it is unknown, has no successor, or has an invalid value.
fn unknown(name: &str, value: Option<&str>) -> String {
    let text = format!("flag provided but not defined: -{name}");
    match replacement(name) {
        Some(Replacement::Nothing { why, .. }) => format!("{text}\n--{name} {why}"),
        // Only a switch has a successor that depends on its value.
        Some(_) => {
            let value = value.unwrap_or_default();
            format!("invalid boolean value {value:?} for -{name}: parse error")
        }
        None => match closest_flag(name) {
            Some(known) => format!("{text}\nDid you mean --{known}?"),
            None => text,
        },
    }
}

fn check(flag: &Flag, value: &str) -> Result<(), String> {
    match flag.kind {
        Kind::Text | Kind::Ignored => Ok(()),
        Kind::Bool => go_text::parse_bool(value)
            .map(drop)
            .map_err(|_| "parse error".into()),
        Kind::Unsigned => parse_unsigned(value)
            .map(drop)
            .ok_or_else(|| "parse error".into()),
        Kind::Signed => go_text::parse_int(value, 0)
            .map(drop)
            .map_err(|_| "parse error".into()),
        Kind::Duration => parse_duration(value)
            .map(drop)
            .ok_or_else(|| "parse error".into()),
        Kind::Urls if value.is_empty() => Ok(()),
        Kind::Urls => parse_urls(value).map(drop),
        Kind::Uint32 => parse_uint32(value).map(drop),
        Kind::Origins => parse_origins(value).map(drop),
        Kind::Gates => Features::parse(value).map(drop),
        Kind::OneOf(words) if words.contains(&value) => Ok(()),
        Kind::OneOf(_) => Err("invalid value".into()),
        Kind::SomeOf(words) => match value.split(',').find(|word| !words.contains(word)) {
            Some(word) => Err(format!("invalid value {word:?}")),
            None => Ok(()),
        },
    }
}

fn parse_unsigned(text: &str) -> Option<u64> {
    go_text::parse_uint(text, 0).ok()
}

fn parse_uint32(text: &str) -> Result<u32, String> {
    let invalid_number = |why: &str| format!("strconv.ParseUint: parsing {text:?}: {why}");
    match parse_unsigned(text) {
        Some(number) => u32::try_from(number).map_err(|_| invalid_number("value out of range")),
        None => Err(invalid_number("invalid syntax")),
    }
}

/// Parses a duration in Go's format: numbers, possibly with fractions, each with a unit. Negative ones become zero.
pub fn parse_duration(text: &str) -> Option<std::time::Duration> {
    go_text::parse_duration(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_gates::Feature;

    #[test]
    fn a_config_file_overrides_flags_and_variables() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("etcd.yml");
        std::fs::write(&path, "name: filed\nmax-wals: 3\n").expect("a file");
        let path = path.display().to_string();
        let flag = format!("--config-file={path}");
        for (arguments, variables) in [
            (
                &[flag.as_str(), "--name=other"][..],
                &[("ETCD_MAX_WALS", "7")][..],
            ),
            (&["--name=other"], &[("ETCD_CONFIG_FILE", path.as_str())]),
        ] {
            let values = parse(arguments, variables).expect("valid");
            assert_eq!(values.text("name"), "filed");
            assert_eq!(values.unsigned("max-wals"), 3);
            let ignored = FlagNotice::BesideFile("--name".into());
            assert_eq!(
                values.notices[..2],
                [FlagNotice::Loaded(path.clone()), ignored]
            );
        }
        assert_eq!(
            parse(&["--config-file=/nonexistent"], &[]),
            Err(FlagError::Invalid(
                "open /nonexistent: no such file or directory".into()
            ))
        );
    }

    fn parse(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Values, FlagError> {
        let arguments: Vec<String> = arguments.iter().map(|a| (*a).to_owned()).collect();
        Values::parse(
            &arguments,
            variables
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned())),
        )
    }

    #[test]
    fn all_four_spellings_and_the_variable_set_a_flag() {
        for arguments in [
            &["-name", "a"][..],
            &["--name", "a"],
            &["--name=a"],
            &["-name=a"],
        ] {
            assert_eq!(parse(arguments, &[]).expect("valid").text("name"), "a");
        }
        assert_eq!(
            parse(&[], &[("ETCD_NAME", "a")])
                .expect("valid")
                .text("name"),
            "a"
        );
        assert_eq!(parse(&[], &[]).expect("valid").text("name"), "default");
        assert!(
            !parse(&["--pre-vote=false"], &[])
                .expect("valid")
                .bool("pre-vote")
        );
    }

    #[test]
    fn errors_have_etcds_texts() {
        let usage = |text: &str| Err(FlagError::Usage(text.to_owned()));
        let invalid = |text: &str| Err(FlagError::Invalid(text.to_owned()));
        assert_eq!(
            parse(&["--bogus"], &[]),
            usage("flag provided but not defined: -bogus")
        );
        assert_eq!(
            parse(&["--datadir", "x"], &[]),
            usage("flag provided but not defined: -datadir\nDid you mean --data-dir?")
        );
        for side in ["", "peer-"] {
            assert_eq!(
                parse(&[&format!("--{side}ca-file"), "x"], &[]),
                usage(&format!(
                    "flag provided but not defined: -{side}ca-file\nDid you mean --{side}trusted-ca-file?"
                ))
            );
        }
        assert_eq!(
            parse(&["--pre-vote", "false"], &[]),
            invalid("\"false\" is not a valid flag: write --pre-vote=false")
        );
        assert_eq!(
            parse(&["gateways", "start"], &[]),
            invalid(
                "\"gateways\" is not a valid flag, and the commands are gateway and grpc-proxy"
            )
        );
        assert_eq!(
            parse(&["--name"], &[]),
            usage("flag needs an argument: -name")
        );
        assert_eq!(
            parse(&["--heartbeat-interval", "abc"], &[]),
            usage("invalid value \"abc\" for flag -heartbeat-interval: parse error")
        );
        assert_eq!(
            parse(&["--pre-vote=maybe"], &[]),
            usage("invalid boolean value \"maybe\" for -pre-vote: parse error")
        );
        assert_eq!(
            parse(&["--listen-client-urls", "foo"], &[]),
            usage(
                "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo"
            )
        );
        assert_eq!(parse(&["foo"], &[]), invalid("\"foo\" is not a valid flag"));
        assert_eq!(
            parse(&[], &[("ETCD_ELECTION_TIMEOUT", "x")]),
            invalid("invalid value \"x\" for ETCD_ELECTION_TIMEOUT: parse error")
        );
        assert_eq!(
            parse(&["--name", "a"], &[("ETCD_NAME", "b")]),
            Err(FlagError::Shadowed("ETCD_NAME".into()))
        );
        assert_eq!(
            parse(&["--initial-cluster-state", "odd"], &[]),
            usage("invalid value \"odd\" for flag -initial-cluster-state: invalid value")
        );
        assert_eq!(
            parse(&["--v2-deprecation", "not-yet"], &[]),
            usage("invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"")
        );
        // An ignored flag takes no value.
        assert_eq!(
            parse(&["--force", "x"], &[]),
            invalid("\"x\" is not a valid flag")
        );
        for gone in [
            "discovery",
            "discovery-proxy",
            "proxy",
            "enable-v2",
            "log-package-levels",
        ] {
            let arguments = [format!("--{gone}=x")];
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            let Err(FlagError::Usage(text)) = parse(&arguments, &[]) else {
                panic!("{gone} is accepted");
            };
            assert!(
                text.starts_with(&format!("flag provided but not defined: -{gone}\n")),
                "{text}"
            );
        }
        assert_eq!(
            parse(&["--debug=maybe"], &[]),
            usage("invalid boolean value \"maybe\" for -debug: parse error")
        );
        assert_eq!(parse(&["-h"], &[]), Err(FlagError::Help));
    }

    #[test]
    fn removed_flags_set_their_successors() {
        let arguments = [
            "--experimental-initial-corrupt-check=true",
            "--experimental-watch-progress-notify-interval=5s",
            "--experimental-max-learners",
            "3",
            "--feature-gates=LeaseCheckpoint=false",
            "--experimental-enable-lease-checkpoint",
            "--debug=false",
        ];
        let variables = [
            ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "1"),
            ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h"),
            ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "5"),
            ("ETCD_EXPERIMENTAL_DOWNGRADE_CHECK_TIME", "soon"),
        ];
        let values = parse(&arguments, &variables).expect("valid");
        let features = values.features("feature-gates");
        assert!(features.enabled(Feature::InitialCorruptCheck));
        assert!(features.enabled(Feature::CompactHashCheck));
        assert!(!features.enabled(Feature::LeaseCheckpoint));
        assert_eq!(values.text("watch-progress-notify-interval"), "5s");
        assert_eq!(values.signed("max-learners"), 3);
        assert_eq!(values.text("corrupt-check-time"), "1h");
        assert!(!values.is_set("log-level"));
        let removed = |name: &str, successor: &str| FlagNotice::Removed {
            name: name.to_owned(),
            successor: successor.to_owned(),
        };
        let ignored = |variable: &str| FlagNotice::Unrecognized(variable.to_owned());
        assert_eq!(
            values.notices,
            [
                removed(
                    "--experimental-initial-corrupt-check",
                    "--feature-gates=InitialCorruptCheck=true"
                ),
                removed(
                    "--experimental-watch-progress-notify-interval",
                    "--watch-progress-notify-interval=5s"
                ),
                removed("--experimental-max-learners", "--max-learners"),
                removed(
                    "--experimental-enable-lease-checkpoint",
                    "--feature-gates=LeaseCheckpoint=true"
                ),
                removed("--debug", ""),
                removed(
                    "ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED",
                    "--feature-gates=CompactHashCheck=true"
                ),
                removed(
                    "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME",
                    "--corrupt-check-time=1h"
                ),
                ignored("ETCD_EXPERIMENTAL_DOWNGRADE_CHECK_TIME=soon"),
                ignored("ETCD_EXPERIMENTAL_MAX_LEARNERS=5"),
            ]
        );
    }

    #[test]
    fn an_empty_list_of_urls_leaves_the_default_and_empty_origins_are_refused() {
        for (flag, urls) in [
            ("listen-client-urls", "http://localhost:2379"),
            ("advertise-client-urls", "http://localhost:2379"),
            ("listen-peer-urls", "http://localhost:2380"),
            ("initial-advertise-peer-urls", "http://localhost:2380"),
        ] {
            let values = parse(&[&format!("--{flag}=")], &[]).expect("valid");
            assert_eq!(values.urls(flag), parse_urls(urls).expect("valid"));
            assert!(values.is_set(flag));
            let values = parse(&[], &[(&env_name(flag), "")]).expect("valid");
            assert_eq!(values.urls(flag), parse_urls(urls).expect("valid"));
            let given = format!("--{flag}=http://127.0.0.1:1");
            let values = parse(&[&given, &format!("--{flag}=")], &[]).expect("valid");
            assert_eq!(values.text(flag), "http://127.0.0.1:1");
        }
        let values = parse(&["--listen-metrics-urls="], &[]).expect("valid");
        assert_eq!(values.urls("listen-metrics-urls"), []);
        assert_eq!(
            parse(&["--cors="], &[]),
            Err(FlagError::Usage(
                "invalid value \"\" for flag -cors: URL scheme must be http, https, unix, or unixs: ".into()
            ))
        );
    }

    #[test]
    fn list_values_keep_empty_items_and_spaces() {
        let values = parse(&["--peer-cert-allowed-cn=", "--cipher-suites=a, b"], &[]);
        let values = values.expect("valid");
        assert_eq!(values.list("peer-cert-allowed-cn"), [""]);
        assert_eq!(values.list("cipher-suites"), ["a", " b"]);
        assert_eq!(values.list("client-cert-allowed-hostname"), [""; 0]);
    }

    #[test]
    fn numbers_are_parsed_as_in_go() {
        let values = parse(
            &[
                "--snapshot-count=1_000",
                "--max-wals=0x1_f",
                "--max-txn-ops=017",
                "--backend-batch-limit=-5",
                "--compaction-batch-limit=-5",
                "--max-learners=-1",
            ],
            &[],
        );
        let values = values.expect("valid");
        assert_eq!(values.unsigned("snapshot-count"), 1000);
        assert_eq!(values.unsigned("max-wals"), 31);
        assert_eq!(values.unsigned("max-txn-ops"), 15);
        assert_eq!(values.signed("backend-batch-limit"), -5);
        assert_eq!(values.signed("max-learners"), -1);
        for bad in ["1__0", "_1", "1_", "0x", "08", "-1", "+1"] {
            assert!(
                parse(&[&format!("--snapshot-count={bad}")], &[]).is_err(),
                "{bad}"
            );
        }
    }

    #[test]
    fn unknown_variables_only_warn() {
        let values = parse(&[], &[("ETCD_BOGUS", "1")]).expect("valid");
        assert_eq!(
            values.notices,
            [FlagNotice::Unrecognized("ETCD_BOGUS=***".to_owned())]
        );
        assert_eq!(suggest_variable("ETCD_BOGUS=1"), None);
        assert_eq!(
            suggest_variable("ETCD_CERT_FLE=x").as_deref(),
            Some("ETCD_CERT_FILE")
        );
        assert_eq!(
            suggest_variable("ETCD_EXPERIMENTAL_MAX_LEARNERS=2").as_deref(),
            Some("ETCD_MAX_LEARNERS")
        );
        assert_eq!(
            suggest_variable("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=true").as_deref(),
            Some("ETCD_FEATURE_GATES=InitialCorruptCheck=true")
        );
    }

    #[test]
    fn durations_are_parsed_as_in_go() {
        use std::time::Duration;
        assert_eq!(parse_duration("1m30s"), Some(Duration::from_secs(90)));
        assert_eq!(parse_duration("1.5h"), Some(Duration::from_secs(5400)));
        assert_eq!(parse_duration("100ms"), Some(Duration::from_millis(100)));
        assert_eq!(parse_duration("5"), None);
        assert_eq!(parse_duration(""), None);
    }
}
