//! Sends the renewals of all clients of a follower to the leader in few requests, and answers such requests.
//!
//! `docs/reference/formats/peer.md` has the format.
//!
//! Renewals are answered in their order. A renewal that arrives late only extends a lease.

use std::collections::VecDeque;
use std::pin::pin;

use bytes::Bytes;
use ferrite_peer::{HttpReply, Purpose};
use ferrite_proto::{MemberId, Term};
use http::StatusCode;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Node;
use super::renewals::{BATCH_PATH, Patience, Renewal};
use crate::error::Error;
use crate::state::leases::EXPIRY_INTERVAL;

/// Most requests of one lane in flight. Renewals that arrive meanwhile share the next one.
const SENDERS_MAX: usize = 4;
/// A request takes no further renewals once it has this many. The leader answers them within milliseconds.
const BATCH_RENEWALS: usize = 4_096;
/// Stands for a TTL in a response if the lease has expired and is not revoked yet, or if the leader has not applied its grant or its
/// own first entry. The follower asks again.
const UNDECIDED: i64 = -1;

/// Renewals that must wait for the leader's apply stage have requests of their own, so that they delay no others.
#[derive(Debug, Clone, Copy)]
enum Lane {
    /// The leader answers only what needs no waiting.
    Prompt,
    /// The leader waits for its apply stage.
    Patient,
}

/// The batches of a follower.
#[derive(Default)]
pub(super) struct RenewalBatches {
    lanes: [Queue; 2],
    /// The term whose leader does not know the path of batches. Another program can lead only in another term.
    refused_in_term: Option<Term>,
}

/// The renewals that wait for a request of one lane.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    senders: usize,
}

struct Waiting {
    ids: Vec<i64>,
    /// Dropped if the request fails.
    ttls: oneshot::Sender<Vec<i64>>,
}

impl Queue {
    /// Takes the renewals for the next request. Without any, the sender that asks must end.
    fn next_batch(&mut self) -> Vec<Waiting> {
        let (mut batch, mut renewals) = (Vec::new(), 0);
        while renewals < BATCH_RENEWALS
            && let Some(waiting) = self.waiting.pop_front()
        {
            if !waiting.ttls.is_closed() {
                renewals += waiting.ids.len();
                batch.push(waiting);
            }
        }
        self.senders -= usize::from(batch.is_empty());
        batch
    }
}

fn encode(numbers: impl Iterator<Item = i64>) -> Bytes {
    numbers.flat_map(i64::to_be_bytes).collect()
}

fn decode(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    (rest.is_empty()).then(|| numbers.iter().copied().map(i64::from_be_bytes).collect())
}

/// Whether the leader refuses batches. A member of another cluster and a witness answer with 421.
fn is_refusal(status: StatusCode) -> bool {
    status.is_client_error() && status != StatusCode::MISDIRECTED_REQUEST
}

impl Node {
    /// Whether the leader may be a member that answers batches.
    pub(super) fn leader_takes_batches(&self) -> bool {
        self.0.renewal_batches.lock().refused_in_term != Some(self.status().term())
    }

    /// Asks the leader for the open renewals, together with those of other clients. Asks once more for those that it must wait for.
    pub(super) async fn renew_in_batch(&self, renewals: &mut [Renewal]) {
        self.renew_in_lane(Lane::Prompt, renewals).await;
        if renewals.iter().any(Renewal::is_open) && self.leader_takes_batches() {
            // Boxed, so that the futures of all other renewals stay small.
            Box::pin(self.renew_patiently(renewals)).await;
        }
    }

    /// The patient lane also waits for the entries that other renewals need. So the prompt lane is asked again meanwhile, before a lease
    /// whose grant was applied can expire.
    async fn renew_patiently(&self, renewals: &mut [Renewal]) {
        let mut copies = renewals.to_vec();
        {
            let mut patient = pin!(self.renew_in_lane(Lane::Patient, &mut copies));
            while renewals.iter().any(Renewal::is_open)
                && timeout(EXPIRY_INTERVAL, &mut patient).await.is_err()
            {
                self.renew_in_lane(Lane::Prompt, renewals).await;
            }
        }
        for (renewal, copy) in renewals.iter_mut().zip(copies) {
            renewal.ttl = renewal.ttl.or(copy.ttl);
        }
    }

    async fn renew_in_lane(&self, lane: Lane, renewals: &mut [Renewal]) {
        let open = renewals.iter().filter(|renewal| renewal.is_open());
        let ids = open.map(|renewal| renewal.id).collect();
        let (ttls, answer) = oneshot::channel();
        self.add_to_batch(lane, Waiting { ids, ttls });
        let ttls = answer.await.unwrap_or_default();
        let open = renewals.iter_mut().filter(|renewal| renewal.is_open());
        for (renewal, ttl) in open.zip(ttls) {
            renewal.ttl = (ttl != UNDECIDED).then_some(ttl);
        }
    }

    fn add_to_batch(&self, lane: Lane, waiting: Waiting) {
        let queue = &mut self.0.renewal_batches.lock().lanes[lane as usize];
        if queue.waiting.len() == queue.waiting.capacity() {
            queue.waiting.retain(|other| !other.ttls.is_closed());
        }
        queue.waiting.push_back(waiting);
        if queue.senders < SENDERS_MAX {
            queue.senders += 1;
            tokio::spawn(self.clone().send_batches(lane));
        }
    }

    async fn send_batches(self, lane: Lane) {
        loop {
            let batch = self.0.renewal_batches.lock().lanes[lane as usize].next_batch();
            if batch.is_empty() {
                return;
            }
            let ids = encode(batch.iter().flat_map(|waiting| &waiting.ids).copied());
            let Some(ttls) = self.send_batch(lane, ids).await else {
                continue;
            };
            let mut ttls = ttls.into_iter();
            for waiting in batch {
                let own = ttls.by_ref().take(waiting.ids.len()).collect();
                let _client_left = waiting.ttls.send(own);
            }
        }
    }

    async fn send_batch(&self, lane: Lane, ids: Bytes) -> Option<Vec<i64>> {
        let (term, leader) = (self.status().term(), self.status().leader());
        if leader == MemberId::NONE || leader == self.0.member_id {
            return None;
        }
        let length = ids.len();
        let patience = match lane {
            Lane::Prompt => Patience::None,
            Lane::Patient => Patience::Full,
        };
        let target = format!("{BATCH_PATH}?{}", patience.query());
        let parse = move |reply: &HttpReply| match reply.status {
            StatusCode::OK if reply.body.len() == length => decode(&reply.body).map(Some),
            status => is_refusal(status).then_some(None),
        };
        let request = self.forward(leader, Purpose::Renewal, &target, ids, None, parse);
        let ttls = self.while_led_by(leader, request).await?.ok()?;
        if ttls.is_none() {
            self.0.renewal_batches.lock().refused_in_term = Some(term);
        }
        ttls
    }

    /// Answers a batch of another member, which considers this member the leader. Returns `None` for a malformed one.
    ///
    /// # Errors
    /// As for [`Node::renew_lease_for_peer`].
    pub async fn renew_batch_for_peer(
        &self,
        body: &[u8],
        patience: Patience,
    ) -> Result<Option<Bytes>, Error> {
        let Some(ids) = decode(body) else {
            return Ok(None);
        };
        let mut renewals: Vec<_> = ids.into_iter().map(Renewal::new).collect();
        self.prepare_for_peer().await?;
        // The other leases of the batch must not wait for the revocation of an expired one, nor fail with an unknown one.
        // A new leader has no deadlines at first. An error would make the follower look for it at another address.
        match self.renew_unexpired(&mut renewals, patience).await {
            Ok(_) | Err(Error::AppliedIndexTimeout | Error::NotPrimary) => {}
            Err(error) => return Err(error),
        }
        let ttls = renewals
            .iter()
            .map(|renewal| renewal.ttl.unwrap_or(UNDECIDED));
        Ok(Some(encode(ttls)))
    }
}
