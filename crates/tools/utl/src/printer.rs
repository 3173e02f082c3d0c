//! Prints results in the formats of `--write-out`.

pub use ferrite_cli::output_format::OutputFormat;
use ferrite_cli::{console, go_text, table};
use ferrite_mvcc::HashKv;

use crate::error::{BAD_FEATURE, ERROR, Failure};
use crate::status::Status;

/// Parses the flag's value. `protobuf` is accepted, but no result can be printed in it.
///
/// # Errors
/// The format is unknown. The failure has the exit code for this case.
pub fn parse_format(text: &str) -> Result<OutputFormat, Failure> {
    let refusal = "unsupported output format (--write-out can be fields, json, simple or table)";
    OutputFormat::parse(text).ok_or_else(|| Failure::new(BAD_FEATURE, refusal))
}

/// A value in two forms: one for JSON and fields, one for tables and simple lines.
struct Item {
    json_name: &'static str,
    field_name: &'static str,
    column: &'static str,
    raw: Raw,
    cell: String,
}

enum Raw {
    Number(i128),
    Text(String),
}

fn number(
    (json_name, field_name, column): (&'static str, &'static str, &'static str),
    value: impl Into<i128>,
    cell: impl FnOnce(i128) -> String,
) -> Item {
    let value = value.into();
    Item {
        json_name,
        field_name,
        column,
        raw: Raw::Number(value),
        cell: cell(value),
    }
}

fn decimal(value: i128) -> String {
    value.to_string()
}

/// Prints the status of a snapshot.
///
/// # Errors
/// The format is not supported.
pub fn status(form: OutputFormat, status: &Status) -> Result<(), Failure> {
    let size = go_text::size(status.total_size);
    print(
        form,
        &[
            number(("hash", "Hash", "hash"), status.hash, |v| format!("{v:x}")),
            number(
                ("revision", "Revision", "revision"),
                status.revision,
                decimal,
            ),
            number(
                ("totalKey", "Keys", "total keys"),
                status.total_keys as u64,
                decimal,
            ),
            number(
                ("totalSize", "Size", "total size"),
                status.total_size,
                |_| size,
            ),
            Item {
                json_name: "version",
                field_name: "Version",
                column: "version",
                raw: Raw::Text(status.version.clone()),
                cell: status.version.clone(),
            },
        ],
    )
}

/// Prints a hash.
///
/// # Errors
/// The format is not supported.
pub fn hash_kv(form: OutputFormat, hash: &HashKv) -> Result<(), Failure> {
    print(
        form,
        &[
            number(("hash", "Hash", "hash"), hash.hash, decimal),
            number(
                ("hashRevision", "Hash revision", "hash revision"),
                hash.hash_revision,
                decimal,
            ),
            number(
                ("compactRevision", "Compact revision", "compact revision"),
                hash.compact_revision,
                decimal,
            ),
        ],
    )
}

fn print(form: OutputFormat, items: &[Item]) -> Result<(), Failure> {
    let cells = || {
        items
            .iter()
            .map(|item| item.cell.clone())
            .collect::<Vec<_>>()
    };
    match form {
        OutputFormat::Simple => console::line(&cells().join(", ")),
        OutputFormat::Fields => {
            for item in items {
                let value = match &item.raw {
                    Raw::Number(number) => number.to_string(),
                    Raw::Text(text) => text.clone(),
                };
                console::line(&format!("\"{}\" : {value}", item.field_name));
            }
        }
        OutputFormat::Json => {
            let members: Vec<String> = items
                .iter()
                .map(|item| match &item.raw {
                    Raw::Number(number) => format!("\"{}\":{number}", item.json_name),
                    // A version consists only of digits and dots, so it needs no escaping.
                    Raw::Text(text) => format!("\"{}\":\"{text}\"", item.json_name),
                })
                .collect();
            console::line(&format!("{{{}}}", members.join(",")));
        }
        OutputFormat::Table => {
            let header: Vec<&str> = items.iter().map(|item| item.column).collect();
            console::out(table::render(&header, &[cells()]).as_bytes());
        }
        OutputFormat::Protobuf => {
            return Err(Failure::new(
                BAD_FEATURE,
                "protobuf not supported as output format",
            ));
        }
    }
    Ok(())
}

/// Prints `value` as JSON, or else `text`.
///
/// # Errors
/// The value has no JSON form.
pub fn json_or_text(
    form: OutputFormat,
    value: &impl serde::Serialize,
    text: &str,
) -> Result<(), Failure> {
    if form == OutputFormat::Json {
        let json = serde_json::to_string(value);
        console::line(&json.map_err(|error| Failure::new(ERROR, error.to_string()))?);
    } else {
        console::line(text);
    }
    Ok(())
}
