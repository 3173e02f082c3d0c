//! Fetches a member's `/metrics` over HTTP/1.

use bytes::Bytes;
use ferrite_net::{BoxedIo, http1};
use ferrite_tls::{ClientTls, TlsError, TlsInfo};
use http::header::HOST;
use http::{Request, Response};
use http_body_util::Empty;

/// The path of the page.
pub const PATH: &str = "/metrics";
/// Maximum size of the page in bytes. A typical one has a few hundred kilobytes.
pub const PAGE_BYTES_MAX: usize = 64 << 20;

/// Why the page was not fetched. The message is that of the step that failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The system's CAs cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The connection or the TLS handshake failed.
    #[error(transparent)]
    Connect(#[from] std::io::Error),
    /// The address is no valid header.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// The connection broke, or the page is too long.
    #[error(transparent)]
    Http(#[from] http1::ClientError),
}

/// Fetches the page at `host:port`, whatever its status. If `encrypted`, uses `tls`, or the system's CAs without it.
/// The caller limits the time.
///
/// # Errors
/// [`FetchError`].
pub async fn fetch(
    address: &str,
    encrypted: bool,
    tls: Option<&ClientTls>,
) -> Result<Response<Bytes>, FetchError> {
    let mut stream: BoxedIo = Box::new(ferrite_net::dial(address).await?);
    if encrypted {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_matches(['[', ']']).trim_end_matches('.');
        stream = Box::new(match tls {
            Some(tls) => tls.connect(host, stream).await?,
            None => {
                let system = ClientTls::new(&TlsInfo::default(), &["http/1.1"])?;
                system.connect(host, stream).await?
            }
        });
    }
    let request = Request::get(PATH).header(HOST, address);
    let request = request.body(Empty::<Bytes>::new())?;
    let mut client = http1::Client::new(stream).await?;
    Ok(client.fetch(request, PAGE_BYTES_MAX).await?)
}
