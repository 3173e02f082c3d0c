//! A seeded simulator of whole clusters. It runs the production stages in one thread, with a simulated network,
//! disks and clocks, and checks every step.
//!
//! A run depends only on its seed. Call [`run`] to start one. `scheduler` decides what happens next in the
//! [`world`], [`member`] contains a member and its disk, and [`plan`] selects the faults. [`model`] and [`safety`]
//! check every step, and `history` checks what clients have seen. [`injected_bug`] contains bugs that these
//! checkers must find. In some seeds, `aimed_faults` adds faults at chosen moments. Some seeds run `mistakes` instead, in which disks
//! are lost and operators err, and some `two_sites`.

mod aim;
mod aimed_faults;
mod between_entries;
mod clients;
mod clock;
mod damage;
mod digest;
mod executor;
mod faults;
mod final_check;
mod firewall;
mod history;
mod host;
pub mod injected_bug;
mod lease_history;
mod leases;
mod log_scrub;
mod maintenance;
pub mod member;
mod mistakes;
pub mod model;
mod moments;
mod network;
mod operator;
mod pacing;
mod peer_ports;
pub mod plan;
pub mod prng;
mod repair;
pub mod safety;
mod scheduler;
mod stage;
mod starts;
mod tokens;
mod turns;
mod two_sites;
mod versions;
mod watchers;
pub mod world;

pub use injected_bug::InjectedBug;
use mistakes::Scene;
pub use plan::Stats;

/// The result of a simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Simulated time in microseconds.
    pub simulated_us: u64,
    /// Number of events by kind. With the feature `mutations`, the name of each `rare_branch!` is a kind too.
    pub stats: Stats,
    /// Checksum over all events in order. Equal seeds give equal checksums.
    pub trace: u64,
    /// The first violation, if there is one.
    pub violation: Option<String>,
}

/// Returns the command that repeats a seed.
pub fn replay(seed: u64, injected_bug: Option<InjectedBug>) -> String {
    let features = match injected_bug {
        Some(InjectedBug::InProduction(_)) => " --features mutations",
        _ => "",
    };
    let mutation = injected_bug.map_or_else(String::new, |mutation| {
        format!(" --mutation {}", mutation.name())
    });
    format!(
        "cargo run --profile sim -p ferrite-sim{features} -- --start {seed} --seeds 1{mutation}"
    )
}

/// Runs one seed. A panic of production code counts as a violation, if the build unwinds panics.
pub fn run(seed: u64, injected_bug: Option<InjectedBug>) -> Report {
    ferrite_injected_bugs::enable(injected_bug.map(|bug| match bug {
        InjectedBug::InProduction(name) => name,
        _ => "a bug of the simulator",
    }));
    let run = || match seed % 20 {
        0 | 5 | 10 => mistakes::run(seed, Scene::Static),
        15 => mistakes::run(seed, Scene::Founders),
        9 | 19 => mistakes::run(seed, Scene::Joins),
        4 => two_sites::run(seed),
        rest => world::World::new(seed, injected_bug, matches!(rest % 5, 1 | 3)).run(),
    };
    let mut report = std::panic::catch_unwind(run).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no text");
        Report {
            simulated_us: 0,
            stats: Stats::default(),
            trace: 0,
            violation: Some(format!("panicked: {text}")),
        }
    });
    ferrite_injected_bugs::enable(None);
    report.stats.add(&take_rare_branches());
    report
}

/// Returns the rare branches that this thread has reached since the last call.
fn take_rare_branches() -> Stats {
    #[cfg(feature = "mutations")]
    return Stats(ferrite_injected_bugs::RARE_BRANCHES.take());
    #[cfg(not(feature = "mutations"))]
    Stats::default()
}
