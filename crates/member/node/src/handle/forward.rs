//! Sends the requests of clients to the leader, repeats them until a time limit, and logs their failures.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use ferrite_peer::{FetchError, Forward, HttpReply, Purpose};
use ferrite_proto::MemberId;
use http::{HeaderValue, StatusCode};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Node;
use crate::error::Error;

/// Pause before a forwarded request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Largest response accepted from another member. It can list every key of a lease.
const REPLY_BYTES_MAX: usize = 100 << 20;

/// Whether the leader says that a lease does not exist. The status alone is also that of any server for an unknown path.
pub(super) fn is_missing_lease(reply: &HttpReply) -> bool {
    reply.status == StatusCode::NOT_FOUND && reply.body.starts_with(b"lease not found")
}

impl Node {
    /// Sends a request to the leader once, and returns the answer that `parse` finds in the response. Logs why there is none.
    /// A leader of etcd checks the user of some requests, and needs the client's `token` for that.
    ///
    /// # Errors
    /// Why there is no answer.
    pub async fn forward<T: Send + 'static>(
        &self,
        leader: MemberId,
        purpose: Purpose,
        path: &str,
        body: Bytes,
        token: Option<HeaderValue>,
        parse: impl FnOnce(&HttpReply) -> Option<T> + Send + 'static,
    ) -> Result<T, FetchError> {
        let request = Forward {
            purpose,
            token,
            path: path.to_owned(),
            body,
            timeout: self.0.config.request_timeout(),
            reply_bytes_max: REPLY_BYTES_MAX,
        };
        let answer = self.0.transport.forward(leader, request, parse).await;
        answer.inspect_err(|error| self.log_forward_failure(leader, path, error))
    }

    fn log_forward_failure(&self, leader: MemberId, path: &str, error: impl Display) {
        let left_out = (self.0.forward_failures.lock()).next(std::time::Instant::now());
        if let Some(left_out) = left_out {
            tracing::warn!(
                "leader-member-id" = %format_args!("{leader:x}"),
                path,
                %error,
                "left-out" = left_out,
                "failed to forward a request to the leader"
            );
        }
    }

    /// Runs `work` until another member leads or this one stops. A former leader may never answer.
    pub(super) async fn while_led_by<T>(
        &self,
        leader: MemberId,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut current = self.status().watch_leader();
        let mut stopping = self.0.links.leases.stopping.subscribe();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = current.wait_for(|id| *id != leader) => None,
            _ = stopping.wait_for(|stop| *stop) => None,
        }
    }
}

/// The attempts to get one request answered by the leader, which may be this member.
pub(super) struct Attempts<'a> {
    node: &'a Node,
    /// The HTTP path of the request, for the log.
    path: &'static str,
    deadline: Instant,
    is_first: bool,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(node: &'a Node, path: &'static str) -> Self {
        Attempts {
            node,
            path,
            deadline: Instant::now() + node.0.config.request_timeout(),
            is_first: true,
        }
    }

    /// Starts the time limit again, because a part of the request was answered.
    pub(super) fn note_progress(&mut self) {
        self.deadline = Instant::now() + self.node.0.config.request_timeout();
    }

    /// Waits until the next attempt is due, and returns the leader to ask.
    ///
    /// # Errors
    /// [`Error::NoLeader`], [`Error::Timeout`], [`Error::Stopped`].
    pub(super) async fn next_leader(&mut self) -> Result<MemberId, Error> {
        if !std::mem::take(&mut self.is_first) {
            sleep(RETRY_PAUSE).await;
        }
        let mut leader = self.node.status().watch_leader();
        let mut stopping = self.node.0.links.leases.stopping.subscribe();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => return Err(Error::Stopped),
            () = sleep_until(self.deadline) => {}
            id = leader.wait_for(|id| *id != MemberId::NONE) => return id.map(|id| *id).map_err(|_| Error::Stopped),
        }
        match self.node.status().leader() {
            MemberId::NONE => Err(Error::NoLeader),
            leader => {
                (self.node).log_forward_failure(leader, self.path, Error::Timeout);
                Err(Error::Timeout)
            }
        }
    }

    /// Runs one attempt. Returns `None` if the leader changes or the time is over.
    pub(super) async fn run<T>(
        &self,
        leader: MemberId,
        attempt: impl Future<Output = T>,
    ) -> Option<T> {
        let attempt = self.node.while_led_by(leader, attempt);
        timeout_at(self.deadline, attempt).await.ok().flatten()
    }
}
