//! Writes log lines to standard error in the format of etcd's offline tools: columns separated by tabs, and fields as
//! JSON.

use std::panic::Location;

use ferrite_cli::console::{self, Timestamp};

/// The value of a field.
pub enum Field<'a> {
    /// Text.
    Text(&'a str),
    /// An integer.
    Number(i64),
    /// A duration in seconds.
    Seconds(f64),
    /// A boolean.
    Flag(bool),
    /// A list of texts.
    List(&'a [String]),
}

impl Field<'_> {
    fn json(&self) -> String {
        // Encoding text as JSON cannot fail.
        let text = |text: &str| serde_json::to_string(text).unwrap_or_default();
        match self {
            Self::Text(value) => text(value),
            Self::Number(value) => value.to_string(),
            Self::Seconds(value) => value.to_string(),
            Self::Flag(value) => value.to_string(),
            Self::List(values) => {
                let values: Vec<String> = values.iter().map(|v| text(v)).collect();
                format!("[{}]", values.join(", "))
            }
        }
    }
}

/// Logs at level `info`.
#[track_caller]
pub fn info(message: &str, fields: &[(&str, Field<'_>)]) {
    write("info", message, fields);
}

/// Logs at level `warn`.
#[track_caller]
pub fn warn(message: &str, fields: &[(&str, Field<'_>)]) {
    write("warn", message, fields);
}

/// Logs at level `error`. The command then prints its own error line.
#[track_caller]
pub fn error(message: &str, fields: &[(&str, Field<'_>)]) {
    write("error", message, fields);
}

#[track_caller]
fn write(level: &str, message: &str, fields: &[(&str, Field<'_>)]) {
    let caller = Location::caller();
    let file = caller.file().rsplit('/').next().unwrap_or_default();
    let mut line = format!(
        "{}\t{level}\tetcdutl/{file}:{}\t{message}",
        Timestamp::now().seconds(),
        caller.line()
    );
    if !fields.is_empty() {
        let fields: Vec<String> = fields
            .iter()
            .map(|(name, value)| format!("\"{name}\": {}", value.json()))
            .collect();
        line.push_str(&format!("\t{{{}}}", fields.join(", ")));
    }
    console::err(&line);
}
