//! Computes the hashes of a member for all comparisons, one at a time, and answers the other members.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_lifecycle::comparison::{Answer, Span};
use ferrite_lifecycle::history::History;
use ferrite_membership::ClusterId;
use ferrite_mvcc::{SpanHash, Store};
use ferrite_node::Node;
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};

use crate::Supervisor;

/// A member takes a [`Question`] at this path, and responds with an [`Answer`].
pub const COMPARISON_PATH: &str = "/ferrite/hash";

/// The request for a hash.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Question {
    pub(super) cluster_id: ClusterId,
    /// The member that is asked.
    pub(super) member_id: MemberId,
    pub(super) history: History,
    pub(super) span: Span,
    /// Whether the clients of the asking member wait for the answer. The hash is then not paced.
    pub(super) is_urgent: bool,
}

/// Why a member gives no answer.
#[derive(Debug, thiserror::Error)]
pub enum NoHash {
    /// The hashes would not belong to the same log.
    #[error("the request is for another member, cluster or origin")]
    Misdirected,
    /// The member cannot catch up with a leader.
    #[error(transparent)]
    Read(#[from] ferrite_node::Error),
    /// A compaction or another database has overtaken the hash.
    #[error(transparent)]
    Store(#[from] ferrite_mvcc::Error),
    /// The system has no thread for it.
    #[error("the hash was not computed")]
    NoThread,
}

/// A hash, with what it was computed from.
#[derive(Clone, Copy)]
pub(super) struct Hashed {
    epoch: u64,
    span: Span,
    pub(super) hash: u64,
    /// The time of the computation, without its pauses.
    pub(super) work: Duration,
}

/// The state that all hashes of a process share.
#[derive(Default)]
pub(crate) struct Hasher {
    /// The last hash. In an idle cluster, it answers every request.
    last: Mutex<Option<Hashed>>,
    /// The last [`Store::epoch`] that is not [a copy](Answer::Hashed). The database of the start has 0.
    pub(super) confirmed_epoch: AtomicU64,
}

/// All revisions that a store can hash.
pub(super) fn span_of(store: &Store) -> Span {
    Span {
        from: store.compact_revision(),
        to: store.current_revision(),
    }
}

impl Hasher {
    pub(super) async fn hash(
        &self,
        node: &Node,
        epoch: u64,
        span: Span,
        is_urgent: bool,
    ) -> Result<Hashed, NoHash> {
        let mut last = self.last.lock().await;
        if let Some(hashed) = last.filter(|it| (it.epoch, it.span) == (epoch, span)) {
            return Ok(hashed);
        }
        let (node, (sender, result)) = (node.clone(), oneshot::channel());
        let compute = move || {
            let (mut scan, mut work) = (SpanHash::new(epoch, span.from, span.to), Duration::ZERO);
            while !sender.is_closed() {
                let started = Instant::now();
                let stepped = scan.step(node.store()).transpose();
                work += started.elapsed();
                if let Some(hash) = stepped {
                    let _unwanted = sender.send(hash.map(|hash| Hashed {
                        epoch,
                        span,
                        hash,
                        work,
                    }));
                    return;
                }
                if !is_urgent {
                    std::thread::sleep(node.hash_pause(started));
                }
            }
        };
        // A blocking task of the runtime would delay the end of the process.
        let thread = std::thread::Builder::new().name("hash".into());
        thread.spawn(compute).map_err(|_| NoHash::NoThread)?;
        Ok(*last.insert(result.await.map_err(|_| NoHash::NoThread)??))
    }
}

/// Answers another member, also if this one does not compare its own data.
///
/// # Errors
/// [`NoHash`].
pub async fn answer(
    supervisor: &Supervisor,
    node: &Node,
    question: Question,
) -> Result<Answer, NoHash> {
    let history = node.history().own().identity().history;
    if (question.cluster_id, question.member_id) != (node.cluster_id(), node.member_id())
        || question.history.contradicts(history)
    {
        return Err(NoHash::Misdirected);
    }
    // The other member has applied only committed entries. After this read, this member has applied them too.
    node.linearizable().await?;
    let (epoch, has, span) = (node.store().epoch(), span_of(node.store()), question.span);
    if span.from < has.from || span.to > has.to {
        return Ok(Answer::Has(has));
    }
    let hasher = &supervisor.signals().hasher;
    Ok(Answer::Hashed {
        hash: hasher
            .hash(node, epoch, span, question.is_urgent)
            .await?
            .hash,
        is_copy: hasher.confirmed_epoch.load(Ordering::Relaxed) != epoch,
    })
}
