//! Metrics of gRPC calls by method and status code.
//!
//! The method is looked up once per call. After that, the call uses its index.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::cells::{Histogram, SHARDS, shard};
use crate::exposition::{Family, Kind, Label, MetricFamilies};

/// Which side of a call sends a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallType {
    /// One request, one response.
    Unary,
    /// One request, a stream of responses.
    ServerStream,
    /// Streams in both directions.
    BidiStream,
}

impl CallType {
    fn name(self) -> &'static str {
        match self {
            CallType::Unary => "unary",
            CallType::ServerStream => "server_stream",
            CallType::BidiStream => "bidi_stream",
        }
    }
}

use CallType::{BidiStream, ServerStream, Unary};

/// The methods of a service.
type Methods = &'static [(&'static str, CallType)];

/// The methods of every service. The flag tells whether they are shown before their first call. It is false for the
/// services that etcd registers last or does not have.
const SERVICES: &[(&str, bool, Methods)] = &[
    (
        "etcdserverpb.KV",
        true,
        &[
            ("Range", Unary),
            ("Put", Unary),
            ("Txn", Unary),
            ("DeleteRange", Unary),
            ("Compact", Unary),
            ("RangeStream", ServerStream),
        ],
    ),
    (
        "etcdserverpb.Lease",
        true,
        &[
            ("LeaseKeepAlive", BidiStream),
            ("LeaseGrant", Unary),
            ("LeaseRevoke", Unary),
            ("LeaseTimeToLive", Unary),
            ("LeaseLeases", Unary),
        ],
    ),
    ("etcdserverpb.Watch", true, &[("Watch", BidiStream)]),
    (
        "etcdserverpb.Cluster",
        true,
        &[
            ("MemberAdd", Unary),
            ("MemberRemove", Unary),
            ("MemberUpdate", Unary),
            ("MemberList", Unary),
            ("MemberPromote", Unary),
        ],
    ),
    (
        "etcdserverpb.Maintenance",
        true,
        &[
            ("Status", Unary),
            ("Alarm", Unary),
            ("Defragment", Unary),
            ("Hash", Unary),
            ("HashKV", Unary),
            ("Snapshot", ServerStream),
            ("MoveLeader", Unary),
            ("Downgrade", Unary),
        ],
    ),
    (
        "etcdserverpb.Auth",
        true,
        &[
            ("Authenticate", Unary),
            ("AuthEnable", Unary),
            ("AuthDisable", Unary),
            ("AuthStatus", Unary),
            ("UserAdd", Unary),
            ("UserGet", Unary),
            ("UserList", Unary),
            ("UserDelete", Unary),
            ("UserChangePassword", Unary),
            ("UserGrantRole", Unary),
            ("UserRevokeRole", Unary),
            ("RoleAdd", Unary),
            ("RoleGet", Unary),
            ("RoleList", Unary),
            ("RoleDelete", Unary),
            ("RoleGrantPermission", Unary),
            ("RoleRevokePermission", Unary),
        ],
    ),
    (
        "grpc.health.v1.Health",
        true,
        &[("Check", Unary), ("List", Unary), ("Watch", ServerStream)],
    ),
    (
        "v3lockpb.Lock",
        false,
        &[("Lock", Unary), ("Unlock", Unary)],
    ),
    (
        "v3electionpb.Election",
        false,
        &[
            ("Campaign", Unary),
            ("Proclaim", Unary),
            ("Leader", Unary),
            ("Observe", ServerStream),
            ("Resign", Unary),
        ],
    ),
    (
        "ferritepb.Insight",
        false,
        &[("Usage", Unary), ("Load", Unary)],
    ),
    (
        "ferritepb.Lifecycle",
        false,
        &[("Resize", Unary), ("Leave", Unary), ("Admit", Unary)],
    ),
];

/// Names of the gRPC status codes in Go, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
/// The index that is used for invalid codes.
const UNKNOWN: usize = 2;

/// Returns Go's name of a gRPC status code.
pub fn code_name(code: usize) -> &'static str {
    CODES.get(code).unwrap_or(&CODES[UNKNOWN])
}

const STARTED: Family = Family {
    name: "grpc_server_started_total",
    help: "Total number of RPCs started on the server.",
    kind: Kind::Counter,
};
const HANDLED: Family = Family {
    name: "grpc_server_handled_total",
    help: "Total number of RPCs completed on the server, regardless of success or failure.",
    kind: Kind::Counter,
};
const RECEIVED: Family = Family {
    name: "grpc_server_msg_received_total",
    help: "Total number of RPC stream messages received on the server.",
    kind: Kind::Counter,
};
const SENT: Family = Family {
    name: "grpc_server_msg_sent_total",
    help: "Total number of gRPC stream messages sent by the server.",
    kind: Kind::Counter,
};
const HANDLING: Family = Family {
    name: "grpc_server_handling_seconds",
    help: "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
    kind: Kind::Histogram,
};

/// The counters of one thread for one method.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Tally {
    started: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    handled: [AtomicU64; CODES.len()],
}

/// The metrics of one method.
#[derive(Debug)]
pub struct Method {
    service: &'static str,
    /// Its name without the service, such as `Put`.
    pub name: &'static str,
    /// Which side sends a stream.
    pub call: CallType,
    shown_unused: bool,
    tallies: [Tally; SHARDS],
    took: OnceLock<Histogram>,
}

impl Method {
    fn increment(&self, pick: impl FnOnce(&Tally) -> Option<&AtomicU64>) {
        if let Some(cell) = self.tallies.get(shard()).and_then(pick) {
            cell.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn sum(&self, pick: impl Fn(&Tally) -> &AtomicU64) -> u64 {
        let cells = self.tallies.iter().map(pick);
        cells.map(|cell| cell.load(Ordering::Relaxed)).sum()
    }

    /// Records the start of a call.
    pub fn started(&self) {
        self.increment(|tally| Some(&tally.started));
    }

    /// Records a received message, or the end of the client's stream.
    pub fn received(&self) {
        self.increment(|tally| Some(&tally.received));
    }

    /// Records a sent message, or a failed attempt to send one.
    pub fn sent(&self) {
        self.increment(|tally| Some(&tally.sent));
    }

    /// Records the end of a call with its status code and, if known, its duration.
    pub fn handled(&self, code: usize, took: Option<Duration>) {
        self.increment(|tally| tally.handled.get(code).or(tally.handled.get(UNKNOWN)));
        if let (Some(histogram), Some(took)) = (self.took.get(), took) {
            histogram.observe(took);
        }
    }
}

/// The metrics of all methods.
#[derive(Debug)]
pub struct GrpcMetrics {
    methods: Vec<Method>,
}

impl Default for GrpcMetrics {
    fn default() -> Self {
        let methods = SERVICES
            .iter()
            .flat_map(|(service, shown_unused, methods)| {
                methods.iter().map(|(name, call)| Method {
                    service,
                    name,
                    call: *call,
                    shown_unused: *shown_unused,
                    tallies: Default::default(),
                    took: OnceLock::new(),
                })
            });
        GrpcMetrics {
            methods: methods.collect(),
        }
    }
}

impl GrpcMetrics {
    /// Starts to record the duration of calls.
    pub fn enable_latency(&self) {
        for method in &self.methods {
            method.took.get_or_init(Histogram::default_seconds);
        }
    }

    /// Whether durations are recorded.
    pub fn timed(&self) -> bool {
        self.methods
            .first()
            .is_some_and(|method| method.took.get().is_some())
    }

    /// Returns the index of the method at this path, such as `/etcdserverpb.KV/Put`. The most frequent methods are
    /// first.
    pub fn find(&self, path: &str) -> Option<usize> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        self.methods
            .iter()
            .position(|method| method.name == name && method.service == service)
    }

    /// Returns the method at this index.
    pub fn get(&self, number: usize) -> Option<&Method> {
        self.methods.get(number)
    }

    /// Adds all metrics to the page.
    pub fn gather(&self, page: &mut MetricFamilies) {
        for method in &self.methods {
            let started = method.sum(|tally| &tally.started);
            if started == 0 && !method.shown_unused {
                continue;
            }
            let labels: [Label<'_>; 3] = [
                ("grpc_method", method.name.into()),
                ("grpc_service", method.service.into()),
                ("grpc_type", method.call.name().into()),
            ];
            page.number(&STARTED, &labels, started as f64);
            page.number(
                &RECEIVED,
                &labels,
                method.sum(|tally| &tally.received) as f64,
            );
            page.number(&SENT, &labels, method.sum(|tally| &tally.sent) as f64);
            if let Some(took) = method.took.get() {
                page.histogram(&HANDLING, &labels, took);
            }
            for (number, code) in CODES.iter().enumerate() {
                let handled = method
                    .tallies
                    .iter()
                    .filter_map(|tally| tally.handled.get(number))
                    .map(|cell| cell.load(Ordering::Relaxed))
                    .sum::<u64>();
                if handled > 0 || method.shown_unused {
                    let [a, b, c] = labels.clone();
                    let labels = [a, b, c, ("grpc_code", (*code).into())];
                    page.number(&HANDLED, &labels, handled as f64);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exposition::{Sample, Value};

    #[test]
    fn a_method_is_found_only_by_its_exact_path() {
        let calls = GrpcMetrics::default();
        for path in ["/etcdserverpb.KV/Put", "/v3electionpb.Election/Observe"] {
            let found = calls.find(path).and_then(|number| calls.get(number));
            let found = found.expect("it is known");
            assert_eq!(format!("/{}/{}", found.service, found.name), path);
        }
        let health = calls.find("/grpc.health.v1.Health/Watch");
        assert_ne!(calls.find("/etcdserverpb.Watch/Watch"), health);
        for path in ["/etcdserverpb.KV/Nothing", "/KV/Put", "Put", "/", ""] {
            assert_eq!(calls.find(path), None, "{path}");
        }
    }

    #[test]
    fn a_late_service_appears_after_its_first_call() {
        let calls = GrpcMetrics::default();
        let handled = |method: &str| -> Vec<Sample> {
            let mut page = MetricFamilies::new();
            calls.gather(&mut page);
            page.into_sorted()
                .filter(|(family, _)| family.name == "grpc_server_handled_total")
                .flat_map(|(_, samples)| samples)
                .filter(|sample| sample.labels.contains(&("grpc_method", method.into())))
                .collect()
        };
        assert_eq!((handled("Lock").len(), handled("Put").len()), (0, 17));
        let lock = calls.find("/v3lockpb.Lock/Lock").and_then(|n| calls.get(n));
        let lock = lock.expect("it is known");
        lock.started();
        lock.handled(1, None);
        let canceled = Sample {
            labels: vec![
                ("grpc_code", "Canceled".into()),
                ("grpc_method", "Lock".into()),
                ("grpc_service", "v3lockpb.Lock".into()),
                ("grpc_type", "unary".into()),
            ],
            value: Value::Number(1.0),
        };
        assert_eq!(handled("Lock"), [canceled]);
    }
}
