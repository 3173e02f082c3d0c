//! The direction of imports within a crate.

use std::collections::BTreeMap;

use super::{File, has_word, imports};

/// The folders of `crates/member/api/src`. Each may import only those after it.
const API: &[&str] = &["http", "grpc", "net"];

/// The same for `crates/member/node/src`, in which the last three are files.
const NODE: &[&str] = &[
    "background",
    "handle",
    "threads",
    "recovery",
    "stage",
    "admission",
    "pacing",
    "state",
    "channel",
    "config",
    "memory",
    "error",
];

/// Returns the imports that point up in `order`. Only the files in `roots` have no place in it.
fn upward_imports(files: &[File], source: &str, order: &[&str], roots: &[&str]) -> Vec<String> {
    let position = |module: &str| order.iter().position(|one| *one == module);
    let library = format!("{source}lib.rs");
    let library = files.iter().find(|(path, _)| *path == library);
    // A name that `lib.rs` exports belongs to the folder that defines it.
    let exporter = |name: &str| {
        let mut exports = library?.1.split(" use ").skip(1);
        let export = exports.find(|rest| has_word(rest.split(';').next().unwrap_or(rest), name))?;
        export.split("::").find_map(position)
    };
    let mut violations = Vec::new();
    for (path, text) in files {
        let name = path
            .strip_prefix(source)
            .filter(|name| name.ends_with(".rs"));
        let Some(name) = name.filter(|name| !roots.contains(name)) else {
            continue;
        };
        let Some(from) = name.split(['/', '.']).next().and_then(position) else {
            violations.push(format!("{path} has no place in rules/modules.rs"));
            continue;
        };
        for import in imports::of_file(name, text) {
            let to = import
                .first()
                .and_then(|first| position(first).or_else(|| exporter(first)));
            if to.is_some_and(|to| to < from) {
                violations.push(format!("{path} imports {}", import.join("::")));
            }
        }
    }
    violations
}

fn folders_of_the_api_import_downwards_only(files: &[File]) -> Vec<String> {
    upward_imports(files, "crates/member/api/src/", API, &["lib.rs"])
}

test_rule!(
    folders_of_the_api_import_downwards_only,
    ["crates/member/api/src/grpc/router.rs" => "use crate::{net::Listener, http::Router};"] is "imports http::Router",
    ["crates/member/api/src/misc/mod.rs" => ""] is "has no place",
);

fn folders_of_the_node_import_downwards_only(files: &[File]) -> Vec<String> {
    upward_imports(files, "crates/member/node/src/", NODE, &["lib.rs"])
}

test_rule!(
    folders_of_the_node_import_downwards_only,
    ["crates/member/node/src/stage/log.rs" => "use super::super::recovery::Marker;\nuse crate::state::Status;"] is "imports recovery::Marker",
    ["crates/member/node/src/config.rs" => "use crate::background::Retention;"] is "imports background",
    ["crates/member/node/src/lib.rs" => "pub use handle::{Node, Options};", "crates/member/node/src/stage/raft.rs" => "use crate::Node;"] is "imports Node",
    ["crates/member/node/src/helpers.rs" => ""] is "has no place",
);

fn modules_do_not_import_each_other(files: &[File]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Vec<File>> = BTreeMap::new();
    for (path, text) in files {
        if let Some((name, file)) = path.split_once("/src/")
            && file.ends_with(".rs")
        {
            crates
                .entry(name)
                .or_default()
                .push((file.to_owned(), text.clone()));
        }
    }
    let circles = crates.iter().flat_map(|(name, files)| {
        (imports::circles(files).into_iter()).map(move |circle| format!("{name}: {circle}"))
    });
    circles.collect()
}

test_rule!(
    modules_do_not_import_each_other,
    [
        "one/src/a.rs" => "use crate::b::{self, c::D};\n// crate::f\n",
        "one/src/b/mod.rs" => "pub mod c;",
        "one/src/b/c.rs" => "use super::super::{e::F, G};\n#[cfg(test)]\nmod tests { use crate::f; }",
        "one/src/e.rs" => "use crate::a;",
        "one/src/f.rs" => "use crate::a;",
    ] is "one: a, b::c, e",
);
