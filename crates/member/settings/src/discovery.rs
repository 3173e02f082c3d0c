//! Settings of the discovery service: a cluster through which the members of a new cluster find each other.

use std::time::Duration;

use ferrite_cli::secret::Secret;
use ferrite_tls::TlsInfo;

use crate::file;
use crate::values::Values;

/// How to connect to the discovery service, and the token of the new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Addresses of the discovery service.
    pub endpoints: Vec<String>,
    /// Identifies the new cluster in the discovery service.
    pub token: String,
    /// Time limit for connecting; zero for none.
    pub dial_timeout: Duration,
    /// Time limit for each request.
    pub request_timeout: Duration,
    /// Idle time before a ping.
    pub keepalive_time: Duration,
    /// Time limit for the answer to a ping.
    pub keepalive_timeout: Duration,
    /// `None` for unencrypted connections.
    pub tls: Option<TlsInfo>,
    /// The user who logs in; empty for none.
    pub user: String,
    /// The password of that user.
    pub password: Secret,
    /// A token instead of user and password; empty for none.
    pub auth_token: Secret,
    /// Maximum size of a request.
    pub max_send_bytes: Option<usize>,
    /// Maximum size of a response.
    pub max_recv_bytes: Option<usize>,
}

impl Settings {
    /// Reads the flags. `None` if the discovery service is not used.
    ///
    /// # Errors
    /// Returns etcd's message if the flags are invalid.
    pub fn read(values: &Values) -> Result<Option<Self>, String> {
        let mut endpoints = match values.text("discovery-endpoints") {
            "" => Vec::new(),
            _ => values.list("discovery-endpoints"),
        };
        endpoints.dedup();
        let token = values.text("discovery-token").to_owned();
        let ways = [
            lists_members(values),
            !values.text("discovery-srv").is_empty(),
            !endpoints.is_empty(),
        ];
        if ways.iter().filter(|way| **way).count() > 1 {
            return Err("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"".into());
        }
        if token.is_empty() != endpoints.is_empty() {
            return Err("both --discovery-token and --discovery-endpoints must be set".into());
        }
        if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
            return Err("--discovery-endpoints must not contain empty endpoints".into());
        }
        if endpoints.is_empty() {
            return Ok(None);
        }
        let text = |name: &str| values.text(name).to_owned();
        let bytes = |name: &str| {
            let bytes = usize::try_from(values.signed(name)).ok();
            bytes.filter(|bytes| *bytes > 0)
        };
        let tls = TlsInfo {
            cert_file: text("discovery-cert"),
            key_file: text("discovery-key"),
            trusted_ca_file: text("discovery-cacert"),
            server_name: text(file::DISCOVERY_SERVER_NAME),
            insecure_skip_verify: values.bool("discovery-insecure-skip-tls-verify"),
            ..TlsInfo::default()
        };
        let plain = values.bool("discovery-insecure-transport") && tls == TlsInfo::default();
        let (login, password) = (
            values.secret("discovery-user"),
            values.secret("discovery-password"),
        );
        let (user, password) = match login.expose().split_once(':') {
            Some((name, rest)) if password.is_empty() => (name.to_owned(), rest.into()),
            _ => (login.expose().to_owned(), password),
        };
        Ok(Some(Settings {
            endpoints,
            token,
            dial_timeout: values.duration("discovery-dial-timeout"),
            request_timeout: values.duration("discovery-request-timeout"),
            keepalive_time: values.duration("discovery-keepalive-time"),
            keepalive_timeout: values.duration("discovery-keepalive-timeout"),
            tls: (!plain).then_some(tls),
            user,
            password,
            auth_token: values.secret(file::DISCOVERY_AUTH_TOKEN),
            max_send_bytes: bytes(file::DISCOVERY_SEND),
            max_recv_bytes: bytes(file::DISCOVERY_RECV),
        }))
    }
}

/// Whether the flags list the members. A configuration file may repeat the default of `initial-cluster` beside
/// another discovery method.
fn lists_members(values: &Values) -> bool {
    let listed = values.text("initial-cluster");
    values.is_set("initial-cluster")
        && !listed.is_empty()
        && !(values.is_from_file() && listed == "default=http://localhost:2380")
}
