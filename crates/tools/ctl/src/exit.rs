//! Exit codes, and the error type that carries one.

use ferrite_cli::program::UsageError;
use ferrite_client::ConnectError;
use ferrite_client::contexts::ContextError;

use crate::connect_advice::explain;

/// A failure without a specific exit code.
pub const ERROR: u8 = 1;
/// No connection could be made, or authentication failed.
pub const BAD_CONNECTION: u8 = 2;
/// The transaction on standard input is invalid.
pub const INVALID_INPUT: u8 = 3;
/// The value of a flag is not supported.
pub const BAD_FEATURE: u8 = 4;
/// The snapshot was not completed.
pub const INTERRUPTED: u8 = 5;
/// The arguments are invalid.
pub const BAD_ARGS: u8 = 128;

/// The reason why the program fails.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// Lines to print before the message: what happened, and what to do. The message stays the last line, because
    /// scripts read it.
    pub cause: Option<String>,
    /// The text to print after `Error: `; `None` if everything has been printed already.
    pub message: Option<String>,
    /// Additional lines to print below the message.
    pub hint: Option<String>,
}

impl Failure {
    /// Creates a failure with an exit code and a message.
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        Self {
            code,
            cause: None,
            message: Some(message.into()),
            hint: None,
        }
    }

    /// Creates a failure whose message has already been printed.
    pub fn silent(code: u8) -> Self {
        Self {
            code,
            cause: None,
            message: None,
            hint: None,
        }
    }

    /// Creates a failure for a failed call. If no connection to a member succeeded, or the database is damaged, the
    /// failure's `cause` says so.
    pub fn of_call(code: u8, message: impl Into<String>, status: &ferrite_client::Status) -> Self {
        let mut failure = Self::new(code, message).because(ferrite_client::connect_errors(status));
        if let Some(damage) = ferrite_client::damage_behind(status) {
            failure.cause = Some(format!("{damage}; see docs/recover/damage.md"));
        }
        failure
    }

    /// Adds the reason why no connection to a member succeeded.
    pub fn because(mut self, errors: &[ConnectError]) -> Self {
        let lines: Vec<String> = errors.iter().map(explain).collect();
        self.cause = (!lines.is_empty()).then(|| lines.join("\n"));
        self
    }

    /// Creates a failure for invalid arguments.
    pub fn args(message: impl Into<String>) -> Self {
        Self::new(BAD_ARGS, message)
    }
}

impl From<UsageError> for Failure {
    fn from(error: UsageError) -> Self {
        Self {
            message: error.message,
            hint: error.hint,
            ..Self::silent(if error.is_surplus { BAD_ARGS } else { ERROR })
        }
    }
}

impl From<ferrite_client::Status> for Failure {
    fn from(status: ferrite_client::Status) -> Self {
        Self::of_call(ERROR, ferrite_client::describe(&status), &status)
    }
}

impl From<ferrite_client::ConfigError> for Failure {
    fn from(error: ferrite_client::ConfigError) -> Self {
        match error {
            ferrite_client::ConfigError::NoEndpoints => {
                Self::new(BAD_CONNECTION, error.to_string())
            }
            error => Self::args(error.to_string()),
        }
    }
}

impl From<ContextError> for Failure {
    fn from(error: ContextError) -> Self {
        match error {
            ContextError::File(text) => Self::new(ERROR, text),
            ContextError::Value(text) => Self::args(text),
        }
    }
}
