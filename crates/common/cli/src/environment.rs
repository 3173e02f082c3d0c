//! The arguments and variables of this process as text. They may hold any bytes; those that are not UTF-8 become U+FFFD.
//!
//! `std::env` panics on such bytes, or returns an error that callers take for an unset variable.

use std::ffi::OsString;

fn text(bytes: OsString) -> String {
    bytes.to_string_lossy().into_owned()
}

/// Returns the program's name and its arguments for output, without secrets.
pub fn command_line() -> Vec<String> {
    crate::secret::shown_arguments(std::env::args_os().map(text))
}

/// Returns the names and values of all variables.
pub fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().map(|(name, value)| (text(name), text(value)))
}

/// Returns the value of a variable.
pub fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(text)
}
