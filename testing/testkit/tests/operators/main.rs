//! Tests the packages, examples and guides for operators by using them as documented.

mod container;
mod guides;
mod helm;
mod kubeadm;
mod kubernetes;
mod memory_limit;
mod package;
mod page_sizes;
mod previous_version;

use std::path::PathBuf;

/// The directory of the Ferrite programs.
fn programs() -> PathBuf {
    let etcd = ferrite_testkit::ferrite_program("etcd");
    etcd.parent().expect("it lies in a folder").to_owned()
}
