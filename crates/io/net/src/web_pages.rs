//! Decides whether a web page may call a server.
//!
//! A browser lets any page send requests to any address, loopback included. It names the page's site in `Origin`, and the page
//! can change neither that header nor `Host`. Such a request is admitted only if its origin is listed, or is the server itself.
//!
//! In a DNS rebinding, a site points its own name at the server, so that origin and host are equal. Therefore an origin counts as
//! the server only under a name that no site controls: an IP address, `localhost`, or a name of the server.

use std::collections::BTreeSet;
use std::future::{Ready, ready};
use std::net::IpAddr;

use futures_util::future::Either;
use hyper::header::{ACCEPT_LANGUAGE, HOST, HeaderValue, ORIGIN};
use hyper::service::Service;
use hyper::{Request, Response, StatusCode};

use crate::split_host_port;

/// The sites whose pages may call a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origins {
    /// All sites.
    Any,
    /// Only these, each as `scheme://host:port`.
    Only(BTreeSet<String>),
}

impl Default for Origins {
    fn default() -> Self {
        Origins::Only(BTreeSet::new())
    }
}

impl Origins {
    /// Whether the list has an origin. Browsers leave out the default port of a scheme.
    #[must_use]
    pub fn contains(&self, origin: &str) -> bool {
        let Origins::Only(listed) = self else {
            return true;
        };
        let origin = with_port(origin);
        listed.iter().any(|it| it.eq_ignore_ascii_case(&origin))
    }
}

/// Adds the default port to an `http` or `https` origin that has none.
#[must_use]
pub fn with_port(origin: &str) -> String {
    match origin.split_once("://") {
        Some(("http", host)) if !has_port(host) => format!("{origin}:80"),
        Some(("https", host)) if !has_port(host) => format!("{origin}:443"),
        _ => origin.to_owned(),
    }
}

fn has_port(host: &str) -> bool {
    host.rfind(':') > host.rfind(']')
}

/// Which web pages may call a server. By default none may.
#[derive(Debug, Clone, Default)]
pub struct WebPages {
    /// The listed sites.
    pub origins: Origins,
    /// The host names of the server itself.
    pub own_names: Vec<String>,
}

/// A request comes from a page that may not call the server.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("web pages of {origin:?} may not call this address")]
pub struct ForeignPage {
    /// The site of the page.
    pub origin: String,
}

impl WebPages {
    /// Checks a request.
    ///
    /// # Errors
    /// It comes from a page that may not call the server.
    pub fn admit<B>(&self, request: &Request<B>) -> Result<(), ForeignPage> {
        let (headers, host) = (request.headers(), host_of(request));
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        // A page reads from its own site without `Origin`. Browsers always name a language, and they add `Sec-Fetch-Mode` only for
        // TLS and loopback, where no rebinding is possible. The `fetch` of Node.js and Deno accepts any language.
        let may_be_rebound = request.method().is_safe()
            && headers.get(ACCEPT_LANGUAGE).is_some_and(|it| it != "*")
            && !headers.contains_key("sec-fetch-mode");
        let named = headers.get_all(ORIGIN).iter().map(text);
        let implied =
            (may_be_rebound && !headers.contains_key(ORIGIN)).then(|| format!("http://{host}"));
        let is_foreign = |it: &String| !self.origins.contains(it) && !self.is_own(it, host);
        match named.chain(implied).find(is_foreign) {
            Some(origin) => Err(ForeignPage { origin }),
            None => Ok(()),
        }
    }

    /// Whether an origin is the server, which was called as `host`. Some WebSocket libraries send that origin.
    fn is_own(&self, origin: &str, host: &str) -> bool {
        let is_called =
            (origin.split_once("://")).is_some_and(|(_, it)| it.eq_ignore_ascii_case(host));
        let name = split_host_port(host).map_or(host, |(name, _)| name);
        let mut names = self
            .own_names
            .iter()
            .map(String::as_str)
            .chain(["localhost"]);
        is_called
            && (name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || names.any(|own| own.eq_ignore_ascii_case(name)))
    }
}

/// Returns the host and port that a request names; empty if it names none.
pub fn host_of<B>(request: &Request<B>) -> &str {
    let header = || request.headers().get(HOST)?.to_str().ok();
    let authority = request.uri().authority().map(|it| it.as_str());
    authority.or_else(header).unwrap_or_default()
}

/// A handler that no web page reaches.
#[derive(Debug)]
pub struct WithoutWebPages<H>(pub(crate) H);

impl<H, A, B: Default> Service<Request<A>> for WithoutWebPages<H>
where
    H: Service<Request<A>, Response = Response<B>>,
{
    type Response = Response<B>;
    type Error = H::Error;
    type Future = Either<H::Future, Ready<Result<Response<B>, H::Error>>>;

    fn call(&self, request: Request<A>) -> Self::Future {
        if WebPages::default().admit(&request).is_ok() {
            return Either::Left(self.0.call(request));
        }
        let mut response = Response::new(B::default());
        // A member of etcd would take 403 for its own removal.
        *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
        Either::Right(ready(Ok(response)))
    }
}
