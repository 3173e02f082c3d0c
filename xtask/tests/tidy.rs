//! Checks house rules: which crates may depend on each other, what pure crates may not call, where a program may
//! print, which markers must not remain in the source, and whether links between documents are valid.
//!
//! If a rule prevents a change, change the rule here and give the reason in the commit.

mod imports;
mod repo;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use repo::{report, root, texts};

/// Pure crates: no I/O, clock, randomness, threads or async.
const PURE_CRATES: &[&str] = &[
    "proto",
    "raft",
    "mvcc",
    "membership",
    "apply",
    "watch",
    "lease",
    "auth",
    "metrics",
    "failpoints",
    "injected_bugs",
    "gateway",
    "go_text",
];
/// Crates that do I/O. They do not depend on each other, except on `net`, which opens the sockets for all.
const IO_CRATES: &[&str] = &["net", "wal", "bolt", "peer", "http2", "tls", "token"];
/// The programs and their libraries.
const PROGRAM_CRATES: &[&str] = &[
    "node", "server", "client", "cli", "console", "ctl", "utl", "proxy", "backup",
];
/// Tools and tests. Nothing that ships depends on them.
const NEVER_SHIPPED: &[&str] = &[
    "testkit",
    "conditions",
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
/// briefly. `bcrypt` is a pure function that gets the salt as an argument. The stubs of `tonic` are behind a
/// feature that no pure crate enables.
const PURE: &[&str] = &[
    "base64",
    "bcrypt",
    "bytes",
    "crc32c",
    "parking_lot",
    "prost",
    "serde",
    "serde_json",
    "sha1",
    "thiserror",
];

/// Files that may contain `unsafe` code. Each block explains why it is sound.
const UNSAFE: &[&str] = &[
    "testing/bench/src/procstat.rs",
    "testing/bench/src/servers.rs",
    "testing/conditions/src/slow_disk.rs",
    "xtask/dev/src/sys.rs",
    "testing/fuzz/src/memory.rs",
    "crates/bolt/src/storage.rs",
    "crates/node/src/lib.rs",
    "crates/server/src/disable_thp.rs",
    "crates/server/src/main.rs",
    "crates/server/src/process/allocator.rs",
    "crates/server/src/process/memory.rs",
    "crates/server/src/process/lock_memory.rs",
    "crates/server/src/telemetry/log/local_time.rs",
    "testing/testkit/src/member.rs",
    "testing/testkit/src/ports.rs",
    "testing/testkit/tests/faults/net.rs",
    "crates/wal/src/lock.rs",
];

/// Returns the Rust files in `src` of these crates, except for generated code.
fn sources(crates: &[&str]) -> Vec<(String, String)> {
    let mut found = texts();
    found.retain(|(name, _)| {
        name.ends_with(".rs")
            && !name.contains("/src/gen/")
            && crates
                .iter()
                .any(|one| name.starts_with(&format!("crates/{one}/src/")))
    });
    found
}

/// Returns a line without its comment. A `//` within a string also ends the line, which can only hide a violation.
fn code(line: &str) -> &str {
    line.split("//").next().unwrap_or(line)
}

/// Whether `line` contains `word`, and not only as a part of a longer name.
fn has_word(line: &str, word: &str) -> bool {
    let part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(part) && !after.is_some_and(part)
    })
}

#[test]
fn crates_depend_inwards_only() {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--locked"])
        .current_dir(root())
        .output()
        .expect("cargo tells about the workspace");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: serde_json::Value =
        serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON");
    // Use the directory names of the crates.
    let short = |name: &str| {
        name.strip_prefix("ferrite-")
            .unwrap_or(name)
            .replace('-', "_")
    };
    let ring = |name: &str| -> Option<u8> {
        [PURE_CRATES, IO_CRATES, PROGRAM_CRATES, NEVER_SHIPPED]
            .iter()
            .position(|ring| ring.contains(&name))
            .and_then(|at| u8::try_from(at + 1).ok())
    };
    let empty = Vec::new();
    let packages = metadata["packages"].as_array().unwrap_or(&empty);
    assert!(packages.len() > 10, "cargo metadata lists the workspace");
    let ours: BTreeSet<&str> = packages.iter().filter_map(|p| p["name"].as_str()).collect();

    let mut broken = Vec::new();
    for package in packages {
        let name = short(package["name"].as_str().unwrap_or_default());
        let Some(from) = ring(&name) else {
            broken.push(format!("{name} has no ring: give it one in tests/tidy.rs"));
            continue;
        };
        for dependency in package["dependencies"].as_array().unwrap_or(&empty) {
            if dependency["kind"].as_str() == Some("dev") {
                continue; // Tests may look from outside.
            }
            let full = dependency["name"].as_str().unwrap_or_default();
            let other = short(full);
            if ours.contains(full) {
                let Some(to) = ring(&other) else { continue };
                let inwards = to < from || (to == from && (from != 2 || other == "net"));
                if !inwards {
                    broken.push(format!(
                        "{name} (ring {from}) depends on {other} (ring {to})"
                    ));
                }
                let stubs = dependency["features"]
                    .as_array()
                    .is_some_and(|list| list.iter().any(|feature| feature == "grpc"));
                let disks = dependency["features"]
                    .as_array()
                    .is_some_and(|list| list.iter().any(|feature| feature == "simulated-disk"));
                if disks && !NEVER_SHIPPED.contains(&name.as_str()) {
                    broken.push(format!("{name} ships the simulated disk of {other}"));
                }
                if stubs && from < 3 {
                    broken.push(format!(
                        "{name} (ring {from}) switches the gRPC stubs of {other} on"
                    ));
                }
            } else if from == 1 && !PURE.contains(&full) && dependency["optional"] != true {
                broken.push(format!("{name} is pure and depends on {full}"));
            }
        }
    }
    report("arrows between crates point inwards", &broken);
}

/// The directories of `crates/server/src`. Each may only import those after it in this list.
const SERVER_FOLDERS: &[&str] = &[
    "proxy",
    "process",
    "http",
    "grpc",
    "net",
    "bootstrap",
    "telemetry",
    "config",
];

#[test]
fn folders_of_the_server_import_downwards_only() {
    const SOURCE: &str = "crates/server/src/";
    let position = |folder: &str| SERVER_FOLDERS.iter().position(|one| *one == folder);
    let mut broken = Vec::new();
    let mut imports = 0;
    for (name, text) in sources(&["server"]) {
        let Some((folder, _)) = name
            .strip_prefix(SOURCE)
            .and_then(|rest| rest.split_once('/'))
        else {
            continue;
        };
        let Some(from) = position(folder) else {
            broken.push(format!("{name}: give {folder} a place in tests/tidy.rs"));
            continue;
        };
        for (number, line) in text.lines().enumerate() {
            for path in line.split("crate::").skip(1) {
                let imported = path
                    .split(|c: char| !c.is_alphanumeric() && c != '_')
                    .next();
                let Some(to) = imported.and_then(position) else {
                    continue;
                };
                imports += 1;
                if to < from {
                    broken.push(format!("{name}:{}: {}", number + 1, line.trim()));
                }
            }
        }
    }
    assert!(
        imports > 100,
        "only {imports} imports were found in {SOURCE}"
    );
    report("folders of the server import those below them", &broken);
}

#[test]
fn modules_do_not_import_each_other() {
    let mut crates: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    for (name, text) in texts() {
        if let Some((krate, file)) = name.split_once("/src/")
            && file.ends_with(".rs")
        {
            let files = crates.entry(krate.to_owned()).or_default();
            files.push((file.to_owned(), text));
        }
    }
    assert!(crates.len() > 20, "only {} crates were found", crates.len());
    let mut broken = Vec::new();
    for (krate, files) in &crates {
        let circles = imports::circles(files);
        broken.extend(circles.iter().map(|circle| format!("{krate}: {circle}")));
    }
    report("imports between modules have one direction", &broken);
}

#[test]
fn injected_bugs_are_few_and_in_no_program_that_ships() {
    let mut broken = Vec::new();
    let mut all_hooks = 0;
    for (name, text) in texts() {
        if name.ends_with("/Cargo.toml") {
            let simulator = name == "testing/sim/Cargo.toml";
            for (number, line) in text.lines().enumerate() {
                let switches = line.contains("ferrite-injected-bugs/") || {
                    has_word(line, "ferrite-injected-bugs") && line.contains("features")
                };
                let feature = line.starts_with("mutations =");
                if switches && !(simulator && feature) {
                    broken.push(format!("{name}:{}: switches mistakes on", number + 1));
                }
                let default = line.trim_start().starts_with("default");
                if default && (simulator || name == "crates/injected_bugs/Cargo.toml") {
                    broken.push(format!("{name}:{}: a default feature", number + 1));
                }
            }
        } else if name.ends_with(".rs") && name.contains("/src/") && !name.contains("/sim/") {
            let hooks = text.matches(concat!("injected_", "bug!(\"")).count();
            all_hooks += hooks;
            if hooks > 4 && !name.starts_with("crates/injected_bugs/") {
                broken.push(format!("{name}: {hooks} mistakes in one file"));
            }
        }
    }
    assert!(all_hooks > 20, "only {all_hooks} injected bugs were found");
    report(
        "only the simulator's own builds can make mistakes on purpose, few in a file",
        &broken,
    );
}

#[test]
fn pure_crates_call_nothing_impure() {
    let calls = [
        ("SystemTime", "a clock"),
        ("Instant", "a clock"),
        ("std::fs", "a file"),
        ("std::net", "a socket"),
        ("std::thread", "a thread"),
        ("thread::spawn", "a thread"),
        ("std::process", "a process"),
        ("std::env", "the environment"),
        ("rand", "randomness of its own"),
        ("getrandom", "randomness of its own"),
        ("RandomState", "a map of random order"),
        ("HashMap", "a map of random order"),
        ("HashSet", "a set of random order"),
    ];
    let mut broken = Vec::new();
    for (name, text) in sources(PURE_CRATES) {
        for (number, line) in text.lines().enumerate() {
            for (call, what) in calls {
                if has_word(code(line), call) {
                    broken.push(format!("{name}:{}: {call} ({what})", number + 1));
                }
            }
        }
    }
    report(
        "pure crates take time, seeds and bytes as arguments",
        &broken,
    );
}

#[test]
fn the_driver_has_no_map_of_random_order() {
    let mut broken = Vec::new();
    for (name, text) in sources(&["node"]) {
        for (number, line) in text.lines().enumerate() {
            for map in ["HashMap", "HashSet", "RandomState"] {
                if has_word(code(line), map) {
                    broken.push(format!("{name}:{}: {map}", number + 1));
                }
            }
        }
    }
    report("the driver is as deterministic as what it drives", &broken);
}

#[test]
fn only_programs_for_the_command_line_print() {
    let quiet: Vec<&str> = [
        PURE_CRATES,
        IO_CRATES,
        &["node", "server", "client", "proxy", "testkit"],
    ]
    .concat();
    let mut broken = Vec::new();
    for (name, text) in sources(&quiet) {
        for (number, line) in text.lines().enumerate() {
            if has_word(code(line), "println!") || has_word(code(line), "print!") {
                broken.push(format!("{name}:{}", number + 1));
            }
        }
    }
    report(
        "standard output belongs to the command-line programs",
        &broken,
    );
}

#[test]
fn nothing_unfinished_is_left() {
    // The markers are assembled here, so that this file does not contain them.
    let markers = [
        concat!("to", "do!"),
        concat!("unimplemen", "ted!"),
        concat!("FIX", "ME"),
        concat!("X", "XX"),
        concat!("TO", "DO"),
    ];
    let mut broken = Vec::new();
    for (name, text) in texts() {
        if name == "Cargo.lock" {
            continue;
        }
        for (number, line) in text.lines().enumerate() {
            if let Some(marker) = markers.iter().find(|marker| has_word(line, marker)) {
                broken.push(format!("{name}:{}: {marker}", number + 1));
            }
        }
    }
    report("what is left to do is an issue, not a comment", &broken);
}

#[test]
fn no_machine_and_no_mirror_is_named() {
    let words = [
        concat!("/wo", "rk/"),
        concat!("/ro", "ot/"),
        concat!("/home", "/"),
        concat!("/tmp/", "oracle"),
        concat!(".cargo/", "registry"),
        concat!("artifac", "tory"),
        concat!("index.crates", ".io"),
        concat!("static.crates", ".io"),
        concat!("pypi", ".org"),
        concat!("python", "hosted"),
        concat!("deb.deb", "ian.org"),
    ];
    let mut broken = Vec::new();
    for (name, text) in texts() {
        for (number, line) in text.lines().enumerate() {
            for word in words {
                let named = line.match_indices(word).any(|(at, _)| {
                    // An absolute path begins with a slash.
                    !word.starts_with('/')
                        || !line[..at]
                            .chars()
                            .next_back()
                            .is_some_and(|c| c.is_ascii_alphanumeric() || c == '.' || c == '/')
                });
                if named {
                    broken.push(format!("{name}:{}: {word}", number + 1));
                }
            }
        }
    }
    report("a clone works on any machine", &broken);
}

#[test]
fn unchecked_code_has_its_proof() {
    let mut broken = Vec::new();
    for (name, text) in texts() {
        if !name.ends_with(".rs") || name == "xtask/tests/tidy.rs" {
            continue;
        }
        let lines: Vec<&str> = text.lines().collect();
        for (at, line) in lines.iter().enumerate() {
            let code = code(line);
            let unchecked = ["unsafe {", "unsafe fn", "unsafe impl", "unsafe extern"]
                .iter()
                .any(|form| {
                    has_word(code, form.split(' ').next().unwrap_or(form)) && code.contains(form)
                });
            if !unchecked {
                continue;
            }
            if !UNSAFE.contains(&name.as_str()) {
                broken.push(format!("{name}:{}: not among the files that may", at + 1));
            }
            let proof = lines[at.saturating_sub(6)..=at]
                .iter()
                .any(|near| near.contains("SAFETY:") || near.contains("# Safety"));
            if !proof {
                broken.push(format!("{name}:{}: no `SAFETY:` above it", at + 1));
            }
        }
    }
    report("`unsafe` is rare and proved", &broken);
}

#[test]
fn formats_are_listed() {
    let index = std::fs::read_to_string(root().join("docs/formats/README.md"))
        .expect("docs/formats/README.md is there");
    let mut broken = Vec::new();
    for (name, _) in texts() {
        if let Some(file) = name.strip_prefix("docs/formats/")
            && file != "README.md"
            && !index.contains(&format!("({file})"))
        {
            broken.push(file.to_owned());
        }
    }
    report("docs/formats/README.md lists every format", &broken);
}

/// Every link in a document must lead to an existing file.
#[test]
fn links_between_documents_lead_somewhere() {
    let mut broken = Vec::new();
    for (name, text) in texts() {
        if !name.ends_with(".md") {
            continue;
        }
        let folder = root().join(&name);
        let folder = folder.parent().unwrap_or(Path::new("."));
        for (number, line) in text.lines().enumerate() {
            for rest in line.split("](").skip(1) {
                let Some(target) = rest.split([')', '#']).next() else {
                    continue;
                };
                if target.is_empty() || target.contains("://") {
                    continue;
                }
                if !folder.join(target).exists() {
                    broken.push(format!("{name}:{}: {target}", number + 1));
                }
            }
        }
    }
    report("links between documents", &broken);
}
