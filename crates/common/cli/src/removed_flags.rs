//! The server's flags that etcd 3.4, 3.5 or 3.6 had and etcd 3.7 does not have, and what replaces them.

/// What replaces a removed flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    /// The same flag under another name.
    Flag(&'static str),
    /// A feature gate with the value of the flag, which is a boolean.
    Gate(&'static str),
    /// Another flag with a fixed value, if the removed flag, which is a boolean, was true.
    Setting(&'static str, &'static str),
    /// No flag with the same effect.
    Nothing {
        /// Why the flag was removed, or what to use instead: the end of a sentence that begins with the flag.
        why: &'static str,
        /// Whether the flag is a boolean, which takes no value after a space.
        is_bool: bool,
    },
}

const fn dropped(why: &'static str) -> Replacement {
    Replacement::Nothing {
        why,
        is_bool: false,
    }
}

const NO_V2: &str = "was removed with the version 2 API: leave it out";
const NO_PROXY: &str = "was removed with the version 2 proxy: see etcd gateway and etcd grpc-proxy";
const NO_V2_DISCOVERY: &str = "was removed with the version 2 discovery service: use --discovery-endpoints and --discovery-token";

const REMOVED: &[(&str, Replacement)] = &[
    ("debug", Replacement::Setting("log-level", "debug")),
    ("discovery", dropped(NO_V2_DISCOVERY)),
    ("discovery-proxy", dropped(NO_V2_DISCOVERY)),
    (
        "enable-v2",
        Replacement::Nothing {
            why: NO_V2,
            is_bool: true,
        },
    ),
    (
        "experimental-compact-hash-check-enabled",
        Replacement::Gate("CompactHashCheck"),
    ),
    (
        "experimental-enable-lease-checkpoint",
        Replacement::Gate("LeaseCheckpoint"),
    ),
    (
        "experimental-enable-lease-checkpoint-persist",
        Replacement::Gate("LeaseCheckpointPersist"),
    ),
    ("experimental-enable-v2v3", dropped(NO_V2)),
    (
        "experimental-initial-corrupt-check",
        Replacement::Gate("InitialCorruptCheck"),
    ),
    (
        "experimental-snapshot-catch-up-entries",
        Replacement::Flag("snapshot-catchup-entries"),
    ),
    (
        "experimental-stop-grpc-service-on-defrag",
        Replacement::Gate("StopGRPCServiceOnDefrag"),
    ),
    (
        "experimental-txn-mode-write-with-shared-buffer",
        Replacement::Gate("TxnModeWriteWithSharedBuffer"),
    ),
    ("log-output", Replacement::Flag("log-outputs")),
    (
        "log-package-levels",
        dropped("was removed with the old logger: use --log-level"),
    ),
    (
        "next-cluster-version-compatible",
        Replacement::Nothing {
            why: "was only for the upgrade from 3.4 to 3.5: leave it out",
            is_bool: true,
        },
    ),
    ("proxy", dropped(NO_PROXY)),
    ("proxy-dial-timeout", dropped(NO_PROXY)),
    ("proxy-failure-wait", dropped(NO_PROXY)),
    ("proxy-read-timeout", dropped(NO_PROXY)),
    ("proxy-refresh-interval", dropped(NO_PROXY)),
    ("proxy-write-timeout", dropped(NO_PROXY)),
];

/// Flags that only lost the prefix `experimental-`.
const RENAMED: &[&str] = &[
    "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "max-learners",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// Returns what replaces this flag; `None` if no release of etcd had it or etcd 3.7 still has it.
pub fn replacement(name: &str) -> Option<Replacement> {
    let listed = REMOVED.iter().find(|(removed, _)| *removed == name);
    listed.map(|(_, replacement)| *replacement).or_else(|| {
        let plain = name.strip_prefix("experimental-")?;
        let same = RENAMED.iter().find(|renamed| **renamed == plain)?;
        Some(Replacement::Flag(same))
    })
}

/// Flags and variables for etcd 3.7.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Translation {
    /// The command line, without the program's name.
    pub arguments: Vec<String>,
    /// The environment variables of the flags (`ETCD_…`), and their values.
    pub variables: Vec<(String, String)>,
    /// A line for each flag that was changed or left out.
    pub notes: Vec<String>,
}

/// Translates the command line and the variables of a member of etcd 3.4, 3.5 or 3.6.
pub fn translate(
    arguments: &[String],
    variables: impl IntoIterator<Item = (String, String)>,
) -> Translation {
    let mut done = Translation::default();
    let mut gates = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let body = argument.trim_start_matches('-');
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        if name == "feature-gates" && argument.starts_with('-') {
            gates.extend(
                value
                    .or_else(|| rest.next().map(String::as_str))
                    .map(str::to_owned),
            );
            continue;
        }
        let Some(replacement) = replacement(name).filter(|_| argument.starts_with('-')) else {
            done.arguments.push(argument.clone());
            continue;
        };
        let flag = format!("--{name}");
        match replacement {
            Replacement::Flag(new) => {
                done.notes.push(format!("{flag} is --{new}"));
                done.arguments.push(match value {
                    Some(value) => format!("--{new}={value}"),
                    None => format!("--{new}"),
                });
            }
            Replacement::Gate(gate) => {
                let value = value.unwrap_or("true");
                done.notes
                    .push(format!("{flag} is --feature-gates={gate}={value}"));
                gates.push(format!("{gate}={value}"));
            }
            Replacement::Setting(new, fixed) => {
                if is_true(value.unwrap_or("true")) {
                    done.notes.push(format!("{flag} is --{new}={fixed}"));
                    done.arguments.push(format!("--{new}={fixed}"));
                }
            }
            Replacement::Nothing { why, is_bool } => {
                if value.is_none() && !is_bool {
                    rest.next();
                }
                done.notes.push(format!("{flag} {why}"));
            }
        }
    }
    let mut gate_variables = Vec::new();
    for (variable, value) in variables {
        let name = variable
            .strip_prefix("ETCD_")
            .map(|name| name.to_lowercase().replace('_', "-"));
        let set = |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        let Some(name) = name else { continue };
        if name == "feature-gates" {
            gate_variables.push(value);
            continue;
        }
        match replacement(&name) {
            None => done.variables.push((variable, value)),
            Some(Replacement::Flag(new)) => {
                done.notes.push(format!("{variable} is {}", set(new)));
                done.variables.push((set(new), value));
            }
            Some(Replacement::Gate(gate)) => {
                done.notes
                    .push(format!("{variable} is ETCD_FEATURE_GATES={gate}={value}"));
                gate_variables.push(format!("{gate}={value}"));
            }
            Some(Replacement::Setting(new, fixed)) => {
                if is_true(&value) {
                    done.notes
                        .push(format!("{variable} is {}={fixed}", set(new)));
                    done.variables.push((set(new), fixed.to_owned()));
                }
            }
            Some(Replacement::Nothing { why, .. }) => {
                done.notes.push(format!("{variable} {why}"));
            }
        }
    }
    // The server refuses a flag that is set by an argument and by a variable.
    if gates.is_empty() {
        if !gate_variables.is_empty() {
            let joined = gate_variables.join(",");
            done.variables
                .push(("ETCD_FEATURE_GATES".to_owned(), joined));
        }
    } else {
        gate_variables.extend(gates);
        done.arguments
            .push(format!("--feature-gates={}", gate_variables.join(",")));
    }
    done
}

fn is_true(value: &str) -> bool {
    crate::go_text::parse_bool(value).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_of_3_5_becomes_one_of_3_7() {
        let old = [
            "--name=m0",
            "--experimental-initial-corrupt-check=true",
            "--experimental-watch-progress-notify-interval",
            "5s",
            "--proxy",
            "off",
            "--enable-v2",
            "--feature-gates",
            "LeaseCheckpoint=true",
            "--debug",
        ]
        .map(str::to_owned);
        let variables = [
            ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true"),
            ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h"),
            ("ETCD_DATA_DIR", "/data"),
            ("PATH", "/bin"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let new = translate(&old, variables);
        assert_eq!(
            new.arguments,
            [
                "--name=m0",
                "--watch-progress-notify-interval",
                "5s",
                "--log-level=debug",
                "--feature-gates=CompactHashCheck=true,InitialCorruptCheck=true,LeaseCheckpoint=true"
            ]
        );
        let named = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(
            new.variables,
            [
                named("ETCD_CORRUPT_CHECK_TIME", "1h"),
                named("ETCD_DATA_DIR", "/data")
            ]
        );
        assert_eq!(new.notes.len(), 7, "{:?}", new.notes);
    }

    /// The flags that a release of etcd 3.4, 3.5 or 3.6 has and etcd 3.7 does not have.
    const GONE: &str = "
        debug discovery discovery-proxy enable-v2 experimental-backend-bbolt-freelist-type
        experimental-bootstrap-defrag-threshold-megabytes experimental-compact-hash-check-enabled
        experimental-compact-hash-check-time experimental-compaction-batch-limit
        experimental-compaction-sleep-interval experimental-corrupt-check-time
        experimental-distributed-tracing-address experimental-distributed-tracing-instance-id
        experimental-distributed-tracing-sampling-rate experimental-distributed-tracing-service-name
        experimental-downgrade-check-time experimental-enable-distributed-tracing
        experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist
        experimental-enable-v2v3 experimental-initial-corrupt-check experimental-memory-mlock
        experimental-peer-skip-client-san-verification experimental-snapshot-catchup-entries
        experimental-stop-grpc-service-on-defrag experimental-txn-mode-write-with-shared-buffer
        experimental-warning-apply-duration experimental-warning-unary-request-duration
        experimental-watch-progress-notify-interval log-output log-package-levels
        next-cluster-version-compatible proxy proxy-dial-timeout proxy-failure-wait proxy-read-timeout
        proxy-refresh-interval proxy-write-timeout";

    #[test]
    fn each_flag_of_older_releases_is_known() {
        for name in GONE.split_whitespace() {
            assert!(replacement(name).is_some(), "{name}");
        }
    }

    #[test]
    fn flags_of_3_7_are_left_alone() {
        let same = ["--name", "debug", "--snapshot-count=5"].map(str::to_owned);
        let new = translate(&same, []);
        assert_eq!((&new.arguments[..], new.notes), (&same[..], Vec::new()));
        assert_eq!(replacement("name"), None);
        assert_eq!(replacement("experimental-name"), None);
    }
}
