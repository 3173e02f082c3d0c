//! Writes continuously while members stop and start, and records which writes were acknowledged and how long none
//! was.
//!
//! A shell for each member starts an `etcdctl put` in the background at a fixed interval, so that a hanging attempt
//! does not delay the next one. Each key is written only once: an attempt without an acknowledgement may have been
//! applied, which does not affect the result.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ferrite_cli::outages;
use ferrite_launch::Process;

use crate::error::{Error, Result};
use crate::run;
use crate::testbed::Testbed;

/// The prefix of every key that a writer puts.
pub const PREFIX: &str = "walkthrough/";

/// Interval between two attempts. It limits the precision of the measurement and its cost: each `etcdctl` takes 5
/// to 40 ms of CPU time.
pub const TICK: Duration = Duration::from_millis(50);

/// Maximum number of concurrent attempts. More would only slow the machine down.
const UNDER_WAY_MAX: usize = 40;

/// Time limits of an attempt. They are long enough for a slow write to succeed.
const ATTEMPT_FLAGS: &str = "--command-timeout=2s --dial-timeout=1s";

/// An acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: String,
    /// When the attempt started.
    pub begun: Instant,
    /// When the acknowledgement arrived.
    pub at: Instant,
}

#[derive(Default)]
struct WriterLog {
    under_way: BTreeMap<u64, Instant>,
    acks: Vec<Ack>,
    refused: usize,
}

/// A running writer. Dropping it ends its shells.
pub struct Writer {
    book: Arc<Mutex<WriterLog>>,
    ending: Arc<AtomicBool>,
    ticker: Option<JoinHandle<()>>,
    taker: Option<JoinHandle<()>>,
    shells: Vec<Process>,
    begun: Instant,
}

/// The result of a writer.
#[derive(Debug)]
pub struct WriterResult {
    /// The acknowledged writes, in the order of their acknowledgements.
    pub acks: Vec<Ack>,
    /// Number of failed attempts.
    pub refused: usize,
    /// Start and end of the writer.
    pub span: (Instant, Instant),
}

impl Writer {
    /// Starts to write through these members. `run` distinguishes the keys from those of other writers.
    ///
    /// # Errors
    /// A shell cannot be started.
    pub fn start(testbed: &dyn Testbed, members: &[usize], run: &str) -> Result<Self> {
        let book = Arc::new(Mutex::new(WriterLog::default()));
        let (sender, answers) = channel();
        let mut shells = Vec::new();
        let mut inputs = Vec::new();
        for &member in members {
            let (child, input) = open_shell(testbed.shell(member), &sender)?;
            shells.push(child);
            inputs.push(input);
        }
        // Only the threads that read from the shells keep a sender, so the channel closes with the last shell.
        drop(sender);
        let taker = take_answers(answers, Arc::clone(&book), run.to_owned());
        let ending = Arc::new(AtomicBool::new(false));
        let ticker = {
            let (book, ending, run) = (Arc::clone(&book), Arc::clone(&ending), run.to_owned());
            thread::spawn(move || tick(inputs, &book, &ending, &run))
        };
        Ok(Self {
            book,
            ending,
            ticker: Some(ticker),
            taker: Some(taker),
            shells,
            begun: Instant::now(),
        })
    }

    /// Number of acknowledged writes that were started at `mark` or later.
    pub fn acks_since(&self, mark: Instant) -> usize {
        let book = self.book.lock().unwrap_or_else(PoisonError::into_inner);
        book.acks.iter().filter(|ack| ack.begun >= mark).count()
    }

    /// Stops writing and waits for the attempts in progress.
    pub fn finish(mut self) -> WriterResult {
        let ended = Instant::now();
        self.ending.store(true, Ordering::Relaxed);
        if let Some(ticker) = self.ticker.take() {
            let _ = ticker.join();
        }
        // The shells end after their last attempt, because their input is closed.
        let limit = Instant::now() + Duration::from_secs(4);
        for shell in &mut self.shells {
            let _ = shell.end_within(limit.saturating_duration_since(Instant::now()));
        }
        if let Some(taker) = self.taker.take() {
            let _ = taker.join();
        }
        let mut book = self.book.lock().unwrap_or_else(PoisonError::into_inner);
        let mut acks = std::mem::take(&mut book.acks);
        acks.sort_by_key(|ack| ack.at);
        WriterResult {
            acks,
            refused: book.refused,
            span: (self.begun, ended),
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.ending.store(true, Ordering::Relaxed);
    }
}

impl WriterResult {
    /// The longest time without an acknowledgement that ended after `mark`.
    pub fn refused_for(&self, mark: Instant) -> Duration {
        outages::longest_outage_after(self.acks.iter().map(|ack| ack.at), self.span, mark)
    }

    /// The longest time without an acknowledgement before `mark`, as a baseline.
    pub fn usual_gap(&self, mark: Instant) -> Duration {
        outages::longest_gap_before(self.acks.iter().map(|ack| ack.at), mark)
    }
}

fn open_shell(
    mut command: Command,
    answers: &Sender<(Instant, String)>,
) -> Result<(Process, ChildStdin)> {
    let failed = format!("starting `{}`", run::describe(&command));
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0);
    let mut child = run::spawn(&mut command)?;
    let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
        return Err(Error::msg(failed));
    };
    let answers = answers.clone();
    thread::spawn(move || {
        for line in BufReader::new(output).lines() {
            let Ok(line) = line else { return };
            if answers.send((Instant::now(), line)).is_err() {
                return;
            }
        }
    });
    Ok((child, input))
}

/// Returns the key and the value of attempt `number`.
fn pair(run: &str, number: u64) -> (String, String) {
    (
        format!("{PREFIX}{run}/{number:06}"),
        format!("{run}-{number}"),
    )
}

fn tick(mut inputs: Vec<ChildStdin>, book: &Mutex<WriterLog>, ending: &AtomicBool, run: &str) {
    let mut due = Instant::now();
    let mut number = 0;
    while !ending.load(Ordering::Relaxed) {
        let free = {
            let mut book = book.lock().unwrap_or_else(PoisonError::into_inner);
            let free = book.under_way.len() < UNDER_WAY_MAX;
            if free {
                book.under_way.insert(number, Instant::now());
            }
            free
        };
        if free {
            let (key, value) = pair(run, number);
            let turn = usize::try_from(number).unwrap_or(0) % inputs.len().max(1);
            let line = format!(
                "(\"$CTL\" {ATTEMPT_FLAGS} put {key} {value} >/dev/null 2>&1 && echo ok {number} || echo no {number}) &\n"
            );
            if let Some(input) = inputs.get_mut(turn) {
                // If a shell has ended, its attempts are missing, which shows as a gap.
                let _ = input
                    .write_all(line.as_bytes())
                    .and_then(|()| input.flush());
            }
            number += 1;
        }
        due = (due + TICK).max(Instant::now());
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    for mut input in inputs {
        let _ = input.write_all(b"wait\n");
    }
}

fn take_answers(
    answers: Receiver<(Instant, String)>,
    book: Arc<Mutex<WriterLog>>,
    run: String,
) -> JoinHandle<()> {
    thread::spawn(move || {
        for (at, line) in answers {
            let Some((word, number)) = line.split_once(' ') else {
                continue;
            };
            let Ok(number) = number.parse::<u64>() else {
                continue;
            };
            let mut book = book.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(begun) = book.under_way.remove(&number) else {
                continue;
            };
            if word == "ok" {
                let (key, value) = pair(&run, number);
                book.acks.push(Ack {
                    key,
                    value,
                    begun,
                    at,
                });
            } else {
                book.refused += 1;
            }
        }
    })
}
