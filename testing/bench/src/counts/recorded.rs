//! Fails if the work of a request has changed by more than a twentieth. If that is intended, copy the numbers from the failure.
//!
//! The clocks of the members stand still, so a busy or slow machine changes the counts by up to 3 %.

use std::path::PathBuf;
use std::time::Duration;

use super::*;
use crate::servers::temporary_dir;

/// The instructions and the allocations of a batch of each of [`REQUESTS`], on the leader and on a follower.
const RECORDED: [[[u64; 2]; 2]; 3] = [
    [[15_647_324, 2228], [7_294_345, 1293]],
    [[12_400_192, 1686], [4_161_328, 807]],
    [[9_913_641, 1059], [1_269_064, 140]],
];
/// The instructions are those of the build of `.ci/run` with this compiler on x86-64. In other builds only allocations count.
const COMPILER: &str = "rustc 1.100.";

fn is_recorded_build() -> bool {
    let version = std::process::Command::new("rustc")
        .arg("--version")
        .output();
    cfg!(target_arch = "x86_64")
        && std::env::var_os("CI").is_some()
        && version.is_ok_and(|it| it.stdout.starts_with(COMPILER.as_bytes()))
}

#[tokio::test]
#[ignore = "needs valgrind"]
async fn no_request_takes_more_work_than_recorded() {
    let dir =
        PathBuf::from(std::env::var_os("FERRITE_BIN_DIR").expect("the suite names the programs"));
    let program = Program::in_dir("Ferrite", &dir).expect("a program");
    let (profiles, skipped) = (
        temporary_dir().expect("a directory"),
        usize::from(!is_recorded_build()),
    );
    // No deadline of the members ends a call while their clocks stand still.
    let all = tokio::time::timeout(
        Duration::from_secs(600),
        count_work(&program, profiles.path()),
    )
    .await;
    let all = match all.expect("the members answer") {
        // Only the set-up can time out, because the clocks run until its end. The suite repeats a test that panics with these words.
        Err(Error::Call { status, .. }) if status.message().contains("timed") => {
            panic!("set-up time limit: {status}")
        }
        all => all.expect("the counts"),
    };
    let counted: Vec<_> = all
        .iter()
        .map(|roles| roles.map(|it| [it[0], it[1]]))
        .collect();
    eprintln!("counted {counted:?}");
    for (counts, record) in counted.as_flattened().iter().zip(RECORDED.as_flattened()) {
        for (count, recorded) in counts.iter().zip(record).skip(skipped) {
            // A gain must be recorded too, or it would hide a later loss.
            assert!(
                count.abs_diff(*recorded) <= recorded / 20,
                "{count} instead of {recorded} in {counted:?}"
            );
        }
    }
}
