//! The paths of the programs under test.

use std::path::PathBuf;

use ferrite_launch::{oracle, required};

/// The server that a member runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerKind {
    /// Ferrite.
    Ferrite,
    /// `etcd witness` of Ferrite.
    Witness,
    /// etcd 3.7.5, the reference for Ferrite's behaviour, from the directory in `ETCD_ORACLE_DIR`.
    Etcd,
    /// etcd 3.6.8, for mixed clusters, from the directory in `ETCD_36_DIR`.
    Etcd36,
    /// etcd 3.5.1, for old data directories and mixed clusters, from the directory in `ETCD_35_DIR`.
    Etcd35,
    /// etcd 3.4 as Debian packages it: the program in `ETCD_34`.
    Etcd34,
    /// The previous release of Ferrite: the program in `FERRITE_PREVIOUS`. Only long runs have it.
    PreviousFerrite,
    /// `etcd witness` of that release.
    PreviousWitness,
}

impl ServerKind {
    /// Whether it is a voter without data.
    #[must_use]
    pub fn is_witness(self) -> bool {
        matches!(self, Self::Witness | Self::PreviousWitness)
    }

    /// The path of this server.
    ///
    /// # Panics
    /// If the variable that names it is not set.
    #[must_use]
    pub fn server(self) -> PathBuf {
        match self {
            Self::Ferrite | Self::Witness => ferrite_program("etcd"),
            Self::PreviousFerrite | Self::PreviousWitness => {
                required("FERRITE_PREVIOUS", "the program of the previous Ferrite")
            }
            Self::Etcd => oracle().join("etcd"),
            Self::Etcd36 => required("ETCD_36_DIR", "the directory of etcd 3.6.8").join("etcd"),
            Self::Etcd35 => etcd35().join("etcd"),
            Self::Etcd34 => required("ETCD_34", "the program of etcd 3.4"),
        }
    }
}

/// The directory of etcd 3.5.1's programs.
///
/// # Panics
/// If `ETCD_35_DIR` is not set.
#[must_use]
pub fn etcd35() -> PathBuf {
    required("ETCD_35_DIR", "the directory of etcd 3.5.1's programs")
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
            // target/<profile>/build/<package>/<hash>/out/<test>, or target/<profile>/<program>
            let up = match own.parent().is_some_and(|dir| dir.ends_with("out")) {
                true => 5,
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
