//! Parses the address of a collector of traces: a URL, `host:port`, or a target as gRPC for Go accepts it.

use std::net::Ipv6Addr;
use std::path::PathBuf;

use http::Uri;

/// gRPC's port for a target that has none.
const TARGET_PORT: u16 = 443;
const DNS_PORT: u16 = 53;

/// How the connection to a collector is opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// TCP, with the system's name resolution.
    Tcp,
    /// TCP, with the name server at this `host:port`.
    NameServer(String),
    /// A Unix socket. An abstract name begins with a zero byte.
    Unix(PathBuf),
}

/// A text that is no address of a collector.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?} is not host:port, an http or https URL, or a target with dns:, passthrough:, unix: or unix-abstract:"
)]
pub struct AddressError(String);

/// Returns the URI of the requests, and the route to its host.
pub(super) fn parse(text: &str) -> Result<(Uri, Route), AddressError> {
    target(text.trim()).ok_or_else(|| AddressError(text.to_owned()))
}

fn target(text: &str) -> Option<(Uri, Route)> {
    // `dns:4317` is a host named dns.
    let parts = text
        .split_once(':')
        .filter(|(_, rest)| rest.parse::<u16>().is_err());
    let (scheme, rest) = parts.unwrap_or_default();
    let (authority, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", rest),
    };
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let host = || with_port(path.strip_prefix('/').unwrap_or(&path), TARGET_PORT);
    let socket = |prefix: &str| {
        let route = Route::Unix(format!("{prefix}{path}").into());
        (authority.is_empty() && !path.is_empty()).then(|| (Uri::from_static("localhost"), route))
    };
    match scheme.to_ascii_lowercase().as_str() {
        "dns" if !authority.is_empty() => {
            let server = with_port(authority, DNS_PORT)?;
            Some((host()?, Route::NameServer(server.to_string())))
        }
        "dns" | "passthrough" => Some((host()?, Route::Tcp)),
        "unix" => socket(""),
        "unix-abstract" => socket("\0"),
        _ => Some((uri(text)?, Route::Tcp)),
    }
}

fn with_port(text: &str, default: u16) -> Option<Uri> {
    let uri = uri(text).filter(|uri| !text.is_empty() && uri.scheme().is_none())?;
    let port = uri.port_u16().unwrap_or(default);
    format!("{}:{port}", uri.host()?).parse().ok()
}

fn uri(text: &str) -> Option<Uri> {
    let text = match text.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{text}]"),
        Err(_) if text.is_empty() || text.starts_with(':') => format!("localhost{text}"),
        Err(_) => text.to_owned(),
    };
    let uri: Uri = text.parse().ok()?;
    let host = uri.host().filter(|host| !host.is_empty())?;
    // `Uri` takes an invalid port for a missing one.
    let has_no_port = uri
        .authority()?
        .as_str()
        .trim_end_matches(':')
        .ends_with(host);
    let is_known = matches!(uri.scheme_str(), None | Some("http" | "https"));
    (is_known && (has_no_port || uri.port().is_some())).then_some(uri)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_grpc_target_is_parsed() {
        let unix = |path: &str| Route::Unix(path.into());
        for (text, address, route) in [
            ("dns:///a:1", "a:1", Route::Tcp),
            ("DNS:a:1", "a:1", Route::Tcp),
            ("dns:///[::1]", "[::1]:443", Route::Tcp),
            ("dns:///:1", "localhost:1", Route::Tcp),
            ("dns://b/a:1", "a:1", Route::NameServer("b:53".into())),
            ("dns:1", "dns:1", Route::Tcp),
            ("passthrough:///a:1", "a:1", Route::Tcp),
            (":1", "localhost:1", Route::Tcp),
            ("::1", "[::1]", Route::Tcp),
            ("unix:a.sock", "localhost", unix("a.sock")),
            ("unix:///run/a%20b", "localhost", unix("/run/a b")),
            ("unix-abstract:a", "localhost", unix("\0a")),
        ] {
            let (uri, found) = parse(text).expect(text);
            assert_eq!((uri.to_string(), found), (address.into(), route), "{text}");
        }
        for text in ["dns://a:1", "unix:", "unix://a/b", "xds:///a", "a:99999"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
