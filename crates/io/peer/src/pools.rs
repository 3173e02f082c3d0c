//! The connections to a member that stay open for forwarded requests.
//!
//! These requests must work whenever raft does. While a stream from the member is open, a new connection therefore goes to the
//! address of that stream, without a name lookup, unless the last failure was there.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::client::Conn;
use crate::config::Config;
use crate::url::PeerUrl;

/// A pool may have the limit of incoming connections divided by this. A leader with the same limit then has room for the
/// pools of six followers, beside raft's connections.
const POOL_DIVISOR: usize = 32;
/// The same for renewals. A leader that takes batches gets only a few connections. Any other answers one renewal per connection and
/// round trip, so that a small pool would lose leases.
const RENEWAL_POOL_DIVISOR: usize = 4;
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

/// The connections for forwarded requests to one member.
pub(crate) struct Pools {
    renewals: Pool,
    others: Pool,
    /// A connection is not used after this idle time. The member closes it at its read timeout, which must not hit a request.
    idle_max: Duration,
    /// The URL and the address of each stream from the member that is open.
    routes: Mutex<Vec<Arc<PeerUrl>>>,
    /// The route or the listed URL at which a request has failed last.
    failed: Mutex<Option<Arc<PeerUrl>>>,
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

/// What a request gets from a pool.
pub(crate) enum Taken<'a> {
    Idle(Box<Conn>, Arc<PeerUrl>),
    /// The right to open a connection. Keep it until the connection is open.
    MayOpen(Option<SemaphorePermit<'a>>),
}

/// Directs new connections to the address of a stream until it is dropped.
pub(crate) struct RouteGuard<'a>(&'a Pools, Arc<PeerUrl>);

impl Drop for RouteGuard<'_> {
    fn drop(&mut self) {
        let RouteGuard(pools, route) = self;
        (pools.routes.lock()).retain(|other| !Arc::ptr_eq(other, route));
        // What has broken the stream may have broken idle connections without a notice.
        pools.close_idle(Duration::ZERO);
    }
}

impl Pools {
    pub(crate) fn new(config: &Config) -> Self {
        let size = |divisor: usize| {
            (config.connections_max / divisor).clamp(DIALS_MAX, Semaphore::MAX_PERMITS)
        };
        let pool = |divisor| Pool {
            turns: Arc::new(Semaphore::new(size(divisor))),
            dials: Semaphore::new(DIALS_MAX),
            idle: Mutex::default(),
            returned: Notify::new(),
        };
        Pools {
            renewals: pool(RENEWAL_POOL_DIVISOR),
            others: pool(POOL_DIVISOR),
            idle_max: config.read_timeout * 4 / 5,
            routes: Mutex::default(),
            failed: Mutex::default(),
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

    /// The URL and the address of an open stream, unless the last failure was there. A stream can outlive the listener that took it.
    pub(crate) fn route(&self) -> Option<Arc<PeerUrl>> {
        let route = self.routes.lock().last().cloned()?;
        let has_failed = (self.failed.lock().as_ref()).is_some_and(|it| Arc::ptr_eq(it, &route));
        (!has_failed).then_some(route)
    }

    pub(crate) fn note_failure(&self, target: Arc<PeerUrl>) {
        *self.failed.lock() = Some(target);
    }

    /// Whether an open stream has this URL. A stream outlives an update of the member's URLs.
    pub(crate) fn has_stream_to(&self, url: &PeerUrl) -> bool {
        (self.routes.lock().iter()).any(|route| route.has_same_text(url))
    }

    /// Waits for the right to use one connection.
    pub(crate) async fn turn(&self, purpose: Purpose) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.pool(purpose).turns)
            .acquire_owned()
            .await
            .ok()
    }

    /// Waits until a connection is idle or may be opened, and closes those whose URL is outdated. The caller must have its turn.
    pub(crate) async fn take(
        &self,
        purpose: Purpose,
        is_current: impl Fn(&PeerUrl) -> bool,
    ) -> Taken<'_> {
        let pool = self.pool(purpose);
        loop {
            let idle = pool.idle.lock().pop();
            let Some(Kept { conn, url, used }) = idle else {
                tokio::select! {
                    biased;
                    () = pool.returned.notified() => continue,
                    permit = pool.dials.acquire() => return Taken::MayOpen(permit.ok()),
                }
            };
            if used.elapsed() < self.idle_max
                && is_current(&url)
                && let Some(conn) = conn.ready().await
            {
                return Taken::Idle(Box::new(conn), url);
            }
        }
    }

    /// Keeps a connection whose response was read completely.
    pub(crate) fn put_back(&self, purpose: Purpose, conn: Conn, url: Arc<PeerUrl>) {
        let (pool, used) = (self.pool(purpose), Instant::now());
        pool.idle.lock().push(Kept { conn, url, used });
        pool.returned.notify_one();
    }

    /// Closes the connections that were idle for too long.
    pub(crate) fn close_expired(&self) {
        self.close_idle(self.idle_max);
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
