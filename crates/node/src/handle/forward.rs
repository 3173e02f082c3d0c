//! Sends the requests of clients to the leader, repeats them until a time limit, and logs their failures.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use ferrite_peer::{FetchError, Forward, HttpReply, Purpose};
use ferrite_proto::MemberId;
use http::{HeaderValue, StatusCode};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Node;
use super::leases::INTERNAL_PATH;
use super::renewals::RENEW_PATH;
use crate::error::Error;

/// Pause before a forwarded request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Largest response accepted from another member. It can list every key of a lease.
const REPLY_BYTES_MAX: usize = 100 << 20;
/// Most characters of a response that are logged.
const LOGGED_CHARS_MAX: usize = 200;

/// Whether the leader says that a lease does not exist. The status alone is also that of any server for an unknown path.
pub(super) fn is_missing_lease(reply: &HttpReply) -> bool {
    reply.status == StatusCode::NOT_FOUND && reply.body.starts_with(b"lease not found")
}

/// A leader that is behind answers with 408.
fn is_about_lease(reply: &HttpReply) -> bool {
    [StatusCode::OK, StatusCode::REQUEST_TIMEOUT].contains(&reply.status) || is_missing_lease(reply)
}

/// Whether the leader refuses a request. A member of another cluster and a witness answer with 421.
pub(super) fn is_refusal(reply: &HttpReply) -> bool {
    reply.status.is_client_error() && reply.status != StatusCode::MISDIRECTED_REQUEST
}

impl Node {
    /// Sends a request to the leader once, and returns its response, whatever the status. Logs why there is none.
    pub(super) async fn forward(
        &self,
        leader: MemberId,
        purpose: Purpose,
        path: &str,
        body: Bytes,
    ) -> Option<HttpReply> {
        (self
            .forward_with_token(leader, purpose, path, body, None)
            .await)
            .ok()
    }

    /// Like `forward`, for a request whose user a leader of etcd checks.
    ///
    /// # Errors
    /// Why there is no response.
    pub async fn forward_with_token(
        &self,
        leader: MemberId,
        purpose: Purpose,
        path: &str,
        body: Bytes,
        token: Option<HeaderValue>,
    ) -> Result<HttpReply, FetchError> {
        let request = Forward {
            purpose,
            token,
            path: path.to_owned(),
            body,
            timeout: self.0.config.request_timeout(),
            reply_bytes_max: REPLY_BYTES_MAX,
            is_from_leader: match path {
                RENEW_PATH | INTERNAL_PATH => is_about_lease,
                _ => |reply| reply.status == StatusCode::OK || is_refusal(reply),
            },
        };
        let reply = self.0.transport.forward(leader, request).await;
        reply.inspect_err(|error| self.log_forward_failure(leader, path, error))
    }

    /// Logs a response of the leader that does not answer the request.
    pub(super) fn log_unusable_reply(&self, leader: MemberId, path: &str, reply: &HttpReply) {
        let text = String::from_utf8_lossy(&reply.body);
        let text: String = text.trim_end().chars().take(LOGGED_CHARS_MAX).collect();
        let error = format!(
            "unexpected response with http status {}: {text}",
            reply.status
        );
        self.log_forward_failure(leader, path, error);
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
