//! `backup history`: prints each saved change of some keys, with its time.

use bytes::Bytes;
use ferrite_backup::Storage;
use ferrite_backup::history::Target;
use ferrite_backup::view::{self, Selection};
use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::history::Printer;
use ferrite_cli::output_format::OutputFormat;

use super::{bad, history, report_damage};
use crate::error::Failure;
use crate::printer::parse_format;

pub(super) async fn run(storage: Storage, values: &ParsedFlags, key: &[u8]) -> Result<(), Failure> {
    let is_json = match parse_format(&values.text("write-out"))? {
        OutputFormat::Simple => false,
        OutputFormat::Json => true,
        _ => return Err(bad("--write-out can be simple or json")),
    };
    let key = Bytes::copy_from_slice(key);
    let selection = match values.bool("prefix") {
        true => Selection::Prefix(key),
        false => Selection::Key(key),
    };
    let mut printer = Printer::new(is_json, values.bool("diff"));
    let mut history = history(storage, values).await?;
    let latest = history.choose(Target::Latest).await?;
    let mut done = 0;
    for span in history.spans_of(&latest) {
        let (first, time) = (span.from.revision, span.from.time.with_zone());
        printer.flush();
        console::err(&match done {
            0 => format!("Note: the backup has the changes after revision {first}, {time}."),
            _ => format!(
                "Warning: the backup lacks the changes after revision {done} up to revision {first}, {time}."
            ),
        });
        let start = ferrite_backup::history::Chosen {
            revision: first,
            ..latest.clone()
        };
        let changes = view::changes_after(
            &mut history,
            &start,
            &selection,
            values.bool("diff"),
            |event, time| {
                printer.print(event, time.map(|it| it.with_zone()).as_deref());
            },
        );
        changes.await?;
        done = span.to.revision;
    }
    printer.finish();
    report_damage(&history);
    Ok(())
}
