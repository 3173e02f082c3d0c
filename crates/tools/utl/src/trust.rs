//! `trust`: ends the wait of a member that cannot tell whether its data is the right one. See `docs/recover/disks-and-copies.md`.

use std::path::Path;
use std::time::Duration;

use ferrite_cli::console;
use ferrite_lifecycle::command::{Command, Reply};
use ferrite_membership::initial::check_url;

use crate::error::{BAD_ARGS, Failure};
use crate::running_member::{Conversation, no_reply};

/// Gives the command, and waits until the member has taken it. A `timeout` of zero waits for ever.
///
/// # Errors
/// The member has refused the command, or does not reply.
pub fn run(data_dir: &Path, url: Option<&str>, timeout: Duration) -> Result<(), Failure> {
    let url = url.map(|url| check_url(url.trim().trim_end_matches('/')));
    let url = (url.transpose()).map_err(|error| Failure::new(BAD_ARGS, error.to_string()))?;
    let conversation = Conversation::begin(data_dir, &Command::Trust(url.clone()))?;
    let reply = conversation.first_reply(timeout, || true)?;
    console::line(&match (reply.ok_or_else(|| no_reply(data_dir))?, url) {
        (Reply::GivesUp, Some(url)) => {
            format!("The member gives its data up, and asks the cluster at {url} for a new ID.")
        }
        _ => "The member keeps its data, and believes its own cluster.".to_owned(),
    });
    Ok(())
}
