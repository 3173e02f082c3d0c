//! The tests of other projects, unchanged, with Ferrite as the `etcd` in `PATH`. `foreign/suites` pins their modules.

use std::net::{Ipv4Addr, TcpListener};
use std::process::Command;

use ferrite_testkit::{ferrite_program, json_lines, lock_file};

/// The number of consecutive ports that the tests of Vitess use.
const VITESS_PORTS: u16 = 8;

#[test]
#[ignore = "long run, needs go"]
fn the_topology_tests_of_vitess_pass() {
    let _turn = lock_file(env!("CARGO_TARGET_TMPDIR"), "suites");
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    // The test kit reserves single ports, all above this range.
    let first = (13_000..13_900).find(|first| (*first..first + VITESS_PORTS).all(is_free));
    passes(
        go_test()
            .env("VTPORTSTART", first.expect("free ports").to_string())
            // This test checks the output of `vtctldclient`, which contains most of Vitess.
            .arg("-skip=^TestEtcd2TopoGetTabletsPartialResults$"),
        "vitess.io/vitess/go/vt/topo/etcd2topo",
    );
}

#[test]
#[ignore = "long run, needs go"]
fn the_storage_tests_of_kubernetes_pass() {
    let _turn = lock_file(env!("CARGO_TARGET_TMPDIR"), "suites");
    // The other packages of the storage start no server.
    for package in ["storagebackend/factory", "etcd3", "cacher"] {
        let package = format!("k8s.io/apiserver/pkg/storage/{package}");
        passes(&mut go_test(), &package);
    }
}

fn go_test() -> Command {
    let go = xtask::setup::go().unwrap_or_else(|why| panic!("{why}"));
    let mut path = ferrite_program("etcd").with_file_name("").into_os_string();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut command = xtask::setup::go_command(&go, "test");
    command
        .args(["-json", "-count=1", "-vet=off", "-timeout=30m"])
        .env("PATH", path)
        .current_dir(xtask::root().join("testing/testkit/foreign/suites"));
    command
}

/// Runs the tests of a package. Prints their numbers, which include subtests, and the output of those that have not passed.
fn passes(go_test: &mut Command, package: &str) {
    let output = go_test.arg(package).output().expect("go can be run");
    let events: Vec<_> = json_lines(&String::from_utf8_lossy(&output.stdout)).collect();
    let [passed, failed, skipped] = ["pass", "fail", "skip"].map(|action| {
        let ends = events.iter().filter(|event| event["Action"] == action);
        Vec::from_iter(ends.filter_map(|event| event["Test"].as_str()))
    });
    for event in &events {
        if !passed.contains(&event["Test"].as_str().unwrap_or_default()) {
            eprint!("{}", event["Output"].as_str().unwrap_or_default());
        }
    }
    let (passed, skipped) = (passed.len(), skipped.len());
    eprintln!("{package}: {passed} passed, {skipped} skipped");
    assert!(
        output.status.success() && passed > 0,
        "{package} fails: {failed:?}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
