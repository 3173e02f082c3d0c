//! One server of a pair, and its clients. [`crate::call`] sends their requests.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_client::pb::watch_request::RequestUnion;
use ferrite_client::{Client, Config, pb};
use ferrite_proto::v3electionpb::LeaderKey;
use ferrite_testkit::{Cluster, ServerKind};

use crate::proxy::{Proxy, Route};
use crate::step::{CLIENTS, ROOT, ROOT_PASSWORD};
use crate::streams::WatchStream;

/// Time limit of a call. It is longer than any wait inside a server, on a busy machine.
pub(crate) const CALL: Duration = Duration::from_secs(30);

/// More than either server accepts, so that the server refuses a request that is too large.
const SEND_BYTES_MAX: usize = 8 << 20;

/// The limit of both servers for requests. It is low, so that tests of the limit need little data.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 10;

const TICK_MS: u64 = 20;

/// A server with one member, and its clients.
#[derive(Debug)]
pub(crate) struct Server {
    pub kind: ServerKind,
    /// Ends before the cluster, whose directory has its log.
    _proxy: Option<Proxy>,
    cluster: Cluster,
    pub clients: Vec<Client>,
    /// The last token that each client received.
    pub tokens: Vec<Option<String>>,
    /// The last leader key that each client received.
    pub leader_keys: Vec<Option<LeaderKey>>,
    pub streams: BTreeMap<usize, WatchStream>,
}

impl Server {
    /// Starts a server with an empty data directory.
    ///
    /// # Panics
    /// If it does not start.
    pub async fn start(kind: ServerKind, route: Route) -> Self {
        let limit = format!("--max-request-bytes={REQUEST_BYTES_MAX}");
        let cluster = Cluster::builder()
            .kinds(&[kind])
            .extra_args(&["--bcrypt-cost=4", &limit])
            .extra_args_of(ServerKind::Ferrite, &["--unsafe-no-fsync"])
            .extra_args_of(ServerKind::Etcd, &["--unsafe-no-fsync"])
            .extra_args_of(ServerKind::Etcd35, &["--unsafe-no-fsync"])
            // The default election timeout is longer than a single member needs.
            .heartbeat_ms(TICK_MS)
            .election_ms(TICK_MS * 10)
            .start()
            .await;
        let proxy = match route {
            Route::Direct => None,
            Route::Proxy => Some(Proxy::start(cluster.member(0)).await),
        };
        let endpoint =
            (proxy.as_ref()).map_or(cluster.member(0).endpoint(), |proxy| &proxy.address);
        let clients = (0..CLIENTS)
            .map(|_| {
                let mut config = Config::new([endpoint]);
                config.call_timeout = Some(CALL);
                config.max_send_bytes = SEND_BYTES_MAX;
                // With a configured token, the client does not fetch a new one after an error. So each error is
                // seen, and only once.
                config.token = Some("none yet".into());
                let client = Client::new(config).expect("loopback endpoints are good");
                client.channel().set_token(None);
                client
            })
            .collect();
        let side = Self {
            kind,
            _proxy: proxy,
            cluster,
            clients,
            tokens: vec![None; CLIENTS],
            leader_keys: vec![None; CLIENTS],
            streams: BTreeMap::new(),
        };
        side.wait_capable().await;
        side
    }

    /// Waits until the member knows the cluster version. Before that, it serves but refuses watches.
    async fn wait_capable(&self) {
        ferrite_testkit::eventually(
            "the cluster version is known",
            ferrite_testkit::WAIT_TIMEOUT,
            async || {
                let request = pb::MemberListRequest { linearizable: true };
                let members = self.clients[0].cluster().member_list(request).await.ok()?;
                let published = !members.get_ref().members.first()?.name.is_empty();
                self.clients[0]
                    .lease()
                    .lease_leases(pb::LeaseLeasesRequest {})
                    .await
                    .ok()?;
                let stream = WatchStream::open(&self.clients[0]);
                stream.send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    key: "capable".into(),
                    ..Default::default()
                }));
                let open = tokio::time::timeout(Duration::from_secs(5), async {
                    while stream.created(0).is_none() && !stream.ended() {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    stream.created(0).is_some()
                });
                (published && open.await.unwrap_or(false)).then_some(())
            },
        )
        .await;
    }

    /// Returns the end of the server's log, for a report.
    pub fn log_tail(&self) -> String {
        self.cluster.member(0).log_tail(1_000)
    }

    /// Returns the stream with this number, and opens it if necessary.
    pub fn stream(&mut self, stream: usize) -> &WatchStream {
        let client = &self.clients[stream % CLIENTS];
        self.streams
            .entry(stream)
            .or_insert_with(|| WatchStream::open(client))
    }

    /// Disables authentication and removes all users and roles.
    pub async fn forget_users(&mut self) {
        let root = self.clients[ROOT].clone();
        root.channel().set_token(None);
        let _ = root.authenticate("root", ROOT_PASSWORD).await;
        let mut auth = root.auth();
        let _ = auth.auth_disable(pb::AuthDisableRequest {}).await;
        for client in &self.clients {
            client.channel().set_token(None);
        }
        let users = auth.user_list(pb::AuthUserListRequest {}).await;
        for name in users
            .map(|users| users.into_inner().users)
            .unwrap_or_default()
        {
            let _ = auth.user_delete(pb::AuthUserDeleteRequest { name }).await;
        }
        let roles = auth.role_list(pb::AuthRoleListRequest {}).await;
        for role in roles
            .map(|roles| roles.into_inner().roles)
            .unwrap_or_default()
        {
            let _ = auth.role_delete(pb::AuthRoleDeleteRequest { role }).await;
        }
        self.tokens.fill(None);
    }
}
