//! Reads and changes single objects of the pod's namespace, with the token of its service account.
//!
//! The crate `kube` renews tokens and obeys `Retry-After` too. But by default it also repeats evictions, whose facts are outdated by then.
//! Its watches would not replace the rounds, which must ask the members. It would add 25 crates to each build.

use std::time::Duration;

use ferrite_cli::environment::variable;
use ferrite_client::tls::{ClientTls, TlsInfo};
use ferrite_peer::{HttpClient, HttpReply};
use http::{Method, StatusCode};
use serde_json::Value;

use super::error::{ChartError, Result};
use super::throttle::Throttle;
use crate::takeover::dialer;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Time limit for a response, and for the pauses before it that the server asks for.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Largest response, in bytes. Kubernetes stores no larger object.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A kind of object: the path of its group, and its plural.
#[derive(Clone, Copy)]
pub struct Resource(&'static str, &'static str);

pub const CLAIMS: Resource = Resource("api/v1", "persistentvolumeclaims");
pub const CONFIG_MAPS: Resource = Resource("api/v1", "configmaps");
pub const DEPLOYMENTS: Resource = Resource("apis/apps/v1", "deployments");
pub const ENDPOINT_SLICES: Resource = Resource("apis/discovery.k8s.io/v1", "endpointslices");
pub const PODS: Resource = Resource("api/v1", "pods");
pub const REPLICA_SETS: Resource = Resource("apis/apps/v1", "replicasets");
pub const SECRETS: Resource = Resource("api/v1", "secrets");
pub const STATEFUL_SETS: Resource = Resource("apis/apps/v1", "statefulsets");

/// A client of the API server.
pub struct Api {
    client: HttpClient,
    url: String,
    pub namespace: String,
    throttle: Throttle,
}

fn account_file(name: &str) -> Result<String> {
    let path = format!("{ACCOUNT}/{name}");
    let text = std::fs::read_to_string(&path)
        .map_err(|error| ChartError::OutsidePod(format!("{path} ({error})")))?;
    Ok(text.trim().to_owned())
}

/// A text, or an empty one if the field is missing.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of a list, or none if the field is missing.
pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Whether an object is being deleted.
pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

impl Api {
    pub fn of_pod() -> Result<Api> {
        let host = variable("KUBERNETES_SERVICE_HOST")
            .ok_or_else(|| ChartError::OutsidePod("KUBERNETES_SERVICE_HOST".into()))?;
        let port = variable("KUBERNETES_SERVICE_PORT")
            .and_then(|it| it.parse().ok())
            .unwrap_or(443);
        let tls = TlsInfo {
            trusted_ca_file: format!("{ACCOUNT}/ca.crt"),
            ..TlsInfo::default()
        };
        Ok(Api {
            namespace: account_file("namespace")?,
            throttle: Throttle::default(),
            client: HttpClient::new(
                &dialer(ClientTls::new(&tls, &[])?),
                TIMEOUT,
                RESPONSE_BYTES_MAX,
            ),
            url: format!("https://{}", ferrite_net::join_host_port(&host, port)),
        })
    }

    /// Returns an object, or `None` if it does not exist.
    pub async fn get(&self, resource: Resource, name: &str) -> Result<Option<Value>> {
        match self
            .send(Method::GET, resource, &format!("/{name}"), &Value::Null)
            .await
        {
            Err(ChartError::Refused(StatusCode::NOT_FOUND, _)) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Sends a request. `suffix` follows the path of the resource. A patch is merged into its object.
    pub async fn send(
        &self,
        method: Method,
        resource: Resource,
        suffix: &str,
        body: &Value,
    ) -> Result<Value> {
        let request = async || self.request(method.clone(), resource, suffix, body).await;
        object_of(&self.throttle.send(TIMEOUT, request).await?)
    }

    /// The same for a request that must not take effect later than it was decided.
    pub async fn send_at_once(
        &self,
        method: Method,
        resource: Resource,
        suffix: &str,
        body: &Value,
    ) -> Result<Value> {
        let request = async || self.request(method.clone(), resource, suffix, body).await;
        object_of(&self.throttle.send(Duration::ZERO, request).await?)
    }

    async fn request(
        &self,
        method: Method,
        Resource(group, plural): Resource,
        suffix: &str,
        body: &Value,
    ) -> Result<HttpReply> {
        // The kubelet renews the token.
        let token = format!("Bearer {}", account_file("token")?);
        let form = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let headers = [
            ("authorization", &*token),
            ("content-type", form),
            ("user-agent", "ferrite"),
        ];
        let path = format!("/{group}/namespaces/{}/{plural}{suffix}", self.namespace);
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let reply = self
            .client
            .request(&self.url, method, &path, &headers, body.into())
            .await;
        reply.map_err(|error| ChartError::Unreachable("the API server of Kubernetes", error))
    }
}

fn object_of(reply: &HttpReply) -> Result<Value> {
    let object = serde_json::from_slice::<Value>(&reply.body);
    match reply.status.is_success() {
        true => Ok(object?),
        false => Err(ChartError::Refused(
            reply.status,
            text(&object.unwrap_or_default()["message"]).to_owned(),
        )),
    }
}
