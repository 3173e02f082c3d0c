//! The tests of `ferrite-bolt` through its public interface. They are one program, because each program takes time to link.

mod behaviour;
mod checksums;
mod common;
mod corrupt;
mod faults;
mod format;
mod model;
mod oracle;
mod scale;
mod values;
