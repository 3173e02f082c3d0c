//! Connects to members through an HTTP proxy, by the rules of grpc-go.
//!
//! `HTTPS_PROXY` (or `https_proxy`) sets the proxy for both `http://` and `https://` endpoints. `NO_PROXY` (or
//! `no_proxy`) lists hosts, domains, addresses and networks that are dialed directly. Loopback addresses and unix
//! sockets are always dialed directly. The proxy gets the unresolved hostname.

use std::io;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ferrite_cli::secret::Secret;
use ferrite_net::url::{UrlParts, split_target};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Default port of a proxy, as in grpc-go.
const DEFAULT_PORT: u16 = 443;
/// Maximum size of the header in the proxy's response.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// A proxy and its credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpProxy {
    /// Host and port.
    address: String,
    /// The value of `Proxy-Authorization`.
    authorization: Option<Secret>,
}

fn variable(names: [&str; 2]) -> String {
    let values = names.iter().filter_map(std::env::var_os);
    let values = values.map(|value| value.to_string_lossy().into_owned());
    let mut given = values.filter(|value| !value.is_empty());
    given.next().unwrap_or_default()
}

/// Returns the proxy for a host and port from the environment; `None` to dial directly.
pub(crate) fn of_environment(target: &str) -> Option<HttpProxy> {
    let proxy = variable(["HTTPS_PROXY", "https_proxy"]);
    let exceptions = variable(["NO_PROXY", "no_proxy"]);
    choose(&proxy, &exceptions, target)
}

fn choose(proxy: &str, exceptions: &str, target: &str) -> Option<HttpProxy> {
    let (host, port) = target.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let address = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    if proxy.is_empty()
        || host.eq_ignore_ascii_case("localhost")
        || address.is_some_and(|address| address.is_loopback())
    {
        return None;
    }
    let host = host.to_ascii_lowercase();
    let mut exceptions = exceptions.split(',').map(str::trim);
    if exceptions.any(|exception| excepts(exception, &host, port, address)) {
        return None;
    }
    Some(HttpProxy::parse(proxy))
}

/// Whether an entry of `NO_PROXY` matches a host.
fn excepts(exception: &str, host: &str, port: &str, address: Option<IpAddr>) -> bool {
    if exception == "*" {
        return true;
    }
    if let Some((network, bits)) = exception.split_once('/') {
        let network = network.parse::<IpAddr>().ok().zip(bits.parse::<u32>().ok());
        return network
            .zip(address)
            .is_some_and(|((network, bits), address)| contains(network, bits, address));
    }
    let bare = exception.parse::<IpAddr>().is_ok();
    let (name, only_port) = match exception.rsplit_once(':') {
        Some((name, port)) if !bare => (name, Some(port)),
        _ => (exception, None),
    };
    if only_port.is_some_and(|only| only != port) {
        return false;
    }
    let name = name.trim_start_matches('[').trim_end_matches(']');
    if let Ok(known) = name.parse::<IpAddr>() {
        return address == Some(known.to_canonical());
    }
    if name.is_empty() || address.is_some() {
        return false;
    }
    let name = name.to_ascii_lowercase();
    // `*.a` and `.a` match the subdomains of `a`; `a` also matches itself.
    let domain = name.strip_prefix('*').unwrap_or(&name);
    match domain.strip_prefix('.') {
        Some(_) => host.ends_with(domain),
        None => host == domain || host.strip_suffix(domain).is_some_and(|h| h.ends_with('.')),
    }
}

fn contains(network: IpAddr, bits: u32, address: IpAddr) -> bool {
    let (network, address, length) = match (network, address) {
        (IpAddr::V4(network), IpAddr::V4(address)) => {
            (network.to_bits().into(), address.to_bits().into(), 32)
        }
        (IpAddr::V6(network), IpAddr::V6(address)) => (network.to_bits(), address.to_bits(), 128),
        _ => return false,
    };
    let (network, address): (u128, u128) = (network, address);
    let rest = length - bits.min(length);
    bits <= length && network.checked_shr(rest) == address.checked_shr(rest)
}

impl HttpProxy {
    /// Parses `http://user:password@host:port/`. Everything except the host is optional.
    fn parse(text: &str) -> Self {
        let (_, rest) = split_target(text);
        let url = UrlParts::after_scheme(rest);
        let (user, address) = (url.user.strip_suffix('@'), url.host);
        let has_port = address.rfind(':') > address.rfind(']');
        let address = match has_port {
            true => address.to_owned(),
            false => format!("{address}:{DEFAULT_PORT}"),
        };
        let authorization = user.map(|user| {
            let (name, password) = user.split_once(':').unwrap_or((user, ""));
            let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
            let pair = format!("{}:{}", decoded(name), decoded(password));
            Secret::from(format!("Basic {}", STANDARD.encode(pair)))
        });
        HttpProxy {
            address,
            authorization,
        }
    }

    /// Connects to a host and port through the proxy.
    ///
    /// # Errors
    /// The proxy does not respond or rejects the connection.
    pub(crate) async fn connect(&self, target: &str) -> io::Result<TcpStream> {
        let mut stream = ferrite_net::dial(&self.address).await?;
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(authorization) = self.authorization.as_ref().map(Secret::expose) {
            request.push_str(&format!("Proxy-Authorization: {authorization}\r\n"));
        }
        request.push_str("\r\n");
        stream.write_all(request.as_bytes()).await?;
        // Read single bytes: the data after the header belongs to the member.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(io::Error::other("the proxy's answer is too long"));
            }
            head.push(stream.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&head);
        let status = head.split_whitespace().nth(1);
        if status != Some("200") {
            let line = head.lines().next().unwrap_or_default();
            let text = format!(
                "failed to do connect handshake with the proxy {}: {line}",
                self.address
            );
            return Err(io::Error::other(text));
        }
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_rules_match_hosts_as_in_go() {
        for (exceptions, target, through) in [
            ("", "m1.example:2379", true),
            ("", "localhost:2379", false),
            ("", "127.0.0.2:2379", false),
            ("", "[::1]:2379", false),
            ("*", "m1.example:2379", false),
            ("example", "m1.example:2379", false),
            ("example", "example:2379", false),
            (".example", "example:2379", true),
            ("*.example", "m1.EXAMPLE:2379", false),
            ("ample", "m1.example:2379", true),
            ("m1.example:80", "m1.example:2379", true),
            ("a, m1.example:2379", "m1.example:2379", false),
            ("10.0.0.0/8", "10.1.2.3:2379", false),
            ("10.0.0.0/8", "11.1.2.3:2379", true),
            ("0.0.0.0/0", "11.1.2.3:2379", false),
            ("10.1.2.3", "10.1.2.3:2379", false),
            ("10.1.2.3:80", "10.1.2.3:2379", true),
            ("fd00::/8", "[fd00::1]:2379", false),
            ("fd00::1", "[fd00::1]:2379", false),
        ] {
            let chosen = choose("http://proxy:3128", exceptions, target);
            assert_eq!(chosen.is_some(), through, "{target} with {exceptions:?}");
        }
        assert_eq!(choose("", "", "m1.example:2379"), None);
    }

    #[test]
    fn a_proxy_is_an_address_or_a_url() {
        let read = HttpProxy::parse;
        assert_eq!(read("proxy:3128").address, "proxy:3128");
        assert_eq!(read("http://[fd00::1]/").address, "[fd00::1]:443");
        let with_user = read("http://me:p%40ss@proxy:1/");
        assert_eq!(with_user.address, "proxy:1");
        let expected = format!("Basic {}", STANDARD.encode("me:p@ss"));
        assert_eq!(with_user.authorization, Some(expected.into()));
    }
}
