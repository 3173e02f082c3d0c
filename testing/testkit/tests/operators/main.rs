//! Tests the packages, examples and guides for operators by using them as documented.

mod container;
mod guides;
mod helm;
mod hosts;
mod image;
mod kubeadm;
mod kubeadm_upgrade;
mod kubernetes;
mod memory_limit;
mod node;
mod package;
mod page_sizes;
mod previous_version;
mod scale;
mod system_calls;

use std::path::PathBuf;

/// The directory of the Ferrite programs.
fn programs() -> PathBuf {
    let etcd = ferrite_testkit::ferrite_program("etcd");
    etcd.parent().expect("it lies in a folder").to_owned()
}

/// Replaces the ports 2379, 2380 and 2381. It makes one pass, because a new port such as 23815 begins like one of them.
fn with_ports(text: &str, ports: [u16; 3]) -> String {
    let replace = |part: &str| {
        let mut pairs = ["2379", "2380", "2381"].into_iter().zip(ports);
        pairs
            .find_map(|(usual, port)| Some(format!(":{port}{}", part.strip_prefix(usual)?)))
            .unwrap_or_else(|| format!(":{part}"))
    };
    let mut parts = text.split(':');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |all, part| all + &replace(part))
}
