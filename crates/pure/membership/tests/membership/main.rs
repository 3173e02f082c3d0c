//! The tests of `ferrite-membership` through its public interface. They are one program, because each program takes time to link.

mod captured;
mod changes;
mod random_bytes;
