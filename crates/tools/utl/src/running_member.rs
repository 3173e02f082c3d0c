//! Talks to the process that runs on a data directory.

use std::hash::{BuildHasher as _, RandomState};
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use ferrite_datadir::command_file::Given;
use ferrite_lifecycle::command::{Command, Reply};

use crate::error::{ERROR, Error, Failure};

/// Interval between two looks for a reply.
pub const POLL: Duration = Duration::from_millis(50);

/// A command that stands until this value is dropped.
pub struct Conversation(Given);

impl Conversation {
    /// Gives the command.
    ///
    /// # Errors
    /// The directory cannot be written, or another command stands.
    pub fn begin(data_dir: &Path, command: &Command) -> Result<Conversation, Failure> {
        let given = Given::new(data_dir, RandomState::new().hash_one(()), command);
        given.map(Conversation).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => Failure::new(ERROR, "another etcdutl waits for this member"),
            _ => Error::io("write in", data_dir)(error).into(),
        })
    }

    /// The reply that has come since the last call.
    ///
    /// # Errors
    /// The member has refused the command.
    pub fn reply(&self) -> Result<Option<Reply>, Failure> {
        match self.0.take_reply() {
            Some(Reply::Refused(reason)) => Err(Failure::new(ERROR, reason)),
            reply => Ok(reply),
        }
    }

    /// Waits for a reply while `may_come` holds. A `timeout` of zero waits for ever.
    ///
    /// # Errors
    /// The member has refused the command.
    pub fn first_reply(
        &self,
        timeout: Duration,
        may_come: impl Fn() -> bool,
    ) -> Result<Option<Reply>, Failure> {
        let began = Instant::now();
        loop {
            let reply = self.reply()?;
            if reply.is_some() || has_passed(timeout, began) || !may_come() {
                return Ok(reply);
            }
            std::thread::sleep(POLL);
        }
    }
}

/// Whether `--timeout` has passed since a moment.
pub fn has_passed(timeout: Duration, since: Instant) -> bool {
    !timeout.is_zero() && since.elapsed() > timeout
}

/// The failure of a command without a reply.
pub fn no_reply(data_dir: &Path) -> Failure {
    let text = format!(
        "no member of Ferrite that runs on {} has replied",
        data_dir.display()
    );
    Failure::new(ERROR, text)
}
