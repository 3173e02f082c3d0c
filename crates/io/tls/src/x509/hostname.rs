//! The names in a certificate, and the check whether it is valid for a host.

use std::net::IpAddr;

use super::der::{Reader, context};

/// Tag of an email address in the subject alternative names.
const EMAIL: u8 = context(1);
/// Tag of a DNS name.
const DNS: u8 = context(2);
/// Tag of a URI.
const URI: u8 = context(6);
/// Tag of an IP address.
const IP: u8 = context(7);

/// The names in a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Names {
    pub(crate) common_name: String,
    pub(crate) organization: String,
    pub(crate) dns: Vec<String>,
    pub(crate) ip: Vec<IpAddr>,
    pub(crate) email: Vec<String>,
    pub(crate) uri: Vec<String>,
    /// Whether there are alternative names of any type.
    pub(super) has_alternatives: bool,
}

/// Parses an IP address with or without the brackets of a URL.
fn address(host: &str) -> Option<IpAddr> {
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    bare.unwrap_or(host).parse().ok().map(canonical)
}

/// Converts an IPv4-mapped IPv6 address to IPv4, so that both forms are equal.
fn canonical(address: IpAddr) -> IpAddr {
    address.to_canonical()
}

/// Whether a name is a valid hostname or pattern. Underscores are not in the standard, but are in use.
fn is_hostname(name: &str, is_pattern: bool) -> bool {
    let name = match is_pattern {
        true => name,
        false => name.strip_suffix('.').unwrap_or(name),
    };
    if name.is_empty() || name == "*" {
        return false;
    }
    name.split('.').enumerate().all(|(at, label)| {
        (is_pattern && at == 0 && label == "*")
            || (!label.is_empty()
                && !label.starts_with('-')
                && label
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_'))
    })
}

/// Whether a pattern matches a host. Its first label may be `*`.
fn matches(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let (mut wanted, mut labels) = (pattern.split('.'), host.split('.'));
    let first = match (wanted.next(), labels.next()) {
        (Some("*"), Some(_)) => true,
        (Some(wanted), Some(label)) => !pattern.is_empty() && wanted.eq_ignore_ascii_case(label),
        _ => false,
    };
    first
        && wanted
            .map(str::to_ascii_lowercase)
            .eq(labels.map(str::to_ascii_lowercase))
}

impl Names {
    /// Parses the alternative names; returns whether any of them has a supported type.
    pub(super) fn take(&mut self, value: &[u8]) -> Result<bool, &'static str> {
        const INVALID: &str = "x509: invalid subject alternative names";
        self.has_alternatives = true;
        let mut names = Reader(value).sequence().map_err(|_| INVALID)?;
        while !names.is_empty() {
            let (kind, content) = names.any().map_err(|_| INVALID)?;
            let text = || match std::str::from_utf8(content) {
                Ok(text) if text.is_ascii() => Ok(text.to_owned()),
                _ => Err("x509: an alternative name of the subject is malformed"),
            };
            match kind {
                EMAIL => self.email.push(text()?),
                DNS => self.dns.push(text()?),
                URI => self.uri.push(text()?),
                IP => {
                    let address = <[u8; 4]>::try_from(content)
                        .map(IpAddr::from)
                        .or_else(|_| <[u8; 16]>::try_from(content).map(IpAddr::from));
                    self.ip
                        .push(address.map_err(|_| "x509: cannot parse an IP address")?);
                }
                _ => {}
            }
        }
        Ok(!(self.email.is_empty()
            && self.dns.is_empty()
            && self.uri.is_empty()
            && self.ip.is_empty()))
    }

    /// Whether the certificate is valid for a hostname or IP address. The common name is ignored.
    pub(crate) fn include(&self, host: &str) -> bool {
        if let Some(address) = address(host) {
            return self.ip.iter().any(|known| canonical(*known) == address);
        }
        let comparable = is_hostname(host, false);
        self.dns.iter().any(|pattern| {
            if comparable && is_hostname(pattern, true) {
                matches(pattern, host)
            } else {
                !matches!(host, "" | ".") && pattern.eq_ignore_ascii_case(host)
            }
        })
    }

    /// Returns Go's error for a host that is not among the names.
    pub(crate) fn lack(&self, host: &str) -> String {
        if !self.has_alternatives && matches(&self.common_name, host) {
            return "x509: certificate relies on legacy Common Name field, use SANs instead"
                .to_owned();
        }
        let valid = if address(host).is_some() {
            if self.ip.is_empty() {
                return format!(
                    "x509: cannot validate certificate for {host} because it doesn't contain any IP SANs"
                );
            }
            let addresses: Vec<String> = self.ip.iter().map(IpAddr::to_string).collect();
            addresses.join(", ")
        } else {
            self.dns.join(", ")
        };
        if valid.is_empty() {
            format!("x509: certificate is not valid for any names, but wanted to match {host}")
        } else {
            format!("x509: certificate is valid for {valid}, not {host}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_matched_as_go_matches_them() {
        // From Go's test table for hostnames.
        for (pattern, host, wanted) in [
            ("*.example.com", "www.example.com", true),
            ("*.example.com", "WWW.example.com.", true),
            ("*.example.com", "example.com", false),
            ("*.example.com", "a.b.example.com", false),
            ("www.example.com", "www.example.com", true),
            ("www.example.com", "www.example.com.", true),
            ("www.example.com.", "www.example.com", false),
            ("*", "example", false),
            ("w*.example.com", "www.example.com", false),
            ("foo.*.example", "foo.bar.example", false),
            ("under_score.example", "under_score.example", true),
            // An invalid hostname matches only itself.
            ("a b", "a b", true),
            ("-edge.example", "-EDGE.example", true),
            ("", "", false),
        ] {
            let names = Names {
                dns: vec![pattern.to_owned()],
                ..Names::default()
            };
            assert_eq!(names.include(host), wanted, "{pattern:?} for {host:?}");
        }
        let names = Names {
            ip: vec!["10.0.0.1".parse().expect("an address")],
            dns: vec!["10.0.0.2".to_owned()],
            ..Names::default()
        };
        assert!(names.include("10.0.0.1") && names.include("::ffff:10.0.0.1"));
        assert!(!names.include("10.0.0.2"), "an address is no host name");
    }
}
