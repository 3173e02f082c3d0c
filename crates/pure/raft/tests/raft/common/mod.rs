//! Shared by the tests: scripts that drive a group of members, and the text format of their output.

pub mod describe;
pub mod env;
pub mod script;
