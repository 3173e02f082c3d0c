//! Finds out which protocol a server speaks if it did not answer in the expected one.
//!
//! A server that gets plaintext on a TLS port often closes the connection without a response, and so does one that
//! gets TLS on a plaintext port. A second connection in the other protocol distinguishes these mistakes from a
//! server that is shutting down.

use std::time::Duration;

use ferrite_tls::{ClientTls, FailureKind, TlsInfo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::endpoint::Endpoint;
use crate::observer::Observer;
use crate::socket;

/// Time limit for the probe. A server of the other protocol answers within a round trip.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A client's first bytes in HTTP/2: the preface and an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Whether a server whose first byte is this speaks HTTP/2. Its first frame is short, so the length field begins with
/// a zero byte. TLS alerts and HTTP/1 responses do not.
pub(crate) fn begins_http2(first: u8) -> bool {
    first == 0
}

async fn within<T: Default>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work)
        .await
        .unwrap_or_default()
}

/// Whether the server answers a TLS handshake.
pub(crate) async fn speaks_tls(endpoint: &Endpoint) -> bool {
    // The probe sends nothing over the connection, so the certificate does not matter.
    let info = TlsInfo {
        insecure_skip_verify: true,
        ..TlsInfo::default()
    };
    let Ok(tls) = ClientTls::new(&info, &["h2"]) else {
        return false;
    };
    within(async {
        let Ok(socket) = socket::open(endpoint, &Observer::default()).await else {
            return false;
        };
        match tls.connect(&endpoint.server_name(), socket).await {
            Ok(_) => true,
            // An alert is an answer in TLS too, such as the one to a client without a certificate.
            Err(error) => matches!(
                FailureKind::of(&error),
                FailureKind::CertificateAlert | FailureKind::OtherAlert
            ),
        }
    })
    .await
}

/// Whether the server answers HTTP/2 in plaintext.
pub(crate) async fn speaks_plaintext(endpoint: &Endpoint) -> bool {
    within(async {
        let Ok(mut socket) = socket::open(endpoint, &Observer::default()).await else {
            return false;
        };
        let sent = socket.write_all(HTTP2_PREFACE).await.is_ok();
        sent && socket.read_u8().await.is_ok_and(begins_http2)
    })
    .await
}
