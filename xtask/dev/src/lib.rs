//! Tools for developers: a local cluster, the README's walkthrough as a test, and the container image.
//!
//! This crate manages processes, a terminal and a container engine. It knows nothing of Raft or of etcd's formats,
//! and uses the programs like a user: through command lines, their output, and signals.
//!
//! - [`cluster`]: builds the programs and starts `etcdctl playground`.
//! - [`walkthrough`]: the acceptance test, on a [`testbed::Testbed`] ([`loopback`] or [`docker`]).
//! - [`image`]: the container image, also without a registry.
//! - [`sysroot`]: the glibc of that image, for builds on a machine with a newer one.
//! - Used by these: [`spec`] (the members), [`process`] (a member as a child process), [`writer`] (continuous puts,
//!   and how long they fail), [`logline`], [`sys`].

pub mod binaries;
pub mod cluster;
pub mod docker;
pub mod error;
pub mod image;
pub mod logline;
pub mod loopback;
pub mod process;
pub mod report;
pub mod run;
pub mod spec;
pub mod sys;
pub mod sysroot;
pub mod testbed;
pub mod walkthrough;
pub mod writer;
