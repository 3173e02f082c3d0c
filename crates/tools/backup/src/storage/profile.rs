//! Reads a profile from the files of `aws configure`.
//!
//! The AWS command line reads them by the rules of Python's `configparser`, which allow `key: value` and `[DEFAULT]`.
//! AWS's libraries also allow a comment after a value, and some allow quotes around it. This reader accepts all of these.
//! The reader of `aws-config` refuses a file with `key: value`, keeps quotes, and skips `[NAME]` in the config file.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use super::environment::{Environment, Invalid};

const SEPARATORS: [char; 2] = ['=', ':'];
const COMMENTS: [char; 2] = ['#', ';'];
const QUOTES: [char; 2] = ['"', '\''];

/// The settings of a profile. A nested setting has a name such as `s3.endpoint_url`.
pub struct Profile {
    pub name: String,
    /// The variable that names the profile; `None` for the default profile.
    pub variable: Option<&'static str>,
    values: Values,
}

/// Settings by their names. A line without a separator has no value.
type Values = BTreeMap<String, Option<String>>;

impl Profile {
    /// Reads the profile that the environment selects. It is empty if the files do not have it.
    pub fn read(environment: &Environment) -> Result<Self, Invalid> {
        let variables = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];
        let variable = (variables.into_iter()).find(|name| environment.get(name).is_some());
        let name = environment.first(&variables).unwrap_or("default");
        let [config, credentials] = files(environment).map(read_file);
        let (config, credentials) = (config?, credentials?);
        let mut values = configured(&config, name);
        values.extend(with_defaults(&credentials, name));
        if let Some(Some(services)) = values.get("services") {
            values.extend(section(&config, &format!("services {services}")).unwrap_or_default());
        }
        Ok(Self {
            name: name.to_owned(),
            variable,
            values,
        })
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key)?.as_deref()
    }

    /// Whether the line of this setting has no separator.
    pub fn is_malformed(&self, key: &str) -> bool {
        self.values.get(key) == Some(&None)
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}

/// The paths of the config file and of the credentials file.
pub fn files(environment: &Environment) -> [Option<PathBuf>; 2] {
    let files = [
        ("AWS_CONFIG_FILE", "~/.aws/config"),
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
    ];
    files.map(|(variable, default)| {
        let path = environment.get(variable).unwrap_or(default);
        match path.strip_prefix("~/") {
            Some(below) => Some(std::env::home_dir()?.join(below)),
            None => Some(path.into()),
        }
    })
}

/// Reads a file. It is empty if it is missing, or in a directory that is closed, as the home directory is to a service.
fn read_file(path: Option<PathBuf>) -> Result<String, Invalid> {
    let Some(path) = path else {
        return Ok(String::new());
    };
    match std::fs::read(&path) {
        Ok(bytes) => ferrite_go_text::decode_text(&bytes)
            .map_err(|error| Invalid(format!("{}: {error}", path.display()))),
        Err(error) => match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory => Ok(String::new()),
            ErrorKind::PermissionDenied if !path.exists() => Ok(String::new()),
            _ => Err(Invalid(format!("{}: {error}", path.display()))),
        },
    }
}

/// Reads a profile of the config file. The AWS command line ignores a section without the word `profile`, except `[default]`. Here it
/// counts if the proper one is missing, because ignoring its endpoint would send an existing backup to another server.
fn configured(config: &str, name: &str) -> Values {
    let proper = format!("profile {name}");
    // Of two sections for the default profile, the later one counts.
    let is_later = name == "default"
        && (config.rsplit_once("[default]"))
            .is_some_and(|(_, rest)| section(rest, &proper).is_none());
    match is_later || section(config, &proper).is_none() {
        true => with_defaults(config, name),
        false => with_defaults(config, &proper),
    }
}

/// Reads a section with the settings that it inherits from `[DEFAULT]`.
fn with_defaults(text: &str, name: &str) -> Values {
    let Some(own) = section(text, name) else {
        return Values::new();
    };
    section(text, "DEFAULT")
        .into_iter()
        .flatten()
        .chain(own)
        .collect()
}

/// Reads one section, if the file has it. The lines that are indented below a key without a value are nested in it.
fn section(text: &str, name: &str) -> Option<Values> {
    let mut values = Values::new();
    let (mut exists, mut is_inside) = (false, false);
    let mut parent: Option<(String, usize)> = None;
    for line in text.split(['\n', '\r']) {
        let indent = line.len() - line.trim_start().len();
        let line = line.trim();
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let words = header
                .split_whitespace()
                .map(|word| word.trim_matches(QUOTES));
            is_inside = words.eq(name.split_whitespace());
            exists |= is_inside;
            parent = None;
        } else if is_inside && !line.is_empty() && !line.starts_with(COMMENTS) {
            let (key, value) = setting(line);
            parent = parent.filter(|(_, outer)| indent > *outer);
            match &parent {
                None if value.as_deref() == Some("") => parent = Some((key, indent)),
                None => drop(values.insert(key, value)),
                Some((outer, _)) => drop(values.insert(format!("{outer}.{key}"), value)),
            }
        }
    }
    exists.then_some(values)
}

/// Splits a line into its key and its value, without a comment and without quotes.
fn setting(line: &str) -> (String, Option<String>) {
    let end = line.find(|c: char| c.is_whitespace() || SEPARATORS.contains(&c));
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let value = rest.trim_start().strip_prefix(SEPARATORS).map(|value| {
        // The password of a private server can begin with `#`.
        let value = value.trim_start();
        let mut starts = value.match_indices(COMMENTS).map(|(at, _)| &value[..at]);
        let before_comment = starts.find(|before| before.ends_with(char::is_whitespace));
        let value = before_comment.unwrap_or(value).trim_end();
        let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        QUOTES
            .into_iter()
            .find_map(unquoted)
            .unwrap_or(value)
            .to_owned()
    });
    (key.to_ascii_lowercase(), value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_read_in_each_form_that_a_tool_of_aws_accepts() {
        for (text, expected) in [
            (
                "[a]\r\nkey = A\r\n# [b]\r\n[b] ; second\r\nKEY=B=\r\n",
                Some("B="),
            ),
            ("[b]\rkey: eu-west-1\r", Some("eu-west-1")),
            ("[b]\nkey : http://h:1/?a=b", Some("http://h:1/?a=b")),
            ("['b']\n  key = \"v\" # comment", Some("v")),
            ("[b]\nkey = #a;b", Some("#a;b")),
            ("[DEFAULT]\nkey = inherited\n[b]", Some("inherited")),
            ("[b]\nkey = own\n[DEFAULT]\nkey = inherited", Some("own")),
            ("[DEFAULT]\nkey = inherited\n[a]", None),
        ] {
            let found = with_defaults(text, "b").remove("key").flatten();
            assert_eq!(found.as_deref(), expected, "{text:?}");
        }
    }

    #[test]
    fn a_section_without_the_word_profile_counts_only_if_it_is_alone() {
        let keys = |text| Vec::from_iter(configured(text, "a").into_keys());
        assert_eq!(
            keys("[profile a]\nregion = r\n[a]\nendpoint_url = u"),
            ["region"]
        );
        assert_eq!(keys("[a]\nendpoint_url = u"), ["endpoint_url"]);
        for text in [
            "[default]\na = 1\n[profile default]\nb = 1",
            "[profile default]\na = 1\n[default]\nb = 1",
        ] {
            assert!(configured(text, "default").into_keys().eq(["b"]));
        }
    }

    #[test]
    fn the_endpoint_of_another_service_is_not_that_of_the_profile() {
        let text = "[profile  a]\ndynamodb =\n  endpoint_url = http://d\nregion = r\n";
        let keys: Vec<String> = with_defaults(text, "profile a").into_keys().collect();
        assert_eq!(keys, ["dynamodb.endpoint_url", "region"]);
    }
}
