//! The task of a connection, which the sender of a message may run on its own thread.
//!
//! Waking a task on another thread costs both threads a system call, and the message a context switch. That is more than
//! encrypting and writing a small message costs. The socket does not block, so the sender never waits for the network.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::conn::BoxFuture;

/// A future that its task or any other thread can poll.
pub(crate) struct SharedTask {
    /// Empty before the task starts and after the future has ended.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    /// Wakes the task. Other threads poll with it too, so that the task continues what they leave.
    waker: Waker,
    runtime: Handle,
}

/// Drops the future when its task is cancelled. The future itself holds the [`SharedTask`].
struct DropFuture(Arc<SharedTask>);

impl Drop for DropFuture {
    fn drop(&mut self) {
        let future = self.0.future.lock().take();
        drop(future);
    }
}

impl SharedTask {
    /// Runs the future that `start` returns. It must be awaited directly in a spawned task.
    pub(crate) async fn run<F>(start: impl FnOnce(Arc<SharedTask>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = DropFuture(Arc::new(SharedTask {
            future: Mutex::new(None),
            waker: poll_fn(|cx| Poll::Ready(cx.waker().clone())).await,
            runtime: Handle::current(),
        }));
        *task.0.future.lock() = Some(Box::pin(start(Arc::clone(&task.0))));
        poll_fn(|_| task.0.poll(&mut task.0.future.lock())).await;
    }

    /// Schedules the task on its runtime.
    pub(crate) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Polls the future on this thread, or schedules the task if another thread is polling it.
    pub(crate) fn run_here(&self) {
        let _runtime = self.runtime.enter();
        let polled = self
            .future
            .try_lock()
            .map(|mut future| self.poll(&mut future));
        if polled != Some(Poll::Pending) {
            self.wake();
        }
    }

    fn poll(&self, future: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        if let Some(running) = future {
            std::task::ready!(running.as_mut().poll(&mut Context::from_waker(&self.waker)));
        }
        *future = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test]
    async fn another_thread_finishes_the_future_and_the_task_ends() {
        let (started, shared) = tokio::sync::oneshot::channel();
        let (finished, finisher) = std::sync::mpsc::channel();
        let has_message = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_message);
        let task = tokio::spawn(SharedTask::run(|task| async move {
            assert!(started.send(task).is_ok());
            let is_ready = || flag.load(Ordering::Acquire);
            poll_fn(|_| {
                if is_ready() {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            })
            .await;
            finished
                .send(std::thread::current().id())
                .expect("a receiver");
        }));
        let shared = shared.await.expect("the task starts");
        has_message.store(true, Ordering::Release);
        let sender = std::thread::spawn(move || shared.run_here());
        assert_eq!(finisher.recv(), Ok(sender.thread().id()));
        task.await.expect("the task ends");
    }

    #[tokio::test]
    async fn a_cancelled_task_drops_its_future_although_senders_hold_it() {
        let (started, shared) = tokio::sync::oneshot::channel();
        let (held, dropped) = tokio::sync::oneshot::channel::<()>();
        let task = tokio::spawn(SharedTask::run(|task| async move {
            let _held = held;
            assert!(started.send(task).is_ok());
            std::future::pending().await
        }));
        let _shared = shared.await.expect("the task starts");
        task.abort();
        assert!(dropped.await.is_err());
    }
}
