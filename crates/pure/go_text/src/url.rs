//! Splits URLs like Go's `net/url`, with its error messages. Callers choose the checks that apply to their URLs.

use core::net::Ipv6Addr;

use crate::address::split_host_port;
use crate::quote;

/// The parts of a URL as they were written, without the fragment. Each may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UrlParts<'a> {
    /// The scheme, in lower case.
    pub scheme: String,
    /// User and password, with the `@` after them.
    pub user: &'a str,
    /// Host and port.
    pub host: &'a str,
    /// The path. In `scheme:text`, it is the text.
    pub path: &'a str,
    /// The query, with the question mark before it.
    pub query: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Splits a URL.
    ///
    /// # Errors
    /// Go's reason why the text is no URL.
    pub fn split(text: &'a str) -> Result<Self, String> {
        if text.bytes().any(|byte| byte.is_ascii_control()) {
            return Err("net/url: invalid control character in URL".into());
        }
        let (scheme, rest) = split_scheme(text)?;
        if scheme.is_empty() && split_before(rest, &['/', '?', '#']).0.contains(':') {
            return Err("first path segment in URL cannot contain colon".into());
        }
        let mut url = match rest.strip_prefix("//") {
            Some(rest) => Self::after_scheme(rest),
            None => Self::after_host(rest),
        };
        url.scheme = scheme.to_ascii_lowercase();
        Ok(url)
    }

    /// Splits the text that follows `scheme://`.
    #[must_use]
    pub fn after_scheme(text: &'a str) -> Self {
        let (authority, rest) = split_before(text, &['/', '?', '#']);
        let (user, host) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        Self {
            user,
            host,
            ..Self::after_host(rest)
        }
    }

    fn after_host(text: &'a str) -> Self {
        let (path, query) = split_before(split_before(text, &['#']).0, &['?']);
        Self {
            path,
            query,
            ..Self::default()
        }
    }

    /// Checks the brackets and the port of the host, and that it has none of the `forbidden` characters.
    ///
    /// # Errors
    /// Go's reason why the host is invalid.
    pub fn check_host(&self, forbidden: &str) -> Result<(), String> {
        let host = self.host;
        let after = if host.starts_with('[') {
            let end = host.rfind(']').ok_or("missing ']' in host")?;
            &host[end + 1..]
        } else {
            &host[host.rfind(':').unwrap_or(host.len())..]
        };
        let digits = after.strip_prefix(':');
        if !after.is_empty() && !digits.is_some_and(|d| d.bytes().all(|b| b.is_ascii_digit())) {
            let port = quote(after.as_bytes());
            return Err(format!("invalid port {port} after host"));
        }
        if let Some(odd) = host.matches(|c| forbidden.contains(c)).next() {
            let odd = quote(odd.as_bytes());
            return Err(format!("invalid character {odd} in host name"));
        }
        Ok(())
    }

    /// Applies etcd's rule for the URL of a member: a Unix socket, or `host:port` without a path. `text` is the URL
    /// for the message.
    ///
    /// # Errors
    /// etcd's message.
    pub fn check_member(&self, text: &str) -> Result<(), String> {
        let has_port =
            split_host_port(self.host).is_some_and(|(host, _)| !host.contains(['[', ']']));
        let broken = match self.scheme.as_str() {
            "http" | "https" if !has_port => "address does not have the form \"host:port\"",
            "http" | "https" if !self.path.is_empty() => "must not contain a path",
            "http" | "https" | "unix" | "unixs" => return Ok(()),
            _ => "scheme must be http, https, unix, or unixs",
        };
        Err(format!("URL {broken}: {text}"))
    }
}

/// Checks a peer URL for a change of the membership. A member of etcd panics if its log has one that fails this check.
///
/// # Errors
/// Why the URL is invalid, in etcd's words.
pub fn check_peer_url(text: &str) -> Result<(), String> {
    let text = text.trim();
    // Go's errors include the fragment only if they are about it.
    let (whole, fragment) = text.split_once('#').unwrap_or((text, ""));
    let url = parse_strictly(whole).map_err(|why| format!("parse {whole:?}: {why}"))?;
    check_escapes(fragment).map_err(|why| format!("parse {text:?}: {why}"))?;
    url.check_member(text)
}

fn parse_strictly(text: &str) -> Result<UrlParts<'_>, String> {
    let url = UrlParts::split(text)?;
    url.check_host(" \"<>\\^`{|}")?;
    check_host_text(url.host)?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c);
    if !url.user.chars().all(is_plain) {
        return Err("net/url: invalid userinfo".into());
    }
    check_escapes(url.user)?;
    // In `unix:path`, the path is not parsed further.
    if url.scheme.is_empty() || url.path.starts_with('/') {
        check_escapes(url.path)?;
    }
    Ok(url)
}

/// Checks that brackets enclose an IPv6 address, with or without a zone, and that no ASCII character but `%` is escaped.
fn check_host_text(host: &str) -> Result<(), String> {
    check_escapes(host)?;
    let mut escapes = (host.match_indices('%')).filter_map(|(at, _)| host.get(at..at + 3));
    if let Some(escape) = escapes.find(|it| *it < "%80" && *it != "%25") {
        return Err(format!("invalid URL escape {escape:?}"));
    }
    let is_ipv6 = |text: &str| {
        let with_zone = text
            .split_once("%25")
            .filter(|(_, zone)| !zone.is_empty() && !zone.contains('%'));
        let address = with_zone.map_or(text, |(address, _)| address);
        address.parse::<Ipv6Addr>().is_ok()
    };
    match host.rsplit_once('[') {
        None => Ok(()),
        Some(("", rest)) if rest.rsplit_once(']').is_some_and(|(it, _)| is_ipv6(it)) => Ok(()),
        Some(_) => Err("invalid IP-literal".into()),
    }
}

fn check_escapes(text: &str) -> Result<(), String> {
    let mut rest = text;
    while let Some(at) = rest.find('%') {
        let after = &rest.as_bytes()[at + 1..];
        if after.len() < 2 || !after[..2].iter().all(u8::is_ascii_hexdigit) {
            let shown: String = rest[at..].chars().take(3).collect();
            return Err(format!("invalid URL escape {shown:?}"));
        }
        rest = &rest[at + 3..];
    }
    Ok(())
}

/// Splits a gRPC target or a similar address into its scheme, as written, and the rest. Unlike in a URL, the scheme is
/// optional and only `://` ends it. The test `a_target_needs_no_scheme_unlike_a_url` shows the difference.
#[must_use]
pub fn split_target(text: &str) -> (Option<&str>, &str) {
    text.split_once("://")
        .map_or((None, text), |(scheme, rest)| (Some(scheme), rest))
}

/// Splits a text before the first of these characters. The second part is empty if there is none.
fn split_before<'a>(text: &'a str, characters: &[char]) -> (&'a str, &'a str) {
    text.split_at(text.find(characters).unwrap_or(text.len()))
}

/// Splits a URL into its scheme, which may be empty, and the rest.
fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if index > 0 => {}
            b':' if index == 0 => return Err("missing protocol scheme".into()),
            b':' => return Ok((&text[..index], &text[index + 1..])),
            _ => break,
        }
    }
    Ok(("", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_needs_no_scheme_unlike_a_url() {
        assert_eq!(split_target("host:1"), (None, "host:1"));
        assert_eq!(UrlParts::split("host:1").expect("a URL").scheme, "host");
        assert_eq!(split_target("127.0.0.1:1"), (None, "127.0.0.1:1"));
        assert!(UrlParts::split("127.0.0.1:1").is_err());
        assert_eq!(split_target("HTTP://host:1/"), (Some("HTTP"), "host:1/"));
    }
}
