//! Clusters of real processes for tests: Ferrite's server and etcd's, over real sockets and
//! disks, alone or mixed.
//!
//! The kit owns starting, killing and pausing members, a load that remembers what was acknowledged,
//! and the checks of what a cluster may never lose. It holds no opinion on any one feature; tests
//! do. It is never shipped. What goes wrong in it is a panic that names the thing, since every caller
//! is a test; when a test panics, the end of each member's log is printed, and with `FERRITE_KEEP` set
//! data and logs stay on disk.
//!
//! Other variables: `FERRITE_BIN_DIR` (Ferrite's programs), `ETCD_ORACLE_DIR` (etcd's),
//! `FERRITE_SOAK_SECONDS` (length of the kill loops), `FERRITE_SEED` (their randomness).
//!
//! ```no_run
//! # async fn demo() {
//! use ferrite_testkit::{Cluster, Workload};
//! let cluster = Cluster::builder().members(3).start().await;
//! let load = Workload::new().writers(4).start(&cluster);
//! load.wait_for(100).await;
//! cluster.member(0).kill9();
//! cluster.member(0).start();
//! let history = load.stop().await;
//! history.check(&cluster).await;
//! # }
//! ```

pub mod calls;
mod cluster;
mod contents;
mod control_plane;
mod dir_snapshot;
mod file_lock;
mod member;
mod mixed_load;
mod name_server;
mod output;
mod pki;
mod ports;
mod programs;
mod random;
pub mod requests;
mod run;
mod small_disk;
mod test_process;
mod workload;

pub use cluster::{Builder, Cluster};
pub use contents::{Contents, dump};
pub use control_plane::ControlPlane;
pub use dir_snapshot::DirSnapshot;
pub use ferrite_client::tls;
pub use ferrite_client::{Client, Config as ClientConfig, pb};
pub use ferrite_conditions::{Link, Relays, SlowDisk};
pub use ferrite_launch::{self as launch, Outcome, Process, oracle};
pub use ferrite_proto::grpc_health_v1 as health;
pub use file_lock::{lock_file, open_lock_file};
pub use member::Member;
pub use mixed_load::{MixedLoad, RequestCounts};
pub use name_server::NameServer;
pub use output::{json_lines, sample_value};
pub use pki::{CertFiles, CertParams, Pki};
pub use ports::Ports;
pub use programs::{ServerKind, etcd35, ferrite_program};
pub use random::Random;
pub use run::{run, run_ferrite};
pub use small_disk::SmallDisk;
pub use test_process::TestProcess;
pub use workload::{History, Load, Workload, Write, put_until_accepted};

use std::future::Future;
use std::time::{Duration, Instant};

/// The time limit of every wait. It only ends a test that hangs, so it is long enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The shortest pause between two probes of a condition.
const POLL_MIN: Duration = Duration::from_millis(10);
/// The longest pause between two probes of a condition.
const POLL_MAX: Duration = Duration::from_millis(100);

/// A member logs this when its data differs from that of another member.
pub const DATA_DIFFERS: &str = "the data of this member differs";

/// Repeats the probe every few milliseconds until it returns a value.
///
/// # Panics
/// When `within` has passed; `what` names the condition.
pub async fn eventually<T, F, Fut>(what: &str, within: Duration, probe: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let found = poll(within, probe).await;
    found.unwrap_or_else(|| panic!("not within {within:?}: {what}"))
}

/// Like [`eventually`], for a condition without a value and with [`WAIT_TIMEOUT`].
pub async fn wait_until<Fut: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> Fut) {
    let probe = || {
        let holds = holds();
        async { holds.await.then_some(()) }
    };
    eventually(what, WAIT_TIMEOUT, probe).await;
}

/// Like [`eventually`], for a condition that a test needs before it begins.
///
/// # Panics
/// With [`set_up_timed_out`], when `within` has passed.
pub async fn set_up<T, F, Fut>(what: &str, within: Duration, probe: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let found = poll(within, probe).await;
    found.unwrap_or_else(|| set_up_timed_out(what, within))
}

/// Fails a test whose set-up took too long. Only such a test is run a second time, so this must never report an assertion about
/// data, order, leases or access, nor a wait that is the behaviour under test.
///
/// # Panics
/// Always.
pub fn set_up_timed_out(what: &str, within: Duration) -> ! {
    panic!("set-up time limit: not within {within:?}: {what}")
}

async fn poll<T, Fut: Future<Output = Option<T>>>(
    within: Duration,
    mut probe: impl FnMut() -> Fut,
) -> Option<T> {
    let start = Instant::now();
    loop {
        let found = probe().await;
        if found.is_some() || start.elapsed() >= within {
            return found;
        }
        // Most probes are calls or processes, so a long wait probes less often.
        let pause = (start.elapsed() / 16).clamp(POLL_MIN, POLL_MAX);
        tokio::time::sleep(pause).await;
    }
}

/// Seconds that the kill loops run for: `FERRITE_SOAK_SECONDS`, or `default`.
#[must_use]
pub fn soak(default: u64) -> Duration {
    let seconds = std::env::var("FERRITE_SOAK_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or(default))
}
