//! Stops the time of members, with the library in `preload/frozen_clock.rs`.

use std::process::Command;

use crate::error::{Error, Result};
use crate::servers::temporary_dir;

/// The directory of the library, and of the file that stops the time.
pub(super) struct Clock(tempfile::TempDir);

impl Clock {
    pub(super) fn build() -> Result<Clock> {
        let dir = temporary_dir()?;
        let source = dir.path().join("clock.rs");
        std::fs::write(&source, include_str!("../../preload/frozen_clock.rs"))
            .map_err(Error::io("writing a source file"))?;
        let output = Command::new("rustc")
            .args(["--edition=2024", "--crate-type=cdylib", "-O", "--out-dir"])
            .args([dir.path(), &source])
            .output()
            .map_err(Error::io("running rustc"))?;
        match output.status.success() {
            true => Ok(Clock(dir)),
            false => Err(Error::msg(String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// The variables of a process that has this clock, as arguments of `env`.
    pub(super) fn variables(&self) -> Vec<String> {
        let dir = self.0.path().display();
        vec![
            format!("LD_PRELOAD={dir}/libclock.so"),
            format!("FERRITE_FREEZE_FILE={dir}/frozen"),
        ]
    }

    pub(super) fn freeze(&self) -> Result<()> {
        std::fs::write(self.0.path().join("frozen"), "").map_err(Error::io("stopping the clock"))
    }
}
