//! Recognizes settings that are meant for TLS, but set nothing: misplaced or misspelled keys of the configuration
//! file, flags beside that file, and misspelled variables. Other settings of that kind only get a warning.

use crate::yaml::Yaml;

/// The sections of the configuration file that hold the TLS settings of a port.
pub(super) const SECTIONS: [&str; 2] = ["client-transport-security", "peer-transport-security"];

/// The flags that decide whom a port admits.
const CHECKS: &[&str] = &[
    "client-cert-auth",
    "trusted-ca-file",
    "client-cert-allowed-hostname",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "cluster-secret-file",
];

/// The other flags for certificates.
const CERTIFICATES: &[&str] = &[
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-crl-file",
    "auto-tls",
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-crl-file",
    "peer-auto-tls",
    "tls-san",
];

/// The flags that restrict the protocol.
const PROTOCOL: &[&str] = &["cipher-suites", "tls-min-version", "tls-max-version"];

/// Keys that are no flags: those of [`SECTIONS`], and those of etcd 2.
const OTHER_KEYS: &[&str] = &[
    "allowed-cn",
    "allowed-hostname",
    "crl-file",
    "ca-file",
    "peer-ca-file",
    "cluster-secret",
];

/// A setting that is meant for TLS, and sets nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IgnoredSetting {
    /// A key of the configuration file is misplaced or misspelled.
    #[error("the key {key} in {place} sets nothing; {}", advice(.meant.as_deref()))]
    Key {
        /// The key, with its sections.
        key: String,
        /// The file, with the line if it is known.
        place: String,
        /// The key that was probably meant.
        meant: Option<String>,
    },
    /// A flag or a variable has another value than the configuration file.
    #[error("{name} is ignored beside --config-file; remove it, and set {key} in the file")]
    BesideFile {
        /// The flag or the variable.
        name: String,
        /// Its key in the file.
        key: String,
    },
    /// A variable is misspelled.
    #[error("the variable {name} sets nothing; write {meant}")]
    Variable {
        /// The variable.
        name: String,
        /// The variable that was probably meant.
        meant: String,
    },
}

fn advice(meant: Option<&str>) -> String {
    match meant {
        Some(key) => format!("write {key}, or remove it"),
        None => format!("remove it, or use a key of {}", SECTIONS.join(" or ")),
    }
}

/// Returns the flags that must not be ignored beside a configuration file.
pub(super) fn flags() -> impl Iterator<Item = &'static str> {
    CHECKS.iter().chain(CERTIFICATES).chain(PROTOCOL).copied()
}

/// Returns the flag for a check of certificates that `name` misspells. Scripts use variables such as `ETCD_CA_FILE`
/// for their clients, so the other flags do not count.
pub(super) fn misspelled_check(name: &str) -> Option<&'static str> {
    resembled(CHECKS, name).or(resembled(&["cluster-secret"], name).map(|_| "cluster-secret-file"))
}

/// Whether an unknown key in the sections `above` of the file `tree` is meant for TLS.
pub(super) fn is_tls_key(tree: &Yaml, above: &[&str], key: &str, value: &Yaml) -> bool {
    let in_section = above.first().is_some_and(|name| SECTIONS.contains(name));
    let is_section = resembled(&SECTIONS, &normalized(key)).is_some();
    if in_section || is_section {
        return asks_for_something(value);
    }
    names_certificates(key, value) && !is_merged(tree, value)
}

/// Whether this key or one below it resembles a setting for certificates, and has a value.
fn names_certificates(key: &str, value: &Yaml) -> bool {
    if let Yaml::Map(map) = value {
        return map.iter().any(|(key, it)| names_certificates(key, it));
    }
    let names = [CHECKS, CERTIFICATES, OTHER_KEYS].concat();
    asks_for_something(value) && resembled(&names, &normalized(key)).is_some()
}

/// Whether a TLS section has all keys of this mapping. An unknown key that holds a YAML anchor is then in effect.
fn is_merged(tree: &Yaml, value: &Yaml) -> bool {
    let (Yaml::Map(top), Yaml::Map(anchored)) = (tree, value) else {
        return false;
    };
    top.iter().any(|(name, section)| {
        SECTIONS.iter().any(|it| it.eq_ignore_ascii_case(name))
            && matches!(section, Yaml::Map(keys) if anchored.iter().all(|it| keys.contains(it)))
    })
}

/// Sample files list keys without a value, also those of old releases.
fn asks_for_something(value: &Yaml) -> bool {
    match value {
        Yaml::Null | Yaml::Bool(false) => false,
        Yaml::Text(text) => !text.is_empty(),
        Yaml::List(list) => !list.is_empty(),
        Yaml::Map(map) => map.iter().any(|(_, value)| asks_for_something(value)),
        Yaml::Bool(true) | Yaml::Int(_) | Yaml::Float(_) => true,
    }
}

/// Returns the name in a key that is written as a flag, a variable or a path.
fn normalized(key: &str) -> String {
    let name = key.rsplit('.').next().unwrap_or(key);
    let name = name.to_lowercase().replace('_', "-");
    let name = name.trim_start_matches('-');
    name.strip_prefix("etcd-").unwrap_or(name).to_owned()
}

/// Returns the name from which `typed` differs by at most two typing errors.
fn resembled(names: &[&'static str], typed: &str) -> Option<&'static str> {
    // `similar` also returns the names that merely begin with `typed`.
    let names = names
        .iter()
        .copied()
        .filter(|it| it.len() <= typed.len() + 2);
    ferrite_cli::closest(ferrite_cli::similar(names, typed).into_iter(), typed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{file, flags};

    #[test]
    fn every_tls_flag_has_a_key_in_the_file() {
        for name in flags() {
            assert!(flags::find(name).and_then(file::key_of).is_some(), "{name}");
        }
    }
}
