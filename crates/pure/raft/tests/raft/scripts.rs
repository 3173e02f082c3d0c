//! Runs protocol scripts against the core: Ferrite's own, and those of etcd-io/raft .
//!
//! With `RAFT_SCRIPTS_REWRITE=1`, the current outputs replace the expected ones in Ferrite's scripts. Review the
//! difference before you commit it.

use std::path::{Path, PathBuf};

use crate::common::script;

fn check(paths: &[PathBuf]) {
    let differences: Vec<String> = paths.iter().flat_map(|p| script::run(p)).collect();
    assert!(
        differences.is_empty(),
        "{} outputs differ\n\n{}",
        differences.len(),
        differences.join("\n")
    );
}

#[test]
fn protocol_scripts_give_their_expected_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let paths = script::scripts(&folder);
    assert!(!paths.is_empty(), "no scripts in {}", folder.display());
    if std::env::var_os("RAFT_SCRIPTS_REWRITE").is_some() {
        paths.iter().for_each(|p| script::rewrite(p));
    }
    check(&paths);
}

/// The directory with the scripts of etcd-io/raft.
fn reference() -> PathBuf {
    let dir = std::env::var_os("FERRITE_RAFT_SCRIPTS");
    dir.expect("this test needs FERRITE_RAFT_SCRIPTS, the testdata of etcd-io/raft")
        .into()
}

#[test]
#[ignore = "needs FERRITE_RAFT_SCRIPTS"]
fn etcd_raft_scripts_give_their_expected_output() {
    let paths = script::scripts(&reference());

    assert!(
        paths.len() >= 28,
        "only {} reference scripts found",
        paths.len()
    );
    check(&paths);
    for path in &paths {
        let name = path.file_stem().expect("a name").display();
        let is_listed = include_str!("../scripts/README.md").contains(&format!("\n| `{name}` |"));
        assert!(is_listed, "scripts/README.md has no row for {name}");
    }
}

/// `scripts/README.md` has a row for every script of etcd-io/raft. The scripts of Ferrite in each row must exist.
#[test]
fn protocol_scripts_cover_every_etcd_raft_script() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let table = std::fs::read_to_string(folder.join("README.md")).expect("the table is there");
    let mut etcd_scripts = Vec::new();
    for row in table.lines().filter(|line| line.starts_with("| `")) {
        let mut names = row.split('`').skip(1).step_by(2);
        etcd_scripts.extend(names.next());
        let ferrite_scripts: Vec<&str> = names.collect();
        assert!(!ferrite_scripts.is_empty(), "no Ferrite script in {row}");
        for name in ferrite_scripts {
            let script = folder.join(format!("{name}.txt"));
            assert!(script.exists(), "{} is not there", script.display());
        }
    }
    assert!(etcd_scripts.len() >= 28, "only {} rows", etcd_scripts.len());
}

/// A wrong expected output must be reported.
#[test]
fn the_script_runner_detects_wrong_output() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("wrong.txt");
    let text = "add-nodes 1 voters=(1) index=5\n----\nok\n\n\
                campaign 1\n----\nINFO a log line is passed over\n\n\
                raft-state\n----\n1: StateFollower (Voter) Term:1 Lead:0\n\n";
    std::fs::write(&path, text).expect("the folder can be written");
    let differences = script::run(&path);
    assert_eq!(differences.len(), 1, "{differences:?}");
    assert!(differences[0].contains("StateCandidate"), "{differences:?}");
}
