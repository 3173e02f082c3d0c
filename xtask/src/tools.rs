//! Provides `cargo-nextest` and `cargo-deny`. They are installed into cargo's output directory, never into the system.

use std::path::PathBuf;
use std::process::Command;

use crate::error::Result;
use crate::run::{cargo, on_path, output, run_visible, say};
use crate::{setup, target_dir};

/// A program that has the same name on conda-forge and on crates.io.
#[derive(Debug, Clone, Copy)]
pub struct Tool {
    name: &'static str,
    version: &'static str,
}

/// Runs the tests of `cargo xtask test --all` and `--long`.
pub const NEXTEST: Tool = Tool {
    name: "cargo-nextest",
    version: "0.9.132",
};

/// Checks the dependencies.
pub const DENY: Tool = Tool {
    name: "cargo-deny",
    version: "0.19.0",
};

impl Tool {
    fn prefix(self) -> PathBuf {
        target_dir().join(format!("tools/{}-{}", self.name, self.version))
    }

    fn installed(self) -> PathBuf {
        self.prefix().join("bin").join(self.name)
    }

    /// Returns the copy in `PATH` or the installed one, if it has at least the pinned version.
    #[must_use]
    pub fn find(self) -> Option<PathBuf> {
        let numbers = |version: &str| -> Vec<u32> {
            (version.split('.').map_while(|part| part.parse().ok())).collect()
        };
        let mut copies = on_path(self.name).into_iter().chain([self.installed()]);
        copies.find(|copy| {
            let printed = output(Command::new(copy).arg("--version")).unwrap_or_default();
            let version = printed.split_whitespace().nth(1).unwrap_or_default();
            numbers(version) >= numbers(self.version)
        })
    }

    /// Returns the program. A missing one is downloaded or, without `micromamba`, compiled.
    ///
    /// # Errors
    /// It can neither be downloaded nor compiled.
    pub fn provide(self) -> Result<PathBuf> {
        if let Some(found) = self.find() {
            return Ok(found);
        }
        let Self { name, version } = self;
        if let Err(why) = setup::conda(&format!("{name}={version}"), &self.prefix()) {
            say(&format!("{why}: compiling {name}, which takes minutes"));
            run_visible(
                cargo()
                    .args(["install", "--locked", name, "--version", version, "--root"])
                    .arg(self.prefix()),
            )?;
        }
        Ok(self.installed())
    }
}
