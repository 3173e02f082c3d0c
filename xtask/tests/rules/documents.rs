//! The links between documents, and the messages that the manual quotes.

use std::path::Path;

use super::{File, is_source_in, lines, parse};
use crate::repo::root;

const INDEX: &str = "docs/README.md";
const MESSAGES: &str = "docs/reference/messages.md";
/// The files whose errors are reasons to wait.
const REASONS: [&str; 4] = [
    "crates/pure/lifecycle/src/reason.rs",
    "crates/pure/lifecycle/src/start.rs",
    "crates/pure/lifecycle/src/rejoin.rs",
    "crates/pure/lifecycle/src/join/admission.rs",
];

fn every_page_is_in_the_index(files: &[File]) -> Vec<String> {
    let index = files.iter().find(|(path, _)| path == INDEX);
    let (_, index) = index.expect("the manual has an index");
    let paths = files.iter().map(|(path, _)| path.as_str());
    paths
        .filter(|path| path.ends_with(".md") && *path != INDEX)
        .filter_map(|path| path.strip_prefix("docs/"))
        .filter(|name| !index.contains(&format!("]({name})")))
        .map(|name| format!("{INDEX} has no link to {name}"))
        .collect()
}

test_rule!(
    every_page_is_in_the_index,
    ["docs/README.md" => "[TLS](run/tls.md)", "docs/run/tls.md" => "", "docs/run/new.md" => ""] is "run/new.md",
);

fn links_lead_to_existing_files(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for line in lines(files, |path| path.ends_with(".md")) {
        let folder = root().join(Path::new(line.path).with_file_name(""));
        for rest in line.text.split("](").skip(1) {
            let target = rest.split([')', '#']).next().unwrap_or_default();
            if !target.contains("://") && !folder.join(target).exists() {
                violations.push(line.violation(target));
            }
        }
    }
    violations
}

test_rule!(
    links_lead_to_existing_files,
    ["docs/new.md" => "[a](../README.md#run), [b](#top), [c](https://etcd.io), [d](missing.md)"] is "missing.md",
);

/// The quotes in the second column of the table of waits.
fn quoted_reasons(files: &[File]) -> Vec<&str> {
    let section = lines(files, |path| path == MESSAGES)
        .map(|line| line.text)
        .skip_while(|text| *text != "## Reasons to wait")
        .skip(1)
        .take_while(|text| !text.starts_with("## "));
    let cells = section.filter_map(|row| row.split('|').nth(2));
    cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect()
}

/// The text of each variant of an error, unless that variant only passes another text on.
fn error_texts(file: &File) -> Vec<String> {
    let variants = parse(file).items.into_iter().filter_map(|item| match item {
        syn::Item::Enum(it) => Some(it.variants),
        _ => None,
    });
    let text = |attribute: syn::Attribute| {
        let list = attribute.meta.require_list().ok()?;
        let first = list.tokens.clone().into_iter().next()?;
        let literal: syn::LitStr = syn::parse_str(&first.to_string()).ok()?;
        Some(literal.value()).filter(|it| list.path.is_ident("error") && it != "{0}")
    };
    let attributes = variants.flatten().flat_map(|variant| variant.attrs);
    attributes.filter_map(text).collect()
}

fn the_manual_has_each_reason_to_wait(files: &[File]) -> Vec<String> {
    let quotes = quoted_reasons(files);
    let sources =
        || (files.iter()).filter(|(path, _)| is_source_in(path, &["crates/pure/lifecycle/"]));
    let missing = sources()
        .filter(|(path, _)| REASONS.contains(&path.as_str()))
        .flat_map(error_texts)
        .filter(|text| !quotes.iter().any(|quote| text.contains(quote)))
        .map(|text| format!("{MESSAGES} has no row for {text:?}"));
    let outdated = (quotes.iter())
        .filter(|quote| !sources().any(|(_, source)| source.contains(**quote)))
        .map(|quote| format!("{MESSAGES} quotes {quote:?}, which no member says"));
    missing.chain(outdated).collect()
}

test_rule!(
    the_manual_has_each_reason_to_wait,
    [
        "docs/reference/messages.md" => "## Reasons to wait\n| `space` | `is full` | Free space. |",
        "crates/pure/lifecycle/src/reason.rs" =>
            r#"enum R { #[error("it is full")] A, #[error("{0}")] B(u8), #[error("it hangs. {}", spare())] C }"#,
    ] is "no row for \"it hangs. {}\"",
    ["docs/reference/messages.md" => "## Reasons to wait\n| `move` | `is a copy` | Stop it. |"] is "is a copy",
);
