//! Name constraints: a CA can restrict the names in the certificates below it (RFC 5280, 4.2.1.10).

use std::fmt;
use std::net::IpAddr;

use super::der::{Malformed, Reader, constructed, context};
use super::hostname::Names;

const EMAIL: u8 = context(1);
const DNS: u8 = context(2);
const URI: u8 = context(6);
const IP: u8 = context(7);

/// A range of IP addresses. Address and mask have the same length.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Network {
    address: Vec<u8>,
    mask: Vec<u8>,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits: u32 = self.mask.iter().map(|byte| byte.count_ones()).sum();
        let address = <[u8; 4]>::try_from(self.address.as_slice()).map(IpAddr::from);
        let address = address
            .or_else(|_| <[u8; 16]>::try_from(self.address.as_slice()).map(IpAddr::from))
            .map_err(|_| fmt::Error)?;
        write!(f, "{address}/{bits}")
    }
}

impl Network {
    fn parse(content: &[u8]) -> Result<Self, Malformed> {
        if !matches!(content.len(), 8 | 32) {
            return Err(Malformed);
        }
        let (address, mask) = content.split_at(content.len() / 2);
        let ones = mask.iter().take_while(|byte| **byte == 0xff).count();
        let mut rest = mask.iter().skip(ones);
        let edge = rest
            .next()
            .is_none_or(|byte| byte.leading_ones() == byte.count_ones());
        if !edge || rest.any(|byte| *byte != 0) {
            return Err(Malformed);
        }
        Ok(Network {
            address: address.to_vec(),
            mask: mask.to_vec(),
        })
    }

    fn contains(&self, address: IpAddr) -> bool {
        let octets = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let masked = |bytes: &[u8]| -> Vec<u8> {
            let pairs = bytes.iter().zip(&self.mask);
            pairs.map(|(byte, mask)| byte & mask).collect()
        };
        octets.len() == self.address.len() && masked(&octets) == masked(&self.address)
    }
}

/// Permitted or excluded names of each type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Subtrees {
    dns: Vec<String>,
    email: Vec<String>,
    uri: Vec<String>,
    ip: Vec<Network>,
}

/// The name constraints of a CA certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

/// Whether a name is a valid domain in a certificate or constraint: no empty labels, trailing dot or spaces.
fn is_domain(name: &str, is_constraint: bool) -> bool {
    let name = match is_constraint {
        true => name.strip_prefix('.').unwrap_or(name),
        false => name,
    };
    name.is_empty()
        || name
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|byte| (33..=126).contains(&byte)))
}

impl Subtrees {
    /// Parses the subtrees; also returns whether all of them have a supported type.
    fn parse(mut subtrees: Reader<'_>) -> Result<(Self, bool), Malformed> {
        let mut found = Subtrees::default();
        let mut complete = true;
        while !subtrees.is_empty() {
            let (kind, content) = subtrees.sequence()?.any()?;
            let text = || match std::str::from_utf8(content) {
                Ok(text) if text.is_ascii() => Ok(text.to_owned()),
                _ => Err(Malformed),
            };
            let domain = || {
                text().and_then(|name| match is_domain(&name, true) {
                    true => Ok(name),
                    false => Err(Malformed),
                })
            };
            match kind {
                DNS => found.dns.push(domain()?),
                URI if text()?.parse::<IpAddr>().is_ok() => return Err(Malformed),
                URI => found.uri.push(domain()?),
                EMAIL if content.contains(&b'@') => {
                    let (local, domain) = mailbox(&text()?).ok_or(Malformed)?;
                    found.email.push(format!("{local}@{domain}"));
                }
                EMAIL => found.email.push(domain()?),
                IP => found.ip.push(Network::parse(content)?),
                _ => complete = false,
            }
        }
        Ok((found, complete))
    }
}

impl NameConstraints {
    /// Parses the extension; also returns whether all of it is supported.
    pub(super) fn parse(value: &[u8]) -> Result<(Self, bool), Malformed> {
        let mut outer = Reader(value);
        let mut fields = outer.sequence()?;
        let permitted = fields.optional(constructed(0))?.unwrap_or_default();
        let excluded = fields.optional(constructed(1))?.unwrap_or_default();
        if !outer.is_empty() || !fields.is_empty() || (permitted.is_empty() && excluded.is_empty())
        {
            return Err(Malformed);
        }
        let (permitted, all_permitted) = Subtrees::parse(Reader(permitted))?;
        let (excluded, all_excluded) = Subtrees::parse(Reader(excluded))?;
        let constraints = NameConstraints {
            permitted,
            excluded,
        };
        Ok((constraints, all_permitted && all_excluded))
    }

    /// Checks the names of a certificate below this CA.
    pub(super) fn check(&self, names: &Names) -> Result<(), String> {
        for address in &names.ip {
            let within = |network: &Network| network.contains(*address);
            check(
                "IP address",
                address,
                &self.permitted.ip,
                &self.excluded.ip,
                within,
                within,
            )?;
        }
        for name in &names.dns {
            if !is_domain(name, false) {
                return Err(format!("x509: cannot parse dnsName {name:?}"));
            }
            self.check_domain("DNS name", name, name, |subtrees| &subtrees.dns)?;
        }
        for uri in &names.uri {
            let host = uri_host(uri)
                .ok_or_else(|| format!("URI {uri:?} cannot be matched against constraints"))?;
            self.check_domain("URI", uri, &host, |subtrees| &subtrees.uri)?;
        }
        for email in &names.email {
            let (local, domain) =
                mailbox(email).ok_or_else(|| format!("cannot parse rfc822Name {email:?}"))?;
            let whole = format!("{local}@{domain}");
            let within = |excluded: bool| {
                let (whole, domain) = (whole.clone(), domain.clone());
                move |constraint: &String| match constraint.contains('@') {
                    true => *constraint == whole,
                    false => is_below(&domain, constraint, excluded),
                }
            };
            let (permitted, excluded) = (&self.permitted.email, &self.excluded.email);
            check(
                "email address",
                email,
                permitted,
                excluded,
                within(false),
                within(true),
            )?;
        }
        Ok(())
    }

    fn check_domain(
        &self,
        kind: &str,
        name: &str,
        domain: &str,
        of: impl Fn(&Subtrees) -> &Vec<String>,
    ) -> Result<(), String> {
        let within = |excluded| move |constraint: &String| is_below(domain, constraint, excluded);
        let (permitted, excluded) = (of(&self.permitted), of(&self.excluded));
        check(
            kind,
            &name,
            permitted,
            excluded,
            within(false),
            within(true),
        )
    }
}

/// Checks one name against the permitted and the excluded names of its type. Without permitted names, every name is
/// permitted.
fn check<T: fmt::Display>(
    kind: &str,
    name: &impl ToString,
    permitted: &[T],
    excluded: &[T],
    is_permitted: impl Fn(&T) -> bool,
    is_excluded: impl Fn(&T) -> bool,
) -> Result<(), String> {
    let name = name.to_string();
    if !permitted.is_empty() && !permitted.iter().any(is_permitted) {
        return Err(format!(
            "{kind} {name:?} is not permitted by any constraint"
        ));
    }
    if let Some(constraint) = excluded.iter().find(|constraint| is_excluded(constraint)) {
        return Err(format!(
            "{kind} {name:?} is excluded by constraint \"{constraint}\""
        ));
    }
    Ok(())
}

/// Whether a constraint covers a domain. A constraint covers itself and its subdomains, or only its subdomains if it
/// begins with a dot. A wildcard name is excluded if one of the names that it matches is excluded.
fn is_below(domain: &str, constraint: &str, excluded: bool) -> bool {
    let (domain, constraint) = (domain.to_ascii_lowercase(), constraint.to_ascii_lowercase());
    let above = domain.strip_suffix(constraint.as_str());
    if above.is_some_and(|above| {
        above.is_empty()
            || constraint.is_empty()
            || constraint.starts_with('.')
            || above.ends_with('.')
    }) {
        return true;
    }
    let parent = |name: &str| name.split_once('.').map(|(_, parent)| parent.to_owned());
    excluded && domain.starts_with("*.") && parent(&domain) == parent(&constraint)
}

/// Returns the host of a URI; `None` if it has none or if it is an IP address.
fn uri_host(uri: &str) -> Option<String> {
    let (_, rest) = uri.split_once("://")?;
    let host = ferrite_net::url::UrlParts::after_scheme(rest).host;
    if host.starts_with('[') {
        return None;
    }
    let host = host.split(':').next()?;
    let is_name = !host.is_empty() && host.parse::<IpAddr>().is_err() && is_domain(host, false);
    is_name.then(|| host.to_ascii_lowercase())
}

/// Splits an email address into its unquoted local part and its domain in lower case.
fn mailbox(address: &str) -> Option<(String, String)> {
    let (local, domain) = address.rsplit_once('@')?;
    let local = match local.strip_prefix('"') {
        Some(quoted) => {
            let mut plain = String::new();
            let mut chars = quoted.strip_suffix('"')?.chars();
            while let Some(c) = chars.next() {
                match c {
                    '\\' => plain.push(chars.next()?),
                    '"' => return None,
                    c => plain.push(c),
                }
            }
            plain
        }
        None => {
            let is_atom = |atom: &str| {
                let special = |c: char| "!#$%&'*+-/=?^_`{|}~".contains(c);
                !atom.is_empty()
                    && atom
                        .chars()
                        .all(|c| c.is_ascii_alphanumeric() || special(c))
            };
            if !local.split('.').all(is_atom) {
                return None;
            }
            local.to_owned()
        }
    };
    (!domain.is_empty() && is_domain(domain, false)).then(|| (local, domain.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constraint_covers_a_domain_and_what_is_below_it() {
        for (domain, constraint, excluded, wanted) in [
            ("example.com", "example.com", false, true),
            ("WWW.example.com", "example.COM", false, true),
            ("badexample.com", "example.com", false, false),
            ("example.com", ".example.com", false, false),
            ("www.example.com", ".example.com", false, true),
            ("anything", "", false, true),
            ("*.example.com", "foo.example.com", false, false),
            ("*.example.com", "foo.example.com", true, true),
            ("*.example.com", "a.foo.example.com", true, false),
        ] {
            assert_eq!(
                is_below(domain, constraint, excluded),
                wanted,
                "{domain} below {constraint}, excluded: {excluded}"
            );
        }
    }

    #[test]
    fn mail_addresses_and_uris_are_parsed() {
        let read = |text| mailbox(text).map(|(local, domain)| format!("{local} {domain}"));
        assert_eq!(read("a.b@Example.com").as_deref(), Some("a.b example.com"));
        assert_eq!(read(r#""a \"b"@x"#).as_deref(), Some(r#"a "b x"#));
        assert_eq!(read("a b@x"), None);
        assert_eq!(read("a@"), None);
        assert_eq!(uri_host("spiffe://Trust/x@y").as_deref(), Some("trust"));
        assert_eq!(
            uri_host("http://u@h.example:80/").as_deref(),
            Some("h.example")
        );
        assert_eq!(uri_host("http://10.0.0.1/"), None);
        assert_eq!(uri_host("http://[::1]/"), None);
        assert_eq!(uri_host("urn:x"), None);
    }
}
