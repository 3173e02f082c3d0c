//! Notices that a snapshot waits for the disk of its sender. Time that it waits for the network or the receiver does not count.

use std::io::{self, Read};
use std::time::Duration;

use tokio::sync::watch;

/// Times the steps of one snapshot that use the disk.
pub(super) struct Watchdog {
    is_using_disk: watch::Sender<bool>,
}

impl Watchdog {
    /// Calls `report` each time that one step has lasted another `limit`. Needs a runtime.
    pub(super) fn start(limit: Duration, report: impl Fn() + Send + 'static) -> Self {
        let (is_using_disk, mut steps) = watch::channel(false);
        tokio::spawn(async move {
            loop {
                match tokio::time::timeout(limit, steps.changed()).await {
                    Ok(Err(_)) => return,
                    Err(_) if *steps.borrow() => report(),
                    _ => {}
                }
            }
        });
        Self { is_using_disk }
    }

    pub(super) fn time<T>(&self, step: impl FnOnce() -> T) -> T {
        self.is_using_disk.send_replace(true);
        let result = step();
        self.is_using_disk.send_replace(false);
        result
    }
}

/// A reader whose calls are steps of a watchdog.
pub(super) struct TimedReader<R>(pub(super) R, pub(super) Watchdog);

impl<R: Read> Read for TimedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.time(|| self.0.read(buffer))
    }
}
