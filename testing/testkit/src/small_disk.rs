//! A file system that a test can fill.

use std::path::Path;
use std::process::Command;

/// A file system in memory, for as long as this value lives.
#[derive(Debug)]
pub struct SmallDisk<'a>(pub &'a Path);

impl SmallDisk<'_> {
    /// Mounts or remounts it with these options of tmpfs. This needs root.
    ///
    /// # Panics
    /// If `mount` fails.
    pub fn mount(&self, options: &str) {
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", options, "small"])
            .arg(self.0)
            .status();
        assert!(status.expect("mount runs").success());
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _not_mounted = Command::new("umount").arg("-l").arg(self.0).status();
    }
}
