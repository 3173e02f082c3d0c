//! Provides the programs with which `testing/testkit/node.sh` runs a real Kubernetes on one node.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::run::output;
use crate::{kubernetes, setup, target_dir, tools, variable};

/// The script that runs the node, from the root of the tree.
pub const SCRIPT: &str = "testing/testkit/node.sh";

/// Packages of Debian 12. They are unpacked, not installed.
const PACKAGES: &[&str] = &[
    "containerd",
    "runc",
    "containernetworking-plugins",
    "iptables",
    "libip4tc2",
    "libip6tc2",
    "libxtables12",
    "libnetfilter-conntrack3",
    "libnfnetlink0",
];

/// Runs the program of its own name from the unpacked package.
const IPTABLES: &str = r#"#!/bin/sh
usr=${0%/*}/../debian/usr
lib=$(echo "$usr"/lib/*-linux-gnu)
LD_LIBRARY_PATH=$lib XTABLES_LIBDIR=$lib/xtables exec "$usr/sbin/xtables-legacy-multi" "${0##*/}" "$@"
"#;

/// The process that holds the namespaces of a pod. kubeadm's health check calls it with an argument, and waits for its end.
const PAUSE: &str = r#"#!/bin/sh
[ $# != 0 ] || exec sleep infinity
"#;

/// What the node needs, each with a command that tests it in new namespaces.
const REQUIREMENTS: [(&str, &str); 5] = [
    ("the right to create namespaces", "true"),
    (
        "cgroups v1, with a hierarchy for each controller",
        "for c in cpu cpuacct cpuset memory; do grep -q :$c: /proc/self/cgroup; done
         for c in devices freezer pids; do test -w /sys/fs/cgroup/$c/cgroup.procs; done",
    ),
    ("overlayfs", "grep -qw overlay /proc/filesystems"),
    (
        "the program ip, bridges and veth",
        "ip link add type bridge; ip link add type veth",
    ),
    (
        "iptables for bridges",
        "test -e /proc/net/ip_tables_names; test -w /proc/sys/net/bridge/bridge-nf-call-iptables",
    ),
];

fn dir() -> PathBuf {
    target_dir().join("node-tools")
}

pub(crate) fn check_machine() -> Result<()> {
    for (what, test) in REQUIREMENTS {
        let mut command = Command::new("unshare");
        command.args(["--net", "--cgroup", "--pid", "--fork", "--mount-proc"]);
        output(command.args(["sh", "-ec", test]))
            .map_err(|_| Error::msg(format!("a kubelet needs {what}")))?;
    }
    Ok(())
}

/// Whether the machine can run the node, and has its programs.
#[must_use]
pub fn are_usable() -> bool {
    let programs = ["servers/kubelet", "bin/helm", "bin/kubectl", "bin/coredns"];
    programs.iter().all(|name| dir().join(name).is_file()) && check_machine().is_ok()
}

/// Downloads the programs that are missing.
///
/// # Errors
/// The machine cannot run the node, or a package is not available.
pub fn provide() -> Result<()> {
    check_machine()?;
    let (bin, debian) = (dir().join("bin"), dir().join("debian"));
    fs::create_dir_all(&bin).map_err(Error::io(bin.display()))?;
    if !debian.exists() {
        setup::unpack(PACKAGES, &debian)?;
    }
    for family in ["iptables", "ip6tables"] {
        for suffix in ["", "-save", "-restore"] {
            write_script(&bin.join(format!("{family}{suffix}")), IPTABLES)?;
        }
    }
    write_script(&bin.join("pause"), PAUSE)?;
    let servers = variable(kubernetes::VARIABLE).map_or_else(kubernetes::programs, Ok)?;
    let helm = variable("FERRITE_HELM").map_or_else(|| tools::HELM.provide(), Ok)?;
    for (target, link) in [
        (servers, dir().join("servers")),
        (helm, bin.join("helm")),
        (tools::KUBECTL.provide()?, bin.join("kubectl")),
        (tools::COREDNS.provide()?, bin.join("coredns")),
    ] {
        let _ = fs::remove_file(&link);
        let linked = fs::canonicalize(target).and_then(|target| symlink(target, &link));
        linked.map_err(Error::io(link.display()))?;
    }
    Ok(())
}

fn write_script(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text)
        .and_then(|()| fs::set_permissions(path, PermissionsExt::from_mode(0o755)))
        .map_err(Error::io(path.display()))
}
