//! The parts of locks and elections: a lease that is renewed, a key under a common prefix that is attached to the
//! lease, and the wait until every older key under the prefix is deleted. The keys have the format of etcd's Go client,
//! so both clients can use the same lock or election.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_client::pb::{
    self, Compare,
    compare::{CompareResult, CompareTarget, TargetUnion},
    range_request::{SortOrder, SortTarget},
    request_op::Request,
    response_op::Response,
};
use ferrite_client::{Client, Code, Status, WatchEvent, Watcher, prefix_end};
use ferrite_proto::mvccpb::{KeyValue, event::EventType};
use rustix::process;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::cmd::lease;
use crate::exit::{self, Failure};

/// Default TTL of a session's lease, in seconds.
pub const TTL_DEFAULT: i64 = 60;
/// Time limit for deleting the key of a client that gives up, or whose lease has expired. If the deletion fails, the
/// server deletes the key when the lease ends.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a holder checks its key again after a failed read or watch.
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// Receives SIGINT and SIGTERM from the time of its creation.
pub struct Signals(Vec<(process::Signal, Signal)>);

impl Signals {
    /// Installs the signal handlers.
    pub fn new() -> Result<Self, Failure> {
        let mut signals = Self(Vec::new());
        signals.add(process::Signal::INT)?;
        signals.add(process::Signal::TERM)?;
        Ok(signals)
    }

    /// Receives this signal too.
    pub fn add(&mut self, kind: process::Signal) -> Result<(), Failure> {
        let stream = signal(SignalKind::from_raw(kind.as_raw()))
            .map_err(|error| Failure::new(exit::ERROR, error.to_string()))?;
        self.0.push((kind, stream));
        Ok(())
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        self.receive().await;
    }

    /// Waits for the next signal, and returns which it is.
    pub async fn receive(&mut self) -> process::Signal {
        std::future::poll_fn(|context| {
            let arrived = (self.0.iter_mut())
                .find_map(|(kind, stream)| stream.poll_recv(context).is_ready().then_some(*kind));
            arrived.map_or(std::task::Poll::Pending, std::task::Poll::Ready)
        })
        .await
    }
}

/// The error of a command that a signal interrupted while it waited.
pub fn canceled() -> Failure {
    Failure::new(exit::ERROR, "context canceled")
}

/// The error of a command whose lease has expired or was revoked, or whose key was deleted.
pub fn expired() -> Failure {
    Failure::new(exit::ERROR, "session expired")
}

/// A lease that is renewed until this value is dropped.
pub struct LeaseSession {
    client: Client,
    /// ID of the lease.
    pub lease: i64,
    /// Closed when the lease has ended.
    alive: watch::Receiver<()>,
    renewal: AbortHandle,
}

impl Drop for LeaseSession {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

impl LeaseSession {
    /// Grants a lease and starts to renew it. A TTL of zero or less means the default.
    pub async fn start(client: &Client, ttl: i64) -> Result<Self, Failure> {
        let ttl = if ttl > 0 { ttl } else { TTL_DEFAULT };
        let request = pb::LeaseGrantRequest { id: 0, ttl };
        let granted = client.lease().lease_grant(request).await?.into_inner();
        let (client, lease) = (client.clone(), granted.id);
        let over = Instant::now() + Duration::from_secs(granted.ttl.unsigned_abs());
        let (sender, alive) = watch::channel(());
        let renewal = tokio::spawn({
            let client = client.clone();
            async move {
                // Ignore the result: once the renewal has ended, the lease counts as lost.
                let _ = lease::keep_alive_until_expired(&client, lease, over, |_| Ok(())).await;
                drop(sender);
            }
        });
        Ok(Self {
            client,
            lease,
            alive,
            renewal: renewal.abort_handle(),
        })
    }

    /// Waits until the lease has expired or was revoked. If no renewal is answered, the lease counts as expired when
    /// its TTL has passed by this client's clock.
    pub async fn ended(&self) {
        let mut alive = self.alive.clone();
        while alive.changed().await.is_ok() {}
    }

    /// Waits until the lease has ended or the key of this entry is deleted.
    pub async fn lost(&self, entry: &QueueEntry) {
        let deleted = async {
            // Without a member that answers, the end of the lease decides.
            while entry.until_deleted().await.is_err() {
                tokio::time::sleep(CHECK_PAUSE).await;
            }
        };
        tokio::select! {
            () = self.ended() => {}
            () = deleted => {}
        }
    }

    /// Deletes the key of a holder. Returns `false` if the key was lost before. Gives up at a new signal, or two seconds after the end of
    /// the lease.
    pub async fn release(&self, entry: &QueueEntry) -> Result<bool, Failure> {
        // Receive only new signals: an earlier one may be the reason for the deletion, and must not cancel it.
        let mut signals = Signals::new()?;
        tokio::select! {
            deleted = entry.resign() => deleted,
            () = signals.next() => Err(canceled()),
            () = async {
                self.ended().await;
                tokio::time::sleep(RELEASE_TIMEOUT).await;
            } => Err(expired()),
        }
    }

    /// Creates an entry for the queue `name`, without writing its key yet.
    pub fn queue_entry(&self, name: &[u8]) -> QueueEntry {
        let prefix = [name, b"/"].concat();
        let key = [&prefix, format!("{:x}", self.lease).as_bytes()].concat();
        QueueEntry {
            client: self.client.clone(),
            prefix,
            key: key.into(),
            lease: self.lease,
            revision: 0,
        }
    }
}

/// Waits for `delete`, which deletes the key of a client that gave up. Otherwise the next client in the queue would
/// wait until the lease ends.
pub async fn withdraw(delete: impl Future<Output = Result<(), Failure>>) {
    // If this fails, the server deletes the key when the lease ends.
    let _ = tokio::time::timeout(RELEASE_TIMEOUT, delete).await;
}

/// A client's key in the queue of a lock or an election. The client with the oldest key holds the lock or is the
/// leader.
#[derive(Clone)]
pub struct QueueEntry {
    client: Client,
    prefix: Vec<u8>,
    /// The key.
    pub key: Bytes,
    lease: i64,
    /// The key's create revision; 0 before the key is written.
    pub revision: i64,
}

fn put(key: Bytes, value: Bytes, lease: i64) -> pb::RequestOp {
    let request = pb::PutRequest {
        key,
        value,
        lease,
        ..Default::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestPut(request)),
    }
}

fn get(request: pb::RangeRequest) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(Request::RequestRange(request)),
    }
}

fn created_at(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

fn key_range(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    }
}

/// Builds a request for the oldest or newest key under a prefix.
fn first_or_last_request(prefix: &[u8], order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Builds a request for the oldest key under a prefix, which belongs to the lock's holder or the leader.
pub fn owner_request(prefix: &[u8]) -> pb::RangeRequest {
    first_or_last_request(prefix, SortOrder::Ascend)
}

fn ranges(response: &pb::TxnResponse) -> impl Iterator<Item = Option<&KeyValue>> {
    response.responses.iter().map(|op| match &op.response {
        Some(Response::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    })
}

impl QueueEntry {
    /// Writes the key with this value. Returns `true` if it is the oldest key, so that this client holds the lock or is
    /// the leader.
    pub async fn enqueue(&mut self, value: Bytes) -> Result<bool, Failure> {
        let oldest = get(owner_request(&self.prefix));
        let request = pb::TxnRequest {
            compare: vec![created_at(self.key.clone(), 0)],
            success: vec![
                put(self.key.clone(), value.clone(), self.lease),
                oldest.clone(),
            ],
            failure: vec![get(key_range(&self.key)), oldest],
        };
        let response = self.client.kv().txn(request).await?.into_inner();
        let mut found = ranges(&response);
        let own = found.next().flatten();
        let first = found.next().flatten().map(|kv| kv.create_revision);
        self.revision = own.map_or_else(
            || response.header.as_ref().map_or(0, |h| h.revision),
            |kv| kv.create_revision,
        );
        if own.is_some_and(|kv| kv.value != value) {
            self.proclaim(value).await?;
        }
        Ok(first.is_none_or(|first| first == self.revision))
    }

    async fn proclaim(&self, value: Bytes) -> Result<(), Failure> {
        let request = pb::TxnRequest {
            compare: vec![created_at(self.key.clone(), self.revision)],
            success: vec![put(self.key.clone(), value, self.lease)],
            failure: Vec::new(),
        };
        let response = self.client.kv().txn(request).await?;
        if response.get_ref().succeeded {
            return Ok(());
        }
        Err(Failure::new(exit::ERROR, "election: not leader"))
    }

    /// Waits until all older keys are deleted.
    pub async fn wait(&self) -> Result<(), Failure> {
        loop {
            let request = pb::RangeRequest {
                max_create_revision: self.revision - 1,
                ..first_or_last_request(&self.prefix, SortOrder::Descend)
            };
            let response = self.client.kv().range(request).await?.into_inner();
            let Some(next) = response.kvs.first() else {
                return Ok(());
            };
            let revision = response.header.as_ref().map_or(0, |h| h.revision);
            wait_deleted(&self.client, next.key.clone(), revision).await?;
        }
    }

    /// Reads the key. Returns `None` if the key that this entry has written is gone.
    pub async fn read(&self) -> Result<Option<pb::RangeResponse>, Failure> {
        let response = self.client.kv().range(key_range(&self.key)).await?;
        let response = response.into_inner();
        let is_own = (response.kvs.first()).is_some_and(|kv| kv.create_revision == self.revision);
        Ok(is_own.then_some(response))
    }

    async fn until_deleted(&self) -> Result<(), Failure> {
        let Some(response) = self.read().await? else {
            return Ok(());
        };
        let revision = response.header.map_or(0, |h| h.revision);
        wait_deleted(&self.client, self.key.clone(), revision).await
    }

    /// Deletes the key.
    pub async fn delete(&self) -> Result<(), Failure> {
        let request = pb::DeleteRangeRequest {
            key: self.key.clone(),
            ..Default::default()
        };
        let result = self.client.kv().delete_range(request).await;
        result.map(|_| ()).map_err(Failure::from)
    }

    /// Deletes the key if its create revision is still the one of this entry, and returns whether it was.
    async fn resign(&self) -> Result<bool, Failure> {
        let delete = pb::DeleteRangeRequest {
            key: self.key.clone(),
            ..Default::default()
        };
        let request = pb::TxnRequest {
            compare: vec![created_at(self.key.clone(), self.revision)],
            success: vec![pb::RequestOp {
                request: Some(Request::RequestDeleteRange(delete)),
            }],
            failure: Vec::new(),
        };
        Ok(self.client.kv().txn(request).await?.get_ref().succeeded)
    }
}

/// Waits until a key is deleted at this revision or later.
async fn wait_deleted(client: &Client, key: Bytes, revision: i64) -> Result<(), Failure> {
    let mut watcher = Watcher::new(client.clone(), false);
    watcher.add(pb::WatchCreateRequest {
        key,
        start_revision: revision,
        ..Default::default()
    });
    loop {
        for event in next_events(&mut watcher).await?.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
        }
    }
}

/// Returns the next response of a watcher that has a single watch.
pub async fn next_events(watcher: &mut Watcher) -> Result<pb::WatchResponse, Failure> {
    loop {
        match watcher.next().await.1 {
            WatchEvent::Created => {}
            WatchEvent::Response(response) if response.compact_revision != 0 => {
                let text = "etcdserver: mvcc: required revision has been compacted";
                return Err(Status::new(Code::OutOfRange, text).into());
            }
            WatchEvent::Response(response) => return Ok(response),
            WatchEvent::Failed(error) => return Err(Failure::new(exit::ERROR, error)),
            WatchEvent::Closed => {
                return Err(Failure::new(exit::ERROR, "lost watcher waiting for delete"));
            }
        }
    }
}
