//! Decides which tests of this program run at the same time, whether they are threads or processes.
//!
//! A test that depends on timing runs beside at most one other such test. These tests wait until several can run in a row,
//! because before each row the other tests have to end, and the processors are idle meanwhile.
//!
//! The whole state is the set of locks on these files, so a test that is killed leaves none behind:
//!
//! | file | held by |
//! |---|---|
//! | `decision` | the test that examines the other files |
//! | `shared` | all running ordinary tests |
//! | `measuring-N` | one running test that depends on timing |
//! | `waiting-N` | one test that waits for a row to begin |
//! | `row` | all tests that wait in a row; no ordinary test begins meanwhile |

use std::fs::File;
use std::time::{Duration, Instant};

use ferrite_testkit::{lock_file, open_lock_file};

const DIR: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/process-tests");

/// Number of waiting tests that begin a row.
const ROW: usize = 3;

/// A test that has waited this long begins a row by itself.
const ROW_WAIT_MAX: Duration = Duration::from_secs(10);

/// Number of tests that depend on timing and run at the same time. They mostly wait.
const MEASURING_MAX: usize = 2;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The turn of a running test. It ends when this is dropped.
pub struct Turn {
    _lock: File,
}

fn try_exclusive(name: &str) -> Option<File> {
    let file = open_lock_file(DIR, name);
    file.try_lock().is_ok().then_some(file)
}

/// Whether a test holds this lock. The probe is unlocked explicitly, because a forked child may have a copy of its descriptor.
fn is_held(name: &str) -> bool {
    try_exclusive(name).is_none_or(|probe| probe.unlock().is_err())
}

fn share(name: &str) -> File {
    let file = open_lock_file(DIR, name);
    file.lock_shared().expect("the file system supports locks");
    file
}

/// Takes the first free one of `count` locks.
fn take_slot(name: &str, count: usize) -> Option<File> {
    (0..count).find_map(|slot| try_exclusive(&format!("{name}-{slot}")))
}

async fn until(mut try_begin: impl FnMut() -> Option<File>) -> Turn {
    loop {
        let decision = lock_file(DIR, "decision");
        if let Some(lock) = try_begin() {
            return Turn { _lock: lock };
        }
        drop(decision);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Lets a test run beside others, but not beside one that depends on timing.
pub async fn beside_others() -> Turn {
    until(|| {
        let is_measuring = (0..MEASURING_MAX).any(|slot| is_held(&format!("measuring-{slot}")));
        (!is_measuring && !is_held("row")).then(|| share("shared"))
    })
    .await
}

/// Lets a test run beside at most one other, because it depends on timing.
pub async fn measuring() -> Turn {
    let since = Instant::now();
    let waiting = take_slot("waiting", ROW - 1);
    let mut row = None;
    until(|| {
        if row.is_none() && (waiting.is_none() || since.elapsed() > ROW_WAIT_MAX || is_held("row"))
        {
            row = Some(share("row"));
        }
        if is_held("shared") {
            return None;
        }
        take_slot("measuring", MEASURING_MAX)
    })
    .await
}
