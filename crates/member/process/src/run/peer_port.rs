//! Binds the sockets for other members, and answers their requests before this member can serve them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ferrite_lifecycle::answer::Answer;
use ferrite_net::http1::Server;
use ferrite_peer::Acceptor;
use ferrite_supervisor::Supervisor;
use ferrite_supervisor::callers::{self, CONFIRM_PATH, confirmation};
use ferrite_supervisor::questions::STATEMENT_PATH;
use ferrite_tls::TlsInfo;
use futures_util::future::join_all;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use tokio::task::JoinSet;

use ferrite_api::net::listeners::{Listener, bind_url};
use ferrite_api::net::tls;
use ferrite_settings::listeners::SocketOptions;
use ferrite_settings::urls::Url;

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
        let takes_plain = urls.iter().any(|it| is_plain_twin(it, url));
        Ok(PeerEndpoint {
            acceptor: tls::peer_acceptor(url, takes_plain, &address, info, hosts)?,
            listener,
            address,
        })
    };
    let has_own_socket = |url: &&Url| !urls.iter().any(|it| is_plain_twin(url, it));
    urls.iter().filter(has_own_socket).map(bind).collect()
}

/// Whether two URLs differ only in that the second one has TLS. They share a socket, so that a cluster can adopt TLS at its port.
fn is_plain_twin(plain: &Url, encrypted: &Url) -> bool {
    let schemes = [plain, encrypted].map(|it| (it.is_encrypted(), it.is_socket()));
    plain.address == encrypted.address && schemes == [(false, false), (true, false)]
}

/// Answers other members once the start needs them: members that start together would otherwise all wait for a response. During an
/// ordinary restart, requests wait in the accept queue.
pub async fn answer_while_starting(ports: &[PeerEndpoint], supervisor: &Supervisor) -> Infallible {
    tokio::select! {
        () = supervisor.until_stated() => {}
        never = watch_accept_queues(ports, supervisor) => match never {},
    }
    let mut listening = JoinSet::new();
    for port in ports {
        // If a listener cannot be cloned, the other members wait until their timeout.
        let Ok(listener) = port.listener.clone_for_runtime() else {
            continue;
        };
        let (acceptor, supervisor) = (Arc::clone(&port.acceptor), supervisor.clone());
        listening.spawn(async move {
            let mut answering = JoinSet::new();
            while let Ok((socket, remote)) = listener.accept().await {
                let (acceptor, supervisor) = (Arc::clone(&acceptor), supervisor.clone());
                let service = service_fn(move |request| {
                    std::future::ready(Ok::<_, Infallible>(respond(&supervisor, &request)))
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

/// Tells the supervisor whenever a connection arrives in an accept queue.
async fn watch_accept_queues(ports: &[PeerEndpoint], supervisor: &Supervisor) -> Infallible {
    let arrived = || supervisor.note_queued_connection();
    // If a queue cannot be watched, the member's call of its own URLs ends by its timeout.
    join_all(
        ports
            .iter()
            .map(|it| it.listener.watch_accept_queue(arrived)),
    )
    .await;
    std::future::pending().await
}

fn respond(supervisor: &Supervisor, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    callers::note(supervisor, request.headers());
    let (statement, mut response) = (
        supervisor.starting().unwrap_or_default(),
        Response::default(),
    );
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    match request.uri().path() {
        STATEMENT_PATH => {
            *response.body_mut() =
                Full::from(serde_json::to_vec(&Answer::Starting(statement)).unwrap_or_default())
        }
        CONFIRM_PATH => *response.status_mut() = confirmation(supervisor, request.headers()),
        _ => *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE,
    }
    response
}
