//! The URLs of listeners and members, validated like in etcd.

use ferrite_cli::go_text::quote;
use ferrite_net::url::{UrlParts, check_peer_url};
use ferrite_net::web_pages::{Origins, with_port};

/// A URL that a member listens on or advertises.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// `http`, `https`, `unix` or `unixs`.
    pub scheme: String,
    /// User and password with the `@` after them, or empty. Only displayed.
    pub user: String,
    /// `host:port`, or the path of a Unix socket.
    pub address: String,
    /// The query, including the question mark. Only displayed.
    pub query: String,
}

impl Url {
    /// Whether it is a Unix socket.
    pub fn is_socket(&self) -> bool {
        self.scheme.starts_with("unix")
    }

    /// Whether connections use TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.scheme.as_str(), "https" | "unixs")
    }

    /// Returns the host; `None` for Unix sockets.
    pub fn host(&self) -> Option<&str> {
        self.parts().map(|(host, _)| host)
    }

    /// The warning for an advertised peer URL that etcd cannot parse. A refusal would stop the members that run with such a URL.
    pub(super) fn peer_warning(&self) -> Option<String> {
        let why = check_peer_url(&self.to_string()).err()?;
        Some(format!(
            "etcd 3.7 cannot run in a cluster that has this member's peer URL: {why}"
        ))
    }

    /// Returns host and port without parsing them.
    fn parts(&self) -> Option<(&str, &str)> {
        if self.is_socket() {
            return None;
        }
        ferrite_net::split_host_port(&self.address)
    }

    /// Returns host and port; `None` for Unix sockets, and if the port is invalid.
    pub fn host_port(&self) -> Option<(&str, u16)> {
        let (host, port) = self.parts()?;
        let port = match port {
            // The system chooses a free port.
            "" => 0,
            port => port.parse().ok()?,
        };
        Some((host, port))
    }
}

impl std::fmt::Display for Url {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{}://{}{}{}",
            self.scheme, self.user, self.address, self.query
        )
    }
}

/// Parses a comma-separated list of URLs and sorts it, as etcd does.
///
/// # Errors
/// Returns etcd's message for the first invalid URL.
pub fn parse_urls(text: &str) -> Result<Vec<Url>, String> {
    parse_url_list(text.split(','))
}

/// Like [`parse_urls`], for URLs that are already separated.
///
/// # Errors
/// The same as those of [`parse_urls`].
pub fn parse_url_list<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Vec<Url>, String> {
    let read = texts.into_iter().map(parse);
    let mut urls = read.collect::<Result<Vec<_>, String>>()?;
    urls.sort();
    Ok(urls)
}

/// Parses a list of origins, or `*`. An origin needs no port if that is the default of its scheme.
///
/// # Errors
/// Returns etcd's message for the first invalid one.
pub fn parse_origins(text: &str) -> Result<Origins, String> {
    if text == "*" {
        return Ok(Origins::Any);
    }
    let origin = |text: &str| {
        let url = parse(text).or_else(|why| parse(&with_port(text.trim())).map_err(|_| why));
        url.map(|url| url.to_string())
    };
    let origins: Result<_, String> = text.split(',').map(origin).collect();
    origins.map(Origins::Only)
}

/// Parses a URL.
///
/// # Errors
/// Returns etcd's message if it is invalid.
pub fn parse(text: &str) -> Result<Url, String> {
    let text = text.trim();
    let failed = |why: String| format!("parse {}: {why}", quote(text.as_bytes()));
    let url = UrlParts::split(text).map_err(failed)?;
    let (user, address) = if url.scheme.starts_with("unix") {
        // A socket's path may contain a colon, followed by anything.
        let path = [url.user, url.host, url.path].concat();
        if path.is_empty() {
            return Err(format!("URL has no path of a socket: {text}"));
        }
        ("", path)
    } else {
        url.check_host(" \\^`{|}").map_err(failed)?;
        (url.user, url.host.to_owned())
    };
    url.check_member(text)?;
    Ok(Url {
        scheme: url.scheme,
        user: user.to_owned(),
        address,
        query: url.query.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_urls_are_normalized_as_in_etcd() {
        for (text, written, address, port) in [
            ("http://a:1", "http://a:1", "a:1", Some(("a", 1))),
            (" HTTP://a:1 ", "http://a:1", "a:1", Some(("a", 1))),
            ("http://a:", "http://a:", "a:", Some(("a", 0))),
            ("http://a:1?x=1", "http://a:1?x=1", "a:1", Some(("a", 1))),
            ("http://a:1#b", "http://a:1", "a:1", Some(("a", 1))),
            ("http://u:p@a:1", "http://u:p@a:1", "a:1", Some(("a", 1))),
            (
                "https://[::1]:2",
                "https://[::1]:2",
                "[::1]:2",
                Some(("::1", 2)),
            ),
            ("http://a:99999", "http://a:99999", "a:99999", None),
            ("unix:///run/a:1", "unix:///run/a:1", "/run/a:1", None),
            ("unixs:/run/b", "unixs:///run/b", "/run/b", None),
            ("unix://rel:1", "unix://rel:1", "rel:1", None),
        ] {
            let url = parse(text).unwrap_or_else(|why| panic!("{text}: {why}"));
            assert_eq!(url.to_string(), written);
            assert_eq!(url.address, address, "{text}");
            assert_eq!(url.host_port(), port, "{text}");
        }
    }

    #[test]
    fn invalid_urls_get_etcds_errors() {
        let form = "URL address does not have the form \"host:port\": ";
        let scheme = "URL scheme must be http, https, unix, or unixs: ";
        for (text, why) in [
            ("", scheme.to_owned()),
            ("foo", format!("{scheme}foo")),
            ("*", format!("{scheme}*")),
            ("ftp://a:1", format!("{scheme}ftp://a:1")),
            ("http://a", format!("{form}http://a")),
            ("http:a:1", format!("{form}http:a:1")),
            ("http://::1:2", format!("{form}http://::1:2")),
            (
                "http://127.0.0.1:1/",
                "URL must not contain a path: http://127.0.0.1:1/".into(),
            ),
            (
                "http://a:1/b",
                "URL must not contain a path: http://a:1/b".into(),
            ),
            (
                "http://127.0.0.1:http",
                "parse \"http://127.0.0.1:http\": invalid port \":http\" after host".into(),
            ),
            (
                "http://[::1",
                "parse \"http://[::1\": missing ']' in host".into(),
            ),
            ("://a:1", "parse \"://a:1\": missing protocol scheme".into()),
            (
                "127.0.0.1:1",
                "parse \"127.0.0.1:1\": first path segment in URL cannot contain colon".into(),
            ),
            (
                "http://a b:1",
                "parse \"http://a b:1\": invalid character \" \" in host name".into(),
            ),
        ] {
            assert_eq!(parse(text), Err(why), "{text:?}");
        }
    }

    #[test]
    fn urls_are_checked_and_sorted() {
        let urls = parse_urls("http://b:2,http://a:1").expect("valid");
        assert_eq!(urls[0].to_string(), "http://a:1");
        assert_eq!(urls[1].host_port(), Some(("b", 2)));
        let sockets = parse_urls("unix:///run/a:2379,unixs:/run/b,unix://rel:1").expect("valid");
        let sockets: Vec<String> = sockets.iter().map(|url| url.address.clone()).collect();
        assert_eq!(sockets, ["/run/a:2379", "rel:1", "/run/b"]);
        assert!(parse_urls("unix://").is_err());
        assert!(parse_urls("unix:").is_err());
        assert!(parse_urls("http://a").is_err());
        assert!(parse_urls("ftp://a:1").is_err());
        assert!(parse_urls("http://a:1/path").is_err());
        assert_eq!(
            parse_urls("http://[::1]:2379").expect("valid")[0].host_port(),
            Some(("::1", 2379))
        );
    }
}
