//! The tests of `ferrite-raft` through its public interface. They are one program, because each program takes time to link.

mod common;
mod invalid_messages;
mod random;
mod scripts;
