//! Heavy writers alone and beside a light one: what they lose, and how long the light one waits.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::servers::{Cluster, Program};
use crate::table::median;

/// Time before a measurement in which the writers already run.
const WARM_UP: Duration = Duration::from_secs(1);

/// The writers.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Load {
    /// Heavy writers. They share a connection to the leader, and each sends its next put when it has the response.
    #[arg(long, default_value_t = 4)]
    writers: usize,
    /// Size of their values.
    #[arg(long, default_value_t = 300_000)]
    bytes: usize,
    /// Pause of the light writer after each of its puts.
    #[arg(long, default_value_t = 1_000)]
    pause_ms: u64,
    /// Duration of each measurement.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
}

/// Measures three members of each program, and returns a Markdown table.
///
/// # Errors
/// A cluster does not start, or refuses a put.
pub async fn table(programs: &[Program], load: Load) -> Result<String> {
    let mut table = String::from(
        "| | heavy puts a second, alone | beside the light writer | light put: median, ms | slowest, ms |\n|---|---|---|---|---|\n",
    );
    for program in programs {
        let (alone, _) = measure(program, load, false).await?;
        let (beside, light) = measure(program, load, true).await?;
        let (usual, slowest) = (median(&light), light.iter().copied().fold(0.0, f64::max));
        let name = program.name;
        table += &format!("| {name} | {alone:.0} | {beside:.0} | {usual:.0} | {slowest:.0} |\n");
    }
    Ok(table)
}

/// Returns the heavy puts per second, and the latencies of the light ones in milliseconds.
async fn measure(program: &Program, load: Load, has_light: bool) -> Result<(f64, Vec<f64>)> {
    let cluster = Cluster::start(program, 3).await?;
    let endpoint = &cluster.endpoints()[cluster.leader().await?];
    let (heavy, mut light) = (
        Client::connect(endpoint).await?,
        Client::connect(endpoint).await?,
    );
    let start = Instant::now() + WARM_UP;
    let measured = start..start + Duration::from_secs(load.seconds);
    let value = Bytes::from(vec![b'v'; load.bytes]);
    let mut writers = JoinSet::new();
    for _ in 0..load.writers {
        let (mut client, value, measured) = (heavy.clone(), value.clone(), measured.clone());
        writers.spawn(async move {
            let mut count = 0_u32;
            while Instant::now() < measured.end {
                put(&mut client, value.clone()).await?;
                count += u32::from(measured.contains(&Instant::now()));
            }
            Result::Ok(count)
        });
    }
    let mut latencies = Vec::new();
    while has_light && Instant::now() < measured.end {
        let sent = Instant::now();
        put(&mut light, Bytes::from_static(b"light")).await?;
        if measured.contains(&sent) {
            latencies.push(sent.elapsed().as_secs_f64() * 1000.0);
        }
        tokio::time::sleep(Duration::from_millis(load.pause_ms)).await;
    }
    let count: u32 = writers.join_all().await.into_iter().sum::<Result<_>>()?;
    Ok((f64::from(count) / load.seconds as f64, latencies))
}

async fn put(client: &mut Client, value: Bytes) -> Result<()> {
    let request = pb::PutRequest {
        key: "flood".into(),
        value,
        ..Default::default()
    };
    let response = client.put(request).await;
    response
        .map(drop)
        .map_err(|status| Error::msg(format!("a put: {status}")))
}
