//! `--config-file`: the keys of the file, the types of their values, and the flag that each sets.
//!
//! Keys are the names of the flags in the common table; this module lists those that differ or are missing in files.
//! Durations have a unit or are nanoseconds, lists of URLs are one string, and unknown keys set nothing. Error messages
//! are those of Go's YAML and JSON decoders, followed by the line and the cause.

use std::time::Duration;

use ferrite_cli::go_text;
use ferrite_cli::removed_flags::replacement;

use crate::feature_gates::Features;
use crate::flags::{FLAGS, Flag, Kind};
use crate::ignored_tls::{self, SECTIONS};
use crate::successors::{self, Successor};
use crate::urls::{parse_origins, parse_urls};
use crate::yaml::{self, KeyLines, Yaml};
use crate::yaml_text;

/// Maximum size of the file in bytes. A configuration takes a few kilobytes.
const BYTES_MAX: u64 = 1 << 20;

/// Flags that a file cannot set.
const NOT_IN_FILES: &[&str] = &[
    "raft-read-timeout",
    "raft-write-timeout",
    "discovery-fallback",
    "config-file",
    "version",
];

/// Settings without a flag, which only a file can set, as in etcd. Their name is the path of the key.
pub const FILE_ONLY: &[Flag] = &[
    file_only(
        CLIENT_ALLOWED_CN,
        Kind::Text,
        "Common names; a client certificate must have one of them.",
    ),
    file_only(
        CLIENT_SKIP_SAN,
        Kind::Bool,
        "For --listen-metrics-urls: do not check a client certificate against the address that the client connects from.",
    ),
    file_only(
        DISCOVERY_SEND,
        Kind::Signed,
        "Maximum size of a request to the discovery service, in bytes; 0 means 2 MiB.",
    ),
    file_only(
        DISCOVERY_RECV,
        Kind::Signed,
        "Maximum size of a response from the discovery service, in bytes; 0 means 2 GiB.",
    ),
    file_only(
        DISCOVERY_SERVER_NAME,
        Kind::Text,
        "Name that the discovery service's certificate must be valid for, if not its host name.",
    ),
    file_only(
        DISCOVERY_AUTH_TOKEN,
        Kind::Text,
        "Authentication token for the discovery service, instead of user and password.",
    ),
];

/// Allowed common names of client certificates.
pub const CLIENT_ALLOWED_CN: &str = "client-transport-security.allowed-cn";
/// Do not check a client's certificate against its address.
pub const CLIENT_SKIP_SAN: &str = "client-transport-security.skip-client-san-verification";
/// Maximum size of a request to the discovery service, in bytes.
pub const DISCOVERY_SEND: &str = "discovery-config.client.max-request-bytes";
/// Maximum size of a response from the discovery service, in bytes.
pub const DISCOVERY_RECV: &str = "discovery-config.client.max-recv-bytes";
/// Server name that the discovery service's certificate must be valid for.
pub const DISCOVERY_SERVER_NAME: &str = "discovery-config.client.secure.server-name";
/// Authentication token for the discovery service.
pub const DISCOVERY_AUTH_TOKEN: &str = "discovery-config.client.auth.token";

const fn file_only(name: &'static str, kind: Kind, help: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default: "",
        group: "",
        help,
    }
}

/// Separates the items of a list. Not a comma, because an item such as a company's name may contain one.
pub const LIST_SEPARATOR: char = '\u{1f}';

/// Text flags that are lists in a file.
const LISTS: &[&str] = &["log-outputs", "cipher-suites"];

/// A key within a section, and the flag that it sets.
struct Nested {
    section: &'static [&'static str],
    key: &'static str,
    flag: &'static str,
    list: bool,
}

const fn nested(section: &'static [&'static str], key: &'static str, flag: &'static str) -> Nested {
    Nested {
        section,
        key,
        flag,
        list: false,
    }
}

const fn nested_list(
    section: &'static [&'static str],
    key: &'static str,
    flag: &'static str,
) -> Nested {
    Nested {
        section,
        key,
        flag,
        list: true,
    }
}

const CLIENT: &[&str] = &[SECTIONS[0]];
const PEER: &[&str] = &[SECTIONS[1]];
const SOCKETS: &[&str] = &["socket-options"];
const DISCOVERY: &[&str] = &["discovery-config"];
const DISCOVERY_CLIENT: &[&str] = &["discovery-config", "client"];
const DISCOVERY_SECURE: &[&str] = &["discovery-config", "client", "secure"];
const DISCOVERY_AUTH: &[&str] = &["discovery-config", "client", "auth"];

const NESTED: &[Nested] = &[
    nested(CLIENT, "cert-file", "cert-file"),
    nested(CLIENT, "key-file", "key-file"),
    nested(CLIENT, "client-cert-file", "client-cert-file"),
    nested(CLIENT, "client-key-file", "client-key-file"),
    nested(CLIENT, "client-cert-auth", "client-cert-auth"),
    nested(CLIENT, "trusted-ca-file", "trusted-ca-file"),
    nested(CLIENT, "crl-file", "client-crl-file"),
    nested(CLIENT, "auto-tls", "auto-tls"),
    nested_list(CLIENT, "allowed-cn", CLIENT_ALLOWED_CN),
    nested_list(CLIENT, "allowed-hostname", "client-cert-allowed-hostname"),
    nested(CLIENT, "skip-client-san-verification", CLIENT_SKIP_SAN),
    nested(PEER, "cert-file", "peer-cert-file"),
    nested(PEER, "key-file", "peer-key-file"),
    nested(PEER, "client-cert-file", "peer-client-cert-file"),
    nested(PEER, "client-key-file", "peer-client-key-file"),
    nested(PEER, "client-cert-auth", "peer-client-cert-auth"),
    nested(PEER, "trusted-ca-file", "peer-trusted-ca-file"),
    nested(PEER, "crl-file", "peer-crl-file"),
    nested(PEER, "auto-tls", "peer-auto-tls"),
    nested_list(PEER, "allowed-cn", "peer-cert-allowed-cn"),
    nested_list(PEER, "allowed-hostname", "peer-cert-allowed-hostname"),
    nested(
        PEER,
        "skip-client-san-verification",
        "peer-skip-client-san-verification",
    ),
    nested(SOCKETS, "reuse-port", "socket-reuse-port"),
    nested(SOCKETS, "reuse-address", "socket-reuse-address"),
    nested(DISCOVERY, "token", "discovery-token"),
    nested_list(DISCOVERY_CLIENT, "endpoints", "discovery-endpoints"),
    nested(DISCOVERY_CLIENT, "dial-timeout", "discovery-dial-timeout"),
    nested(
        DISCOVERY_CLIENT,
        "request-timeout",
        "discovery-request-timeout",
    ),
    nested(
        DISCOVERY_CLIENT,
        "keepalive-time",
        "discovery-keepalive-time",
    ),
    nested(
        DISCOVERY_CLIENT,
        "keepalive-timeout",
        "discovery-keepalive-timeout",
    ),
    nested(DISCOVERY_CLIENT, "max-request-bytes", DISCOVERY_SEND),
    nested(DISCOVERY_CLIENT, "max-recv-bytes", DISCOVERY_RECV),
    nested(DISCOVERY_SECURE, "cert", "discovery-cert"),
    nested(DISCOVERY_SECURE, "key", "discovery-key"),
    nested(DISCOVERY_SECURE, "cacert", "discovery-cacert"),
    nested(DISCOVERY_SECURE, "server-name", DISCOVERY_SERVER_NAME),
    nested(
        DISCOVERY_SECURE,
        "insecure-transport",
        "discovery-insecure-transport",
    ),
    nested(
        DISCOVERY_SECURE,
        "insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    nested(DISCOVERY_AUTH, "username", "discovery-user"),
    nested(DISCOVERY_AUTH, "password", "discovery-password"),
    nested(DISCOVERY_AUTH, "token", DISCOVERY_AUTH_TOKEN),
];

/// Why a file is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileError {
    /// Reported in a log line.
    Logged(String),
    /// Printed without a log line, as etcd does for lists of URLs.
    Unlogged(String),
}

/// The shortest duration that a configuration file may give as a number of nanoseconds. A smaller number is meant as seconds or
/// milliseconds.
const BARE_DURATION_MIN: Duration = Duration::from_millis(1);

/// A mistake in the configuration file. `place` is the file with the line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FileMistake {
    #[error("the key {key} in {place} replaces an earlier one; keep one of them")]
    Repeated { key: String, place: String },
    #[error("the key {key} in {place} sets nothing; remove the line --- above it")]
    LaterDocument { key: String, place: String },
    #[error(
        "the key {key} in {place} means {number} nanoseconds; write a unit, as in {number}s or {number}ms"
    )]
    Nanoseconds {
        key: String,
        place: String,
        number: u64,
    },
}

/// Reads a file. Returns the flags that it sets, with values as on a command line.
///
/// # Errors
/// Returns a [`FileError`] with etcd's message.
pub fn read(path: &str) -> Result<Vec<(&'static str, String)>, FileError> {
    Ok(parse(read_bytes(path).map_err(FileError::Logged)?)?.settings)
}

/// The contents of a file.
#[derive(Debug)]
pub struct Contents {
    /// The flags that it sets, with values as on a command line.
    pub settings: Vec<(&'static str, String)>,
    /// Keys of removed flags, and what they set instead.
    pub removed: Vec<(String, Successor)>,
    /// The keys that set nothing.
    pub unknown: Vec<UnknownKey>,
    /// The keys whose duration is a small number without a unit, with that number.
    pub(super) bare_durations: Vec<(String, u64)>,
    /// Where the keys are.
    pub(super) lines: KeyLines,
}

/// A key that sets nothing.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownKey {
    /// The key, with its sections.
    pub key: String,
    /// The key that was probably meant.
    pub suggestion: Option<String>,
    /// Whether it is meant for TLS.
    pub is_tls: bool,
}

/// Reads the bytes of a file. The message of an error names the file.
pub(super) fn read_bytes(path: &str) -> Result<Vec<u8>, String> {
    let failed = |error: std::io::Error| format!("open {path}: {}", go_text::system(&error));
    let size = std::fs::metadata(path).map_err(failed)?;
    if size.is_file() && size.len() > BYTES_MAX {
        return Err(format!(
            "{path} has {} bytes, a configuration file may have {BYTES_MAX}: is it the right file?",
            size.len()
        ));
    }
    if size.is_dir() {
        return Err(format!("read {path}: is a directory"));
    }
    std::fs::read(path).map_err(failed)
}

/// Like [`read`], but takes the file's bytes, and also returns the keys that need a notice.
///
/// # Errors
/// Returns a [`FileError`] with etcd's message.
pub fn parse(bytes: Vec<u8>) -> Result<Contents, FileError> {
    let text = go_text::decode_text(&bytes)
        .map_err(|error| invalid_yaml(format!("invalid characters; {error}")))?;
    let text = yaml_text::prepare(&text);
    let mut tree = yaml::parse(&text).map_err(invalid_yaml)?;
    let removed = successors::replace_keys(&mut tree);
    let lines = KeyLines::of(&text);
    Ok(Contents {
        settings: settings(&tree).map_err(|mistake| mistake.explained(&text, &lines, &removed))?,
        removed,
        unknown: unknown_keys(&tree),
        bare_durations: bare_durations(&tree),
        lines,
    })
}

fn bare_durations(tree: &Yaml) -> Vec<(String, u64)> {
    let bare = |key: String| {
        let Yaml::Int(number) = key.split('.').try_fold(tree, Yaml::get)? else {
            return None;
        };
        let nanoseconds = u64::try_from(*number).ok().filter(|it| *it > 0)?;
        (Duration::from_nanos(nanoseconds) < BARE_DURATION_MIN).then_some((key, nanoseconds))
    };
    let durations = FLAGS.iter().filter(|it| it.kind == Kind::Duration);
    durations.filter_map(key_of).filter_map(bare).collect()
}

/// A value that its key does not accept.
struct Mistake {
    /// etcd's message.
    error: FileError,
    /// The key with its sections; empty for the whole file.
    key: String,
    /// What to write instead; `None` where keys are expected.
    advice: Option<String>,
}

impl Mistake {
    fn of_section(key: &str, message: String) -> Self {
        Mistake {
            error: FileError::Logged(message),
            key: key.to_owned(),
            advice: None,
        }
    }

    /// Appends the line and the cause to etcd's message.
    fn explained(
        mut self,
        text: &str,
        lines: &KeyLines,
        removed: &[(String, Successor)],
    ) -> FileError {
        let old_key = removed.iter().find_map(|(old, successor)| match successor {
            Successor::Flag(flag, _) => (key_of(flag)? == self.key).then_some(old),
            Successor::Gate(_) => (self.key == "feature-gates").then_some(old),
            Successor::Off => None,
        });
        let line = lines
            .find(&self.key)
            .or_else(|| lines.find(old_key?))
            .unwrap_or(1);
        let typo = yaml_text::typos(text).find(|(at, _)| *at >= line);
        let (line, cause) = match (self.advice, typo) {
            (Some(advice), _) => (line, advice),
            (None, Some((line, typo))) => (line, typo.to_string()),
            (None, None) if self.key.is_empty() => (line, "expected `key: value`".into()),
            (None, None) => (line, "expected indented keys below this line".into()),
        };
        let (FileError::Logged(message) | FileError::Unlogged(message)) = &mut self.error;
        message.push_str(&format!("; line {line}: {cause}"));
        self.error
    }
}

fn invalid_yaml(why: String) -> FileError {
    FileError::Logged(format!("error converting YAML to JSON: yaml: {why}"))
}

/// Returns the unknown keys in a file.
fn unknown_keys(tree: &Yaml) -> Vec<UnknownKey> {
    let mut unknown = Vec::new();
    if let Yaml::Map(map) = tree {
        for (key, value) in map {
            collect_unknown_keys(&mut unknown, tree, &[], key, value);
        }
    }
    unknown
}

/// Checks one key within the sections `above`.
fn collect_unknown_keys(
    unknown: &mut Vec<UnknownKey>,
    tree: &Yaml,
    above: &[&'static str],
    key: &str,
    value: &Yaml,
) {
    let beside = |nested: &&Nested| nested.section.starts_with(above);
    let inner = NESTED
        .iter()
        .filter(beside)
        .filter_map(|nested| nested.section.get(above.len()))
        .find(|name| key_matches(name, key));
    if let Some(name) = inner {
        let mut path = above.to_vec();
        path.push(name);
        if let Yaml::Map(map) = value {
            for (key, value) in map {
                collect_unknown_keys(unknown, tree, &path, key, value);
            }
        }
        return;
    }
    let known = match above {
        [] => top_level(key).is_some(),
        _ => NESTED
            .iter()
            .any(|nested| nested.section == above && key_matches(nested.key, key)),
    };
    if known {
        return;
    }
    let dotted = |section: &[&str], key: &str| {
        let mut path = section.to_vec();
        path.push(key);
        path.join(".")
    };
    let lower = key.to_ascii_lowercase();
    // The key is either valid in another section, or misspelled.
    let flag = FLAGS.iter().find(|flag| key_matches(flag.name, key));
    let elsewhere = flag.and_then(key_of);
    let suggestion = elsewhere.or_else(|| {
        let keys = NESTED
            .iter()
            .filter(|nested| nested.section == above)
            .map(|nested| nested.key);
        let sections = NESTED
            .iter()
            .filter(beside)
            .filter_map(|nested| nested.section.get(above.len()).copied());
        let top = FLAGS
            .iter()
            .filter(|flag| above.is_empty() && top_level(flag.name).is_some())
            .map(|flag| flag.name);
        // A removed flag that is still here has no successor.
        let removed = above.is_empty() && replacement(&lower).is_some();
        let name = ferrite_cli::closest(keys.chain(sections).chain(top), &lower);
        name.filter(|_| !removed).map(|name| dotted(above, name))
    });
    unknown.push(UnknownKey {
        key: dotted(above, key),
        suggestion,
        is_tls: ignored_tls::is_tls_key(tree, above, key, value),
    });
}

/// Returns the flags that the file's tree sets.
fn settings(tree: &Yaml) -> Result<Vec<(&'static str, String)>, Mistake> {
    let map = match tree {
        Yaml::Map(map) => map,
        Yaml::Null => return Ok(Vec::new()),
        other => {
            return Err(Mistake::of_section(
                "",
                mistyped(other, "Go value", "embed.configYAML"),
            ));
        }
    };
    let mut set = Vec::new();
    for (key, value) in map {
        if let Some(flag) = top_level(key) {
            let target = format!(
                "Go struct field configYAML.{}.{}",
                embedded(flag.name),
                flag.name
            );
            if flag.name == "join" {
                // The key without a value is a mistake, which must not bootstrap a cluster of one.
                set.push((flag.name, String::new()));
            }
            let is_list = LISTS.contains(&flag.name)
                || (["join", "tls-san"].contains(&flag.name) && matches!(value, Yaml::List(_)));
            let form = ValueType::of(flag, is_list);
            set_flag(&mut set, flag, &form, value, &target)?;
        } else if NESTED
            .iter()
            .any(|nested| key_matches(nested.section[0], key))
        {
            section(&mut set, &[], key, value)?;
        }
    }
    Ok(set)
}

/// Like Go's JSON decoder, ignores the case of keys.
fn key_matches(name: &str, key: &str) -> bool {
    name.eq_ignore_ascii_case(key)
}

fn top_level(key: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| {
        key_matches(flag.name, key)
            && flag.kind != Kind::Ignored
            && !NOT_IN_FILES.contains(&flag.name)
            && !NESTED.iter().any(|nested| nested.flag == flag.name)
    })
}

/// Returns the key of a flag in a file, with its sections; `None` if a file cannot set it.
pub fn key_of(flag: &Flag) -> Option<String> {
    if let Some(nested) = NESTED.iter().find(|nested| nested.flag == flag.name) {
        let mut path = nested.section.join(".");
        path.push('.');
        path.push_str(nested.key);
        return Some(path);
    }
    top_level(flag.name).map(|flag| flag.name.to_owned())
}

/// Returns etcd's struct that contains a top-level key. Go's error messages name it before the key.
fn embedded(key: &str) -> &'static str {
    match key {
        "listen-peer-urls"
        | "listen-client-urls"
        | "listen-client-http-urls"
        | "initial-advertise-peer-urls"
        | "advertise-client-urls"
        | "cors"
        | "host-whitelist"
        | "client-transport-security"
        | "peer-transport-security"
        | "feature-gates" => "configJSON",
        _ => "Config",
    }
}

/// Returns the types that Go's error messages name for a section.
fn go_type(section: &[&str]) -> (&'static str, &'static str) {
    match section {
        [_, "client", "secure"] => ("SecureConfig", "clientv3.SecureConfig"),
        [_, "client", "auth"] => ("AuthConfig", "clientv3.AuthConfig"),
        [_, "client"] => ("ConfigSpec", "clientv3.ConfigSpec"),
        ["discovery-config"] => ("DiscoveryConfig", "v3discovery.DiscoveryConfig"),
        ["socket-options"] => ("SocketOpts", "transport.SocketOpts"),
        _ => ("securityConfig", "embed.securityConfig"),
    }
}

fn section(
    set: &mut Vec<(&'static str, String)>,
    above: &[&'static str],
    key: &str,
    value: &Yaml,
) -> Result<(), Mistake> {
    let known = NESTED.iter().find_map(|nested| {
        let name = nested.section.get(above.len())?;
        (nested.section.starts_with(above) && key_matches(name, key)).then_some(*name)
    });
    let Some(name) = known else { return Ok(()) };
    let mut path = above.to_vec();
    path.push(name);
    let (short, full) = go_type(&path);
    let dotted = path.join(".");
    let map = match value {
        Yaml::Map(map) => map,
        // An empty section sets nothing, except for the one that etcd parses itself.
        Yaml::Null if path != PEER => return Ok(()),
        Yaml::Null => return Err(Mistake::of_section(name, format!("invalid {name}"))),
        other => {
            let owner = match above.len() {
                0 => "configYAML",
                _ => go_type(above).0,
            };
            let target = format!("Go struct field {owner}.{}.{dotted}", embedded(path[0]));
            return Err(Mistake::of_section(&dotted, mistyped(other, &target, full)));
        }
    };
    for (key, value) in map {
        let one = NESTED
            .iter()
            .find(|nested| nested.section == path.as_slice() && key_matches(nested.key, key));
        match one {
            Some(nested) => {
                let mut settings = FLAGS.iter().chain(FILE_ONLY);
                let flag = settings.find(|flag| flag.name == nested.flag);
                // A test ensures that every flag is in one of the tables.
                let Some(flag) = flag else { continue };
                let target = format!(
                    "Go struct field {short}.{}.{dotted}.{}",
                    embedded(path[0]),
                    nested.key
                );
                set_flag(set, flag, &ValueType::of(flag, nested.list), value, &target)?;
            }
            None => section(set, &path, key, value)?,
        }
    }
    Ok(())
}

/// The type of a value in a file.
enum ValueType {
    Text,
    Urls,
    Gates,
    Origins,
    Hosts,
    Bool,
    /// An integer within these bounds, and the name of its type in Go.
    Number(i128, i128, &'static str),
    Duration,
    Texts,
}

impl ValueType {
    fn of(flag: &Flag, list: bool) -> Self {
        match flag.kind {
            _ if list => ValueType::Texts,
            Kind::Bool => ValueType::Bool,
            Kind::Duration => ValueType::Duration,
            Kind::Urls => ValueType::Urls,
            Kind::Gates => ValueType::Gates,
            Kind::Signed => {
                let name = match flag.name {
                    "quota-backend-bytes" => "int64",
                    _ => "int",
                };
                ValueType::Number(i64::MIN.into(), i64::MAX.into(), name)
            }
            Kind::Unsigned if flag.name.starts_with("snapshot-") => {
                ValueType::Number(0, u64::MAX.into(), "uint64")
            }
            Kind::Uint32 => ValueType::Number(0, u32::MAX.into(), "uint32"),
            Kind::Unsigned => ValueType::Number(0, u64::MAX.into(), "uint"),
            Kind::Origins => ValueType::Origins,
            Kind::Text if flag.name == "host-whitelist" => ValueType::Hosts,
            Kind::Text | Kind::OneOf(_) | Kind::SomeOf(_) | Kind::Ignored => ValueType::Text,
        }
    }

    /// Says what to write instead of a value that was refused.
    fn advice(&self, value: &Yaml) -> String {
        if let Yaml::Text(text) = value
            && let Some(typo) = yaml_text::pasted_character(text)
        {
            return typo.to_string();
        }
        let expected = match self {
            ValueType::Text => "one text; put it in quotes",
            ValueType::Urls | ValueType::Origins => "one text such as http://a:2379,http://b:2379",
            ValueType::Gates => "known gates in one text such as A=true,B=false",
            ValueType::Hosts => "one text with commas between the hosts",
            ValueType::Bool => "true or false, without quotes",
            ValueType::Number(min, max, _) => {
                &format!("a whole number from {min} to {max}, without quotes or a unit")
            }
            ValueType::Duration => "a duration such as 5s, or a number of nanoseconds",
            ValueType::Texts => "a list of texts such as [a, b]",
        };
        format!("expected {expected}")
    }

    fn go_type(&self) -> &'static str {
        match self {
            ValueType::Text
            | ValueType::Urls
            | ValueType::Gates
            | ValueType::Origins
            | ValueType::Hosts => "string",
            ValueType::Bool => "bool",
            ValueType::Number(_, _, name) => name,
            ValueType::Duration => "time.Duration",
            ValueType::Texts => "[]string",
        }
    }
}

fn mistyped(value: &Yaml, target: &str, wanted: &str) -> String {
    let kind = value.kind();
    let kind = match value {
        // Go only shows the number if it is out of range.
        Yaml::Int(_) | Yaml::Float(_) if !is_number(wanted) => "number",
        _ => &kind,
    };
    format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {kind} into {target} of type {wanted}"
    )
}

fn is_number(go_type: &str) -> bool {
    go_type.starts_with("uint") || matches!(go_type, "int" | "int64" | "time.Duration")
}

fn set_flag(
    set: &mut Vec<(&'static str, String)>,
    flag: &'static Flag,
    form: &ValueType,
    value: &Yaml,
    target: &str,
) -> Result<(), Mistake> {
    let text = flag_value(flag, form, value, target).map_err(|error| Mistake {
        error,
        key: key_of(flag).unwrap_or_default(),
        advice: Some(form.advice(value)),
    })?;
    set.extend(text.map(|text| (flag.name, text)));
    Ok(())
}

/// Returns a value as on a command line; `None` for the default.
fn flag_value(
    flag: &Flag,
    form: &ValueType,
    value: &Yaml,
    target: &str,
) -> Result<Option<String>, FileError> {
    let wrong = |value: &Yaml| FileError::Logged(mistyped(value, target, form.go_type()));
    let text = match (form, value) {
        // A null value leaves the flag at its default.
        (_, Yaml::Null) => return Ok(None),
        // This key takes a list, or one text with commas.
        (ValueType::Text, Yaml::Text(text)) if flag.name == "tls-san" => {
            text.replace(',', &LIST_SEPARATOR.to_string())
        }
        (ValueType::Text, Yaml::Text(text)) => text.clone(),
        // An empty string leaves the flag at its default.
        (
            ValueType::Urls | ValueType::Gates | ValueType::Origins | ValueType::Hosts,
            Yaml::Text(text),
        ) if text.is_empty() => {
            return Ok(None);
        }
        (ValueType::Hosts, Yaml::Text(text)) => text.clone(),
        (ValueType::Origins, Yaml::Text(text)) => {
            parse_origins(text).map_err(|why| {
                FileError::Logged(format!("invalid value {text:?} for {}: {why}", flag.name))
            })?;
            text.clone()
        }
        (ValueType::Urls, Yaml::Text(text)) => {
            parse_urls(text).map_err(|why| {
                FileError::Unlogged(format!("unexpected error setting up {}: {why}", flag.name))
            })?;
            text.clone()
        }
        (ValueType::Gates, Yaml::Text(text)) => {
            Features::parse(text).map_err(FileError::Logged)?;
            text.clone()
        }
        (ValueType::Bool, Yaml::Bool(value)) => value.to_string(),
        (ValueType::Number(min, max, _), Yaml::Int(value)) if (min..=max).contains(&value) => {
            value.to_string()
        }
        (ValueType::Duration, Yaml::Int(value)) if i64::try_from(*value).is_ok() => {
            format!("{value}ns")
        }
        (ValueType::Duration, Yaml::Text(text)) if go_text::parse_duration(text).is_ok() => {
            text.clone()
        }
        // An empty list leaves the flag at its default; a list with an empty string does not.
        (ValueType::Texts, Yaml::List(list)) if list.is_empty() => return Ok(None),
        (ValueType::Texts, Yaml::List(list)) => {
            let mut texts = Vec::new();
            for one in list {
                match one {
                    Yaml::Text(text) => texts.push(text.clone()),
                    Yaml::Null => texts.push(String::new()),
                    other => {
                        return Err(FileError::Logged(mistyped(other, target, "string")));
                    }
                }
            }
            texts.join(&LIST_SEPARATOR.to_string())
        }
        (_, other) => return Err(wrong(other)),
    };
    Ok(Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> Result<Vec<(&'static str, String)>, FileError> {
        super::settings(&yaml::parse(text).map_err(invalid_yaml)?).map_err(|mistake| mistake.error)
    }

    #[test]
    fn a_duration_has_a_unit_or_is_in_nanoseconds() {
        for (written, expected) in [("40s", "40s"), ("'1m30s'", "1m30s"), ("40", "40ns")] {
            let found = settings(&format!("grpc-keepalive-timeout: {written}")).expect("a setting");
            assert!(found.contains(&("grpc-keepalive-timeout", expected.to_owned())));
        }
    }

    #[test]
    fn a_file_of_etcd_3_5_in_utf_16_is_read() {
        let text = "
name: é😀
experimental-initial-corrupt-check: true
feature-gates: LeaseCheckpoint=true
experimental-corrupt-check-time: 600000000000
Experimental-Max-Learners: 2
max-learners: 3
debug: false
enable-v2: false
";
        let file = tempfile::NamedTempFile::new().expect("a file");
        let path = file.path().to_str().expect("a path");
        let written = |bytes: &dyn Fn(u16) -> [u8; 2]| {
            let units = "\u{feff}".encode_utf16().chain(text.encode_utf16());
            let bytes: Vec<u8> = units.flat_map(bytes).collect();
            std::fs::write(path, bytes).expect("it is written");
            parse(read_bytes(path).expect("a file")).expect("valid")
        };
        for contents in [written(&u16::to_le_bytes), written(&u16::to_be_bytes)] {
            let set: Vec<(&str, &str)> = (contents.settings.iter())
                .map(|(name, value)| (*name, value.as_str()))
                .collect();
            assert_eq!(
                set,
                [
                    ("corrupt-check-time", "600000000000ns"),
                    ("max-learners", "2"),
                    ("name", "é😀"),
                    ("max-learners", "3"),
                    (
                        "feature-gates",
                        "InitialCorruptCheck=true,LeaseCheckpoint=true"
                    ),
                ]
            );
            assert_eq!(contents.removed.len(), 4, "{:?}", contents.removed);
            let unknown = contents.unknown.iter();
            let unknown = Vec::from_iter(unknown.map(|it| (&*it.key, it.suggestion.as_deref())));
            assert_eq!(unknown, [("enable-v2", None)]);
        }
    }

    fn refused(text: &str) -> String {
        match settings(text) {
            Err(FileError::Logged(why)) => why,
            other => format!("{text:?}: {other:?}"),
        }
    }

    #[test]
    fn unknown_keys_are_reported_with_a_suggestion() {
        let text = "
name: m0
cert-file: c
heartbeet-interval: 5
client-transport-security:
  cert-fle: c
  key-file: k
client-transport-securty: {cert-file: c}
discovery-config: {client: {secure: {cert: c, no-such-thing: d}}}
metrics: basic
";
        let unknown = unknown_keys(&yaml::parse(text).expect("valid"));
        let unknown: Vec<(&str, Option<&str>)> = unknown
            .iter()
            .map(|it| (it.key.as_str(), it.suggestion.as_deref()))
            .collect();
        assert_eq!(
            unknown,
            [
                ("cert-file", Some("client-transport-security.cert-file")),
                ("heartbeet-interval", Some("heartbeat-interval")),
                (
                    "client-transport-security.cert-fle",
                    Some("client-transport-security.cert-file")
                ),
                (
                    "client-transport-securty",
                    Some("client-transport-security")
                ),
                ("discovery-config.client.secure.no-such-thing", None),
            ]
        );
    }

    #[test]
    fn every_form_of_value_reaches_its_flag() {
        let text = "
name: m0
heartbeat-interval: 0x64
pre-vote: off
corrupt-check-time: 600000000000
listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2
log-outputs: [stdout, /tmp/log]
feature-gates: LeaseCheckpoint=true
wal-dir:
Snapshot-Count: 7
unknown: {key: 1}
client-crl-file: ignored
version: true
client-transport-security:
  cert-file: cert
  client-cert-auth: true
  allowed-hostname: [a, b]
  allowed-cn: ['Acme, Inc.', b]
  skip-client-san-verification: true
peer-transport-security:
  allowed-cn: [c]
  allowed-hostname: []
  skip-client-san-verification: yes
discovery-config:
  token: t
  client:
    endpoints: [a:1, b:2]
    dial-timeout: 1000000000
    max-request-bytes: 5
    max-recv-bytes: 0x10
    secure: {insecure-transport: false, cacert: ca, server-name: s}
    auth: {username: u, token: k}
socket-options: {reuse-port: true, Reuse-Address: on}
cors: http://a:1
metrics: extensive
auto-compaction-retention: 5m
";
        let set = settings(text).expect("valid");
        let set: Vec<(&str, &str)> = set.iter().map(|(k, v)| (*k, v.as_str())).collect();
        assert_eq!(
            set,
            [
                ("name", "m0"),
                ("heartbeat-interval", "100"),
                ("pre-vote", "false"),
                ("corrupt-check-time", "600000000000ns"),
                (
                    "listen-client-urls",
                    "http://127.0.0.1:1,http://127.0.0.1:2"
                ),
                ("log-outputs", "stdout\u{1f}/tmp/log"),
                ("feature-gates", "LeaseCheckpoint=true"),
                ("snapshot-count", "7"),
                ("cert-file", "cert"),
                ("client-cert-auth", "true"),
                ("client-cert-allowed-hostname", "a\u{1f}b"),
                ("client-transport-security.allowed-cn", "Acme, Inc.\u{1f}b"),
                (
                    "client-transport-security.skip-client-san-verification",
                    "true"
                ),
                ("peer-cert-allowed-cn", "c"),
                ("peer-skip-client-san-verification", "true"),
                ("discovery-token", "t"),
                ("discovery-endpoints", "a:1\u{1f}b:2"),
                ("discovery-dial-timeout", "1000000000ns"),
                ("discovery-config.client.max-request-bytes", "5"),
                ("discovery-config.client.max-recv-bytes", "16"),
                ("discovery-insecure-transport", "false"),
                ("discovery-cacert", "ca"),
                ("discovery-config.client.secure.server-name", "s"),
                ("discovery-user", "u"),
                ("discovery-config.client.auth.token", "k"),
                ("socket-reuse-port", "true"),
                ("socket-reuse-address", "true"),
                ("cors", "http://a:1"),
                ("metrics", "extensive"),
                ("auto-compaction-retention", "5m"),
            ]
        );
    }

    #[test]
    fn errors_have_etcds_texts() {
        let json = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";
        for (text, error) in [
            (
                "heartbeat-interval: abc",
                "string into Go struct field configYAML.Config.heartbeat-interval of type uint",
            ),
            (
                "heartbeat-interval: -5",
                "number -5 into Go struct field configYAML.Config.heartbeat-interval of type uint",
            ),
            (
                "heartbeat-interval: 1.5",
                "number 1.5 into Go struct field configYAML.Config.heartbeat-interval of type uint",
            ),
            (
                "pre-vote: 'yes'",
                "string into Go struct field configYAML.Config.pre-vote of type bool",
            ),
            (
                "name: 123",
                "number into Go struct field configYAML.Config.name of type string",
            ),
            (
                "name: {a: b}",
                "object into Go struct field configYAML.Config.name of type string",
            ),
            (
                "log-outputs: stderr",
                "string into Go struct field configYAML.Config.log-outputs of type []string",
            ),
            (
                "corrupt-check-time: 10 min",
                "string into Go struct field configYAML.Config.corrupt-check-time of type time.Duration",
            ),
            (
                "peer-transport-security: 5",
                "number into Go struct field configYAML.configJSON.peer-transport-security of type embed.securityConfig",
            ),
            (
                "peer-transport-security: {cert-file: [a]}",
                "array into Go struct field securityConfig.configJSON.peer-transport-security.cert-file of type string",
            ),
            (
                "discovery-config: {client: {max-recv-bytes: 1.5}}",
                "number 1.5 into Go struct field ConfigSpec.Config.discovery-config.client.max-recv-bytes of type int",
            ),
            (
                "discovery-config: {client: {auth: {token: [a]}}}",
                "array into Go struct field AuthConfig.Config.discovery-config.client.auth.token of type string",
            ),
            (
                "socket-options: {reuse-port: 1}",
                "number into Go struct field SocketOpts.Config.socket-options.reuse-port of type bool",
            ),
            (
                "quota-backend-bytes: 9223372036854775808",
                "number 9223372036854775808 into Go struct field configYAML.Config.quota-backend-bytes of type int64",
            ),
            (
                "max-wals: 1e21",
                "number 1e+21 into Go struct field configYAML.Config.max-wals of type uint",
            ),
            ("[a, b]", "array into Go value of type embed.configYAML"),
            ("text", "string into Go value of type embed.configYAML"),
        ] {
            assert_eq!(refused(text), format!("{json} {error}"), "{text}");
        }
        assert_eq!(
            refused("peer-transport-security:"),
            "invalid peer-transport-security"
        );
        assert_eq!(
            refused("cors: foo"),
            "invalid value \"foo\" for cors: URL scheme must be http, https, unix, or unixs: foo"
        );
        assert!(refused("name: [1").starts_with("error converting YAML to JSON: yaml: line "));
        assert_eq!(
            refused("feature-gates: X=true"),
            "unrecognized feature gate: X"
        );
        assert_eq!(
            settings("listen-client-urls: foo"),
            Err(FileError::Unlogged(
                "unexpected error setting up listen-client-urls: URL scheme must be http, https, unix, or unixs: foo".into()
            ))
        );
    }

    #[test]
    fn an_empty_text_or_list_leaves_the_default() {
        for text in [
            "cors: ''",
            "host-whitelist: ''",
            "listen-client-urls: ''",
            "feature-gates: ''",
            "cipher-suites: []",
            "client-transport-security: {allowed-cn: []}",
        ] {
            assert_eq!(settings(text), Ok(Vec::new()), "{text}");
        }
        // A list with an empty string is different: it allows no client.
        assert_eq!(
            settings("client-transport-security: {allowed-cn: ['']}"),
            Ok(vec![(CLIENT_ALLOWED_CN, String::new())])
        );
    }

    #[test]
    fn integers_may_be_written_as_floats() {
        for (text, number) in [("1e2", "100"), ("100.0", "100"), ("1_000", "1000")] {
            assert_eq!(
                settings(&format!("heartbeat-interval: {text}")),
                Ok(vec![("heartbeat-interval", number.to_owned())])
            );
        }
    }

    #[test]
    fn every_listed_file_key_has_a_flag() {
        let known = |name: &str| FLAGS.iter().any(|flag| flag.name == name);
        for name in LISTS.iter().chain(NOT_IN_FILES) {
            assert!(known(name), "{name}");
        }
        for nested in NESTED {
            let path = format!("{}.{}", nested.section.join("."), nested.key);
            let own = FILE_ONLY.iter().any(|setting| setting.name == nested.flag);
            // The name is either the path of the key or a flag.
            assert_eq!(own, nested.flag == path, "{path}");
            assert!(own || known(nested.flag), "{}", nested.flag);
        }
    }

    #[test]
    fn a_mistake_is_named_with_its_line_and_cause() {
        let check = |bytes: &[u8], line: usize, cause: &str| {
            let error = parse(bytes.to_vec()).expect_err(cause);
            let (FileError::Logged(error) | FileError::Unlogged(error)) = error;
            let added = error.split_once(&format!("; line {line}: "));
            assert!(
                added.is_some_and(|(_, added)| added.contains(cause)),
                "{line}, {cause}: {error}"
            );
        };
        for (text, line, cause) in [
            ("# a\u{a0}b\nname:\u{a0}a\n", 2, "no-break space"),
            ("name:\u{a0}a\n\nmax-wals: 1\n", 1, "no-break space"),
            ("name: a\rmax-wals: 1\u{200b}\r", 2, "U+200B"),
            ("name: a\nmax-wals:1\ncors: b\n", 2, "a colon and a space"),
            ("ETCD_NAME=a\n", 1, "a colon and a space"),
            ("socket-options:\n  reuse-port:true\n", 2, "a colon"),
            ("socket-options:\n  a: b\n\tc: d\n", 3, "tabs"),
            ("socket-options:\n  Reuse-Port: 1\nreuse-port: 1", 2, "true"),
            ("a: &a\n  reuse-port: 1\nsocket-options: *a", 2, "true"),
            ("name: a\nname: 007\n", 2, "quotes"),
            ("\nexperimental-corrupt-check-time: 5min", 2, "nanoseconds"),
            ("\nlisten-client-urls: a", 2, "http://"),
            ("name: a\n\0max-wals: 1", 2, "UTF-8"),
        ] {
            check(text.as_bytes(), line, cause);
        }
        check(b"\nname: \xe9\n", 2, "UTF-8");
    }
}
