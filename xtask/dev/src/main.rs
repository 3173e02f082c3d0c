//! `ferrite-dev`: commands for developers. The library describes them.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use ferrite_dev::binaries::Profile;
use ferrite_dev::docker::Docker;
use ferrite_dev::error::{Error, Result};
use ferrite_dev::loopback::Loopback;
use ferrite_dev::testbed::Testbed;
use ferrite_dev::{binaries, cluster, image, sys, sysroot, walkthrough};

/// The image in docker-compose.yml.
const IMAGE: &str = "ferrite-etcd:latest";

#[derive(Parser)]
#[command(
    name = "ferrite-dev",
    about = "Ferrite's cluster on this machine, its walkthrough, its container image"
)]
struct Cli {
    #[command(subcommand)]
    command: What,
}

#[derive(Subcommand)]
enum What {
    /// Build the programs and run three members in this terminal (`etcdctl playground`)
    Cluster(ClusterArgs),
    /// Run the README's walkthrough as a test
    Walkthrough(WalkthroughArgs),
    /// Build the container image from programs of this tree
    Image(ImageArgs),
    /// If this machine has a newer glibc than the image, link all later builds against that of the image; needs Docker
    Sysroot {
        /// The processor, if it is not this machine's
        #[arg(long, value_parser = ["amd64", "arm64"])]
        arch: Option<String>,
    },
}

#[derive(Args)]
struct Programs {
    /// Directory with etcd, etcdctl and etcdutl [default: built from this tree]
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
}

#[derive(Args)]
struct ClusterArgs {
    #[command(flatten)]
    programs: Programs,
    /// The first of six ports [default: 2379 2380 22379 22380 32379 32380, or free ones]
    #[arg(long, value_name = "PORT")]
    base_port: Option<u16>,
    /// Directory of the members' data, which is kept between runs
    #[arg(long, value_name = "DIR", default_value = "default.cluster")]
    data_dir: PathBuf,
    /// Delete the members' data first
    #[arg(long)]
    fresh: bool,
    /// Show log lines as the members write them (JSON)
    #[arg(long)]
    raw: bool,
}

#[derive(Args)]
struct WalkthroughArgs {
    #[command(flatten)]
    programs: Programs,
    /// Three processes on this machine (the default)
    #[arg(long)]
    loopback: bool,
    /// Loopback: the etcdctl that measures pauses with 20 writes a second, if that of --bin-dir starts too slowly
    #[arg(long, value_name = "FILE", conflicts_with = "docker")]
    writer: Option<PathBuf>,
    /// The containers of docker-compose.yml
    #[arg(long, conflicts_with = "loopback")]
    docker: bool,
    /// Docker: the image to run
    #[arg(long, default_value = IMAGE)]
    image: String,
    /// Docker: build the image first, even if it exists
    #[arg(long)]
    build: bool,
    /// Docker: the Compose command [default: "docker compose", else "docker-compose"]
    #[arg(long, value_name = "COMMAND")]
    compose: Option<String>,
    /// Docker: remove containers that have the walkthrough's names
    #[arg(long)]
    force: bool,
    /// Maximum time without a successful write when the leader is stopped (ms)
    #[arg(long, value_name = "MS", default_value_t = 200)]
    leader_stop_limit: u64,
    /// Maximum time without a successful write when the leader is killed (ms)
    #[arg(long, value_name = "MS", default_value_t = 5000)]
    leader_kill_limit: u64,
    /// Maximum time without a successful write when a follower stops (ms)
    #[arg(long, value_name = "MS", default_value_t = 500)]
    follower_limit: u64,
    /// Maximum time for `member list` while a member is stopped (ms)
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    list_limit: u64,
    /// The programs are those of etcd 3.5: print results that only Ferrite guarantees without checking them
    #[arg(long)]
    etcd: bool,
}

#[derive(Args)]
struct ImageArgs {
    #[command(flatten)]
    programs: Programs,
    /// Name of the image
    #[arg(long, default_value = IMAGE)]
    tag: String,
    /// The base image [default: debian:bookworm-slim, else one made with debootstrap]
    #[arg(long, value_name = "IMAGE")]
    base: Option<String>,
    /// The Debian mirror for debootstrap [default: the one that this machine's apt uses]
    #[arg(long, value_name = "URL")]
    mirror: Option<String>,
    /// The processor of the programs in --bin-dir, if it is not this machine's
    #[arg(long, value_parser = ["amd64", "arm64"], requires = "bin_dir")]
    arch: Option<String>,
}

fn main() -> ExitCode {
    let answer = match Cli::parse().command {
        What::Cluster(args) => run_cluster(args),
        What::Walkthrough(args) => run_walkthrough(args),
        What::Image(args) => run_image(args),
        What::Sysroot { arch } => binaries::root()
            .and_then(|root| sysroot::provide(&root, arch.as_deref(), None))
            .map(|()| ExitCode::SUCCESS),
    };
    match answer {
        Ok(code) => code,
        Err(why) => {
            eprintln!("ferrite-dev: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run_cluster(args: ClusterArgs) -> Result<ExitCode> {
    let data_dir =
        std::path::absolute(&args.data_dir).map_err(Error::io(args.data_dir.display()))?;
    cluster::run(&cluster::Options {
        programs: binaries::locate(args.programs.bin_dir.as_deref(), Profile::Cluster)?,
        base_port: args.base_port,
        data_dir,
        fresh: args.fresh,
        raw: args.raw,
    })?;
    Ok(ExitCode::SUCCESS)
}

fn run_walkthrough(args: WalkthroughArgs) -> Result<ExitCode> {
    // Set the signal mask before any thread starts. The terminal's Ctrl-C also ends a build of the programs.
    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&interrupted);
    sys::on_signals(move |signal| {
        if signal != sys::SIGCONT && flag.swap(true, Ordering::Relaxed) {
            // Exit immediately at the second signal. The kernel then kills the child processes.
            std::process::exit(130);
        }
    })
    .map_err(Error::io("taking over signals"))?;

    let options = walkthrough::Options {
        leader_stop_limit: Duration::from_millis(args.leader_stop_limit),
        leader_kill_limit: Duration::from_millis(args.leader_kill_limit),
        follower_limit: Duration::from_millis(args.follower_limit),
        list_limit: Duration::from_millis(args.list_limit),
        etcd: args.etcd,
        log_dir: binaries::root()
            .map(|root| binaries::target_dir(&root))
            .unwrap_or_else(|_| std::env::temp_dir())
            .join("walkthrough-logs"),
        interrupted,
    };
    let mut testbed: Box<dyn Testbed> = if args.docker {
        let root = binaries::root()?;
        let testbed = Docker::new(&root, &args.image, args.compose.as_deref(), args.force)?;
        if args.build || !image::exists(&args.image) {
            let programs = programs_for_image(&root, &args.programs, None)?;
            image::build(&image::Options {
                root,
                programs,
                tag: args.image,
                base: None,
                mirror: None,
                architecture: None,
            })?;
        }
        Box::new(testbed)
    } else {
        Box::new(Loopback::new(
            &binaries::locate(args.programs.bin_dir.as_deref(), Profile::Release)?,
            args.writer,
            args.etcd,
        )?)
    };
    let report = walkthrough::run(testbed.as_mut(), options);
    Ok(if report.failures().is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Returns the directory with the given programs, or builds them for the glibc of the image.
fn programs_for_image(root: &Path, programs: &Programs, mirror: Option<&str>) -> Result<PathBuf> {
    if programs.bin_dir.is_none() {
        sysroot::provide(root, None, mirror)?;
    }
    binaries::locate(programs.bin_dir.as_deref(), Profile::Release)
}

fn run_image(args: ImageArgs) -> Result<ExitCode> {
    let root = binaries::root()?;
    image::build(&image::Options {
        programs: programs_for_image(&root, &args.programs, args.mirror.as_deref())?,
        root,
        tag: args.tag,
        base: args.base,
        mirror: args.mirror,
        architecture: args.arch,
    })?;
    Ok(ExitCode::SUCCESS)
}
