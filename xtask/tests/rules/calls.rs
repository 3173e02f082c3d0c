//! What the code of a crate must not call.

use super::layers::{IO_CRATES, PURE_CRATES};
use super::{File, Line, has_word, is_rust, is_source_in, lines};

/// Files that may contain `unsafe` code. Each block explains why it is sound.
const UNSAFE: &[&str] = &[
    "testing/bench/src/procstat.rs",
    "testing/launch/src/lib.rs",
    "testing/conditions/src/slow_disk.rs",
    "xtask/dev/src/sys.rs",
    "testing/fuzz/src/memory.rs",
    "crates/member/node/src/handle/mod.rs",
    "crates/member/server/src/lib.rs",
    "crates/member/process/src/allocator.rs",
    "crates/io/os/src/local_time.rs",
    "testing/testkit/src/ports.rs",
    "testing/testkit/tests/faults/net.rs",
    "testing/testkit/tests/operators/node.rs",
    "crates/io/os/src/linux.rs",
    "crates/io/os/src/macos.rs",
    "crates/io/os/src/page_cache.rs",
    "crates/io/os/src/signals.rs",
    "crates/io/os/src/stdio.rs",
    "testing/bench/preload/frozen_clock.rs",
];

/// The order of their entries differs from run to run.
const RANDOM_MAPS: [&str; 3] = ["HashMap", "HashSet", "RandomState"];

/// Clocks, files, sockets, threads, processes, the environment and randomness.
const IMPURE: [&str; 11] = [
    "SystemTime",
    "std::fs",
    "std::net",
    "std::thread",
    "thread::spawn",
    "thread::sleep",
    "std::process",
    "std::env",
    "rand",
    "getrandom",
    "tokio",
];

fn uses<'a>(lines: impl Iterator<Item = Line<'a>>, banned: &[&str]) -> Vec<String> {
    let in_line = |line: Line<'a>| {
        let word = banned.iter().find(|word| has_word(line.code(), word))?;
        Some(line.violation(word))
    };
    lines.filter_map(in_line).collect()
}

fn pure_crates_call_nothing_impure(files: &[File]) -> Vec<String> {
    let banned = [&IMPURE[..], &RANDOM_MAPS, &["Instant"]].concat();
    uses(
        lines(files, |path| is_source_in(path, &[PURE_CRATES])),
        &banned,
    )
}

test_rule!(
    pure_crates_call_nothing_impure,
    ["crates/pure/raft/src/log.rs" => "let now = Instant::now();", "crates/io/wal/src/log.rs" => "use std::fs;"] is "raft/src/log.rs:1: Instant",
    ["crates/pure/mvcc/src/kv.rs" => "// std::fs\nuse std::collections::HashMap;"] is ":2: HashMap",
);

/// The decisions of `pacing` and `admission` get instants as arguments, and only their tests make one.
fn the_pacing_of_the_node_is_pure(files: &[File]) -> Vec<String> {
    let without_tests = |(path, text): &File| {
        let code = text.split("#[cfg(test)]\nmod tests").next();
        (path.clone(), code.unwrap_or_default().to_owned())
    };
    let files: Vec<File> = files.iter().map(without_tests).collect();
    let waiting = ["/turn.rs", "/limits/mod.rs", "/limits/rule.rs"];
    let is_pacing = |path: &str| {
        (path.starts_with("crates/member/node/src/pacing/")
            || path.starts_with("crates/member/node/src/admission/"))
            && !waiting.iter().any(|it| path.ends_with(it))
    };
    let banned = [&IMPURE[..], &["Instant::now", "elapsed()", "async"]].concat();
    uses(lines(&files, is_pacing), &banned)
}

test_rule!(
    the_pacing_of_the_node_is_pure,
    ["crates/member/node/src/admission/window.rs" => "fn delay(now: Instant) {}\nlet now = Instant::now();"] is ":2: Instant::now",
    ["crates/member/node/src/admission/window.rs" => "let age = start.elapsed();"] is "elapsed()",
    ["crates/member/node/src/pacing/background.rs" => "thread::sleep(pause);"] is "thread::sleep",
);

fn the_node_has_no_map_of_random_order(files: &[File]) -> Vec<String> {
    uses(
        lines(files, |path| {
            is_source_in(
                path,
                &[
                    "crates/member/datadir/",
                    "crates/member/supervisor/",
                    "crates/member/node/",
                ],
            )
        }),
        &RANDOM_MAPS,
    )
}

test_rule!(
    the_node_has_no_map_of_random_order,
    ["crates/member/node/src/stage/raft.rs" => "let seen = HashSet::new();"] is "HashSet",
);

fn only_command_line_programs_print(files: &[File]) -> Vec<String> {
    let quiet = [
        PURE_CRATES,
        IO_CRATES,
        "crates/common/client/",
        "crates/member/",
    ];
    uses(
        lines(files, |path| is_source_in(path, &quiet)),
        &["println!", "print!"],
    )
}

test_rule!(
    only_command_line_programs_print,
    ["crates/member/server/src/main.rs" => "println!(\"ready\");", "crates/tools/ctl/src/main.rs" => "println!(\"OK\");"] is "crates/member/server",
);

fn unsafe_code_is_listed_and_has_its_proof(files: &[File]) -> Vec<String> {
    let forms = ["unsafe {", "unsafe fn", "unsafe impl", "unsafe extern"];
    let lines: Vec<Line<'_>> = lines(files, is_rust).collect();
    let mut violations = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        if !forms.iter().any(|form| line.code().contains(form)) {
            continue;
        }
        if !UNSAFE.contains(&line.path) {
            violations.push(line.violation("rules/calls.rs does not list this file"));
        }
        let is_proof =
            |near: &Line<'_>| near.text.contains("SAFETY:") || near.text.contains("# Safety");
        if !lines[at.saturating_sub(6)..=at].iter().any(is_proof) {
            violations.push(line.violation("no `SAFETY:` above it"));
        }
    }
    violations
}

test_rule!(
    unsafe_code_is_listed_and_has_its_proof,
    ["crates/pure/raft/src/log.rs" => "// SAFETY: it is fast.\nunsafe { read() }"] is "does not list",
    [super::UNSAFE[0] => "unsafe { read() }"] is "no `SAFETY:`",
);

/// On macOS, only the syncs of `std::fs::File` flush the cache of the disk. `cargo xtask cross macos` finds other calls.
fn calls_of_one_system_are_in_the_crate_os(files: &[File]) -> Vec<String> {
    let is_portable = |path: &str| {
        path.starts_with("crates/") && path.contains("/src/") && !path.starts_with("crates/io/os/")
    };
    uses(
        lines(files, is_portable),
        &[
            "fs::fsync",
            "libc::fsync",
            "fs::fdatasync",
            "libc::fdatasync",
            "os::linux",
            "libc::prctl",
        ],
    )
}

test_rule!(
    calls_of_one_system_are_in_the_crate_os,
    ["crates/io/os/src/linux.rs" => "use std::os::linux::net;", "crates/io/wal/src/fs.rs" => "rustix::fs::fdatasync(&file)?;"] is "fs.rs:1: fs::fdatasync",
);

/// These calls fail on a non-blocking stream, or panic on bytes that are not UTF-8. `ferrite_os::stdio` and
/// `ferrite_cli::environment` replace them.
fn programs_accept_any_stream_and_environment(files: &[File]) -> Vec<String> {
    let ships = |path: &str| path.starts_with("crates/") && path.contains("/src/");
    let is_harmless = |line: &Line<'_>| {
        let harmless = ["is_terminal()", "tcgetwinsize(", "Blocking("];
        harmless.iter().any(|call| line.code().contains(call))
    };
    uses(
        lines(files, ships).filter(|line| !is_harmless(line)),
        &[
            "io::stdout",
            "io::stderr",
            "stdin().lock",
            "env::args",
            "env::vars",
        ],
    )
}

test_rule!(
    programs_accept_any_stream_and_environment,
    ["crates/tools/ctl/src/main.rs" => "io::stdout().is_terminal();\nio::stdout().write_all(b);"] is ":2: io::stdout",
    ["crates/member/server/src/main.rs" => "env::vars_os();\nenv::vars();"] is ":2: env::vars",
);
