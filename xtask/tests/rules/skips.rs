//! A test that does not run must be counted as skipped, and must run where its needs are met.

use xtask::needs::Reason;

use super::{File, has_word, is_rust, lines};

fn tests_are_skipped_only_by_ignore_with_a_known_reason(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for line in lines(files, is_rust) {
        if line.code().contains("\"SKIPPED") {
            violations.push(line.violation("a test skips itself: use #[ignore = \"needs NAME\"]"));
        }
        let text = line.text.trim_start();
        let is_conditional = text.starts_with("#[cfg_attr(") && has_word(text, "ignore");
        if text.starts_with("#[ignore") || is_conditional {
            let reason = text.rsplit('"').nth(1).unwrap_or_default();
            violations.extend(Reason::parse(reason).err().map(|why| line.violation(why)));
        }
    }
    violations
}

test_rule!(
    tests_are_skipped_only_by_ignore_with_a_known_reason,
    ["crates/io/wal/tests/oracle.rs" => "eprintln!(\"SKIPPED: no etcd\");\nreturn;"] is "skips itself",
    ["crates/io/wal/tests/log.rs" => "#[ignore]"] is "neither",
    ["crates/io/wal/tests/log.rs" => "#[ignore = \"long run\"]\n#[ignore = \"flaky\"]"] is ":2: the reason \"flaky\"",
    ["crates/io/wal/tests/log.rs" => "#[ignore = \"needs docker, luck\"]"] is "\"luck\"",
);
