//! `lock`: holds a lock while a command runs or until a signal arrives.

use std::time::Duration;

use bytes::Bytes;
use ferrite_cli::program::Invocation;
use rustix::process::{Signal, getpgrp};

use super::text;
use crate::child::{Child, Failed};
use crate::concurrency::{LeaseSession, QueueEntry, Signals, canceled, expired, withdraw};
use crate::console;
use crate::exit::{self, Failure};
use crate::process_tree::ProcessTree;
use crate::session::Session;

/// Time that a command has between SIGTERM and SIGKILL when its lock is lost; the same as Docker gives a container.
const KILL_AFTER: Duration = Duration::from_secs(10);

/// `lock`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let [name, command @ ..] = &call.words[..] else {
        return Err(Failure::args(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    let session = &Session::open(call)?;
    let client = session.client_without_timeout().await?;
    let held = LeaseSession::start(&client, session.values.int("ttl")).await?;
    let mut signals = Signals::new()?;
    for signal in [Signal::HUP, Signal::QUIT] {
        if !command.is_empty() && !ferrite_os::signals::is_ignored(signal.as_raw()) {
            signals.add(signal)?;
        }
    }
    let mut entry = held.queue_entry(name);
    let acquired = tokio::select! {
        acquired = acquire(&mut entry) => acquired,
        () = signals.next() => Err(canceled()),
        () = held.ended() => Err(lost_while_waiting()),
    };
    let revision = match acquired {
        Ok(revision) => revision,
        Err(failure) => {
            withdraw(entry.delete()).await;
            return Err(failure);
        }
    };
    if !command.is_empty() {
        let mut variables = vec![
            ("ETCD_LOCK_KEY", text(&entry.key)),
            ("ETCD_LOCK_REV", revision.to_string()),
        ];
        // Under an outer lock, the command gets the outer lock's variables, as in etcd.
        variables.retain(|(name, _)| std::env::var_os(name).is_none());
        let result = match Child::start(command, variables, ferrite_os::terminate_with_parent) {
            Ok(child) => {
                let mut tree = ProcessTree::of(child);
                tokio::select! {
                    result = wait_with_signals(&mut tree, &mut signals) => result,
                    () = held.lost(&entry) => {
                        stop(&mut tree).await;
                        withdraw(entry.delete()).await;
                        return Err(expired());
                    }
                }
            }
            Err(failed) => Err(failed),
        };
        let was_held = held.release(&entry).await;
        result.map_err(|failed| Failure::new(failed.code, failed.text))?;
        return was_held?.ok_or_else(expired);
    }
    let Some(shown) = entry.read().await? else {
        return Err(Failure::new(exit::ERROR, "lock lost on init"));
    };
    session.printer.get(&shown)?;
    tokio::select! {
        () = signals.next() => {}
        () = held.lost(&entry) => return Err(expired()),
    }
    held.release(&entry).await?.ok_or_else(expired)
}

/// Waits for the command, and passes signals on to it.
async fn wait_with_signals(tree: &mut ProcessTree, signals: &mut Signals) -> Result<(), Failed> {
    let mut is_first = true;
    loop {
        let signal = tokio::select! {
            result = tree.wait() => return result,
            signal = signals.receive() => signal,
        };
        // The terminal has sent Ctrl-C to the command too, and many programs skip their cleanup at a second one.
        if std::mem::take(&mut is_first) && signal == Signal::INT && is_in_foreground() {
            tree.track();
        } else {
            tree.signal(signal);
        }
    }
}

/// Whether this process gets the signals that are typed at its terminal.
fn is_in_foreground() -> bool {
    std::fs::File::open("/dev/tty")
        .is_ok_and(|terminal| rustix::termios::tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// Ends a command whose lock is lost.
async fn stop(tree: &mut ProcessTree) {
    tree.signal(Signal::TERM);
    console::err("The lock is lost; stopping the command");
    while tokio::time::timeout(KILL_AFTER, tree.wait()).await.is_err() {
        tree.signal(Signal::KILL);
    }
}

fn lost_while_waiting() -> Failure {
    Failure::new(exit::ERROR, "mutex: session is expired")
}

/// Waits for the lock and returns the revision at which it was acquired.
async fn acquire(entry: &mut QueueEntry) -> Result<i64, Failure> {
    if entry.enqueue(Bytes::new()).await? {
        return Ok(entry.revision);
    }
    entry.wait().await?;
    let now = entry.read().await?.ok_or_else(lost_while_waiting)?;
    Ok(now.header.map_or(0, |h| h.revision))
}
