//! Hands the reads of a serving thread that need the device to other threads, so that its other calls do not wait behind them.

pub use ferrite_os::reads::from_cache;
use tokio::sync::{Semaphore, oneshot};

/// Limits the threads, which a hanging device keeps after their calls have ended.
static THREADS: Semaphore = Semaphore::const_new(16);

/// Runs a read that [`from_cache`] could not serve. If the runtime stops meanwhile, it drops the caller.
pub async fn from_device<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> T {
    let (mut sender, result) = oneshot::channel();
    // A task of its own waits for the thread, because a call is not polled while its client does not read.
    tokio::spawn(async move {
        let permit = tokio::select! {
            permit = THREADS.acquire() => permit,
            () = sender.closed() => return,
        };
        tokio::task::spawn_blocking(move || drop((sender.send(read()), permit)));
    });
    match result.await {
        Ok(result) => result,
        Err(_stopping) => std::future::pending().await,
    }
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

/// Like [`read`], but gives up when the device has taken `timeout`.
pub async fn read_within<T: Send + 'static, R>(
    timeout: std::time::Duration,
    read: impl Fn() -> T + Send + 'static,
    reserve: impl FnOnce() -> R,
) -> Option<T> {
    if let Some(result) = from_cache(&read) {
        return Some(result);
    }
    let _reservation = reserve();
    tokio::time::timeout(timeout, from_device(read)).await.ok()
}
