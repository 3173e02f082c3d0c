//! Fails if the work of a request has grown by more than a twentieth. If that is intended, copy the numbers from the failure.
//!
//! The clocks of the members stand still, so a busy or slow machine changes the counts by about a hundredth.

use std::path::PathBuf;

use super::*;
use crate::servers::temporary_dir;

/// The instructions and the allocations of each of [`REQUESTS`], on the leader and on a follower together.
const RECORDED: [[u64; 2]; 3] = [[1_179_596, 183], [836_130, 129], [564_043, 63]];
/// The instructions are those of the build of `.ci/run` with this compiler on x86-64. In other builds only allocations count.
const COMPILER: &str = "rustc 1.95.";

fn is_recorded_build() -> bool {
    let version = std::process::Command::new("rustc")
        .arg("--version")
        .output();
    cfg!(target_arch = "x86_64")
        && std::env::var_os("CI").is_some()
        && version.is_ok_and(|it| it.stdout.starts_with(COMPILER.as_bytes()))
}

fn of_one_request([leader, follower]: [Counts; 2]) -> [u64; 2] {
    [0, 1].map(|at| (leader[at] + follower[at]) / BATCH)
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
    let is_within = |request: Request, counts| {
        let mut pairs = of_one_request(counts)
            .into_iter()
            .zip(RECORDED[request as usize])
            .skip(skipped);
        // Far lower counts show that the record is outdated, or that valgrind has counted nothing.
        pairs
            .all(|(count, recorded)| (recorded * 4 / 5..=recorded + recorded / 20).contains(&count))
    };
    let all = count_work(&program, profiles.path(), is_within)
        .await
        .expect("the counts");
    let counted: Vec<_> = all.iter().copied().map(of_one_request).collect();
    eprintln!("counted {counted:?}, recorded {RECORDED:?}");
    assert!(
        REQUESTS
            .into_iter()
            .zip(all)
            .all(|(request, counts)| is_within(request, counts)),
        "counted {counted:?}"
    );
}
