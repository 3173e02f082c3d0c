//! Bootstraps a cluster through a discovery service: another cluster, with the v3 API, in which the members of a new
//! cluster find each other under a common token.
//!
//! The operator first writes the cluster's size under the token. Each member registers itself and waits until that
//! many members have registered. The first ones, in the order of registration, form the initial cluster. All this
//! happens before anything is on disk, and nothing keeps running afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_client::{Client, Config as ClientConfig, prefix_end};
use ferrite_membership::{id, parse_initial_cluster};
use ferrite_proto::etcdserverpb as pb;
use ferrite_proto::mvccpb;
use ferrite_tls::ClientTls;
use tonic::{Request, Status};

use ferrite_settings::discovery::Settings;

/// Maximum delay between two attempts, as a power of two in seconds.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;
/// Default time limit for the response to a ping; the same as in Go's gRPC library.
const KEEPALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);
/// Maximum number of registrations that are read: far more than a cluster can have members.
const MEMBERS_MAX: usize = 10_000;

/// Why the members did not find each other.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The size of the new cluster was not set.
    #[error("discovery: size key not found")]
    SizeNotFound,
    /// The size of the new cluster is not a valid number.
    #[error("discovery: size key is bad")]
    BadSize,
    /// Enough other members have registered.
    #[error("discovery: cluster is full")]
    Full,
    /// The registration of a member is not a list of URLs.
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    /// The client for the discovery service could not be created.
    #[error("{0}")]
    Client(String),
}

/// Why an attempt failed.
enum Failure {
    /// The error is permanent.
    Final(DiscoveryError),
    /// Another attempt may succeed.
    Transient(Status),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Failure::Transient(status)
    }
}

/// Creates a client for the discovery service, and authenticates if a user is configured.
///
/// # Errors
/// All errors are permanent, as in etcd: invalid settings, rejected credentials, or no response within the dial
/// timeout.
async fn connect(settings: &Settings) -> Result<Client, DiscoveryError> {
    if let (Some(send), Some(recv)) = (settings.max_send_bytes, settings.max_recv_bytes)
        && send > recv
    {
        return Err(DiscoveryError::Client(format!(
            "gRPC message recv limit ({recv} bytes) must be greater than send limit ({send} bytes)"
        )));
    }
    let unusable = |error: String| DiscoveryError::Client(error);
    let mut config = ClientConfig::new(settings.endpoints.clone());
    // Zero means no time limit for dialing. Each request is still limited.
    config.dial_timeout = match settings.dial_timeout {
        Duration::ZERO => Duration::MAX,
        limit => limit,
    };
    // Each request has its own time limit; authentication uses the dial timeout.
    config.call_timeout = None;
    config.keepalive_time = settings.keepalive_time;
    config.keepalive_timeout = match settings.keepalive_timeout {
        Duration::ZERO => KEEPALIVE_TIMEOUT_DEFAULT,
        limit => limit,
    };
    config.max_send_bytes = settings.max_send_bytes.unwrap_or(config.max_send_bytes);
    config.max_recv_bytes = settings.max_recv_bytes.unwrap_or(config.max_recv_bytes);
    if let Some(tls) = &settings.tls {
        let tls = ClientTls::new(tls, &["h2"]).map_err(|error| unusable(error.to_string()))?;
        config.tls = Some(Arc::new(tls));
    }
    let limit = config.dial_timeout;
    config.token = Some(settings.auth_token.clone()).filter(|token| !token.is_empty());
    let client = Client::new(config).map_err(|error| unusable(error.to_string()))?;
    let logs_in = settings.auth_token.is_empty() && !settings.password.is_empty();
    if logs_in && !settings.user.is_empty() {
        let login = client.login(&settings.user, settings.password.expose());
        match tokio::time::timeout(limit, login).await {
            Ok(Ok(())) => {}
            Ok(Err(status)) => return Err(unusable(status.message().to_owned())),
            Err(_) => return Err(unusable("context deadline exceeded".to_owned())),
        }
    }
    Ok(client)
}

fn with_timeout<T>(settings: &Settings, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(settings.request_timeout);
    request
}

/// Registers this member (`name=URL,name=URL`), waits for the others, and returns the initial cluster.
///
/// # Errors
/// Returns a [`DiscoveryError`]. Retries forever while the discovery service does not respond.
pub async fn join(settings: &Settings, registered: &str) -> Result<String, DiscoveryError> {
    let urls: Vec<String> = registered
        .split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(|(_, url)| url.to_owned())
        .collect();
    // The ID that the member would have in a cluster with this token.
    let own = format!("{:x}", id::member_id(&urls, &settings.token, None));
    let client = connect(settings).await?;
    let mut attempts = 0_u32;
    loop {
        match attempt(settings, &client, &own, registered).await {
            Ok(cluster) => {
                tracing::info!(cluster, "discovery joined cluster successfully");
                return Ok(cluster);
            }
            Err(Failure::Final(error)) => {
                tracing::error!(error = %error, "discovery failed to join cluster");
                return Err(error);
            }
            Err(Failure::Transient(status)) => {
                attempts = attempts.saturating_add(1);
                let backoff = Duration::from_secs(1 << attempts.min(BACKOFF_DOUBLINGS_MAX));
                // Log the cause of a timeout, not the timeout itself.
                let error = ferrite_client::last_failure(&status)
                    .unwrap_or_else(|| status.message().to_owned());
                tracing::warn!(error, backoff = ?backoff, "retry connecting to discovery service");
                tokio::time::sleep(backoff).await;
            }
        }
    }
}

/// Tries to register and to find the other members. Registering again is harmless: the key keeps its create revision.
async fn attempt(
    settings: &Settings,
    client: &Client,
    own: &str,
    registered: &str,
) -> Result<String, Failure> {
    let mut meeting = Registry {
        settings,
        client,
        prefix: format!("/_etcd/registry/{}/members", settings.token),
        members: BTreeMap::new(),
    };
    let own_key = format!("{}/{own}", meeting.prefix);
    let size = size(settings, client).await?;
    meeting.fetch_members(&own_key, size).await?;
    let put = pb::PutRequest {
        key: own_key.clone().into(),
        value: registered.to_owned().into(),
        ..pb::PutRequest::default()
    };
    client.kv().put(with_timeout(settings, put)).await?;
    tracing::info!(
        "memberKey" = own_key,
        "memberInfo" = registered,
        "register member itself successfully"
    );
    let revision = meeting.fetch_members(&own_key, size).await?;
    if meeting.members.len() < size {
        meeting.wait_for_peers(size, revision).await?;
    }
    meeting.cluster(size).map_err(Failure::Final)
}

async fn size(settings: &Settings, client: &Client) -> Result<usize, Failure> {
    let token = &settings.token;
    let range = pb::RangeRequest {
        key: format!("/_etcd/registry/{token}/_config/size").into(),
        ..pb::RangeRequest::default()
    };
    let found = client.kv().range(with_timeout(settings, range)).await?;
    let found = found.into_inner();
    let pair = found.kvs.first();
    let pair = pair.ok_or(Failure::Final(DiscoveryError::SizeNotFound))?;
    std::str::from_utf8(&pair.value)
        .ok()
        .and_then(|text| text.parse::<usize>().ok())
        .filter(|size| *size > 0)
        .ok_or(Failure::Final(DiscoveryError::BadSize))
}

/// The members that have registered so far.
struct Registry<'a> {
    settings: &'a Settings,
    client: &'a Client,
    prefix: String,
    /// Key and `name=URL,…` of each member, by create revision.
    members: BTreeMap<i64, (String, String)>,
}

impl Registry<'_> {
    /// Reads the registered members. Fails if enough others have registered.
    async fn fetch_members(&mut self, own_key: &str, size: usize) -> Result<i64, Failure> {
        let range = pb::RangeRequest {
            key: self.prefix.clone().into(),
            range_end: prefix_end(self.prefix.as_bytes()),
            limit: i64::try_from(MEMBERS_MAX).unwrap_or(i64::MAX),
            ..pb::RangeRequest::default()
        };
        let range = with_timeout(self.settings, range);
        let found = self.client.kv().range(range).await?.into_inner();
        self.members.clear();
        for pair in found.kvs {
            self.add(&pair);
        }
        let mut first = self.members.values().take(size);
        if self.members.len() >= size && !first.any(|(key, _)| key == own_key) {
            return Err(Failure::Final(DiscoveryError::Full));
        }
        Ok(found.header.map_or(0, |header| header.revision))
    }

    fn add(&mut self, pair: &mvccpb::KeyValue) {
        let key = String::from_utf8_lossy(&pair.key).trim().to_owned();
        let value = String::from_utf8_lossy(&pair.value).trim().to_owned();
        let known = self.members.values().any(|(known, _)| *known == key);
        let refused = if !value.contains('=') {
            Some("invalid peer info returned from discovery service")
        } else if known || self.members.len() >= MEMBERS_MAX {
            Some("found duplicate peer from discovery service")
        } else {
            None
        };
        if let Some(refused) = refused {
            tracing::warn!("memberKey" = key, "memberInfo" = value, "{refused}");
            return;
        }
        tracing::info!(
            "memberKey" = key,
            "memberInfo" = value,
            "found peer from discovery service"
        );
        self.members.insert(pair.create_revision, (key, value));
    }

    /// Watches the registrations until there are enough members.
    async fn wait_for_peers(&mut self, size: usize, revision: i64) -> Result<(), Failure> {
        tracing::info!(
            "clusterSize" = size,
            "found-peers" = self.members.len(),
            "waiting for peers from discovery service"
        );
        let create = pb::WatchCreateRequest {
            key: self.prefix.clone().into(),
            range_end: prefix_end(self.prefix.as_bytes()),
            start_revision: revision + 1,
            ..pb::WatchCreateRequest::default()
        };
        let (_open, requests) = ferrite_client::single_watch(&create);
        let mut events = self.client.watch().watch(requests).await?.into_inner();
        while self.members.len() < size {
            let response = events.message().await?;
            let Some(response) = response.filter(|response| !response.canceled) else {
                return Err(Status::unavailable("the watch of members has ended").into());
            };
            for event in response.events {
                match event.kv {
                    Some(pair) if event.r#type == mvccpb::event::EventType::Put as i32 => {
                        self.add(&pair);
                    }
                    _ => {}
                }
            }
        }
        tracing::info!(
            "clusterSize" = size,
            "found-peers" = self.members.len(),
            "found all needed peers from discovery service"
        );
        Ok(())
    }

    fn cluster(&self, size: usize) -> Result<String, DiscoveryError> {
        let first: Vec<&str> = self
            .members
            .values()
            .take(size)
            .map(|(_, value)| value.as_str())
            .collect();
        let cluster = first.join(",");
        match parse_initial_cluster(&cluster) {
            Ok(_) => Ok(cluster),
            Err(_) => Err(DiscoveryError::InvalidUrl),
        }
    }
}

#[cfg(test)]
mod tests {
    use ferrite_settings::values::Values;
    use std::time::Instant;

    use ferrite_client::Config;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// An empty SETTINGS frame, the first frame of an HTTP/2 server.
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const PREFACE_BYTES: usize = 24;
    const HEADERS: u8 = 1;
    const PING: u8 = 6;

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        (listener, address.to_string())
    }

    fn settings(address: &str, flags: &[&str]) -> Settings {
        let mut arguments = vec![
            format!("--discovery-endpoints={address}"),
            "--discovery-token=t".to_owned(),
        ];
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let values = Values::parse(&arguments, []).expect("good flags");
        let settings = Settings::read(&values).expect("good settings");
        settings.expect("a way to meet")
    }

    /// Starts to join in the background, until the test ends.
    fn joining(settings: Settings) -> tokio::task::JoinHandle<Result<String, DiscoveryError>> {
        tokio::spawn(async move { join(&settings, "m=http://127.0.0.1:1").await })
    }

    /// Accepts a connection, and completes the handshake of HTTP/2.
    async fn accept(listener: &TcpListener) -> TcpStream {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        stream.write_all(&SETTINGS).await.expect("written");
        let mut preface = [0; PREFACE_BYTES];
        stream.read_exact(&mut preface).await.expect("a preface");
        stream
    }

    /// Reads up to the next frame of this kind. The connection must stay open until then.
    async fn until_frame(stream: &mut TcpStream, wanted: u8) {
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.expect("a frame");
            let [a, b, c, kind, ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            stream.read_exact(&mut payload).await.expect("its payload");
            if kind == wanted {
                return;
            }
        }
    }

    async fn until_closed(stream: &mut TcpStream) {
        let _reset = stream.read_to_end(&mut Vec::new()).await;
    }

    async fn client_config(settings: &Settings) -> Config {
        let client = connect(settings).await.expect("a client");
        client.channel().config().clone()
    }

    #[tokio::test]
    async fn an_unanswered_discovery_request_times_out_and_is_retried() {
        let (listener, address) = listener().await;
        let settings = settings(&address, &["--discovery-request-timeout=300ms"]);
        let headers = with_timeout(&settings, ())
            .metadata()
            .clone()
            .into_headers();
        assert_eq!(headers["grpc-timeout"], "300000u");
        let (begun, join) = (Instant::now(), joining(settings));
        let mut stream = accept(&listener).await;
        // Each attempt reads the size again on the same connection. The second follows the timeout and a pause of two seconds.
        until_frame(&mut stream, HEADERS).await;
        until_frame(&mut stream, HEADERS).await;
        assert!(begun.elapsed() >= Duration::from_millis(2300));
        join.abort();
    }

    #[tokio::test]
    async fn a_silent_discovery_service_is_pinged_and_disconnected() {
        let (listener, address) = listener().await;
        let flags = [
            "--discovery-request-timeout=1h",
            "--discovery-keepalive-time=1s",
            "--discovery-keepalive-timeout=1s",
        ];
        let settings = settings(&address, &flags);
        let config = client_config(&settings).await;
        assert_eq!(config.keepalive_timeout, Duration::from_secs(1));
        let (begun, join) = (Instant::now(), joining(settings));
        let mut stream = accept(&listener).await;
        until_frame(&mut stream, PING).await;
        // The minimum is ten seconds, as in etcd's client.
        assert!(begun.elapsed() >= Duration::from_secs(10));
        until_closed(&mut stream).await;
        assert!(begun.elapsed() >= Duration::from_secs(11));
        // The client connects again.
        listener.accept().await.expect("another connection");
        join.abort();
    }

    #[tokio::test]
    async fn the_discovery_dial_timeout_is_applied() {
        let (listener, address) = listener().await;
        let limit = "--discovery-dial-timeout=300ms";
        // No other limit ends the connection.
        let flags = [
            limit,
            "--discovery-request-timeout=1h",
            "--discovery-keepalive-time=1h",
        ];
        let settings = settings(&address, &flags);
        let config = client_config(&settings).await;
        assert_eq!(config.dial_timeout, Duration::from_millis(300));
        let join = joining(settings);
        let (mut stream, _) = listener.accept().await.expect("a connection");
        until_closed(&mut stream).await;
        listener.accept().await.expect("another connection");
        join.abort();

        // If authentication exceeds the dial timeout, the member does not join, whatever the request timeout.
        let flags = [
            limit,
            "--discovery-request-timeout=1h",
            "--discovery-user=u",
            "--discovery-password=p",
        ];
        let begun = Instant::now();
        let refused = join_at(&address, &flags).await;
        let took = begun.elapsed();
        assert_eq!(refused, "context deadline exceeded");
        assert!(took >= Duration::from_millis(300), "{took:?}");
    }

    async fn join_at(address: &str, flags: &[&str]) -> String {
        let joined = join(&settings(address, flags), "m=http://127.0.0.1:1").await;
        joined.expect_err("refused").to_string()
    }

    #[tokio::test]
    async fn discovery_settings_from_a_file_reach_the_client() {
        let file = |client: &str| {
            let dir = tempfile::tempdir().expect("a folder");
            let path = dir.path().join("etcd.yml");
            let text = format!(
                "discovery-config: {{token: t, client: {{endpoints: ['a:1'], keepalive-time: 0, {client}}}}}"
            );
            std::fs::write(&path, text).expect("a file");
            let values = Values::parse(&[format!("--config-file={}", path.display())], []);
            let settings = Settings::read(&values.expect("a good file"));
            settings.expect("good settings").expect("a way to meet")
        };
        let client = async |client: &str| connect(&file(client)).await;
        let config = async |text: &str| client_config(&file(text)).await;
        let given = config(
            "max-request-bytes: 5, max-recv-bytes: 6, secure: {server-name: s}, \
             auth: {username: u, password: p, token: k}",
        )
        .await;
        assert_eq!((given.max_send_bytes, given.max_recv_bytes), (5, 6));
        // With a configured token, the client does not request one.
        assert_eq!(given.token, Some("k".into()));
        assert!(given.tls.is_some());
        let tls = file("secure: {server-name: s}").tls;
        assert_eq!(tls.map(|tls| tls.server_name).as_deref(), Some("s"));
        let default = config("max-request-bytes: 0, max-recv-bytes: -1").await;
        assert_eq!(default.max_send_bytes, 2 << 20);
        assert_eq!(default.max_recv_bytes, i32::MAX as usize);
        assert!(default.token.is_none() && default.tls.is_none());
        let refused = client("max-request-bytes: 6, max-recv-bytes: 5").await;
        assert_eq!(
            refused.expect_err("refused").to_string(),
            "gRPC message recv limit (5 bytes) must be greater than send limit (6 bytes)"
        );
    }
}
