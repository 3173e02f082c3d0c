//! The server's help and docs/reference/flags.md, both written from the tables of flags.

use crate::feature_gates;
use crate::flags::{FLAGS, GROUPS, Kind, env_name};

/// The first lines of the help, also printed after a usage error.
pub const USAGE: &str = "Usage:

  etcd [flags]
    Start a member.

  etcd witness [flags]
    Start a voter without data, for two machines or two sites. It takes the flags of a member.

  etcd --version
    Show the version.

  etcd -h | --help
    Show every flag.

  etcd gateway | grpc-proxy
    Start a proxy in front of a cluster. Each command has its own help.

  etcd --config-file
    Read the configuration from a file in YAML or JSON. Other flags and environment variables are then ignored.
    A duration in the file has a unit (10m), or is 1000000 nanoseconds or more.
";

/// Returns the list of flags for `--help`.
pub fn help() -> String {
    let mut out = String::new();
    for group in GROUPS {
        out.push_str(&format!("\n{group}:\n"));
        for flag in FLAGS.iter().filter(|flag| flag.group == *group) {
            out.push_str(&format!(
                "  --{} '{}'   ({})\n    {}\n",
                flag.name,
                flag.default,
                env_name(flag.name),
                flag.help
            ));
            if flag.kind == Kind::Gates {
                for line in feature_gates::known() {
                    out.push_str(&format!("    {line}\n"));
                }
            }
        }
    }
    out
}

/// Returns the contents of docs/reference/flags.md.
#[cfg(test)]
fn markdown() -> String {
    use crate::{file, proxy_flags};

    let mut out = String::from(
        "# Flags of `etcd`\n\n\
         Generated from the table in `crates/member/settings/src/flags.rs`.\n\n\
         Each flag can be set as `-x=v`, `--x=v` or `--x v`, and by an environment variable: `ETCD_` and its name in capitals. A boolean flag is\n\
         enabled by `--x` and disabled by `--x=false`; a value after a space is not accepted. Durations are written as `100ms` or `1m30s`.\n\n\
         With `--config-file`, the file (YAML or JSON) sets everything, and other flags and variables are ignored. The key in the file is the\n\
         flag's name, unless the last column names another. A duration in the file has a unit, as in `10m`, or is a number of nanoseconds from 1000000 on.\n",
    );
    for group in GROUPS {
        out.push_str(&format!(
            "\n## {group}\n\n| flag | default | description | key in the file |\n|---|---|---|---|\n"
        ));
        for flag in FLAGS.iter().filter(|flag| flag.group == *group) {
            let key = match file::key_of(flag) {
                Some(key) if key == flag.name => String::new(),
                Some(key) => format!("`{key}`"),
                None => "none".to_owned(),
            };
            let default = match flag.default {
                "" => String::new(),
                default => format!("`{default}`"),
            };
            let mut help = flag.help.replace('|', "\\|");
            if flag.kind == Kind::Gates {
                for line in feature_gates::known() {
                    help.push_str(&format!("<br>`{}`", line.replace('|', "\\|")));
                }
            }
            out.push_str(&format!(
                "| `--{}` | {default} | {help} | {key} |\n",
                flag.name
            ));
        }
    }
    out.push_str(
        "\n## Only in the file\n\nThese settings have no flag, as in etcd.\n\n\
         | key | description |\n|---|---|\n",
    );
    for setting in file::FILE_ONLY {
        out.push_str(&format!("| `{}` | {} |\n", setting.name, setting.help));
    }
    let ignored: Vec<String> = FLAGS
        .iter()
        .filter(|flag| flag.kind == Kind::Ignored)
        .map(|flag| format!("`--{}`", flag.name))
        .collect();
    out.push_str(&format!(
        "\n## Accepted and ignored\n\nThese flags have no effect, as in etcd: {}.\n",
        ignored.join(", ")
    ));
    out.push_str(&proxy_flags::page());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_documentation_matches_the_flag_table() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../docs/reference/flags.md");
        if std::env::var_os("FERRITE_WRITE_PAGE").is_some() {
            std::fs::write(&path, markdown()).expect("the page can be written");
        }
        let written = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(
            written == markdown(),
            "docs/reference/flags.md is not what the table says: FERRITE_WRITE_PAGE=1 cargo test -p ferrite-settings --lib flag_docs writes it"
        );
    }
}
