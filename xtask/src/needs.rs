//! What ignored tests need, and how the suite finds or provides it.
//!
//! A test names its needs in the reason of `#[ignore]`: `needs A, B`, `long run`, or `long run, needs A, B`. The name
//! `VARIABLE/entry` stands for one entry of the directory in a variable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::engine::{self, Engine};
use crate::error::{Error, Result};
use crate::package::build::installed_profile_reader;
use crate::run::{on_path, say, succeeds};
use crate::tools::{self, Tool};
use crate::{clients, kubernetes, node_tools, oracle, previous, root, setup, target_dir, variable};

/// Printed before anything is downloaded or installed.
pub const ANNOUNCEMENT: &str = "\
these programs are downloaded into target/ if they are missing:
  cargo-nextest and cargo-deny; etcd 3.7, 3.6, 3.5 and 3.4; clients in Go, Java, Python and Rust; the servers of Kubernetes;
  Patroni; kubectl, CoreDNS, containerd, runc, CNI plugins and iptables; Helm, promtool, actionlint, shellcheck, ruff and mypy
with --long, the previous release of Ferrite is built from the history of git
rustup adds clippy, rustfmt and llvm-tools if they are missing
these system packages are installed only with --install or in CI:
  docker.io, docker-compose, debootstrap, chromium, curl, strace, valgrind, python3-pip, protobuf-compiler, etcd-client,
  e2fsprogs, xfsprogs, iproute2, postgresql, python3";

/// Where the suite finds something that tests need.
#[derive(Clone, Copy)]
enum Source {
    /// The path in the variable of this name. Without it, the function downloads to this path in cargo's output directory.
    Download(&'static str, fn() -> Result<PathBuf>),
    /// The path in the variable of this name. Without it, this path from the root of the tree, if it exists.
    Variable(Option<&'static str>),
    /// A tool in `PATH` or in cargo's output directory.
    Tool(Tool),
    /// The program of this name, which is never installed.
    Program,
    /// The program of this name, from Debian's package of the same name.
    Package,
    /// A Docker engine, Compose, and a way to a base image.
    Docker,
    /// One function says whether it is there, and the other installs it.
    Custom(fn() -> bool, fn() -> Result<()>),
    /// A property of the machine.
    Machine(fn() -> bool),
}

/// Whether a test that lacks something fails in CI.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InCi {
    Required,
    Optional,
    /// Required if the clone has this commit.
    WithCommit(&'static str),
    /// Required on a machine that can run a node of Kubernetes.
    OnNodeMachine,
}

#[rustfmt::skip]
const NEEDS: &[(&str, InCi, Source)] = &[
    ("cargo-nextest", InCi::Required, Source::Tool(tools::NEXTEST)),
    ("cargo-deny", InCi::Required, Source::Tool(tools::DENY)),
    ("docker", InCi::Required, Source::Docker),
    (clients::VARIABLE, InCi::Required, Source::Download(clients::DIR, clients::ensure)),
    (oracle::CURRENT, InCi::Required, Source::Download(oracle::CURRENT_DIR, oracle::current)),
    (oracle::V3_6, InCi::Required, Source::Download(oracle::V3_6_DIR, oracle::v3_6)),
    (oracle::V3_5, InCi::Required, Source::Download(oracle::V3_5_DIR, oracle::v3_5)),
    (oracle::V3_4, InCi::Optional, Source::Download(oracle::V3_4_PROGRAM, oracle::v3_4)),
    (kubernetes::VARIABLE, InCi::Optional, Source::Download(kubernetes::DIR, kubernetes::programs)),
    ("FERRITE_HELM", InCi::Required, Source::Download(tools::HELM_PROGRAM, || tools::HELM.provide())),
    ("kubelet", InCi::OnNodeMachine, Source::Custom(node_tools::are_usable, node_tools::provide)),
    ("FERRITE_PROMTOOL", InCi::Optional, Source::Download(tools::PROMTOOL_PROGRAM, tools::promtool)),
    (previous::VARIABLE, InCi::WithCommit(previous::COMMIT), Source::Download(previous::PROGRAM, previous::program)),
    ("FERRITE_RAFT_SCRIPTS", InCi::Optional, Source::Variable(Some("../shared/reference/raft-testdata"))),
    ("FERRITE_SURFACE", InCi::Optional, Source::Variable(Some("../shared/reference/etcd-surface.md"))),
    ("FERRITE_BACKUP_PLACE", InCi::Optional, Source::Variable(None)),
    ("chromium", InCi::Required, Source::Package),
    ("curl", InCi::Optional, Source::Package),
    ("strace", InCi::Optional, Source::Package),
    ("valgrind", InCi::Required, Source::Package),
    ("clippy", InCi::Required, Source::Custom(has_lints, setup::lints)),
    ("llvm-tools", InCi::Optional, Source::Custom(|| installed_profile_reader().is_some(), || setup::component("llvm-tools"))),
    ("dpkg-deb", InCi::Optional, Source::Program),
    ("man", InCi::Optional, Source::Program),
    ("systemd-analyze", InCi::Optional, Source::Program),
    ("go", InCi::Required, Source::Machine(|| setup::go().is_ok())),
    ("root", InCi::Required, Source::Machine(|| succeeds("unshare", &["--mount", "--net", "true"]))),
    ("tun", InCi::Required, Source::Machine(|| Path::new("/dev/net/tun").exists())),
    ("fuse", InCi::Required, Source::Machine(|| ["/dev/fuse", "/dev/loop-control"].iter().all(|it| Path::new(it).exists()))),
    ("mkfs", InCi::Required, Source::Custom(has_mkfs, || setup::packages(&["e2fsprogs", "xfsprogs", "iproute2"]))),
    ("postgresql", InCi::Required, Source::Custom(has_postgresql, || setup::packages(&["postgresql", "python3"]))),
    ("network", InCi::Optional, Source::Machine(has_default_route)),
    // The suite builds the programs with this feature.
    ("failpoints", InCi::Required, Source::Machine(|| true)),
];

fn has_lints() -> bool {
    succeeds("cargo", &["clippy", "--version"]) && succeeds("cargo", &["fmt", "--version"])
}

/// Whether the driver of faults can format its drives and set up its network.
fn has_mkfs() -> bool {
    (["mkfs.ext4", "mkfs.xfs", "ip"].iter()).all(|program| on_path(program).is_some())
}

/// The Python of the distribution. Unlike the one in `PATH`, every user can run it.
pub const SYSTEM_PYTHON: &str = "/usr/bin/python3";

/// Returns the directory with the programs of Debian's newest installed PostgreSQL server.
#[must_use]
pub fn postgresql_dir() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    let dirs = versions.map(|version| version.path().join("bin"));
    dirs.filter(|dir| dir.join("postgres").is_file()).max()
}

/// Whether an unprivileged user can run PostgreSQL under Patroni.
fn has_postgresql() -> bool {
    postgresql_dir().is_some() && Path::new(SYSTEM_PYTHON).is_file()
}

/// Whether the machine has an IPv4 address besides the loopback's, with a default route.
fn has_default_route() -> bool {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    (routes.lines()).any(|route| route.split('\t').nth(1) == Some("00000000"))
}

fn lookup(name: &str) -> Option<(&'static str, InCi, Source)> {
    let name = name.split('/').next()?;
    NEEDS.iter().copied().find(|(known, ..)| *known == name)
}

/// The reason why a test is ignored.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reason<'a> {
    /// Whether only `cargo xtask test --long` runs the test.
    pub is_long: bool,
    /// The names of what it needs.
    pub needs: Vec<&'a str>,
}

impl<'a> Reason<'a> {
    /// Parses the text of `#[ignore = "…"]`.
    ///
    /// # Errors
    /// The text has another form, or names something unknown.
    pub fn parse(text: &'a str) -> Result<Self> {
        let is_long = text.starts_with("long run");
        let list = (text.strip_prefix("long run, needs ")).or(text.strip_prefix("needs "));
        let needs: Vec<&str> = list.into_iter().flat_map(|list| list.split(", ")).collect();
        if list.is_none() && text != "long run" {
            return Err(Error::msg(format!(
                "the reason {text:?} is neither \"long run\" nor \"needs NAME\""
            )));
        }
        match needs.iter().find(|name| lookup(name).is_none()) {
            Some(name) => Err(Error::msg(format!(
                "xtask/src/needs.rs does not list {name:?}"
            ))),
            None => Ok(Self { is_long, needs }),
        }
    }
}

/// Whether CI fails without this.
#[must_use]
pub fn is_required_in_ci(name: &str) -> bool {
    lookup(name).is_some_and(|(_, in_ci, _)| match in_ci {
        InCi::Required => true,
        InCi::Optional => false,
        InCi::WithCommit(commit) => previous::is_in_clone(commit),
        InCi::OnNodeMachine => node_tools::check_machine().is_ok(),
    })
}

/// What this machine has. Dropping it stops a Docker engine that it has started.
#[derive(Debug, Default)]
pub struct Needs {
    is_met: BTreeMap<&'static str, bool>,
    engine: Option<Engine>,
}

impl Needs {
    /// Downloads or installs everything that tests can need, except for what only long runs need.
    pub fn provide_usual(&mut self) {
        for (name, ..) in NEEDS.iter().filter(|need| need.0 != previous::VARIABLE) {
            self.provide(name);
        }
    }

    /// Downloads or installs something if it is missing, and prints why that fails.
    pub fn provide(&mut self, name: &str) {
        let Some((name, _, source)) = lookup(name) else {
            return;
        };
        if self.is_met.contains_key(name) {
            return;
        }
        let provided = match source {
            // The function also replaces an outdated download.
            Source::Download(_, download) if variable(name).is_none() => download().map(drop),
            _ if is_present(name, source) => Ok(()),
            Source::Tool(tool) => tool.provide().map(drop),
            Source::Package => setup::packages(&[name]),
            Source::Docker => self.provide_docker(),
            Source::Custom(_, install) => install(),
            _ => Ok(()),
        };
        if let Err(why) = &provided {
            say(&format!("{name} is not available: {why}"));
        }
        let is_met = provided.is_ok() && is_present(name, source);
        self.is_met.insert(name, is_met);
    }

    fn provide_docker(&mut self) -> Result<()> {
        if !engine::is_running() {
            if !setup::may_install() {
                return Err(Error::msg(
                    "start a Docker engine, or allow it with --install",
                ));
            }
            self.engine = Some(engine::start()?);
        }
        match engine::missing_packages().as_slice() {
            [] => Ok(()),
            missing => setup::packages(missing),
        }
    }

    /// Whether the machine has something.
    pub fn is_met(&mut self, name: &str) -> bool {
        let Some((known, _, source)) = lookup(name) else {
            return false;
        };
        let has_entry = name.split_once('/').is_none_or(|(_, entry)| {
            path(known, source).is_some_and(|dir| dir.join(entry).exists())
        });
        let is_met = self.is_met.entry(known);
        has_entry && *is_met.or_insert_with(|| is_present(known, source))
    }

    /// Returns the variables that tell tests where the programs of other projects are.
    pub fn variables(&mut self) -> Vec<(&'static str, PathBuf)> {
        let paths =
            (NEEDS.iter()).filter_map(|(name, _, source)| Some((*name, path(name, *source)?)));
        paths.filter(|(name, _)| self.is_met(name)).collect()
    }
}

fn path(name: &str, source: Source) -> Option<PathBuf> {
    match source {
        Source::Download(place, _) => {
            variable(name).or_else(|| Some(target_dir().join(place)).filter(|path| path.exists()))
        }
        Source::Variable(place) => {
            variable(name).or_else(|| Some(root().join(place?)).filter(|path| path.exists()))
        }
        _ => None,
    }
}

fn is_present(name: &str, source: Source) -> bool {
    match source {
        Source::Download(..) | Source::Variable(_) => path(name, source).is_some(),
        Source::Tool(tool) => tool.find().is_some(),
        Source::Program | Source::Package => on_path(name).is_some(),
        Source::Docker => engine::is_running() && engine::missing_packages().is_empty(),
        Source::Custom(has_it, _) | Source::Machine(has_it) => has_it(),
    }
}
