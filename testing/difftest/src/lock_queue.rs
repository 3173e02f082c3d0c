//! Locks and campaigns, which may have to wait for other clients.
//!
//! A call that has to wait stays in progress on both servers while the sequence continues. After each step, the
//! calls that were granted are collected and compared. Each server's keys show which calls have to wait. Every
//! client has its own lease, because the ID of a lease that the server chooses would be part of the key and make
//! the stores differ.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_client::pb;
use ferrite_client::pb::range_request::{SortOrder, SortTarget};
use ferrite_fixtures as fixtures;
use ferrite_proto::mvccpb::KeyValue;
use tokio::task::JoinHandle;

use crate::answer::Answer;
use crate::call::to_answer;
use crate::pair::{Pair, Waiter};
use crate::server::{CALL, Server};
use crate::step::{Call, ROOT, Step};

/// Interval between two checks of a server's state.
const LOOK: Duration = Duration::from_millis(2);

/// The name, lease and value of a waiting client.
struct QueueEntry {
    prefix: Bytes,
    lease: i64,
    /// The value of its key while it waits, if known.
    value: Option<Bytes>,
}

impl QueueEntry {
    fn of(call: &Call) -> Option<Self> {
        let (name, lease, value) = match call {
            Call::Lock(request) => (&request.name, request.lease, None),
            Call::Campaign(request) => (&request.name, request.lease, Some(request.value.clone())),
            _ => return None,
        };
        Some(Self {
            prefix: prefix(name),
            lease,
            value,
        })
    }

    fn key(&self) -> Bytes {
        let sign = if self.lease < 0 { "-" } else { "" };
        let lease = format!("{sign}{:x}", self.lease.unsigned_abs());
        [&self.prefix, lease.as_bytes()].concat().into()
    }
}

fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns a request for all keys of a name, oldest first.
fn queue_request(prefix: &Bytes) -> pb::RangeRequest {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    pb::RangeRequest {
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..fixtures::range(prefix.clone(), end)
    }
}

impl Server {
    /// Sends a lock or a campaign without waiting for the result.
    fn begin(&self, client: usize, call: Call) -> JoinHandle<Answer> {
        let client = self.clients[client].clone();
        tokio::spawn(async move {
            match call {
                Call::Lock(request) => {
                    let mut request = tonic::Request::new(request);
                    request.set_timeout(CALL);
                    to_answer(client.lock().lock(request), Answer::Locked).await
                }
                Call::Campaign(request) => {
                    let mut request = tonic::Request::new(request);
                    request.set_timeout(CALL);
                    to_answer(client.election().campaign(request), Answer::Elected).await
                }
                _ => Answer::Nothing,
            }
        })
    }

    /// Returns the keys of a name on this server, oldest first.
    async fn queue(&self, prefix: &Bytes) -> Vec<KeyValue> {
        let request = queue_request(prefix);
        self.clients[ROOT]
            .kv()
            .range(request)
            .await
            .map(|response| response.into_inner().kvs)
            .unwrap_or_default()
    }

    /// Returns the revision since which the client has been waiting; `None` if its key does not exist or is the
    /// oldest.
    async fn waits(&self, bid: &QueueEntry, key: &Bytes) -> Option<i64> {
        let kvs = self.queue(&bid.prefix).await;
        let at = kvs.iter().position(|kv| kv.key == *key)?;
        let own = &kvs[at];
        let entered = bid.value.as_ref().is_none_or(|value| own.value == *value);
        (at > 0 && entered).then_some(own.create_revision)
    }
}

impl Pair {
    /// Sends a lock or a campaign.
    pub(crate) async fn contend(&mut self, step: &Step) -> (Answer, Answer) {
        let Some(bid) = QueueEntry::of(&step.call) else {
            return (Answer::Nothing, Answer::Nothing);
        };
        let key = bid.key();
        // Another call already waits with the same key. It would not be determined which of them is granted when.
        if self.waiters.iter().any(|waiter| waiter.key == key) {
            return (Answer::Nothing, Answer::Nothing);
        }
        self.asked += 1;
        let mut ferrite = self.ferrite.begin(step.client, step.call.clone());
        let mut etcd = self.etcd.begin(step.client, step.call.clone());
        let since = Instant::now();
        loop {
            tokio::time::sleep(LOOK).await;
            if ferrite.is_finished() && etcd.is_finished() {
                let (ferrite, etcd) = tokio::join!(answer(&mut ferrite), answer(&mut etcd));
                return self.decided(step.client, ferrite, etcd);
            }
            let (ferrite_response, etcd_response) =
                tokio::join!(self.ferrite.waits(&bid, &key), self.etcd.waits(&bid, &key));
            if let (Some(ferrite_response), Some(etcd_response)) = (ferrite_response, etcd_response)
                && !ferrite.is_finished()
                && !etcd.is_finished()
            {
                self.waiters.push(Waiter {
                    client: step.client,
                    key,
                    prefix: bid.prefix.clone(),
                    since: etcd_response,
                    ferrite,
                    etcd,
                });
                if ferrite_response != etcd_response {
                    let waits = |at: i64| Answer::Heard(vec![format!("waits since {at}")]);
                    return (waits(ferrite_response), waits(etcd_response));
                }
                return self.ask_line(&bid.prefix).await;
            }
            if since.elapsed() > self.timeout {
                return tokio::join!(so_far(&mut ferrite), so_far(&mut etcd));
            }
        }
    }

    /// Normalizes the results and stores the leader keys.
    fn decided(&mut self, client: usize, ferrite: Answer, etcd: Answer) -> (Answer, Answer) {
        for (side, answer) in [(&mut self.ferrite, &ferrite), (&mut self.etcd, &etcd)] {
            if let Answer::Elected(response) = answer {
                side.leader_keys[client].clone_from(&response.leader);
            }
        }
        let (mut ferrite, mut etcd) = (ferrite.normalize(), etcd.normalize());
        self.settle(&Call::GiveUp, &mut ferrite, &mut etcd);
        (ferrite, etcd)
    }

    /// Collects every call that was granted. Returns the first results that differ.
    pub(crate) async fn collect_granted(&mut self) -> Option<(Answer, Answer)> {
        let mut at = 0;
        while at < self.waiters.len() {
            let (prefix, since) = (self.waiters[at].prefix.clone(), self.waiters[at].since);
            let ahead = self.ask_line(&prefix).await;
            if ahead.0 != ahead.1 {
                return Some(ahead);
            }
            let blocked = match &ahead.1 {
                Answer::Range(range) => range.kvs.iter().any(|kv| kv.create_revision < since),
                _ => true,
            };
            if blocked {
                at += 1;
                continue;
            }
            let has_key = matches!(&ahead.1, Answer::Range(range) if range.kvs.iter().any(|kv| kv.create_revision == since));
            let mut waiter = self.waiters.remove(at);
            let began = Instant::now();
            while !(waiter.ferrite.is_finished() && waiter.etcd.is_finished())
                && began.elapsed() < self.timeout
            {
                tokio::time::sleep(LOOK).await;
            }
            let (ferrite, etcd) =
                tokio::join!(so_far(&mut waiter.ferrite), so_far(&mut waiter.etcd));
            let etcd = if has_key { etcd } else { without_key(etcd) };
            let answers = self.decided(waiter.client, ferrite, etcd);
            if answers.0 != answers.1 {
                return Some(answers);
            }
            // Its result may allow another call to be granted.
            at = 0;
        }
        None
    }

    /// Aborts the call that has waited longest. The servers then delete its key.
    pub(crate) async fn give_up(&mut self) -> (Answer, Answer) {
        let Some(first) = self.waiters.first() else {
            return (Answer::Nothing, Answer::Nothing);
        };
        let (key, prefix, since) = (first.key.clone(), first.prefix.clone(), first.since);
        let own = |kvs: &[KeyValue]| {
            kvs.iter()
                .any(|kv| kv.key == key && kv.create_revision == since)
        };
        // If the key does not exist, it is not visible when the servers notice the abort.
        if !own(&self.ferrite.queue(&prefix).await) || !own(&self.etcd.queue(&prefix).await) {
            return (Answer::Nothing, Answer::Nothing);
        }
        // With authentication, etcd cannot delete the key (docs/reference/compat.md).
        let status = self.etcd.clients[ROOT]
            .auth()
            .auth_status(pb::AuthStatusRequest {})
            .await;
        if status.is_ok_and(|status| status.get_ref().enabled) {
            return (Answer::Nothing, Answer::Nothing);
        }
        drop(self.waiters.remove(0));
        let began = Instant::now();
        while began.elapsed() < self.timeout {
            let (ferrite, etcd) =
                tokio::join!(self.ferrite.queue(&prefix), self.etcd.queue(&prefix));
            if !own(&ferrite) && !own(&etcd) {
                break;
            }
            tokio::time::sleep(LOOK).await;
        }
        self.ask_line(&prefix).await
    }

    /// Returns the first response for an observer. Only possible if there is a leader.
    pub(crate) async fn observe(&mut self, step: &Step) -> (Answer, Answer) {
        let Call::Observe(request) = &step.call else {
            return (Answer::Nothing, Answer::Nothing);
        };
        let ahead = self.ask_line(&prefix(&request.name)).await;
        if ahead.0 == ahead.1 && holds(&ahead.1) {
            return self.both(step).await;
        }
        ahead
    }

    async fn ask_line(&mut self, prefix: &Bytes) -> (Answer, Answer) {
        let step = Step {
            client: ROOT,
            call: Call::Range(queue_request(prefix)),
        };
        self.both(&step).await
    }
}

/// Returns what Ferrite answers to a waiter that has lost its key. etcd can tell it that it has won (docs/reference/compat.md).
fn without_key(etcd: Answer) -> Answer {
    let message = match etcd {
        Answer::Elected(_) => "election: not leader",
        Answer::Locked(_) => "mutex: session is expired",
        other => return other,
    };
    Answer::refused(&tonic::Status::unknown(message))
}

fn holds(line: &Answer) -> bool {
    matches!(line, Answer::Range(range) if !range.kvs.is_empty())
}

async fn answer(task: &mut JoinHandle<Answer>) -> Answer {
    task.await.unwrap_or(Answer::Silent)
}

/// Returns the result if the call is complete.
async fn so_far(task: &mut JoinHandle<Answer>) -> Answer {
    match task.is_finished() {
        true => answer(task).await,
        false => Answer::Silent,
    }
}
