//! Which crates may depend on each other, and which features they may enable.

use std::collections::BTreeMap;

use toml::{Table, Value};

use super::{File, Line, has_word, is_rust, lines};

/// The folders of `crates`, from the innermost layer, and last the package that installs the programs.
const LAYERS: [&str; 6] = [
    PURE_CRATES,
    IO_CRATES,
    "crates/common/",
    "crates/member/",
    "crates/tools/",
    "install/",
];

/// Pure crates: no I/O, clock, randomness, threads or async.
pub const PURE_CRATES: &str = "crates/pure/";

/// Crates that do I/O. They do not depend on each other, except on `net`, which opens the sockets for all, and on `os`.
pub const IO_CRATES: &str = "crates/io/";

/// The layer of tools and tests. Nothing that ships depends on them.
const NEVER_SHIPPED: usize = LAYERS.len();

/// External crates that a pure crate may use. `parking_lot` provides the lock of a shared view, which is held only
/// briefly. `bcrypt` is a pure function that gets the salt as an argument. `time` only converts dates. The stubs of `tonic` are behind a
/// feature that no pure crate enables. `flate2` only converts buffers. `stacker` only runs a function on a larger stack.
/// `unicode-properties` only has tables. `tungstenite` only converts the headers of frames.
const PURE: &[&str] = &[
    "base64",
    "bcrypt",
    "bytes",
    "crc32c",
    "encoding_rs",
    "flate2",
    "memchr",
    "parking_lot",
    "prost",
    "serde",
    "serde_json",
    "sha1",
    "stacker",
    "thiserror",
    "time",
    "tungstenite",
    "unicode-properties",
];

/// The features that only tests and the simulator enable, for what only they call.
pub const TEST_FEATURES: [&str; 2] = [
    // Disks in memory that fail on demand, and the inspection of logs and caches.
    "simulated-disk",
    // The protocol scripts make a leader step down, and the programs check their trees of commands.
    "test-controls",
];

/// Returns the position of a manifest's layer in `LAYERS`.
fn layer(path: &str) -> Option<usize> {
    let shipped = LAYERS.iter().position(|folder| path.starts_with(folder));
    shipped.or((!path.starts_with("crates/")).then_some(NEVER_SHIPPED))
}

/// Returns the path and the contents of each manifest of the workspace, by the name of its package.
fn manifests(files: &[File]) -> BTreeMap<String, (&str, Table)> {
    // Manifests further down belong to foreign clients and libFuzzer, outside the workspace.
    let is_member = |path: &str| path.starts_with("crates/") || path.matches('/').count() <= 2;
    let files = files.iter();
    files
        .filter(|(path, _)| path.ends_with("/Cargo.toml") && is_member(path))
        .map(|(path, text)| {
            let manifest: Table = text.parse().unwrap_or_else(|why| panic!("{path}: {why}"));
            let name = manifest["package"]["name"].as_str().unwrap_or_default();
            (name.to_owned(), (path.as_str(), manifest))
        })
        .collect()
}

/// Returns the dependencies of a manifest, except those of tests, which may use any crate.
fn dependencies(manifest: &Table) -> impl Iterator<Item = (&String, &Value)> {
    let targets = manifest.get("target").and_then(Value::as_table);
    let targets = targets.into_iter().flat_map(Table::values);
    std::iter::once(manifest)
        .chain(targets.filter_map(Value::as_table))
        .flat_map(|table| [table.get("dependencies"), table.get("build-dependencies")])
        .filter_map(|section| section?.as_table())
        .flatten()
}

fn crates_depend_inwards_only(files: &[File]) -> Vec<String> {
    let manifests = manifests(files);
    let mut violations = Vec::new();
    for (name, (path, manifest)) in &manifests {
        let Some(from) = layer(path) else {
            violations.push(format!("{name} has no layer in rules/layers.rs"));
            continue;
        };
        let (is_pure, is_io) = (path.starts_with(PURE_CRATES), path.starts_with(IO_CRATES));
        for (other, options) in dependencies(manifest) {
            let Some((other_path, _)) = manifests.get(other) else {
                let is_optional = options.get("optional") == Some(&Value::Boolean(true));
                if is_pure && !PURE.contains(&other.as_str()) && !is_optional {
                    violations.push(format!("{name} is pure and depends on {other}"));
                }
                continue;
            };
            let is_between_io = is_io
                && other_path.starts_with(IO_CRATES)
                && !["ferrite-net", "ferrite-os"].contains(&other.as_str());
            if layer(other_path) > Some(from) || is_between_io {
                violations.push(format!("{name} must not depend on {other}"));
            }
            let features = options.get("features").and_then(Value::as_array);
            let enables = |name: &str| features.is_some_and(|list| list.contains(&name.into()));
            if from != NEVER_SHIPPED && TEST_FEATURES.into_iter().any(enables) {
                violations.push(format!("{name} ships a test feature of {other}"));
            }
            if enables("grpc") && (is_pure || is_io) {
                violations.push(format!("{name} enables the gRPC stubs of {other}"));
            }
        }
    }
    violations
}

test_rule!(
    crates_depend_inwards_only,
    ["crates/new/Cargo.toml" => "package.name = 'ferrite-new'"] is "has no layer",
    [
        "crates/pure/raft/Cargo.toml" => "package.name = 'ferrite-raft'\n[dependencies]\nferrite-wal.workspace = true",
        "crates/io/wal/Cargo.toml" => "package.name = 'ferrite-wal'",
    ] is "must not depend on ferrite-wal",
    [
        "crates/io/wal/Cargo.toml" => "package.name = 'ferrite-wal'\n[dependencies]\nferrite-bolt = {}\nferrite-net = {}",
        "crates/io/bolt/Cargo.toml" => "package.name = 'ferrite-bolt'",
        "crates/io/net/Cargo.toml" => "package.name = 'ferrite-net'",
    ] is "must not depend on ferrite-bolt",
    [
        "crates/member/node/Cargo.toml" => "package.name = 'ferrite-node'\n[target.'cfg(unix)'.dependencies]\nferrite-sim = {}",
        "testing/sim/Cargo.toml" => "package.name = 'ferrite-sim'",
    ] is "must not depend on ferrite-sim",
    ["crates/pure/raft/Cargo.toml" => "package.name = 'ferrite-raft'\n[dependencies]\ntokio = '1'"] is "is pure and depends on tokio",
    [
        "crates/io/wal/Cargo.toml" => "package.name = 'ferrite-wal'\n[dependencies]\nferrite-proto.features = ['grpc']",
        "crates/pure/proto/Cargo.toml" => "package.name = 'ferrite-proto'",
    ] is "gRPC stubs",
    [
        "crates/member/node/Cargo.toml" => "package.name = 'ferrite-node'\n[dependencies]\nferrite-wal.features = ['simulated-disk']",
        "crates/io/wal/Cargo.toml" => "package.name = 'ferrite-wal'",
    ] is "a test feature",
);

/// The beginning of an injected bug in the source.
const INJECTED_BUG: &str = "injected_bug!(\"";

/// With more injected bugs than this, a file is hard to read.
const INJECTED_BUGS_MAX: usize = 4;

fn injected_bugs_are_few_and_in_no_program_that_ships(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for line in lines(files, |path| path.ends_with("Cargo.toml")) {
        let Line { path, text, .. } = line;
        let is_simulator = path == "testing/sim/Cargo.toml";
        let enables = text.contains("ferrite-injected-bugs/")
            || (has_word(text, "ferrite-injected-bugs") && text.contains("features"));
        if enables && !(is_simulator && text.starts_with("mutations =")) {
            violations.push(line.violation("enables the injected bugs"));
        }
        let is_default = text.trim_start().starts_with("default");
        if is_default && (is_simulator || path == "crates/pure/injected_bugs/Cargo.toml") {
            violations.push(line.violation("a default feature"));
        }
    }
    for (path, text) in files {
        let count = text.matches(INJECTED_BUG).count();
        let ships = path.starts_with("crates/") && !path.starts_with("crates/pure/injected_bugs/");
        if ships && is_rust(path) && count > INJECTED_BUGS_MAX {
            violations.push(format!("{path}: {count} injected bugs in one file"));
        }
    }
    violations
}

test_rule!(
    injected_bugs_are_few_and_in_no_program_that_ships,
    ["crates/member/node/Cargo.toml" => "ferrite-injected-bugs = { workspace = true, features = ['on'] }"] is "enables",
    ["crates/member/node/Cargo.toml" => "mutations = ['ferrite-injected-bugs/on']"] is "enables",
    ["testing/sim/Cargo.toml" => "default = ['mutations']"] is "a default feature",
    ["crates/pure/raft/src/log.rs" => "if injected_bug!(\"name\") {}\n".repeat(5)] is "5 injected bugs",
);

/// After a renaming, a rule would look for something that no file contains.
#[test]
fn the_names_that_the_rules_look_for_exist() {
    let files = crate::repo::texts();
    let shipped = lines(&files, |path| path.starts_with("crates/"));
    let bugs = shipped.filter(|line| line.text.contains(INJECTED_BUG));
    assert!(bugs.count() > 20, "few files contain {INJECTED_BUG}");
    for folder in LAYERS {
        let exists = files.iter().any(|(path, _)| path.starts_with(folder));
        assert!(exists, "{folder}");
    }
}
