//! Settings of distributed tracing: etcd's flags, and OpenTelemetry's variables for what the flags do not set.

use std::time::Duration;

use ferrite_tls::TlsInfo;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};

use crate::collector_address::{self, AddressError, Route};
use crate::values::Values;

/// The sampling rate is a number of requests per million.
pub const PER_MILLION: i64 = 1_000_000;
/// OpenTelemetry's default time limit for an export.
const TIMEOUT: Duration = Duration::from_secs(10);
const GRPC_PORT: u16 = 4317;
const HTTP_PORT: u16 = 4318;
/// Path of OTLP over HTTP below `OTEL_EXPORTER_OTLP_ENDPOINT`.
const HTTP_PATH: &str = "v1/traces";

/// How spans are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// OTLP over gRPC.
    Grpc,
    /// OTLP over HTTP, as protobuf.
    Http,
}

/// The collector, and how to send to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collector {
    /// Its protocol.
    pub protocol: Protocol,
    /// How the connection is opened.
    pub route: Route,
    /// Its host, without brackets.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Path of the requests.
    pub path: String,
    /// Certificates; `None` for plaintext.
    pub tls: Option<TlsInfo>,
    /// Additional headers.
    pub headers: HeaderMap,
    /// Time limit for an export.
    pub timeout: Duration,
}

/// Which names the attributes of calls have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallAttributes {
    /// The old names and the current ones. `rpc.method` has its old meaning.
    Old,
    /// The old names and the current ones. `rpc.method` has its current meaning, as in etcd 3.7.
    Both,
    /// The current names.
    Current,
}

/// The collector, the resource, and which requests are traced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The collector.
    pub collector: Collector,
    /// Attributes of this member in the spans.
    pub resource: Vec<(String, String)>,
    /// Names of the attributes of calls.
    pub call_attributes: CallAttributes,
    /// Number of requests per million that are sampled, if the caller has not decided.
    pub rate_per_million: u32,
}

/// OpenTelemetry's variables. An empty one counts as unset.
struct Variables<'a> {
    get: &'a dyn Fn(&str) -> Option<String>,
}

impl Variables<'_> {
    fn get(&self, name: &str) -> Option<String> {
        (self.get)(name).filter(|value| !value.trim().is_empty())
    }

    /// Returns a variable for all signals, or the one for traces, which has precedence.
    fn exporter(&self, name: &str) -> Option<String> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{name}")))
    }
}

impl Settings {
    /// Reads the flags and variables. `None` if tracing is disabled. Invalid variables are ignored with a warning.
    ///
    /// # Errors
    /// Returns etcd's message, including its spelling mistake, if the flags are invalid.
    pub fn read(
        values: &Values,
        variable: &dyn Fn(&str) -> Option<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, String> {
        if !values.bool("enable-distributed-tracing") {
            return Ok(None);
        }
        let invalid =
            |why: &str| format!("distributed tracing configurition is not valid: ({why})");
        let rate = values.signed("distributed-tracing-sampling-rate");
        if rate < 0 {
            return Err(invalid("tracing sampling rate must be positive"));
        }
        if rate > PER_MILLION {
            return Err(invalid("tracing sampling rate must be less than 1000000"));
        }
        let variables = Variables { get: variable };
        let endpoint = match endpoint(values, &variables, warnings) {
            Ok(endpoint) => endpoint,
            // etcd serves with any address.
            Err(error) => {
                warnings.push(format!(
                    "tracing is off: --distributed-tracing-address: {error}"
                ));
                return Ok(None);
            }
        };
        Ok(Some(Settings {
            collector: collector(endpoint, &variables, warnings),
            resource: resource(values, &variables),
            call_attributes: call_attributes(&variables),
            rate_per_million: u32::try_from(rate).unwrap_or(0),
        }))
    }
}

/// An address that was parsed.
struct Endpoint {
    uri: Uri,
    route: Route,
    /// Whether the path is complete.
    is_whole: bool,
}

fn endpoint(
    values: &Values,
    variables: &Variables<'_>,
    warnings: &mut Vec<String>,
) -> Result<Endpoint, AddressError> {
    let flag = values.text("distributed-tracing-address");
    let given = [
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", true),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", false),
    ];
    if !values.is_set("distributed-tracing-address") {
        for (name, is_whole) in given {
            let Some(text) = variables.get(name) else {
                continue;
            };
            match collector_address::parse(&text) {
                Ok((uri, route)) => {
                    return Ok(Endpoint {
                        uri,
                        route,
                        is_whole,
                    });
                }
                Err(error) => warnings.push(format!("{name} is ignored: {error}")),
            }
        }
    }
    let (uri, route) = collector_address::parse(flag)?;
    Ok(Endpoint {
        uri,
        route,
        is_whole: false,
    })
}

fn collector(
    endpoint: Endpoint,
    variables: &Variables<'_>,
    warnings: &mut Vec<String>,
) -> Collector {
    let Endpoint {
        uri,
        route,
        is_whole,
    } = endpoint;
    let port = uri.port_u16();
    let path = uri.path().trim_end_matches('/');
    let protocol = match variables.exporter("PROTOCOL").as_deref().map(str::trim) {
        Some("grpc") => Protocol::Grpc,
        Some("http/protobuf") => Protocol::Http,
        Some("http/json") => {
            warnings.push("OTLP over HTTP is sent as protobuf, not as JSON".into());
            Protocol::Http
        }
        other => {
            if let Some(other) = other {
                warnings.push(format!(
                    "OTEL_EXPORTER_OTLP_PROTOCOL is ignored: {other:?} is neither grpc nor http/protobuf"
                ));
            }
            match port == Some(HTTP_PORT) || path.ends_with(HTTP_PATH) {
                true => Protocol::Http,
                false => Protocol::Grpc,
            }
        }
    };
    let file = |name| variables.exporter(name).unwrap_or_default();
    let tls = TlsInfo {
        trusted_ca_file: file("CERTIFICATE"),
        cert_file: file("CLIENT_CERTIFICATE"),
        key_file: file("CLIENT_KEY"),
        ..TlsInfo::default()
    };
    let is_encrypted = match uri.scheme_str() {
        Some(scheme) => scheme == "https",
        None => tls != TlsInfo::default(),
    };
    Collector {
        protocol,
        route,
        host: uri
            .host()
            .unwrap_or_default()
            .trim_matches(['[', ']'])
            .to_owned(),
        port: port.unwrap_or(match (protocol, is_encrypted) {
            (Protocol::Grpc, _) => GRPC_PORT,
            (Protocol::Http, true) => 443,
            (Protocol::Http, false) => 80,
        }),
        path: match protocol {
            Protocol::Grpc => {
                "/opentelemetry.proto.collector.trace.v1.TraceService/Export".to_owned()
            }
            Protocol::Http if is_whole && path.is_empty() => "/".to_owned(),
            Protocol::Http if is_whole || path.ends_with(HTTP_PATH) => path.to_owned(),
            Protocol::Http => format!("{path}/{HTTP_PATH}"),
        },
        tls: is_encrypted.then_some(tls),
        headers: headers(variables, warnings),
        timeout: timeout(variables, warnings),
    }
}

fn timeout(variables: &Variables<'_>, warnings: &mut Vec<String>) -> Duration {
    let Some(text) = variables.exporter("TIMEOUT") else {
        return TIMEOUT;
    };
    match text.trim().parse::<u64>() {
        Ok(milliseconds) if milliseconds > 0 => Duration::from_millis(milliseconds),
        _ => {
            warnings.push(format!(
                "OTEL_EXPORTER_OTLP_TIMEOUT is ignored: {text:?} is no number of milliseconds"
            ));
            TIMEOUT
        }
    }
}

/// Parses the headers. They can contain secrets, also in an invalid name, so warnings only count them.
fn headers(variables: &Variables<'_>, warnings: &mut Vec<String>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let given = pairs(&variables.exporter("HEADERS").unwrap_or_default());
    for (number, (name, value)) in (1_u32..).zip(given) {
        let header = HeaderName::try_from(name.as_str());
        match (header, HeaderValue::from_bytes(value.as_bytes())) {
            (Ok(name), Ok(mut value)) => {
                value.set_sensitive(true);
                headers.insert(name, value);
            }
            _ => warnings.push(format!(
                "OTEL_EXPORTER_OTLP_HEADERS: header {number} is ignored because it is invalid"
            )),
        }
    }
    headers
}

fn resource(values: &Values, variables: &Variables<'_>) -> Vec<(String, String)> {
    let mut more = pairs(
        &variables
            .get("OTEL_RESOURCE_ATTRIBUTES")
            .unwrap_or_default(),
    );
    let mut take = |name: &str| {
        let found = more.iter().position(|(key, _)| key == name)?;
        Some(more.remove(found).1)
    };
    let (named, instance) = (take("service.name"), take("service.instance.id"));
    let flag = |name: &str| values.is_set(name).then(|| values.text(name).to_owned());
    let service = flag("distributed-tracing-service-name")
        .or_else(|| variables.get("OTEL_SERVICE_NAME"))
        .or(named)
        .unwrap_or_else(|| values.text("distributed-tracing-service-name").to_owned());
    let instance = flag("distributed-tracing-instance-id").or(instance);
    let mut resource = vec![("service.name".to_owned(), service)];
    if let Some(instance) = instance.filter(|instance| !instance.is_empty()) {
        resource.push(("service.instance.id".to_owned(), instance));
    }
    resource.append(&mut more);
    resource
}

fn call_attributes(variables: &Variables<'_>) -> CallAttributes {
    let chosen = variables
        .get("OTEL_SEMCONV_STABILITY_OPT_IN")
        .unwrap_or_default();
    let has = |wanted: &str| chosen.split(',').any(|word| word.trim() == wanted);
    match ["rpc/dup", "rpc/old", "rpc"].map(has) {
        [false, true, _] => CallAttributes::Old,
        [false, false, true] => CallAttributes::Current,
        _ => CallAttributes::Both,
    }
}

/// Parses `key=value,key=value`, where values are percent-encoded. Ignores what has no key.
fn pairs(text: &str) -> Vec<(String, String)> {
    text.split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.trim().to_owned(), decoded(value.trim())))
        .filter(|(key, _)| !key.is_empty())
        .collect()
}

fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &[&str], variables: &[(&str, &str)]) -> (Settings, Vec<String>) {
        let mut all = vec!["--enable-distributed-tracing".to_owned()];
        all.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        let values = Values::parse(&all, []).expect("flags");
        let get = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        let mut warnings = Vec::new();
        let settings = Settings::read(&values, &get, &mut warnings).expect("valid");
        (settings.expect("enabled"), warnings)
    }

    fn address(arguments: &[&str], variables: &[(&str, &str)]) -> String {
        let (settings, warnings) = read(arguments, variables);
        assert_eq!(warnings, [""; 0]);
        let Collector {
            protocol,
            host,
            port,
            path,
            tls,
            ..
        } = settings.collector;
        let path = match protocol {
            Protocol::Grpc => " (gRPC)",
            Protocol::Http => &path,
        };
        let scheme = if tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{host}:{port}{path}")
    }

    #[test]
    fn the_flag_has_precedence_over_the_endpoint_of_the_environment() {
        const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
        const TRACES: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
        assert_eq!(address(&[], &[]), "http://localhost:4317 (gRPC)");
        let flag = "--distributed-tracing-address=one:1";
        assert_eq!(
            address(&[flag], &[(ENDPOINT, "http://two:2")]),
            "http://one:1 (gRPC)"
        );
        for (variables, expected) in [
            (&[(ENDPOINT, "https://two:2")][..], "https://two:2 (gRPC)"),
            (&[(ENDPOINT, "two:2")], "http://two:2 (gRPC)"),
            (
                &[(ENDPOINT, "http://two:4318")],
                "http://two:4318/v1/traces",
            ),
            (
                &[(ENDPOINT, "http://two:4318/otlp/")],
                "http://two:4318/otlp/v1/traces",
            ),
            (
                &[(TRACES, "http://[::1]:4318/x"), (ENDPOINT, "http://two:2")],
                "http://::1:4318/x",
            ),
            (
                &[
                    (ENDPOINT, "https://two"),
                    ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
                ],
                "https://two:443/v1/traces",
            ),
            (
                &[
                    (ENDPOINT, "two:2"),
                    ("OTEL_EXPORTER_OTLP_CERTIFICATE", "ca.crt"),
                ],
                "https://two:2 (gRPC)",
            ),
        ] {
            assert_eq!(address(&[], variables), expected, "{variables:?}");
        }
    }

    #[test]
    fn names_headers_and_timeout_come_from_the_environment() {
        let (settings, warnings) = read(
            &["--distributed-tracing-instance-id=m1"],
            &[
                ("OTEL_SERVICE_NAME", "keys"),
                ("OTEL_RESOURCE_ATTRIBUTES", "service.name=no,zone=a%2Cb"),
                (
                    "OTEL_EXPORTER_OTLP_HEADERS",
                    "Authorization=Basic%20eA==, a b=c, team=%C3%A9quipe",
                ),
                ("OTEL_EXPORTER_OTLP_TIMEOUT", "250"),
            ],
        );
        let resource: Vec<(&str, &str)> = settings
            .resource
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
            .collect();
        assert_eq!(
            resource,
            [
                ("service.name", "keys"),
                ("service.instance.id", "m1"),
                ("zone", "a,b")
            ]
        );
        assert_eq!(settings.collector.headers["authorization"], "Basic eA==");
        assert_eq!(settings.collector.headers["team"], "équipe");
        assert!(!format!("{settings:?}").contains("eA=="));
        assert_eq!(settings.collector.timeout, Duration::from_millis(250));
        assert_eq!(warnings.len(), 1, "{warnings:?}");
    }

    #[test]
    fn invalid_variables_are_ignored_with_a_warning() {
        let (settings, warnings) = read(
            &[],
            &[
                ("OTEL_EXPORTER_OTLP_ENDPOINT", "tcp://two:2"),
                ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", "smoke"),
            ],
        );
        assert_eq!(settings.collector.host, "localhost");
        assert_eq!(settings.collector.timeout, TIMEOUT);
        assert_eq!(warnings.len(), 3, "{warnings:?}");
    }
}
