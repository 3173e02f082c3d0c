//! Checks the dependencies against `deny.toml`, with `cargo-deny`.

use std::process::Command;

use crate::error::Result;
use crate::run::{output, run_visible, say};
use crate::{root, tools};

/// Time limit for the download of the advisories, in seconds. A firewall may drop the packets without an answer.
const DOWNLOAD_LIMIT: &str = "30";

/// Checks licences, bans and sources. Checks advisories too, if their database can be reached.
///
/// # Errors
/// `cargo-deny` cannot be installed, or a dependency breaks a rule.
pub fn check() -> Result<()> {
    let deny = tools::DENY.provide()?;
    let downloaded = output(
        Command::new("timeout")
            .args(["--kill-after=5", DOWNLOAD_LIMIT])
            .arg(&deny)
            .args(["fetch", "db"])
            .env("GIT_TERMINAL_PROMPT", "0")
            .current_dir(root()),
    );
    let mut check = Command::new(&deny);
    check
        .args(["--locked", "check", "bans", "licenses", "sources"])
        .current_dir(root());
    match downloaded {
        Ok(_) => check.args(["advisories", "--disable-fetch"]),
        Err(why) => {
            say(&format!(
                "advisories are NOT checked, because their database cannot be reached: {why}"
            ));
            &mut check
        }
    };
    run_visible(&mut check)
}
