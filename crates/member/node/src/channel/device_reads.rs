//! Hands the reads of a serving thread that need the device to other threads, so that its other calls do not wait behind them.
//!
//! A thread takes the next read from the queue itself. If the serving thread handed the reads out, the queue would move only once in each of its
//! rounds, and the watchers of a busy member would fall behind their writers.

use std::collections::BTreeMap;
use std::time::Duration;

pub use ferrite_os::reads::from_cache;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Limits the threads, which a hanging device keeps after their calls have ended.
const THREADS_MAX: usize = 16;

struct Queue {
    /// By their numbers.
    waiting: BTreeMap<u64, Box<dyn FnOnce() + Send>>,
    queued: u64,
    /// Counts the reads that have got a thread. It grows while the queue moves.
    started: u64,
    threads: usize,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    waiting: BTreeMap::new(),
    queued: 0,
    started: 0,
    threads: 0,
});

/// Removes a read that still waits when its caller leaves.
struct Place(u64);

impl Drop for Place {
    fn drop(&mut self) {
        // The read is dropped without the lock.
        let _cancelled = QUEUE.lock().waiting.remove(&self.0);
    }
}

/// The reads of one thread. It counts among the threads until it finds none, or until a runtime that stops drops it unused.
struct ThreadReads {
    counts: bool,
}

impl Iterator for ThreadReads {
    type Item = Box<dyn FnOnce() + Send>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut queue = QUEUE.lock();
        let read = queue.waiting.pop_first().map(|(_, read)| read);
        match read {
            Some(_) => queue.started += 1,
            None => queue.threads -= usize::from(std::mem::take(&mut self.counts)),
        }
        read
    }
}

impl Drop for ThreadReads {
    fn drop(&mut self) {
        QUEUE.lock().threads -= usize::from(self.counts);
    }
}

/// Queues a read for a thread. Returns a channel that closes when the read starts, and the result.
fn enqueue<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> (oneshot::Receiver<()>, impl Future<Output = T>) {
    let (sender, result) = oneshot::channel();
    let (queued, start) = oneshot::channel();
    let run = move || {
        drop(queued);
        drop(sender.send(read()));
    };
    let mut queue = QUEUE.lock();
    queue.queued += 1;
    let place = Place(queue.queued);
    queue.waiting.insert(place.0, Box::new(run));
    let needs_thread = queue.threads < THREADS_MAX;
    queue.threads += usize::from(needs_thread);
    drop(queue);
    if needs_thread {
        let reads = ThreadReads { counts: true };
        tokio::task::spawn_blocking(|| reads.for_each(|read| read()));
    }
    let result = async {
        let _place = place;
        match result.await {
            Ok(result) => result,
            Err(_has_panicked) => std::future::pending().await,
        }
    };
    (start, result)
}

/// Runs a read that [`from_cache`] could not serve.
pub async fn from_device<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> T {
    enqueue(read).1.await
}

/// Runs a read at once, and again on another thread if it needs the device. `reserve` counts its memory for that time.
pub async fn read<T: Send + 'static, R>(
    read: impl Fn() -> T + Send + 'static,
    reserve: impl FnOnce() -> R,
) -> T {
    if let Some(result) = from_cache(&read) {
        return result;
    }
    let _reservation = reserve();
    from_device(read).await
}

/// Like [`read`], but gives up when the read has run for `timeout`, or when the queue for the threads has not moved for that long.
pub async fn read_within<T: Send + 'static, R>(
    timeout: Duration,
    read: impl Fn() -> T + Send + 'static,
    reserve: impl FnOnce() -> R,
) -> Option<T> {
    if let Some(result) = from_cache(&read) {
        return Some(result);
    }
    let _reservation = reserve();
    let (mut start, result) = enqueue(read);
    loop {
        let before = QUEUE.lock().started;
        if tokio::time::timeout(timeout, &mut start).await.is_ok() {
            return tokio::time::timeout(timeout, result).await.ok();
        }
        if QUEUE.lock().started == before {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts reads of a device that takes `latency` for each. Returns how many were given up.
    async fn given_up(reads: usize, latency: Duration, timeout: Duration) -> usize {
        let read = move || {
            ferrite_os::reads::from_device(|| {
                std::thread::sleep(latency);
                Ok(())
            })
        };
        let reads = (0..reads).map(|_| read_within(timeout, read, || ()));
        let results = futures_util::future::join_all(reads).await;
        results.iter().filter(|it| it.is_none()).count()
    }

    /// The cases share one test, because they share the queue.
    #[tokio::test]
    async fn the_queue_moves_by_itself_and_is_not_taken_for_a_hanging_device() {
        let (sender, ended) = std::sync::mpsc::channel();
        let reads = [(); 100].map(|()| sender.clone());
        let reads = reads.map(|sender| enqueue(move || sender.send(())));
        // This blocks the runtime, as a long round of a serving thread does.
        for _ in &reads {
            ended.recv_timeout(Duration::from_secs(30)).expect("a read");
        }

        let (short, long) = (Duration::from_millis(10), Duration::from_secs(3));
        assert_eq!(given_up(16 * 400, short, long).await, 0);
        assert_eq!(given_up(20, long, short).await, 20);
        assert!(QUEUE.lock().waiting.is_empty());
    }
}
