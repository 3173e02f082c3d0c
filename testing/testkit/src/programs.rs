//! The paths of the programs under test.

use std::path::PathBuf;

/// The server that a member runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerKind {
    /// Ferrite.
    Ferrite,
    /// etcd 3.7.5, the reference for Ferrite's behaviour, from the directory in `ETCD_ORACLE_DIR`.
    Etcd,
    /// etcd 3.5.1, for old data directories and mixed clusters, from the directory in `ETCD_35_DIR`.
    Etcd35,
    /// etcd 3.4 as Debian packages it: the program in `ETCD_34`, or `/usr/bin/etcd`.
    Etcd34,
}

impl ServerKind {
    /// The path of this server.
    ///
    /// # Panics
    /// If it does not exist; a test calls [`oracle`], [`etcd35`] or [`etcd34`] first.
    #[must_use]
    pub fn server(self) -> PathBuf {
        let named = |name: &str| {
            let dir = std::env::var_os(name).unwrap_or_else(|| panic!("{name} is not set"));
            PathBuf::from(dir).join("etcd")
        };
        match self {
            Self::Ferrite => ferrite_program("etcd"),
            Self::Etcd => named(ORACLE),
            Self::Etcd35 => named(ETCD_35),
            Self::Etcd34 => std::env::var_os("ETCD_34")
                .map_or_else(|| PathBuf::from("/usr/bin/etcd"), PathBuf::from),
        }
    }
}

const ORACLE: &str = "ETCD_ORACLE_DIR";
const ETCD_35: &str = "ETCD_35_DIR";

/// The directory of etcd 3.7.5's programs (`etcd`, `etcdctl`, `etcdutl`). `None`, after printing that the test is
/// skipped, if there is none.
///
/// # Panics
/// In CI, where no test may be skipped.
#[must_use]
pub fn oracle() -> Option<PathBuf> {
    programs_of("3.7.5", ORACLE)
}

/// The directory of etcd 3.5.1's programs. `None`, after printing that the test is skipped, if there is none.
///
/// # Panics
/// In CI, where no test may be skipped.
#[must_use]
pub fn etcd35() -> Option<PathBuf> {
    programs_of("3.5.1", ETCD_35)
}

fn programs_of(release: &str, variable: &str) -> Option<PathBuf> {
    let dir = std::env::var_os(variable).filter(|dir| !dir.is_empty());
    if dir.is_none() {
        assert!(
            std::env::var_os("CI").is_none(),
            "{variable} must name the folder of etcd {release}'s programs in CI"
        );
        eprintln!("SKIPPED: {variable} is not set, which names the programs of etcd {release}");
    }
    dir.map(PathBuf::from)
}

/// The program in `ETCD_34`. `None`, after printing that the test is skipped, if there is none: not every
/// distribution packages etcd 3.4.
#[must_use]
pub fn etcd34() -> Option<PathBuf> {
    let given = std::env::var_os("ETCD_34").filter(|given| !given.is_empty());
    if given.is_none() {
        eprintln!("SKIPPED: ETCD_34 is not set, which names etcd 3.4");
    }
    given.map(PathBuf::from)
}

/// The path of a Ferrite program: in `FERRITE_BIN_DIR`, or in the directory that the test was built into.
///
/// # Panics
/// If the program has not been built.
#[must_use]
pub fn ferrite_program(name: &str) -> PathBuf {
    let dir = match std::env::var_os("FERRITE_BIN_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => {
            let own = std::env::current_exe().expect("a program knows its own path");
            // target/<profile>/deps/<test>, or target/<profile>/<program>
            let up = match own.parent().is_some_and(|dir| dir.ends_with("deps")) {
                true => 2,
                false => 1,
            };
            own.ancestors()
                .nth(up)
                .expect("it lies in target/<profile>")
                .to_owned()
        }
    };
    let path = dir.join(name);
    assert!(
        path.is_file(),
        "{} is not there: build it first (cargo build -p ferrite-server -p ferrite-ctl -p ferrite-utl), \
         or name the folder of the programs in FERRITE_BIN_DIR",
        path.display()
    );
    path
}
