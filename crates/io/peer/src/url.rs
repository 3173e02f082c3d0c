//! Peer URLs: parsing, and the choice between several URLs of one member.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use ferrite_net::url::UrlParts;
use http::uri::Authority;
use parking_lot::Mutex;

/// One parsed peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerUrl {
    text: String,
    tls: bool,
    host: String,
    port: u16,
    authority: String,
    /// The path of a unix socket.
    socket: Option<String>,
    /// The address to connect to without a lookup of the host.
    pub(crate) address: Option<SocketAddr>,
}

/// Host name in requests over a Unix socket.
const SOCKET_AUTHORITY: &str = "localhost";

impl PeerUrl {
    /// Creates the URL of a Unix socket. Its TLS server name is the file name up to a colon, as for client URLs.
    fn of_socket(text: &str, tls: bool, path: &str) -> Result<PeerUrl, String> {
        if path.is_empty() {
            return Err(format!("peer URL {text:?} has no path of a socket"));
        }
        let file = path.rsplit('/').next().unwrap_or(path);
        Ok(PeerUrl {
            text: text.to_owned(),
            tls,
            host: file.split(':').next().unwrap_or(file).to_owned(),
            port: 0,
            authority: SOCKET_AUTHORITY.to_owned(),
            socket: Some(path.to_owned()),
            address: None,
        })
    }

    /// Parses `http://host:port`, `https://host:port`, `unix://path` or `unixs://path`.
    ///
    /// # Errors
    /// A message with the URL and the reason.
    pub fn parse(text: &str) -> Result<PeerUrl, String> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let tls = match scheme {
            "unix" | "unixs" => return PeerUrl::of_socket(text, scheme == "unixs", rest),
            _ if scheme.eq_ignore_ascii_case("http") => false,
            _ if scheme.eq_ignore_ascii_case("https") => true,
            _ => {
                return Err(format!(
                    "peer URL {text:?} must begin with http://, https://, unix:// or unixs://"
                ));
            }
        };
        let url = UrlParts::after_scheme(rest);
        // It must be valid in the `Host` header.
        let authority = Authority::try_from([url.user, url.host].concat())
            .map_err(|e| format!("peer URL {text:?} cannot be parsed: {e}"))?;
        let host = authority.host().trim_matches(['[', ']']);
        if host.is_empty() {
            return Err(format!("peer URL {text:?} has no host"));
        }
        let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
        Ok(PeerUrl {
            text: text.to_owned(),
            tls,
            host: host.to_owned(),
            port,
            authority: authority.to_string(),
            socket: None,
            address: None,
        })
    }

    /// The path, if this is a Unix socket.
    pub fn socket_path(&self) -> Option<&str> {
        self.socket.as_deref()
    }

    /// Network and address as in Go's error messages.
    pub(crate) fn endpoint(&self) -> String {
        match &self.socket {
            Some(path) => format!("unix {path}"),
            None => format!("tcp {}", ferrite_net::join_host_port(&self.host, self.port)),
        }
    }

    /// Whether the scheme is https or unixs.
    pub fn is_tls(&self) -> bool {
        self.tls
    }

    /// Host name or address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Port, or the default port of the scheme.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Value of the `Host` header.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Whether two URLs are equal, apart from the address that their host stands for.
    pub(crate) fn has_same_text(&self, other: &PeerUrl) -> bool {
        self.text == other.text
    }
}

impl fmt::Display for PeerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses all URLs of a member. Logs and skips invalid ones.
pub(crate) fn parse_all(urls: &[String]) -> Vec<Arc<PeerUrl>> {
    let mut out = Vec::with_capacity(urls.len());
    for url in urls {
        match PeerUrl::parse(url) {
            Ok(url) => out.push(Arc::new(url)),
            Err(error) => tracing::warn!(error, "ignored a peer URL that cannot be used"),
        }
    }
    out
}

/// Selects one URL of a member, and switches to the next when it is unreachable.
pub(crate) struct UrlPicker {
    state: Mutex<(Vec<Arc<PeerUrl>>, usize)>,
}

impl UrlPicker {
    pub(crate) fn new(urls: Vec<Arc<PeerUrl>>) -> UrlPicker {
        UrlPicker {
            state: Mutex::new((urls, 0)),
        }
    }

    pub(crate) fn update(&self, urls: Vec<Arc<PeerUrl>>) {
        *self.state.lock() = (urls, 0);
    }

    /// The selected URL; `None` if the member has none.
    pub(crate) fn pick(&self) -> Option<Arc<PeerUrl>> {
        let state = self.state.lock();
        state.0.get(state.1).cloned()
    }

    /// Whether this is one of the URLs, with or without an address.
    pub(crate) fn lists(&self, url: &PeerUrl) -> bool {
        self.state.lock().0.iter().any(|it| it.has_same_text(url))
    }

    /// Switches to the next URL if `url` is still selected, so that concurrent failures switch only once.
    pub(crate) fn unreachable(&self, url: &Arc<PeerUrl>) {
        let mut state = self.state.lock();
        let (urls, picked) = &mut *state;
        if urls.get(*picked).is_some_and(|u| u == url) {
            *picked = (*picked + 1) % urls.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unix_socket_has_a_path_and_the_name_of_its_file() {
        let url = PeerUrl::parse("unixs:///run/m1:2380").expect("a URL");
        assert_eq!(url.socket_path(), Some("/run/m1:2380"));
        assert_eq!((url.host(), url.is_tls()), ("m1", true));
        assert_eq!(url.endpoint(), "unix /run/m1:2380");
        assert!(PeerUrl::parse("unix://").is_err());
    }

    #[test]
    fn the_url_picker_rotates_once_per_failed_url() {
        let urls = parse_all(&[
            "http://a:1".into(),
            "ftp://x".into(),
            "http://[::1]:2".into(),
        ]);
        assert_eq!(urls.len(), 2);
        assert_eq!((urls[1].host(), urls[1].port()), ("::1", 2));
        let picker = UrlPicker::new(urls.clone());
        let first = picker.pick().expect("a URL");
        picker.unreachable(&first);
        picker.unreachable(&first);
        assert_eq!(picker.pick().expect("a URL"), urls[1]);
        picker.unreachable(&urls[1]);
        assert_eq!(picker.pick().expect("a URL"), first);
    }
}
