//! Decides which tests of this program run at the same time.
//!
//! A test that measures time runs beside at most one other such test. They wait until some of them can run in a row, because
//! before each row the other tests have to end, and the processors are idle meanwhile.

use std::sync::LazyLock;

use tokio::sync::watch;

/// Number of waiting tests that begin a row.
const ROW: usize = 3;

/// Number of tests that measure time and run at the same time. They mostly wait.
const MEASURING_MAX: usize = 2;

static TURNS: LazyLock<watch::Sender<Turns>> = LazyLock::new(|| watch::Sender::new(Turns::IDLE));

struct Turns {
    /// Number of running tests that share the machine.
    shared: usize,
    /// Number of running tests that measure time.
    measuring: usize,
    /// Number of tests that wait to measure time.
    waiting: usize,
    /// Whether the waiting tests run before any other test.
    row: bool,
}

impl Turns {
    const IDLE: Self = Self {
        shared: 0,
        measuring: 0,
        waiting: 0,
        row: false,
    };

    fn begin_shared(&mut self) -> bool {
        let free = self.measuring == 0 && !self.row;
        self.shared += usize::from(free);
        free
    }

    fn begin_measuring(&mut self) -> bool {
        let free = self.measuring < MEASURING_MAX && self.shared == 0;
        if free {
            self.measuring += 1;
            self.waiting -= 1;
        }
        free
    }

    fn end(&mut self, measures: bool) {
        if measures {
            self.measuring -= 1;
            self.row &= self.waiting > 0;
        } else {
            self.shared -= 1;
        }
    }
}

/// The turn of a running test. It ends when this is dropped.
pub struct Turn {
    measures: bool,
}

impl Drop for Turn {
    fn drop(&mut self) {
        TURNS.send_modify(|turns| turns.end(self.measures));
    }
}

async fn until(begin: fn(&mut Turns) -> bool) {
    let mut changes = TURNS.subscribe();
    while !TURNS.send_if_modified(begin) {
        let _ = changes.changed().await;
    }
}

/// Lets a test run next to others, but not next to one that measures time.
pub async fn beside_others() -> Turn {
    until(Turns::begin_shared).await;
    Turn { measures: false }
}

/// Lets a test run beside at most one other, because it measures time.
pub async fn measuring() -> Turn {
    TURNS.send_modify(|turns| {
        turns.waiting += 1;
        turns.row |= turns.waiting >= ROW;
    });
    until(Turns::begin_measuring).await;
    Turn { measures: true }
}
