//! Which crates may depend on each other, and which features they may enable.

use toml::{Table, Value};

use super::{File, Line, has_word, is_rust, lines};

/// Pure crates: no I/O, clock, randomness, threads or async.
pub const PURE_CRATES: &[&str] = &[
    "proto",
    "raft",
    "mvcc",
    "membership",
    "lifecycle",
    "controller",
    "witness",
    "apply",
    "watch",
    "lease",
    "auth",
    "metrics",
    "failpoints",
    "injected_bugs",
    "gateway",
    "go_text",
    "kubernetes",
];
/// Crates that do I/O. They do not depend on each other, except on `net`, which opens the sockets for all, and on `os`.
pub const IO_CRATES: &[&str] = &["os", "net", "wal", "bolt", "peer", "http2", "tls", "token"];
/// The programs and their libraries.
const PROGRAM_CRATES: &[&str] = &[
    "datadir",
    "salvage",
    "supervisor",
    "node",
    "settings",
    "telemetry",
    "api",
    "process",
    "server",
    "client",
    "cli",
    "console",
    "ctl",
    "utl",
    "proxy",
    "backup",
    "install",
];
/// Tools and tests. Nothing that ships depends on them.
const NEVER_SHIPPED: &[&str] = &[
    "testkit",
    "conditions",
    "fixtures",
    "launch",
    "dev",
    "codegen",
    "xtask",
    "bench",
    "sim",
    "difftest",
    "fuzz",
    "shuttle_tests",
];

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

/// The layers, from the innermost.
const LAYERS: [&[&str]; 4] = [PURE_CRATES, IO_CRATES, PROGRAM_CRATES, NEVER_SHIPPED];

/// Returns the directory name of a crate of the workspace.
fn directory(package: &str) -> Option<String> {
    let name = match package {
        "ferrite" => "install",
        "xtask" => package,
        _ => package.strip_prefix("ferrite-")?,
    };
    Some(name.replace('-', "_"))
}

fn layer(directory: &str) -> Option<&'static [&'static str]> {
    LAYERS.into_iter().find(|layer| layer.contains(&directory))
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
    let depth = |layer: &[&str]| LAYERS.iter().position(|one| *one == layer);
    let mut violations = Vec::new();
    for (path, text) in files {
        // Manifests further down belong to foreign clients and libFuzzer, outside the workspace.
        if !path.ends_with("/Cargo.toml") || path.matches('/').count() > 2 {
            continue;
        }
        let manifest: Table = text.parse().unwrap_or_else(|why| panic!("{path}: {why}"));
        let name = manifest["package"]["name"].as_str().unwrap_or_default();
        let Some(from) = directory(name).as_deref().and_then(layer) else {
            violations.push(format!("{name} has no layer in rules/layers.rs"));
            continue;
        };
        for (other, options) in dependencies(&manifest) {
            let Some(other_directory) = directory(other) else {
                let is_optional = options.get("optional") == Some(&Value::Boolean(true));
                if from == PURE_CRATES && !PURE.contains(&other.as_str()) && !is_optional {
                    violations.push(format!("{name} is pure and depends on {other}"));
                }
                continue;
            };
            let Some(to) = layer(&other_directory) else {
                continue;
            };
            let is_between_io = from == IO_CRATES
                && to == IO_CRATES
                && !["net", "os"].contains(&other_directory.as_str());
            if depth(to) > depth(from) || is_between_io {
                violations.push(format!("{name} must not depend on {other}"));
            }
            let features = options.get("features").and_then(Value::as_array);
            let enables = |name: &str| features.is_some_and(|list| list.contains(&name.into()));
            if from != NEVER_SHIPPED && TEST_FEATURES.into_iter().any(enables) {
                violations.push(format!("{name} ships a test feature of {other}"));
            }
            if enables("grpc") && depth(from) < depth(PROGRAM_CRATES) {
                violations.push(format!("{name} enables the gRPC stubs of {other}"));
            }
        }
    }
    violations
}

test_rule!(
    crates_depend_inwards_only,
    ["crates/new/Cargo.toml" => "package.name = 'ferrite-new'"] is "has no layer",
    ["crates/raft/Cargo.toml" => "package.name = 'ferrite-raft'\n[dependencies]\nferrite-wal.workspace = true"]
        is "must not depend on ferrite-wal",
    ["crates/wal/Cargo.toml" => "package.name = 'ferrite-wal'\n[dependencies]\nferrite-bolt = {}\nferrite-net = {}"]
        is "must not depend on ferrite-bolt",
    ["crates/node/Cargo.toml" => "package.name = 'ferrite-node'\n[target.'cfg(unix)'.dependencies]\nferrite-sim = {}"]
        is "must not depend on ferrite-sim",
    ["crates/raft/Cargo.toml" => "package.name = 'ferrite-raft'\n[dependencies]\ntokio = '1'"] is "is pure and depends on tokio",
    ["crates/wal/Cargo.toml" => "package.name = 'ferrite-wal'\n[dependencies]\nferrite-proto.features = ['grpc']"] is "gRPC stubs",
    ["crates/node/Cargo.toml" => "package.name = 'ferrite-node'\n[dependencies]\nferrite-wal.features = ['simulated-disk']"] is "a test feature",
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
        if is_default && (is_simulator || path == "crates/injected_bugs/Cargo.toml") {
            violations.push(line.violation("a default feature"));
        }
    }
    for (path, text) in files {
        let count = text.matches(INJECTED_BUG).count();
        let ships = path.starts_with("crates/") && !path.starts_with("crates/injected_bugs/");
        if ships && is_rust(path) && count > INJECTED_BUGS_MAX {
            violations.push(format!("{path}: {count} injected bugs in one file"));
        }
    }
    violations
}

test_rule!(
    injected_bugs_are_few_and_in_no_program_that_ships,
    ["crates/node/Cargo.toml" => "ferrite-injected-bugs = { workspace = true, features = ['on'] }"] is "enables",
    ["crates/node/Cargo.toml" => "mutations = ['ferrite-injected-bugs/on']"] is "enables",
    ["testing/sim/Cargo.toml" => "default = ['mutations']"] is "a default feature",
    ["crates/raft/src/log.rs" => "if injected_bug!(\"name\") {}\n".repeat(5)] is "5 injected bugs",
);

/// After a renaming, a rule would look for something that no file contains.
#[test]
fn the_names_that_the_rules_look_for_exist() {
    let files = crate::repo::texts();
    let shipped = lines(&files, |path| path.starts_with("crates/"));
    let bugs = shipped.filter(|line| line.text.contains(INJECTED_BUG));
    assert!(bugs.count() > 20, "few files contain {INJECTED_BUG}");
    for name in [PURE_CRATES, IO_CRATES, PROGRAM_CRATES].concat() {
        let parent = if name == "install" { "" } else { "crates/" };
        let manifest = format!("{parent}{name}/Cargo.toml");
        assert!(
            files.iter().any(|(path, _)| *path == manifest),
            "{manifest}"
        );
    }
}
