//! `etcd grpc-proxy start`: configures and runs the gRPC proxy.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::cluster::Advertised;
use crate::services::{Services, Settings};
use ferrite_cli::flags::ParsedFlags;
use ferrite_client::flags::tls_info;
use ferrite_client::{Client, ClientEvent, Config, Observer, describe, pb};
use ferrite_metrics::Metrics;
use ferrite_net::split_host_port;
use ferrite_net::url::split_target;
use ferrite_net::web_pages::{Origins, WebPages};
use ferrite_tls::{
    ClientTls, ServerTls, TlsInfo, Version, check_versions_and_suites, common_name, self_signed,
    suites_warning,
};
use parking_lot::Mutex;
use tokio::net::TcpListener;

use super::discover::{SrvQuery, discover_members};
use super::http_endpoints::HttpEndpoints;
use super::listener::{self, RuntimePool, Server};
use super::{StartError, bind, start_log};
use ferrite_api::net::client_listener::ThreadLoads;
use ferrite_api::net::listeners::Traffic;
use ferrite_process::sd_notify;
use ferrite_process::signals::{self, SignalTargets, Signals};
use ferrite_settings::listeners::GrpcLimits;
use ferrite_settings::log::Severity;
use ferrite_settings::tls_rule;
use ferrite_settings::urls::parse_origins;
use ferrite_telemetry::call_record::Observers;
use ferrite_telemetry::metrics::report_expiry;

/// Time limit for connecting to a member or to the proxy itself; the same as etcd's.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for releasing the keys that this proxy owns.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for a call without a deadline while no member is available.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until a signal arrives.
pub(super) fn start(values: &ParsedFlags) -> Result<i32, StartError> {
    check(values)?;
    let least = match values.bool("debug") {
        true => Severity::Debug,
        false => Severity::Info,
    };
    start_log(least, &ferrite_settings::ineffective::of_grpc_proxy(values));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| StartError::Stderr(error.to_string()))?;
    runtime.block_on(run(values))
}

/// Rejects invalid flags with etcd's messages.
fn check(values: &ParsedFlags) -> Result<(), StartError> {
    let refused = |text: String| Err(StartError::Stderr(text));
    let (prefix, ttl) = (values.text("resolver-prefix"), values.int("resolver-ttl"));
    if !prefix.is_empty() && ttl < 1 {
        return refused(format!("invalid resolver-ttl {ttl}"));
    }
    if prefix.is_empty() && ttl > 0 {
        return refused(format!("invalid resolver-prefix {prefix:?}"));
    }
    if !prefix.is_empty() && values.text("advertise-client-url").is_empty() {
        return refused("invalid advertise-client-url \"\"".into());
    }
    if values.bool("auto-tls") && values.uint("self-signed-cert-validity") == 0 {
        return refused("selfSignedCertValidity is invalid,it should be greater than 0".into());
    }
    if let Some(fault) = tls_rule::proxy_fault(values) {
        return refused(fault.to_string());
    }
    let (min, max) = (
        values.text("tls-min-version"),
        values.text("tls-max-version"),
    );
    let parse = |name: &str, text: &str| {
        Version::parse(text)
            .map_err(|error| StartError::Stderr(format!("{name} is invalid: {error}")))
    };
    parse("tls-min-version", &min)?;
    parse("tls-max-version", &max)?;
    check_versions_and_suites(&min, &max, &values.list("listen-cipher-suites"))
        .map_err(|error| StartError::Stderr(error.to_string()))?;
    web_pages(values)?;
    if values.uint("max-concurrent-streams") > u64::from(u32::MAX) {
        let given = values.uint("max-concurrent-streams");
        return refused(format!(
            "invalid argument \"{given}\" for \"--max-concurrent-streams\" flag: strconv.ParseUint: parsing \"{given}\": value out of range"
        ));
    }
    Ok(())
}

/// Returns which web pages may call the HTTP endpoints.
fn web_pages(values: &ParsedFlags) -> Result<WebPages, StartError> {
    let origins = match values.text("cors").as_str() {
        "" => Origins::default(),
        text => parse_origins(text).map_err(|why| StartError::Stderr(format!("--cors: {why}")))?,
    };
    let advertised = values.text("advertise-client-url");
    let own = split_host_port(split_target(&advertised).1);
    Ok(WebPages {
        origins,
        own_names: Vec::from_iter(own.map(|(host, _)| host.to_owned())),
    })
}

async fn run(values: &ParsedFlags) -> Result<i32, StartError> {
    let failed = |error: std::io::Error| StartError::Stderr(error.to_string());
    let mut signals = Signals::new().map_err(failed)?;
    let subjects = SignalTargets::default();
    signals::spawn_handler(subjects.clone()).map_err(failed)?;
    let started = OnceLock::new();
    let number = tokio::select! {
        ended = serve(values, &subjects, &started) => match ended {
            Ok(never) => match never {},
            Err(refused) => return Err(refused),
        },
        number = signals.recv() => number,
    };
    if let Some(services) = started.get() {
        // Limit the wait, so that the process ends even if no member responds.
        let _late = tokio::time::timeout(RELEASE_TIMEOUT, Services::release(services)).await;
    }
    Ok(number)
}

async fn serve(
    values: &ParsedFlags,
    subjects: &SignalTargets,
    started: &OnceLock<Services>,
) -> Result<std::convert::Infallible, StartError> {
    let failed = |error: std::io::Error| StartError::Stderr(error.to_string());
    let listen = values.text("listen-addr");
    let shown = server_tls(values, &listen)?;
    let listener = bind(&listen)?;
    let tls = match &shown {
        None => None,
        Some(info) => {
            let tls = ServerTls::new(info, &["h2", "http/1.1"]);
            let tls = tls.map_err(|error| {
                StartError::Fatal("failed to create TLS listener", error.to_string())
            })?;
            let tls = Arc::new(tls);
            subjects.add_certificates(&tls);
            Some(tls)
        }
    };
    tracing::info!(address = listen, "listening for gRPC proxy client requests");
    let metrics_listener = match &values.text("metrics-addr")[..] {
        "" => None,
        url => Some(metrics_listener(url, tls.is_some())?),
    };
    let dialed = client_tls(values)?;
    let client = client(values, dialed.as_ref()).await?;
    let endpoints = client.channel().config().endpoints.clone();
    let sync = values.duration("endpoints-auto-sync-interval");
    if !sync.is_zero() {
        tokio::spawn(sync_endpoints(client.clone(), sync));
    }
    let own = self_client(values, shown.as_ref())?;
    let metrics = Arc::new(Metrics::default());
    let settings = Settings {
        namespace: values.text("namespace"),
        ordering: values.bool("experimental-serializable-ordering"),
        leasing: values.text("experimental-leasing-prefix"),
        advertised: Advertised {
            address: values.text("advertise-client-url"),
            prefix: values.text("resolver-prefix"),
            ttl: values.int("resolver-ttl"),
            name: host_name(),
        },
    };
    let services = Services::start(client, settings, &metrics).await;
    let services = started.get_or_init(|| services).clone();
    let fetching = match &dialed {
        None => None,
        Some(info) => Some(
            ClientTls::new(info, &["http/1.1"])
                .map_err(|error| StartError::Stderr(error.to_string()))?,
        ),
    };
    if values.bool("enable-pprof") {
        tracing::info!(path = "/debug/pprof", "gRPC proxy enabled pprof");
    }
    let loads: ThreadLoads = subjects.loads().clone();
    let server = Arc::new(Server {
        pages: HttpEndpoints {
            services: services.clone(),
            self_client: own,
            endpoints,
            tls: fetching,
            metrics: Arc::clone(&metrics),
            profiles: values.bool("enable-pprof"),
            loads: loads.clone(),
        },
        web_pages: web_pages(values)?,
        services,
        calls: grpc_limits(values),
        observers: Arc::new(Observers {
            metrics,
            load: None,
            warn_unary: Duration::MAX,
        }),
        log_calls: values.bool("experimental-enable-grpc-logging"),
        load: loads.add("proxy"),
    });
    let threads = RuntimePool::start().map_err(failed)?;
    let mut watched = None;
    if let Some((listener, encrypted)) = metrics_listener {
        let tls = tls.clone().filter(|_| encrypted);
        let server = Arc::clone(&server);
        tracing::info!("gRPC proxy server metrics URL serving");
        watched = Some(tokio::spawn(listener::serve(
            listener,
            tls,
            Traffic::Metrics,
            server,
            Arc::clone(&threads),
        )));
    }
    tracing::info!(address = listen, "started gRPC proxy");
    sd_notify::ready();
    listener::serve(listener, tls, Traffic::GrpcAndHttp, server, threads).await;
    drop(watched);
    Err(StartError::Stderr("the listener has ended".into()))
}

/// Returns the TLS settings for clients; `None` without TLS.
fn server_tls(values: &ParsedFlags, listen: &str) -> Result<Option<TlsInfo>, StartError> {
    let text = |name: &str| values.text(name);
    let failed = |error: ferrite_tls::TlsError| StartError::Stderr(error.to_string());
    let given = TlsInfo {
        cert_file: text("cert-file"),
        key_file: text("key-file"),
        trusted_ca_file: text("trusted-ca-file"),
        ..TlsInfo::default()
    };
    let info = if given != TlsInfo::default() {
        given
    } else if values.bool("auto-tls") {
        let folder = text("data-dir");
        let folder = Path::new(&folder).join("fixtures").join("proxy");
        let years = values.uint("self-signed-cert-validity");
        self_signed(&folder, &[listen.to_owned()], years).map_err(failed)?
    } else {
        return Ok(None);
    };
    let info = TlsInfo {
        crl_file: text("client-crl-file"),
        cipher_suites: values.list("listen-cipher-suites"),
        min_version: Version::parse(&text("tls-min-version")).map_err(failed)?,
        max_version: Version::parse(&text("tls-max-version")).map_err(failed)?,
        ..info
    };
    tracing::info!("tls-info" = %info, "gRPC proxy server TLS");
    if let Some(warning) = suites_warning(&info.cipher_suites) {
        tracing::warn!("{warning}");
    }
    report_expiry(&info);
    Ok(Some(info))
}

/// Returns the TLS settings for members. With `None`, `https` endpoints are verified with the system's CAs.
fn client_tls(values: &ParsedFlags) -> Result<Option<TlsInfo>, StartError> {
    let info = tls_info(values, "");
    if info == TlsInfo::default() {
        return Ok(None);
    }
    if !info.is_empty() {
        // Members would authenticate every client of this proxy as the user of that name.
        let name =
            common_name(&info.cert_file).map_err(|error| StartError::Stderr(error.to_string()))?;
        if !name.is_empty() {
            return Err(StartError::Stderr(format!(
                "cert has non empty Common Name ({name}): {}",
                info.cert_file
            )));
        }
    }
    if info.insecure_skip_verify {
        tracing::warn!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS certificates. This option should be enabled only for testing purposes."
        );
    }
    tracing::info!("tls-info" = %info, "gRPC proxy client TLS");
    report_expiry(&info);
    Ok(Some(info))
}

/// Creates the client for the members, which are listed or discovered according to the flags.
async fn client(values: &ParsedFlags, tls: Option<&TlsInfo>) -> Result<Client, StartError> {
    let authorities = values.text("cacert");
    let asked = SrvQuery {
        domain: &values.text("discovery-srv"),
        suffix: &values.text("discovery-srv-name"),
        insecure: values.bool("insecure-discovery"),
        ca_file: &authorities,
    };
    let found = discover_members(&asked).await?;
    let mut endpoints: Vec<String> = found.into_iter().map(|(url, _)| url).collect();
    if endpoints.is_empty() {
        endpoints = values.list("endpoints");
    }
    let mut config = Config::new(endpoints);
    config.dial_timeout = DIAL_TIMEOUT;
    // Calls only have the deadline of their caller.
    config.call_timeout = None;
    config.no_endpoint_timeout = Some(UNAVAILABLE_TIMEOUT);
    config.observer = Observer::new(unreachable_observer());
    let bytes = |name: &str| {
        usize::try_from(values.int(name))
            .ok()
            .filter(|bytes| *bytes > 0)
    };
    if let Some(most) = bytes("max-send-bytes") {
        config.max_send_bytes = most;
    }
    if let Some(most) = bytes("max-recv-bytes") {
        config.max_recv_bytes = most;
    }
    config.keepalive_time = values.duration("dial-keepalive-time");
    config.keepalive_timeout = values.duration("dial-keepalive-timeout");
    config.keepalive_while_idle = values.bool("permit-without-stream");
    if let Some(info) = tls {
        let tls =
            ClientTls::new(info, &["h2"]).map_err(|error| StartError::Stderr(error.to_string()))?;
        config.tls = Some(Arc::new(tls));
    }
    Client::new(config).map_err(|error| StartError::Stderr(error.to_string()))
}

/// Logs each unreachable endpoint, at most once a minute.
fn unreachable_observer() -> impl Fn(&ClientEvent) + Send + Sync + 'static {
    const SILENCE: Duration = Duration::from_secs(60);
    let logged: Mutex<BTreeMap<String, Instant>> = Mutex::default();
    move |noticed| {
        let ClientEvent::Dial { error } = noticed else {
            return;
        };
        let (endpoint, error) = (error.endpoint.as_str(), error.to_string());
        let now = Instant::now();
        let mut logged = logged.lock();
        // Forget old entries, so that former members do not accumulate.
        logged.retain(|_, at| now.duration_since(*at) < SILENCE);
        if logged.contains_key(endpoint) {
            return;
        }
        logged.insert(endpoint.to_owned(), now);
        tracing::warn!(endpoint, error, "a member cannot be reached");
    }
}

/// Creates a client that connects to the proxy itself, for its health check.
fn self_client(
    values: &ParsedFlags,
    shown: Option<&TlsInfo>,
) -> Result<Option<Client>, StartError> {
    let address = values.text("advertise-client-url");
    if address.is_empty() {
        return Ok(None);
    }
    let mut config = Config::new([&address]);
    config.dial_timeout = DIAL_TIMEOUT;
    if let Some(info) = shown {
        let tls =
            ClientTls::new(info, &["h2"]).map_err(|error| StartError::Stderr(error.to_string()))?;
        config.tls = Some(Arc::new(tls));
    }
    let client = Client::new(config).map_err(|error| StartError::Stderr(error.to_string()))?;
    tracing::info!(
        "grpcProxyAdvertiseClientURL" = address,
        "create proxy client"
    );
    Ok(Some(client))
}

/// Updates the endpoints regularly from the cluster's list of members. An unchanged list is logged at debug level.
async fn sync_endpoints(client: Client, interval: Duration) {
    const SYNCED: &str = "set etcd endpoints by autoSync";
    let mut known = Vec::new();
    loop {
        tokio::time::sleep(interval).await;
        let asked = pb::MemberListRequest { linearizable: true };
        let mut stub = client.cluster();
        let listed = stub.member_list(asked);
        let listed = match tokio::time::timeout(interval.max(UNAVAILABLE_TIMEOUT), listed).await {
            Ok(Ok(listed)) => listed.into_inner(),
            Ok(Err(status)) => {
                let error = describe(&status);
                tracing::warn!(error, "auto sync endpoints failed");
                continue;
            }
            Err(_) => continue,
        };
        let endpoints: Vec<String> = listed
            .members
            .into_iter()
            // A member without a name has not started yet.
            .filter(|member| !member.name.is_empty() && !member.is_learner)
            .flat_map(|member| member.client_urls)
            .collect();
        if let Err(error) = client.channel().set_endpoints(&endpoints) {
            tracing::warn!(%error, "auto sync endpoints failed");
        } else if endpoints == known {
            tracing::debug!(?endpoints, "{SYNCED}");
        } else {
            tracing::info!(?endpoints, "{SYNCED}");
            known = endpoints;
        }
    }
}

fn grpc_limits(values: &ParsedFlags) -> GrpcLimits {
    let streams = values.uint("max-concurrent-streams");
    GrpcLimits::from_flags(streams, |name| values.duration(name))
}

/// Binds a listener for metrics, and returns whether it uses TLS.
fn metrics_listener(url: &str, can_encrypt: bool) -> Result<(TcpListener, bool), StartError> {
    let (encrypted, address) = match split_target(url) {
        (Some("http"), address) => (false, address),
        (Some("https"), address) => (true, address),
        _ => return Err(StartError::Stderr(format!("cannot parse {url:?}"))),
    };
    if encrypted && !can_encrypt {
        return Err(StartError::Stderr(format!(
            "cannot listen on TLS for {address}: KeyFile and CertFile are not presented"
        )));
    }
    let listener = bind(address.trim_end_matches('/'))?;
    tracing::info!(address = url, "gRPC proxy listening for metrics");
    Ok((listener, encrypted))
}

fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}
