//! Fetches a member's `/metrics` for a client of the proxy.

use std::time::Duration;

use bytes::Bytes;
use ferrite_client::http1::Http1;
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
    let url = match split_target(endpoint) {
        (Some("http" | "https"), _) => endpoint.to_owned(),
        (Some(scheme), _) => return Err(format!("no metrics are fetched by {scheme}://")),
        (None, address) if encrypted => format!("https://{address}"),
        (None, address) => format!("http://{address}"),
    };
    let timeout = FETCH_TIMEOUT;
    let page = Http1 { tls, timeout }.get(&url, metrics::PATH).await;
    Ok(page.map_err(|error| error.to_string())?.into_body())
}
