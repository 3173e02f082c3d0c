//! One flipped bit in a large database: how long its repair takes, and how much another member sends for it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use ferrite_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::large::{fill, object_key, status};
use crate::servers::{Cluster, Program};

/// The key whose value is damaged. It is written last, so that the repair reads the whole index file.
const KEY: &str = "/damaged-by-the-benchmark";
/// Longest wait for a scrub or a repair.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Size of one read in the search for the key, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// The content of the database.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Size {
    /// Number of keys. The defaults give 5 GiB on each of two members.
    #[arg(long, default_value_t = 860_000)]
    keys: u64,
    /// Length of each value.
    #[arg(long, default_value_t = 6000)]
    value_bytes: usize,
}

/// Returns the figures as a table. The time runs from the read that meets the damage to the first one that succeeds.
pub async fn table(program: &Program, size: Size) -> Result<String> {
    let mut cluster = Cluster::start_with_quota(program, 2, u64::MAX / 2).await?;
    let (endpoint, data_dir) = (cluster.endpoints().remove(0), cluster.data_dir(0));
    fill(&endpoint, size.keys, size.value_bytes, |n| {
        (object_key("pods", n), 0)
    })
    .await?;
    fill(&endpoint, 1, size.value_bytes, |_| (KEY.to_owned(), 0)).await?;
    // The restart commits everything. Its scrub must not find the damage before the read does.
    cluster.restart().await?;
    let log = || std::fs::read_to_string(data_dir.with_extension("log")).unwrap_or_default();
    wait_for("the scrub", async || {
        log().matches("finished scrub").count() > 1
    })
    .await?;
    flip(&data_dir.join("member/snap/db")).map_err(Error::io("damaging the database"))?;

    let mut client = Client::connect(&endpoint).await?;
    let request = pb::RangeRequest {
        key: KEY.into(),
        ..Default::default()
    };
    let took = wait_for("the repair", async || {
        client.range(request.clone()).await.is_ok()
    })
    .await?;
    wait_for("the report", async || {
        log().contains("the database is sound again")
    })
    .await?;
    let sent = |line: &str| {
        serde_json::from_str::<serde_json::Value>(line).ok()?["fetched-bytes"].as_u64()
    };
    let sent = log()
        .lines()
        .find_map(sent)
        .ok_or_else(|| Error::msg("the member has fetched a whole database"))?;
    Ok(format!(
        "| database file, MiB | repair, s | bytes of pairs sent |\n|---:|---:|---:|\n| {} | {:.2} | {sent} |",
        status(&mut client).await?.db_size >> 20,
        took.as_secs_f64()
    ))
}

async fn wait_for(what: &str, mut is_done: impl AsyncFnMut() -> bool) -> Result<Duration> {
    let started = Instant::now();
    while !is_done().await {
        if started.elapsed() > WAIT_MAX {
            return Err(Error::msg(format!("{what} does not end")));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(started.elapsed())
}

/// Flips a bit in the stored pair of [`KEY`]. The search begins at the end of the file.
fn flip(database: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(database)?;
    let mut bytes = vec![0; CHUNK_BYTES + KEY.len()];
    for chunk in (0..=file.metadata()?.len() / CHUNK_BYTES as u64).rev() {
        let offset = chunk * CHUNK_BYTES as u64;
        let length = file.read_at(&mut bytes, offset)?;
        if let Some(at) = bytes[..length]
            .windows(KEY.len())
            .position(|window| window == KEY.as_bytes())
        {
            return file.write_all_at(&[bytes[at] ^ 1], offset + at as u64);
        }
    }
    Err(io::ErrorKind::NotFound.into())
}
