//! Reads and checks the variables that configure a bucket. `object_store` panics on a value that does not fit into a URL
//! or a header, so that it gets only checked values. No message contains a value: it may be a secret.

use std::collections::BTreeMap;
use std::str::FromStr;

use url::Url;

/// Why the settings of a bucket cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// Variables whose values have several lines, by the ends of their names.
const DOCUMENTS: [&str; 2] = ["_SERVICE_ACCOUNT_KEY", "_CA_CERTIFICATE"];
/// Variables that name a server, by the ends of their names.
const SERVERS: [&str; 7] = [
    "_ENDPOINT",
    "_ENDPOINT_URL",
    "_ENDPOINT_URL_S3",
    "_ENDPOINT_URL_STS",
    "_BASE_URL",
    "_STORAGE_URL",
    "_AUTHORITY_HOST",
];

/// Variables with their values, without surrounding white space. An empty variable is not set.
#[derive(Clone, Default)]
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    /// The variables of this process.
    pub fn read() -> Self {
        let mut environment = Self::default();
        for (name, value) in std::env::vars_os() {
            environment.set(&name.to_string_lossy(), &value.to_string_lossy());
        }
        environment
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The value of the first of these variables that is set.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    /// Whether a variable has this value, in any letter case.
    pub fn is(&self, name: &str, expected: &str) -> bool {
        self.get(name)
            .is_some_and(|value| value.eq_ignore_ascii_case(expected))
    }

    pub fn set(&mut self, name: &str, value: &str) {
        // A secret of Kubernetes that was made from a file ends in a line feed.
        let value = value.trim_start_matches('\u{feff}').trim();
        if !value.is_empty() {
            self.0.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Sets a variable of `object_store` from the one that the provider's own tools read.
    pub fn alias(&mut self, name: &str, source: &str) -> Result<(), Invalid> {
        if let Some(value) = self.get(source).map(str::to_owned) {
            check(source, &value)?;
            self.set(name, &value);
        }
        Ok(())
    }

    /// All variables with their values, in the order of their names.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        (self.0.iter()).map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// Checks a value by the kind of setting that its name indicates.
pub fn check(name: &str, value: &str) -> Result<(), Invalid> {
    let upper = name.to_ascii_uppercase();
    let ends_with = |ends: &[&str]| ends.iter().any(|end| upper.ends_with(end));
    if ends_with(&DOCUMENTS) {
        return Ok(());
    }
    if ends_with(&["_CREDENTIALS", "SERVICE_ACCOUNT", "_FILE"]) && value.starts_with('{') {
        return Err(Invalid(format!(
            "{name} must be the name of a file, not its content"
        )));
    }
    if value.contains(char::is_control) {
        return Err(Invalid(format!(
            "{name} contains a line break or another control character"
        )));
    }
    if ends_with(&["_KEY_ID", "_TOKEN", "_REGION"]) && !value.is_ascii() {
        return Err(Invalid(format!(
            "{name} contains a character that is not ASCII"
        )));
    }
    if ends_with(&["_CONNECT_TIMEOUT"]) && !value.contains(char::is_alphabetic) {
        return Err(Invalid(format!("{name} needs a unit, as in 5s")));
    }
    match ends_with(&SERVERS) {
        true => check_server(name, value),
        false => Ok(()),
    }
}

/// Checks the URL of a server.
fn check_server(name: &str, value: &str) -> Result<(), Invalid> {
    let has_scheme = is_plain_http(value) || value.to_ascii_lowercase().starts_with("https://");
    // The two parsers accept different texts, and `object_store` uses both.
    let url = Url::parse(value).ok();
    let problem = match url.filter(|_| http::Uri::from_str(value).is_ok()) {
        _ if !has_scheme => "must begin with https:// or http://",
        None => "is not a valid URL",
        Some(url) if !url.username().is_empty() || url.password().is_some() => {
            "must not contain a user or a password"
        }
        Some(_) => return Ok(()),
    };
    Err(Invalid(format!("{name} {problem}")))
}

/// Whether a URL has the scheme `http`.
pub fn is_plain_http(url: &str) -> bool {
    url.to_ascii_lowercase().starts_with("http://")
}
