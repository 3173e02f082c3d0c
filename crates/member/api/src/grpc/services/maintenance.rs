//! `etcdserverpb.Maintenance`.

use std::time::Instant;

use aws_lc_rs::digest::{Context, SHA256};
use ferrite_apply::Response as Applied;
use ferrite_datadir::version::major_minor;
use ferrite_mvcc::RequestError;
use ferrite_node::config::ETCD_VERSION;
use ferrite_node::state::status::DiskState;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::alarm_request::AlarmAction;
use ferrite_proto::etcdserverpb::downgrade_request::DowngradeAction;
use ferrite_proto::etcdserverpb::maintenance_server::Maintenance;
use ferrite_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    InternalRaftRequest, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse,
};
use tonic::{Code, Request, Response, Status};

use super::{HealthStatus, LocalMember, unexpected_response};
use crate::grpc::credentials::Caller;
use crate::grpc::status;
use ferrite_telemetry::call_record::CallRecord;

/// Implements `etcdserverpb.Maintenance`.
#[derive(Clone)]
pub struct MaintenanceService {
    pub(crate) member: LocalMember,
    pub(crate) serving: HealthStatus,
}

/// Value shown when there is no quota: etcd shows the negative number that was configured.
const NO_QUOTA: i64 = -1;

/// Number of database bytes in one snapshot message; the same as in etcd.
const SNAPSHOT_CHUNK_BYTES: usize = 32 << 10;
/// Maximum number of snapshot messages that are buffered for a slow client: half a megabyte.
const SNAPSHOT_CHUNKS_MAX: usize = 16;

/// Runs work that reads the whole database on a blocking thread.
async fn run_blocking<T: Send + 'static>(
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(run)
        .await
        .map_err(|_| Status::new(Code::Internal, "etcdserver: the computation failed"))
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        let request = request.into_inner();
        caller.record().audit(|entry| {
            entry.set_read(request.action() == AlarmAction::Get);
            entry.text("action", request.action().as_str_name());
            entry.text("alarm", request.alarm().as_str_name());
            entry.id("member", request.member_id);
        });
        match request.action() {
            AlarmAction::Get => self.member.require_user(&caller).await?,
            AlarmAction::Activate | AlarmAction::Deactivate => {
                self.member.require_admin(&caller).await?;
            }
        }
        let request = InternalRaftRequest {
            alarm: Some(request),
            ..InternalRaftRequest::default()
        };
        let applied = self.member.propose(&caller, request).await?;
        let Applied::Alarm(mut response) = applied else {
            return Err(unexpected_response());
        };
        response.header = Some(self.member.header_now());
        Ok(Response::new(response))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        self.member.admit(request.metadata(), true)?;
        self.member.require_user(&Caller::of(&request)).await?;
        let node = &self.member.node;
        let cluster = node.published().cluster();
        let backend = node.store().backend();
        let mut problems = Vec::new();
        if node.status().leader() == MemberId::NONE {
            problems.push("etcdserver: no leader".to_owned());
        }
        // The applied index of such a member does not lag, so tools would take it for a sound voter.
        if node.status().core().leadership.disk == DiskState::Bypassed {
            problems.push("etcdserver: the disk does not answer".to_owned());
        }
        for alarm in node.published().alarms(AlarmType::None) {
            problems.push(format!(
                "memberID:{} alarm:{}",
                alarm.member_id,
                alarm.kind_name()
            ));
        }
        let downgrade = cluster.downgrade.clone().unwrap_or_default();
        Ok(Response::new(StatusResponse {
            header: Some(self.member.header_now()),
            version: ETCD_VERSION.into(),
            db_size: i64::try_from(backend.size()).unwrap_or(i64::MAX),
            leader: node.status().leader().0,
            raft_index: node.status().committed().0,
            raft_term: node.status().term().0,
            raft_applied_index: node.applied_index().0,
            errors: problems,
            db_size_in_use: i64::try_from(backend.size_in_use()).unwrap_or(i64::MAX),
            is_learner: self.member.is_learner(),
            storage_version: node
                .storage_version()
                .map_or_else(String::new, |version| version.to_string()),
            db_size_quota: node
                .config()
                .quota_bytes
                .map_or(NO_QUOTA, |quota| i64::try_from(quota).unwrap_or(i64::MAX)),
            downgrade_info: Some(DowngradeInfo {
                enabled: downgrade.enabled,
                target_version: downgrade.target_version,
            }),
        }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        let node = self.member.node.clone();
        let started = Instant::now();
        let hash = run_blocking(move || {
            // This hash includes what a compaction has yet to delete, and the members delete at different times.
            if node.store().compaction_pending() {
                node.flush_after_compaction();
            }
            node.store().hash()
        })
        .await;
        self.member.node.metrics().hash.observe(started.elapsed());
        let (hash, revision) =
            hash?.map_err(|error| status::request(&RequestError::from(error)))?;
        Ok(Response::new(HashResponse {
            header: Some(self.member.header(revision)),
            hash,
        }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        let store = self.member.node.store().clone();
        let revision = request.get_ref().revision;
        let started = Instant::now();
        let found = run_blocking(move || store.hash_kv(revision)).await;
        self.member
            .node
            .metrics()
            .hash_rev
            .observe(started.elapsed());
        let found = found?.map_err(|error| status::request(&RequestError::from(error)))?;
        Ok(Response::new(HashKvResponse {
            header: Some(self.member.header(found.current_revision)),
            hash: found.hash,
            compact_revision: found.compact_revision,
            hash_revision: found.hash_revision,
        }))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        CallRecord::of(&request).audit(|entry| entry.id("member", request.get_ref().target_id));
        self.member.admit(request.metadata(), false)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        let caller = Caller::of(&request);
        self.member
            .node
            .move_leader(MemberId(request.get_ref().target_id), caller.deadline())
            .await
            .map_err(|error| status::status(&error))?;
        Ok(Response::new(MoveLeaderResponse { header: None }))
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        tracing::info!("starting defragment");
        let started = Instant::now();
        let defragmenting = self.serving.defragmenting();
        let done = self.member.node.defragment().await;
        drop(defragmenting);
        if let Err(error) = done {
            tracing::warn!(error, "failed to defragment");
            return Err(Status::unknown(error));
        }
        tracing::info!(took = ?started.elapsed(), "finished defragment");
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    type SnapshotStream = tokio_stream::wrappers::ReceiverStream<Result<SnapshotResponse, Status>>;

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        self.member.admit_stream(request.metadata(), true)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        let node = self.member.node.clone();
        // A snapshot of a leader that cannot apply is still the best copy that an operator may get.
        let _stalled = node.catch_up_as_leader(node.status().committed()).await;
        let version = node
            .storage_version()
            .map_or_else(String::new, |version| version.to_string());
        // Include entries that are applied but not yet written to the file.
        let view = run_blocking(move || {
            if !node.flush() {
                return Err(ferrite_node::Error::Stopped.to_string());
            }
            node.engine().view().map_err(|error| error.to_string())
        });
        let view = tokio::select! {
            biased;
            () = self.member.node.free_space().until_full() => return Err(status::no_space_for_snapshot()),
            view = view => view?.map_err(|error| Status::internal(format!("etcdserver: {error}")))?,
        };
        let (sender, receiver) = tokio::sync::mpsc::channel(SNAPSHOT_CHUNKS_MAX);
        let (node, started) = (self.member.node.clone(), Instant::now());
        tokio::task::spawn_blocking(move || {
            let mut stream = SnapshotStream {
                remaining: view.tx().size(),
                chunk: Vec::with_capacity(SNAPSHOT_CHUNK_BYTES),
                digest: Context::new(&SHA256),
                version,
                sender,
            };
            let sent =
                view.tx()
                    .write_to(&mut node.paced(&mut stream))
                    .map_err(|error| match error.is_damage() {
                        true => Status::unavailable(format!("etcdserver: {error}")),
                        false => Status::unknown(error.to_string()),
                    });
            // If the client disconnected, the copy ends with a broken pipe, and there is no one to report the error
            // to.
            let _gone = match sent {
                Ok(_) => stream.finish(),
                Err(error) => stream
                    .sender
                    .blocking_send(Err(error))
                    .map_err(|_| std::io::ErrorKind::BrokenPipe.into()),
            };
            node.metrics().snapshot.observe(started.elapsed());
        });
        Ok(Response::new(tokio_stream::wrappers::ReceiverStream::new(
            receiver,
        )))
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        CallRecord::of(&request).audit(|entry| {
            entry.text("action", request.get_ref().action().as_str_name());
            entry.text("version", &request.get_ref().version);
        });
        self.member.admit(request.metadata(), false)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        let node = &self.member.node;
        let asked = request.get_ref();
        let version = match DowngradeAction::try_from(asked.action) {
            Ok(DowngradeAction::Validate) => node.check_downgrade(&asked.version).await,
            Ok(DowngradeAction::Enable) => {
                let enabled = node.enable_downgrade(&asked.version).await;
                if let Err(error) = &enabled {
                    tracing::warn!(error = %error, "reject downgrade request");
                }
                enabled
            }
            Ok(DowngradeAction::Cancel) => node.cancel_downgrade().await,
            Err(_) => return Err(status::unknown_method()),
        }
        .map_err(|error| status::status(&error))?;
        Ok(Response::new(DowngradeResponse {
            header: Some(self.member.header_now()),
            version: major_minor(version),
        }))
    }
}

/// Splits a database into messages, followed by its SHA-256 digest.
struct SnapshotStream {
    remaining: u64,
    chunk: Vec<u8>,
    digest: Context,
    version: String,
    sender: tokio::sync::mpsc::Sender<Result<SnapshotResponse, Status>>,
}

impl SnapshotStream {
    fn send(&mut self) -> std::io::Result<()> {
        self.digest.update(&self.chunk);
        self.remaining = self.remaining.saturating_sub(self.chunk.len() as u64);
        let blob = std::mem::replace(&mut self.chunk, Vec::with_capacity(SNAPSHOT_CHUNK_BYTES));
        self.message(blob)
    }

    fn message(&self, blob: Vec<u8>) -> std::io::Result<()> {
        let message = SnapshotResponse {
            // etcd sends no header either.
            header: None,
            remaining_bytes: self.remaining,
            blob: blob.into(),
            version: self.version.clone(),
        };
        self.sender
            .blocking_send(Ok(message))
            .map_err(|_| std::io::ErrorKind::BrokenPipe.into())
    }

    fn finish(mut self) -> std::io::Result<()> {
        if !self.chunk.is_empty() {
            self.send()?;
        }
        let digest = self.digest.clone().finish().as_ref().to_vec();
        self.message(digest)
    }
}

impl std::io::Write for SnapshotStream {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let room = SNAPSHOT_CHUNK_BYTES - self.chunk.len();
        let taken = room.min(bytes.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == SNAPSHOT_CHUNK_BYTES {
            self.send()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
