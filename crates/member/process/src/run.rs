//! Runs a member: bind, recover, join, publish, serve and stop.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use ferrite_node::background::{compactor, corruption, leases, space, tasks, transfers, versions};
use ferrite_node::config::ETCD_VERSION;
use ferrite_node::recovery::recover;
use ferrite_node::{Node, StartError, hex};
use ferrite_supervisor::running::Process;
use ferrite_supervisor::start_thread::Started;
use ferrite_supervisor::{Supervisor, comparison, orders, repair};
use ferrite_tls::{CertUsage, TlsInfo};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::bootstrap::dns;
use crate::signals::{self, SignalTargets, Signals};
use crate::{allocator, memory, sd_notify, startup};
use ferrite_api::grpc::credentials::Authenticator;
use ferrite_api::grpc::limits::FileLimiter;
use ferrite_api::grpc::router::{ServiceParts, Services};
use ferrite_api::grpc::services::leader::LeaderLost;
use ferrite_api::grpc::services::{HealthStatus, LocalMember};
use ferrite_api::http::gateway::Gateway;
use ferrite_api::http::{Handler, HttpContext, endpoints};
use ferrite_api::net::client_listener::{
    ClientServer, ServeError, ServerOptions, client_thread_count,
};
use ferrite_api::net::connection_limit::{
    ConnectionLimit, DESCRIPTORS_PER_THREAD, DescriptorBudget, RESERVED_DESCRIPTORS,
    raise_descriptor_limit, split_descriptors,
};
use ferrite_api::net::listeners::{BoundListener, bind_client_listeners, bind_metrics_listeners};
use ferrite_api::net::memory::ClientMemory;
use ferrite_api::net::tls;
use ferrite_settings::Config;
use ferrite_settings::feature_gates::Feature;
use ferrite_settings::listeners::GrpcLimits;
use ferrite_telemetry::metrics;
use ferrite_telemetry::spans::Tracer;

mod bootstrap;
mod early_probes;
mod error;
mod peer_port;
mod peer_threads;
mod peer_urls;
mod restart;
mod witness;

use early_probes::Probes;
pub use error::RunError;
use peer_port::PeerEndpoint;

/// Why the process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// This signal was received.
    Signal(i32),
    /// The member was removed from the cluster.
    Removed,
}

/// Runs a member until a signal arrives or it is removed from the cluster.
///
/// # Errors
/// Returns a [`RunError`] if the member cannot start. A fatal error after the start ends the process.
pub fn run(config: &Config) -> Result<Outcome, RunError> {
    let runtime = ferrite_api::net::runtime::for_one_thread().map_err(RunError::Runtime)?;
    runtime.block_on(run_member(config))
}

async fn run_member(config: &Config) -> Result<Outcome, RunError> {
    let program = restart::Program::current();
    let mut signals = Signals::new().map_err(RunError::Runtime)?;
    let subjects = SignalTargets::of(config.values.config_file());
    signals::spawn_handler(subjects.clone()).map_err(RunError::Runtime)?;
    if !config.node.is_witness {
        tokio::spawn(memory::manage_huge_pages());
    }
    tokio::spawn(allocator::purge_regularly());
    // Bind addresses first: if one is in use, nothing on disk has changed.
    let ports = bind_ports(config, &subjects)?;
    let shares = descriptor_budget()?;
    let connection_limit = ConnectionLimit::new(shares.clients);
    subjects.set_connection_limit(&connection_limit);
    let mut node_config = config.node.clone();
    // The flags of such a member list no others.
    node_config.maintenance.auto_rejoin &= config.discovery.is_none();
    node_config.peer_connections_max = shares.peers;
    let dialed_tls = tokio::select! {
        listed = resolve_srv(config, &mut node_config, &ports.peer_tls) => listed?,
        number = signals.recv() => return Ok(Outcome::Signal(number)),
    };
    node_config.dialer =
        tls::peer_dialer(&dialed_tls, config.local_address, config.peer_hosts.clone())
            .map_err(RunError::Listen)?;
    let tracer = config.tracing.as_ref().map(Tracer::start);
    let tracer = tracer.transpose().map_err(RunError::Runtime)?;
    if tracer.is_some() {
        tracing::info!("distributed tracing setup enabled");
    }
    startup::log_config(config);
    startup::log_limits(config);
    let supervisor = &Supervisor::new(&node_config, RandomState::new().hash_one(()));
    let probes = Probes::before_start(supervisor, &config.http_settings);
    let recovered = tokio::select! {
        recovered = async {
            let recovered = bootstrap::start(config, supervisor, &ports.peer).await?;
            check_initial_corruption(&node_config, &recovered).await?;
            Ok::<_, RunError>(recovered)
        } => recovered?,
        never = probes.answer(ports.metrics.iter().chain(&ports.client)) => match never {},
        number = signals.recv() => return Ok(Outcome::Signal(number)),
    };
    let recovered = match recovered {
        Started::Member(recovered) => *recovered,
        Started::Witness(it) => {
            let (settings, stop) = (&config.http_settings, signals.recv());
            return witness::run(&program, supervisor, settings, *it, ports, stop).await;
        }
    };
    let on_fatal = program.clone().on_fatal(node_config.clone());
    let runtimes = peer_threads::start().map_err(RunError::Runtime)?;
    let keeper = Arc::new(supervisor.clone());
    let (node, events) = Node::start(node_config, recovered, keeper, &runtimes, on_fatal)?;
    tokio::spawn(repair::run(supervisor.clone(), node.clone()));
    subjects.set_node(&node);
    announce_start(config, &node);
    for runtime in runtimes {
        runtime.spawn(node.clone().serve_mailbox());
    }
    let routes = peer_routes(supervisor, &node);
    let peers = serve_peers(node.transport(), &routes, ports.peer)?;
    log_serving(config, &node);
    let frontend = Frontend::new(
        config,
        supervisor,
        &node,
        &subjects,
        connection_limit,
        tracer.clone(),
    );
    // Serve metrics now, so that monitoring also sees a member that cannot reach the other members yet.
    let watched = serve_metrics(ports.metrics, config, &frontend)?;
    let mut removed = std::pin::pin!(handle_events(&node, events));
    spawn_background_tasks(config, supervisor, &node);

    let mut clients = None;
    let mut outcome = tokio::select! {
        served = publish_and_serve(config, ports.client, &frontend) => {
            clients = Some(served?);
            tokio::select! {
                never = drain(&program, supervisor, &node, clients.as_ref()) => match never {},
                number = signals.recv() => Outcome::Signal(number),
                () = &mut removed => Outcome::Removed,
            }
        }
        number = signals.recv() => Outcome::Signal(number),
        () = &mut removed => Outcome::Removed,
    };
    if outcome == Outcome::Removed {
        tokio::select! {
            () = end_after_removal(&program, supervisor, &node, clients.take()) => {}
            number = signals.recv() => outcome = Outcome::Signal(number),
        }
    }
    stop_member(config, &frontend, [clients, watched], tracer, peers).await;
    Ok(outcome)
}

/// Starts the task for the events of the node. The result is ready when the member is removed.
fn handle_events(
    node: &Node,
    events: mpsc::UnboundedReceiver<ferrite_node::Event>,
) -> impl Future<Output = ()> {
    let (removed_sender, removal) = oneshot::channel();
    tokio::spawn(tasks::run_event_loop(node.clone(), events, move || {
        // The receiver has been dropped if the member is already stopping.
        let _stopping = removed_sender.send(());
    }));
    async {
        if removal.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Sends the clients away when the member is about to leave. If it stays after all, a restart opens its ports again.
async fn drain(
    program: &restart::Program,
    supervisor: &Supervisor,
    node: &Node,
    clients: Option<&ClientServer>,
) -> std::convert::Infallible {
    orders::until_leaving(supervisor).await;
    tracing::info!("this member is about to leave, and sends its clients to the others");
    node.leases().end_expiry();
    node.watch_hub().close();
    clients.inspect(|it| it.begin_stop());
    orders::until_staying(supervisor, node).await;
    node.transfer_leadership_on_shutdown().await;
    program.restart()
}

/// Returns if the removal is final. Finding that out can take long, so the clients are sent to other members meanwhile.
async fn end_after_removal(
    program: &restart::Program,
    supervisor: &Supervisor,
    node: &Node,
    clients: Option<ClientServer>,
) {
    let cause = program.restart_if_replaced(Process::of_member(supervisor, node));
    let joins = node.config().join.is_some();
    let stop_clients = async {
        // The client that has removed this member gets its response first.
        if !joins {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        node.watch_hub().close();
        let _panicked = tokio::task::spawn_blocking(|| clients.map(ClientServer::stop)).await;
    };
    if joins {
        // The program starts again at once, and would cut off the open calls.
        stop_clients.await;
        cause.await;
    } else {
        tokio::join!(cause, stop_clients);
    }
}

/// The bound sockets of a member.
struct Ports {
    peer: Vec<PeerEndpoint>,
    peer_tls: TlsInfo,
    client: Vec<BoundListener>,
    metrics: Vec<BoundListener>,
}

/// Binds all addresses, and checks their certificates.
fn bind_ports(config: &Config, subjects: &SignalTargets) -> Result<Ports, RunError> {
    tracing::info!("listen-peer-urls" = ?urls(&config.listen_peer), "configuring peer listeners");
    let own = |what: &'static str| move |error| RunError::SelfSigned { what, error };
    let data_dir = &config.node.data_dir;
    let peer_tls = tls::for_peers(&config.tls, data_dir, &config.listen_peer)
        .map_err(own("failed to get peer self-signed certs"))?;
    let peer_ports = peer_port::bind_all(
        &config.listen_peer,
        config.listen.sockets,
        &peer_tls,
        &config.peer_hosts,
    )
    .map_err(RunError::Listen)?;
    tracing::info!("listen-client-urls" = ?urls(&config.listen_client), "configuring client listeners");
    let client_tls = tls::for_clients(&config.tls, data_dir, &config.listen_client)
        .map_err(own("failed to get client self-signed certs"))?;
    let client_ports = bind_client_listeners(&config.listen_client, &config.listen, &client_tls)
        .map_err(RunError::Listen)?;
    let metrics_ports =
        bind_metrics_listeners(&config.listen, &client_tls).map_err(RunError::Listen)?;
    for port in client_ports.iter().chain(&metrics_ports) {
        if let Some(tls) = &port.security.tls {
            subjects.add_certificates(tls);
        }
    }
    if let Some(secret) = &config.tls.peer.secret {
        tokio::spawn(super::secret_file::follow(secret.file.clone()));
    }
    // Clients and members do not verify self-signed certificates.
    let advertised = |flag: &str, info: &TlsInfo| match info.self_signed {
        true => Vec::new(),
        false => signals::encrypted_hosts(&config.values.urls(flag)),
    };
    subjects.check_certificates(
        &client_tls,
        CertUsage {
            hosts: advertised("advertise-client-urls", &client_tls),
            between_members: false,
        },
    );
    subjects.check_certificates(
        &peer_tls,
        CertUsage {
            hosts: advertised("initial-advertise-peer-urls", &peer_tls),
            between_members: !peer_tls.self_signed,
        },
    );
    Ok(Ports {
        peer: peer_ports,
        peer_tls,
        client: client_ports,
        metrics: metrics_ports,
    })
}

/// Reports a started node in the metrics and the log.
fn announce_start(config: &Config, node: &Node) {
    metrics::set_startup_metrics(node, config);
    tracing::info!(
        "local-member-id" = %hex(node.member_id()),
        "local-server-version" = ETCD_VERSION,
        "cluster-id" = %hex(node.cluster_id()),
        "cluster-version" = %version_of(node),
        "starting etcd server"
    );
    node.log_held_version();
}

fn log_serving(config: &Config, node: &Node) {
    tracing::info!(
        "local-member-id" = %hex(node.member_id()),
        "initial-advertise-peer-urls" = ?config.node.peer_urls,
        "listen-peer-urls" = ?urls(&config.listen_peer),
        "advertise-client-urls" = ?config.node.client_urls,
        "listen-client-urls" = ?urls(&config.listen_client),
        "listen-metrics-urls" = ?urls(&config.listen.metrics),
        "now serving peer/client/metrics"
    );
}

/// Starts what a member does without a request.
fn spawn_background_tasks(config: &Config, supervisor: &Supervisor, node: &Node) {
    let has_static_flags = config.discovery.is_none() && config.srv.is_none();
    Process::of_member(supervisor, node).spawn_tasks(has_static_flags);
    tokio::spawn(versions::monitor_downgrade(node.clone()));
    tokio::spawn(corruption::run_periodic_check(node.clone()));
    tokio::spawn(corruption::run_compaction_check(node.clone()));
    tokio::spawn(compactor::run(node.clone()));
    tokio::spawn(leases::run_expiry(node.clone()));
    tokio::spawn(transfers::run(node.clone()));
    tokio::spawn(space::run(node.clone()));
    let first_election = node.clone();
    tokio::spawn(async move { tasks::advance_first_election(&first_election).await });
}

/// Transfers the leadership, then stops the client servers, the node and the peer servers in this order.
async fn stop_member(
    config: &Config,
    frontend: &Frontend,
    servers: [Option<ClientServer>; 2],
    tracer: Option<Arc<Tracer>>,
    peers: PeerServers,
) {
    let node = &frontend.http.node;
    let (name, folder) = (&config.node.name, config.node.data_dir.display());
    let (peer_urls, client_urls) = (&config.node.peer_urls, &config.node.client_urls);
    tracing::info!(name, "data-dir" = %folder, "advertise-peer-urls" = ?peer_urls, "advertise-client-urls" = ?client_urls, "closing etcd server");
    node.transfer_leadership_on_shutdown().await;
    node.leases().end_expiry();
    servers.iter().flatten().for_each(ClientServer::begin_stop);
    // Open watch streams would delay the end of their connections.
    node.watch_hub().close();
    finish_writes(node, &frontend.services.unfinished).await;
    // An open call may wait for a commit that has no space.
    node.free_space().stop();
    let stopping = node.clone();
    let stopped = tokio::task::spawn_blocking(move || {
        servers.into_iter().flatten().for_each(ClientServer::stop);
        if let Some(tracer) = tracer {
            tracer.stop();
        }
        stopping.stop();
    });
    if stopped.await.is_err() {
        tracing::warn!("the member did not stop cleanly");
    }
    peers.stop.notify_waiters();
    for task in peers.tasks {
        task.abort();
    }
    tracing::info!(name, "data-dir" = %folder, "advertise-peer-urls" = ?peer_urls, "advertise-client-urls" = ?client_urls, "closed etcd server");
}

/// Waits for open writes and for connections with traffic, also during an election. A client repeats a read that is cut off, but not a write.
async fn finish_writes(node: &Node, unfinished: &Arc<()>) {
    let config = node.config();
    let finished = async {
        while Arc::weak_count(unfinished) > 0 {
            tokio::time::sleep(config.tick / 10).await;
        }
    };
    let _timed_out = tokio::time::timeout(config.request_timeout(), finished).await;
}

/// Looks up the members in DNS, if configured. This only happens before the member's data exists. Returns the TLS
/// settings for connecting to other members.
async fn resolve_srv(
    config: &Config,
    node_config: &mut ferrite_node::Config,
    peer_tls: &TlsInfo,
) -> Result<TlsInfo, RunError> {
    let mut dialed = peer_tls.clone();
    let Some(settings) = &config.srv else {
        return Ok(dialed);
    };
    if recover::is_initialized(node_config)? {
        return Ok(dialed);
    }
    let advertised = config.values.urls("initial-advertise-peer-urls");
    let listed = dns::members(settings, &node_config.name, &advertised)
        .await
        .map_err(|why| StartError::Config(format!("error setting up initial cluster: {why}")))?;
    // Without a configured CA, the other members' certificates must be valid for the domain.
    if listed.encrypted && dialed.trusted_ca_file.is_empty() && dialed.secret.is_none() {
        dialed.server_name.clone_from(&settings.domain);
    }
    node_config.initial_cluster = listed.cluster;
    Ok(dialed)
}

/// With the initial corruption check enabled, a restarted member only serves if its data matches that of the other
/// members.
async fn check_initial_corruption(
    config: &ferrite_node::Config,
    started: &Started,
) -> Result<(), RunError> {
    let Started::Member(recovered) = started else {
        return Ok(());
    };
    if !recovered.restarted || !config.maintenance.initial_corrupt_check {
        return Ok(());
    }
    let asker = corruption::PeerHashClient {
        member_id: recovered.member_id,
        cluster: recovered.applier.cluster(),
        dialer: &config.dialer,
        timeout: config.request_timeout(),
    };
    corruption::check_at_start(&asker, recovered.applier.store())
        .await
        .map_err(|error| {
            tracing::error!(error, "checkInitialHashKV failed");
            StartError::Inconsistent(error).into()
        })
}

/// Divides the available file descriptors between clients and members.
fn descriptor_budget() -> Result<DescriptorBudget, RunError> {
    let limit = raise_descriptor_limit().unwrap_or(u64::MAX);
    // The reserve covers one thread for clients and one for members.
    let further_threads =
        ferrite_api::net::client_listener::client_thread_count() + peer_threads::count() - 2;
    let for_threads = DESCRIPTORS_PER_THREAD * further_threads as u64;
    let reserved = RESERVED_DESCRIPTORS + for_threads;
    split_descriptors(limit.saturating_sub(for_threads))
        .ok_or(RunError::Descriptors { limit, reserved })
}

/// State that the client listeners share.
struct Frontend {
    services: ServiceParts,
    http: HttpContext,
    limits: GrpcLimits,
}

impl Frontend {
    fn new(
        config: &Config,
        supervisor: &Supervisor,
        node: &Node,
        subjects: &SignalTargets,
        connection_limit: ConnectionLimit,
        tracer: Option<Arc<Tracer>>,
    ) -> Self {
        ferrite_telemetry::audit::follow_expiries(node);
        let member = LocalMember {
            supervisor: supervisor.clone(),
            node: node.clone(),
            authenticator: Arc::new(Authenticator::new(
                Arc::clone(&config.tokens),
                config.bcrypt_cost,
            )),
            limiter: (config.limits.as_ref())
                .map(|file| subjects.set_limiter(FileLimiter::new(node, file))),
        };
        let memory = ClientMemory::new(config.node.budget(), Arc::clone(node.memory_usage()));
        tokio::spawn(Arc::clone(&memory).supervise());
        tokio::spawn(ferrite_api::net::refusal::close_when_refusing(
            node.clone(),
            connection_limit.clone(),
        ));
        let services = ServiceParts {
            member,
            activity: Arc::default(),
            unfinished: Arc::default(),
            memory,
            progress_interval: config.watch_progress_interval,
            warn_unary: config.warn_unary,
            leader_lost: LeaderLost::monitor(node),
            tracer,
            serving: HealthStatus::new(config.features.enabled(Feature::StopGRPCServiceOnDefrag)),
        };
        Frontend {
            services,
            http: HttpContext {
                supervisor: supervisor.clone(),
                node: node.clone(),
                settings: Arc::clone(&config.http_settings),
                gateway: config.http_settings.gateway.map(Gateway::new),
                connection_limit,
                thread_loads: subjects.loads().clone(),
            },
            limits: config.listen.grpc_limits,
        }
    }

    fn serve(
        &self,
        listeners: Vec<BoundListener>,
        name: &'static str,
        threads: usize,
        connection_limit: ConnectionLimit,
    ) -> Result<ClientServer, ServeError> {
        let options = ServerOptions {
            name,
            threads,
            limits: self.limits,
            connection_limit,
            thread_loads: self.http.thread_loads.clone(),
            memory: Arc::clone(&self.services.memory),
            unfinished: Arc::clone(&self.services.unfinished),
        };
        ClientServer::start(listeners, &options, || Handler {
            services: Services::new(&self.services),
            http: self.http.clone(),
        })
    }
}

fn serve_metrics(
    ports: Vec<BoundListener>,
    config: &Config,
    frontend: &Frontend,
) -> Result<Option<ClientServer>, RunError> {
    if ports.is_empty() {
        return Ok(None);
    }
    let limit = frontend.http.connection_limit.for_metrics();
    let server = frontend.serve(ports, "metrics", 1, limit)?;
    for url in &config.listen.metrics {
        tracing::info!(address = %url, "serving metrics");
    }
    Ok(Some(server))
}

/// Publishes this member's attributes, then starts to serve clients. No client is served before the attributes are
/// committed and applied, and the member has compared its data with that of the others.
async fn publish_and_serve(
    config: &Config,
    ports: Vec<BoundListener>,
    frontend: &Frontend,
) -> Result<ClientServer, RunError> {
    let probes = Probes::before_publish(&frontend.http);
    let (supervisor, node) = (&frontend.http.supervisor, &frontend.http.node);
    let published = tokio::select! {
        published = async {
            tasks::publish(node).await?;
            Process::of_member(supervisor, node).adopt_history();
            peer_urls::reconcile(config, node).await;
            comparison::start(supervisor, node).await;
            Ok::<_, ferrite_node::Error>(())
        } => published,
        never = probes.answer(ports.iter()) => match never {},
    };
    if published.is_err() {
        // The member is stopping; the caller's other branch returns the reason.
        std::future::pending::<()>().await;
    }
    let served: Vec<_> = ports
        .iter()
        .map(|port| {
            let security = Arc::clone(&port.security);
            (port.address.clone(), security, port.traffic.name())
        })
        .collect();
    let limit = frontend.http.connection_limit.clone();
    let server = frontend.serve(ports, "client", client_thread_count(), limit)?;
    for (address, security, traffic) in served {
        if security.plain {
            tracing::info!(
                traffic,
                address,
                "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
        if security.tls.is_some() {
            tracing::info!(traffic, address, "serving client traffic securely");
        }
    }
    tracing::info!("ready to serve client requests");
    sd_notify::ready();
    Ok(server)
}

/// The tasks that serve other members, one for each address.
struct PeerServers {
    stop: Arc<Notify>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

/// The routes of the peer port beside those of raft.
fn peer_routes(supervisor: &Supervisor, node: &Node) -> ferrite_peer::Fallback {
    let answering = (supervisor.clone(), node.clone());
    Arc::new(move |request| {
        let (supervisor, node) = answering.clone();
        Box::pin(async move {
            if ferrite_api::http::repair::serves(request.uri().path()) {
                return ferrite_api::http::repair::serve(&node, request).await;
            }
            match ferrite_api::http::rejoin::serves(request.uri().path()) {
                true => ferrite_api::http::rejoin::serve(&supervisor, &node, request).await,
                false => endpoints::serve_peer(&node, request)
                    .await
                    .map(ferrite_peer::full_body),
            }
        })
    })
}

fn serve_peers(
    transport: &ferrite_peer::Transport,
    fallback: &ferrite_peer::Fallback,
    ports: Vec<PeerEndpoint>,
) -> Result<PeerServers, RunError> {
    let stop = Arc::new(Notify::new());
    let mut tasks = Vec::new();
    for port in ports {
        let address = port.address;
        let (listener, file) = port.listener.for_runtime().map_err(RunError::Runtime)?;
        tracing::info!(address, "serving peer traffic");
        let (transport, fallback) = (transport.clone(), Arc::clone(fallback));
        let stop = Arc::clone(&stop);
        let acceptor = port.acceptor;
        tasks.push(tokio::spawn(async move {
            ferrite_peer::serve(listener, transport, fallback, acceptor, stop.notified()).await;
            drop(file);
        }));
    }
    Ok(PeerServers { stop, tasks })
}

fn urls(urls: &[ferrite_settings::urls::Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

fn version_of(node: &Node) -> String {
    node.published()
        .cluster()
        .version
        .map_or_else(|| "to_be_decided".to_owned(), |version| version.to_string())
}
