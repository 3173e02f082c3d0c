//! Settings of the audit log.

use super::log::{LogTarget, Rotation};
use super::values::Values;

/// Settings of the audit log.
#[derive(Debug)]
pub struct AuditConfig {
    /// A file, standard output or standard error.
    pub target: LogTarget,
    /// Whether successful reads are logged too.
    pub reads: bool,
    /// Requests that only concern keys under these prefixes are left out, unless they are refused.
    pub excluded_prefixes: Vec<String>,
}

/// Reads the settings. Returns `None` without `--audit-log`.
///
/// # Errors
/// Returns a message if the flags are invalid.
pub fn read(values: &Values) -> Result<Option<AuditConfig>, String> {
    let reads = values.bool("audit-log-reads");
    let mut excluded_prefixes = values.list("audit-log-exclude-prefixes");
    // An empty prefix, as after a trailing comma, would exclude every key.
    excluded_prefixes.retain(|prefix| !prefix.is_empty());
    let target = match values.text("audit-log") {
        "" if reads || !excluded_prefixes.is_empty() => {
            return Err(
                "--audit-log-reads and --audit-log-exclude-prefixes need --audit-log".into(),
            );
        }
        "" => return Ok(None),
        "stdout" => LogTarget::Stdout,
        "stderr" => LogTarget::Stderr,
        name if values.list("log-outputs").iter().any(|log| log == name) => {
            return Err(format!(
                "--audit-log {name}: the file is also in --log-outputs"
            ));
        }
        name => LogTarget::File {
            name: name.to_owned(),
            path: name.into(),
            rotation: (values.bool("enable-log-rotation"))
                .then(|| Rotation::parse(values.text("log-rotation-config-json")))
                .transpose()?,
        },
    };
    Ok(Some(AuditConfig {
        target,
        reads,
        excluded_prefixes,
    }))
}
