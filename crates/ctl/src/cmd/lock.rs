//! `lock`: holds a lock while a command runs or until a signal arrives.

use bytes::Bytes;
use ferrite_cli::program::Invocation;

use super::text;
use crate::child;
use crate::concurrency::{LeaseSession, QueueEntry, Signals, canceled, expired, withdraw};
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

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
        let mut command = std::pin::pin!(child::run(command, variables));
        let result = tokio::select! {
            result = &mut command => result,
            () = held.ended() => {
                console::err("Warning: the lock is lost (session expired), but its command is still running");
                command.await
            }
        };
        let released = held.release(entry.delete()).await;
        return match result {
            Ok(()) => released,
            Err(failed) => Err(Failure::new(failed.code, failed.text)),
        };
    }
    let shown = entry.read().await?;
    if shown.kvs.is_empty() {
        return Err(Failure::new(exit::ERROR, "lock lost on init"));
    }
    session.printer.get(&shown)?;
    tokio::select! {
        () = signals.next() => {}
        () = held.ended() => return Err(expired()),
    }
    held.release(entry.delete()).await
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
    let now = entry.read().await?;
    if now.kvs.is_empty() {
        return Err(lost_while_waiting());
    }
    Ok(now.header.map_or(0, |h| h.revision))
}
