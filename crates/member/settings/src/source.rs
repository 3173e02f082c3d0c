//! Gives the rules about settings one view of a member's values and of a proxy's flags.

use std::time::Duration;

use ferrite_cli::flags::ParsedFlags;

use crate::file;
use crate::flags;
use crate::values::{Values, is_same};

/// The settings of a member or of the proxy.
pub(super) trait Source {
    /// Whether a flag has a value that is not empty.
    fn has(&self, flag: &str) -> bool;
    /// Whether a switch is on.
    fn is_on(&self, flag: &str) -> bool;
    /// Whether a flag is set to a value that is neither empty nor its default.
    fn is_changed(&self, flag: &str) -> bool;
    /// Returns a duration.
    fn time(&self, flag: &str) -> Duration;
    /// Returns a flag as the operator writes it.
    fn name(&self, flag: &str) -> String;
}

impl Source for Values {
    fn has(&self, flag: &str) -> bool {
        !self.text(flag).is_empty()
    }

    fn is_on(&self, flag: &str) -> bool {
        self.bool(flag)
    }

    fn is_changed(&self, flag: &str) -> bool {
        self.has(flag) && !is_same(flag, self.text(flag), self.default_of(flag))
    }

    fn time(&self, flag: &str) -> Duration {
        self.duration(flag)
    }

    fn name(&self, flag: &str) -> String {
        match self.is_from_file() {
            true => (flags::find(flag).and_then(file::key_of)).unwrap_or_else(|| flag.to_owned()),
            false => format!("--{flag}"),
        }
    }
}

impl Source for ParsedFlags {
    fn has(&self, flag: &str) -> bool {
        !self.text(flag).is_empty()
    }

    fn is_on(&self, flag: &str) -> bool {
        self.bool(flag)
    }

    fn is_changed(&self, flag: &str) -> bool {
        self.get(flag) != ParsedFlags::new(self.known().to_vec()).get(flag)
    }

    fn time(&self, flag: &str) -> Duration {
        self.duration(flag)
    }

    fn name(&self, flag: &str) -> String {
        format!("--{flag}")
    }
}
