//! The tests of `ferrite-peer` through its public interface. They are one program, because each program takes time to link.

mod codec;
mod common;
mod http;
mod members;
mod oracle;
mod snapshots;
