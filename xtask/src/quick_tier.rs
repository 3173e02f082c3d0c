//! The tests that `cargo xtask test` runs without `--all`. They need nothing but the workspace, and take a few minutes.

use std::path::Path;

/// Test programs of which the quick tier runs only the tests with these words in their names. They start real processes.
const SELECTED: [(&str, &[&str]); 1] = [(
    "testing/testkit/tests/processes/main.rs",
    &[
        "security::auth::users_survive_kill_9",
        "durability::crash::kill_9_of_one_two_or_all_members_under_load_loses_no_write",
        "healing::repair::a_member_repairs_a_superseded_revision",
        "api::json_gateway::every_route_reaches_its_grpc_method",
        "api::leases::followers_forward_keepalives_and_ttl_requests",
        "maintenance::calls::a_snapshot_streams_in_chunks",
        "membership::joining::a_learner_that_serves_clients",
        "durability::one_member::acknowledged_writes_survive_kill_9",
    ],
)];

/// Test programs, or their directories, that take long, or that need the programs of other projects.
const LEFT_OUT: [&str; 14] = [
    "crates/bolt/tests/corrupt.rs",
    "crates/bolt/tests/oracle.rs",
    "crates/bolt/tests/scale.rs",
    "crates/console/tests",
    "crates/ctl/tests",
    "crates/node/tests/background_tasks.rs",
    "crates/peer/tests/members.rs",
    "crates/peer/tests/oracle.rs",
    "crates/server/tests/client_mixes.rs",
    "crates/utl/tests",
    "crates/wal/tests/oracle.rs",
    "testing/difftest/tests",
    "testing/fuzz/tests",
    "testing/testkit/tests",
];

/// Returns the name filters for the test program with this source; none for all its tests. `None` if it is left out.
#[must_use]
pub fn filters(source: &Path) -> Option<&'static [&'static str]> {
    match SELECTED.iter().find(|(path, _)| source == Path::new(path)) {
        Some((_, words)) => Some(words),
        None => (!LEFT_OUT.iter().any(|path| source.starts_with(path))).then_some(&[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::root;

    #[test]
    fn every_path_and_every_selected_test_exists() {
        for path in LEFT_OUT {
            assert!(root().join(path).exists(), "{path}");
        }
        for (source, words) in SELECTED {
            for word in words {
                let (module, test) = word.rsplit_once("::").expect("a module and a test");
                let module = module.replace("::", "/");
                let file = root().join(source).with_file_name(format!("{module}.rs"));
                let text = std::fs::read_to_string(file).expect("the module exists");
                assert!(text.contains(&format!("fn {test}")), "{word}");
            }
        }
    }
}
