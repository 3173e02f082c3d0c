//! The names, ports and certificates that the chart gives a release.

use std::net::IpAddr;
use std::time::Duration;

use ferrite_cli::flags::ParsedFlags;
use ferrite_client::Client;
use ferrite_client::tls::secret::{Holder, SecretFile, SecretUse};
use ferrite_client::tls::{ClientTls, TlsInfo};
use ferrite_peer::{Dialer, HttpClient};
use http::Method;
use serde_json::{Value, json};

use super::api::{Api, CONFIG_MAPS, RESPONSE_BYTES_MAX, is_terminating, text};
use super::error::{ChartError, Result};
use crate::backup;
use crate::takeover::dialer;

pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;
/// Members and the controller answer their probes here.
pub const METRICS_PORT: u16 = 2381;
/// The init container of the first pod receives a restore here.
pub const RESTORE_PORT: u16 = 2382;
/// Time limit for a question to a member.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);

/// One installation of the chart.
pub struct Release {
    pub api: Api,
    /// The name of the stateful set.
    pub name: String,
    certificates: Certificates,
}

/// Where the certificates of a release come from.
enum Certificates {
    /// The release has no TLS.
    None,
    Secret(SecretFile),
    /// A directory with the CA and the files of each identity.
    Files(String),
}

/// What a certificate proves.
#[derive(Clone, Copy)]
pub enum Identity {
    /// A peer of the members.
    Member,
    /// The user root.
    Root,
}

/// The number of pods that a stateful set asks for.
pub fn replicas(set: &Value) -> usize {
    set["spec"]["replicas"]
        .as_u64()
        .filter(|_| !is_terminating(set))
        .unwrap_or(0) as usize
}

/// The address of a pod.
pub fn address(pod: &Value) -> Option<IpAddr> {
    text(&pod["status"]["podIP"]).parse().ok()
}

/// The reference by which Kubernetes deletes an object together with `owner`.
pub fn owner_references(owner: &Value) -> Value {
    json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"], "controller": true}])
}

impl Release {
    pub fn of(values: &ParsedFlags) -> Result<Release> {
        let certificates = match (values.text("cluster-secret-file"), values.text("pki")) {
            (file, _) if !file.is_empty() => Certificates::Secret(SecretFile::new(&file)),
            (_, dir) if !dir.is_empty() => Certificates::Files(dir),
            _ => Certificates::None,
        };
        Ok(Release {
            api: Api::of_pod()?,
            name: values.text("name"),
            certificates,
        })
    }

    pub fn pod(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.name)
    }

    pub fn claim(&self, ordinal: usize) -> String {
        format!("data-{}", self.pod(ordinal))
    }

    pub fn host(&self, ordinal: usize) -> String {
        format!(
            "{}.{}-peers.{}.svc",
            self.pod(ordinal),
            self.name,
            self.api.namespace
        )
    }

    fn scheme(&self, port: u16) -> &'static str {
        match (&self.certificates, port) {
            (Certificates::None, _) | (_, METRICS_PORT) => "http",
            _ => "https",
        }
    }

    pub fn url(&self, ordinal: usize, port: u16) -> String {
        format!("{}://{}:{port}", self.scheme(port), self.host(ordinal))
    }

    /// The ordinal of the pod with this name.
    pub fn ordinal(&self, pod: &str) -> Result<usize> {
        let number = pod
            .strip_prefix(&self.name)
            .and_then(|it| it.strip_prefix('-')?.parse().ok());
        number.ok_or_else(|| ChartError::UnknownPod(pod.to_owned(), self.name.clone()))
    }

    /// The ordinal of the pod that runs this process.
    pub fn own_ordinal(&self) -> Result<usize> {
        self.ordinal(
            &ferrite_cli::environment::variable("POD_NAME")
                .ok_or_else(|| ChartError::OutsidePod("POD_NAME".into()))?,
        )
    }

    /// The certificate of an identity, if the release has TLS.
    pub fn tls(&self, identity: Identity) -> Option<TlsInfo> {
        let (name, holder) = match identity {
            // Only the receiver of a restore needs a host name.
            Identity::Member => ("member", Holder::Peer(vec![self.host(0)])),
            Identity::Root => ("root", Holder::Root),
        };
        match &self.certificates {
            Certificates::None => None,
            Certificates::Secret(file) => Some(TlsInfo {
                secret: Some(SecretUse::new(file, holder)),
                ..TlsInfo::default()
            }),
            Certificates::Files(dir) => Some(TlsInfo {
                trusted_ca_file: format!("{dir}/ca.crt"),
                cert_file: format!("{dir}/{name}.crt"),
                key_file: format!("{dir}/{name}.key"),
                ..TlsInfo::default()
            }),
        }
    }

    /// Connects to the service for clients, with the certificate and the user in the variables of `etcdctl`.
    pub async fn client(&self) -> Result<Client> {
        let scheme = self.scheme(CLIENT_PORT);
        Ok(
            backup::connect::client_at(Some(&format!("{scheme}://{}:{CLIENT_PORT}", self.name)))
                .await?,
        )
    }

    /// A client for one port of a pod, which needs no DNS.
    pub fn http(&self, address: IpAddr, port: u16) -> Result<HttpClient> {
        let tls = self
            .tls(if port == CLIENT_PORT {
                Identity::Root
            } else {
                Identity::Member
            })
            .map(|it| ClientTls::new(&it, &["http/1.1"]));
        let dialer = tls.transpose()?.map_or_else(Dialer::default, dialer);
        Ok(
            HttpClient::new(&dialer, QUESTION_TIMEOUT, RESPONSE_BYTES_MAX)
                .at((address, port).into()),
        )
    }

    /// The object that `helm uninstall` deletes, and that no other operation replaces.
    pub async fn anchor(&self) -> Result<Value> {
        self.api
            .send(
                Method::GET,
                CONFIG_MAPS,
                &format!("/{}-size", self.name),
                &Value::Null,
            )
            .await
    }
}
