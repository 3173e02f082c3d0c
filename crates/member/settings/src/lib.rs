//! Reads and validates the configuration of the node and the listeners.

pub mod audit;
pub mod auth;
pub mod collector_address;
pub mod discovery;
pub mod dns;
pub mod feature_gates;
pub mod file;
pub mod flag_docs;
pub mod flags;
pub mod http;
pub mod ignored_tls;
pub mod ineffective;
mod join;
pub mod limits_file;
pub mod listeners;
pub mod log;
pub mod mistakes;
mod own_address;
pub mod processors;
pub mod proxy_flags;
mod source;
pub mod spans;
mod successors;
pub mod tls;
pub mod tls_rule;
pub mod urls;
pub mod values;
pub mod yaml;
mod yaml_text;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ferrite_auth::password;
use ferrite_net::HostsFile;
use ferrite_node::background::versions;
use ferrite_node::config::Retention;
use ferrite_node::pacing::constants::{BATCH_INTERVAL, BATCH_PAUSE};
use ferrite_node::{Config as NodeConfig, MaintenanceConfig};
use ferrite_peer::Dialer;

use auth::TokenProvider;
use feature_gates::{Feature, Features};
use urls::Url;
use values::{Values, parse_duration};

/// etcd's message for a member that advertises no client URL.
pub const UNSET_ADVERTISE_CLIENT_URLS: &str =
    "--advertise-client-urls is required when --listen-client-urls is set explicitly";
/// Values of `--metrics`; etcd treats any other value as the first.
const METRICS: [&str; 2] = ["basic", METRICS_EXTENSIVE];
/// Value of `--metrics` that also measures the duration of gRPC calls.
pub const METRICS_EXTENSIVE: &str = "extensive";
/// Default database quota in bytes; the same as in etcd.
const QUOTA_DEFAULT_BYTES: u64 = 2 << 30;
/// Size in bytes of the largest database that was tested, with `ferrite-bench large --pods=1800000 --events=9000000`. A higher quota
/// is logged as a warning, as in etcd above 8 GiB.
const QUOTA_ADVISED_BYTES: u64 = 20 << 30;
/// Minimum read and write timeout of connections between members.
pub const PEER_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// Minimum value of `--watch-progress-notify-interval`.
pub const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Used for `--watch-progress-notify-interval=0`.
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
/// Used for `--auth-token-ttl=0`.
const TOKEN_TTL_SECONDS: u64 = 300;
/// The longest life of a token: 100 years. The clock cannot add every duration.
const TOKEN_TTL_SECONDS_MAX: u64 = 100 * 365 * 86_400;
/// Interval at which the remaining TTL of leases is recorded.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// Used for `--compaction-batch-limit=0`.
const COMPACTION_BATCH_LIMIT: usize = 1_000;
const HOUR_NANOS: i64 = 3_600_000_000_000;
/// The flags of the URLs that are advertised to members and to clients.
const ADVERTISED_FLAGS: [&str; 2] = ["initial-advertise-peer-urls", "advertise-client-urls"];
/// Maximum election timeout in milliseconds.
const ELECTION_MAX_MS: u64 = 50_000;

/// A validated configuration.
pub struct Config {
    /// Settings of the node.
    pub node: NodeConfig,
    /// URLs to listen on for other members.
    pub listen_peer: Vec<Url>,
    /// URLs to listen on for clients.
    pub listen_client: Vec<Url>,
    /// Additional addresses, socket options and gRPC limits.
    pub listen: listeners::Settings,
    /// Settings of the HTTP endpoints.
    pub http_settings: Arc<http::HttpSettings>,
    /// With [`Feature::SetMemberLocalAddr`], the local address of connections to other members.
    pub local_address: Option<IpAddr>,
    /// `--peer-hosts-file`.
    pub peer_hosts: HostsFile,
    /// Duration from which unary calls are logged as slow.
    pub warn_unary: Duration,
    /// `--metrics`: how detailed the metrics are.
    pub metrics: String,
    /// Idle time after which watchers that ask for progress notifications get one.
    pub watch_progress_interval: Duration,
    /// Issues and verifies tokens, from `--auth-token`.
    pub tokens: Arc<TokenProvider>,
    /// bcrypt cost of new passwords.
    pub bcrypt_cost: u32,
    /// Certificates and other TLS settings.
    pub tls: tls::Settings,
    /// The enabled features.
    pub features: Features,
    /// Warnings to log.
    pub warnings: Vec<String>,
    /// Settings of the discovery service, if it is used.
    pub discovery: Option<discovery::Settings>,
    /// Settings of DNS discovery, if it is used.
    pub srv: Option<dns::Settings>,
    /// The rules of `--limits-file`, if it is set.
    pub limits: Option<limits_file::LimitsFile>,
    /// Lock all memory in RAM.
    pub lock_memory: bool,
    /// Settings of distributed tracing, if it is enabled.
    pub tracing: Option<spans::Settings>,
    /// The flags, for the log at startup.
    pub values: Values,
}

/// Why a configuration is invalid. etcd reports some errors when it parses the flags, and others when it creates the
/// server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The flags are invalid.
    #[error("{0}")]
    Flags(String),
    /// The flags are valid, but the server cannot be created with them.
    #[error("{0}")]
    Start(String),
}

impl From<String> for ConfigError {
    fn from(text: String) -> Self {
        ConfigError::Flags(text)
    }
}

impl From<&str> for ConfigError {
    fn from(text: &str) -> Self {
        ConfigError::Flags(text.to_owned())
    }
}

/// Reads the configuration of a member with this memory limit in bytes.
///
/// # Errors
/// Returns the reason, with etcd's message if it has one.
pub fn read(
    values: &Values,
    memory_limit: Option<u64>,
    default_host: impl Fn() -> std::io::Result<IpAddr>,
) -> Result<Config, ConfigError> {
    let mut warnings = Vec::new();
    if values.text("name").is_empty() {
        return Err("couldn't find local name \"\" in the initial cluster configuration".into());
    }
    let max_learners = values.signed("max-learners");
    let max_learners = usize::try_from(max_learners)
        .map_err(|_| format!("--max-learners must be 0 or more (set to {max_learners})"))?;
    join::check_empty(values)?;
    if let all @ [_, ..] = &mistakes::of_member(values)[..] {
        return Err(all.join(". Also, ").into());
    }
    let mut urls = Addresses::read(values, &mut warnings)?;
    check_cluster_state(values)?;
    check_election_timeout(values)?;
    warn_about_values(values, &mut warnings);
    let watch_progress_interval = match values.duration("watch-progress-notify-interval") {
        Duration::ZERO => PROGRESS_INTERVAL_DEFAULT,
        short if short < PROGRESS_INTERVAL_MIN => {
            warnings.push("adjusting watch progress notify interval to minimum period".into());
            PROGRESS_INTERVAL_MIN
        }
        other => other,
    };
    let features = values.features("feature-gates");
    check_features(values, &features, &mut warnings)?;
    let discovery = discovery::Settings::read(values)?;
    let peer_urls = urls.peer.clone();
    let default_host = || match join::is_on(values) {
        true => own_address::choose(values, &data_dir(values), &peer_urls, default_host()),
        false => default_host(),
    };
    let advertised = advertise_default_host(
        [
            (&mut urls.peer, &urls.listen_peer),
            (&mut urls.client, &urls.listen_client),
        ],
        values,
        default_host,
    );
    match advertised {
        Ok(Some(host)) => tracing::info!(%host, "detected default host for advertise"),
        Ok(None) => {}
        Err(error) => tracing::info!(error = %error, "failed to detect default host"),
    }
    let srv = dns::Settings::read(values);
    let initial_cluster = initial_cluster(values, &urls.peer, srv.is_some(), discovery.is_some())?;
    if values.bool("unsafe-no-fsync") {
        warnings.push(
            "--unsafe-no-fsync: a crash of the machine loses writes that were acknowledged".into(),
        );
    }
    warnings.extend(urls.peer.iter().filter_map(Url::peer_warning));
    let (tokens, bcrypt_cost) = authentication(values, &mut warnings)?;
    let tls = tls::read(values)?.with_secret(values, &urls.peer, &urls.client)?;
    let tracing =
        spans::Settings::read(values, &ferrite_cli::environment::variable, &mut warnings)?;
    let local_address = features
        .enabled(Feature::SetMemberLocalAddr)
        .then(|| local_address(&urls.peer))
        .flatten();
    let token = match &discovery {
        Some(discovery) => &discovery.token,
        None => values.text("initial-cluster-token"),
    };
    let cluster = Membership {
        members: initial_cluster,
        token: token.to_owned(),
        max_learners,
    };
    let mut node = node_config(values, &urls, cluster, &features, memory_limit)?;
    node.join = join::read(values, &urls.peer, &tls.peer, &mut warnings)?;
    Ok(Config {
        node,
        listen_peer: urls.listen_peer,
        listen_client: urls.listen_client,
        listen: urls.listen,
        http_settings: Arc::new(http::read(values)),
        local_address,
        peer_hosts: HostsFile::at(values.text("peer-hosts-file")),
        warn_unary: values.duration("warning-unary-request-duration"),
        metrics: values.text("metrics").to_owned(),
        watch_progress_interval,
        tokens: Arc::new(tokens),
        bcrypt_cost,
        tls,
        features,
        warnings,
        discovery,
        srv,
        limits: limits_file::from_flag(values)?,
        lock_memory: values.bool("memory-mlock"),
        tracing,
        values: values.clone(),
    })
}

/// The URLs that a member listens on and advertises.
struct Addresses {
    listen_peer: Vec<Url>,
    listen_client: Vec<Url>,
    listen: listeners::Settings,
    /// Advertised to members.
    peer: Vec<Url>,
    /// Advertised to clients.
    client: Vec<Url>,
}

impl Addresses {
    fn read(values: &Values, warnings: &mut Vec<String>) -> Result<Self, String> {
        let listen_peer = values.urls("listen-peer-urls");
        let mut listen_client = values.urls("listen-client-urls");
        // A witness has only probes and metrics there.
        listen_client.retain(|_| !values.is_witness || values.is_set("listen-client-urls"));
        let listen = listeners::read(values);
        for url in listen_peer
            .iter()
            .chain(&listen_client)
            .chain(&listen.http)
            .chain(&listen.metrics)
        {
            check_listen(url)?;
        }
        if listen.http.is_empty() && !values.is_witness {
            warnings.push(
                "Running http and grpc server on single port. This is not recommended for production.".into(),
            );
        }
        let mut client_urls = values.urls("advertise-client-urls");
        // The list is sorted. etcd drops repeated URLs too, and a repeated one would mark the publication as provisional.
        client_urls.dedup_by_key(|url| url.to_string());
        // If `--listen-client-urls` is set, the default does not apply, except in a configuration file.
        if !values.is_from_file()
            && values.is_set("listen-client-urls")
            && !values.is_set("advertise-client-urls")
        {
            client_urls = Vec::new();
        }
        let mut peer_urls = values.urls("initial-advertise-peer-urls");
        // With `--join`, all machines have the same flags. So a member advertises where it listens.
        if join::is_on(values) && !values.is_set("advertise-client-urls") {
            client_urls =
                Vec::from_iter(own_address::first_reachable(values, "listen-client-urls"));
        }
        if join::is_on(values) && !values.is_set("initial-advertise-peer-urls") {
            let last = own_address::last_advertised(&data_dir(values), &listen_peer);
            peer_urls = Vec::from_iter(
                last.or_else(|| own_address::first_reachable(values, "listen-peer-urls")),
            );
        }
        if client_urls.is_empty() && !listen_client.is_empty() && !values.is_witness {
            return Err(UNSET_ADVERTISE_CLIENT_URLS.into());
        }
        check_advertised(&peer_urls).map_err(|why| {
            format!(
                "--initial-advertise-peer-urls {:?} must be \"host:port\" ({why})",
                joined(&peer_urls)
            )
        })?;
        check_advertised(&client_urls).map_err(|why| {
            format!(
                "--advertise-client-urls {:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" ({why})",
                joined(&client_urls)
            )
        })?;
        Ok(Addresses {
            listen_peer,
            listen_client,
            listen,
            peer: peer_urls,
            client: client_urls,
        })
    }
}

fn check_cluster_state(values: &Values) -> Result<(), ConfigError> {
    // On the command line, the value was already checked; in a file, it was not.
    let state = values.text("initial-cluster-state");
    if !matches!(state, "new" | "existing" | "") {
        return Err(format!("unexpected clusterState {state:?}").into());
    }
    if values.is_witness && values.bool("force-new-cluster") {
        return Err("a witness has no data for --force-new-cluster".into());
    }
    if values.is_witness && values.text("name").ends_with(ferrite_proto::WITNESS_SUFFIX) {
        return Err(format!(
            "leave {} out of --name; the witness adds it",
            ferrite_proto::WITNESS_SUFFIX
        )
        .into());
    }
    if values.text("discovery-fallback") == "proxy" {
        return Err(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""
                .into(),
        );
    }
    Ok(())
}

fn check_election_timeout(values: &Values) -> Result<(), String> {
    let tick_ms = values.unsigned("heartbeat-interval");
    let election_ms = values.unsigned("election-timeout");
    if tick_ms == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".into());
    }
    if election_ms == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".into());
    }
    if tick_ms.saturating_mul(5) > election_ms {
        return Err(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{tick_ms}ms]"
        ));
    }
    if election_ms > ELECTION_MAX_MS {
        return Err(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_MAX_MS}ms"
        ));
    }
    Ok(())
}

/// Warns about values that are accepted, but unknown, not advised or deprecated.
fn warn_about_values(values: &Values, warnings: &mut Vec<String>) {
    warnings.extend(ineffective::of_member(values));
    let metrics = values.text("metrics");
    if !METRICS.contains(&metrics) {
        warnings.push(format!(
            "--metrics={metrics} is taken for basic; it can be {}",
            METRICS.join(" or ")
        ));
    }
    if quota_bytes(values).is_some_and(|bytes| bytes > QUOTA_ADVISED_BYTES) {
        warnings.push("quota-backend-bytes is above 20 GiB, the largest database with which Ferrite is tested".into());
    }
    warnings.extend(ferrite_tls::suites_warning(&values.list("cipher-suites")));
    if values.is_set("max-snapshots") {
        warnings
            .push("--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.".into());
    }
    if values.is_set("v2-deprecation") {
        warnings.push("--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.".into());
    }
}

fn quota_bytes(values: &Values) -> Option<u64> {
    match values.signed("quota-backend-bytes") {
        0 => Some(QUOTA_DEFAULT_BYTES),
        negative if negative < 0 => None,
        bytes => u64::try_from(bytes).ok(),
    }
}

/// Returns the list of members for a start without data, as far as the flags determine it.
fn initial_cluster(
    values: &Values,
    peer_urls: &[Url],
    by_dns: bool,
    by_discovery: bool,
) -> Result<String, ConfigError> {
    let name = values.text("name");
    // As in etcd, a service name without a domain also leaves the list empty.
    let named = !values.text("discovery-srv-name").is_empty() && !values.is_from_file();
    let unlisted = named && !values.is_set("initial-cluster") && !by_discovery;
    let members = if by_dns || unlisted {
        // The list is only known after the DNS lookup.
        String::new()
    } else if values.is_set("initial-cluster") && !by_discovery {
        values.text("initial-cluster").to_owned()
    } else {
        // The default lists this member with its name and advertised URLs.
        peer_urls
            .iter()
            .map(|url| format!("{name}={url}"))
            .collect::<Vec<_>>()
            .join(",")
    };
    // Checked even if it is not used, as in etcd: otherwise a typing error would only show after the data directory
    // was lost.
    ferrite_membership::parse_initial_cluster(&members).map_err(|error| {
        ConfigError::Start(format!("error setting up initial cluster: {error}"))
    })?;
    Ok(members)
}

/// Returns the provider of tokens and the bcrypt cost.
fn authentication(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<(TokenProvider, u32), ConfigError> {
    let tokens = TokenProvider::from_flag(values.text("auth-token")).map_err(ConfigError::Start)?;
    match &tokens {
        TokenProvider::Simple => {
            warnings.push("simple token is not cryptographically signed".into())
        }
        TokenProvider::Jwt(jwt) if !jwt.unknown_options().is_empty() => warnings.push(format!(
            "unknown JWT options: {}",
            jwt.unknown_options().join(", ")
        )),
        TokenProvider::Jwt(_) | TokenProvider::Off => {}
    }
    let bcrypt_cost = match u32::try_from(values.unsigned("bcrypt-cost")) {
        Ok(cost) if (password::COST_MIN..=password::COST_MAX).contains(&cost) => cost,
        _ => {
            warnings.push("use default bcrypt cost instead of the invalid given cost".into());
            password::COST_DEFAULT
        }
    };
    Ok((tokens, bcrypt_cost))
}

/// The validated settings of a node that concern the members of its cluster.
struct Membership {
    members: String,
    token: String,
    max_learners: usize,
}

fn node_config(
    values: &Values,
    urls: &Addresses,
    cluster: Membership,
    features: &Features,
    memory_limit: Option<u64>,
) -> Result<NodeConfig, ConfigError> {
    let tick_ms = values.unsigned("heartbeat-interval");
    let election_ms = values.unsigned("election-timeout");
    let (batch_interval, batch_pause) = match values.duration("backend-batch-interval") {
        Duration::ZERO => (BATCH_INTERVAL, Some(BATCH_PAUSE)),
        other => (other, None),
    };
    let or = |name: &str, default: u64| match values.unsigned(name) {
        0 => default,
        value => value,
    };
    let size = |name: &str| usize::try_from(values.unsigned(name)).unwrap_or(usize::MAX);
    Ok(NodeConfig {
        data_dir: data_dir(values),
        wal_dir: Some(values.text("wal-dir"))
            .filter(|dir| !dir.is_empty())
            .map(PathBuf::from),
        client_urls: urls.client.iter().map(Url::to_string).collect(),
        peer_urls: urls.peer.iter().map(Url::to_string).collect(),
        initial_cluster: cluster.members,
        initial_cluster_token: cluster.token,
        new_cluster: values.text("initial-cluster-state") != "existing" && !join::is_on(values),
        tick: Duration::from_millis(tick_ms),
        election_ticks: usize::try_from(election_ms / tick_ms).unwrap_or(usize::MAX),
        advance_election_at_start: values.bool("initial-election-tick-advance"),
        pre_vote: values.bool("pre-vote"),
        snapshot_count: or("snapshot-count", 10_000),
        snapshot_catchup_entries: or("snapshot-catchup-entries", 5_000),
        quota_bytes: quota_bytes(values),
        max_request_bytes: size("max-request-bytes"),
        max_txn_ops: size("max-txn-ops"),
        batch_interval,
        batch_pause,
        // A negative limit commits after every change.
        batch_limit: match values.signed("backend-batch-limit") {
            0 => 10_000,
            limit => usize::try_from(limit).unwrap_or(1),
        },
        max_snapshots: size("max-snapshots"),
        max_wals: size("max-wals"),
        max_learners: cluster.max_learners,
        strict_reconfig_check: values.bool("strict-reconfig-check"),
        force_new_cluster: values.bool("force-new-cluster"),
        no_fsync: values.bool("unsafe-no-fsync"),
        memory_limit,
        peer_read_timeout: values.duration("raft-read-timeout").max(PEER_TIMEOUT_MIN),
        peer_write_timeout: values.duration("raft-write-timeout").max(PEER_TIMEOUT_MIN),
        // The caller replaces this when it knows the number of file descriptors.
        peer_connections_max: 100,
        token_ttl: Duration::from_secs(
            or("auth-token-ttl", TOKEN_TTL_SECONDS).min(TOKEN_TTL_SECONDS_MAX),
        ),
        warn_apply: values.duration("warning-apply-duration"),
        dialer: Dialer::default(),
        maintenance: maintenance_config(values, features)?,
        metrics: Default::default(),
        name: join::name(values),
        join: None,
        is_witness: values.is_witness,
        leader_priority: values.unsigned("leader-priority"),
    })
}

fn data_dir(values: &Values) -> std::path::PathBuf {
    match values.text("data-dir") {
        "" => format!("{}.etcd", values.text("name")).into(),
        dir => dir.into(),
    }
}

/// Returns the first advertised address that other machines can reach.
fn local_address(peer_urls: &[Url]) -> Option<IpAddr> {
    let urls: Vec<String> = peer_urls.iter().map(Url::to_string).collect();
    tracing::info!(
        "advertise-peer-urls" = ?urls,
        "searching for a suitable member local address in AdvertisePeerURLs"
    );
    let found = peer_urls
        .iter()
        .filter_map(|url| url.host_port()?.0.parse::<IpAddr>().ok())
        .find(|address| !address.is_loopback() && !address.is_unspecified());
    match found {
        Some(address) => {
            tracing::info!("LocalAddr" = %address, "setting member local address");
        }
        None => tracing::warn!(
            "advertise-peer-urls" = ?urls,
            "unable to set a member local address due to lack of suitable local addresses"
        ),
    }
    found
}

/// If a listener binds 0.0.0.0 but only the localhost default is advertised, advertises this machine's default-route
/// address and the listener's port instead. With `--join`, it also replaces an advertised 0.0.0.0. Returns that address
/// if it was used.
fn advertise_default_host(
    sides: [(&mut Vec<Url>, &[Url]); 2],
    values: &Values,
    default_host: impl Fn() -> std::io::Result<IpAddr>,
) -> std::io::Result<Option<IpAddr>> {
    let (joins, mut used) = (join::is_on(values), None);
    for ((advertised, listened), flag) in sides.into_iter().zip(ADVERTISED_FLAGS) {
        let is_listened = |url: &&Url| joins && listened.contains(url);
        let first = advertised
            .first()
            .filter(is_listened)
            .or(listened.first())
            .cloned();
        let everywhere = first.as_ref().and_then(Url::host_port);
        let (Some(("0.0.0.0", port)), [url]) = (everywhere, &mut advertised[..]) else {
            continue;
        };
        if url.to_string() != values.default_of(flag) && !(joins && url.host() == Some("0.0.0.0")) {
            continue;
        }
        let host = match used {
            Some(host) => host,
            None => default_host()?,
        };
        url.address = std::net::SocketAddr::new(host, port).to_string();
        used = Some(host);
    }
    Ok(used)
}

fn joined(urls: &[Url]) -> String {
    let texts: Vec<String> = urls.iter().map(Url::to_string).collect();
    texts.join(",")
}

fn check_advertised(urls: &[Url]) -> Result<(), String> {
    let nobody = |url: &&Url| url.host_port().is_some_and(|(host, _)| host.is_empty());
    match urls.iter().find(nobody) {
        Some(url) => Err(format!("unexpected empty host ({url})")),
        None => Ok(()),
    }
}

/// Checks features that depend on each other.
fn check_features(
    values: &Values,
    features: &Features,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    match (
        features.enabled(Feature::LeaseCheckpoint),
        features.enabled(Feature::LeaseCheckpointPersist),
    ) {
        (true, false) => warnings.push(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate LeaseCheckpointPersist".into(),
        ),
        (false, true) => {
            return Err("enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint".into());
        }
        _ => {}
    }
    if values.duration("compact-hash-check-time").is_zero() {
        return Err("--compact-hash-check-time must be >0 (set to 0s)".into());
    }
    Ok(())
}

fn retention_error(why: &str) -> ConfigError {
    ConfigError::Start(format!("error parsing CompactionRetention: {why}"))
}

/// Parses `--auto-compaction-retention` in the unit of `--auto-compaction-mode`.
fn auto_compaction(values: &Values) -> Result<Option<Retention>, ConfigError> {
    let mode = values.text("auto-compaction-mode");
    let text = match values.text("auto-compaction-retention") {
        "" => "0",
        text => text,
    };
    let by_revisions = match mode {
        "periodic" => false,
        "revision" => true,
        "" => return Err("undefined auto-compaction-mode".into()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}").into()),
    };
    let nanos = match text.parse::<i64>() {
        Ok(count) if count >= 0 && by_revisions => count,
        Ok(hours) if hours >= 0 => hours.checked_mul(HOUR_NANOS).ok_or_else(|| {
            retention_error(&format!("{hours} hours are more than can be counted"))
        })?,
        _ => {
            let why = || duration_mistake(text);
            // `parse_duration` reads a negative value as zero, which would disable compaction here, so refuse it.
            let period = parse_duration(text)
                .filter(|_| !text.starts_with('-'))
                .ok_or_else(|| retention_error(&why()))?;
            i64::try_from(period.as_nanos()).map_err(|_| retention_error(&why()))?
        }
    };
    if nanos == 0 {
        return Ok(None);
    }
    if by_revisions {
        return Ok(Some(Retention::Revisions(nanos)));
    }
    let period = Duration::from_nanos(nanos.unsigned_abs());
    if period < Retention::PERIOD_MIN {
        return Err(retention_error(&format!(
            "{text:?} is too short: give at least 10ns, or 0 to keep everything"
        )));
    }
    Ok(Some(Retention::Period(period)))
}

/// Returns Go's error for an invalid duration, and a message for a negative one.
fn duration_mistake(text: &str) -> String {
    let number = text.trim_start_matches(['+', '-']);
    if number.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        let rest = number.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        let unit = rest.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        if rest.is_empty() {
            return format!("time: missing unit in duration {text:?}");
        }
        if text.starts_with('-') && parse_duration(number).is_some() {
            return format!("{text:?} is negative: give a positive time, or 0 to keep everything");
        }
        if unit == rest && !matches!(unit, "ns" | "us" | "µs" | "μs" | "ms" | "s" | "m" | "h") {
            return format!("time: unknown unit {unit:?} in duration {text:?}");
        }
    }
    format!("time: invalid duration {text:?}")
}

fn maintenance_config(
    values: &Values,
    features: &Features,
) -> Result<MaintenanceConfig, ConfigError> {
    let held = values.text("hold-cluster-version");
    Ok(MaintenanceConfig {
        hold_cluster_version: match held {
            "" => None,
            held => Some(versions::parse_held_version(held)?),
        },
        compares_data: !values.is_set("corrupt-check-time")
            && ![Feature::InitialCorruptCheck, Feature::CompactHashCheck]
                .into_iter()
                .any(|gate| features.is_given(gate) || features.enabled(gate)),
        initial_corrupt_check: features.enabled(Feature::InitialCorruptCheck),
        corrupt_check_time: values.duration("corrupt-check-time"),
        compact_hash_check_time: features
            .enabled(Feature::CompactHashCheck)
            .then(|| values.duration("compact-hash-check-time")),
        downgrade_check_time: values.duration("downgrade-check-time"),
        bootstrap_defrag_threshold_bytes: values
            .unsigned("bootstrap-defrag-threshold-megabytes")
            .saturating_mul(1 << 20),
        auto_defrag: values.bool("auto-defrag"),
        auto_disarm: values.bool("auto-disarm"),
        auto_rejoin: values.bool("auto-rejoin") || join::is_on(values),
        auto_repair: values.bool("auto-repair"),
        scrub_interval: values.duration("scrub-interval"),
        lease_checkpoint_interval: features
            .enabled(Feature::LeaseCheckpoint)
            .then_some(LEASE_CHECKPOINT_INTERVAL),
        lease_checkpoint_persist: features.enabled(Feature::LeaseCheckpointPersist),
        fast_lease_keep_alive: features.enabled(Feature::FastLeaseKeepAlive),
        priority_requests: features.enabled(Feature::PriorityRequest),
        auto_compaction: auto_compaction(values)?,
        // A negative limit means the default. In etcd such a compaction never ends.
        compaction_batch_limit: match values.signed("compaction-batch-limit") {
            ..=0 => COMPACTION_BATCH_LIMIT,
            keys => usize::try_from(keys).unwrap_or(usize::MAX),
        },
        compaction_pause: values.duration("compaction-sleep-interval"),
    })
}

fn check_listen(url: &Url) -> Result<(), String> {
    if url.is_socket() {
        return Ok(());
    }
    match url.host() {
        Some(host) if host == "localhost" || host.parse::<std::net::IpAddr>().is_ok() => Ok(()),
        _ => Err(format!("expected IP in URL for binding ({url})")),
    }
}

/// Returns the value of `--memory-limit-bytes`; `None` if it is 0.
pub fn memory_limit(values: &Values) -> Option<u64> {
    match values.unsigned("memory-limit-bytes") {
        0 => None,
        bytes => Some(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn no_route() -> std::io::Result<IpAddr> {
        Err(std::io::Error::other("no route"))
    }

    fn config(arguments: &[&str]) -> Result<Config, String> {
        let arguments: Vec<String> = arguments.iter().map(|a| (*a).to_owned()).collect();
        let values = Values::parse(&arguments, []).map_err(|error| error.to_string())?;
        read(&values, None, no_route).map_err(|error| error.to_string())
    }

    fn refused(arguments: &[&str]) -> String {
        match config(arguments) {
            Ok(_) => format!("{arguments:?} was accepted"),
            Err(error) => error,
        }
    }

    #[test]
    fn no_flag_at_all_makes_a_working_single_member() {
        let config = config(&[]).expect("valid");
        assert_eq!(config.node.data_dir, PathBuf::from("default.etcd"));
        assert_eq!(config.node.initial_cluster, "default=http://localhost:2380");
        assert_eq!(config.node.election_ticks, 10);
        assert_eq!(config.node.quota_bytes, Some(2 << 30));
    }

    #[test]
    fn a_peer_url_that_etcd_cannot_parse_gets_a_warning() {
        let is_warned = |url: &str| {
            let flag = format!("--initial-advertise-peer-urls={url}");
            let warnings = config(&[&flag]).expect("valid").warnings;
            warnings.iter().any(|line| line.contains("etcd 3.7 cannot"))
        };
        assert!(is_warned("http://[10.0.0.1]:2380"));
        assert!(!is_warned("http://10.0.0.1:2380") && !is_warned("http://[fd00::1]:2380"));
    }

    #[test]
    fn the_quota_flag_selects_the_default_no_limit_or_a_size() {
        let quota = |bytes: &str| {
            let config = config(&[&format!("--quota-backend-bytes={bytes}")]).expect("valid");
            let warned = config.warnings.iter().any(|line| line.contains("20 GiB"));
            (config.node.quota_bytes, warned)
        };
        assert_eq!(quota("0"), (Some(2 << 30), false));
        assert_eq!(quota("-1"), (None, false));
        assert_eq!(quota("1000"), (Some(1_000), false));
        assert_eq!(quota("21474836480"), (Some(20 << 30), false));
        assert_eq!(quota("21474836481"), (Some((20 << 30) + 1), true));
    }

    #[test]
    fn compaction_retention_is_parsed_as_in_etcd() {
        let kept = |mode: &str, retention: &str| {
            let mode = format!("--auto-compaction-mode={mode}");
            let retention = format!("--auto-compaction-retention={retention}");
            config(&[&mode, &retention])
                .expect("valid")
                .node
                .maintenance
                .auto_compaction
        };
        let period = |seconds| Some(Retention::Period(Duration::from_secs(seconds)));
        assert_eq!(
            config(&[]).expect("valid").node.maintenance.auto_compaction,
            None
        );
        for nothing in ["0", "", "0s", "0h"] {
            assert_eq!(kept("periodic", nothing), None);
            assert_eq!(kept("revision", nothing), None);
        }
        assert_eq!(kept("periodic", "1"), period(3_600));
        assert_eq!(kept("periodic", "+24"), period(24 * 3_600));
        assert_eq!(kept("periodic", "1h30m"), period(5_400));
        assert_eq!(kept("periodic", "0.5h"), period(1_800));
        assert_eq!(kept("revision", "1000"), Some(Retention::Revisions(1_000)));
    }

    #[test]
    fn a_listener_on_all_addresses_advertises_the_default_route() {
        let advertised = |listen: [&str; 2], given: [&str; 2], host: Option<&str>| {
            let listen = listen.map(|urls| crate::urls::parse_urls(urls).expect("URLs"));
            let [mut peer, mut client] =
                given.map(|urls| crate::urls::parse_urls(urls).expect("URLs"));
            let found = advertise_default_host(
                [(&mut peer, &listen[0]), (&mut client, &listen[1])],
                &Values::default(),
                || match host {
                    Some(host) => Ok(host.parse().expect("an address")),
                    None => Err(std::io::Error::other("no route")),
                },
            );
            (joined(&peer), joined(&client), found.is_ok())
        };
        let defaults = ADVERTISED_FLAGS.map(|flag| Values::default().default_of(flag));
        let said = |peer: &str, client: &str, ok| (peer.to_owned(), client.to_owned(), ok);
        let everywhere = ["http://0.0.0.0:1", "http://0.0.0.0:2"];
        assert_eq!(
            advertised(everywhere, defaults, Some("10.0.0.7")),
            said("http://10.0.0.7:1", "http://10.0.0.7:2", true)
        );
        assert_eq!(
            advertised(everywhere, defaults, Some("fd00::7")),
            said("http://[fd00::7]:1", "http://[fd00::7]:2", true)
        );
        assert_eq!(
            advertised(everywhere, defaults, None),
            said(defaults[0], defaults[1], false)
        );
        // Explicitly set URLs are never replaced.
        let given = [
            "http://localhost:2381",
            "http://10.0.0.1:2,http://10.0.0.2:2",
        ];
        assert_eq!(
            advertised(everywhere, given, Some("10.0.0.7")),
            said(given[0], given[1], true)
        );
        let narrow = ["http://127.0.0.1:1", "http://localhost:2"];
        assert_eq!(
            advertised(narrow, defaults, None),
            said(defaults[0], defaults[1], true)
        );
    }

    #[test]
    fn startup_errors_are_distinguished_from_flag_errors() {
        for (argument, starts) in [
            ("--auth-token=jwt", true),
            ("--auth-token=simple,foo", true),
            ("--auto-compaction-retention=x", true),
            ("--initial-cluster=a=b", true),
            ("--auto-compaction-mode=x", false),
            ("--election-timeout=1", false),
        ] {
            let values = Values::parse(&[argument.to_owned()], []).expect("flags");
            let error = read(&values, None, no_route).err().expect(argument);
            assert_eq!(matches!(error, ConfigError::Start(_)), starts, "{argument}");
        }
    }

    #[test]
    fn the_default_initial_cluster_follows_name_and_peer_urls() {
        let config = config(&[
            "--name",
            "a",
            "--initial-advertise-peer-urls",
            "http://10.0.0.1:2380",
        ])
        .expect("valid");
        assert_eq!(config.node.initial_cluster, "a=http://10.0.0.1:2380");
    }

    #[test]
    fn invalid_flag_combinations_get_etcds_errors() {
        assert_eq!(
            refused(&["--listen-client-urls", "http://127.0.0.1:2379"]),
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        );
        assert_eq!(
            refused(&["--listen-peer-urls", "http://example.com:2380"]),
            "expected IP in URL for binding (http://example.com:2380)"
        );
        assert_eq!(
            refused(&["--advertise-client-urls", "http://:2379"]),
            "--advertise-client-urls \"http://:2379\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:2379))"
        );
        assert_eq!(
            refused(&["--initial-advertise-peer-urls", "http://:2380"]),
            "--initial-advertise-peer-urls \"http://:2380\" must be \"host:port\" (unexpected empty host (http://:2380))"
        );
        assert_eq!(
            refused(&["--tls-min-version", "TLS1.1"]),
            "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
        );
        assert_eq!(
            refused(&["--tls-min-version", "TLS1.3", "--tls-max-version", "TLS1.2"]),
            "min version (TLS1.3) is greater than max version (TLS1.2)"
        );
        assert_eq!(
            refused(&["--tls-min-version", "TLS1.3", "--cipher-suites", "x"]),
            "cipher suites cannot be configured when only TLS1.3 is enabled"
        );
        assert_eq!(
            refused(&["--election-timeout", "50"]),
            "--election-timeout[50ms] should be at least as 5 times as --heartbeat-interval[100ms]"
        );
        assert_eq!(
            refused(&["--election-timeout", "60000"]),
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms"
        );
    }

    #[test]
    fn invalid_auto_compaction_gets_etcds_errors() {
        for (arguments, words) in [
            (
                &["--auto-compaction-mode="][..],
                "undefined auto-compaction-mode",
            ),
            (
                &["--auto-compaction-mode", "x"],
                "unknown auto-compaction-mode \"x\"",
            ),
            (
                &["--auto-compaction-retention", "x"],
                "error parsing CompactionRetention: time: invalid duration \"x\"",
            ),
            (
                &["--auto-compaction-retention", "-1"],
                "error parsing CompactionRetention: time: missing unit in duration \"-1\"",
            ),
            (
                &["--auto-compaction-retention", "5 m"],
                "error parsing CompactionRetention: time: unknown unit \" m\" in duration \"5 m\"",
            ),
            (
                &["--auto-compaction-retention", "-5m"],
                "error parsing CompactionRetention: \"-5m\" is negative: give a positive time, or 0 to keep everything",
            ),
            (
                &["--auto-compaction-retention", "9223372036854775807"],
                "error parsing CompactionRetention: 9223372036854775807 hours are more than can be counted",
            ),
        ] {
            assert_eq!(refused(arguments), words);
        }
    }

    #[test]
    fn invalid_discovery_tracing_and_features_get_etcds_errors() {
        assert_eq!(
            refused(&["--discovery-fallback", "proxy"]),
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""
        );
        let conflict = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"";
        assert_eq!(
            refused(&[
                "--initial-cluster=default=http://localhost:2380",
                "--discovery-endpoints=a:1",
                "--discovery-token=t"
            ]),
            conflict
        );
        for one in ["--discovery-endpoints=a:1", "--discovery-token=t"] {
            assert_eq!(
                refused(&[one]),
                "both --discovery-token and --discovery-endpoints must be set"
            );
        }
        assert_eq!(
            refused(&["--discovery-endpoints=a:1, ", "--discovery-token=t"]),
            "--discovery-endpoints must not contain empty endpoints"
        );
        let traced = |rate| {
            refused(&[
                "--enable-distributed-tracing",
                &format!("--distributed-tracing-sampling-rate={rate}"),
            ])
        };
        assert_eq!(
            traced("-1"),
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)"
        );
        assert_eq!(
            traced("1000001"),
            "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)"
        );
        // The rate is only checked if tracing is enabled.
        assert!(config(&["--distributed-tracing-sampling-rate=-1"]).is_ok());
        assert_eq!(
            refused(&["--initial-cluster", "a=b"]),
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: b"
        );
        assert_eq!(
            refused(&["--feature-gates", "LeaseCheckpointPersist=true"]),
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
        );
        assert_eq!(
            refused(&["--compact-hash-check-time", "0"]),
            "--compact-hash-check-time must be >0 (set to 0s)"
        );
        assert_eq!(
            refused(&["--hold-cluster-version", "3.4"]),
            "--hold-cluster-version must be a version from 3.5 to 3.7, as X.Y (set to \"3.4\")"
        );
        assert_eq!(
            refused(&["--heartbeat-interval", "0"]),
            "--heartbeat-interval must be >0 (set to 0ms)"
        );
    }
}
