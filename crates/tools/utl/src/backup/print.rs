//! Prints keys of a backup as `etcdctl get` does, and lists and differences as tables and JSON.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ferrite_backup::acceptance::Unaccepted;
use ferrite_backup::catalog::{Catalog, Series};
use ferrite_backup::view::Difference;
use ferrite_cli::output_format::push_line;
use ferrite_cli::{console, go_text, table};
use ferrite_client::pb::RangeResponse;
use ferrite_proto::mvccpb::KeyValue;
use prost::Message;
use serde_json::{Map, Value, json};

use crate::error::{BAD_FEATURE, Failure};
use crate::printer::OutputFormat;

/// How the keys of `get` are printed.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    pub hex: bool,
    pub keys_only: bool,
    pub values_only: bool,
}

fn unsupported(format: &str) -> Failure {
    Failure::new(
        BAD_FEATURE,
        format!("{format} not supported as output format"),
    )
}

/// Prints the response of `get`.
///
/// # Errors
/// The format is not supported.
pub fn keys(form: OutputFormat, style: Style, response: &RangeResponse) -> Result<(), Failure> {
    let mut out = Vec::new();
    match form {
        OutputFormat::Simple => {
            for kv in &response.kvs {
                if !style.values_only {
                    push_line(&mut out, &kv.key, style.hex);
                }
                // Like etcdctl, print an empty line for the missing value.
                push_line(&mut out, &kv.value, style.hex);
            }
        }
        OutputFormat::Json => {
            out = range_json(response).into_bytes();
            out.push(b'\n');
        }
        OutputFormat::Fields => out = range_fields(response).into_bytes(),
        OutputFormat::Protobuf => out = response.encode_to_vec(),
        OutputFormat::Table => return Err(unsupported("table")),
    }
    console::out(&out);
    Ok(())
}

/// Adds a number to a JSON object. Zero is omitted, as in Go's JSON.
fn set(object: &mut Vec<String>, name: &str, number: impl Into<i128>) {
    let number = number.into();
    if number != 0 {
        object.push(format!("\"{name}\":{number}"));
    }
}

fn set_bytes(object: &mut Vec<String>, name: &str, bytes: &[u8]) {
    if !bytes.is_empty() {
        object.push(format!("\"{name}\":\"{}\"", BASE64_STANDARD.encode(bytes)));
    }
}

fn range_json(response: &RangeResponse) -> String {
    let header = response.header.unwrap_or_default();
    let mut parts = Vec::new();
    set(&mut parts, "cluster_id", header.cluster_id);
    set(&mut parts, "revision", header.revision);
    let mut fields = vec![format!("\"header\":{{{}}}", parts.join(","))];
    let kvs: Vec<String> = response
        .kvs
        .iter()
        .map(|kv| {
            let mut parts = Vec::new();
            set_bytes(&mut parts, "key", &kv.key);
            set(&mut parts, "create_revision", kv.create_revision);
            set(&mut parts, "mod_revision", kv.mod_revision);
            set(&mut parts, "version", kv.version);
            set_bytes(&mut parts, "value", &kv.value);
            set(&mut parts, "lease", kv.lease);
            format!("{{{}}}", parts.join(","))
        })
        .collect();
    if !kvs.is_empty() {
        fields.push(format!("\"kvs\":[{}]", kvs.join(",")));
    }
    if response.more {
        fields.push("\"more\":true".to_owned());
    }
    set(&mut fields, "count", response.count);
    format!("{{{}}}", fields.join(","))
}

fn range_fields(response: &RangeResponse) -> String {
    let header = response.header.unwrap_or_default();
    let mut lines = vec![
        format!("\"ClusterID\" : {}", header.cluster_id),
        format!("\"MemberID\" : {}", header.member_id),
        format!("\"Revision\" : {}", header.revision),
        format!("\"RaftTerm\" : {}", header.raft_term),
    ];
    for kv in &response.kvs {
        lines.extend([
            format!("\"Key\" : {}", go_text::quote(&kv.key)),
            format!("\"CreateRevision\" : {}", kv.create_revision),
            format!("\"ModRevision\" : {}", kv.mod_revision),
            format!("\"Version\" : {}", kv.version),
            format!("\"Value\" : {}", go_text::quote(&kv.value)),
            format!("\"Lease\" : {}", kv.lease),
        ]);
    }
    lines.push(format!("\"More\" : {}", response.more));
    lines.push(format!("\"Count\" : {}\n", response.count));
    lines.join("\n")
}

/// Prints what a backup contains, with each gap and its reason.
///
/// # Errors
/// The format is not supported.
pub fn list(form: OutputFormat, catalog: &Catalog) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut objects = Vec::new();
    let mut previous: Option<(i64, u64)> = None;
    let (marked, unaccepted) = (catalog.marked_damaged(), Unaccepted::of(catalog));
    let mut catalog = catalog.clone();
    catalog.without(&marked);
    for series in &catalog.series {
        let mut reason = series.reason.clone();
        for span in catalog.spans(series) {
            // Revisions of different clusters are not comparable.
            let missing = previous.filter(|(last, cluster)| {
                span.from.revision > *last && *cluster == series.cluster_id
            });
            let gap = previous.map(|_| match missing {
                Some((last, _)) => format!(
                    "the changes after revision {last} and before {} are missing: {reason}",
                    span.from.revision
                ),
                None => reason.clone(),
            });
            objects.push(json!({
                "from": span.from.time.to_string(),
                "to": span.to.time.to_string(),
                "firstRevision": span.from.revision,
                "lastRevision": span.to.revision,
                "fullSnapshots": span.fulls,
                "bytes": span.bytes,
                "gapBefore": gap,
                "series": series.number(),
                "unconfirmed": series.is_unconfirmed,
                "mixed": series.is_mixed,
                "unaccepted": unaccepted.is_some_and(|it| it.first <= series.number()),
            }));
            rows.push((span.clone(), gap, series.number()));
            previous = Some((span.to.revision, series.cluster_id));
            let damaged = marked.iter().find(|name| name.starts_with(&series.name));
            reason = match (series.cut.first(), damaged) {
                (Some(name), _) => format!("{name} was cut off"),
                (None, Some(name)) => format!("{name} is damaged"),
                (None, None) => "a file was deleted".to_owned(),
            };
        }
    }
    let cut: Vec<&String> = catalog.series.iter().flat_map(|one| &one.cut).collect();
    match form {
        OutputFormat::Json => {
            let damaged: Vec<&String> = cut.into_iter().chain(&marked).collect();
            let all = json!({ "restorable": objects, "damagedFiles": damaged });
            console::line(&all.to_string());
        }
        OutputFormat::Simple | OutputFormat::Table => {
            let header = [
                "from",
                "to",
                "revisions",
                "full snapshots",
                "size",
                "series",
            ];
            let mut part: Vec<Vec<String>> = Vec::new();
            for (span, gap, series) in rows {
                if let Some(gap) = gap {
                    console::out(table::render(&header, &std::mem::take(&mut part)).as_bytes());
                    console::line(&format!("gap: {gap}"));
                }
                part.push(vec![
                    span.from.time.to_string(),
                    span.to.time.to_string(),
                    format!("{}–{}", span.from.revision, span.to.revision),
                    span.fulls.to_string(),
                    go_text::size(span.bytes),
                    series.to_string(),
                ]);
            }
            if part.is_empty() {
                console::line("nothing can be restored: there is no complete full snapshot");
            } else {
                console::out(table::render(&header, &part).as_bytes());
            }
            catalog.series.iter().for_each(print_doubts);
            if let Some(unaccepted) = unaccepted {
                console::line(&format!("not accepted: {unaccepted}"));
            }
            for name in cut {
                console::line(&format!("damaged: {name} was cut off"));
            }
            for name in &marked {
                console::line(&format!("damaged: {name} was changed or cannot be read"));
            }
        }
        OutputFormat::Fields => return Err(unsupported("fields")),
        OutputFormat::Protobuf => return Err(unsupported("protobuf")),
    }
    Ok(())
}

fn value(kv: &KeyValue) -> Value {
    let mut object = Map::new();
    object.insert("value".to_owned(), BASE64_STANDARD.encode(&kv.value).into());
    object.insert("modRevision".to_owned(), kv.mod_revision.into());
    if kv.lease != 0 {
        object.insert("lease".to_owned(), kv.lease.into());
    }
    object.into()
}

/// Prints what changed, one line for each key: `+` created, `-` deleted, `~` changed.
///
/// # Errors
/// The format is not supported.
pub fn differences(form: OutputFormat, differences: &[Difference]) -> Result<(), Failure> {
    match form {
        OutputFormat::Simple => {
            for difference in differences {
                let key = go_text::quote(difference.key());
                console::line(&match difference {
                    Difference::Created(kv) => format!("+ {key} {}", go_text::quote(&kv.value)),
                    Difference::Deleted(kv) => format!("- {key} {}", go_text::quote(&kv.value)),
                    Difference::Changed(old, new) => format!(
                        "~ {key} {} -> {}",
                        go_text::quote(&old.value),
                        go_text::quote(&new.value)
                    ),
                });
            }
        }
        OutputFormat::Json => {
            let all = differences.iter().map(|difference| {
                let (before, after) = match difference {
                    Difference::Created(kv) => (Value::Null, value(kv)),
                    Difference::Deleted(kv) => (value(kv), Value::Null),
                    Difference::Changed(old, new) => (value(old), value(new)),
                };
                let key = BASE64_STANDARD.encode(difference.key());
                json!({ "key": key, "before": before, "after": after })
            });
            console::line(&Value::from_iter(all).to_string());
        }
        OutputFormat::Table => return Err(unsupported("table")),
        OutputFormat::Fields => return Err(unsupported("fields")),
        OutputFormat::Protobuf => return Err(unsupported("protobuf")),
    }
    Ok(())
}

/// Prints why a series may have data of another cluster.
fn print_doubts(series: &Series) {
    let number = series.number();
    if series.is_unconfirmed {
        console::line(&format!(
            "unconfirmed: at most half of the endpoints have led to the cluster of series {number}"
        ));
    }
    if series.is_mixed {
        console::line(&format!(
            "mixed: a proxy has led to two clusters, so the series up to {number} may have data of both"
        ));
    }
}
