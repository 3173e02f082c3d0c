//! The links between documents.

use std::path::Path;

use super::{File, lines};
use crate::repo::root;

const INDEX: &str = "docs/README.md";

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
