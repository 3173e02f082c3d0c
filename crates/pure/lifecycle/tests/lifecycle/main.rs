//! The tests of `ferrite-lifecycle` through its public interface. They are one program, because each program takes time to link.

mod comparison;
mod founder;
mod history;
mod permission;
mod place;
mod processes;
mod recovery;
mod removal;
mod repair;
mod start;
