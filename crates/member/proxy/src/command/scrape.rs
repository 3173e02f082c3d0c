//! Fetches a member's `/metrics` for a client of the proxy.

use std::time::Duration;

use bytes::Bytes;
use ferrite_client::metrics;
use ferrite_net::url::split_target;
use ferrite_tls::ClientTls;

/// Time limit for the response.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches the metrics of one endpoint. `encrypted` tells whether to use TLS if the endpoint has no scheme.
///
/// # Errors
/// Returns the reason, for the log.
pub(super) async fn fetch(
    endpoint: &str,
    encrypted: bool,
    tls: Option<&ClientTls>,
) -> Result<Bytes, String> {
    let (encrypted, address) = match split_target(endpoint) {
        (Some("https"), address) => (true, address),
        (Some("http"), address) => (false, address),
        (Some(scheme), _) => return Err(format!("no metrics are fetched by {scheme}://")),
        (None, address) => (encrypted, address),
    };
    let page = metrics::fetch(address.trim_end_matches('/'), encrypted, tls);
    let page = tokio::time::timeout(FETCH_TIMEOUT, page).await;
    let page = page.map_err(|_| "no answer in time")?;
    Ok(page.map_err(|error| error.to_string())?.into_body())
}
