//! Compares the data of this member with that of the others: gathers the hashes for [`ferrite_lifecycle::comparison`], and publishes
//! its verdict.
//!
//! A member compares before it serves clients, after it has installed a database, and at intervals.

mod hasher;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ferrite_lifecycle::comparison::{Answer, NO_SUCH_DATA, Round, Schedule, Span, Verdict};
use ferrite_lifecycle::history::EMPTY_REVISION;
use ferrite_lifecycle::{Backoff, Topic};
use ferrite_node::{Node, hex};
use ferrite_proto::MemberId;
use http::{Method, StatusCode};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::scrub::set_to_now;
use crate::{Supervisor, questions};
pub(crate) use hasher::Hasher;
pub use hasher::{COMPARISON_PATH, NoHash, Question, answer};

/// Time limit of an answer. A paced hash of a large store takes some seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a member without a majority looks for new connections.
const CONNECTIONS_POLL: Duration = Duration::from_millis(250);

/// Starts the comparisons of a member that has published itself. Returns when the member may serve clients: it cannot be outvoted,
/// or the answers that could do that are late. An outvoted member returns after its repair.
pub async fn start(supervisor: &Supervisor, node: &Node) {
    if !node.config().maintenance.compares_data {
        return;
    }
    let (waiting_start, checked) = oneshot::channel();
    let comparer = Comparer {
        supervisor: supervisor.clone(),
        node: node.clone(),
        epoch: node.store().epoch(),
        verdict: Verdict::Unknown,
        work: Duration::ZERO,
        waiting_start: Some(waiting_start),
    };
    tokio::spawn(comparer.run());
    let _late = tokio::time::timeout(node.config().request_timeout(), checked).await;
    let mut changes = node.status().watch_refusal();
    while node.status().is_outvoted() && changes.changed().await.is_ok() {}
}

struct Comparer {
    supervisor: Supervisor,
    node: Node,
    /// The database that the verdict is about.
    epoch: u64,
    verdict: Verdict,
    /// The time that the last hash has taken.
    work: Duration,
    /// Lets the start go on.
    waiting_start: Option<oneshot::Sender<()>>,
}

impl Comparer {
    /// Ends with the runtime.
    async fn run(mut self) {
        let (node, mut schedule) = (self.node.clone(), Schedule::default());
        loop {
            let (installed, connections) = (node.next_installation(), connections(&node));
            let epoch = node.store().epoch();
            if std::mem::replace(&mut self.epoch, epoch) != epoch {
                self.verdict = Verdict::Unknown;
            }
            let turn = async {
                let round = self.compare().await;
                let pause = tokio::time::sleep(schedule.pause(round.as_ref(), self.work));
                tokio::select! {
                    () = pause => false,
                    () = new_connection(&node, &connections), if self.verdict != Verdict::Agreed => true,
                }
            };
            let has_news = tokio::select! {
                has_news = turn => has_news,
                () = installed => true,
            };
            if has_news {
                schedule = Schedule::default();
            }
        }
    }

    /// Returns `None` if this member could not compute its own hash.
    async fn compare(&mut self) -> Option<Round> {
        let span = hasher::span_of(self.node.store());
        let round = self.compare_span(span, false).await?;
        let Some(next) = round.next_span(span) else {
            return Some(round);
        };
        // The others have applied only committed entries. After this read, this member has applied them too.
        self.node.linearizable().await.ok()?;
        let lacks_span =
            round.is_beyond_others(span) || self.node.store().current_revision() < next.to;
        self.compare_span(next, lacks_span).await
    }

    async fn compare_span(&mut self, span: Span, lacks_span: bool) -> Option<Round> {
        let (supervisor, node) = (self.supervisor.clone(), self.node.clone());
        let (cluster, own_id) = (node.published().cluster(), node.member_id());
        let is_urgent = node.status().is_outvoted()
            || self
                .waiting_start
                .as_ref()
                .is_some_and(|it| !it.is_closed());
        let mut round = Round {
            own: if lacks_span { NO_SUCH_DATA } else { 0 },
            is_voter: cluster.voters().any(|it| it.id == own_id),
            answers: BTreeMap::new(),
        };
        let mut asked = JoinSet::new();
        for member in cluster
            .voters()
            .filter(|it| it.id != own_id && !it.is_witness())
        {
            let (member_id, mut answer) = (member.id, Answer::Silent);
            if span.to <= EMPTY_REVISION && !lacks_span {
                // Before the first write, the hash of every member is that of nothing.
                answer = Answer::Hashed {
                    hash: 0,
                    is_copy: false,
                };
            } else if node.transport().active_since(member_id).is_some() {
                // Only a member that shares this one's log has a connection for raft.
                let question = Question {
                    cluster_id: node.cluster_id(),
                    member_id,
                    history: node.history().own().identity().history,
                    span,
                    is_urgent,
                };
                let (node, urls) = (node.clone(), member.peer_urls.clone());
                asked.spawn(async move { (member_id, ask(&node, &urls, question).await) });
            }
            round.answers.insert(member_id, answer);
        }
        if !round.may_be_outvoted() {
            self.release_start();
        }
        let hasher = &supervisor.signals().hasher;
        if !asked.is_empty() && !lacks_span {
            let own = hasher.hash(&node, self.epoch, span, is_urgent).await.ok()?;
            (round.own, self.work) = (own.hash, own.work);
        }
        // A majority decides at once, also beside a member that hangs. A dispute is published only after the last answer.
        while let Some(answered) = asked.join_next().await {
            round.answers.extend(answered.ok());
            if matches!(round.verdict(), Verdict::Agreed | Verdict::Outvoted(_)) {
                self.publish(&round);
            } else if !round.may_be_outvoted() {
                self.release_start();
            }
        }
        self.publish(&round);
        if round.is_unanimous() {
            hasher.confirmed_epoch.store(self.epoch, Ordering::Relaxed);
        }
        Some(round)
    }

    fn publish(&mut self, round: &Round) {
        let (node, cluster) = (&self.node, self.node.published().cluster());
        self.verdict = self.verdict.clone().updated_by(round);
        let majority = match &self.verdict {
            Verdict::Outvoted(majority) => majority.clone(),
            _ => Vec::new(),
        };
        let is_outvoted = !majority.is_empty();
        // The apply stage clears the status after it has changed the epoch. So no verdict outlasts its database.
        node.repair_status().lock().outvoted_by = majority;
        if node.store().epoch() != self.epoch {
            node.repair_status().lock().outvoted_by.clear();
            return;
        }
        node.status().set_outvoted(is_outvoted);
        let wait = self.verdict.wait(|id| match cluster.member(id) {
            Some(member) if !member.name.is_empty() => member.name.clone(),
            _ => hex(id),
        });
        node.metrics().data_differs.set(wait.is_some().into());
        self.supervisor.set_wait(Topic::Comparison, wait);
        if round.verdict() == Verdict::Agreed {
            set_to_now(&node.metrics().data_agreed_at);
        }
        if is_outvoted || !round.may_be_outvoted() {
            self.release_start();
        }
    }

    fn release_start(&mut self) {
        if let Some(start) = self.waiting_start.take() {
            let _timed_out = start.send(());
        }
    }
}

/// The connected members, each with the beginning of its connection.
fn connections(node: &Node) -> Vec<(MemberId, Instant)> {
    let since = |id| Some((id, node.transport().active_since(id)?));
    node.transport()
        .peer_ids()
        .into_iter()
        .filter_map(since)
        .collect()
}

/// Returns when a member has connected that is not among `known`. It may have started with Ferrite or with other data.
async fn new_connection(node: &Node, known: &[(MemberId, Instant)]) {
    tokio::time::sleep(Backoff::FIRST).await;
    while connections(node).iter().all(|it| known.contains(it)) {
        tokio::time::sleep(CONNECTIONS_POLL).await;
    }
}

async fn ask(node: &Node, urls: &[String], question: Question) -> Answer {
    let client = questions::client(node.config(), ANSWER_TIMEOUT);
    let body = bytes::Bytes::from(serde_json::to_vec(&question).unwrap_or_default());
    for url in urls {
        let request = client.request(url, Method::POST, COMPARISON_PATH, &[], body.clone());
        match request.await {
            Ok(reply) if reply.status == StatusCode::NOT_FOUND => return Answer::OtherProgram,
            Ok(reply) if reply.status == StatusCode::OK => {
                return serde_json::from_slice(&reply.body).unwrap_or(Answer::Silent);
            }
            Ok(_) | Err(_) => {}
        }
    }
    Answer::Silent
}
