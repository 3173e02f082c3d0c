//! The commands. Each checks its arguments, sends its requests and prints the responses. [`session`](crate::session)
//! makes the connections.

pub mod auth;
pub mod check;
pub mod complete;
pub mod console;
pub mod context;
pub mod downgrade;
pub mod drill;
pub mod du;
pub mod elect;
pub mod endpoint;
pub mod export;
pub mod history;
pub mod init;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod member;
pub mod mirror;
pub mod orders;
pub mod playground;
pub mod role;
pub mod secret;
pub mod snapshot;
pub mod top;
pub mod txn;
pub mod user;
pub mod watch;

use bytes::Bytes;
use ferrite_cli::program::Invocation;
use ferrite_client::prefix_end;
use ferrite_diagnosis::printable;

use crate::exit::{self, Failure};

/// The arguments after a command.
pub type Words = [Vec<u8>];

/// Converts an argument to text, for numbers and for names that the API defines as strings.
pub fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// Returns the only argument as text, or fails with `refusal`.
fn one_word(words: &Words, refusal: &str) -> Result<String, Failure> {
    match words {
        [word] => Ok(text(word)),
        _ => Err(Failure::args(refusal)),
    }
}

/// Returns the range of a command that takes one key, or with `--prefix` all keys that begin with it.
fn key_or_prefix(call: &Invocation, command: &str) -> Result<(Bytes, Bytes), Failure> {
    match (&call.words[..], call.values.bool("prefix")) {
        // The smallest key is a zero byte.
        ([key], true) => Ok((Bytes::from(key.clone()).max("\0".into()), prefix_end(key))),
        ([key], false) if !key.is_empty() => Ok((key.clone().into(), Bytes::new())),
        _ => Err(Failure::args(format!(
            "{command} needs one key; with --prefix, \"\" selects all keys"
        ))),
    }
}

/// Parses `--consistency`; returns `true` for serializable reads.
pub fn serializable(option: &str) -> Result<bool, Failure> {
    match option {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(Failure::new(
            exit::BAD_FEATURE,
            format!(
                "unknown consistency flag {}",
                crate::go_text::quote(other.as_bytes())
            ),
        )),
    }
}
