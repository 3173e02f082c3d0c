//! The processors for which packages are made, and the tools for one that is not this machine's.

use std::path::Path;
use std::process::Command;

use clap::ValueEnum;

use crate::error::{Error, Result};
use crate::run::{on_path, output};
use crate::{root, setup};

/// A processor architecture, with Debian's and Docker's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Architecture {
    /// x86-64
    Amd64,
    /// 64-bit ARM
    Arm64,
}

impl Default for Architecture {
    /// That of this machine.
    fn default() -> Self {
        match cfg!(target_arch = "aarch64") {
            true => Self::Arm64,
            false => Self::Amd64,
        }
    }
}

impl Architecture {
    /// The name in file names and images.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    fn processor(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Whether this machine has another architecture.
    #[must_use]
    pub fn is_foreign(self) -> bool {
        self != Self::default()
    }

    /// The compiler's name of Linux on this architecture.
    #[must_use]
    pub fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.processor())
    }

    /// The name of a tool of the C compiler, such as `strip`, for this architecture.
    #[must_use]
    pub fn tool(self, name: &str) -> String {
        match self.is_foreign() {
            true => format!("{}-linux-gnu-{name}", self.processor()),
            false => name.to_owned(),
        }
    }

    /// The emulator with its arguments, which precede a foreign program.
    #[must_use]
    pub fn emulator(self) -> [String; 3] {
        let processor = self.processor();
        let libraries = format!("/usr/{processor}-linux-gnu");
        [
            format!("qemu-{processor}-static"),
            "-L".to_owned(),
            libraries,
        ]
    }

    /// Returns the command that runs a program of this architecture on this machine.
    #[must_use]
    pub fn command(self, program: &Path) -> Command {
        if !self.is_foreign() {
            return Command::new(program);
        }
        let [emulator, arguments @ ..] = self.emulator();
        let mut command = Command::new(emulator);
        command.args(arguments).arg(program);
        command
    }

    /// The variables with which cargo links and runs programs of this architecture.
    #[must_use]
    pub fn cargo_variables(self) -> Vec<(String, String)> {
        let prefix = format!(
            "CARGO_TARGET_{}",
            self.target().replace('-', "_").to_uppercase()
        );
        // The variable takes precedence over the settings that `ferrite-dev sysroot` has written.
        let of_sysroot = root().join(format!("target/sysroot/{}/cc", self.name()));
        let linker = match of_sysroot.is_file() {
            true => of_sysroot.display().to_string(),
            false => self.tool("gcc"),
        };
        let variables = [
            (format!("{prefix}_LINKER"), linker),
            (format!("{prefix}_RUNNER"), self.emulator().join(" ")),
        ];
        variables
            .into_iter()
            .filter(|_| self.is_foreign())
            .collect()
    }

    /// Installs the C compiler, the emulator and Rust's standard library for a foreign architecture, if they are missing.
    ///
    /// # Errors
    /// They cannot be installed.
    pub fn provide_tools(self) -> Result<()> {
        if !self.is_foreign() {
            return Ok(());
        }
        let [emulator, ..] = self.emulator();
        if on_path(&self.tool("gcc")).is_none() || on_path(&emulator).is_none() {
            setup::packages(&[
                &format!("gcc-{}-linux-gnu", self.processor().replace('_', "-")),
                &format!("libc6-dev-{}-cross", self.name()),
                "qemu-user-static",
            ])?;
        }
        provide_target(&self.target())
    }
}

/// Installs Rust's standard library for a target, if it is missing.
///
/// # Errors
/// rustup cannot install it.
pub fn provide_target(target: &str) -> Result<()> {
    let dir = output(Command::new("rustc").args(["--print", "target-libdir", "--target", target]))?;
    if Path::new(dir.trim()).is_dir() {
        return Ok(());
    }
    output(Command::new("rustup").args(["target", "add", target]))
        .map(drop)
        .map_err(|why| {
            Error::msg(format!(
                "{why}: install the target {target} with your toolchain"
            ))
        })
}
