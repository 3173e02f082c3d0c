//! Benchmarks of Ferrite beside etcd, whose tables go into `BENCHMARKS.md`, and load generators for any server of the etcd API.
//!
//! `run` measures one workload against servers that already run. The other commands start the servers themselves.

mod api_connection;
mod background_load;
mod backup;
mod bad_disk;
mod capacity;
mod client;
mod closed_loop;
mod compare;
mod counts;
mod device_writes;
mod error;
mod exercise;
mod failover;
mod fixed_rate;
mod floor;
mod kubernetes;
mod large;
mod overload;
mod procstat;
mod production;
mod proxies;
mod report;
mod servers;
mod streams;
mod table;
mod workload;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::{Args, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use closed_loop::Measurement;
use error::{Error, Result};
use report::say;
use servers::{Conditions, Program};
use workload::{Run, Workload};

#[derive(Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Subcommand)]
enum Commands {
    /// One workload against servers that run already.
    Run(RunArgs),
    /// The most nodes of Kubernetes that three members of etcd and of Ferrite carry.
    Capacity(CapacityArgs),
    /// Twice that load, and pauses, lists and kills below it.
    Overload(OverloadArgs),
    /// The load of Kubernetes at fixed rates under the conditions of production, on etcd, Ferrite and the floor.
    Production(ProductionArgs),
    /// One measurement of that load, with the size and the conditions that the flags name.
    Kubernetes(KubernetesArgs),
    /// One member with a large database: its restart, its compactions and a new learner.
    Large(LargeArgs),
    /// One process of the floor.
    #[command(hide = true)]
    FloorMember(floor::MemberArgs),
    /// Clients that send again as soon as they are answered, on etcd and Ferrite in turn.
    Compare(CompareArgs),
    /// What the clients of a member see while its syncs are slow or hang, with etcd and with Ferrite.
    BadDisk(TimedArgs),
    /// The bytes that a member of a quiet cluster writes to a loop device, and its restart after `kill -9`. It needs root.
    DeviceWrites(TimedArgs),
    /// How long a client that repeats its put every 250 ms waits after `kill -9` of the leader, with Ferrite and with etcd.
    Failover(FailoverArgs),
    /// What `etcdutl backup` costs: the time of a restore, CPU time and memory.
    Backup(backup::BackupArgs),
    /// The instructions, allocations, system calls, copies and wake-ups of single requests. It needs valgrind.
    Counts(CountsArgs),
    /// Each kind of request for a short time, without figures: the load for a build with a profile.
    Exercise(Ferrite),
}

/// The two programs that are compared.
#[derive(Args)]
struct Programs {
    /// The directory with etcd's program `etcd`.
    #[arg(long, env = "ETCD_ORACLE_DIR")]
    oracle: PathBuf,
    #[command(flatten)]
    ferrite: Ferrite,
}

#[derive(Args)]
struct Ferrite {
    /// The directory with Ferrite's program `etcd`; without it the one beside this program, built anew under cargo.
    #[arg(long)]
    ferrite: Option<PathBuf>,
    #[command(flatten)]
    conditions: Conditions,
}

impl Ferrite {
    fn program(&self) -> Result<Program> {
        let dir = match &self.ferrite {
            Some(dir) => dir.clone(),
            None => build_ferrite()?,
        };
        self.with_conditions(Program::in_dir("Ferrite", &dir))
    }

    fn with_conditions(&self, program: Result<Program>) -> Result<Program> {
        Ok(Program {
            conditions: self.conditions,
            ..program?
        })
    }
}

impl Programs {
    /// etcd's program and Ferrite's.
    fn both(&self) -> Result<[Program; 2]> {
        let etcd = (self.ferrite).with_conditions(Program::in_dir("etcd", &self.oracle))?;
        Ok([etcd, self.ferrite.program()?])
    }
}

#[derive(Args)]
struct Packaged {
    /// Measure Ferrite's packaged program `etcd` in this directory too.
    #[arg(long)]
    packaged: Option<PathBuf>,
}

impl Packaged {
    fn program(&self, like: &Ferrite) -> Result<Option<Program>> {
        let program = |dir| like.with_conditions(Program::in_dir("Ferrite, packaged", dir));
        self.packaged.as_deref().map(program).transpose()
    }
}

/// Where tables go.
#[derive(Args)]
struct Output {
    /// Write the tables into this document, between the lines that name them, instead of printing them.
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
    /// The name in those lines, if it is not that of the command.
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
}

impl Output {
    fn publish(&self, name: &str, tables: &str) -> Result<()> {
        let Some(path) = &self.write else {
            say(tables.trim_end());
            return Ok(());
        };
        let document = std::fs::read_to_string(path)
            .map_err(Error::io(format!("reading {}", path.display())))?;
        let name = self.table.as_deref().unwrap_or(name);
        std::fs::write(path, table::replace(&document, name, tables)?)
            .map_err(Error::io(format!("writing {}", path.display())))
    }
}

#[derive(Args)]
struct ProductionArgs {
    #[command(flatten)]
    programs: Programs,
    #[command(flatten)]
    length: production::Length,
    #[command(flatten)]
    output: Output,
}

impl ProductionArgs {
    fn run(&self) -> Result<()> {
        let programs = self.programs.both()?;
        let table = until_interrupted(production::steady(&programs, self.length))?;
        let runs = medians(self.length.runs, false);
        (self.output).publish("production", &headed(&programs, &runs, &table))
    }
}

#[derive(Args)]
struct CapacityArgs {
    #[command(flatten)]
    programs: Programs,
    #[command(flatten)]
    packaged: Packaged,
    /// Seconds of each run.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    #[command(flatten)]
    output: Output,
}

impl CapacityArgs {
    fn run(&self) -> Result<()> {
        let programs = self.programs.both()?;
        let mut all = programs.to_vec();
        all.extend(self.packaged.program(&self.programs.ferrite)?);
        let table = until_interrupted(capacity::table(
            &all,
            std::time::Duration::from_secs(self.seconds),
        ))?;
        let runs = format!("; runs of {} seconds", self.seconds);
        self.output
            .publish("capacity", &headed(&programs, &runs, &table))
    }
}

#[derive(Args)]
struct CountsArgs {
    #[command(flatten)]
    ferrite: Ferrite,
    /// Keep the profiles of callgrind in this directory.
    #[arg(long)]
    profiles: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

impl CountsArgs {
    fn run(&self) -> Result<()> {
        let (program, temporary) = (self.ferrite.program()?, servers::temporary_dir()?);
        let table = until_interrupted(counts::table(
            &program,
            self.profiles.as_deref().unwrap_or(temporary.path()),
        ))?;
        self.output
            .publish("counts", &format!("{}.\n\n{table}", commit_of(&program)))
    }
}

#[derive(Args)]
struct OverloadArgs {
    #[command(flatten)]
    ferrite: Ferrite,
    #[command(flatten)]
    options: overload::Options,
}

#[derive(Args)]
struct KubernetesArgs {
    #[command(flatten)]
    packaged: Packaged,
    #[command(flatten)]
    ferrite: Ferrite,
    /// Measure the program `etcd` in this directory too.
    #[arg(long)]
    oracle: Option<PathBuf>,
    /// Measure the floor too.
    #[arg(long)]
    floor: bool,
    #[command(flatten)]
    row: production::Row,
    #[command(flatten)]
    length: production::Length,
}

#[derive(Args)]
struct LargeArgs {
    #[command(flatten)]
    programs: Programs,
    #[command(flatten)]
    size: large::Size,
    #[command(flatten)]
    output: Output,
}

impl LargeArgs {
    fn run(&self) -> Result<()> {
        let programs = self.programs.both()?;
        let table = until_interrupted(large::table(&programs, self.size))?;
        self.output.publish("large", &headed(&programs, "", &table))
    }
}

#[derive(Args)]
struct FailoverArgs {
    #[command(flatten)]
    programs: Programs,
    /// Kills of each cluster's leader.
    #[arg(long, default_value_t = 20)]
    kills: usize,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
struct TimedArgs {
    #[command(flatten)]
    programs: Programs,
    /// For how long to measure.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
struct RunArgs {
    /// Server addresses, host:port; connections go round them in turn.
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    endpoints: Vec<String>,
    /// Concurrent clients, one operation in flight each.
    #[arg(long, global = true, default_value_t = 64)]
    clients: usize,
    /// HTTP/2 connections the clients share (at most one each).
    #[arg(long, global = true, default_value_t = 8)]
    conns: usize,
    /// Measured operations.
    #[arg(long, global = true, default_value_t = 100_000)]
    total: u64,
    /// Unmeasured operations before them.
    #[arg(long, global = true, default_value_t = 5_000)]
    warmup: u64,
    /// Worker threads of the load generator; 1 is a current-thread runtime.
    #[arg(long, global = true, default_value_t = 1)]
    threads: usize,
    /// Process ids of the servers, for CPU, memory and disk figures.
    #[arg(long, global = true, value_delimiter = ',')]
    server_pids: Vec<u32>,
    /// One JSON object on stdout instead of text.
    #[arg(long, global = true)]
    json: bool,
    /// Free text copied into the report.
    #[arg(long, global = true, default_value = "")]
    label: String,
    #[command(subcommand)]
    workload: Workload,
}

#[derive(Args)]
struct CompareArgs {
    #[command(flatten)]
    programs: Programs,
    /// A third of the operations, and a restart with fewer keys.
    #[arg(long)]
    quick: bool,
    /// Runs of every cell on each server.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Only rows whose name ("put 256 B x64") contains one of these.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Cluster sizes.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3])]
    members: Vec<usize>,
    /// Keys in the database of the restart test, 0 to leave it out (default 1000000, quick 100000).
    #[arg(long)]
    restart_keys: Option<u64>,
    /// Every run as a JSON line, appended to this file.
    #[arg(long)]
    json: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

/// The load generator shares the processors with the servers, and this allocator takes less of them than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let done = match cli.command {
        Commands::Run(args) => run(args),
        Commands::Capacity(args) => args.run(),
        Commands::Overload(args) => args
            .ferrite
            .program()
            .and_then(|program| until_interrupted(overload::run(&program, &args.options))),
        Commands::Counts(args) => args.run(),
        Commands::Compare(args) => compare(&args),
        Commands::Production(args) => args.run(),
        Commands::Kubernetes(args) => kubernetes(&args),
        Commands::FloorMember(args) => floor::serve(&args).map_err(Error::io("serving")),
        Commands::BadDisk(args) => timed("bad-disk", &args, bad_disk::run),
        Commands::DeviceWrites(args) => timed("device-writes", &args, device_writes::run),
        Commands::Large(args) => args.run(),
        Commands::Failover(args) => failover(&args),
        Commands::Backup(args) => until_interrupted(backup::run(&args)),
        Commands::Exercise(ferrite) => ferrite
            .program()
            .and_then(|program| until_interrupted(exercise::run(&program))),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("ferrite-bench: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: RunArgs) -> Result<()> {
    let run = Run {
        workload: args.workload,
        endpoints: args.endpoints,
        clients: args.clients,
        connections: args.conns,
        measurement: Measurement {
            pids: args.server_pids,
            total: args.total,
            warmup: args.warmup,
        },
        label: args.label,
    };
    let report = runtime(args.threads)?.block_on(run.measure())?;
    report.print(args.json);
    Ok(())
}

fn timed(
    name: &str,
    args: &TimedArgs,
    run: impl AsyncFnOnce(&[Program], std::time::Duration) -> Result<String>,
) -> Result<()> {
    let programs = args.programs.both()?;
    let long = std::time::Duration::from_secs(args.seconds.max(1));
    let table = until_interrupted(run(&programs, long))?;
    args.output.publish(name, &headed(&programs, "", &table))
}

fn failover(args: &FailoverArgs) -> Result<()> {
    let programs = args.programs.both()?;
    let table = until_interrupted(failover::run(&programs, args.kills.max(1)))?;
    args.output
        .publish("failover", &headed(&programs, "", &table))
}

fn kubernetes(args: &KubernetesArgs) -> Result<()> {
    let mut programs = Vec::new();
    if let Some(dir) = &args.oracle {
        programs.push(args.ferrite.with_conditions(Program::in_dir("etcd", dir))?);
    }
    programs.push(args.ferrite.program()?);
    programs.extend(args.packaged.program(&args.ferrite)?);
    until_interrupted(production::measure(
        &programs,
        args.floor,
        args.row,
        args.length,
    ))
    .map(drop)
}

fn compare(args: &CompareArgs) -> Result<()> {
    let restart_keys = match args.restart_keys {
        Some(keys) => keys,
        None if args.quick => 100_000,
        None => 1_000_000,
    };
    let options = compare::Options {
        programs: args.programs.both()?,
        runs: args.runs.max(1),
        quick: args.quick,
        rows: args.rows.clone(),
        members: args.members.clone(),
        restart_keys,
        json: args.json.clone(),
    };
    let sections = until_interrupted(compare::run(&options))?;
    let runs = medians(options.runs, options.quick);
    let tables = headed(&options.programs, &runs, &table::render(&sections));
    args.output.publish("compare", &tables)
}

/// Runs a measurement until it ends, or until the user ends this program. The servers end with it, and their data is
/// removed.
fn until_interrupted<T>(measurement: impl Future<Output = Result<T>>) -> Result<T> {
    runtime(1)?.block_on(async {
        tokio::select! {
            done = measurement => done,
            () = interrupted() => Err(Error::Interrupted),
        }
    })
}

/// Tables below a line that says what was measured where.
fn headed([etcd, ferrite]: &[Program; 2], runs: &str, tables: &str) -> String {
    let version = format!(
        "etcd {}, {}",
        stated(&etcd.path, "etcd Version: "),
        commit_of(ferrite)
    );
    let machine = machine();
    format!("{version}; {machine}{runs}.\n\n{}", tables.trim_start())
}

fn medians(runs: usize, quick: bool) -> String {
    let quick = if quick { " (--quick)" } else { "" };
    format!("; medians of {runs} runs in turn{quick}")
}

fn runtime(threads: usize) -> Result<tokio::runtime::Runtime> {
    if threads <= 1 {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
    } else {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .enable_all()
            .build()
    }
    .map_err(Error::io("starting the runtime"))
}

/// Ends when the user asks to end.
async fn interrupted() {
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    let [Ok(mut int), Ok(mut term), Ok(mut hup)] = kinds.map(signal) else {
        // Without handlers the default action ends this program, and the kernel the servers.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = int.recv() => {}
        _ = term.recv() => {}
        _ = hup.recv() => {}
    }
}

/// The folder with Ferrite's server, which is that of this program. Under cargo it is brought up to date first.
fn build_ferrite() -> Result<PathBuf> {
    let own = std::env::current_exe().map_err(Error::io("finding this program"))?;
    let dir = own.parent().map(Path::to_path_buf).unwrap_or_default();
    if let Some(cargo) = std::env::var_os("CARGO") {
        let built = Command::new(cargo)
            .args(["build", "--release", "--quiet", "-p", "ferrite-server"])
            .status()
            .map_err(Error::io("building Ferrite's server"))?;
        if !built.success() {
            return Err(Error::msg("Ferrite's server does not build"));
        }
    }
    if !dir.ends_with("release") {
        return Err(Error::msg(
            "a comparison wants release builds: cargo run --release -p ferrite-bench -- compare",
        ));
    }
    Ok(dir)
}

fn commit_of(ferrite: &Program) -> String {
    format!("Ferrite at commit `{}`", stated(&ferrite.path, "Git SHA: "))
}

/// What `etcd --version` prints after this label.
fn stated(program: &Path, label: &str) -> String {
    let output = Command::new(program).arg("--version").output();
    let text = output.map(|output| output.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let value = text.lines().find_map(|line| line.strip_prefix(label));
    value.unwrap_or("unknown").to_owned()
}

/// What kind of machine this is, without its name.
fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let kind = if info.contains("hypervisor") {
        "virtual machine"
    } else {
        "machine"
    };
    let model = info.lines().find(|line| line.starts_with("model name"));
    let model = model.and_then(|line| line.split_once(':'));
    let model = model.map_or("an unknown processor", |it| it.1.trim());
    format!("{cores}-core {kind} with {model}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_is_valid() {
        use clap::CommandFactory as _;
        Cli::command().debug_assert();
    }
}
