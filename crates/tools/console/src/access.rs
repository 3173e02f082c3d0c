//! Decides which requests are accepted.
//!
//! The console prints an address with a token for the user. The first browser that opens this address is redirected to
//! a secret path, below which the whole page is served. The token then becomes invalid, because other users may see it
//! in the command line of the browser. The secret is in the path and not in a cookie, because browsers also send
//! cookies to servers on other ports of the same host.

use std::io;
use std::net::SocketAddr;

use hyper::header::{HOST, ORIGIN};
use hyper::{HeaderMap, Method, Uri};
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;

/// Length of the secrets in bytes.
const SECRET_BYTES: usize = 16;

/// What an accepted request may do.
#[derive(Debug, PartialEq, Eq)]
pub enum Admission<'a> {
    /// The request has the token. The response must redirect the browser to this path.
    Enter(String),
    /// The request has the secret path. The value is the rest of its path, without the leading slash.
    Path(&'a str),
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The `Host` header names another host. This happens in a DNS rebinding attack.
    Host,
    /// The request comes from a page of another site.
    Origin,
    /// The token or the secret path is wrong.
    Token,
}

impl Refusal {
    /// Returns the text of the response.
    pub fn text(self) -> &'static str {
        match self {
            Self::Host => {
                "This host name is not served. Open the address that etcdctl console prints.\n"
            }
            Self::Origin => "Pages of other sites get no answer.\n",
            Self::Token => {
                "Open the newest address that etcdctl console printed. Each address works once.\n"
            }
        }
    }
}

/// The secrets of a running console.
#[derive(Debug)]
pub struct Access {
    /// Accepted values of the `Host` header. The first one is shown to the user.
    hosts: Vec<String>,
    path: String,
    token: Mutex<String>,
    /// Receives a message when a token was used.
    entered: UnboundedSender<()>,
}

impl Access {
    /// Creates the secrets for a server that listens on this address.
    pub fn new(listening: SocketAddr, entered: UnboundedSender<()>) -> io::Result<Self> {
        Ok(Self {
            hosts: hosts(listening),
            path: secret()?,
            token: Mutex::new(secret()?),
            entered,
        })
    }

    /// Returns the address with the token that is valid now.
    pub fn address(&self) -> String {
        let host = self.hosts.first().map_or("", String::as_str);
        let token = self.token.lock();
        format!("http://{host}/?token={token}")
    }

    /// Checks a request.
    pub fn admit<'a>(
        &self,
        method: &Method,
        uri: &'a Uri,
        headers: &HeaderMap,
    ) -> Result<Admission<'a>, Refusal> {
        let mut named = headers.get_all(HOST).iter();
        let (Some(host), None) = (named.next(), named.next()) else {
            return Err(Refusal::Host);
        };
        if !self.hosts.iter().any(|h| host.as_bytes() == h.as_bytes()) {
            return Err(Refusal::Host);
        }
        let own = [b"http://", host.as_bytes()].concat();
        if headers.get_all(ORIGIN).iter().any(|o| o.as_bytes() != own) {
            return Err(Refusal::Origin);
        }
        if let Some((secret, rest)) = uri.path().trim_start_matches('/').split_once('/')
            && equal(secret, &self.path)
        {
            return Ok(Admission::Path(rest));
        }
        let token = uri.query().and_then(|query| query.strip_prefix("token="));
        match token {
            Some(token) if uri.path() == "/" && method == Method::GET && self.use_token(token) => {
                Ok(Admission::Enter(format!("/{}/", self.path)))
            }
            _ => Err(Refusal::Token),
        }
    }

    /// Returns whether the token is valid, and replaces it if it is.
    fn use_token(&self, given: &str) -> bool {
        let mut token = self.token.lock();
        if !equal(given, &token) {
            return false;
        }
        // If no random numbers are available, the old token must still become invalid. An empty token matches no
        // request.
        *token = secret().unwrap_or_default();
        let _ = self.entered.send(());
        true
    }
}

/// Compares in constant time, so that the duration does not show how many characters are right.
fn equal(given: &str, secret: &str) -> bool {
    let differences = given
        .bytes()
        .zip(secret.bytes())
        .fold(0, |all, (a, b)| all | (a ^ b));
    !secret.is_empty() && given.len() == secret.len() && differences == 0
}

fn secret() -> io::Result<String> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Returns the `Host` headers that browsers send for this address. If the server listens on all interfaces, for example
/// in a container, the browser reaches it through a port of the user's machine.
fn hosts(listening: SocketAddr) -> Vec<String> {
    let port = listening.port();
    let ip = listening.ip();
    let mut hosts = Vec::new();
    if !ip.is_unspecified() && !ip.is_loopback() {
        hosts.push(listening.to_string());
    } else {
        if ip.is_ipv6() && ip.is_loopback() {
            hosts.push(format!("[::1]:{port}"));
        }
        for name in ["127.0.0.1", "localhost"] {
            hosts.push(format!("{name}:{port}"));
        }
    }
    // Browsers omit the default port.
    if port == 80 {
        let short: Vec<String> = hosts
            .iter()
            .filter_map(|host| host.strip_suffix(":80").map(str::to_owned))
            .collect();
        hosts.extend(short);
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderName;
    use tokio::sync::mpsc;

    const OWN: &str = "127.0.0.1:4000";

    fn access(listening: &str) -> Access {
        let (entered, _) = mpsc::unbounded_channel();
        let listening = listening.parse().expect("an address");
        Access::new(listening, entered).expect("random numbers")
    }

    fn admit(
        access: &Access,
        target: &str,
        headers: &[(HeaderName, &str)],
    ) -> Result<String, Refusal> {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.clone(), value.parse().expect("a header")))
            .collect();
        let uri = target.parse().expect("a URI");
        Ok(match access.admit(&Method::GET, &uri, &headers)? {
            Admission::Enter(path) => path,
            Admission::Path(rest) => rest.to_owned(),
        })
    }

    #[test]
    fn a_token_works_once() {
        let access = access(OWN);
        let address = access.address();
        let target = address.strip_prefix("http://127.0.0.1:4000").expect("own");
        let path = admit(&access, target, &[(HOST, OWN)]).expect("the token is valid");
        assert_eq!(admit(&access, target, &[(HOST, OWN)]), Err(Refusal::Token));
        assert_ne!(access.address(), address);
        let file = format!("{path}app.js");
        assert_eq!(admit(&access, &file, &[(HOST, OWN)]), Ok("app.js".into()));
    }

    #[test]
    fn requests_with_a_foreign_origin_or_host_are_refused() {
        let access = access(OWN);
        let own = format!("/{}/v3/kv/range", access.path);
        for (headers, refusal) in [
            (&[][..], Refusal::Host),
            (&[(HOST, "evil.example:4000")], Refusal::Host),
            (&[(HOST, "127.0.0.1:4001")], Refusal::Host),
            (&[(HOST, OWN), (HOST, "evil.example")], Refusal::Host),
            (
                &[(HOST, OWN), (ORIGIN, "http://evil.example")],
                Refusal::Origin,
            ),
            (
                &[(HOST, OWN), (ORIGIN, "http://localhost:4000")],
                Refusal::Origin,
            ),
            (&[(HOST, OWN), (ORIGIN, "null")], Refusal::Origin),
        ] {
            assert_eq!(admit(&access, &own, headers), Err(refusal), "{headers:?}");
        }
        let headers = [(HOST, OWN), (ORIGIN, "http://127.0.0.1:4000")];
        assert_eq!(admit(&access, &own, &headers), Ok("v3/kv/range".into()));
        for target in ["/", "/?token=", "//", "/v3/kv/range", "/app.js"] {
            assert_eq!(
                admit(&access, target, &[(HOST, OWN)]),
                Err(Refusal::Token),
                "{target}"
            );
        }
    }

    #[test]
    fn a_published_container_port_is_accepted_as_host() {
        let names = |listening: &str| access(listening).hosts;
        assert_eq!(names("0.0.0.0:2388"), ["127.0.0.1:2388", "localhost:2388"]);
        assert_eq!(names("192.0.2.1:2388"), ["192.0.2.1:2388"]);
        assert_eq!(names("[::1]:1")[0], "[::1]:1");
        assert_eq!(names("127.0.0.1:80")[2..], ["127.0.0.1", "localhost"]);
    }
}
