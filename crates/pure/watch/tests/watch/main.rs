//! The tests of `ferrite-watch` through its public interface. They are one program, because each program takes time to link.

mod model;
mod rules;
