//! Finds modules of a crate that import each other, directly or through others.
//!
//! An import is a path that begins with `crate::` or `super::`. Imports from a module's own submodules and in tests
//! do not count. Names that the crate's root defines or exports belong to no module.

use std::collections::{BTreeMap, BTreeSet};

/// The modules of a crate, each with the modules that it imports.
type Imports = BTreeMap<Vec<String>, BTreeSet<Vec<String>>>;

/// Returns the groups of modules that import each other. `files` are the sources of one crate, with paths relative
/// to `src`.
pub fn circles(files: &[(String, String)]) -> Vec<String> {
    let modules: BTreeSet<Vec<String>> = files.iter().map(|(name, _)| module(name)).collect();
    let mut imports = Imports::new();
    for (name, text) in files {
        let from = module(name);
        let found = of_file(name, text)
            .into_iter()
            .filter_map(|path| owner(&path, &modules))
            .filter(|to| *to != from)
            .collect();
        imports.insert(from, found);
    }
    let reach: BTreeMap<&Vec<String>, BTreeSet<Vec<String>>> = imports
        .keys()
        .map(|from| (from, reachable(from, &imports)))
        .collect();
    let mut found = BTreeSet::new();
    for (from, to) in &reach {
        let circle: Vec<String> = to
            .iter()
            .filter(|other| reach.get(other).is_some_and(|back| back.contains(*from)))
            .map(|path| path.join("::"))
            .collect();
        if to.contains(*from) {
            found.insert(circle.join(", "));
        }
    }
    found.into_iter().collect()
}

/// Returns the absolute paths that a file imports from its own crate.
pub fn of_file(name: &str, text: &str) -> Vec<Vec<String>> {
    references(&code(text), &module(name))
}

/// Returns the module of a file: `stage/raft.rs` is `stage::raft`, and `stage/mod.rs` is `stage`. The root has an
/// empty path.
fn module(name: &str) -> Vec<String> {
    let name = name.trim_end_matches(".rs");
    let mut path: Vec<String> = name.split('/').map(str::to_owned).collect();
    if path
        .last()
        .is_some_and(|last| matches!(last.as_str(), "mod" | "lib" | "main"))
    {
        path.pop();
    }
    path
}

/// Removes tests and comments from a source.
fn code(text: &str) -> String {
    let end = text.find("#[cfg(test)]\nmod tests").unwrap_or(text.len());
    text[..end]
        .lines()
        .map(|line| line.split("//").next().unwrap_or(line))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Returns the absolute paths of all imports from the same crate.
fn references(code: &str, from: &[String]) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for start in ["crate::", "super::"] {
        for (at, _) in code.match_indices(start) {
            let part = |c: char| c.is_alphanumeric() || "_:$".contains(c);
            if code[..at].ends_with(part) {
                continue;
            }
            expand(&code[at..], &[], &mut found);
        }
    }
    for path in &mut found {
        let mut above = match path.first().map(String::as_str) {
            Some("crate") => Vec::new(),
            _ => from.to_vec(),
        };
        let ups = path.iter().take_while(|part| *part == "super").count();
        above.truncate(above.len().saturating_sub(ups));
        let rest = path.iter().skip(ups.max(1)).cloned();
        above.extend(rest);
        *path = above;
    }
    found
}

/// Adds the paths at the start of `text`, one for each item in braces. Returns the length of the parsed part.
fn expand(text: &str, above: &[String], found: &mut Vec<Vec<String>>) -> usize {
    let mut path = above.to_vec();
    let mut at = 0;
    loop {
        let rest = &text[at..];
        if rest.starts_with('{') {
            at += 1;
            while at < text.len() && !text[at..].starts_with('}') {
                let read = expand(&text[at..], &path, found);
                at += read.max(1);
            }
            return at + 1;
        }
        let word = rest
            .find(|c: char| !c.is_alphanumeric() && c != '_')
            .unwrap_or(rest.len());
        if word > 0 {
            path.push(rest[..word].to_owned());
        }
        at += word;
        if word == 0 || !text[at..].starts_with("::") {
            if path.len() > above.len() {
                found.push(path);
            }
            return at;
        }
        at += 2;
    }
}

/// Returns the longest prefix of a path that is a module.
fn owner(path: &[String], modules: &BTreeSet<Vec<String>>) -> Option<Vec<String>> {
    (1..=path.len())
        .rev()
        .map(|length| path[..length].to_vec())
        .find(|path| modules.contains(path))
}

fn reachable(from: &[String], imports: &Imports) -> BTreeSet<Vec<String>> {
    let mut found = BTreeSet::new();
    let mut open = vec![from.to_vec()];
    while let Some(module) = open.pop() {
        for next in imports.get(&module).into_iter().flatten() {
            if found.insert(next.clone()) {
                open.push(next.clone());
            }
        }
    }
    found
}
