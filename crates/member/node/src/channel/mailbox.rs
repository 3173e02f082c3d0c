//! A thread's mailbox: inputs that its calls submit leave as one batch, and replies from other threads arrive as one
//! batch. A thread without a mailbox passes them one by one, with the same results and more wake-ups.
//!
//! Waking a task on another thread's runtime costs a system call and, on a busy machine, a context switch. Waking the
//! raft thread costs the same. A thread that runs [`serve`] pays for one wake-up in each direction, however many
//! calls are ready. Calls on other threads, or outside a runtime, are submitted and answered one by one.

use std::cell::RefCell;

use tokio::sync::{Notify, oneshot};

use crate::channel::queue::Queue;
use crate::channel::sync::{Arc, Mutex, thread_local};

type Completion = Box<dyn FnOnce() + Send>;

thread_local! {
    static THREAD_MAILBOX: RefCell<Option<ThreadMailbox>> = const { RefCell::new(None) };
}

/// The current thread's mailbox, and the inputs that wait to be submitted.
struct ThreadMailbox {
    mailbox: Arc<Mailbox>,
    outbox: Box<dyn std::any::Any>,
}

#[derive(Default)]
struct Mailbox {
    inbox: Mutex<Vec<Completion>>,
    /// Signalled when the inbox or the outbox is no longer empty.
    ready: Notify,
}

/// Inputs that a thread has collected for one queue.
struct Outbox<T> {
    queue: Queue<T>,
    items: Vec<T>,
}

/// Submits an item: in this thread's next batch if it has a mailbox, otherwise at once.
///
/// # Errors
/// Returns the item if the queue is full or closed. An item that was batched goes to the callback of [`serve`]
/// in any case.
pub fn submit<T: 'static>(queue: &Queue<T>, item: T) -> Result<(), T> {
    THREAD_MAILBOX.with(|thread_mailbox| {
        let mut thread_mailbox = thread_mailbox.borrow_mut();
        let Some(thread_mailbox) = thread_mailbox.as_mut() else {
            return push_now(queue, item);
        };
        match thread_mailbox.outbox.downcast_mut::<Outbox<T>>() {
            Some(outbox) if outbox.queue.same_queue(queue) => {
                outbox.items.push(item);
                if outbox.items.len() == 1 {
                    thread_mailbox.mailbox.ready.notify_one();
                }
                Ok(())
            }
            // The mailbox belongs to another node, as in a test with several nodes.
            _ => push_now(queue, item),
        }
    })
}

fn push_now<T>(queue: &Queue<T>, item: T) -> Result<(), T> {
    queue.try_push_all([item]).pop().map_or(Ok(()), Err)
}

/// Serves the current thread's mailbox for one queue, until dropped. Spawn it once on the thread's own current-thread
/// runtime. `hand_over` gets each batch of the items that were submitted for the queue.
pub async fn serve<T: 'static>(queue: Queue<T>, mut hand_over: impl FnMut(Vec<T>)) {
    let mailbox = Arc::new(Mailbox::default());
    let thread_mailbox = ThreadMailbox {
        mailbox: Arc::clone(&mailbox),
        outbox: Box::new(Outbox {
            queue,
            items: Vec::new(),
        }),
    };
    THREAD_MAILBOX.with(|slot| slot.replace(Some(thread_mailbox)));
    let _closed = MailboxGuard;
    loop {
        mailbox.ready.notified().await;
        let items = THREAD_MAILBOX.with(|thread_mailbox| {
            let mut thread_mailbox = thread_mailbox.borrow_mut();
            let outbox = thread_mailbox
                .as_mut()?
                .outbox
                .downcast_mut::<Outbox<T>>()?;
            // The outbox keeps its capacity for the next batch.
            Some(outbox.items.split_off(0))
        });
        let items = items.unwrap_or_default();
        if !items.is_empty() {
            hand_over(items);
        }
        let completions = std::mem::take(&mut *mailbox.inbox.lock());
        for complete in completions {
            complete();
        }
    }
}

/// Removes the thread's mailbox when the task that serves it ends.
struct MailboxGuard;

impl Drop for MailboxGuard {
    fn drop(&mut self) {
        // While the thread exits, its thread-locals may be destroyed already, and the mailbox with them.
        let _gone = THREAD_MAILBOX.try_with(|thread_mailbox| thread_mailbox.take());
    }
}

fn current() -> Option<Arc<Mailbox>> {
    THREAD_MAILBOX.with(|slot| (slot.borrow().as_ref()).map(|own| Arc::clone(&own.mailbox)))
}

/// Wakes a stream, again and again, on the thread that created the signal.
pub struct Signal {
    notify: Notify,
    mailbox: Option<Arc<Mailbox>>,
}

impl Signal {
    /// Creates a signal for a stream on the current thread.
    pub fn new() -> Arc<Self> {
        Arc::new(Signal {
            notify: Notify::new(),
            mailbox: current(),
        })
    }

    /// Waits for the next wake-up, or returns at once if one came since the last call.
    pub async fn wait(&self) {
        self.notify.notified().await;
    }

    /// Wakes the stream at once.
    pub fn wake(&self) {
        self.notify.notify_one();
    }

    /// Wakes the stream together with the replies of a batch.
    pub fn wake_in(self: Arc<Self>, batch: &mut ReplyBatch) {
        match self.mailbox.clone() {
            Some(mailbox) => batch.add(mailbox, Box::new(move || self.wake())),
            None => self.wake(),
        }
    }
}

/// Sends the reply to a waiting call on any thread.
pub struct Reply<T> {
    sender: oneshot::Sender<T>,
    mailbox: Option<Arc<Mailbox>>,
}

impl<T: Send + 'static> Reply<T> {
    /// Creates a reply channel for a call on the current thread.
    pub fn channel() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        let mailbox = current();
        (Reply { sender, mailbox }, receiver)
    }

    /// Whether the call has ended without its reply.
    pub fn is_abandoned(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends the reply at once.
    pub fn send(self, answer: T) {
        // The caller may be gone; then the reply is not needed.
        let _gone = self.sender.send(answer);
    }

    /// Adds the reply to a batch.
    pub fn send_in(self, batch: &mut ReplyBatch, answer: T) {
        match self.mailbox {
            None => {
                let _gone = self.sender.send(answer);
            }
            Some(mailbox) => {
                let sender = self.sender;
                batch.add(
                    mailbox,
                    Box::new(move || {
                        let _gone = sender.send(answer);
                    }),
                );
            }
        }
    }
}

impl<T> std::fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Reply")
    }
}

/// Replies grouped by the receiving thread. They are delivered when the batch is dropped.
#[derive(Default)]
pub struct ReplyBatch(Vec<(Arc<Mailbox>, Vec<Completion>)>);

impl ReplyBatch {
    fn add(&mut self, mailbox: Arc<Mailbox>, complete: Completion) {
        // A linear search is enough: there are only a few serving threads.
        match self
            .0
            .iter_mut()
            .find(|(known, _)| Arc::ptr_eq(known, &mailbox))
        {
            Some((_, completions)) => completions.push(complete),
            None => self.0.push((mailbox, vec![complete])),
        }
    }
}

impl Drop for ReplyBatch {
    fn drop(&mut self) {
        for (mailbox, mut completions) in self.0.drain(..) {
            mailbox.inbox.lock().append(&mut completions);
            mailbox.ready.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::queue::QueueState;
    use std::collections::VecDeque;
    use std::time::{Duration, Instant};

    fn served(test: impl AsyncFnOnce(&Queue<u32>, Arc<Mutex<Vec<u32>>>)) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let queue = Queue::new(2);
        let refused = Arc::new(Mutex::new(Vec::new()));
        let local = tokio::task::LocalSet::new();
        let noting = Arc::clone(&refused);
        local.block_on(&runtime, async {
            let receiver = queue.clone();
            let hand_over = move |items| noting.lock().extend(receiver.try_push_all(items));
            let serving = serve(queue.clone(), hand_over);
            let task = tokio::task::spawn_local(serving);
            tokio::task::yield_now().await;
            let all = tokio::time::timeout(Duration::from_secs(20), test(&queue, refused));
            all.await.expect("the test ends");
            task.abort();
        });
    }

    #[test]
    fn submissions_are_batched_and_overflow_is_refused() {
        served(async |queue, refused| {
            for item in [1, 2, 3] {
                assert_eq!(submit(queue, item), Ok(()));
            }
            assert!(
                queue.is_empty(),
                "not before the calls that are ready have run"
            );
            while refused.lock().is_empty() {
                tokio::task::yield_now().await;
            }
            let mut out = VecDeque::new();
            assert_eq!(
                queue.recv_batch(&mut out, Some(Instant::now())),
                QueueState::Open
            );
            assert_eq!((out, &*refused.lock()), (VecDeque::from([1, 2]), &vec![3]));
        });
    }

    #[test]
    fn replies_from_another_thread_reach_their_calls() {
        served(async |_, _| {
            let (replies, calls): (Vec<_>, Vec<_>) = (0..10).map(|_| Reply::channel()).unzip();
            let thread = std::thread::spawn(move || {
                let mut batch = ReplyBatch::default();
                for (number, reply) in replies.into_iter().enumerate() {
                    reply.send_in(&mut batch, number);
                }
            });
            for (number, call) in calls.into_iter().enumerate() {
                assert_eq!(call.await, Ok(number));
            }
            thread.join().expect("the answering thread ends");
        });
    }

    #[test]
    fn without_a_mailbox_submissions_and_replies_are_immediate() {
        let queue = Queue::new(1);
        assert_eq!(submit(&queue, 1), Ok(()));
        assert_eq!(submit(&queue, 2), Err(2));
        let (reply, mut call) = Reply::channel();
        let mut batch = ReplyBatch::default();
        reply.send_in(&mut batch, 7);
        assert_eq!(call.try_recv(), Ok(7));
    }
}
