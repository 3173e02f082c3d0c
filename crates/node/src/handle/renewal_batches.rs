//! Sends the renewals of all clients of a follower to the leader in few requests, and answers such requests.
//!
//! `docs/reference/formats/peer.md` has the format.

use std::collections::VecDeque;

use bytes::Bytes;
use ferrite_peer::Purpose;
use ferrite_proto::{MemberId, Term};
use http::StatusCode;
use tokio::sync::oneshot;

use super::Node;
use super::renewals::{BATCH_PATH, Renewal};
use crate::error::Error;

/// Most requests in flight. Renewals that arrive meanwhile share the next one.
const SENDERS_MAX: usize = 4;
/// A request takes no further renewals once it has this many. The leader answers them within milliseconds.
const BATCH_RENEWALS: usize = 4_096;
/// Stands for a TTL in a response if the lease has expired and is not revoked yet, or if the leader has not applied its grant. The
/// follower asks again.
const UNDECIDED: i64 = -1;

/// The renewals that wait for a request.
#[derive(Default)]
pub(super) struct RenewalBatches {
    waiting: VecDeque<Waiting>,
    senders: usize,
    /// The term whose leader does not know the path of batches. Another program can lead only in another term.
    refused_in_term: Option<Term>,
}

struct Waiting {
    ids: Vec<i64>,
    /// Dropped if the request fails.
    ttls: oneshot::Sender<Vec<i64>>,
}

impl RenewalBatches {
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

impl Node {
    /// Whether the leader may be a member that answers batches.
    pub(super) fn leader_takes_batches(&self) -> bool {
        self.0.renewal_batches.lock().refused_in_term != Some(self.status().term())
    }

    /// Asks the leader once for the open renewals, together with those of other clients.
    pub(super) async fn renew_in_batch(&self, renewals: &mut [Renewal]) {
        let open = renewals.iter().filter(|renewal| renewal.is_open());
        let ids = open.map(|renewal| renewal.id).collect();
        let (ttls, answer) = oneshot::channel();
        self.add_to_batch(Waiting { ids, ttls });
        let ttls = answer.await.unwrap_or_default();
        let open = renewals.iter_mut().filter(|renewal| renewal.is_open());
        for (renewal, ttl) in open.zip(ttls) {
            renewal.ttl = (ttl != UNDECIDED).then_some(ttl);
        }
    }

    fn add_to_batch(&self, waiting: Waiting) {
        let mut batches = self.0.renewal_batches.lock();
        if batches.waiting.len() == batches.waiting.capacity() {
            batches.waiting.retain(|other| !other.ttls.is_closed());
        }
        batches.waiting.push_back(waiting);
        if batches.senders < SENDERS_MAX {
            batches.senders += 1;
            tokio::spawn(self.clone().send_batches());
        }
    }

    async fn send_batches(self) {
        loop {
            let batch = self.0.renewal_batches.lock().next_batch();
            if batch.is_empty() {
                return;
            }
            let ids = encode(batch.iter().flat_map(|waiting| &waiting.ids).copied());
            let Some(ttls) = self.send_batch(ids).await else {
                continue;
            };
            let mut ttls = ttls.into_iter();
            for waiting in batch {
                let own = ttls.by_ref().take(waiting.ids.len()).collect();
                let _client_left = waiting.ttls.send(own);
            }
        }
    }

    async fn send_batch(&self, ids: Bytes) -> Option<Vec<i64>> {
        let (term, leader) = (self.status().term(), self.status().leader());
        if leader == MemberId::NONE || leader == self.0.member_id {
            return None;
        }
        let length = ids.len();
        let request = self.forward(leader, Purpose::Renewal, BATCH_PATH, ids);
        let reply = self.while_led_by(leader, request).await??;
        if reply.status == StatusCode::OK && reply.body.len() == length {
            return decode(&reply.body);
        }
        match reply.status.is_client_error() {
            true => self.0.renewal_batches.lock().refused_in_term = Some(term),
            false => self.log_unusable_reply(leader, BATCH_PATH, &reply),
        }
        None
    }

    /// Answers a batch of another member, which considers this member the leader. Returns `None` for a malformed one.
    ///
    /// # Errors
    /// As for [`Node::renew_lease_for_peer`].
    pub async fn renew_batch_for_peer(&self, body: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(ids) = decode(body) else {
            return Ok(None);
        };
        let mut renewals: Vec<_> = ids.into_iter().map(Renewal::new).collect();
        self.prepare_for_peer().await?;
        // The other leases of the batch must not wait for the revocation of an expired one, nor fail with an unknown one.
        match self.renew_unexpired(&mut renewals).await {
            Ok(_) | Err(Error::AppliedIndexTimeout) => {}
            Err(error) => return Err(error),
        }
        let ttls = renewals
            .iter()
            .map(|renewal| renewal.ttl.unwrap_or(UNDECIDED));
        Ok(Some(encode(ttls)))
    }
}
