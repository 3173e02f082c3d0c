//! What continuous backups cost: the time of a restore, the processor time of `etcdutl backup run` next to that of the
//! leader, and the memory of each command for databases of different sizes.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::ValueEnum;
use ferrite_launch::{self as launch, Process, kill_with_parent};
use ferrite_proto::etcdserverpb as pb;
use ferrite_proto::etcdserverpb::request_op::Request;

use crate::client::Client;
use crate::closed_loop::{closed_loop, mix, put_request};
use crate::error::{Error, Result};
use crate::procstat::{Meter, sample};
use crate::report::say;
use crate::servers::{Cluster, Program};

/// Keys of the restored database, and changes after its full snapshot.
const KEYS: u64 = 1_000_000;
/// Size of a value, except in the measurement of memory.
const VALUE_BYTES: usize = 256;
/// Puts in one transaction while a database is filled.
const TXN_PUTS: u64 = 100;
/// Concurrent clients, and their connections.
const CLIENTS: usize = 64;
const CONNECTIONS: usize = 8;
/// Puts per second next to which `backup run` is measured, and for how long.
const RATE: u64 = 5_000;
const LOAD_SECONDS: u64 = 30;
/// Size of a value in the measurement of memory.
const LARGE_VALUE_BYTES: usize = 1024;
/// Changes after the full snapshot in the measurement of memory.
const LATER_CHANGES: u64 = 100_000;
/// Time limit for each step.
const STEP_MAX: Duration = Duration::from_secs(600);

/// The options of `backup`.
#[derive(clap::Args)]
pub struct BackupArgs {
    /// The directory with Ferrite's programs `etcd` and `etcdutl`; without it the one beside this program.
    #[arg(long)]
    ferrite: Option<PathBuf>,
    /// What to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Restore, Part::Load, Part::Memory])]
    parts: Vec<Part>,
    /// Sizes of the databases in the measurement of memory, in MiB.
    #[arg(long, value_delimiter = ',', default_values_t = [512, 2048])]
    sizes: Vec<u64>,
}

/// A measurement.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The time to restore a million keys and a million later changes.
    Restore,
    /// The processor time of `backup run` at 5,000 puts a second on three members.
    Load,
    /// The memory of `run`, `verify` and `restore`.
    Memory,
}

/// Measures and prints a table.
///
/// # Errors
/// A program is missing or fails.
pub async fn run(args: &BackupArgs) -> Result<()> {
    let ferrite = match &args.ferrite {
        Some(dir) => dir.clone(),
        None => {
            let own = std::env::current_exe().map_err(Error::io("finding this program"))?;
            own.parent().map(Path::to_path_buf).unwrap_or_default()
        }
    };
    let program = Program::in_dir("Ferrite", &ferrite)?;
    let tool = ferrite.join("etcdutl");
    if !tool.is_file() {
        return Err(Error::msg(format!(
            "there is no {}: cargo build --release -p ferrite-server -p ferrite-utl",
            tool.display()
        )));
    }
    say("| `etcdutl backup` | |\n|---|---|");
    for part in &args.parts {
        match part {
            Part::Restore => restore(&program, &tool).await?,
            Part::Load => load(&program, &tool).await?,
            Part::Memory => {
                for size in &args.sizes {
                    memory(&program, &tool, *size).await?;
                }
            }
        }
    }
    Ok(())
}

async fn restore(program: &Program, tool: &Path) -> Result<()> {
    let cluster = Cluster::start(program, 1).await?;
    let clients = clients(&cluster).await?;
    fill(&clients, KEYS, VALUE_BYTES).await?;
    let backup = Backup::start(tool, &cluster).await?;
    let begun = Instant::now();
    change(&clients, KEYS, KEYS, None).await?;
    let rate = KEYS as f64 / begun.elapsed().as_secs_f64();
    let late = backup.saved(&clients).await?;
    say(&format!(
        "| everything saved after {KEYS} puts at {rate:.0}/s | {:.1} s after the last |",
        late.as_secs_f64()
    ));
    let (took, peak) = backup.restore().await?;
    say(&format!(
        "| `restore` of {KEYS} keys and {KEYS} later changes | {:.1} s, {peak:.0} MiB |",
        took.as_secs_f64()
    ));
    Ok(())
}

async fn load(program: &Program, tool: &Path) -> Result<()> {
    let cluster = Cluster::start(program, 3).await?;
    let clients = clients(&cluster).await?;
    let backup = Backup::start(tool, &cluster).await?;
    let leader = cluster.leader().await?;
    let meter = Meter::start(&[cluster.pids()[leader], backup.run.id()])?;
    change(&clients, RATE * LOAD_SECONDS, KEYS, Some(RATE)).await?;
    let (_, used) = meter.stop()?;
    let late = backup.saved(&clients).await?;
    let of_core = |index: usize| used[index].cpu_s / LOAD_SECONDS as f64 * 100.0;
    say(&format!(
        "| CPU of `run` at {RATE} puts/s on three members | {:.1} % of a core, {:.1} % of what the leader uses ({:.0} %) |",
        of_core(1),
        used[1].cpu_s / used[0].cpu_s * 100.0,
        of_core(0),
    ));
    say(&format!(
        "| everything saved | {:.1} s after the last put |",
        late.as_secs_f64()
    ));
    Ok(())
}

async fn memory(program: &Program, tool: &Path, mib: u64) -> Result<()> {
    let cluster = Cluster::start(program, 1).await?;
    let clients = clients(&cluster).await?;
    let keys = mib * 1024 * 1024 / LARGE_VALUE_BYTES as u64;
    fill(&clients, keys, LARGE_VALUE_BYTES).await?;
    let backup = Backup::start(tool, &cluster).await?;
    change(&clients, LATER_CHANGES, keys, None).await?;
    // With a compaction, `verify` has to know which revisions it keeps.
    let request = pb::CompactionRequest {
        revision: revision(&clients).await? - 1,
        physical: false,
    };
    let compacted = clients[0].clone().compact(request).await;
    compacted.map_err(Error::call("compacting"))?;
    backup.saved(&clients).await?;
    let peak = sample(backup.run.id())?.peak_rss_kib as f64 / 1024.0;
    let (verified, verify) = backup.verify().await?;
    let (restored, restore) = backup.restore().await?;
    say(&format!(
        "| largest memory with {mib} MiB in {keys} keys | `run` {peak:.0} MiB, `verify` {verify:.0} MiB ({:.0} s), `restore` {restore:.0} MiB ({:.0} s) |",
        verified.as_secs_f64(),
        restored.as_secs_f64(),
    ));
    Ok(())
}

async fn clients(cluster: &Cluster) -> Result<Vec<Client>> {
    let endpoints = cluster.endpoints();
    let mut connections = Vec::new();
    for endpoint in endpoints.iter().cycle().take(CONNECTIONS) {
        connections.push(Client::connect(endpoint).await?);
    }
    Ok(connections.iter().cycle().take(CLIENTS).cloned().collect())
}

fn key(n: u64) -> Bytes {
    format!("backup/{n:012}").into()
}

/// A value that does not compress, different for each number.
fn value(n: u64, bytes: usize) -> Bytes {
    let words = (0..bytes.div_ceil(8) as u64).flat_map(|i| mix(mix(n) ^ i).to_le_bytes());
    words.take(bytes).collect()
}

/// Writes this number of keys in large transactions.
async fn fill(clients: &[Client], keys: u64, bytes: usize) -> Result<()> {
    let filled = closed_loop(
        clients,
        0,
        keys / TXN_PUTS,
        move |mut client, txn| async move {
            let puts = (txn * TXN_PUTS..(txn + 1) * TXN_PUTS).map(|n| pb::RequestOp {
                request: Some(Request::RequestPut(put_request(key(n), &value(n, bytes)))),
            });
            let request = pb::TxnRequest {
                success: puts.collect(),
                ..Default::default()
            };
            let done = client.txn(request).await.map(drop);
            (client, done)
        },
    );
    no_errors(filled.await.first_error)
}

/// Puts random ones of the keys, as fast as possible or at a rate per second.
async fn change(clients: &[Client], puts: u64, keys: u64, rate: Option<u64>) -> Result<()> {
    let begun = tokio::time::Instant::now();
    let changed = closed_loop(clients, 0, puts, move |mut client, n| async move {
        if let Some(rate) = rate {
            tokio::time::sleep_until(begun + Duration::from_micros(n * 1_000_000 / rate)).await;
        }
        let request = put_request(key(mix(n) % keys), &value(n + keys, VALUE_BYTES));
        let done = client.put(request).await.map(drop);
        (client, done)
    });
    no_errors(changed.await.first_error)
}

fn no_errors(first: Option<String>) -> Result<()> {
    first.map_or(Ok(()), |error| Err(Error::msg(error)))
}

async fn revision(clients: &[Client]) -> Result<i64> {
    let request = pb::RangeRequest {
        key: "\0".into(),
        ..Default::default()
    };
    let response = clients[0].clone().range(request).await;
    let response = response.map_err(Error::call("reading the revision"))?;
    Ok(response.header.unwrap_or_default().revision)
}

/// A running `backup run`, and its folder.
struct Backup {
    tool: PathBuf,
    endpoints: String,
    run: Process,
    // After the process: it ends before its folder goes.
    dir: tempfile::TempDir,
}

impl Backup {
    /// Starts a backup and waits for its first full snapshot.
    async fn start(tool: &Path, cluster: &Cluster) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("ferrite-bench-backup-")
            .tempdir()
            .map_err(Error::io("making a temporary folder"))?;
        let endpoints = cluster.endpoints().join(",");
        let command = command(tool, "run", dir.path(), &["--endpoints", &endpoints]);
        let backup = Self {
            tool: tool.to_owned(),
            endpoints,
            run: spawn(command, dir.path())?,
            dir,
        };
        let log = backup.dir.path().join("log");
        backup
            .wait(|| {
                let log = std::fs::read_to_string(&log).unwrap_or_default();
                log.contains("saved a full snapshot")
            })
            .await?;
        Ok(backup)
    }

    async fn wait(&self, mut is_done: impl FnMut() -> bool) -> Result<()> {
        let begun = Instant::now();
        while !is_done() {
            if begun.elapsed() > STEP_MAX {
                let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
                return Err(Error::msg(format!("the backup hangs: {log}")));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Waits until everything is saved; returns how long that took.
    async fn saved(&self, clients: &[Client]) -> Result<Duration> {
        let begun = Instant::now();
        let last = revision(clients).await?;
        let state = self.dir.path().join("backup/state.json");
        self.wait(|| {
            let state = std::fs::read(&state).unwrap_or_default();
            let state: serde_json::Value = serde_json::from_slice(&state).unwrap_or_default();
            state["revision"]
                .as_i64()
                .is_some_and(|saved| saved >= last)
        })
        .await?;
        Ok(begun.elapsed())
    }

    async fn verify(&self) -> Result<(Duration, f64)> {
        self.finish("verify", &["--endpoints", &self.endpoints])
            .await
    }

    async fn restore(&self) -> Result<(Duration, f64)> {
        let data_dir = self.dir.path().join("restored").display().to_string();
        self.finish("restore", &["--data-dir", &data_dir]).await
    }

    /// Runs a subcommand to its end. Returns its duration and its largest memory in MiB.
    async fn finish(&self, what: &str, arguments: &[&str]) -> Result<(Duration, f64)> {
        let command = command(&self.tool, what, self.dir.path(), arguments);
        let begun = Instant::now();
        let mut running = spawn(command, self.dir.path())?;
        let mut peak = 0;
        loop {
            // A process that has ended has no memory.
            peak = sample(running.id()).map_or(peak, |sample| peak.max(sample.peak_rss_kib));
            let ended = running.try_wait().map_err(Error::io("waiting"))?;
            if let Some(status) = ended {
                if !status.success() {
                    let log = std::fs::read_to_string(self.dir.path().join("log"));
                    let log = log.unwrap_or_default();
                    return Err(Error::msg(format!("{what} failed: {log}")));
                }
                return Ok((begun.elapsed(), peak as f64 / 1024.0));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

fn command(tool: &Path, what: &str, dir: &Path, arguments: &[&str]) -> Command {
    let mut command = launch::command(tool);
    command
        .args(["backup", what])
        .arg(dir.join("backup"))
        .args(arguments)
        .env("TMPDIR", dir);
    command
}

fn spawn(mut command: Command, dir: &Path) -> Result<Process> {
    launch::log_to(&mut command, &dir.join("log")).map_err(Error::io("opening the log"))?;
    command.stdout(Stdio::null());
    kill_with_parent(&mut command);
    let child = command.spawn().map_err(Error::io("starting etcdutl"))?;
    Ok(Process(child))
}
