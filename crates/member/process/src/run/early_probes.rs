//! Answers probes while the member does not serve clients.
//!
//! A start can wait for other members, or fetch a large database. A supervisor that gets no answer from `/livez` would
//! restart the member in the middle of that, and an operator needs to know what it waits for.
//!
//! Only HTTP/1 is served. A gRPC client would take a working HTTP/2 connection for a member that it can send writes to.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ferrite_net::http1::Server;
use ferrite_net::{Listener, Socket};
use ferrite_node::Node;
use ferrite_supervisor::Supervisor;
use ferrite_supervisor::witness::WitnessNode;
use ferrite_tls::ServerTls;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use ferrite_api::http::{HttpContext, endpoints, init, router};
use ferrite_api::net::connection::{Protocol, establish};
use ferrite_api::net::listeners::{BoundListener, Traffic, TransportSecurity};
use ferrite_settings::http::HttpSettings;
use ferrite_telemetry::metrics;

/// For this long, requests wait in the accept queue. After an ordinary start they get their real answers.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Interval at which an address checks whether the member has a wait.
const WAIT_POLL: Duration = Duration::from_millis(50);
/// Time limit for a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections at the same time on one address. A few probes and scrapers need less.
const CONNECTIONS_MAX: usize = 16;

/// A member that does not serve clients.
pub(super) struct Probes {
    supervisor: Supervisor,
    settings: Arc<HttpSettings>,
    /// The node, if it runs and has not published itself.
    node: Option<Node>,
    witness: Option<WitnessNode>,
}

impl Probes {
    pub(super) fn before_start(supervisor: &Supervisor, settings: &Arc<HttpSettings>) -> Self {
        Probes {
            supervisor: supervisor.clone(),
            settings: Arc::clone(settings),
            node: None,
            witness: None,
        }
    }

    pub(super) fn before_publish(context: &HttpContext) -> Self {
        Probes {
            node: Some(context.node.clone()),
            ..Probes::before_start(&context.supervisor, &context.settings)
        }
    }

    pub(super) fn of_witness(witness: &WitnessNode, settings: &Arc<HttpSettings>) -> Self {
        Probes {
            witness: Some(witness.clone()),
            ..Probes::before_start(witness.supervisor(), settings)
        }
    }

    /// Answers until the future is dropped: always on metrics addresses without TLS, and on the others while the member has a
    /// wait.
    pub(super) async fn answer(self, ports: impl Iterator<Item = &BoundListener>) -> Infallible {
        if self.witness.is_none() {
            sleep(QUIET_TIME).await;
        }
        let (probes, mut listening) = (Arc::new(self), JoinSet::new());
        for port in ports.filter(|port| port.traffic != Traffic::Grpc) {
            // If either fails, the requests to this address wait for the end of the start.
            if let Ok(listener) = port.listener.clone_for_runtime()
                && let Ok(security) = preferring_http1(&port.security)
            {
                let address = Address {
                    probes: Arc::clone(&probes),
                    security,
                    traffic: port.traffic,
                };
                listening.spawn(Arc::new(address).listen(listener));
            }
        }
        std::future::pending().await
    }

    fn has_wait(&self) -> bool {
        !self.supervisor.view().waits.is_empty()
    }

    fn respond(&self, request: &Request<Incoming>, traffic: Traffic) -> Response<Bytes> {
        if let Some(witness) = &self.witness {
            return ferrite_api::http::witness::serve_probe(witness, request);
        }
        let starting =
            endpoints::plain_text(StatusCode::SERVICE_UNAVAILABLE, "the member is starting\n");
        match request.uri().path() {
            "/livez" => endpoints::plain_text(StatusCode::OK, "ok\n"),
            "/readyz" => endpoints::with_waits(&self.supervisor, starting),
            metrics::PATH if self.has_wait() => {
                metrics::respond_with(&self.supervisor.config().metrics, request.headers(), || {
                    match &self.node {
                        Some(node) => metrics::gather(&self.supervisor, node),
                        None => metrics::gather_before_start(&self.supervisor),
                    }
                })
            }
            _ if traffic != Traffic::Metrics && init::is_order(request) => {
                init::when_starting(&self.supervisor)
            }
            _ => starting,
        }
    }
}

/// Returns the same certificates and checks, with HTTP/1 for every client that offers it.
fn preferring_http1(
    security: &TransportSecurity,
) -> Result<TransportSecurity, ferrite_tls::TlsError> {
    let tls = security.tls.as_ref();
    let tls = tls
        .map(|tls| ServerTls::new(tls.info(), &["http/1.1", "h2"]))
        .transpose()?;
    Ok(TransportSecurity {
        plain: security.plain,
        tls: tls.map(|tls| Arc::new(tls.with_reverse_lookup(ferrite_net::reverse::names_of))),
    })
}

/// One address on which probes are answered.
struct Address {
    probes: Arc<Probes>,
    security: TransportSecurity,
    traffic: Traffic,
}

impl Address {
    async fn listen(self: Arc<Self>, listener: Listener) {
        let answers_always = self.probes.witness.is_some()
            || self.traffic == Traffic::Metrics && self.security.tls.is_none();
        let mut answering = JoinSet::new();
        loop {
            let accepts = answers_always || self.probes.has_wait();
            tokio::select! {
                Ok((socket, remote)) = listener.accept(), if accepts => {
                    let connection = Arc::clone(&self).serve(socket, remote.to_string());
                    answering.spawn(timeout(CONNECTION_TIMEOUT, connection));
                }
                () = sleep(WAIT_POLL) => {}
            }
            if answering.len() >= CONNECTIONS_MAX {
                answering.join_next().await;
            }
        }
    }

    async fn serve(self: Arc<Self>, socket: Socket, remote: String) {
        let established = establish(
            socket,
            &self.security,
            self.traffic,
            &remote,
            CONNECTION_TIMEOUT,
        )
        .await;
        let Some(connection) = established.filter(|found| found.protocol == Protocol::Http1) else {
            return;
        };
        let checks_host = self.traffic != Traffic::Metrics && connection.tls_info.is_none();
        let service = service_fn(move |request: Request<Incoming>| {
            let settings = &self.probes.settings;
            let refused_host = || {
                checks_host
                    .then(|| router::refused_host(settings, &request))
                    .flatten()
            };
            let mut response = router::refused_page(&settings.web_pages, &request)
                .or_else(refused_host)
                .unwrap_or_else(|| self.probes.respond(&request, self.traffic));
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
            std::future::ready(Ok::<_, Infallible>(response.map(Full::new)))
        });
        let served = Server::default().serve_client(connection.stream, service);
        let _client_left = served.await;
    }
}
