//! `check perf`: checks whether the cluster sustains a given number of writes per second with even latency.

use std::time::Duration;

use ferrite_cli::program::Invocation;
use ferrite_client::{Client, describe};

use super::bar::Bar;
use super::load::{KeyValueSpec, Pace};
use super::{clients, compact, defrag, delete, load, print_errors, require_empty, size};
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

const KEY_BYTES: usize = 256;
const VALUE_BYTES: usize = 1024;
/// Minimum share of the requested throughput.
const SHARE_MIN: f64 = 0.9;
/// Maximum latency of a write, in seconds.
const SLOWEST_MAX: f64 = 0.5;
/// Maximum standard deviation of the latency, in seconds.
const DEVIATION_MAX: f64 = 0.1;

/// Writes per second and number of clients for each load size.
const LOADS: [(u32, usize); 4] = [(150, 50), (1000, 200), (8000, 500), (15000, 1000)];

/// `check perf`.
pub async fn perf(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let values = &session.values;
    let (per_second, count) = LOADS[size(&values.text("load"))?];
    let prefix = values.text("prefix");
    let time = values.duration("duration");
    let clients = clients(session, count).await?;
    let Some(client) = clients.first().cloned() else {
        return Err(Failure::new(exit::ERROR, "no clients"));
    };
    let command = format!("'etcdctl del --prefix {prefix}'");
    require_empty(&client, &prefix, &command).await?;
    let shape = KeyValueSpec {
        prefix: prefix.clone(),
        key_bytes: KEY_BYTES,
        value_bytes: VALUE_BYTES,
    };
    let pace = Pace::Limited { per_second, time };
    let stop = async {
        // Ctrl-C ends the load early. The keys written so far are still deleted.
        let _ = tokio::signal::ctrl_c().await;
    };
    let load = load::run(clients, &shape, pace, stop, || {});
    let mut bar = Bar::new(time.as_secs());
    tokio::pin!(load);
    let stats = loop {
        tokio::select! {
            stats = &mut load => break stats,
            () = tokio::time::sleep(Duration::from_secs(1)) => bar.step(),
        }
    };
    bar.end();
    clean(&client, &prefix, values.bool("auto-compact")).await?;
    if values.bool("auto-defrag") {
        defrag(session).await?;
    }
    let mut passed = stats.errors.is_empty();
    if !passed {
        print_errors(&stats);
    }
    let rate = stats.per_second();
    let shown = rate as u64 + 1;
    if rate / f64::from(per_second) <= SHARE_MIN {
        console::line(&format!("FAIL: Throughput too low: {shown} writes/s"));
        passed = false;
    } else {
        console::line(&format!("PASS: Throughput is {shown} writes/s"));
    }
    let slowest = stats.slowest();
    if slowest > SLOWEST_MAX {
        console::line(&format!("Slowest request took too long: {slowest:.6}s"));
        passed = false;
    } else {
        console::line(&format!("PASS: Slowest request took {slowest:.6}s"));
    }
    let deviation = stats.deviation();
    if deviation > DEVIATION_MAX {
        console::line(&format!("Stddev too high: {deviation:.6}s"));
        passed = false;
    } else {
        console::line(&format!("PASS: Stddev is {deviation:.6}s"));
    }
    if !passed {
        console::line("FAIL");
        return Err(Failure::silent(exit::ERROR));
    }
    console::line("PASS");
    Ok(())
}

async fn clean(client: &Client, prefix: &str, auto_compact: bool) -> Result<(), Failure> {
    match delete(client, prefix).await {
        Ok(revision) if auto_compact => compact(client, revision).await,
        Ok(_) => Ok(()),
        Err(status) => {
            console::line(&format!(
                "FAIL: Cleanup failed during key deletion: ERROR({})",
                describe(&status)
            ));
            Ok(())
        }
    }
}
