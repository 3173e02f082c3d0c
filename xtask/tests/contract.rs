//! Checks that the tests in the tables exist: in the contract (`xtask/tests/contract`) and in `xtask/tests/known-bugs.md`.

mod repo;

use std::collections::{BTreeMap, BTreeSet};

use repo::{report, root, texts};

const CONTRACT: &str = "xtask/tests/contract/";

/// A row of the contract.
struct Row {
    /// File and line, for messages.
    place: String,
    id: String,
    state: String,
    tests: String,
}

/// Returns the rows of all pages of the contract.
fn contract() -> Vec<Row> {
    let mut rows = Vec::new();
    for (name, text) in texts() {
        if !name.starts_with(CONTRACT) || !name.ends_with(".md") {
            continue;
        }
        for (number, line) in text.lines().enumerate() {
            // A vertical bar in a cell is written as `\|`.
            let line = line.replace("\\|", "¦");
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            if let ["", id, _, state, tests, ""] = cells.as_slice()
                && is_id(id)
            {
                rows.push(Row {
                    place: format!("{name}:{}", number + 1),
                    id: (*id).to_owned(),
                    state: (*state).to_owned(),
                    tests: (*tests).to_owned(),
                });
            }
        }
    }
    rows
}

/// Whether the text has the form of an ID: two capitals (or a capital and a digit), a dash and digits.
fn is_id(text: &str) -> bool {
    text.split_once('-').is_some_and(|(area, number)| {
        area.len() == 2
            && area.starts_with(|c: char| c.is_ascii_uppercase())
            && area
                .chars()
                .all(|c| c.is_ascii_uppercase() || c.is_ascii_digit())
            && !number.is_empty()
            && number.chars().all(|c| c.is_ascii_digit())
    })
}

/// Returns the texts between backticks in a cell.
fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// Returns the names of the tests in each Rust file.
fn tests_by_file() -> BTreeMap<String, BTreeSet<String>> {
    let mut found = BTreeMap::new();
    for (name, text) in texts() {
        if !name.ends_with(".rs") {
            continue;
        }
        let mut tests = BTreeSet::new();
        let mut marked = false;
        for line in text.lines() {
            let line = line.trim_start();
            if line.starts_with("#[test]") || line.starts_with("#[tokio::test") {
                marked = true;
            } else if let Some(rest) = line.strip_prefix("async fn ").or(line.strip_prefix("fn "))
                && std::mem::take(&mut marked)
            {
                let end = rest.find(['(', '<']).unwrap_or(rest.len());
                tests.insert(rest[..end].to_owned());
            }
        }
        found.insert(name, tests);
    }
    found
}

/// Whether `crate::file::test` exists. `file` is the end of a path in the crate's directory.
fn test_exists(reference: &str, tests: &BTreeMap<String, BTreeSet<String>>) -> bool {
    let parts: Vec<&str> = reference.split("::").collect();
    let [krate, path @ .., test] = parts.as_slice() else {
        return false;
    };
    let is_in_crate = |name: &str| {
        let below_layer = name
            .strip_prefix("crates/")
            .and_then(|it| it.split_once('/'));
        let below_top = name.split_once('/');
        let places = [below_layer, below_top].map(|it| it.map_or(name, |(_, rest)| rest));
        places.iter().any(|it| it.split('/').next() == Some(krate))
    };
    let file = format!("/{}.rs", path.join("/"));
    !path.is_empty()
        && tests.iter().any(|(name, tests)| {
            is_in_crate(name) && name.ends_with(&file) && tests.contains(*test)
        })
}

#[test]
fn rows_of_the_contract_name_tests_that_exist() {
    let rows = contract();
    assert!(
        rows.len() > 500,
        "{CONTRACT} has the contract's rows, found {}",
        rows.len()
    );
    let tests = tests_by_file();
    let mut seen = BTreeSet::new();
    let mut violations = Vec::new();
    for row in &rows {
        let Row { place, id, .. } = row;
        if !seen.insert(id) {
            violations.push(format!("{place}: {id} is used twice"));
        }
        let named: Vec<&str> = quoted(&row.tests)
            .filter(|name| name.contains("::"))
            .collect();
        match row.state.as_str() {
            "done" if named.is_empty() => {
                violations.push(format!("{place}: {id} is done, but names no test"));
            }
            "done" | "partly" => {
                for name in named {
                    if !test_exists(name, &tests) {
                        violations.push(format!("{place}: {id}: there is no test {name}"));
                    }
                }
            }
            "not yet" if named.is_empty() => {}
            "not yet" => {
                violations.push(format!("{place}: {id} is not yet done, but names a test"))
            }
            other => violations.push(format!(
                "{place}: {id}: the state is {other:?}, not done, partly or not yet"
            )),
        }
    }
    report("the contract matches the tests", &violations);
}

#[test]
#[ignore = "needs FERRITE_SURFACE"]
fn the_contract_has_every_row_of_the_reference() {
    let reference = std::env::var_os("FERRITE_SURFACE");
    let reference =
        reference.expect("this test needs FERRITE_SURFACE, the list of etcd's behaviours");
    let text = std::fs::read_to_string(reference).expect("the list can be read");
    let listed: BTreeSet<String> = contract().into_iter().map(|row| row.id).collect();
    let missing: Vec<String> = text
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" |").next())
        .filter(|id| is_id(id) && !listed.contains(*id))
        .map(str::to_owned)
        .collect();
    report("every row of the reference is in the contract", &missing);
}

#[test]
fn the_contract_lists_its_pages() {
    let index = std::fs::read_to_string(root().join(CONTRACT).join("README.md"))
        .expect("the contract has an index");
    let missing: Vec<String> = texts()
        .into_iter()
        .filter_map(|(name, _)| Some(name.strip_prefix(CONTRACT)?.to_owned()))
        .filter(|page| page != "README.md" && !index.contains(&format!("({page})")))
        .collect();
    report("xtask/tests/contract/README.md lists every page", &missing);
}

/// Returns the names of all injected bugs: those of `cargo xtask broken` and of the simulator. A bug inside the
/// production code only counts if the code contains its `injected_bug!`.
fn switches() -> BTreeSet<String> {
    let mut found: BTreeSet<String> = xtask::known_bugs::rows()
        .map(|row| format!("broken {row}"))
        .collect();
    let listed = std::fs::read_to_string(root().join("testing/sim/src/injected_bug.rs"))
        .expect("the list of injected bugs is there");
    for (name, text) in texts() {
        if !name.ends_with(".rs") || !name.contains("/src/") {
            continue;
        }
        if name == "testing/sim/src/injected_bug.rs" {
            let outside = text.lines().filter_map(|line| {
                let name = line.trim().strip_prefix("InjectedBug::")?;
                name.strip_suffix(',').map(str::to_owned)
            });
            found.extend(outside);
        } else if !name.starts_with("testing/sim/") {
            let hooks = text.split(concat!("injected_", "bug!(\"")).skip(1);
            let hooks = hooks.filter_map(|rest| Some(rest.split_once('"')?.0));
            found.extend(
                hooks
                    .filter(|hook| listed.contains(&format!("\"{hook}\"")))
                    .map(str::to_owned),
            );
        }
    }
    found
}

#[test]
fn injected_bug_patches_match_the_source() {
    report(
        "the code that `cargo xtask broken` replaces occurs exactly once",
        &xtask::known_bugs::stale_patches(),
    );
}

#[test]
fn known_bugs_name_tests_and_switches_that_exist() {
    let text = std::fs::read_to_string(root().join("xtask/tests/known-bugs.md"))
        .expect("xtask/tests/known-bugs.md is there");
    let tests = tests_by_file();
    let known = switches();
    let mut seen = BTreeSet::new();
    let mut violations = Vec::new();
    for line in text.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", id, _, _, state, proof, switches, ""] = cells.as_slice() else {
            continue;
        };
        if !is_id(id) {
            continue;
        }
        if !seen.insert(*id) {
            violations.push(format!("{id} is used twice"));
        }
        let switches: Vec<&str> = quoted(switches).collect();
        if switches.is_empty() {
            violations.push(format!("{id} names nothing that injects it"));
        }
        for name in switches {
            if !known.contains(name) {
                violations.push(format!("{id}: there is no switch {name}"));
            }
        }
        let named: Vec<&str> = quoted(proof).collect();
        if !["held", "partly", "not yet"].contains(state) {
            violations.push(format!(
                "{id}: the state is {state:?}, not held, partly or not yet"
            ));
        }
        if *state == "held" && named.is_empty() {
            violations.push(format!("{id} is held, but names no test"));
        }
        for name in named {
            if !test_exists(name, &tests) {
                violations.push(format!("{id}: there is no test {name}"));
            }
        }
    }
    assert!(
        seen.len() >= 25,
        "xtask/tests/known-bugs.md has every row, found {}",
        seen.len()
    );
    report("xtask/tests/known-bugs.md matches the source", &violations);
}

#[test]
fn promises_name_tests_that_exist() {
    let text = std::fs::read_to_string(root().join("docs/promises.md")).expect("the page");
    let (tests, named) = (
        tests_by_file(),
        Vec::from_iter(quoted(&text).filter(|it| it.contains("::"))),
    );
    assert!(named.len() >= 10, "{named:?}");
    let missing = named.into_iter().filter(|name| !test_exists(name, &tests));
    report(
        "docs/promises.md names tests",
        &Vec::from_iter(missing.map(str::to_owned)),
    );
}
