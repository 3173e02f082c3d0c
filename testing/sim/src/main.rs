//! `ferrite-sim --seeds N [--start S] [--step D] [--threads T] [--mutation NAME]`: runs simulations in several threads, one in
//! each, and prints the command that repeats a failure.
#![allow(clippy::print_stdout)] // a program for the command line

use std::cell::Cell;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use ferrite_sim::{InjectedBug, Stats, replay, run};

const USAGE: &str = "usage: ferrite-sim [--seeds N] [--start S] [--step D] [--threads T] [--mutation NAME] [--verbose]";
/// Number of simulations between two lines about the progress.
const TELL_EVERY: u64 = 500;

struct Options {
    seeds: u64,
    start: u64,
    step: u64,
    threads: usize,
    mutation: Option<InjectedBug>,
    verbose: bool,
}

fn parse() -> Result<Options, String> {
    let mut options = Options {
        seeds: 1,
        start: 1,
        step: 1,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        mutation: None,
        verbose: false,
    };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{flag} wants a value"));
        match flag.as_str() {
            "--seeds" => options.seeds = number(&value()?)?,
            "--start" => options.start = number(&value()?)?,
            "--step" => options.step = number(&value()?)?.max(1),
            "--threads" => {
                options.threads = usize::try_from(number(&value()?)?).unwrap_or(1).max(1);
            }
            "--verbose" => options.verbose = true,
            "--mutation" => {
                let name = value()?;
                options.mutation = Some(
                    InjectedBug::named(&name)
                        .ok_or_else(|| format!("no mutation {name}: {}", names()))?,
                );
            }
            _ => return Err(format!("unknown flag {flag}")),
        }
    }
    Ok(options)
}

fn names() -> String {
    let names: Vec<String> = InjectedBug::all().map(|known| known.name()).collect();
    names.join(", ")
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text} is not a number"))
}

#[derive(Default)]
struct Sum {
    stats: Stats,
    failed: u64,
    done: u64,
    simulated_us: u64,
}

std::thread_local! {
    /// The seed that this thread is running.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Prints the command that repeats a panic before the process aborts, as it does in release builds.
fn tell_of_panics(mutation: Option<InjectedBug>) {
    let told = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        told(panic);
        let seed = SEED.get();
        if cfg!(panic = "abort") {
            println!(
                "seed {seed}: FAILED panicked\nreplay: {}",
                replay(seed, mutation)
            );
        }
    }));
}

fn main() -> ExitCode {
    let options = match parse() {
        Ok(options) => options,
        Err(error) => {
            println!("{error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    tell_of_panics(options.mutation);
    let began = Instant::now();
    let next = AtomicU64::new(options.start);
    let end = options
        .start
        .saturating_add(options.seeds.saturating_mul(options.step));
    let sum = Mutex::new(Sum::default());
    std::thread::scope(|scope| {
        for _ in 0..options.threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(options.step, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    one(seed, &options, &sum, began);
                }
            });
        }
    });
    let sum = sum.into_inner().unwrap_or_default();
    println!(
        "{} seeds ({} to {}), {} failed, {:.1} hours simulated in {:.1} s",
        sum.done,
        options.start,
        end - 1,
        sum.failed,
        sum.simulated_us as f64 / 3.6e9,
        began.elapsed().as_secs_f64()
    );
    println!("{}", sum.stats);
    if sum.failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn one(seed: u64, options: &Options, sum: &Mutex<Sum>, began: Instant) {
    SEED.set(seed);
    let report = run(seed, options.mutation);
    let Ok(mut sum) = sum.lock() else { return };
    sum.stats.add(&report.stats);
    sum.simulated_us += report.simulated_us;
    sum.done += 1;
    let seconds = report.simulated_us / 1_000_000;
    match &report.violation {
        Some(reason) => {
            sum.failed += 1;
            println!("seed {seed}: FAILED {reason}");
            println!("replay: {}", replay(seed, options.mutation));
        }
        None if options.verbose => {
            println!("seed {seed}: {seconds} s simulated: {}", report.stats);
        }
        None => {}
    }
    if sum.done.is_multiple_of(TELL_EVERY) {
        println!(
            "{} seeds done, {} failed, {:.0} s",
            sum.done,
            sum.failed,
            began.elapsed().as_secs_f64()
        );
    }
}
