//! Parses endpoint addresses.

use std::path::PathBuf;

use ferrite_net::url::{UrlParts, split_target};
use http::uri::Authority;

/// The address of a member's client port, and whether it uses TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub(crate) address: Address,
    pub(crate) security: Security,
}

/// Whether an endpoint's scheme requires TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Security {
    /// `http://`: never use TLS.
    Plain,
    /// `https://` and `unixs://`: always use TLS.
    Tls,
    /// `unix://` or no scheme: use TLS if it is configured.
    IfConfigured,
}

/// The address of a member's client port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    /// A host (name or IP address, IPv6 in brackets) and a port.
    Tcp(Authority),
    /// The path of a unix socket.
    Unix(PathBuf),
    /// An invalid address. Every connection attempt fails with this reason, so that valid endpoints are still used.
    Unusable {
        /// The address as the user wrote it.
        text: String,
        /// Why it is invalid.
        reason: &'static str,
    },
}

impl Endpoint {
    /// Parses `host:port`, `http://host:port`, `unix://path` or `unix:path`, also with `https` and `unixs`. As in etcd,
    /// the user, path and query of a URL are ignored. Any other text becomes an unusable endpoint.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        Self::understand(text).unwrap_or_else(|reason| Self {
            address: Address::Unusable {
                text: text.to_owned(),
                reason,
            },
            security: Security::IfConfigured,
        })
    }

    fn understand(text: &str) -> Result<Self, &'static str> {
        let (scheme, after) = text.split_once(':').unwrap_or_default();
        let socket = match &scheme.to_ascii_lowercase()[..] {
            "unixs" => Some((after, Security::Tls)),
            "unix" => Some((after, Security::IfConfigured)),
            _ => None,
        };
        if let Some((rest, security)) = socket {
            let path = rest.strip_prefix("//").unwrap_or(rest);
            if path.is_empty() {
                return Err("the path of the unix socket is missing");
            }
            return Ok(Self {
                address: Address::Unix(path.into()),
                security,
            });
        }
        let (scheme, rest) = split_target(text);
        let security = match scheme.map(str::to_ascii_lowercase).as_deref() {
            None => Security::IfConfigured,
            Some("http") => Security::Plain,
            Some("https") => Security::Tls,
            Some(_) => return Err("unknown scheme; use http://, https:// or none"),
        };
        let host = UrlParts::after_scheme(rest).host;
        if host.is_empty() {
            return Err("the address is missing");
        }
        // As in Go, a port without a host is on this machine.
        let host = match host.strip_prefix(':') {
            Some(port) if port.parse::<u16>().is_ok() => format!("localhost:{port}"),
            _ => host.to_owned(),
        };
        let authority: Authority = host
            .parse()
            .map_err(|_| "not a host and a port; write host:port, or [ipv6]:port")?;
        if authority.host().is_empty() {
            return Err("not a host and a port; write host:port, or [ipv6]:port");
        }
        if authority.port_u16().is_none() {
            return Err("the port is missing; write host:port");
        }
        Ok(Self {
            address: Address::Tcp(authority),
            security,
        })
    }

    /// Whether this endpoint is the address of `known`, and has TLS if that has. `has_tls` says whether TLS is configured.
    #[must_use]
    pub fn is_covered_by(&self, known: &Self, has_tls: bool) -> bool {
        let is_encrypted = |endpoint: &Self| match endpoint.security {
            Security::Plain => false,
            Security::Tls => true,
            Security::IfConfigured => has_tls,
        };
        self.address == known.address && (is_encrypted(self) || !is_encrypted(known))
    }

    /// Whether the scheme requires TLS.
    pub(crate) fn asks_for_tls(&self) -> bool {
        self.security == Security::Tls
    }

    /// Returns the name that the server's certificate must contain: the host or, as in etcd, the file name of a
    /// socket up to the first colon.
    pub(crate) fn server_name(&self) -> String {
        match &self.address {
            Address::Tcp(authority) => {
                let host = authority.host();
                let host = host
                    .strip_prefix('[')
                    .and_then(|host| host.strip_suffix(']'))
                    .unwrap_or(host);
                // Names from DNS have a trailing dot, but names in certificates do not.
                host.strip_suffix('.').unwrap_or(host).to_owned()
            }
            Address::Unix(path) => {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                match name.split_once(':') {
                    Some((name, _)) => name.to_owned(),
                    None => name.into_owned(),
                }
            }
            Address::Unusable { text, .. } => text.clone(),
        }
    }

    /// Returns the `:authority` of requests.
    #[must_use]
    pub(crate) fn authority(&self) -> Authority {
        match &self.address {
            Address::Tcp(authority) => authority.clone(),
            Address::Unix(_) | Address::Unusable { .. } => Authority::from_static("localhost"),
        }
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (&self.address, self.security) {
            (Address::Tcp(authority), Security::Tls) => write!(f, "https://{authority}"),
            (Address::Tcp(authority), _) => authority.fmt(f),
            (Address::Unix(path), Security::Tls) => write!(f, "unixs://{}", path.display()),
            (Address::Unix(path), _) => write!(f, "unix://{}", path.display()),
            (Address::Unusable { text, .. }, _) => write!(f, "{text:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Address, Endpoint};

    fn parsed(text: &str) -> String {
        let endpoint = Endpoint::parse(text);
        match &endpoint.address {
            Address::Unusable { reason, .. } => format!("error: {reason}"),
            _ => endpoint.to_string(),
        }
    }

    #[test]
    fn every_endpoint_syntax_is_parsed() {
        assert_eq!(parsed("127.0.0.1:2379"), "127.0.0.1:2379");
        assert_eq!(parsed("http://etcd-00:2379"), "etcd-00:2379");
        assert_eq!(parsed("http://etcd-00:2379/"), "etcd-00:2379");
        assert_eq!(parsed("[::1]:2379"), "[::1]:2379");
        assert_eq!(parsed("http://[::1]:2379"), "[::1]:2379");
        assert_eq!(parsed("unix:///run/e.sock"), "unix:///run/e.sock");
        assert_eq!(parsed("unix:rel.sock"), "unix://rel.sock");
        assert_eq!(parsed("https://[::1]:2379"), "https://[::1]:2379");
        assert_eq!(parsed("HTTPS://etcd-00:2379"), "https://etcd-00:2379");
        assert_eq!(parsed("http://me:p@ss@etcd-00:2379/?a=b"), "etcd-00:2379");
        assert_eq!(parsed("http://etcd-00:2379?a=b"), "etcd-00:2379");
        assert_eq!(parsed("7:2379"), "7:2379");
        assert_eq!(parsed(":2379"), "localhost:2379");
        assert_eq!(parsed("unixs:///run/e.sock"), "unixs:///run/e.sock");
    }

    #[test]
    fn the_tls_server_name_is_the_host_or_the_socket_name() {
        let name = |text: &str| Endpoint::parse(text).server_name();
        for (text, wanted) in [
            ("https://etcd-00:2379", "etcd-00"),
            ("https://[::1]:2379", "::1"),
            ("https://etcd-00.example.:2379", "etcd-00.example"),
            ("10.0.0.1:2379", "10.0.0.1"),
            ("unixs:///run/localhost:2379", "localhost"),
            ("unixs:rel.sock", "rel.sock"),
        ] {
            assert_eq!(name(text), wanted, "{text}");
        }
    }

    #[test]
    fn invalid_endpoints_are_refused_with_a_reason() {
        assert!(parsed("h").contains("port is missing"));
        assert!(parsed("").contains("address is missing"));
        assert!(parsed("ftp://h:1").contains("unknown scheme"));
        assert!(parsed("h:99999").contains("error"));
        assert!(parsed("::1:2379").contains("error"));
        assert!(parsed("a b:1").contains("error"));
    }
}
