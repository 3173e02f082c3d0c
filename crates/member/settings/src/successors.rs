//! Translates flags, variables and keys of the configuration file that etcd has removed into their successors, so that
//! the settings of a member of etcd 3.4, 3.5 or 3.6 start this server.

use ferrite_cli::go_text;
use ferrite_cli::removed_flags::{Replacement, replacement};

use crate::flags::{Flag, find};
use crate::yaml::Yaml;

/// What a removed flag sets instead.
#[derive(Debug)]
pub enum Successor {
    /// Another flag with this value. `None` if the removed flag had none either.
    Flag(&'static Flag, Option<String>),
    /// A feature gate and its value, in the format of `--feature-gates`.
    Gate(String),
    /// Nothing: the removed flag was a switch and is off.
    Off,
}

impl Successor {
    /// Returns the successor of a removed flag. `None` if it has none, or if `value` is not valid for a switch.
    pub(super) fn of(name: &str, value: Option<&str>) -> Option<Self> {
        let is_on = || go_text::parse_bool(value.unwrap_or("true")).ok();
        Some(match replacement(name)? {
            Replacement::Flag(new) => Successor::Flag(find(new)?, value.map(str::to_owned)),
            Replacement::Gate(gate) => Successor::Gate(format!("{gate}={}", is_on()?)),
            Replacement::Setting(new, fixed) if is_on()? => {
                Successor::Flag(find(new)?, Some(fixed.to_owned()))
            }
            Replacement::Setting(..) => Successor::Off,
            Replacement::Nothing { .. } => return None,
        })
    }

    /// Describes the successor as an argument, for the log.
    pub(super) fn argument(&self) -> String {
        match self {
            Successor::Flag(flag, Some(value)) => format!("--{}={value}", flag.name),
            Successor::Flag(flag, None) => format!("--{}", flag.name),
            Successor::Gate(gate) => format!("--feature-gates={gate}"),
            Successor::Off => String::new(),
        }
    }

    /// Describes the successor as a line of a configuration file, for the log.
    pub(super) fn line(&self) -> String {
        match self {
            Successor::Flag(flag, value) => {
                format!("{}: {}", flag.name, value.as_deref().unwrap_or_default())
            }
            Successor::Gate(gate) => format!("feature-gates: {gate}"),
            Successor::Off => String::new(),
        }
    }
}

/// Replaces the keys of removed flags in a configuration file. Returns them with their successors. Keys without a
/// successor, or with a value of another type, stay as they are.
pub(super) fn replace_keys(tree: &mut Yaml) -> Vec<(String, Successor)> {
    let Yaml::Map(map) = tree else {
        return Vec::new();
    };
    let mut replaced = Vec::new();
    let mut gates = Vec::new();
    let mut added = Vec::new();
    map.retain_mut(|(key, value)| {
        let text = match value {
            Yaml::Bool(on) => on.to_string(),
            Yaml::Int(number) => number.to_string(),
            Yaml::Float(text) | Yaml::Text(text) => text.clone(),
            Yaml::Null | Yaml::List(_) | Yaml::Map(_) => return true,
        };
        let Some(successor) = Successor::of(&key.to_ascii_lowercase(), Some(&text)) else {
            return true;
        };
        match &successor {
            Successor::Flag(flag, new) => {
                let value = match new {
                    Some(new) if *new != text => Yaml::Text(new.clone()),
                    _ => value.clone(),
                };
                added.push((flag.name.to_owned(), value));
            }
            Successor::Gate(gate) => gates.push(gate.clone()),
            Successor::Off => {}
        }
        replaced.push((std::mem::take(key), successor));
        false
    });
    // A key of etcd 3.7 takes precedence: the last value of a repeated key applies.
    map.splice(..0, added);
    if !gates.is_empty() {
        let mut gates = gates.join(",");
        map.retain(|(key, value)| match value {
            Yaml::Text(text) if key.eq_ignore_ascii_case("feature-gates") => {
                gates = format!("{gates},{text}");
                false
            }
            _ => true,
        });
        map.push(("feature-gates".to_owned(), Yaml::Text(gates)));
    }
    replaced
}
