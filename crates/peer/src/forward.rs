//! Requests that a follower sends to the leader for its clients, on connections that stay open.
//!
//! They must work whenever raft does. While a stream from the member is open, a new connection therefore goes to the address
//! of that stream, without a name lookup.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{Method, Request};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::body::full_body;
use crate::client::{Conn, FetchError, HttpReply, Timeouts};
use crate::config::Config;
use crate::peer::Peer;
use crate::url::PeerUrl;

/// A pool may have the limit of incoming connections divided by this. A leader with the same limit then has room for both
/// pools of six followers, beside raft's connections.
const POOL_DIVISOR: usize = 32;
/// Most connections of a pool that are being opened. A burst of requests is served by the first ones meanwhile.
const DIALS_MAX: usize = 4;

/// Selects the pool of connections, so that renewals never wait behind other requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Renewals of leases.
    Renewal,
    /// All other requests.
    Other,
}

/// A POST request to another member.
#[derive(Clone, Debug)]
pub struct Forward {
    /// Selects the pool.
    pub purpose: Purpose,
    /// The HTTP path.
    pub path: String,
    /// The body.
    pub body: Bytes,
    /// Time limit, from the moment at which the request has its turn in the pool.
    pub timeout: Duration,
    /// Largest body of the response, in bytes.
    pub reply_bytes_max: usize,
}

/// The connections for forwarded requests to one member.
pub(crate) struct Forwarding {
    renewals: Pool,
    others: Pool,
    /// The URL and the address of each stream from the member that is open.
    routes: Mutex<Vec<Arc<PeerUrl>>>,
}

struct Pool {
    /// One permit for each connection. Requests get them in the order of their arrival.
    turns: Arc<Semaphore>,
    dials: Semaphore,
    /// The most recently used connection is last and is used first, so that surplus ones expire.
    idle: Mutex<Vec<Kept>>,
    returned: Notify,
}

struct Kept {
    conn: Conn,
    url: Arc<PeerUrl>,
    used: Instant,
}

/// Directs new connections to the address of a stream until it is dropped.
pub(crate) struct RouteGuard<'a>(&'a Forwarding, Arc<PeerUrl>);

impl Drop for RouteGuard<'_> {
    fn drop(&mut self) {
        let RouteGuard(forwarding, route) = self;
        (forwarding.routes.lock()).retain(|other| !Arc::ptr_eq(other, route));
        // What has broken the stream may have broken idle connections without a notice.
        forwarding.close_idle(Duration::ZERO);
    }
}

impl Forwarding {
    pub(crate) fn new(config: &Config) -> Self {
        let size = (config.connections_max / POOL_DIVISOR).clamp(DIALS_MAX, Semaphore::MAX_PERMITS);
        let pool = || Pool {
            turns: Arc::new(Semaphore::new(size)),
            dials: Semaphore::new(DIALS_MAX),
            idle: Mutex::default(),
            returned: Notify::new(),
        };
        Forwarding {
            renewals: pool(),
            others: pool(),
            routes: Mutex::default(),
        }
    }

    /// Records that `stream` has reached the member at `url`.
    pub(crate) fn route_like(&self, url: &PeerUrl, stream: &Conn) -> RouteGuard<'_> {
        let mut route = url.clone();
        route.address = stream.address;
        let route = Arc::new(route);
        self.routes.lock().push(Arc::clone(&route));
        RouteGuard(self, route)
    }

    fn pool(&self, purpose: Purpose) -> &Pool {
        match purpose {
            Purpose::Renewal => &self.renewals,
            Purpose::Other => &self.others,
        }
    }

    fn close_idle(&self, age: Duration) {
        for pool in [&self.renewals, &self.others] {
            pool.idle.lock().retain(|kept| kept.used.elapsed() < age);
        }
    }
}

/// A connection is not used after this idle time. The member closes it at its read timeout, which must not hit a request.
fn idle_max(config: &Config) -> Duration {
    config.read_timeout * 4 / 5
}

/// Frees the connections that no request uses.
pub(crate) async fn close_idle_connections(peer: Arc<Peer>) {
    let config = &peer.core.config;
    loop {
        tokio::time::sleep(config.read_timeout).await;
        peer.forwarding.close_idle(idle_max(config));
    }
}

/// Sends a request once. If the caller leaves while it waits for its turn, the request is not sent.
pub(crate) async fn send(peer: Arc<Peer>, request: Forward) -> Result<HttpReply, FetchError> {
    let stopped = || FetchError::Dial(io::Error::other("the transport to the member has stopped"));
    let turns = Arc::clone(&peer.forwarding.pool(request.purpose).turns);
    let turn = turns.acquire_owned().await.map_err(|_| stopped())?;
    let (sender, reply) = oneshot::channel();
    // The exchange has its own task, so that a caller that leaves does not break the connection.
    let own = Arc::clone(&peer);
    peer.spawn(async move {
        let limit = request.timeout;
        let url = request.path.clone();
        let ended = tokio::time::timeout(limit, exchange(&own, request)).await;
        drop(turn);
        let _caller_left = sender.send(ended.unwrap_or(Err(FetchError::Timeout { url, limit })));
    });
    reply.await.map_err(|_| stopped())?
}

async fn exchange(peer: &Peer, request: Forward) -> Result<HttpReply, FetchError> {
    let pool = peer.forwarding.pool(request.purpose);
    let (mut conn, url) = connection(peer, pool).await?;
    let post = Request::builder()
        .method(Method::POST)
        .uri(request.path)
        .header(HOST, url.authority())
        .header(CONTENT_TYPE, "application/protobuf")
        .body(full_body(request.body))?;
    let reply = conn.fetch(post, request.reply_bytes_max).await?;
    let used = Instant::now();
    pool.idle.lock().push(Kept { conn, url, used });
    pool.returned.notify_one();
    Ok(reply)
}

/// Takes an idle connection, or opens one.
async fn connection(peer: &Peer, pool: &Pool) -> Result<(Conn, Arc<PeerUrl>), FetchError> {
    let config = &peer.core.config;
    let _dial = loop {
        let idle = pool.idle.lock().pop();
        let Some(Kept { conn, url, used }) = idle else {
            tokio::select! {
                biased;
                () = pool.returned.notified() => continue,
                dial = pool.dials.acquire() => break dial,
            }
        };
        if used.elapsed() < idle_max(config)
            && let Some(conn) = conn.ready().await
        {
            return Ok((conn, url));
        }
    };
    let route = peer.forwarding.routes.lock().last().cloned();
    let Some(url) = route.or_else(|| peer.picker.pick()) else {
        return Err(FetchError::Url(
            "the member has no peer URL that can be used".to_owned(),
        ));
    };
    let limits = Timeouts {
        dial: config.dial_timeout,
        read: None,
        write: Some(config.write_timeout),
    };
    Ok((Conn::open(&*peer.core.connector, &url, limits).await?, url))
}
