//! Responds to a scrape in the format and compression that the client accepts.

use std::io::Write as _;

use ::http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use ::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use bytes::Bytes;
use ferrite_metrics::{MetricFamilies, Metrics};
use ferrite_node::Node;
use ferrite_supervisor::Supervisor;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::format;

/// Content type of the binary format.
const PROTO_TYPE: &str = "application/vnd.google.protobuf";
/// Message name of the binary format.
const PROTO_MESSAGE: &str = "io.prometheus.client.MetricFamily";
/// Version of the text format.
const TEXT_VERSION: &str = "0.0.4";
/// Supported escaping schemes for names. All names here are plain, so every scheme gives the same result.
const ESCAPINGS: &[&str] = &["allow-utf-8", "underscores", "dots", "values"];

/// Format of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    Binary,
}

/// Responds to a scrape. Accepts any HTTP method.
pub fn respond(supervisor: &Supervisor, node: &Node, headers: &HeaderMap) -> Response<Bytes> {
    respond_with(node.metrics(), headers, || super::gather(supervisor, node))
}

/// Responds to a scrape with the metrics that `page` returns.
pub fn respond_with(
    metrics: &Metrics,
    headers: &HeaderMap,
    page: impl FnOnce() -> MetricFamilies,
) -> Response<Bytes> {
    metrics.scrapes_in_flight.add(1);
    let response = formatted(page(), headers).unwrap_or_else(|error| {
        let mut response = Response::new(Bytes::from(error.to_string()));
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    });
    metrics.scrapes_in_flight.add(-1);
    metrics.scrapes.inc(&[response.status().as_str()]);
    response
}

fn formatted(page: MetricFamilies, headers: &HeaderMap) -> prometheus::Result<Response<Bytes>> {
    let (form, escaping) = form(headers);
    let body = match form {
        Format::Text => format::text(page)?.into_bytes(),
        Format::Binary => format::protobuf(page)?,
    };
    let kind = match form {
        Format::Text => format!("text/plain; version={TEXT_VERSION}; charset=utf-8"),
        Format::Binary => format!("{PROTO_TYPE}; proto={PROTO_MESSAGE}; encoding=delimited"),
    };
    let kind = format!("{kind}; escaping={escaping}");
    let compressed = wants_gzip(headers).then(|| gzip(&body)).flatten();
    let is_compressed = compressed.is_some();
    let mut response = Response::new(Bytes::from(compressed.unwrap_or(body)));
    let headers = response.headers_mut();
    if let Ok(kind) = HeaderValue::from_str(&kind) {
        headers.insert(CONTENT_TYPE, kind);
    }
    if is_compressed {
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

/// Compresses the body. Writing to memory cannot fail; if it did, the body would be sent uncompressed.
fn gzip(body: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(body.len() / 8), Compression::fast());
    encoder.write_all(body).ok()?;
    encoder.finish().ok()
}

/// An entry of an `Accept` or `Accept-Encoding` header.
struct AcceptEntry<'a> {
    what: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
    weight: f32,
}

impl<'a> AcceptEntry<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.parameters
            .iter()
            .find(|(found, _)| *found == name)
            .map(|(_, value)| *value)
    }
}

/// Returns the entries of a header, sorted by descending preference.
fn accept_entries<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<AcceptEntry<'a>> {
    let mut wishes: Vec<AcceptEntry<'a>> = headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|part| {
            let mut parts = part.split(';').map(str::trim);
            let what = parts.next().unwrap_or_default();
            let parameters: Vec<(&str, &str)> = parts
                .filter_map(|part| part.split_once('='))
                .map(|(name, value)| (name.trim(), value.trim().trim_matches('"')))
                .collect();
            let weight = parameters
                .iter()
                .find(|(name, _)| *name == "q")
                .map_or(1.0, |(_, weight)| weight.parse().unwrap_or(0.0));
            AcceptEntry {
                what,
                parameters,
                weight,
            }
        })
        .filter(|wish| !wish.what.is_empty())
        .collect();
    wishes.sort_by(|a, b| b.weight.total_cmp(&a.weight));
    wishes
}

/// Chooses the format and the escaping scheme. OpenMetrics is not supported, as in etcd.
fn form(headers: &HeaderMap) -> (Format, &'static str) {
    let mut escaping = "underscores";
    for wish in accept_entries(headers, &ACCEPT) {
        if let Some(asked) = wish.get("escaping")
            && let Some(known) = ESCAPINGS.iter().find(|known| **known == asked)
        {
            escaping = known;
        }
        if wish.what == PROTO_TYPE
            && wish.get("proto") == Some(PROTO_MESSAGE)
            && wish.get("encoding") == Some("delimited")
        {
            return (Format::Binary, escaping);
        }
        let version = wish.get("version").unwrap_or_default();
        if wish.what == "text/plain" && (version.is_empty() || version == TEXT_VERSION) {
            return (Format::Text, escaping);
        }
    }
    (Format::Text, escaping)
}

/// Whether the client prefers gzip to an uncompressed response; if equal, the response is not compressed.
fn wants_gzip(headers: &HeaderMap) -> bool {
    let wishes = accept_entries(headers, &ACCEPT_ENCODING);
    let weight = |name: &str| {
        wishes
            .iter()
            .filter(|wish| wish.what == name || wish.what == "*")
            .map(|wish| wish.weight)
            .fold(0.0, f32::max)
    };
    weight("gzip") > weight("identity")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    #[test]
    fn the_metrics_format_follows_the_accept_header() {
        use Format::{Binary, Text};
        const BINARY: &str = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited;q=0.6, application/openmetrics-text;version=1.0.0;q=0.5, text/plain;version=0.0.4;q=0.2, */*;q=0.1";
        for (accept, expected) in [
            ("*/*", (Text, "underscores")),
            ("text/plain;version=0.0.4", (Text, "underscores")),
            (
                "application/openmetrics-text;version=1.0.0",
                (Text, "underscores"),
            ),
            (BINARY, (Binary, "underscores")),
            (
                "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,text/plain;version=0.0.4;q=0.9",
                (Text, "underscores"),
            ),
            (
                "text/plain;version=0.0.4;escaping=allow-utf-8",
                (Text, "allow-utf-8"),
            ),
            (
                "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=text",
                (Text, "underscores"),
            ),
            (",;;q=x,=", (Text, "underscores")),
        ] {
            assert_eq!(form(&headers(ACCEPT, accept)), expected, "{accept}");
        }
        assert_eq!(form(&HeaderMap::new()), (Text, "underscores"));
    }

    #[test]
    fn gzip_is_used_if_the_client_prefers_it() {
        for (accept, expected) in [
            ("gzip", true),
            ("gzip, deflate, br, zstd", true),
            ("deflate, gzip;q=0.5", true),
            ("gzip;q=0", false),
            ("identity", false),
            ("*", false),
            ("gzip, *;q=0.1", true),
            ("deflate", false),
        ] {
            assert_eq!(
                wants_gzip(&headers(ACCEPT_ENCODING, accept)),
                expected,
                "{accept}"
            );
        }
        assert!(!wants_gzip(&HeaderMap::new()));
    }
}
