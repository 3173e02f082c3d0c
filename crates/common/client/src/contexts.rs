//! Named connections: a file with the values of global flags by the name of a context. The flags on the command line
//! and the environment variables take precedence over a context. Its credentials are used only with its own endpoints.
//!
//! The file is `etcdctl/contexts.json` in the user's configuration directory. Only its owner can read it, because it
//! may contain passwords.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ferrite_cli::console;
use ferrite_cli::flags::{Flag, ParsedFlags, Value};
use serde::{Deserialize, Serialize};

use crate::Endpoint;
use crate::flags::{self, GLOBAL};

/// The flag that selects a context.
const FLAG: &str = "context";
/// Global flags that concern the output and not the connection. A context does not contain them.
const OUTPUT_FLAGS: [&str; 4] = [FLAG, "debug", "hex", "write-out"];
/// Flags that name files. A context stores their absolute paths, so that it works in every directory.
const FILES: [&str; 4] = ["cert", "key", "cacert", "cluster-secret-file"];
/// Flags with which a client proves who it is.
const CREDENTIALS: [&str; 6] = [
    "user",
    "password",
    "auth-jwt-token",
    "cert",
    "key",
    "cluster-secret-file",
];
/// Flags that say where the members are.
const ADDRESSES: [&str; 3] = ["endpoints", "discovery-srv", "discovery-srv-name"];
/// Groups of flags that belong together. If one flag of a group is set explicitly, a context sets none of that group.
const GROUPS: [&[&str]; 3] = [
    &ADDRESSES,
    &["user", "password", "auth-jwt-token"],
    &["cert", "key"],
];

/// The values of a context by the name of the flag.
pub type Settings = BTreeMap<String, String>;

/// Why a context cannot be used or stored.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    /// The file cannot be read or written.
    #[error("{0}")]
    File(String),
    /// There is no such context, or one of its values is invalid.
    #[error("{0}")]
    Value(String),
}

/// The content of the file.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Contexts {
    /// The context that commands use without `--context`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// All contexts by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Settings>,
}

/// Returns the path of the file, or `None` if the user has no configuration directory.
fn path() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from);
    let config = directory("XDG_CONFIG_HOME")
        .filter(|path| path.is_absolute())
        .or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(config.join("etcdctl").join("contexts.json"))
}

fn wrong(path: &Path, what: &str, error: &dyn std::fmt::Display) -> ContextError {
    ContextError::File(format!("cannot {what} {}: {error}", path.display()))
}

impl Contexts {
    /// Reads the file. Without a file there are no contexts.
    pub fn load() -> Result<Self, ContextError> {
        let Some(path) = path() else {
            return Ok(Self::default());
        };
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            }
            Err(error) => return Err(wrong(&path, "read", &error)),
        };
        if fs::metadata(&path).is_ok_and(|found| found.mode() & 0o077 != 0) {
            let path = path.display();
            console::err(&format!(
                "Warning: other users can access {path}: run chmod 600 {path}"
            ));
        }
        serde_json::from_slice(&text).map_err(|error| wrong(&path, "understand", &error))
    }

    /// Replaces the file and returns its path.
    pub fn save(&self) -> Result<PathBuf, ContextError> {
        let path = path().ok_or_else(|| {
            ContextError::File(
                "set HOME or XDG_CONFIG_HOME: there is no directory for the file with the contexts"
                    .to_owned(),
            )
        })?;
        let text = serde_json::to_vec_pretty(self).map_err(|e| wrong(&path, "write", &e))?;
        let part = path.with_extension("json.part");
        let write = || {
            if let Some(directory) = path.parent() {
                let mut builder = fs::DirBuilder::new();
                builder.recursive(true).mode(0o700).create(directory)?;
            }
            // A file that an interrupted command has left may have other permissions.
            let _ = fs::remove_file(&part);
            let mut options = fs::OpenOptions::new();
            let mut file = options
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&part)?;
            file.write_all(&text)?;
            file.write_all(b"\n")?;
            file.sync_all()?;
            fs::rename(&part, &path)
        };
        write().map_err(|error: std::io::Error| wrong(&path, "write", &error))?;
        Ok(path)
    }

    /// Returns the settings of a context.
    pub fn get(&self, name: &str) -> Result<&Settings, ContextError> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let known = match &names[..] {
                [] => "there is none; \"etcdctl context add\" creates one".to_owned(),
                names => format!("known are {}", names.join(", ")),
            };
            ContextError::Value(format!("no context {name:?}: {known}"))
        })
    }
}

fn connection_flags() -> impl Iterator<Item = &'static Flag> {
    GLOBAL
        .iter()
        .filter(|flag| !OUTPUT_FLAGS.contains(&flag.name))
}

/// Returns the settings that the command line gives for a new context.
pub fn given(values: &ParsedFlags) -> Result<Settings, ContextError> {
    let mut settings = Settings::new();
    for flag in connection_flags().filter(|flag| values.changed(flag.name)) {
        let text = match values.get(flag.name) {
            Some(Value::List(list)) => list.join(","),
            Some(Value::Text(path)) if FILES.contains(&flag.name) && !path.is_empty() => {
                let absolute = std::path::absolute(&path);
                let absolute = absolute.map_err(|e| wrong(Path::new(&path), "resolve", &e))?;
                absolute.to_string_lossy().into_owned()
            }
            Some(value) => value.to_string(),
            None => continue,
        };
        settings.insert(flag.name.to_owned(), text);
    }
    Ok(settings)
}

/// Sets the flags that are neither on the command line nor in the environment from the selected context.
pub fn apply(values: &mut ParsedFlags) -> Result<(), ContextError> {
    let named = values.text(FLAG);
    let contexts = match (values.changed(FLAG), named.is_empty()) {
        // An empty name means no context.
        (true, true) => return Ok(()),
        _ => Contexts::load()?,
    };
    let name = match &contexts.current {
        _ if !named.is_empty() => &named,
        Some(current) => current,
        None => return Ok(()),
    };
    let settings = contexts.get(name)?;
    let taken = |flag: &str| {
        let group = GROUPS.iter().find(|group| group.contains(&flag));
        let group = group.copied().unwrap_or_default();
        values.changed(flag) || group.iter().any(|flag| values.changed(flag))
    };
    let stored = connection_flags().filter_map(|flag| Some((flag, settings.get(flag.name)?)));
    let stored: Vec<(&'static Flag, &String)> = stored.collect();
    let set = |values: &mut ParsedFlags, &(flag, text): &(&'static Flag, &String)| {
        let invalid =
            |error| ContextError::Value(format!("context {name:?}, --{}: {error}", flag.name));
        values.set(flag, text).map_err(invalid)
    };
    let mut own = ParsedFlags::new(connection_flags().collect());
    stored.iter().try_for_each(|it| set(&mut own, it))?;
    let mut free = Vec::from_iter(stored.iter().filter(|(flag, _)| !taken(flag.name)));
    let is_credential = |flag: &Flag| CREDENTIALS.contains(&flag.name);
    if free.iter().any(|(flag, _)| is_credential(flag)) && !stays_within(values, &own) {
        console::err(&format!(
            "Warning: the credentials of context {name:?} are not used, because the command has other endpoints"
        ));
        free.retain(|(flag, _)| !is_credential(flag));
    }
    free.into_iter().try_for_each(|it| set(values, it))
}

/// Whether a command calls only endpoints of its context, and none without the TLS that the context has.
fn stays_within(command: &ParsedFlags, context: &ParsedFlags) -> bool {
    if !ADDRESSES.iter().any(|flag| command.changed(flag)) {
        return true;
    }
    if !command.text("discovery-srv").is_empty() {
        return ADDRESSES
            .iter()
            .all(|flag| command.get(flag) == context.get(flag));
    }
    // The default of `--endpoints` is not a member of a cluster that DNS lists.
    if !context.text("discovery-srv").is_empty() && !context.changed("endpoints") {
        return false;
    }
    let has_tls = FILES.iter().any(|flag| !context.text(flag).is_empty())
        || context.bool("insecure-skip-tls-verify")
        || !context.bool("insecure-transport");
    let endpoints = |values: &ParsedFlags| {
        let texts = flags::endpoints(values);
        Vec::from_iter(texts.iter().map(|text| Endpoint::parse(text)))
    };
    let known = endpoints(context);
    let is_known = |it: &Endpoint| known.iter().any(|known| it.is_covered_by(known, has_tls));
    endpoints(command).iter().all(is_known)
}
