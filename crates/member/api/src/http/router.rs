//! Routes HTTP requests on the client listeners, and checks whether the host and origin are allowed.
//!
//! It does not read request bodies. The responses come from [`crate::http::endpoints`], [`crate::http::debug`] and
//! [`crate::http::gateway`].

use ::http::header::{HOST, ORIGIN};
use ::http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use bytes::Bytes;
use ferrite_net::web_pages::{self, Origins, WebPages};

use crate::http::{HttpContext, debug, endpoints};
use crate::net::connection::{CertificateName, TlsConnectInfo};
use crate::net::listeners::Traffic;
use ferrite_settings::http::HttpSettings;
use ferrite_telemetry::metrics;
use ferrite_telemetry::slow_requests::RemoteAddr;

/// The result of routing a request.
pub enum Routed {
    /// The response is complete.
    Answered(Response<Bytes>),
    /// The gateway must handle this path below `/v3/`, and add these headers to its response.
    Gateway(String, CorsHeaders),
}

/// The CORS headers of a response.
pub struct CorsHeaders(Option<HeaderValue>);

impl CorsHeaders {
    /// Adds the headers to a response.
    pub fn apply<B>(self, mut response: Response<B>) -> Response<B> {
        if let Some(origin) = self.0 {
            let headers = response.headers_mut();
            headers.append("Access-Control-Allow-Origin", origin);
            for (name, value) in [
                (
                    "Access-Control-Allow-Methods",
                    "POST, GET, OPTIONS, PUT, DELETE",
                ),
                (
                    "Access-Control-Allow-Headers",
                    "accept, content-type, authorization",
                ),
            ] {
                headers.append(name, HeaderValue::from_static(value));
            }
        }
        response
    }
}

/// Prefix of the gateway's paths.
const GATEWAY: &str = "/v3/";
/// The former prefix.
const GATEWAY_V3BETA: &str = "/v3beta/";

/// Whether the gateway handles a path, by its current or former prefix.
pub fn is_gateway_path(path: &str) -> bool {
    path.starts_with(GATEWAY)
        || path.starts_with(GATEWAY_V3BETA)
        || GATEWAY.strip_suffix('/') == Some(path)
}

/// Responds to a request, or returns the path for the gateway.
pub async fn route<B>(context: &HttpContext, request: &Request<B>, traffic: Traffic) -> Routed {
    let (method, uri) = (request.method(), request.uri());
    let query = uri.query().unwrap_or_default();
    let plain = request.version() < Version::HTTP_2;
    // Reject several Host headers: a proxy in between may have used another one.
    if plain && request.headers().get_all(HOST).iter().count() > 1 {
        return Routed::Answered(endpoints::bad_target());
    }
    if request.version() == Version::HTTP_11 && request.headers().get(HOST).is_none() {
        return Routed::Answered(endpoints::no_host());
    }
    if plain && method != Method::CONNECT && uri.scheme().is_none() && uri.authority().is_some() {
        return Routed::Answered(endpoints::bad_target());
    }
    // Compare decoded paths, so that all encodings of a path are treated alike.
    let Some(asked) = endpoints::percent_decode(uri.path()) else {
        return Routed::Answered(endpoints::bad_target());
    };
    if let Some(refused) = refused_page(&context.settings.web_pages, request) {
        return Routed::Answered(refused);
    }
    if traffic == Traffic::Grpc {
        let remote = request.extensions().get::<RemoteAddr>();
        let (urls, remote) = (
            &context.settings.http_only_urls,
            remote.map_or("", |it| &it.0),
        );
        return Routed::Answered(endpoints::wrong_port(urls, remote));
    }
    if traffic == Traffic::Metrics {
        let response = if method == Method::OPTIONS && asked == "*" {
            endpoints::empty(StatusCode::OK)
        } else if let Some(clean) = clean_path(uri.path()).filter(|_| method != Method::CONNECT) {
            endpoints::redirect(method, &clean, uri.query())
        } else if asked == metrics::PATH {
            metrics::respond(&context.supervisor, &context.node, request.headers())
        } else {
            let probed =
                endpoints::serve_probe(&context.supervisor, &context.node, method, &asked, query)
                    .await;
            probed.unwrap_or_else(endpoints::not_found)
        };
        return Routed::Answered(response);
    }
    let path = match asked.strip_prefix(GATEWAY_V3BETA) {
        Some(rest) => &format!("{GATEWAY}{rest}"),
        None => &asked,
    };
    // Use the encoded path here: an escaped slash is no separator, and an escaped dot is not resolved.
    let written = match uri.path().strip_prefix(GATEWAY_V3BETA) {
        Some(rest) => &format!("{GATEWAY}{rest}"),
        None => uri.path(),
    };
    if let Some(refused) = refused(context, request, path) {
        return Routed::Answered(refused);
    }
    let sharing = CorsHeaders(allowed(&context.settings.web_pages.origins, request));
    let gateway = context.gateway.is_some();
    let response = if method == Method::OPTIONS {
        endpoints::empty(StatusCode::OK)
    } else if let Some(clean) = clean_path(written).filter(|_| method != Method::CONNECT) {
        endpoints::redirect(method, &clean, uri.query())
    } else if gateway && GATEWAY.strip_suffix('/') == Some(path) {
        endpoints::redirect(method, GATEWAY, uri.query())
    } else if gateway && let Some(inner) = path.strip_prefix(GATEWAY) {
        return Routed::Gateway(inner.to_owned(), sharing);
    } else if path == metrics::PATH {
        metrics::respond(&context.supervisor, &context.node, request.headers())
    } else if super::init::is_order(request) {
        super::init::when_serving(
            &context.node.published().cluster(),
            !context.node.auth().enabled(),
        )
    } else if let Some(answered) = debug::serve(context, method, path) {
        answered
    } else {
        endpoints::serve_client(&context.supervisor, &context.node, method, path, query).await
    };
    Routed::Answered(sharing.apply(response))
}

/// Rejects a request whose host or certificate is not allowed.
fn refused<B>(context: &HttpContext, request: &Request<B>, path: &str) -> Option<Response<Bytes>> {
    if request.extensions().get::<TlsConnectInfo>().is_none() {
        return refused_host(&context.settings, request);
    }
    // The gateway does not pass on certificates, so the name in this one would be ignored.
    let named = request.extensions().get::<CertificateName>();
    (named.is_some_and(|name| !name.0.is_empty())
        && context.gateway.is_some()
        && path.starts_with(GATEWAY)
        && context.node.auth().enabled())
    .then(endpoints::certificate_ignored)
}

/// Rejects a request without TLS whose host is not allowed.
pub fn refused_host<B>(settings: &HttpSettings, request: &Request<B>) -> Option<Response<Bytes>> {
    let host = host_of(request);
    if settings.hosts.as_ref()?.contains(host) {
        return None;
    }
    tracing::warn!(
        host,
        "rejecting HTTP request to prevent DNS rebinding attacks"
    );
    Some(endpoints::misdirected(host))
}

/// Rejects a request of a web page that may not call.
pub fn refused_page<B>(pages: &WebPages, request: &Request<B>) -> Option<Response<Bytes>> {
    let page = pages.admit(request).err()?;
    tracing::warn!(
        origin = page.origin,
        "rejected the request of a web page that --cors does not list"
    );
    let text = format!("{page}: --cors does not list that site\n");
    Some(endpoints::plain_text(StatusCode::FORBIDDEN, text))
}

/// Returns the allowed origin for the response.
fn allowed<B>(origins: &Origins, request: &Request<B>) -> Option<HeaderValue> {
    match origins {
        Origins::Any => Some(HeaderValue::from_static("*")),
        Origins::Only(_) => {
            let origin = request.headers().get(ORIGIN)?;
            let listed = origin.to_str().is_ok_and(|origin| origins.contains(origin));
            listed.then(|| origin.clone())
        }
    }
}

/// Returns the path without empty and dot segments, if it has any. Like Go's server, the router redirects to it.
fn clean_path(path: &str) -> Option<String> {
    let odd = |part: &str| matches!(part, "" | "." | "..");
    let inner = path.strip_prefix('/')?;
    let inner = inner.strip_suffix('/').unwrap_or(inner);
    if inner.is_empty() && path.len() <= 1 || !inner.is_empty() && !inner.split('/').any(odd) {
        return None;
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in inner.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let mut clean = format!("/{}", parts.join("/"));
    if path.ends_with('/') && clean.len() > 1 {
        clean.push('/');
    }
    Some(clean)
}

/// Returns the host that a request names, without its port, parsed as in Go.
fn host_of<B>(request: &Request<B>) -> &str {
    let host = web_pages::host_of(request);
    split_host(host).unwrap_or(host)
}

/// Returns the host before a port; `None` if there is no port or the text is malformed.
fn split_host(text: &str) -> Option<&str> {
    let (host, _) = ferrite_net::split_host_port(text)?;
    (!host.contains(['[', ']'])).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_go_cleans_them() {
        for clean in ["/", "/health", "/debug/pprof/", "/a/b", ""] {
            assert_eq!(clean_path(clean), None, "{clean}");
        }
        for (path, clean) in [
            ("//", "/"),
            ("//health", "/health"),
            ("/a//b/", "/a/b/"),
            ("/./a/../health", "/health"),
            ("/../..", "/"),
            ("/a/.", "/a"),
        ] {
            assert_eq!(clean_path(path).as_deref(), Some(clean), "{path}");
        }
    }

    #[test]
    fn hosts_are_read_as_go_reads_them() {
        for (text, host) in [
            ("localhost", "localhost"),
            ("localhost:2379", "localhost"),
            ("localhost:", "localhost"),
            ("[::1]:2379", "::1"),
            ("[::1]", "[::1]"),
            ("a:b:c", "a:b:c"),
            ("", ""),
        ] {
            assert_eq!(split_host(text).unwrap_or(text), host, "{text}");
        }
    }
}
