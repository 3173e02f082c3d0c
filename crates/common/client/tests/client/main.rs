//! The tests of `ferrite-client` through its public interface. They are one program, because each program takes time to link.

mod calls;
mod streams;
