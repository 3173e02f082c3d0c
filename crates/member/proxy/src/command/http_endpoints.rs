//! The HTTP endpoints of the proxy: a member's metrics, the cluster's health through the proxy, and the proxy's own
//! metrics and health.

use std::sync::Arc;
use std::time::Duration;

use crate::call::{self, Caller};
use crate::services::Services;
use ::http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use bytes::Bytes;
use ferrite_client::{Client, describe, pb};
use ferrite_metrics::{MetricFamilies, Metrics};
use ferrite_tls::ClientTls;
use tonic::Status;

use super::scrape;
use ferrite_api::http::debug;
use ferrite_api::http::endpoints;
use ferrite_api::net::client_listener::ThreadLoads;
use ferrite_telemetry::metrics;

/// Path of the proxy's own metrics.
const OWN_METRICS: &str = "/proxy/metrics";
const OWN_HEALTH: &str = "/proxy/health";
const HEALTH: &str = "/health";
/// Time limit for the read of a health check; the same as etcd's, like that for the watch.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The key that health checks read and watch. It does not have to exist.
const KEY: &str = "a";

/// State of the HTTP endpoints.
pub(super) struct HttpEndpoints {
    pub services: Services,
    /// A client that connects to the proxy itself; `None` if no address is advertised.
    pub self_client: Option<Client>,
    pub endpoints: Vec<String>,
    /// TLS settings for fetching the members' metrics.
    pub tls: Option<ClientTls>,
    pub metrics: Arc<Metrics>,
    pub profiles: bool,
    pub loads: ThreadLoads,
}

impl HttpEndpoints {
    /// Handles a request. `encrypted` tells whether it came over TLS.
    pub async fn serve(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        encrypted: bool,
    ) -> Response<Bytes> {
        match path {
            metrics::PATH => self.members(encrypted).await,
            OWN_METRICS => metrics::respond_with(&self.metrics, headers, || self.page()),
            HEALTH => match endpoints::reject_non_get(method) {
                Some(refused) => refused,
                None => endpoints::health_page(self.unhealthy().await),
            },
            OWN_HEALTH => match endpoints::reject_non_get(method) {
                Some(refused) => refused,
                None => endpoints::health_page(self.self_unhealthy().await),
            },
            path if self.profiles => {
                let profile = debug::serve_pprof(method, path, || debug::report_proxy(&self.loads));
                profile.unwrap_or_else(endpoints::not_found)
            }
            _ => endpoints::not_found(),
        }
    }

    /// Returns the metrics of a random member, or of the next one that responds.
    async fn members(&self, encrypted: bool) -> Response<Bytes> {
        // If there is no randomness, start with the first member.
        let first = getrandom::u64().unwrap_or(0) as usize % self.endpoints.len().max(1);
        let (before, from) = self.endpoints.split_at(first.min(self.endpoints.len()));
        for endpoint in from.iter().chain(before) {
            match scrape::fetch(endpoint, encrypted, self.tls.as_ref()).await {
                Ok(page) => {
                    let mut response = Response::new(match self.services.has_namespace() {
                        true => without_prefixes(&page),
                        false => page,
                    });
                    response.headers_mut().insert(
                        header::CONTENT_TYPE,
                        HeaderValue::from_static("text/plain; version=0.0.4"),
                    );
                    return response;
                }
                Err(error) => tracing::warn!(endpoint, error, "cannot fetch a member's metrics"),
            }
        }
        endpoints::plain_text(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error\n")
    }

    fn page(&self) -> MetricFamilies {
        let mut page = MetricFamilies::new();
        self.metrics.gather(&mut page);
        metrics::process(&mut page);
        page
    }

    /// Returns why the cluster is unhealthy, as seen through this proxy; `None` if it is healthy.
    async fn unhealthy(&self) -> Option<String> {
        let range = pb::RangeRequest {
            key: KEY.into(),
            ..Default::default()
        };
        let caller = Caller::default();
        let read = call::range(&**self.services.store(), &caller, range);
        read_error(read).await
    }

    /// Returns why the proxy itself is unhealthy; `None` if it is healthy.
    async fn self_unhealthy(&self) -> Option<String> {
        let Some(own) = &self.self_client else {
            return Some("no connection to proxy".to_owned());
        };
        let range = pb::RangeRequest {
            key: KEY.into(),
            ..Default::default()
        };
        let read = async {
            own.kv()
                .range(range)
                .await
                .map(|answer| answer.into_inner())
        };
        if let Some(reason) = read_error(read).await {
            return Some(reason);
        }
        let watched = tokio::time::timeout(WATCH_TIMEOUT, watched(own)).await;
        watched.is_err().then(|| "WATCH TIMEOUT".to_owned())
    }
}

/// Drops the samples that name a prefix of keys, which may belong to another namespace.
fn without_prefixes(page: &[u8]) -> Bytes {
    let text = String::from_utf8_lossy(page);
    let kept = text
        .split_inclusive('\n')
        .filter(|line| !line.contains("{prefix="));
    kept.collect::<String>().into()
}

async fn read_error(
    read: impl Future<Output = Result<pb::RangeResponse, Status>>,
) -> Option<String> {
    let error = match tokio::time::timeout(READ_TIMEOUT, read).await {
        Ok(Ok(_)) => return None,
        // A member that denies permission is healthy.
        Ok(Err(status)) if ferrite_client::ServerError::PermissionDenied.is(&status) => {
            return None;
        }
        Ok(Err(status)) => describe(&status),
        Err(_) => "context deadline exceeded".to_owned(),
    };
    Some(format!("GET ERROR:{error}"))
}

/// Waits for the first response of a watch.
async fn watched(own: &Client) {
    let create = pb::WatchCreateRequest {
        key: KEY.into(),
        ..Default::default()
    };
    let (_open, requests) = ferrite_client::single_watch(&create);
    if let Ok(answers) = own.watch().watch(requests).await {
        let _said = answers.into_inner().message().await;
    }
}
