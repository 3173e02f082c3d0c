//! The tests of `ferrite-lease` through its public interface. They are one program, because each program takes time to link.

mod checkpoints;
mod expiry;
mod lessor;
