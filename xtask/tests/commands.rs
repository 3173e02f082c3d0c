//! Runs the program `xtask` in a small workspace, and checks its exit status and its summary.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use xtask::tools;

const MANIFEST: &str = r#"
package = { name = "ferrite-server", version = "0.1.0", edition = "2024", license = "MIT" }
features.failpoints = []
features.mutations = []
profile.suite.inherits = "dev"
[workspace]
"#;

const LOCK: &str = r#"version = 4

[[package]]
name = "ferrite-server"
version = "0.1.0"
"#;

/// Tests that count their runs in files. The first part of a name selects a scenario.
const TESTS: &str = r#"
#![cfg(test)]
fn runs(name: &str) -> usize {
    let before = std::fs::read(name).unwrap_or_default().len();
    std::fs::write(name, vec![b'x'; before + 1]).unwrap();
    before + 1
}
#[test] fn faults_none() { std::process::Command::new("echo").arg("\ntest result: ok. 1 passed; of a child").status().unwrap(); }
#[test] fn faults_lost_write() { assert!(runs("lost_write") > 1, "a write is lost"); }
#[test] fn faults_slow_start() { assert!(runs("slow_start") > 1, "set-up time limit: no leader"); }
#[test] fn faults_no_start() { runs("no_start"); panic!("set-up time limit: no leader"); }
#[test] fn faults_both() {
    if runs("both") == 1 {
        let _ = std::thread::spawn(|| panic!("events are out of order")).join();
        panic!("set-up time limit: no leader");
    }
}
#[test] #[should_panic] fn needs_nothing() { panic!() }
#[test] #[ignore = "needs FERRITE_RAFT_SCRIPTS"] fn needs_scripts() { std::env::var("FERRITE_RAFT_SCRIPTS").unwrap(); }
#[test] #[ignore = "needs ETCD_ORACLE_DIR/etcdctl"] fn needs_etcdctl() {}
#[test] #[ignore = "long run"] fn needs_hours() { std::env::var("FERRITE_SOAK_SECONDS").unwrap(); }
#[test] fn exits_early() { std::process::exit(0) }
"#;

struct Workspace(TempDir);

/// The result of a command.
struct Ended {
    succeeded: bool,
    stdout: String,
    stderr: String,
}

impl Workspace {
    fn with_library(source: &str) -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let workspace = Self(dir);
        workspace.write("Cargo.toml", MANIFEST);
        workspace.write("Cargo.lock", LOCK);
        workspace.write("src/lib.rs", source);
        let nextest =
            "[profile.default]\nfail-fast = false\njunit.path = 'junit.xml'\n[profile.long]";
        workspace.write(".config/nextest.toml", nextest);
        workspace
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.with_file_name("")).expect("a directory");
        std::fs::write(path, text).expect("a file");
    }

    /// Returns how often a test has run.
    fn runs(&self, name: &str) -> usize {
        std::fs::read(self.0.path().join(name)).map_or(0, |marks| marks.len())
    }

    /// Runs xtask with these variables, and without those of the run that this test is a part of.
    fn xtask(&self, arguments: &[&str], variables: &[(&str, &Path)]) -> Ended {
        let tools = [tools::NEXTEST, tools::DENY].map(|tool| Some(tool.find()?.with_file_name("")));
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = tools
            .into_iter()
            .flatten()
            .chain(std::env::split_paths(&path));
        let is_of_toolchain = |name: &str| {
            ["HOME", "CARGO", "CARGO_HOME"].contains(&name) || name.starts_with("RUSTUP_")
        };
        let output = Command::new(env!("CARGO_BIN_EXE_xtask"))
            .args(arguments)
            .env_clear()
            .envs(
                std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_toolchain)),
            )
            .env("PATH", std::env::join_paths(path).expect("a valid PATH"))
            .env("XTASK_ROOT", self.0.path())
            .envs(variables.iter().copied())
            .output()
            .expect("xtask starts");
        let ended = Ended {
            succeeded: output.status.success(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        };
        eprintln!("{}{}", ended.stdout, ended.stderr);
        ended
    }
}

impl Ended {
    #[track_caller]
    fn sums_up(&self, summary: &str) -> &Self {
        assert_eq!(self.stdout.lines().last(), Some(summary));
        assert_eq!(self.succeeded, summary.contains(" 0 failed"));
        self
    }

    #[track_caller]
    fn prints(&self, text: &str) -> &Self {
        assert!(
            self.stdout.contains(text) || self.stderr.contains(text),
            "{text}"
        );
        self
    }
}

fn only_a_setup_time_limit_gets_a_second_run(arguments: &[&str]) {
    let workspace = Workspace::with_library(TESTS);
    (workspace.xtask(arguments, &[]))
        .sums_up("2 passed, 3 failed, 0 skipped")
        .prints("passed only in a second run: faults_slow_start")
        .prints("FAILED: faults_lost_write")
        .prints("FAILED: faults_no_start (src/lib.rs), also in a second run");
    let runs = ["lost_write", "both", "slow_start", "no_start"].map(|name| workspace.runs(name));
    assert_eq!(runs, [1, 1, 2, 2]);
}

#[test]
fn without_nextest_only_a_setup_time_limit_gets_a_second_run() {
    only_a_setup_time_limit_gets_a_second_run(&["test", "faults_"]);
}

#[test]
#[ignore = "needs cargo-nextest"]
fn with_nextest_only_a_setup_time_limit_gets_a_second_run() {
    only_a_setup_time_limit_gets_a_second_run(&["test", "--all", "faults_"]);
}

#[test]
fn an_ignored_test_runs_if_its_needs_are_met_and_is_counted_as_skipped_otherwise() {
    let workspace = Workspace::with_library(TESTS);
    (workspace.xtask(&["test", "needs_"], &[]))
        .sums_up("1 passed, 0 failed, 3 skipped")
        .prints("skipped 1: needs FERRITE_RAFT_SCRIPTS")
        .prints("skipped 1: long run");
    let dir = workspace.0.path();
    workspace.write("etcdctl", "");
    let variables = [("FERRITE_RAFT_SCRIPTS", dir), ("ETCD_ORACLE_DIR", dir)];
    (workspace.xtask(&["test", "needs_"], &variables)).sums_up("3 passed, 0 failed, 1 skipped");
}

#[test]
#[ignore = "needs cargo-nextest"]
fn in_ci_a_missing_need_fails_unless_it_is_optional() {
    let workspace = Workspace::with_library(TESTS);
    let variables = [
        ("CI", Path::new("true")),
        ("ETCD_ORACLE_DIR", workspace.0.path()),
    ];
    (workspace.xtask(&["test", "--all", "needs_"], &variables))
        .sums_up("1 passed, 1 failed, 2 skipped")
        .prints("FAILED: needs_etcdctl")
        .prints("installed only with --install or in CI");
}

#[test]
#[ignore = "needs cargo-nextest"]
fn long_runs_have_a_command_of_their_own() {
    let workspace = Workspace::with_library(TESTS);
    (workspace.xtask(&["test", "--long", "needs_"], &[]))
        .sums_up("1 passed, 0 failed, 0 skipped")
        .prints("needs_hours");
}

#[test]
#[ignore = "needs cargo-nextest"]
fn each_long_run_is_in_one_part() {
    let long =
        |name| format!("#[test] #[ignore = \"long run\"] fn soak_{name}() {{ runs(\"{name}\"); }}");
    let names = ["a", "b", "c"];
    let workspace = Workspace::with_library(&format!("{TESTS}{}", names.map(long).join("\n")));
    for (part, passed) in [("1/2", 2), ("2/2", 1)] {
        (workspace.xtask(&["test", "--long", "--part", part, "soak_"], &[]))
            .sums_up(&format!("{passed} passed, 0 failed, 0 skipped"));
    }
    assert_eq!(names.map(|name| workspace.runs(name)), [1; 3]);
    let beyond = workspace.xtask(&["test", "--long", "--part", "3/2"], &[]);
    assert!(
        beyond.stderr.contains("one of 1/N to N/N"),
        "{}",
        beyond.stderr
    );
}

#[test]
fn a_run_without_results_fails() {
    let workspace = Workspace::with_library(TESTS);
    for word in ["exits_early", "no_such_test"] {
        (workspace.xtask(&["test", word], &[])).sums_up("0 passed, 1 failed, 0 skipped");
    }
    workspace.write("src/lib.rs", "this does not compile");
    (workspace.xtask(&["test", "--failed-before", "2"], &[]))
        .sums_up("0 passed, 3 failed, 0 skipped");
}

#[test]
#[ignore = "needs clippy"]
fn a_lint_or_bad_formatting_fails_the_check() {
    let clean = "pub fn is_unset(key: &[u8]) -> bool {\n    key.is_empty()\n}\n";
    let check = |source: &str| {
        Workspace::with_library(source).xtask(&["check", "formatting", "lints"], &[])
    };
    assert!(check(clean).succeeded);
    let with_lint = check(&clean.replace("key.is_empty()", "key.len() == 0"));
    assert!(!with_lint.prints("failed: lints.").succeeded);
    let unformatted = check(&clean.replace("    ", " "));
    assert!(!unformatted.prints("failed: formatting.").succeeded);
}

#[test]
#[ignore = "needs cargo-deny"]
fn deny_says_that_advisories_are_out_of_reach_and_checks_the_rest() {
    // A server that closes every connection stands in for the database.
    let server = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = server.local_addr().expect("an address").port();
    std::thread::spawn(move || server.incoming().for_each(drop));
    let workspace = Workspace::with_library("");
    let deny = |licence: &str| {
        let rules = format!(
            "licenses.allow = ['{licence}']\n\
             advisories = {{ db-path = 'target/db', db-urls = ['https://localhost:{port}/db'] }}"
        );
        workspace.write("deny.toml", &rules);
        workspace.xtask(&["deny"], &[])
    };
    assert!(deny("MIT").prints("advisories are NOT checked").succeeded);
    assert!(!deny("ISC").prints("licenses FAILED").succeeded);
}
