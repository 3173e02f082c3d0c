//! Parses the options after `jwt,` in `--auth-token`.

use ferrite_go_text as go_text;

use crate::error::Error;
use crate::method::{Method, ParsedMethod};

/// Default validity of a token: five minutes, in nanoseconds.
const TTL_DEFAULT: i64 = 300_000_000_000;

/// The parsed options with the content of the key files.
pub(crate) struct Options {
    pub method: Method,
    pub public: Vec<u8>,
    pub private: Vec<u8>,
    /// Validity of a token, in nanoseconds.
    pub ttl: i64,
    /// Names of unknown options, in their original order.
    pub unknown: Vec<String>,
}

fn read(path: &str) -> Result<Vec<u8>, Error> {
    if path.is_empty() {
        return Ok(Vec::new());
    }
    std::fs::read(path)
        .map_err(|error| Error::options(format!("open {path}: {}", go_text::system(&error))))
}

impl Options {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        // An empty text has no options, but an extra comma is an option without a name.
        for part in text.split(',').filter(|_| !text.is_empty()) {
            let (name, value) = part
                .split_once('=')
                .filter(|(_, value)| !value.contains('='))
                .ok_or_else(|| Error::options(format!("{part:?} is not name=value")))?;
            if pairs.iter().any(|(other, _)| *other == name) {
                return Err(Error::options(format!("{name:?} is given twice")));
            }
            pairs.push((name, value));
        }
        let value = |name: &str| {
            pairs
                .iter()
                .find(|(other, _)| *other == name)
                .map_or("", |(_, value)| *value)
        };
        let ttl = match value("ttl") {
            "" => TTL_DEFAULT,
            text => go_text::parse_nanoseconds(text)
                .map_err(|_| Error::options(format!("time: invalid duration {text:?}")))?,
        };
        let public = read(value("pub-key"))?;
        let private = read(value("priv-key"))?;
        let method = match Method::named(value("sign-method")) {
            ParsedMethod::Method(method) => method,
            ParsedMethod::Unsigned => return Err(Error::UnsupportedMethod),
            ParsedMethod::Unknown => {
                return Err(Error::options("auth: invalid auth signature method"));
            }
        };
        let unknown = pairs
            .iter()
            .map(|(name, _)| *name)
            .filter(|name| !["sign-method", "pub-key", "priv-key", "ttl"].contains(name))
            .map(str::to_owned)
            .collect();
        Ok(Options {
            method,
            public,
            private,
            ttl,
            unknown,
        })
    }
}
