//! Binds the sockets for other members, and answers their requests before this member can serve them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ferrite_net::{Remote, Socket};
use ferrite_node::background::rejoin::EMPTY_HEADER;
use ferrite_peer::Acceptor;
use ferrite_tls::TlsInfo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

use crate::config::listeners::SocketOptions;
use crate::config::urls::Url;
use crate::net::listeners::{Listener, bind_url};
use crate::net::tls;

/// The response to every request while this member has no cluster, without the empty line at its end.
const UNREADY: &str =
    "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n";
/// Time limit for a request and its response.
const UNREADY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a request's headers in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// A socket for other members, and its acceptor.
pub struct PeerEndpoint {
    pub listener: Listener,
    /// The address shown in the log.
    pub address: String,
    pub acceptor: Arc<dyn Acceptor>,
}

/// Binds the sockets for other members.
///
/// # Errors
/// Fails if an address or certificate is invalid, or an address cannot be bound.
pub fn bind_all(
    urls: &[Url],
    options: SocketOptions,
    info: &TlsInfo,
) -> Result<Vec<PeerEndpoint>, String> {
    let bind = |url: &Url| {
        let (listener, address) = bind_url(url, urls, options)?;
        Ok(PeerEndpoint {
            acceptor: tls::peer_acceptor(url, &address, info)?,
            listener,
            address,
        })
    };
    urls.iter().map(bind).collect()
}

/// Answers every request with "service unavailable", because this member has no cluster yet. Members of a new cluster
/// that start together send each other requests, and would otherwise all wait for a response. `is_empty`
/// tells them that this member has no data.
pub async fn answer_unready(ports: &[PeerEndpoint], is_empty: bool) -> Infallible {
    let mut listening = JoinSet::new();
    for port in ports {
        // If a listener cannot be cloned, the other members wait until their timeout.
        let Ok(listener) = port.listener.clone_for_runtime() else {
            continue;
        };
        let acceptor = Arc::clone(&port.acceptor);
        listening.spawn(async move {
            let mut answering = JoinSet::new();
            while let Ok((socket, remote)) = listener.accept().await {
                let acceptor = Arc::clone(&acceptor);
                answering.spawn(tokio::time::timeout(
                    UNREADY_TIMEOUT,
                    refuse(acceptor, socket, remote, is_empty),
                ));
                while answering.try_join_next().is_some() {}
            }
        });
    }
    std::future::pending().await
}

/// Rejects one request. Ignores errors, which the other member notices itself.
async fn refuse(
    acceptor: Arc<dyn Acceptor>,
    socket: Socket,
    remote: Remote,
    is_empty: bool,
) -> Option<()> {
    let mut stream = acceptor.accept(socket, remote).await.ok()?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        if stream.read_buf(&mut head).await.ok()? == 0 {
            return None;
        }
    }
    let response = match is_empty {
        true => format!("{UNREADY}{EMPTY_HEADER}: true\r\n\r\n"),
        false => format!("{UNREADY}\r\n"),
    };
    stream.write_all(response.as_bytes()).await.ok()?;
    stream.shutdown().await.ok()
}
