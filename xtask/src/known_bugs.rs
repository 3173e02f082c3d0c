//! Injects the bugs of `xtask/tests/known-bugs.md` into a copy of the source, one at a time, and runs the test that is
//! listed for each. The test must fail, or it would prove nothing.
//!
//! This covers bugs that need a change in a single place. Their tests are unit tests, or run the programs of the
//! changed copy. Some bugs concern the order of threads and have no row. The simulator injects those that need a
//! specific schedule.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::error::{Error, Result};
use crate::run::{cargo, say};
use crate::{WORKSPACE, root, target_dir};

/// A bug to inject.
struct InjectedBug {
    /// Its row in `xtask/tests/known-bugs.md`, or a name.
    row: &'static str,
    /// A description of the bug.
    what: &'static str,
    file: &'static str,
    /// The text to replace, which must occur exactly once, and its replacement.
    from: &'static str,
    to: &'static str,
    package: &'static str,
    /// The test program, and the test in it.
    test: (&'static str, &'static str),
}

/// The tests of this package run the programs of the copy.
const WITH_PROCESSES: &str = "ferrite-testkit";
/// The program that they run.
const SERVER: &str = "etcd";

const INJECTED_BUGS: &[InjectedBug] = &[
    InjectedBug {
        row: "KB-04",
        what: "a commit does not wait for its pages before the meta page names them",
        file: "crates/io/bolt/src/write_out.rs",
        from: "out.sync()?;\n    out.write(slot",
        to: "out.write(slot",
        package: "ferrite-bolt",
        test: (
            "bolt",
            "faults::a_failed_or_torn_io_operation_leaves_a_consistent_file",
        ),
    },
    InjectedBug {
        row: "KB-05",
        what: "progress is promised one revision ahead",
        file: "crates/pure/watch/src/registry.rs",
        from: "    fn answer_progress(&mut self, id: StreamId) {\n        let revision = self.published;",
        to: "    fn answer_progress(&mut self, id: StreamId) {\n        let revision = self.published + 1;",
        package: "ferrite-watch",
        test: (
            "watch",
            "rules::progress_follows_its_events_and_waits_for_the_published_revision",
        ),
    },
    InjectedBug {
        row: "KB-09",
        what: "the revision is that of the newest key that is left",
        file: "crates/pure/mvcc/src/restore.rs",
        from: "index.newest_main().max(compacted).max(1)",
        to: "index.newest_main().max(1)",
        package: "ferrite-mvcc",
        test: (
            "mvcc",
            "compaction::the_revision_survives_compaction_of_the_last_tombstone",
        ),
    },
    InjectedBug {
        row: "KB-10",
        what: "a compaction takes the deletion at its own revision",
        file: "crates/pure/mvcc/src/index.rs",
        from: "i64::from(!injected_bug!(\"tombstone-too-early\"))",
        to: "0",
        package: "ferrite-mvcc",
        test: (
            "mvcc",
            "compaction::events_from_the_compacted_revision_on_are_complete",
        ),
    },
    InjectedBug {
        row: "KB-12",
        what: "two uploads are handed on side by side",
        file: "crates/io/peer/src/snapshot_recv.rs",
        from: "Arc::clone(&self.lock).lock_owned()",
        to: "Arc::new(Mutex::new(Received::new())).lock_owned()",
        package: "ferrite-peer",
        test: (
            "peer",
            "snapshots::concurrent_snapshots_are_delivered_one_at_a_time",
        ),
    },
    InjectedBug {
        row: "KB-13",
        what: "the revision of a range in a transaction is not looked at beforehand",
        file: "crates/pure/mvcc/src/kv/apply.rs",
        from: "PlannedOp::Range(range) => check_revision(range, compacted, current)?,",
        to: "PlannedOp::Range(_) => {}",
        package: "ferrite-mvcc",
        test: (
            "mvcc",
            "kv_rows::kv23_kb13_explicit_revisions_in_a_transaction_are_checked",
        ),
    },
    InjectedBug {
        row: "KB-14",
        what: "a watcher begins one revision before its start",
        file: "crates/pure/watch/src/registry.rs",
        from: "            start => start,\n",
        to: "            start => start - 1,\n",
        package: "ferrite-watch",
        test: ("watch", "rules::nothing_reaches_a_watcher_before_its_start"),
    },
    InjectedBug {
        row: "KB-15",
        what: "an element of a page is taken where it says that it lies",
        file: "crates/io/bolt/src/page.rs",
        from: "if start < table as u64 || end > buf.len() as u64 {",
        to: "if start < table as u64 && end > buf.len() as u64 {",
        package: "ferrite-bolt",
        test: ("bolt", "corrupt::random_damage_is_reported_or_harmless"),
    },
    InjectedBug {
        row: "KB-18",
        what: "what a leader decided in one term counts in the next",
        file: "crates/member/node/src/stage/raft/mod.rs",
        from: "self.core.is_leader() && self.core.term() == term;",
        to: "self.core.is_leader() && term.0 > 0;",
        package: "ferrite-node",
        test: (
            "node",
            "raft_stage::a_leader_accepts_a_term_bound_proposal_only_in_that_term",
        ),
    },
    InjectedBug {
        row: "KB-21",
        what: "the hash of the keys takes the deletion at the compacted revision in",
        file: "crates/pure/mvcc/src/hash_scan.rs",
        from: "if is_visible || version.main > self.compacted {",
        to: "if is_visible || version.main >= self.compacted {",
        package: "ferrite-mvcc",
        test: (
            "mvcc",
            "golden_hashkv::hashes_equal_etcds_whatever_the_physical_state",
        ),
    },
    InjectedBug {
        row: "KB-22",
        what: "a pass takes every lease that is due",
        file: "crates/pure/lease/src/expiry.rs",
        from: "while expired.len() < limit\n",
        to: "while expired.len() < limit.max(usize::MAX)\n",
        package: "ferrite-lease",
        test: (
            "lease",
            "expiry::oldest_expirations_go_first_and_a_pass_is_limited",
        ),
    },
    InjectedBug {
        row: "KB-23",
        what: "a start attaches keys to other leases than their own",
        file: "crates/pure/mvcc/src/store.rs",
        from: "leases.attach(*lease, Arc::clone(key));",
        to: "leases.attach(1.min(*lease), Arc::clone(key));",
        package: "ferrite-mvcc",
        test: (
            "mvcc",
            "kv_rows::kb23_restart_attaches_to_existing_leases_only",
        ),
    },
    InjectedBug {
        row: "KB-24",
        what: "nested transactions cost nothing",
        file: "crates/pure/mvcc/src/kv/cost.rs",
        from: "Some(Request::RequestTxn(txn)) => txn_cost(txn),",
        to: "Some(Request::RequestTxn(_)) => 0,",
        package: "ferrite-mvcc",
        test: (
            "mvcc",
            "kv_rows::kv29_quota_costs_include_nested_transactions",
        ),
    },
    InjectedBug {
        row: "KB-02",
        what: "the log thread tells of writes that it has not synced",
        file: "crates/member/node/src/stage/log.rs",
        from: "self.wal.sync()?;",
        to: "",
        package: "ferrite-shuttle-tests",
        test: (
            "orders",
            "group_commit::acknowledged_entries_survive_a_power_failure_at_any_moment",
        ),
    },
    InjectedBug {
        row: "KB-16",
        what: "a leader answers reads without asking whether it leads",
        file: "crates/member/node/src/stage/raft/leadership.rs",
        from: "alone && self.core.is_leader() && self.core.entry_term(committed)",
        to: "self.core.is_leader() && (alone || true) && self.core.entry_term(committed)",
        package: WITH_PROCESSES,
        test: (
            "processes",
            "replication::suspended_members::a_resumed_leader_serves_no_stale_read",
        ),
    },
    InjectedBug {
        row: "KB-17",
        what: "a watch of all keys from one on asks for permission on that one only",
        file: "crates/member/api/src/grpc/services/watch_rights.rs",
        from: "state.is_range_permitted(who, key, &request.range_end)",
        to: "state.is_range_permitted(who, key, if request.range_end[..] == [0] { &[] } else { &request.range_end })",
        package: WITH_PROCESSES,
        test: (
            "processes",
            "security::auth::permission_checks_added_after_etcd_3_5_are_enforced",
        ),
    },
    InjectedBug {
        row: "KB-19",
        what: "a lock is given while the one before it is held",
        file: "crates/member/api/src/grpc/services/lock_queue.rs",
        from: "        let Some(last) = before.kvs.first() else {\n",
        to: "        let Some(last) = before.kvs.first().filter(|_| false) else {\n",
        package: WITH_PROCESSES,
        test: (
            "processes",
            "api::known_bugs::kb19_a_transaction_that_compares_the_lock_key_is_fenced",
        ),
    },
    InjectedBug {
        row: "KB-20",
        what: "the answer to a watch from now on names a later revision",
        file: "crates/member/api/src/grpc/services/watch.rs",
        from: "            header: Some(self.member.header(revision.0)),\n            watch_id,\n            created: true,",
        to: "            header: Some(self.member.header(revision.0 + 1)),\n            watch_id,\n            created: true,",
        package: WITH_PROCESSES,
        test: (
            "processes",
            "api::known_bugs::kb20_a_watch_from_now_is_resumed_without_a_gap",
        ),
    },
    InjectedBug {
        row: "KB-25",
        what: "connections of members have hours for whatever they send",
        file: "crates/io/peer/src/serve.rs",
        from: "(config.read_timeout, config.write_timeout)",
        to: "(config.read_timeout * 100_000, config.write_timeout)",
        package: "ferrite-peer",
        test: ("peer", "http::idle_and_slow_connections_are_closed"),
    },
    InjectedBug {
        row: "orders-1",
        what: "a reader does not look again before it sleeps",
        file: "crates/member/node/src/state/wait.rs",
        from: "        let mut pending = self.pending.lock();\n        // Check again under the lock, because `advance` publishes the index before it takes the lock.\n        if self.get() >= index {",
        to: "        let mut pending = self.pending.lock();\n        if false {",
        package: "ferrite-shuttle-tests",
        test: (
            "orders",
            "waiters::no_reader_misses_the_wake_up_for_its_index",
        ),
    },
    InjectedBug {
        row: "orders-2",
        what: "a batch leaves the buffer before the file shows it",
        file: "crates/pure/mvcc/src/backend.rs",
        from: "        let old = (\n            shared.frozen.take(),\n            std::mem::replace(&mut shared.file, file),\n        );\n        drop(shared);\n        // Free the batch",
        to: "        let old = shared.frozen.take();\n        drop(shared);\n        let old = (old, std::mem::replace(&mut self.shared.write().file, file));\n        // Free the batch",
        package: "ferrite-shuttle-tests",
        test: (
            "orders",
            "store::visible_changes_stay_visible_during_a_commit",
        ),
    },
];

/// The rows for which there is a bug to inject.
pub fn rows() -> impl Iterator<Item = &'static str> {
    INJECTED_BUGS.iter().map(|bug| bug.row)
}

/// Returns the bugs whose text does not occur exactly once in the source.
pub fn stale_patches() -> Vec<String> {
    let fits = |bug: &&InjectedBug| {
        std::fs::read_to_string(root().join(bug.file))
            .is_ok_and(|text| text.matches(bug.from).count() == 1)
    };
    let stale = INJECTED_BUGS.iter().filter(|bug| !fits(bug));
    stale
        .map(|bug| format!("{}: {}", bug.row, bug.file))
        .collect()
}

/// Injects the bugs of these rows, or all bugs, and runs their tests.
///
/// # Errors
/// A test passed, a bug does not match the source, or the source cannot be copied.
pub fn all(asked: &[String]) -> Result<()> {
    if asked.iter().any(|row| rows().all(|known| known != row)) {
        let rows: Vec<&str> = rows().collect();
        return Err(Error::msg(format!("there are {}", rows.join(", "))));
    }
    let chosen: Vec<&InjectedBug> = INJECTED_BUGS
        .iter()
        .filter(|bug| asked.is_empty() || asked.iter().any(|row| row == bug.row))
        .collect();
    let copy = target_dir().join("broken");
    let _absent = git(&["worktree", "remove", "--force", &copy.display().to_string()]);
    if !git(&[
        "worktree",
        "add",
        "--detach",
        &copy.display().to_string(),
        "HEAD",
    ]) {
        return Err(Error::msg(format!(
            "git makes no copy of the source in {}",
            copy.display()
        )));
    }
    let mut unnoticed = Vec::new();
    for bug in &chosen {
        match is_detected(bug, &copy) {
            Ok(()) => say(&format!("{}: {}: noticed", bug.row, bug.what)),
            Err(why) => {
                say(&format!("{}: {}: {why}", bug.row, bug.what));
                unnoticed.push(bug.row);
            }
        }
    }
    let _left = git(&["worktree", "remove", "--force", &copy.display().to_string()]);
    if unnoticed.is_empty() {
        say(&format!("{} mistakes, all noticed", chosen.len()));
        Ok(())
    } else {
        Err(Error::msg(format!("unnoticed: {}", unnoticed.join(", "))))
    }
}

fn git(words: &[&str]) -> bool {
    Command::new("git")
        .args(words)
        .current_dir(root())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Injects one bug, runs its test, and restores the source.
fn is_detected(bug: &InjectedBug, copy: &Path) -> std::result::Result<(), String> {
    let path = copy.join(bug.file);
    let sound = std::fs::read_to_string(&path).map_err(|error| error.to_string())?;
    if sound.matches(bug.from).count() != 1 {
        return Err(format!(
            "{} does not hold once what is to be broken",
            bug.file
        ));
    }
    let broken = sound.replace(bug.from, bug.to);
    std::fs::write(&path, broken).map_err(|error| error.to_string())?;
    let outcome = outcome(bug, copy);
    std::fs::write(&path, sound).map_err(|error| error.to_string())?;
    let outcome = outcome?;
    let words = String::from_utf8_lossy(&outcome.stdout);
    let test = bug.test.1;
    if outcome.status.success() {
        Err(format!("{test} passes all the same"))
    } else if words.contains("test result: FAILED") || words.contains("running 1 test") {
        Ok(())
    } else {
        let words = String::from_utf8_lossy(&outcome.stderr);
        Err(format!("it does not build: {words}"))
    }
}

/// Runs the test in the copy.
fn outcome(bug: &InjectedBug, copy: &Path) -> std::result::Result<Output, String> {
    let (program, test) = bug.test;
    let mut command = cargo();
    command
        .current_dir(copy)
        .env("CARGO_TARGET_DIR", target_dir())
        .args(["test", "--locked"])
        .stdin(Stdio::null());
    if bug.package == WITH_PROCESSES {
        command.env("FERRITE_BIN_DIR", broken_programs(copy)?);
        command.args(WORKSPACE);
    } else {
        command.args(["-p", bug.package]);
    }
    command.args(["--test", program, "--", "--exact", test]);
    command.output().map_err(|error| error.to_string())
}

/// Builds the server of the copy and returns its directory, which differs from that of the correct one.
fn broken_programs(copy: &Path) -> std::result::Result<PathBuf, String> {
    let built = cargo()
        .current_dir(copy)
        .env("CARGO_TARGET_DIR", target_dir())
        .args(["build", "--locked", "--bin", SERVER])
        .args(WORKSPACE)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| error.to_string())?;
    if !built.status.success() {
        let words = String::from_utf8_lossy(&built.stderr);
        return Err(format!("it does not build: {words}"));
    }
    let programs = target_dir().join("broken-programs");
    std::fs::create_dir_all(&programs)
        .and_then(|()| {
            let from = target_dir().join("debug").join(SERVER);
            std::fs::rename(from, programs.join(SERVER))
        })
        .map_err(|error| format!("{}: {error}", programs.display()))?;
    Ok(programs)
}
