//! Hands the reads of a serving thread that need the device to other threads, so that its other calls do not wait behind them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use ferrite_os::reads::from_cache;
use tokio::sync::{Semaphore, oneshot};

/// Limits the threads, which a hanging device keeps after their calls have ended.
static THREADS: Semaphore = Semaphore::const_new(16);
/// Counts the reads that have got a thread. It grows while the queue for the threads moves.
static STARTED_READS: AtomicU64 = AtomicU64::new(0);

/// Queues a read for a thread. Returns a channel that closes when the read starts, and the result.
fn enqueue<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> (oneshot::Receiver<()>, impl Future<Output = T>) {
    let (mut sender, result) = oneshot::channel();
    let (queued, start) = oneshot::channel();
    // A task of its own waits for the thread, because a call is not polled while its client does not read.
    tokio::spawn(async move {
        let permit = tokio::select! {
            permit = THREADS.acquire() => permit,
            () = sender.closed() => return,
        };
        STARTED_READS.fetch_add(1, Ordering::Relaxed);
        drop(queued);
        tokio::task::spawn_blocking(move || drop((sender.send(read()), permit)));
    });
    let result = async {
        match result.await {
            Ok(result) => result,
            Err(_stopping) => std::future::pending().await,
        }
    };
    (start, result)
}

/// Runs a read that [`from_cache`] could not serve. If the runtime stops meanwhile, it drops the caller.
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
        let before = STARTED_READS.load(Ordering::Relaxed);
        if tokio::time::timeout(timeout, &mut start).await.is_ok() {
            return tokio::time::timeout(timeout, result).await.ok();
        }
        if STARTED_READS.load(Ordering::Relaxed) == before {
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

    #[tokio::test]
    async fn a_long_queue_is_not_taken_for_a_hanging_device() {
        let (short, long) = (Duration::from_millis(10), Duration::from_secs(3));
        assert_eq!(given_up(16 * 400, short, long).await, 0);
        assert_eq!(given_up(20, long, short).await, 20);
    }
}
