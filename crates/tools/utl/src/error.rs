//! Exit codes, and errors with messages for operators.

use ferrite_cli::program::UsageError;
pub use ferrite_salvage::Error;
use ferrite_salvage::recover::RecoverError;

/// A failure without a specific exit code.
pub const ERROR: u8 = 1;
/// The value of a flag is not supported.
pub const BAD_FEATURE: u8 = 4;
/// The arguments are invalid.
pub const BAD_ARGS: u8 = 128;

/// The reason why the program fails.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// The text to print after `Error: `; empty if everything has been printed already.
    pub message: String,
    /// Additional lines to print below the message.
    pub hint: Option<String>,
}

impl Failure {
    /// Creates a failure with an exit code and a message.
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            hint: None,
        }
    }
}

impl From<UsageError> for Failure {
    fn from(error: UsageError) -> Self {
        let code = if error.is_surplus { BAD_ARGS } else { ERROR };
        Self {
            hint: error.hint,
            ..Self::new(code, error.message.unwrap_or_default())
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(ERROR, error.to_string())
    }
}

impl From<RecoverError> for Failure {
    fn from(error: RecoverError) -> Self {
        Failure::new(ERROR, error.to_string())
    }
}
