//! Receives every change of the cluster, in order and without a gap.
//!
//! Each new stream begins with the last revision that was received. Its changes must be the same as before: after a
//! restore, a cluster can have the same ID and other changes at the same revisions. A proxy opens a new stream without telling its client, so
//! behind a proxy that comparison precedes each delivery.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use ferrite_client::{Client, Status, describe, pb};
use ferrite_proto::mvccpb::Event;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Context;
use super::leases::{self, Leases};
use super::origin::Position;
use super::query::{SILENCE_MAX, are_same, current, delivers_again, sums_of, watch_from};
use crate::error::Error;
use crate::history::revision;
use crate::state::Sums;

/// First delay before a new stream is opened. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of batches that wait for the recorder. A batch is about as large as the largest request of the
/// cluster.
const BATCHES_MAX: usize = 8;

/// Delay before the next read of the stream, so that the process does not wake up for each change.
const GATHER: Duration = Duration::from_millis(10);

/// Size of the changes after which their leases are read, even if more changes wait. It is above the window of a stream,
/// so that a cluster which has just died is asked at most twice.
const HELD_BYTES_MAX: usize = 4 << 20;
/// The size and the age at which changes from a proxy are compared. The watch for that also makes the proxy read megabytes of
/// later changes, so a run that compared each response would fall behind.
const PROXY_BATCH_BYTES: usize = 16 << 20;
const PROXY_BATCH_TIME: Duration = Duration::from_millis(200);
/// Limits of the time for which changes wait for an answer about their leases: a third of `--every`, and long enough
/// for an election.
const PATIENCE_MIN: Duration = Duration::from_secs(2);
const PATIENCE_MAX: Duration = Duration::from_secs(10);

/// Complete revisions.
#[derive(Debug)]
pub struct Batch {
    /// Their changes.
    pub events: Vec<Event>,
    /// The leases that had to be read, in the order of the changes.
    pub leases: Vec<UsedLease>,
    /// The position after the changes.
    pub last: Position,
    /// When they arrived.
    pub arrived: Instant,
}

/// A lease that a change refers to.
#[derive(Clone, Copy, Debug)]
pub struct UsedLease {
    /// Index of the change in its batch.
    pub index: usize,
    /// ID of the lease.
    pub id: i64,
    /// Its granted time to live: 0 if it has ended, and `None` if the cluster has not answered.
    pub ttl: Option<i64>,
}

/// What the watch delivers.
#[derive(Debug)]
pub enum Received {
    /// The next changes.
    Changes(Batch),
    /// The cluster cannot deliver the changes after the last received ones. The text is the reason.
    Interrupted(String),
}

/// Checks that the cluster still has the changes of a position.
async fn check_position(client: &Client, at: Position) -> Result<(), Ended> {
    let broken = |status| Ended::Broken(Some(status));
    if let Some(reason) = at.replacement(current(client).await.map_err(broken)?) {
        return Err(Ended::Interrupted(reason));
    }
    let (Some(expected), revision) = (at.sums, at.revision) else {
        return Ok(());
    };
    let found = sums_of(client, revision)
        .await
        .map_err(broken)?
        .ok_or_else(|| {
            Ended::Interrupted(format!(
                "the cluster had compacted revision {revision} before it was compared"
            ))
        })?;
    match are_same(client, revision, found, expected)
        .await
        .map_err(broken)?
    {
        true => Ok(()),
        false => Err(Ended::other_changes(revision)),
    }
}

/// Without the lease, the next stream chooses an endpoint that has it, or ends the series.
async fn find_kept_lease(context: &Context, client: &Client) -> Result<(), Ended> {
    let found = context.source.checks.find_kept_lease(client).await;
    found.map_err(|error| Ended::Broken(Some(Status::unavailable(error.to_string()))))
}

/// Starts to receive the changes after a position. The task ends when the receiver is dropped.
pub fn start(context: &Context, from: Position) -> mpsc::Receiver<Received> {
    let (sender, receiver) = mpsc::channel(BATCHES_MAX);
    let context = context.clone();
    tokio::spawn(async move {
        let mut follower = Follower {
            client: context.source.client().clone(),
            at: from,
            behind_proxy: None,
            pending: Vec::new(),
            repeated: Sums::default(),
            expected: None,
            leases: Leases::default(),
            held: Vec::new(),
            held_bytes: 0,
            sender,
        };
        let mut pause = PAUSE_MIN;
        loop {
            let before = follower.at.revision;
            let ended = follower.stream(&context).await;
            if matches!(ended, Ended::Broken(Some(_))) {
                context.source.note_failure();
            }
            match follower.deliver(&context).await.err().unwrap_or(ended) {
                Ended::Interrupted(reason) => {
                    // Fails only if the session has ended.
                    let _ = follower.sender.send(Received::Interrupted(reason)).await;
                    return;
                }
                Ended::Unused => return,
                Ended::Broken(Some(status)) => context
                    .status
                    .failed(&format!("the watch was interrupted: {}", describe(&status))),
                Ended::Broken(None) => {}
            }
            if follower.at.revision > before {
                pause = PAUSE_MIN;
            }
            tokio::select! {
                () = follower.sender.closed() => return,
                () = tokio::time::sleep(pause) => {}
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    });
    receiver
}

/// Why a stream has ended.
enum Ended {
    /// The changes after the position are compacted, or the cluster was replaced or restored.
    Interrupted(String),
    /// The receiver was dropped.
    Unused,
    /// The stream broke. A new one can continue at the same position.
    Broken(Option<Status>),
}

impl Ended {
    fn other_changes(revision: i64) -> Self {
        Self::Interrupted(format!(
            "the cluster was restored: revision {revision} has other changes than before"
        ))
    }
}

struct Follower {
    /// The endpoint of the stream. The run may have chosen another one since.
    client: Client,
    /// The last complete revision.
    at: Position,
    /// If the stream is from a proxy: the last position that was delivered.
    behind_proxy: Option<Position>,
    /// Changes of a revision that may be incomplete.
    pending: Vec<Event>,
    /// Checksums of the last revision's changes as this stream repeats them.
    repeated: Sums,
    /// What `repeated` must be when it is complete; `None` if it was compared, or if nothing is known.
    expected: Option<Sums>,
    leases: Leases,
    /// Changes that wait for their leases to be read, and their size.
    held: Vec<Batch>,
    held_bytes: usize,
    sender: mpsc::Sender<Received>,
}

impl Follower {
    async fn stream(&mut self, context: &Context) -> Ended {
        self.pending.clear();
        self.repeated = Sums::default();
        self.expected = self.at.sums;
        let (client, now) = match context.source.choose().await {
            Ok(chosen) => chosen,
            Err(Error::ClusterReplaced(reason)) => return Ended::Interrupted(reason),
            Err(error) => {
                context
                    .status
                    .failed(&format!("the watch was interrupted: {error}"));
                return Ended::Broken(None);
            }
        };
        if let Some(reason) = self.at.replacement(now) {
            return Ended::Interrupted(reason);
        }
        (self.client, self.at.raft_term) = (client.clone(), now.raft_term);
        self.behind_proxy = context.source.is_proxy().then_some(self.at);
        // An idle cluster that was restored to this revision delivers nothing to compare.
        if now.revision == self.at.revision
            && self.at.sums.is_some_and(|sums| sums.puts != 0)
            && let Err(ended) = check_position(client, self.at).await
        {
            return ended;
        }
        // If the next revision was compacted, this start is refused. Its deletions may be gone.
        let (_open, mut responses) = match watch_from(client, self.at.revision).await {
            Ok(watch) => watch,
            Err(status) => return Ended::Broken(Some(status)),
        };
        if let Err(ended) = find_kept_lease(context, client).await {
            return ended;
        }
        let mut has_changes = false;
        loop {
            let mut message = pin!(responses.message());
            let polled = match self.behind_proxy.and(self.held.first()) {
                Some(first) => {
                    let next =
                        tokio::time::timeout_at(first.arrived + PROXY_BATCH_TIME, &mut message);
                    next.await.map_or(Poll::Pending, Poll::Ready)
                }
                None => poll_fn(|cx| Poll::Ready(message.as_mut().poll(cx))).await,
            };
            let next = match polled {
                Poll::Ready(response) => Ok(response),
                Poll::Pending => {
                    // More changes may have arrived while leases were read. Their leases must not wait for a pause.
                    let has_leases = self.held.iter().any(|it| !it.leases.is_empty());
                    if let Err(ended) = self.deliver(context).await {
                        return ended;
                    }
                    if has_changes && !has_leases && !context.is_copying.load(Ordering::Relaxed) {
                        // Block the only thread of the runtime: with a timer, the connection would still wake up for
                        // each change. No other task is urgent, and metrics have their own thread.
                        std::thread::sleep(GATHER);
                    }
                    tokio::select! {
                        () = self.sender.closed() => return Ended::Unused,
                        () = context.source.endpoint_moved.notified() => return Ended::Broken(None),
                        next = tokio::time::timeout(SILENCE_MAX, message) => next,
                    }
                }
            };
            has_changes = true;
            let response = match next {
                Err(_) | Ok(Ok(None)) => return Ended::Broken(None),
                Ok(Err(status)) => return Ended::Broken(Some(status)),
                Ok(Ok(Some(response))) => response,
            };
            if response.compact_revision != 0 {
                return Ended::Interrupted(format!(
                    "the cluster had compacted the revisions up to {} before they were saved",
                    response.compact_revision
                ));
            }
            if response.canceled {
                let reason = Status::unavailable(response.cancel_reason);
                return Ended::Broken(Some(reason));
            }
            if let Err(ended) = self.take(context, response).await {
                return ended;
            }
        }
    }

    /// Reads the leases of the held changes, and passes the changes on.
    async fn deliver(&mut self, context: &Context) -> Result<(), Ended> {
        let used = self.held.iter().flat_map(|batch| &batch.leases);
        let ids: BTreeSet<i64> = used.map(|used| used.id).collect();
        let patience = (context.settings.every / 3).clamp(PATIENCE_MIN, PATIENCE_MAX);
        let ttls = leases::read(
            context.source.client(),
            self.at.cluster_id,
            ids.iter().copied(),
            patience,
        )
        .await;
        if ttls.len() < ids.len() {
            self.leases = Leases::default();
        }
        self.held_bytes = 0;
        self.check_proxy(context).await?;
        for mut batch in self.held.drain(..) {
            for used in &mut batch.leases {
                used.ttl = ttls.get(&used.id).copied();
            }
            let sent = self.sender.send(Received::Changes(batch)).await;
            sent.map_err(|_| Ended::Unused)?;
        }
        Ok(())
    }

    /// Drops the held changes of a proxy unless its cluster still has them, the last delivered ones, and the lease of this run.
    async fn check_proxy(&mut self, context: &Context) -> Result<(), Ended> {
        let Some(delivered) = self.behind_proxy.filter(|_| !self.held.is_empty()) else {
            return Ok(());
        };
        let events = Vec::from_iter(self.held.iter().flat_map(|it| &it.events));
        let client = &self.client;
        let checked =
            match delivers_again(client, (delivered.revision, delivered.sums), &events).await {
                Ok(true) => find_kept_lease(context, client).await,
                Ok(false) => find_kept_lease(context, client)
                    .await
                    .and(Err(Ended::Interrupted(format!(
                        "the cluster was restored or compacted after revision {}",
                        delivered.revision
                    )))),
                Err(status) => Err(Ended::Broken(Some(status))),
            };
        if checked.is_err() {
            (self.at, self.held, self.leases) = (delivered, Vec::new(), Leases::default());
        }
        self.behind_proxy = Some(self.at);
        checked
    }

    async fn take(&mut self, context: &Context, response: pb::WatchResponse) -> Result<(), Ended> {
        let cluster_id = response.header.map_or(0, |header| header.cluster_id);
        if ![0, self.at.cluster_id].contains(&cluster_id) {
            let reason = format!("an endpoint belongs to another cluster, {cluster_id:x}");
            return Err(Ended::Interrupted(reason));
        }
        let arrived = Instant::now();
        let has_events = !response.events.is_empty();
        for event in response.events {
            if revision(&event) > self.at.revision {
                self.pending.push(event);
            } else {
                self.repeated.add(&event);
            }
        }
        let last = self.pending.last().map_or(0, revision);
        let is_repeated = last > 0 || (has_events && !response.fragment);
        if is_repeated && let Some(expected) = self.expected.take() {
            self.compare(context.source.client(), expected).await?;
        }
        let complete = match response.fragment {
            // The next response may continue the last revision.
            true => self.pending.partition_point(|event| revision(event) < last),
            false => self.pending.len(),
        };
        if complete == 0 {
            return Ok(());
        }
        let rest = self.pending.split_off(complete);
        let events = std::mem::replace(&mut self.pending, rest);
        self.at.revision = events.last().map_or(0, revision);
        let newest = events
            .iter()
            .skip(events.partition_point(|event| revision(event) < self.at.revision));
        let mut sums = Sums::default();
        newest.for_each(|event| sums.add(event));
        self.at.sums = Some(sums);
        let leases = events.iter().enumerate().filter_map(|(index, event)| {
            let (id, ttl) = (self.leases.unread(event)?, None);
            Some(UsedLease { index, id, ttl })
        });
        let batch = Batch {
            leases: leases.collect(),
            events,
            last: self.at,
            arrived,
        };
        if self.behind_proxy.is_none() && self.held.is_empty() && batch.leases.is_empty() {
            let sent = self.sender.send(Received::Changes(batch)).await;
            return sent.map_err(|_| Ended::Unused);
        }
        self.held_bytes += batch.events.iter().map(Event::encoded_len).sum::<usize>();
        self.held.push(batch);
        match self.held_bytes
            < self
                .behind_proxy
                .map_or(HELD_BYTES_MAX, |_| PROXY_BATCH_BYTES)
        {
            true => Ok(()),
            false => self.deliver(context).await,
        }
    }

    /// Checks that the last revision has the same changes as before. In a restored cluster, they can be others.
    async fn compare(&self, client: &Client, expected: Sums) -> Result<(), Ended> {
        let revision = self.at.revision;
        let is_same = are_same(client, revision, self.repeated, expected).await;
        match is_same.map_err(|status| Ended::Broken(Some(status)))? {
            true => Ok(()),
            false => Err(Ended::other_changes(revision)),
        }
    }
}
