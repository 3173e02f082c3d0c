//! The tests that `cargo xtask test` runs without `--all`. They need nothing but the workspace, and only their programs are built.

/// The profile of this tier, and of xtask itself.
pub const PROFILE: &str = "quick";

/// The variables that make tests shorter, unless the user has set them.
pub const VARIABLES: [(&str, &str); 2] = [("FERRITE_SIM_SEEDS", "15"), ("FERRITE_SEEDS", "60")];

/// The packages that are not built: tools that only the other tiers use.
const PACKAGES_LEFT_OUT: [&str; 5] = [
    "ferrite-bench",
    "ferrite-codegen",
    "ferrite-difftest",
    "ferrite-fuzz",
    "ferrite-shuttle-tests",
];

/// The programs that the tests and the walkthrough start.
const PROGRAMS: [&str; 4] = ["etcd", "etcdctl", "etcdutl", "ferrite-dev"];

/// The test programs besides the unit tests of each library.
const TEST_PROGRAMS: [&str; 20] = [
    "bolt",
    "client",
    "contract",
    "lease",
    "lifecycle",
    "membership",
    "messages",
    "mvcc",
    "node",
    "peer",
    "processes",
    "raft",
    "seeds",
    "store",
    "threads",
    "tidy",
    "tls",
    "tokens",
    "wal",
    "watch",
];

/// The tests of the program `processes` that run: one for each service.
const PROCESS_TESTS: [&str; 8] = [
    "security::auth::users_survive_kill_9",
    "durability::crash::kill_9_of_one_two_or_all_members_under_load_loses_no_write",
    "healing::repair::a_member_repairs_a_superseded_revision",
    "api::json_gateway::every_route_reaches_its_grpc_method",
    "api::leases::followers_forward_keepalives_and_ttl_requests",
    "maintenance::calls::a_snapshot_streams_in_chunks",
    "membership::joining::a_learner_that_serves_clients",
    "durability::one_member::acknowledged_writes_survive_kill_9",
];
const PROCESSES: &str = "testing/testkit/tests/processes/main.rs";

/// Modules that take long, each beside the main source of its program.
const MODULES_LEFT_OUT: [(&str, &str); 7] = [
    ("crates/io/bolt/tests/bolt/main.rs", "corrupt"),
    ("crates/io/bolt/tests/bolt/main.rs", "scale"),
    ("crates/pure/mvcc/tests/mvcc/main.rs", "model"),
    ("crates/member/node/tests/node/main.rs", "background_tasks"),
    ("crates/member/node/tests/node/main.rs", "restore"),
    ("crates/io/peer/tests/peer/main.rs", "members"),
    ("crates/pure/raft/tests/raft/main.rs", "random"),
];

/// Returns the options of cargo that leave the other tiers' packages out.
pub fn exclusions() -> impl Iterator<Item = &'static str> + Clone {
    PACKAGES_LEFT_OUT
        .iter()
        .flat_map(|name| ["--exclude", name])
}

/// Returns the options of cargo that select the programs and the test programs.
pub fn targets() -> impl Iterator<Item = &'static str> {
    let programs = PROGRAMS.iter().flat_map(|name| ["--bin", name]);
    programs.chain(TEST_PROGRAMS.iter().flat_map(|name| ["--test", name]))
}

/// Whether the tier runs this test of a program that it builds.
#[must_use]
pub fn contains(source: &std::path::Path, test: &str) -> bool {
    if source.ends_with(PROCESSES) {
        return PROCESS_TESTS.iter().any(|name| test.starts_with(name));
    }
    let module = test.split("::").next().unwrap_or(test);
    !(MODULES_LEFT_OUT.iter()).any(|(main, name)| source.ends_with(main) && module == *name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::root;

    fn text_of(main: &str, module: &str) -> String {
        let name = format!("{}.rs", module.replace("::", "/"));
        std::fs::read_to_string(root().join(main).with_file_name(name)).expect("the module exists")
    }

    #[test]
    fn every_named_module_and_test_exists() {
        for (main, module) in MODULES_LEFT_OUT {
            assert!(text_of(main, module).contains("fn "), "{module}");
        }
        for name in PROCESS_TESTS {
            let (module, test) = name.rsplit_once("::").expect("a module and a test");
            let text = text_of(PROCESSES, module);
            assert!(text.contains(&format!("fn {test}")), "{name}");
        }
    }
}
