//! Tests `etcdutl` as users run it: files as input, text and exit codes as output.

mod bbolt;
mod common;
mod damage;
mod files;
mod oracle;
mod program;
