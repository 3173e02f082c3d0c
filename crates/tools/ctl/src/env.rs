//! `ETCDCTL_*` environment variables. Each global flag has one. It is an error to set both the flag and its variable.
//! An unknown variable or an invalid value only causes a warning.

use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::quote;
use ferrite_cli::flags::{Flag, ParsedFlags};
use ferrite_cli::{arguments, environment, secret};

const PREFIX: &str = "ETCDCTL_";
/// Environment variable that selects the command set of version 2 or 3. The container image sets it.
pub const API: &str = "ETCDCTL_API";

/// Returns the name of a flag's variable.
pub fn variable(flag: &str) -> String {
    arguments::variable(PREFIX, flag)
}

/// Sets the flags that are not on the command line from the environment.
pub fn apply(values: &mut ParsedFlags, inherited: &[&'static Flag]) -> Result<(), Failure> {
    for (name, value) in environment::variables().filter(|(name, _)| name.starts_with(PREFIX)) {
        let flag = inherited.iter().copied().find(|f| variable(f.name) == name);
        match flag {
            Some(flag) if values.changed(flag.name) => {
                console::log(
                    "fatal",
                    arguments::SHADOWED,
                    &[("environment-variable", &name)],
                );
                return Err(Failure::silent(exit::ERROR));
            }
            Some(flag) if !value.is_empty() => {
                // An invalid value is not fatal in etcd either, which ignores it silently.
                if let Err(error) = values.set(flag, &value) {
                    let text = format!(
                        "invalid value {} for {name}: {error}",
                        quote(value.as_bytes())
                    );
                    console::log(
                        "warn",
                        "ignored environment variable",
                        &[("environment-variable", &name), ("error", &text)],
                    );
                }
            }
            None if name == API && (value == "2" || value == "3") => {}
            _ => console::log(
                "warn",
                "unrecognized environment variable",
                &[(
                    "environment-variable",
                    &secret::unknown_variable(&name, &value),
                )],
            ),
        }
    }
    Ok(())
}
