//! Shared code of etcd's command line programs: flags, Go's text formats, tables, shell completion and output.
//!
//! This crate contains no commands. A program passes its own table of commands and flags. The arguments are parsed
//! like in etcd, and the output has the format that scripts expect.

pub mod arguments;
#[cfg(feature = "test-controls")]
pub mod check;
pub mod command;
pub mod completion;
pub mod console;
pub mod environment;
pub mod flags;
pub mod history;
pub mod key_text;
pub mod launch;
pub mod outages;
pub mod output_format;
pub mod program;
pub mod progress;
pub mod removed_flags;
pub mod secret;
mod similar;
pub mod table;
pub mod usage;
mod wrap;

pub use ferrite_go_text as go_text;
pub use similar::{closest, similar};
pub use wrap::wrap;
