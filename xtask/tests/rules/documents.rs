//! The links between documents.

use std::path::Path;

use super::{File, lines};
use crate::repo::root;

fn every_format_is_in_the_index(files: &[File]) -> Vec<String> {
    const INDEX: &str = "docs/formats/README.md";
    let index = files.iter().find(|(path, _)| path == INDEX);
    let (_, index) = index.expect("the formats have an index");
    let formats = files.iter().filter(|(path, _)| path != INDEX);
    formats
        .filter_map(|(path, _)| path.strip_prefix("docs/formats/"))
        .filter(|name| !index.contains(&format!("({name})")))
        .map(|name| format!("{INDEX} has no link to {name}"))
        .collect()
}

test_rule!(
    every_format_is_in_the_index,
    ["docs/formats/README.md" => "[log](wal.md)", "docs/formats/wal.md" => "", "docs/formats/new.md" => ""] is "new.md",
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
