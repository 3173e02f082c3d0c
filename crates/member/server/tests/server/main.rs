//! The tests of `ferrite-server` through its public interface. They are one program, because each program takes time to link.

mod locks_and_elections;
mod range_stream;
mod spans;
mod watch;
