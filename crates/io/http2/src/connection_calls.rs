//! Runs the calls of a server's connection in the task of that connection.
//!
//! With a task for each call, a thread encodes the responses of all its connections before it sends any. The clients wait meanwhile,
//! and then the thread waits for the clients. Here each connection sends its responses before the next one has its turn, so that
//! server and clients work at the same time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::stream::{FuturesUnordered, StreamExt};
use futures_util::task::AtomicWaker;
use hyper::rt::Executor;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;

use crate::wake_flag::WakeFlag;

/// How often a connection is polled before other tasks run: once to read requests, and once to send the responses that are ready
/// at once.
const POLLS_PER_TURN: usize = 2;

/// How often the woken calls are polled before the connection sends their responses. A stream wakes itself when it sends a message, and
/// `FuturesUnordered` stops after two such calls. Without more rounds, a system call would send only two messages.
const CALL_ROUNDS_MAX: usize = 32;

type BoxedFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Passes the new calls of one connection to its [`ConnectionCalls`]. The HTTP/2 library starts calls only while the connection is
/// polled, so this wakes no task.
#[derive(Clone)]
pub struct CallExecutor(Arc<Mutex<Vec<BoxedFuture>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        self.0.lock().push(Box::pin(call));
    }
}

/// The open calls of one connection. Dropping this cancels them.
pub struct ConnectionCalls {
    executor: CallExecutor,
    open: FuturesUnordered<BoxedFuture>,
    /// Empty while the task runs, so that the connection and its calls can wake each other without scheduling the task again.
    task: Arc<AtomicWaker>,
    connection_woken: Arc<WakeFlag>,
    calls_woken: Arc<WakeFlag>,
    /// Wakes the task for its next turn if the last one left work.
    yielding: Option<BoxedFuture>,
}

impl Default for ConnectionCalls {
    fn default() -> Self {
        let task = Arc::default();
        ConnectionCalls {
            executor: CallExecutor(Arc::default()),
            open: FuturesUnordered::new(),
            connection_woken: WakeFlag::new(&task),
            calls_woken: WakeFlag::new(&task),
            task,
            yielding: None,
        }
    }
}

impl ConnectionCalls {
    /// The executor to build the connection with.
    pub fn executor(&self) -> CallExecutor {
        self.executor.clone()
    }

    /// Polls the calls and the connection in turn. Ready when the connection has ended.
    pub fn poll_with<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut poll_connection: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.task.take();
        self.poll_calls();
        for _ in 0..POLLS_PER_TURN {
            let waker = self.connection_woken.reset();
            let connection = poll_connection(&mut Context::from_waker(&waker));
            let calls_ran = self.poll_calls();
            if connection.is_ready() {
                return connection;
            }
            if !calls_ran || !self.connection_woken.is_set() {
                break;
            }
        }
        self.task.register(cx.waker());
        if self.connection_woken.is_set() || self.calls_woken.is_set() {
            self.yield_turn(cx);
        }
        Poll::Pending
    }

    /// Asks for another turn after the runtime has looked at the sockets of other connections. A task that wakes itself would run
    /// before that, so that a large response would delay small requests.
    fn yield_turn(&mut self, cx: &mut Context<'_>) {
        let yielding = self.yielding.insert(Box::pin(yield_now()));
        if yielding.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }

    /// Polls the calls that are new or were woken. Returns whether there were any.
    fn poll_calls(&mut self) -> bool {
        let before = self.open.len();
        self.open.extend(self.executor.0.lock().drain(..));
        let has_new_calls = self.open.len() > before;
        if !has_new_calls && !self.calls_woken.is_set() {
            return false;
        }
        for _ in 0..CALL_ROUNDS_MAX {
            self.poll_round();
            if !self.calls_woken.is_set() {
                break;
            }
        }
        true
    }

    fn poll_round(&mut self) {
        let calls = poll_fn(|cx| {
            while ready!(self.open.poll_next_unpin(cx)).is_some() {}
            Poll::Ready(())
        });
        // Tokio limits the operations of a task in one turn. Past that limit every further call would be polled in vain, and the
        // connection could not write. A call that computes for long must yield by itself.
        let waker = self.calls_woken.reset();
        let _all_ended = pin!(unconstrained(calls)).poll(&mut Context::from_waker(&waker));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    /// Runs a future in the place of the connection. It has its own task, so that the timeout cannot hide a lost wake-up.
    async fn serve(
        mut calls: ConnectionCalls,
        connection: impl Future<Output = ()> + Send + 'static,
    ) {
        let mut connection = Box::pin(connection);
        let task = poll_fn(move |cx| calls.poll_with(cx, |cx| connection.as_mut().poll(cx)));
        let ended = tokio::time::timeout(Duration::from_secs(60), tokio::spawn(task)).await;
        ended.expect("the connection ends").expect("no panic");
    }

    #[tokio::test]
    async fn a_connection_sends_its_response_before_the_next_connection_runs_a_call() {
        let events = Arc::new(Mutex::new(Vec::new()));
        let connection = || {
            let calls = ConnectionCalls::default();
            let (executor, events) = (calls.executor(), Arc::clone(&events));
            serve(calls, async move {
                let (respond, response) = oneshot::channel();
                executor.execute(async move {
                    events.lock().push("call");
                    respond.send(events).expect("the connection waits");
                });
                response.await.expect("a response").lock().push("send");
            })
        };
        tokio::join!(connection(), connection());
        assert_eq!(*events.lock(), ["call", "send", "call", "send"]);
    }

    #[tokio::test]
    async fn streams_that_wake_themselves_all_run_before_the_connection_sends() {
        const STREAMS: usize = 16;
        static MESSAGES: AtomicUsize = AtomicUsize::new(0);
        let calls = ConnectionCalls::default();
        for _ in 0..STREAMS {
            let mut has_message = true;
            calls.executor().execute(poll_fn(move |cx| {
                if std::mem::take(&mut has_message) {
                    MESSAGES.fetch_add(1, Ordering::Relaxed);
                    cx.waker().wake_by_ref();
                }
                Poll::Pending
            }));
        }
        let connection = async { assert_eq!(MESSAGES.load(Ordering::Relaxed), STREAMS) };
        serve(calls, connection).await;
    }

    #[tokio::test]
    async fn no_wake_up_from_another_thread_is_lost() {
        let calls = ConnectionCalls::default();
        let executor = calls.executor();
        serve(calls, async move {
            for _ in 0..2_000 {
                let (respond, response) = oneshot::channel();
                executor.execute(async move {
                    tokio::task::spawn_blocking(|| ()).await.expect("no panic");
                    respond.send(()).expect("the connection waits");
                });
                response.await.expect("a response");
            }
        })
        .await;
    }

    #[tokio::test]
    async fn each_of_many_ready_calls_is_polled_once() {
        const CALLS: usize = 5_000;
        static POLLS: AtomicUsize = AtomicUsize::new(0);
        let calls = ConnectionCalls::default();
        let (open, mut all_ended) = tokio::sync::mpsc::channel::<()>(1);
        for open in vec![open; CALLS] {
            let mut call = Box::pin(async move {
                tokio::task::coop::consume_budget().await;
                drop(open);
            });
            calls.executor().execute(poll_fn(move |cx| {
                POLLS.fetch_add(1, Ordering::Relaxed);
                call.as_mut().poll(cx)
            }));
        }
        serve(
            calls,
            async move { assert_eq!(all_ended.recv().await, None) },
        )
        .await;
        assert_eq!(POLLS.load(Ordering::Relaxed), CALLS);
    }

    #[tokio::test]
    async fn a_busy_call_lets_other_tasks_run_and_ends_with_its_connection() {
        let calls = ConnectionCalls::default();
        let (open, cancelled) = oneshot::channel::<()>();
        calls.executor().execute(async move {
            for _ in 0..1_000 {
                yield_now().await;
            }
            open.send(()).expect("the test waits");
        });
        serve(calls, async {
            tokio::spawn(yield_now()).await.expect("no panic")
        })
        .await;
        assert!(cancelled.await.is_err());
    }
}
