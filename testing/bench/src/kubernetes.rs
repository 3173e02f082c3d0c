//! The requests that the API servers of a Kubernetes cluster send to its store, at fixed rates.
//!
//! Each API server has one connection for each resource. It writes with a transaction that compares the object's revision, and
//! watches the resource with previous values. For a consistent list, it reads an absent key and asks for the progress of its watch.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_proto::etcdserverpb::watch_request::RequestUnion;
use ferrite_proto::etcdserverpb::{self as pb, compare, request_op, response_op};
use h2::SendStream;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tonic::Status;

use crate::api_connection::{ApiConnection, Messages, send};
use crate::closed_loop::{Outcome, mix, prefix_end, put_request, value};
use crate::error::{Error, Result};
use crate::fixed_rate;
use crate::procstat::Meter;
use crate::report::Latency;

/// One kind of object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kind {
    name: &'static str,
    /// Size of an object.
    pub bytes: usize,
    /// Writes a second for each node; `None` for the kinds that follow [`Size::pod_writes`].
    writes_per_node: Option<f64>,
}

/// Leases, Nodes, Pods and Events. The latencies of the first are reported.
pub(crate) const KINDS: [Kind; 4] = [
    kind("leases", 900, Some(0.1)),
    kind("minions", 15_000, Some(1.0 / 300.0)),
    kind("pods", 10_000, None),
    kind("events", 1_000, None),
];
const LEASES: usize = 0;
const PODS: usize = 2;
const EVENTS: usize = 3;
/// Consistent lists a second for each node.
const READS_PER_NODE: f64 = 0.02;
/// The default of [`Size::pod_writes`].
pub(crate) const POD_WRITES: u32 = 60;
/// Size of the transactions that create the objects, and their number in flight.
const FILL_BYTES: usize = 256 << 10;
const FILLERS: usize = 8;
/// Events that share a lease, and its TTL in seconds.
const EVENTS_PER_LEASE: u64 = 1_000;
const EVENT_TTL: i64 = 3_660;
/// Measurements of the watchers' delay in a second.
const DELAY_PROBES: f64 = 20.0;
/// Pods in one page of a list.
const PAGE_PODS: i64 = 500;
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";

const fn kind(name: &'static str, bytes: usize, writes_per_node: Option<f64>) -> Kind {
    Kind {
        name,
        bytes,
        writes_per_node,
    }
}

/// The size of a Kubernetes cluster.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Size {
    /// Nodes, which determine all rates.
    #[arg(long, default_value_t = 5_000)]
    pub nodes: u64,
    /// Stored Pods for each node.
    #[arg(long, default_value_t = 2)]
    pub pods_per_node: u64,
    /// Writes of Pods a second for 1,000 nodes, and as many of Events.
    #[arg(long, default_value_t = POD_WRITES)]
    pub pod_writes: u32,
}

impl Size {
    pub(crate) fn writes_per_second(self, kind: Kind) -> f64 {
        self.nodes as f64
            * kind
                .writes_per_node
                .unwrap_or(f64::from(self.pod_writes) / 1000.0)
    }

    pub(crate) fn reads_per_second(self) -> f64 {
        self.nodes as f64 * READS_PER_NODE
    }
}

/// The figures of one run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Figures {
    /// Cores that all members use together.
    pub cores: f64,
    /// Cores that the load generator uses.
    pub own_cores: f64,
    /// Latency of Lease updates, in milliseconds.
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// Resident memory of all members.
    pub rss_mib: f64,
    /// The growth of their `write_bytes` in a second, which `iotop` shows.
    pub written_mib: f64,
    /// Calls of any kind that failed.
    pub errors: u64,
}

impl std::fmt::Display for Figures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Figures {
            cores,
            own_cores,
            p50_ms,
            p99_ms,
            rss_mib,
            written_mib,
            errors,
        } = self;
        write!(
            f,
            "{cores:.3} cores, p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, {rss_mib:.0} MiB, writes {written_mib:.0} MiB/s, {errors} failed, generator {own_cores:.2} cores"
        )
    }
}

impl Figures {
    /// Measures the processes while `load` runs. Its first outcome is that of the Lease updates.
    pub(crate) async fn of(pids: &[u32], load: impl Future<Output = Vec<Outcome>>) -> Result<Self> {
        let (meter, started) = (Meter::start(pids)?, Instant::now());
        let outcomes = load.await;
        let (own_s, members) = meter.stop()?;
        let cpu_s: f64 = members.iter().map(|member| member.cpu_s).sum();
        let written_mib: f64 = members.iter().map(|member| member.written_mib).sum();
        let errors = outcomes.iter().map(|outcome| outcome.errors).sum();
        let leases = outcomes.into_iter().next().unwrap_or_default();
        let latency = Latency::of(leases.latencies);
        Ok(Figures {
            cores: cpu_s / started.elapsed().as_secs_f64(),
            own_cores: own_s / started.elapsed().as_secs_f64(),
            p50_ms: latency.as_ref().map_or(f64::NAN, |l| l.p50_us / 1e3),
            p99_ms: latency.as_ref().map_or(f64::NAN, |l| l.p99_us / 1e3),
            rss_mib: members.iter().map(|member| member.rss_mib).sum(),
            written_mib: written_mib / started.elapsed().as_secs_f64(),
            errors,
        })
    }
}

pub(crate) fn put(key: Bytes, value: &Bytes, lease: i64) -> pb::RequestOp {
    let request = pb::PutRequest {
        lease,
        ..put_request(key, value)
    };
    pb::RequestOp {
        request: Some(request_op::Request::RequestPut(request)),
    }
}

/// A transaction that puts if the key has this revision, and reads the key otherwise.
pub(crate) fn update(key: Bytes, revision: i64, put: pb::RequestOp) -> pb::TxnRequest {
    let get = pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![pb::Compare {
            key,
            target: compare::CompareTarget::Mod as i32,
            target_union: Some(compare::TargetUnion::ModRevision(revision)),
            ..Default::default()
        }],
        success: vec![put],
        failure: vec![pb::RequestOp {
            request: Some(request_op::Request::RequestRange(get)),
        }],
    }
}

/// Watches a prefix with previous values, and waits until the watcher exists.
pub(crate) async fn watch_prefix(
    client: &ApiConnection,
    prefix: String,
) -> Result<(SendStream<Bytes>, Messages)> {
    let create = pb::WatchCreateRequest {
        range_end: prefix_end(&prefix),
        key: prefix.into(),
        prev_kv: true,
        progress_notify: true,
        ..Default::default()
    };
    let first = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let (requests, mut responses) = client
        .watch(&first)
        .await
        .map_err(Error::call("opening a watch"))?;
    let created = responses.next::<pb::WatchResponse>().await;
    created.map_err(Error::call("creating a watcher"))?;
    Ok((requests, responses))
}

/// The objects of one kind, and the connections of the API servers for them.
struct Resource {
    kind: Kind,
    value: Bytes,
    /// The last known revision of each stored object.
    revisions: Vec<AtomicI64>,
    clients: Vec<ApiConnection>,
    /// The revision of the newest write that was answered.
    newest: AtomicI64,
    /// Number of writes so far.
    writes: AtomicU64,
    /// The lease of new Events.
    lease: AtomicI64,
}

impl Resource {
    fn prefix(&self) -> String {
        format!("/registry/{}/", self.kind.name)
    }

    fn key(&self, number: u64) -> Bytes {
        let hash = mix(number);
        let (prefix, namespace) = (self.prefix(), hash % 500);
        format!("{prefix}namespace-{namespace:03}/object-{hash:016x}").into()
    }

    /// Creates every `FILLERS`-th batch of objects, beginning with batch `first`.
    async fn fill(self: Arc<Self>, first: usize) -> std::result::Result<(), Status> {
        let batch = (FILL_BYTES / self.kind.bytes).min(128);
        let batches = self.revisions.chunks(batch).enumerate();
        for (index, revisions) in batches.skip(first).step_by(FILLERS) {
            let numbers = (index * batch) as u64..;
            let puts = numbers
                .take(revisions.len())
                .map(|n| put(self.key(n), &self.value, 0));
            let request = pb::TxnRequest {
                success: puts.collect(),
                ..Default::default()
            };
            let response: pb::TxnResponse = self.clients[0].call(TXN, request).await?;
            let header = response.header.unwrap_or_default();
            for revision in revisions {
                revision.store(header.revision, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Updates the next object, or creates one if the resource has no stored objects.
    async fn write(self: Arc<Self>) -> std::result::Result<(), Status> {
        let count = self.writes.fetch_add(1, Ordering::Relaxed);
        let client = &self.clients[count as usize % self.clients.len()];
        let stored = self.revisions.len() as u64;
        let number = count.checked_rem(stored).unwrap_or(count);
        let known = self.revisions.get(number as usize);
        if known.is_none() && count.is_multiple_of(EVENTS_PER_LEASE) {
            let grant = pb::LeaseGrantRequest {
                id: 0,
                ttl: EVENT_TTL,
            };
            let granted: pb::LeaseGrantResponse =
                client.call("/etcdserverpb.Lease/LeaseGrant", grant).await?;
            self.lease.store(granted.id, Ordering::Relaxed);
        }
        let revision = known.map_or(0, |revision| revision.load(Ordering::Relaxed));
        let key = self.key(number);
        let put = put(key.clone(), &self.value, self.lease.load(Ordering::Relaxed));
        let request = update(key, revision, put);
        let response: pb::TxnResponse = client.call(TXN, request).await?;
        let revision = match response.responses.first().and_then(|r| r.response.as_ref()) {
            Some(response_op::Response::ResponseRange(found)) => {
                found.kvs.first().map_or(0, |pair| pair.mod_revision)
            }
            _ => response.header.unwrap_or_default().revision,
        };
        if response.succeeded {
            self.newest.fetch_max(revision, Ordering::Relaxed);
        }
        if let Some(known) = known {
            known.store(revision, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// API servers that are connected to a store which holds their objects.
pub(crate) struct ApiServers {
    size: Size,
    resources: Vec<Arc<Resource>>,
    /// By kind, the watch of each API server.
    watches: Vec<Vec<Arc<Watch>>>,
    readers: JoinSet<()>,
}

/// An open watch.
struct Watch {
    requests: Mutex<SendStream<Bytes>>,
    /// The revision of the last event.
    seen: watch::Receiver<i64>,
}

impl ApiServers {
    /// Connects one API server to each endpoint, creates the objects, and opens the watches.
    pub(crate) async fn start(endpoints: &[String], size: Size) -> Result<Self> {
        let counts = [size.nodes, size.nodes, size.nodes * size.pods_per_node, 0];
        Self::start_with(endpoints, size, counts).await
    }

    /// Like [`ApiServers::start`], with this number of stored objects of each kind.
    pub(crate) async fn start_with(
        endpoints: &[String],
        size: Size,
        counts: [u64; 4],
    ) -> Result<Self> {
        let mut servers = ApiServers {
            size,
            resources: Vec::new(),
            watches: Vec::new(),
            readers: JoinSet::new(),
        };
        for (kind, count) in KINDS.into_iter().zip(counts) {
            let mut clients = Vec::new();
            for endpoint in endpoints {
                clients.push(ApiConnection::open(endpoint).await?);
            }
            let resource = Arc::new(Resource {
                kind,
                value: value(kind.bytes),
                revisions: (0..count).map(|_| AtomicI64::new(0)).collect(),
                clients,
                newest: AtomicI64::new(0),
                writes: AtomicU64::new(0),
                lease: AtomicI64::new(0),
            });
            let fillers = (0..FILLERS).map(|first| Arc::clone(&resource).fill(first));
            for filled in fillers.collect::<JoinSet<_>>().join_all().await {
                filled.map_err(Error::call("creating objects"))?;
            }
            servers.resources.push(resource);
        }
        // An API server does not cache Events, so it does not watch them.
        for index in 0..EVENTS {
            let mut watches = Vec::new();
            for client in servers.resources[index].clients.clone() {
                watches.push(Arc::new(servers.watch(index, &client).await?));
            }
            servers.watches.push(watches);
        }
        Ok(servers)
    }

    async fn watch(&mut self, resource: usize, client: &ApiConnection) -> Result<Watch> {
        let prefix = self.resources[resource].prefix();
        let (requests, mut responses) = watch_prefix(client, prefix).await?;
        let (publish, seen) = watch::channel(0);
        self.readers.spawn(async move {
            while let Ok(mut response) = responses.next::<pb::WatchResponse>().await {
                if let Some(pair) = response.events.pop().and_then(|it| it.kv) {
                    publish.send_replace(pair.mod_revision);
                }
            }
        });
        Ok(Watch {
            requests: requests.into(),
            seen,
        })
    }

    /// Sends the requests for `duration`. Returns the outcomes of the writes of each kind, then that of the reads, and last the delays of the watchers.
    pub(crate) async fn run(&self, duration: Duration) -> Vec<Outcome> {
        self.run_as(self.size.nodes, duration).await
    }

    /// Like [`ApiServers::run`], with the rates of another number of nodes.
    pub(crate) async fn run_as(&self, nodes: u64, duration: Duration) -> Vec<Outcome> {
        let size = Size { nodes, ..self.size };
        let writes = |index: usize| {
            let resource = &self.resources[index];
            let per_second = size.writes_per_second(resource.kind);
            fixed_rate::run(per_second, duration, |_| Arc::clone(resource).write())
        };
        let reads = fixed_rate::run(size.reads_per_second(), duration, |number| {
            let server = number as usize % self.watches[PODS].len();
            let client = self.resources[PODS].clients[server].clone();
            consistent_list(client, Arc::clone(&self.watches[PODS][server]))
        });
        let delays = fixed_rate::run(DELAY_PROBES, duration, |_| self.wait_for_watchers());
        let all = tokio::join!(
            writes(LEASES),
            writes(1),
            writes(PODS),
            writes(EVENTS),
            reads,
            delays
        );
        <[Outcome; 6]>::from(all).into()
    }

    /// Waits until all watchers have the events of the writes that were answered before this call.
    fn wait_for_watchers(&self) -> impl Future<Output = std::result::Result<(), Status>> + use<> {
        let goals = self
            .watches
            .iter()
            .zip(&self.resources)
            .flat_map(|(watches, resource)| {
                let newest = resource.newest.load(Ordering::Relaxed);
                watches.iter().map(move |it| (it.seen.clone(), newest))
            });
        let goals: Vec<_> = goals.collect();
        async move {
            for (mut seen, newest) in goals {
                let arrived = seen.wait_for(|it| *it >= newest).await;
                arrived.map_err(|_| Status::unavailable("the watch has ended"))?;
            }
            Ok(())
        }
    }

    /// Lists all Pods in pages, as an API server does at its start, and then compacts the history before that list.
    pub(crate) async fn list_and_compact(&self) -> std::result::Result<(), Status> {
        let (prefix, client) = (
            self.resources[PODS].prefix(),
            &self.resources[PODS].clients[0],
        );
        let mut request = pb::RangeRequest {
            range_end: prefix_end(&prefix),
            key: prefix.into(),
            limit: PAGE_PODS,
            ..Default::default()
        };
        loop {
            let page: pb::RangeResponse = client.call(RANGE, request.clone()).await?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            match page.kvs.last().filter(|_| page.more) {
                Some(last) => request.key = [&last.key[..], &[0]].concat().into(),
                None => break,
            }
        }
        let compaction = pb::CompactionRequest {
            revision: request.revision,
            physical: false,
        };
        client.call("/etcdserverpb.KV/Compact", compaction).await
    }
}

async fn consistent_list(
    client: ApiConnection,
    watch: Arc<Watch>,
) -> std::result::Result<(), Status> {
    let absent = pb::RangeRequest {
        key: Bytes::from_static(b"/registry/pods"),
        ..Default::default()
    };
    client.call::<pb::RangeResponse>(RANGE, absent).await?;
    let progress = pb::WatchRequest {
        request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
    };
    send(&mut *watch.requests.lock().await, &progress, false)
}
