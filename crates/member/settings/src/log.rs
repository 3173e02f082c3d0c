//! Settings of the log.

use std::path::PathBuf;

use tracing::Level;

use crate::values::Values;

/// The keys of `--log-rotation-config-json`.
pub(super) const ROTATION_KEYS: [&str; 5] =
    ["maxsize", "maxage", "maxbackups", "localtime", "compress"];
/// Default size at which a log file is rotated.
const MAX_SIZE_MB: u64 = 100;

/// Severity of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// For debugging.
    Debug,
    /// The default.
    Info,
    /// Warnings.
    Warn,
    /// Errors.
    Error,
    /// Ends the process. Less severe than `Fatal`, as in zap.
    Panic,
    /// Ends the process.
    Fatal,
}

impl Severity {
    /// All levels, from the lowest.
    pub const ALL: [Severity; 6] = [
        Severity::Debug,
        Severity::Info,
        Severity::Warn,
        Severity::Error,
        Severity::Panic,
        Severity::Fatal,
    ];

    /// Parses `--log-level`.
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text.to_ascii_lowercase().as_str() {
            "debug" => Severity::Debug,
            "info" | "" => Severity::Info,
            "warn" | "warning" => Severity::Warn,
            "error" => Severity::Error,
            "dpanic" | "panic" => Severity::Panic,
            "fatal" => Severity::Fatal,
            _ => return None,
        })
    }

    /// The name in a log line.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Debug => "debug",
            Severity::Info => "info",
            Severity::Warn => "warn",
            Severity::Error => "error",
            Severity::Panic => "panic",
            Severity::Fatal => "fatal",
        }
    }

    /// The level of an event of `tracing`.
    pub fn of(level: Level) -> Self {
        match level {
            Level::ERROR => Severity::Error,
            Level::WARN => Severity::Warn,
            Level::INFO => Severity::Info,
            _ => Severity::Debug,
        }
    }
}

/// Format of the log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Json,
    /// Tab-separated, with the fields as JSON at the end.
    Console,
}

/// Settings for log rotation, from `--log-rotation-config-json`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// Size in megabytes at which the file is rotated.
    pub max_size_mb: u64,
    /// Days after which rotated files are deleted; 0 keeps them.
    pub max_age_days: u64,
    /// Maximum number of rotated files; 0 keeps all.
    pub max_backups: usize,
    /// Use local time instead of UTC in their names.
    pub local_time: bool,
    /// Compress them with gzip.
    pub compress: bool,
}

impl Rotation {
    /// Parses the settings. Ignores unknown keys.
    ///
    /// # Errors
    /// Returns etcd's message if they are invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        use serde_json::Value;
        let value: Value = serde_json::from_str(text).map_err(|error| {
            let why = match error.is_eof() {
                true => "unexpected end of JSON input".to_owned(),
                false => error.to_string(),
            };
            format!("improperly formatted log rotation config: {why}")
        })?;
        let kind = |value: &Value| match value {
            Value::Null => "null".to_owned(),
            Value::Bool(_) => "bool".to_owned(),
            Value::Number(number) => format!("number {number}"),
            Value::String(_) => "string".to_owned(),
            Value::Array(_) => "array".to_owned(),
            Value::Object(_) => "object".to_owned(),
        };
        let wrong = |value: &Value, field: &str, wanted: &str| {
            let kind = kind(value);
            let kind = match wanted {
                "int" => kind.as_str(),
                _ => kind.split(' ').next().unwrap_or_default(),
            };
            format!(
                "invalid log rotation config: json: cannot unmarshal {kind} into Go {field} of type {wanted}"
            )
        };
        let Value::Object(map) = &value else {
            if value.is_null() {
                return Rotation::parse("{}");
            }
            return Err(wrong(&value, "value", "embed.logRotationConfig"));
        };
        let mut settings = Rotation {
            max_size_mb: MAX_SIZE_MB,
            max_age_days: 0,
            max_backups: 0,
            local_time: false,
            compress: false,
        };
        for (key, value) in map {
            let key = key.to_ascii_lowercase();
            let field = format!("struct field logRotationConfig.Logger.{key}");
            let number = || match value {
                Value::Null => Ok(0),
                // A negative number means no limit, as in etcd.
                _ => value
                    .as_i64()
                    .map(|number| u64::try_from(number).unwrap_or(0))
                    .ok_or_else(|| wrong(value, &field, "int")),
            };
            let flag = || match value {
                Value::Null => Ok(false),
                _ => value.as_bool().ok_or_else(|| wrong(value, &field, "bool")),
            };
            match key.as_str() {
                "maxsize" => {
                    settings.max_size_mb = match number()? {
                        0 => MAX_SIZE_MB,
                        size => size,
                    }
                }
                "maxage" => settings.max_age_days = number()?,
                "maxbackups" => {
                    settings.max_backups = usize::try_from(number()?).unwrap_or(usize::MAX);
                }
                "localtime" => settings.local_time = flag()?,
                "compress" => settings.compress = flag()?,
                _ => {}
            }
        }
        Ok(settings)
    }

    /// The size from which a file is rotated.
    pub fn max_bytes(&self) -> u64 {
        self.max_size_mb.saturating_mul(1 << 20)
    }
}

/// An output of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogTarget {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// systemd's journal.
    Journal,
    /// A file.
    File {
        /// The name as configured, for messages.
        name: String,
        /// Its path.
        path: PathBuf,
        /// Settings for rotation; `None` disables it.
        rotation: Option<Rotation>,
    },
}

/// Settings of the log.
pub struct LogConfig {
    /// Least severe level that is written.
    pub min_level: Severity,
    /// Format of the lines.
    pub format: Format,
    /// The outputs.
    pub targets: Vec<LogTarget>,
}

/// Reads the settings of the log.
///
/// # Errors
/// Returns etcd's message if the flags are invalid.
pub fn read_log_config(values: &Values) -> Result<LogConfig, String> {
    match values.text("logger") {
        "zap" => {}
        "capnslog" => return Err("--logger=capnslog is removed in v3.5".into()),
        other => return Err(format!("unknown logger option {other:?}")),
    }
    let listed = values.list("log-outputs");
    let mut names: Vec<&str> = listed.iter().map(String::as_str).collect();
    names.sort_unstable();
    names.dedup();
    if names.len() > 1 && names.contains(&"default") {
        return Err("multi logoutput for \"default\" is not supported yet".into());
    }
    let rotation = match values.bool("enable-log-rotation") {
        // The audit log may be the only file.
        true if !values.text("audit-log").is_empty() && !names.iter().copied().any(is_file) => None,
        true => Some(rotation(&names, values.text("log-rotation-config-json"))?),
        false => None,
    };
    let min_level = Severity::parse(values.text("log-level"))
        .ok_or_else(|| unrecognized_level(values.text("log-level")))?;
    let format = match values.text("log-format") {
        "json" | "" => Format::Json,
        "console" => Format::Console,
        other => {
            return Err(format!(
                "unknown log format: {other}, supported values json, console"
            ));
        }
    };
    if names.contains(&"systemd/journal") && names.len() > 1 {
        let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
        return Err(format!(
            "running with systemd/journal but other '--log-outputs' values ([{}]) are configured with 'default'; override 'default' value with something else",
            names.join(" ")
        ));
    }
    let mut targets = Vec::new();
    for name in names {
        let path = sink(name).map_err(|why| format!("open sink {name:?}: {why}"))?;
        targets.push(match name {
            "default" | "stderr" => LogTarget::Stderr,
            "stdout" => LogTarget::Stdout,
            "systemd/journal" => LogTarget::Journal,
            _ => LogTarget::File {
                name: name.to_owned(),
                path: path.into(),
                rotation: rotation.clone(),
            },
        });
    }
    Ok(LogConfig {
        min_level,
        format,
        targets,
    })
}

/// Returns the path of a file that is given as a path or a `file://` URL.
fn sink(name: &str) -> Result<&str, String> {
    let (Some(scheme), rest) = ferrite_net::url::split_target(name) else {
        return Ok(name);
    };
    // A path may contain `://` too.
    if scheme.contains('/') {
        return Ok(name);
    }
    if !scheme.eq_ignore_ascii_case("file") {
        return Err(format!("no sink found for scheme {scheme:?}"));
    }
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    match host {
        "" | "localhost" => Ok(path),
        _ => Err(format!(
            "file URLs must leave host empty or use localhost: got {name}"
        )),
    }
}

fn is_file(name: &str) -> bool {
    !matches!(name, "default" | "stderr" | "stdout" | "systemd/journal")
}

/// Parses the settings for rotation, which requires exactly one file.
fn rotation(names: &[&str], settings: &str) -> Result<Rotation, String> {
    let files = names
        .iter()
        .filter(|name| !matches!(**name, "default" | "stderr" | "stdout"))
        .count();
    if files > 1 || (files == 0 && names.len() == 1) {
        return Err(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
                .into(),
        );
    }
    Rotation::parse(settings)
}

/// Returns the error for an unknown log level.
pub fn unrecognized_level(level: &str) -> String {
    format!("unrecognized level: {level:?} (it can be debug, info, warn, error, panic or fatal)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_log_settings_get_etcds_errors() {
        let logged = |arguments: &[&str]| {
            let arguments: Vec<String> = arguments.iter().map(|a| (*a).to_owned()).collect();
            let values = Values::parse(&arguments, []).expect("flags");
            match read_log_config(&values) {
                Ok(_) => format!("{arguments:?} was accepted"),
                Err(error) => error,
            }
        };
        assert_eq!(
            logged(&["--logger=capnslog"]),
            "--logger=capnslog is removed in v3.5"
        );
        assert_eq!(logged(&["--logger=x"]), "unknown logger option \"x\"");
        assert_eq!(
            logged(&["--log-outputs=stdout,default"]),
            "multi logoutput for \"default\" is not supported yet"
        );
        assert_eq!(
            logged(&["--log-outputs=stderr,systemd/journal"]),
            "running with systemd/journal but other '--log-outputs' values ([\"stderr\" \"systemd/journal\"]) are configured with 'default'; override 'default' value with something else"
        );
        let single =
            "--log-outputs requires a single file path when --log-rotate-config-json is defined";
        for outputs in ["default", "stderr", "a,b"] {
            assert_eq!(
                logged(&["--enable-log-rotation", &format!("--log-outputs={outputs}")]),
                single
            );
        }
        assert_eq!(
            logged(&[
                "--enable-log-rotation",
                "--log-outputs=/nonexistent/x",
                "--log-rotation-config-json={\"maxsize\": true}"
            ]),
            "invalid log rotation config: json: cannot unmarshal bool into Go struct field logRotationConfig.Logger.maxsize of type int"
        );
        assert_eq!(
            logged(&["--log-format=x"]),
            "unknown log format: x, supported values json, console"
        );
        assert_eq!(
            logged(&["--log-level=loud"]),
            "unrecognized level: \"loud\" (it can be debug, info, warn, error, panic or fatal)"
        );
    }

    #[test]
    fn rotation_settings_are_parsed_as_by_lumberjack() {
        let default = Rotation::parse(
            r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        );
        assert_eq!(default, Rotation::parse("{}"));
        let given = Rotation::parse(
            r#"{"MaxSize":1,"maxage":2,"maxbackups":3,"localtime":true,"compress":true,"x":1}"#,
        );
        assert_eq!(
            given,
            Ok(Rotation {
                max_size_mb: 1,
                max_age_days: 2,
                max_backups: 3,
                local_time: true,
                compress: true,
            })
        );
        for (text, error) in [
            (
                r#"{"maxsize": true}"#,
                "invalid log rotation config: json: cannot unmarshal bool into Go struct field logRotationConfig.Logger.maxsize of type int",
            ),
            (
                r#"{"maxage": 1.5}"#,
                "invalid log rotation config: json: cannot unmarshal number 1.5 into Go struct field logRotationConfig.Logger.maxage of type int",
            ),
            (
                r#"{"compress": 1}"#,
                "invalid log rotation config: json: cannot unmarshal number into Go struct field logRotationConfig.Logger.compress of type bool",
            ),
            (
                r#"{"maxsize": true"#,
                "improperly formatted log rotation config: unexpected end of JSON input",
            ),
        ] {
            assert_eq!(Rotation::parse(text), Err(error.to_owned()), "{text}");
        }
    }
}
