//! Measures what its record adds to a request: `cargo run --release -p ferrite-telemetry --example load_cost`.
//!
//! Each round does what the router, the services and the bodies do with the record of a `Put`.

use std::hint::black_box;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_telemetry::call_record::{CallRecord, Observers, Sender, Stage};
use ferrite_telemetry::load::LoadSummary;
use http::header::USER_AGENT;
use http::{Extensions, HeaderMap, HeaderValue};

/// Requests in a run. Runs are short, so that most of them are not interrupted.
const ROUNDS: usize = 2_000;
const RUNS: usize = 1_001;

/// Returns the nanoseconds for a request, as the median of the runs.
fn measure(keys: usize, connections: usize) -> u128 {
    let key = |number| {
        Bytes::from(format!(
            "/registry/pods/namespace-{}/pod-{number}",
            number % 50
        ))
    };
    let address = |number| Arc::from(format!("10.0.0.1:{number}"));
    let keys: Vec<Bytes> = (0..keys).map(key).collect();
    let addresses: Vec<Arc<str>> = (0..connections).map(address).collect();
    // A decoded key shares the buffer of its request.
    drop(keys.clone());
    let agent = HeaderValue::from_bytes(b"grpc-go/1.70.0").into_iter();
    let headers: HeaderMap = agent.map(|agent| (USER_AGENT, agent)).collect();
    let observers = Arc::new(Observers {
        metrics: Arc::default(),
        load: Some(LoadSummary::new(Instant::now()).add_thread()),
        warn_unary: Duration::MAX,
    });
    let mut extensions = Extensions::new();
    let mut requests = keys.iter().cycle().zip(addresses.iter().cycle());
    let mut runs = [0; RUNS].map(|_| {
        let started = Instant::now();
        for (key, address) in requests.by_ref().take(ROUNDS) {
            let sender = Sender {
                address: Arc::clone(address),
                user_agent: headers.get(USER_AGENT).cloned(),
                certificate: extensions.get().cloned(),
            };
            let record =
                CallRecord::begin(&observers, black_box("/etcdserverpb.KV/Put"), None, sender);
            extensions.insert(record.clone());
            record.clone().received(300);
            let caller: CallRecord = extensions.get().cloned().unwrap_or_default();
            caller.set_keys(key, &Bytes::new());
            // The node has read the clock for these two already.
            caller.enter_at(Stage::Commit, started);
            caller.enter_at(Stage::Apply, started);
            caller.enter(Stage::Respond);
            extensions.clear();
            record.end(tonic::Code::Ok, 30);
        }
        started.elapsed().as_nanos() / ROUNDS as u128
    });
    runs.sort_unstable();
    runs[RUNS / 2]
}

fn main() -> std::io::Result<()> {
    for (keys, connections) in [(1, 1), (1_000_000, 100), (1_000_000, 10_000)] {
        let nanos = measure(keys, connections);
        writeln!(
            std::io::stdout(),
            "{keys} keys, {connections} connections: {nanos} ns"
        )?;
    }
    Ok(())
}
