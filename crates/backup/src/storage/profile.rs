//! Reads a profile from the files of `aws configure`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::environment::{Environment, Invalid};

/// The settings of a profile. A nested setting has a name such as `s3.endpoint_url`.
pub struct Profile {
    pub name: String,
    /// The variable that names the profile; `None` for the default profile.
    pub variable: Option<&'static str>,
    values: BTreeMap<String, String>,
}

impl Profile {
    /// Reads the profile that the environment selects. It is empty if the files do not have it.
    pub fn read(environment: &Environment) -> Result<Self, Invalid> {
        let variables = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];
        let variable = (variables.into_iter()).find(|name| environment.get(name).is_some());
        let name = environment.first(&variables).unwrap_or("default");
        let config = file(environment, "AWS_CONFIG_FILE", "config")?;
        let credentials = file(environment, "AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        let mut values = section(&config, &format!("profile {name}"));
        values.extend(section(&config, name));
        values.extend(section(&credentials, name));
        if let Some(services) = values.get("services") {
            values.extend(section(&config, &format!("services {services}")));
        }
        Ok(Self {
            name: name.to_owned(),
            variable,
            values,
        })
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}

/// Reads the file that a variable names, or the default file. A missing file is empty.
fn file(environment: &Environment, variable: &str, default: &str) -> Result<String, Invalid> {
    let path = environment.get(variable).map(PathBuf::from);
    let path = path.or_else(|| Some(std::env::home_dir()?.join(".aws").join(default)));
    let Some(path) = path.filter(|path| path.exists()) else {
        return Ok(String::new());
    };
    match std::fs::read(&path) {
        // PowerShell writes UTF-16.
        Ok(bytes) if bytes.starts_with(b"\xff\xfe") => {
            let pairs = bytes.as_chunks().0.iter();
            let units: Vec<u16> = pairs.map(|pair| u16::from_le_bytes(*pair)).collect();
            Ok(String::from_utf16_lossy(&units))
        }
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) => Err(Invalid(format!("{}: {error}", path.display()))),
    }
}

/// Reads one section of an INI file. The lines that are indented below a key without a value are nested in it.
fn section(text: &str, name: &str) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    let mut is_inside = false;
    let mut parent: Option<(String, usize)> = None;
    for line in text.trim_start_matches('\u{feff}').lines() {
        let indent = line.len() - line.trim_start().len();
        let line = line.trim();
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let words = header.split_whitespace().map(|word| word.trim_matches('"'));
            is_inside = words.eq(name.split_whitespace());
            parent = None;
        } else if is_inside
            && !line.starts_with(['#', ';'])
            && let Some((key, value)) = line.split_once('=')
        {
            let (key, value) = (key.trim().to_ascii_lowercase(), value.trim().to_owned());
            parent = parent.filter(|(_, outer)| indent > *outer);
            match &parent {
                None if value.is_empty() => parent = Some((key, indent)),
                None => drop(values.insert(key, value)),
                Some((outer, _)) => drop(values.insert(format!("{outer}.{key}"), value)),
            }
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ini_sections_are_parsed() {
        let text = "\u{feff}[default]\r\naws_access_key_id = A\r\n\r\n# [b]\r\n[b] ; second\r\nAWS_ACCESS_KEY_ID=B=\r\n";
        let key = |name: &str| section(text, name).remove("aws_access_key_id");
        assert_eq!(key("default").as_deref(), Some("A"));
        assert_eq!(key("b").as_deref(), Some("B="));
        assert_eq!(key("c"), None);
    }

    #[test]
    fn the_endpoint_of_another_service_is_not_that_of_the_profile() {
        let text = "[profile  a]\ndynamodb =\n  endpoint_url = http://d\nregion = r\n";
        let keys: Vec<String> = section(text, "profile a").into_keys().collect();
        assert_eq!(keys, ["dynamodb.endpoint_url", "region"]);
    }
}
