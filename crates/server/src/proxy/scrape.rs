//! Fetches a member's `/metrics` for a client of the proxy.

use std::time::Duration;

use bytes::Bytes;
use ferrite_tls::ClientTls;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::telemetry::metrics;

/// Maximum size of the response in bytes. A member's metrics take a few hundred kilobytes.
const PAGE_MAX: usize = 64 << 20;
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
    let (encrypted, address) = match endpoint.split_once("://") {
        Some(("https", address)) => (true, address),
        Some(("http", address)) => (false, address),
        Some((scheme, _)) => return Err(format!("no metrics are fetched by {scheme}://")),
        None => (encrypted, endpoint),
    };
    let address = address.trim_end_matches('/');
    let asked = async {
        let stream = ferrite_net::dial(address).await;
        let stream = stream.map_err(|error| error.to_string())?;
        if !encrypted {
            return send_request(address, stream).await;
        }
        let own;
        let tls = match tls {
            Some(tls) => tls,
            None => {
                own = ClientTls::new(&Default::default(), &["http/1.1"])
                    .map_err(|error| error.to_string())?;
                &own
            }
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let stream = tls.connect(host.trim_end_matches('.'), stream).await;
        send_request(address, stream.map_err(|error| error.to_string())?).await
    };
    let fetched = tokio::time::timeout(FETCH_TIMEOUT, asked).await;
    fetched.map_err(|_| "no answer in time".to_owned())?
}

async fn send_request<S>(address: &str, stream: S) -> Result<Bytes, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let text_of = |error: hyper::Error| error.to_string();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(text_of)?;
    let connection = tokio::spawn(connection);
    let request = ::http::Request::get(metrics::PATH)
        .header(::http::header::HOST, address)
        .body(Empty::<Bytes>::new())
        .map_err(|error| error.to_string())?;
    let response = sender.send_request(request).await.map_err(text_of)?;
    let body = Limited::new(response.into_body(), PAGE_MAX);
    let page = body.collect().await.map_err(|error| error.to_string())?;
    connection.abort();
    Ok(page.to_bytes())
}
