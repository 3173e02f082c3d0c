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
            let link = rest.split(')').next().unwrap_or_default();
            let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
            let page = match target {
                "" => root().join(line.path),
                _ => folder.join(target),
            };
            let is_found = page.exists() && (anchor.is_empty() || has_heading(&page, anchor));
            if !target.contains("://") && !is_found {
                violations.push(line.violation(link));
            }
        }
    }
    violations
}

/// Whether a page has a heading with this anchor, as GitHub makes it.
fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = std::fs::read_to_string(page).unwrap_or_default();
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let mut anchors = headings.map(|line| {
        let words = line.trim_start_matches(['#', ' ']).to_lowercase();
        words
            .replace(' ', "-")
            .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    });
    anchors.any(|it| it == anchor)
}

test_rule!(
    links_lead_to_existing_files,
    ["docs/new.md" => "[a](README.md#run), [c](https://etcd.io), [d](missing.md)"] is "missing.md",
    ["docs/new.md" => "[a](README.md#run), [b](README.md#walk)"] is "#walk",
);

/// Messages, alerts and comments send their readers to pages of the manual.
fn named_pages_exist(files: &[File]) -> Vec<String> {
    const FOLDERS: [&str; 5] = ["start/", "run/", "recover/", "reference/", "contribute/"];
    let is_source = |path: &str| !path.ends_with(".md") && !path.starts_with("xtask/");
    let mut violations = Vec::new();
    for line in lines(files, is_source).filter(|line| line.text.contains(".md")) {
        let words = (line.text).split(|c: char| !c.is_alphanumeric() && !"-_/.".contains(c));
        for word in words.map(|it| it.trim_end_matches('.')) {
            let page = word.rsplit("docs/").next().unwrap_or(word);
            let is_page = page.ends_with(".md") && FOLDERS.iter().any(|it| page.starts_with(it));
            if is_page && !root().join("docs").join(page).exists() {
                violations.push(line.violation(page));
            }
        }
    }
    violations
}

test_rule!(
    named_pages_exist,
    ["crates/a/src/lib.rs" => "\"see docs/run/tls.md, or docs/run/gone.md.\""] is "run/gone.md",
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
