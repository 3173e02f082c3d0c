//! Lets a response stream give its thread to other connections.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

use crate::wake_flag::WakeFlag;

/// Waits until the other tasks of the thread have run, however often it is polled before that.
///
/// Tokio's `yield_now` ends at its second poll. That is too early for a response stream: when the stream pauses, the gRPC library
/// passes on the messages that it has, and polls the stream again at once.
pub async fn next_turn() {
    let task = Arc::new(AtomicWaker::new());
    let woken = WakeFlag::new(&task);
    let waker = woken.reset();
    let mut yielding = pin!(tokio::task::yield_now());
    if yielding
        .as_mut()
        .poll(&mut Context::from_waker(&waker))
        .is_ready()
    {
        return;
    }
    poll_fn(|cx| {
        task.register(cx.waker());
        match woken.is_set() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn extra_polls_do_not_end_the_wait_for_the_next_turn() {
        let stream = tokio::spawn(async {
            let other = tokio::spawn(async {});
            let mut turn = pin!(next_turn());
            for _ in 0..3 {
                assert_eq!(turn.as_mut().now_or_never(), None);
            }
            turn.await;
            assert!(other.is_finished());
        });
        stream.await.expect("no panic");
    }
}
