//! The gRPC services, one file each. They check the request, call the node and fill in the response header.

pub mod access;
mod audited;
pub mod auth;
mod call_budget;
pub mod cluster;
pub mod election;
pub mod health;
pub mod insight;
pub mod internal_client;
pub mod kv;
mod large_events;
pub mod leader;
pub mod lease;
pub mod lifecycle;
pub mod lock;
pub mod lock_queue;
mod long_reads;
pub mod maintenance;
pub mod partial_response;
mod pieces;
pub mod range_stream;
pub mod reads;
pub mod response_stream;
mod traced;
pub mod watch;
mod watch_budget;
mod watch_load;
mod watch_rights;

use std::sync::Arc;
use std::time::Instant;

use ferrite_membership::Version;
use ferrite_node::Node;
use ferrite_node::admission::checks;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::ResponseHeader;
use ferrite_supervisor::Supervisor;
use http::header::CONTENT_TYPE;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

pub use self::call_budget::{CallBudget, WholeValues};
use crate::grpc::credentials::Authenticator;
use crate::grpc::limits::FileLimiter;
use crate::grpc::{headers, status};
use crate::net::refusal;

/// This member as every service uses it: the checks of a call, permissions, proposals and response headers.
#[derive(Clone)]
pub struct LocalMember {
    /// The owner of the member's lifecycle.
    pub supervisor: Supervisor,
    /// The running member.
    pub node: Node,
    /// Authenticates callers.
    pub authenticator: Arc<Authenticator>,
    /// Enforces `--limits-file`; `None` without it.
    pub limiter: Option<Arc<FileLimiter>>,
}

/// The serving status that the health service reports.
#[derive(Clone)]
pub struct HealthStatus {
    serving: Arc<tokio::sync::watch::Sender<bool>>,
    /// Report "not serving" while the database is defragmented.
    stop_on_defragment: bool,
}

impl HealthStatus {
    /// Creates the status "serving".
    pub fn new(stop_on_defragment: bool) -> Self {
        HealthStatus {
            serving: Arc::new(tokio::sync::watch::Sender::new(true)),
            stop_on_defragment,
        }
    }

    /// Returns a receiver of the current status and its changes.
    pub fn subscribe(&self) -> tokio::sync::watch::Receiver<bool> {
        self.serving.subscribe()
    }

    /// Records the start of a defragmentation, which ends when the guard is dropped.
    pub fn defragmenting(&self) -> DefragmentGuard {
        if self.stop_on_defragment {
            tracing::warn!(
                service = "",
                status = "NOT_SERVING",
                reason = "defrag is active",
                "grpc service status changed"
            );
            self.serving.send_replace(false);
        }
        DefragmentGuard(self.clone())
    }
}

/// Returned by [`HealthStatus::defragmenting`].
pub struct DefragmentGuard(HealthStatus);

impl Drop for DefragmentGuard {
    fn drop(&mut self) {
        // Notify receivers only if the status changes.
        if self
            .0
            .serving
            .send_if_modified(|serving| !std::mem::replace(serving, true))
        {
            tracing::info!(
                service = "",
                status = "SERVING",
                "grpc service status changed"
            );
        }
    }
}

impl LocalMember {
    /// Returns a header with this revision.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.node.cluster_id().0,
            member_id: self.node.member_id().0,
            revision,
            raft_term: self.node.status().term().0,
        }
    }

    /// Returns a header with the current revision.
    pub fn header_now(&self) -> ResponseHeader {
        self.header(self.node.store().current_revision())
    }

    /// Completes a header from the apply loop, which contains at most a revision.
    pub fn complete_header(&self, header: Option<ResponseHeader>) -> Option<ResponseHeader> {
        let revision = header
            .map(|header| header.revision)
            .filter(|revision| *revision != 0)
            .unwrap_or_else(|| self.node.store().current_revision());
        Some(self.header(revision))
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        let cluster = self.node.published().cluster();
        cluster
            .member(self.node.member_id())
            .is_some_and(|member| member.is_learner)
    }

    /// Runs the checks common to all calls, in etcd's order: learner, client version, leader.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub fn admit(&self, metadata: &MetadataMap, served_by_learner: bool) -> Result<(), Status> {
        self.check_call(metadata, served_by_learner, false)
    }

    /// Like [`LocalMember::admit`], for streaming calls.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub fn admit_stream(
        &self,
        metadata: &MetadataMap,
        served_by_learner: bool,
    ) -> Result<(), Status> {
        self.check_call(metadata, served_by_learner, true)
    }

    fn check_call(
        &self,
        metadata: &MetadataMap,
        served_by_learner: bool,
        stream: bool,
    ) -> Result<(), Status> {
        if let Some(reason) = refusal::reason(&self.node) {
            return Err(Status::unavailable(format!("etcdserver: {reason}")));
        }
        if !served_by_learner && self.is_learner() {
            return Err(status::not_for_learner());
        }
        let version = match metadata.as_ref().get(&headers::CLIENT_API_VERSION) {
            Some(version) => std::str::from_utf8(version.as_bytes())
                .map_err(|_| status::invalid_api_version())?,
            None => "unknown",
        };
        self.count(metadata, version, stream);
        if requires_leader(metadata) && self.is_leaderless() {
            return Err(status::no_leader());
        }
        Ok(())
    }

    /// Whether there has been no leader for an election timeout. A shorter time is an election, after which calls succeed.
    fn is_leaderless(&self) -> bool {
        let (status, election) = (self.node.status(), self.node.config().election_timeout());
        let since = Instant::now().checked_sub(election);
        status.leader() == MemberId::NONE
            && since.is_none_or(|since| status.leaderless_since(since))
    }

    /// Counts a call by the API version of its client. Calls from within this member have no content type and are not
    /// counted.
    fn count(&self, metadata: &MetadataMap, version: &str, stream: bool) {
        if !metadata.as_ref().contains_key(CONTENT_TYPE) {
            return;
        }
        let [unary, streams] = self.node.metrics().client_requests.get_or_create(version);
        if stream { streams } else { unary }.inc();
    }

    /// Rejects a write that would exceed the database quota, and raises the alarm. Also rejects one that would fill the disk.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub fn check_quota(&self, cost: u64) -> Result<(), Status> {
        let node = &self.node;
        if !checks::fits_quota(node.config(), node.store().backend().size(), cost) {
            node.raise_no_space();
            return Err(status::no_space());
        }
        (node.free_space().admit(cost).then_some(())).ok_or_else(status::full_disk)
    }

    /// Rejects data calls while the cluster version is too old to support them. They are allowed until the version is
    /// decided, as in etcd.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub fn require_capability(&self) -> Result<(), Status> {
        capable_at(self.node.published().cluster().version)
    }
}

fn capable_at(version: Option<Version>) -> Result<(), Status> {
    match version {
        Some(version) if version.major < 3 => Err(status::not_capable()),
        Some(_) | None => Ok(()),
    }
}

/// Returns the error for a response whose type does not match the request.
pub fn unexpected_response() -> Status {
    Status::internal("the answer does not belong to the request")
}

/// Whether a call's messages are compressed; its responses are then compressed too.
pub fn is_compressed(metadata: &MetadataMap) -> bool {
    metadata.as_ref().contains_key(&headers::GRPC_ENCODING)
}

/// Whether the client requires that this member knows a leader.
pub fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata
        .as_ref()
        .get(&headers::HAS_LEADER)
        .is_some_and(|value| value.as_bytes() == b"true")
}

/// Whether a stream failed because of its content, and not because the client disconnected.
pub fn is_failure(status: &Status) -> bool {
    // A connection error is the source of its status.
    status.code() != Code::Cancelled && std::error::Error::source(status).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_version_2_refuses_v3_calls() {
        let told = |text: &str| capable_at(Some(text.parse().expect("a version")));
        for version in ["2.0.0", "2.3.8"] {
            let refused = told(version).expect_err("refused");
            assert_eq!(
                (refused.code(), refused.message()),
                (Code::FailedPrecondition, "etcdserver: not capable")
            );
        }
        // Supported since 3.0, and while no version is decided.
        for version in ["3.0.0", "3.7.5", "4.0.0"] {
            assert!(told(version).is_ok(), "{version}");
        }
        assert!(capable_at(None).is_ok());
    }
}
