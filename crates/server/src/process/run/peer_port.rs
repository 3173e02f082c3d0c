//! Binds the sockets for other members, and answers their requests before this member can serve them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ferrite_lifecycle::answer::Answer;
use ferrite_net::http1::Server;
use ferrite_node::Config;
use ferrite_node::lifecycle::callers::{CONFIRM_PATH, confirmation};
use ferrite_node::lifecycle::questions::{EMPTY_HEADER, JOINER_HEADER, STATEMENT_PATH};
use ferrite_peer::Acceptor;
use ferrite_tls::TlsInfo;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use tokio::task::JoinSet;

use crate::config::listeners::SocketOptions;
use crate::config::urls::Url;
use crate::net::listeners::{Listener, bind_url};
use crate::net::tls;

/// Time limit for a connection during the start.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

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
    hosts: &ferrite_net::HostsFile,
) -> Result<Vec<PeerEndpoint>, String> {
    let bind = |url: &Url| {
        let (listener, address) = bind_url(url, urls, options)?;
        Ok(PeerEndpoint {
            acceptor: tls::peer_acceptor(url, &address, info, hosts)?,
            listener,
            address,
        })
    };
    urls.iter().map(bind).collect()
}

/// Answers other members once the start needs them: members that start together would otherwise all wait for a response. During an
/// ordinary restart, requests wait in the accept queue.
pub async fn answer_while_starting(ports: &[PeerEndpoint], config: &Config) -> Infallible {
    config.presence.stated().await;
    let config = Arc::new(config.clone());
    let mut listening = JoinSet::new();
    for port in ports {
        // If a listener cannot be cloned, the other members wait until their timeout.
        let Ok(listener) = port.listener.clone_for_runtime() else {
            continue;
        };
        let (acceptor, config) = (Arc::clone(&port.acceptor), Arc::clone(&config));
        listening.spawn(async move {
            let mut answering = JoinSet::new();
            while let Ok((socket, remote)) = listener.accept().await {
                let (acceptor, config) = (Arc::clone(&acceptor), Arc::clone(&config));
                let service = service_fn(move |request| {
                    std::future::ready(Ok::<_, Infallible>(respond(&config, &request)))
                });
                // The other member notices an error itself.
                answering.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, async move {
                    let stream = acceptor.accept(socket, remote).await.ok()?;
                    Server::default().serve(stream, service).await.ok()
                }));
                while answering.try_join_next().is_some() {}
            }
        });
    }
    std::future::pending().await
}

fn respond(config: &Config, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    let presence = &config.presence;
    let (statement, mut response) = (presence.starting().unwrap_or_default(), Response::default());
    // Another cluster calls too, if one of its members has had this address. With `--join`, that must not lead into it.
    let text = |name| request.headers().get(name)?.to_str().ok();
    let callers = match &config.join {
        Some(join) => text(JOINER_HEADER).and_then(|it| it.strip_prefix(&(join.digest() + " "))),
        None => text("x-peerurls"),
    };
    callers
        .into_iter()
        .for_each(|urls| presence.note_caller(urls));
    if let Some(other) = text(JOINER_HEADER).filter(|_| callers.is_none()) {
        presence.join.lock().other_caller = other.rsplit([' ', ',']).next().map(str::to_owned);
    }
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    if statement.is_empty {
        headers.insert(EMPTY_HEADER, HeaderValue::from_static("true"));
    }
    match request.uri().path() {
        STATEMENT_PATH => {
            *response.body_mut() =
                Full::from(serde_json::to_vec(&Answer::Starting(statement)).unwrap_or_default())
        }
        CONFIRM_PATH => *response.status_mut() = confirmation(presence, request.headers()),
        _ => *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE,
    }
    response
}
