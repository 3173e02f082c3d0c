//! Makes sure that only one run at a time writes to a backup. A second one waits, and takes over when the first no
//! longer changes the state. It compares only the content of the file, so that the clocks of the machines do not
//! matter.
//!
//! If two runs take over at the same moment, both may write for one interval. This is harmless: their files have
//! different names and contain the same changes.

use std::time::Duration;

use tokio::time::Instant;

use super::Context;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::state::{State, VERSION};

/// Number of intervals without a change of the state after which the other run counts as ended.
const MISSED_MAX: u32 = 3;
/// Upper limit for the interval that another run has written to the state.
const EVERY_MAX: Duration = Duration::from_secs(3600);
/// Time between a takeover and the check that no other run did the same.
const SETTLE: Duration = Duration::from_millis(200);
/// Time between two attempts to reach the store.
const RETRY: Duration = Duration::from_secs(5);

/// Waits until no other run writes to the backup. Returns the state that the last run has left.
///
/// # Errors
/// The backup is encrypted, and this run would continue it in plain text.
pub async fn acquire(context: &Context) -> Result<State, Error> {
    loop {
        match try_acquire(context).await {
            Ok(Some(state)) => {
                context.status.took_over();
                return Ok(state);
            }
            Ok(None) => {}
            Err(error @ Error::Key(_)) => return Err(error),
            Err(error) => {
                context.status.save_failed(&error);
                tokio::time::sleep(RETRY.min(context.settings.every)).await;
            }
        }
    }
}

/// Fails if the backup is encrypted and this run has no key, or if the store cannot be used.
pub async fn refuse_plain_text(context: &Context) -> Result<(), Error> {
    State::read(&context.storage).await?;
    if context.settings.recipients.encrypt() {
        return Ok(());
    }
    match Catalog::list(&context.storage).await?.is_encrypted() {
        true => Err(Error::Key(format!(
            "the backup in {} is encrypted: set --encrypt-to, or choose another location for a backup in plain text",
            context.storage.place()
        ))),
        false => Ok(()),
    }
}

async fn try_acquire(context: &Context) -> Result<Option<State>, Error> {
    let storage = &context.storage;
    let before = State::read(storage).await?;
    if let Some(before) = before.as_ref().filter(|state| !state.stopped)
        && before.run != context.run
    {
        let every = before.every().min(EVERY_MAX);
        let begun = Instant::now();
        while begun.elapsed() < every * MISSED_MAX {
            tokio::time::sleep(every / 2).await;
            let after = State::read(storage).await?;
            if after.as_ref() != Some(before) {
                if let Some(after) = after.filter(|state| !state.stopped) {
                    context.status.stands_by(before, &after);
                    let text = "another `backup run` writes to this backup; waiting until it ends";
                    context.status.report("info", text);
                }
                return Ok(None);
            }
        }
    }
    // The run that has just ended may have begun to encrypt.
    refuse_plain_text(context).await?;
    if State::read(storage).await? != before {
        return Ok(None);
    }
    let previous = before.unwrap_or_default();
    let own = State {
        version: VERSION,
        run: context.run.clone(),
        counter: previous.counter + 1,
        every_ms: u64::try_from(context.settings.every.as_millis()).unwrap_or(u64::MAX),
        stopped: false,
        ..previous
    };
    own.write(storage).await?;
    tokio::time::sleep(SETTLE).await;
    if State::read(storage)
        .await?
        .is_none_or(|found| found.run != own.run)
    {
        return Ok(None);
    }
    // Partial files only take space, so they must not prevent the saves.
    if let Err(error) = storage.clean().await {
        context.status.report("warn", &error.to_string());
    }
    Ok(Some(own))
}

/// Whether no other run has taken over the backup. `next` is the state that this run is about to write, and `listed` the
/// last state file of the last listing. A run that stood still within a save can have missed a successor's move to that file.
pub async fn is_owner(
    context: &Context,
    next: &State,
    listed: Option<String>,
) -> Result<bool, Error> {
    // If the state was deleted, this run stays the owner. Its next save writes the file again.
    let state = match listed > Some(next.numbered_file()) {
        true => State::read(&context.storage).await?,
        false => next.read_previous(&context.storage).await?,
    };
    Ok(state.is_none_or(|state| state.run == context.run))
}
