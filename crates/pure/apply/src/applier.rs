//! Applies one committed entry at a time: validates the request, changes the state and returns the response.

use std::sync::Arc;

use ferrite_auth::Store as AuthStore;
use ferrite_injected_bugs::{injected_bug, invariant};
use ferrite_lease::{Lessor, TTL_MAX_SECONDS};
use ferrite_membership::{
    Change, Cluster, DowngradeInfo, V2Request, Version, bucket, decode_v2_request,
};
use ferrite_metrics::Operation;
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_mvcc::{Backend, Changes, FileView, ReadError, RequestError, Store, kv};
use ferrite_proto::etcdserverpb::{self as pb, AlarmType, InternalRaftRequest};
use ferrite_proto::membershippb;
use ferrite_proto::raftpb::{ConfChange, ConfState, Entry, EntryType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message;

use crate::alarms::Alarms;
use crate::decode::{has_client_depth, read_unusual_request};
use crate::error::ApplyError;
use crate::operation::operation;
use crate::response::Response;

/// The configuration of the apply stage on this member.
#[derive(Debug, Clone)]
pub struct Config {
    /// ID of this member.
    pub member_id: MemberId,
    /// Quota of the database file in bytes; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// Shorter lease TTLs are raised to this many seconds.
    pub lease_ttl_min_seconds: i64,
    /// Persist lease checkpoints whatever the cluster version is.
    pub lease_checkpoint_persist: bool,
}

/// The position of the state in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppliedPosition {
    /// Index of the last applied entry.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
}

/// A new simple token. Each member keeps its tokens in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedToken {
    /// The user that the token identifies in later requests.
    pub user: String,
    /// The random part of the token.
    pub prefix: String,
    /// The index that completes the token.
    pub index: LogIndex,
    /// The auth revision at the assignment.
    pub auth_revision: u64,
}

/// An action that the node must perform after an entry.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Report a membership change to raft. If it was refused, its node ID is 0.
    ConfChange(ConfChange),
    /// The membership changed: add, update or remove the peer.
    Membership(Change),
    /// A member's name, the cluster version or the downgrade target changed.
    ClusterAttributes,
    /// This member was removed from the cluster.
    RemovedSelf,
    /// The quota is exceeded: propose the NOSPACE alarm.
    RaiseNoSpace,
    /// The entry is the leader's first one of its term.
    FirstCommitInTerm,
    /// A lease was granted.
    LeaseGranted {
        /// ID of the lease.
        id: i64,
        /// Its TTL in seconds.
        ttl_seconds: i64,
    },
    /// A lease was revoked, and its keys were deleted.
    LeaseRevoked(i64),
    /// A user got a token.
    TokenAssigned(AssignedToken),
    /// The request changes nothing. The text describes it for the log.
    Ignored(String),
}

/// The result of one entry.
#[derive(Debug)]
pub struct Applied {
    /// ID of the request; 0 if no client can be waiting for it.
    pub request_id: u64,
    /// The response to the client.
    pub outcome: Result<Response, ApplyError>,
    /// Further actions, in order.
    pub effects: Vec<Effect>,
    /// The changes to the store, for watchers. Readers can already see them.
    pub changes: Changes,
    /// The operation of the request; `None` if the entry holds no request.
    pub operation: Option<Operation>,
}

/// Why a member must stop applying entries. The state is unchanged by the failed entry.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The entry has an unexpected index or cannot be decoded.
    #[error(
        "entry {index} of the log cannot be applied: {reason}. Restore this member from a snapshot, or remove it and add it anew"
    )]
    BadEntry {
        /// Index of the entry.
        index: LogIndex,
        /// The reason.
        reason: String,
    },
    /// The database file is damaged.
    #[error(transparent)]
    Damaged(#[from] ReadError),
}

/// The replicated state of one member.
pub struct Applier {
    pub(crate) config: Config,
    pub(crate) backend: Backend,
    store: Arc<Store>,
    cluster: Cluster,
    alarms: Alarms,
    lessor: Lessor,
    pub(crate) auth: AuthStore,
    progress: AppliedPosition,
    /// Changes that the current entry has made to the store.
    changes: Changes,
    /// Why the response to the current entry is unreadable, although the entry has taken effect.
    response_damage: Option<String>,
}

impl Applier {
    /// Combines the parts of the state that were loaded from the database file.
    ///
    /// # Errors
    /// The database file is damaged.
    pub fn new(
        config: Config,
        backend: Backend,
        store: Arc<Store>,
        cluster: Cluster,
        lessor: Lessor,
        progress: AppliedPosition,
    ) -> Result<Self, ReadError> {
        let alarms = Alarms::load(&backend)?;
        let mut auth = AuthStore::load(&backend)?;
        auth.initialize(&backend);
        Ok(Applier {
            config,
            backend,
            store,
            cluster,
            alarms,
            lessor,
            auth,
            progress,
            changes: Changes::default(),
            response_damage: None,
        })
    }

    /// Replaces the whole state by the database of a raft snapshot. Readers see either the old or the new state,
    /// never a mixture. `publish` gets the new alarms. It runs before any reader can read the new keys.
    ///
    /// # Errors
    /// The database file is damaged. The state is then unchanged.
    pub fn install(
        &mut self,
        file: Arc<dyn FileView>,
        cluster: Cluster,
        progress: AppliedPosition,
        publish: impl FnOnce(&Alarms),
    ) -> Result<(), ReadError> {
        let incoming = Backend::new(Arc::clone(&file));
        let mut lessor = Lessor::load(&incoming, self.config.lease_ttl_min_seconds)?;
        let alarms = Alarms::load(&incoming)?;
        let auth = AuthStore::load(&incoming)?;
        let loaded = self.store.load(file, &mut lessor);
        let loaded = loaded.map_err(|error| ReadError(error.to_string()))?;
        self.store.install(loaded, || {
            Self::replace_auth(&mut self.auth, &auth);
            self.lessor.replace(lessor);
            publish(&alarms);
        });
        self.alarms = alarms;
        self.cluster = cluster;
        self.progress = progress;
        Ok(())
    }

    /// Reads what [`Applier::install`] reads in `file`, except the revisions, and changes nothing.
    ///
    /// # Errors
    /// The error with which the installation would fail.
    pub fn check_loadable(file: Arc<dyn FileView>) -> Result<(), ReadError> {
        let backend = Backend::new(file);
        Lessor::load(&backend, 0)?;
        Alarms::load(&backend)?;
        AuthStore::load(&backend).map(drop)
    }

    /// The ID of this member.
    pub fn member_id(&self) -> MemberId {
        self.config.member_id
    }

    /// The configuration from the start.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The multi-version store.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The buffered database.
    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// The membership.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The raised alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// The leases.
    pub fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// The users and roles.
    pub fn auth(&self) -> &AuthStore {
        &self.auth
    }

    /// The position of the state in the log.
    pub fn progress(&self) -> AppliedPosition {
        self.progress
    }

    /// Writes the applied index, the term and raft's membership to the buffered database, so that they are committed
    /// together with the data that they describe. Call it between two entries, before the buffer is frozen.
    pub fn save_consistent_index(&self) {
        self.backend.put(
            Bucket::Meta,
            schema::CONSISTENT_INDEX.as_bytes(),
            &self.progress.index.0.to_be_bytes(),
        );
        self.backend.put(
            Bucket::Meta,
            schema::TERM.as_bytes(),
            &self.progress.term.0.to_be_bytes(),
        );
        self.backend.put(
            Bucket::Meta,
            schema::CONF_STATE.as_bytes(),
            conf_state_json(&self.cluster.conf_state()).as_bytes(),
        );
    }

    /// Writes the storage version, which follows the cluster version since etcd 3.6. It is not replicated.
    pub fn set_storage_version(&self, version: Version) {
        self.backend.put(
            Bucket::Meta,
            schema::STORAGE_VERSION.as_bytes(),
            version.to_string().as_bytes(),
        );
    }

    /// Applies one entry. An entry that is already applied changes nothing and has no response.
    ///
    /// `answered_here` tells whether a client of this member waits for the response. If not, the ranges in a
    /// transaction need not be computed.
    ///
    /// # Errors
    /// [`StateError`]. After damage, the entry can be applied again unless [`Backend::is_poisoned`].
    pub fn apply(
        &mut self,
        entry: &Entry,
        answered_here: impl Fn(u64) -> bool,
    ) -> Result<Applied, StateError> {
        if entry.index <= self.progress.index {
            return Ok(Applied {
                request_id: 0,
                outcome: Ok(Response::Empty),
                effects: Vec::new(),
                changes: Changes::default(),
                operation: None,
            });
        }
        if entry.index != self.progress.index + 1 {
            return Err(StateError::BadEntry {
                index: entry.index,
                reason: format!("the last entry applied is {}", self.progress.index),
            });
        }
        let before = self.store.current_revision();
        let applied = match EntryType::try_from(entry.entry_type) {
            Ok(EntryType::EntryNormal) => self.apply_normal(entry, answered_here)?,
            Ok(EntryType::EntryConfChange) => self.apply_conf_change(entry)?,
            _ => {
                return Err(StateError::BadEntry {
                    index: entry.index,
                    reason: format!("its type is {}", entry.entry_type),
                });
            }
        };
        // Watchers get every revision, and only after readers can see it.
        let changes = &applied.changes;
        let announced = if changes.events.is_empty() {
            before
        } else {
            changes.revision
        };
        let visible = self.store.current_revision();
        invariant!(
            announced == visible,
            "after entry {}, watchers are at revision {announced} and readers at {visible}",
            entry.index
        );
        self.progress = AppliedPosition {
            index: entry.index,
            term: entry.term,
        };
        Ok(applied)
    }

    fn apply_normal(
        &mut self,
        entry: &Entry,
        answered_here: impl Fn(u64) -> bool,
    ) -> Result<Applied, StateError> {
        if entry.data.is_empty() {
            return Ok(applied_without_request(vec![Effect::FirstCommitInTerm]));
        }
        // The struct takes more than a kilobyte, so it is decoded in place.
        let mut request = InternalRaftRequest::default();
        let Err(error) = request.merge(entry.data.clone()) else {
            return self.apply_request(&request, entry, answered_here);
        };
        let applied = read_unusual_request(&entry.data, |request| {
            // Only etcd proposes a deeper one. No client of this member waits for that response, which needs as large a stack.
            let may_be_own = request.txn.as_ref().is_some_and(has_client_depth);
            let mut applied =
                self.apply_request(&request, entry, |id| may_be_own && answered_here(id))?;
            if !may_be_own && let Ok(Response::Txn(response)) = &mut applied.outcome {
                response.responses.clear();
            }
            Ok(applied)
        });
        applied.unwrap_or_else(|| self.apply_v2(entry, Some(error)))
    }

    fn apply_request(
        &mut self,
        request: &InternalRaftRequest,
        entry: &Entry,
        answered_here: impl Fn(u64) -> bool,
    ) -> Result<Applied, StateError> {
        if !has_content(request) {
            return self.apply_v2(entry, None);
        }
        let request_id = match (&request.header, request.id) {
            (Some(header), 0) => header.id,
            (_, id) => id,
        };
        let operation = operation(request);
        let (outcome, effects) = self.dispatch(request, entry, !answered_here(request_id))?;
        let outcome = match self.response_damage.take() {
            Some(reason) => Err(RequestError::Damaged(reason).into()),
            None => outcome,
        };
        Ok(Applied {
            request_id,
            outcome,
            effects,
            changes: std::mem::take(&mut self.changes),
            operation: Some(operation),
        })
    }

    /// Applies a request of the version-2 API, which logs of etcd up to 3.5 contain. Only two kinds of them concern
    /// the cluster.
    fn apply_v2(
        &mut self,
        entry: &Entry,
        error: Option<prost::DecodeError>,
    ) -> Result<Applied, StateError> {
        match decode_v2_request(&entry.data) {
            Some(V2Request::SetAttributes {
                id,
                name,
                client_urls,
            }) => Ok(applied_without_request(self.set_attributes(
                id,
                name,
                client_urls,
            ))),
            Some(V2Request::SetVersion(version)) => {
                self.cluster.set_version(version);
                self.persist_cluster();
                Ok(applied_without_request(vec![Effect::ClusterAttributes]))
            }
            Some(V2Request::Ignored(what)) => {
                Ok(applied_without_request(vec![Effect::Ignored(what)]))
            }
            None => Err(StateError::BadEntry {
                index: entry.index,
                reason: error.map_or_else(
                    || "it holds no known request".to_owned(),
                    |error| error.to_string(),
                ),
            }),
        }
    }

    #[allow(clippy::type_complexity)] // a response and its effects, which the caller stores in `Applied`
    fn dispatch(
        &mut self,
        request: &InternalRaftRequest,
        entry: &Entry,
        skip_ranges: bool,
    ) -> Result<(Result<Response, ApplyError>, Vec<Effect>), StateError> {
        if let Some(set) = &request.cluster_version_set {
            return self.set_cluster_version(set, entry.index);
        }
        if let Some(set) = &request.cluster_member_attr_set {
            return Ok((Ok(Response::Empty), self.publish(set, entry.index)?));
        }
        if let Some(set) = &request.downgrade_info_set {
            self.cluster.set_downgrade(DowngradeInfo {
                target_version: if set.enabled {
                    set.ver.clone()
                } else {
                    String::new()
                },
                enabled: set.enabled,
            });
            self.persist_cluster();
            return Ok((Ok(Response::Empty), vec![Effect::ClusterAttributes]));
        }
        if request.downgrade_version_test.is_some() {
            return Ok((Ok(Response::Empty), Vec::new()));
        }
        if let Some(alarm) = &request.alarm {
            let alarms = self.alarms.apply(alarm, &self.backend);
            return Ok((
                Ok(Response::Alarm(pb::AlarmResponse {
                    header: None,
                    alarms,
                })),
                Vec::new(),
            ));
        }
        if let Some(checkpoint) = &request.lease_checkpoint {
            let persist = self.config.lease_checkpoint_persist
                || self
                    .cluster
                    .version
                    .is_some_and(|v| v >= Version::new(3, 6, 0));
            for point in &checkpoint.checkpoints {
                self.lessor
                    .checkpoint(point.id, point.remaining_ttl, persist, &self.backend);
            }
            return Ok((
                Ok(Response::LeaseCheckpoint(
                    pb::LeaseCheckpointResponse::default(),
                )),
                Vec::new(),
            ));
        }
        let corrupt = self.alarms.is_raised(AlarmType::Corrupt);
        let capped = self.alarms.is_raised(AlarmType::Nospace)
            && !(injected_bug!("alarm-differs") && self.config.member_id.0.is_multiple_of(3));
        let mut effects = Vec::new();
        // Check in etcd's order: corruption, space, permission, then the request itself.
        let outcome = if let Some(put) = &request.put {
            if corrupt {
                Err(ApplyError::Corrupt)
            } else if capped {
                Err(ApplyError::NoSpace)
            } else {
                let fits = self.fits(kv::put_cost(put));
                self.permit_with_leases(request, |may| may.put(put))
                    .and_then(|()| self.put(put))
                    .inspect(|_| alarm_unless(fits, &mut effects))
            }
        } else if let Some(txn) = &request.txn {
            let cost = kv::txn_cost(txn);
            if corrupt {
                Err(ApplyError::Corrupt)
            } else if capped && cost > 0 {
                Err(ApplyError::NoSpace)
            } else {
                let fits = self.fits(cost);
                self.permit_with_leases(request, |may| may.txn(txn))
                    .and_then(|()| self.txn(txn, skip_ranges))
                    .inspect(|_| alarm_unless(fits, &mut effects))
            }
        } else if let Some(grant) = &request.lease_grant {
            if corrupt {
                Err(ApplyError::Corrupt)
            } else if capped {
                Err(ApplyError::NoSpace)
            } else {
                let fits = self.fits(kv::LEASE_GRANT_COST);
                self.grant(grant, &mut effects)
                    .inspect(|_| alarm_unless(fits, &mut effects))
            }
        } else if let Some(delete) = &request.delete_range {
            self.unless_corrupt(corrupt, |state| {
                state.permit_with_leases(request, |may| may.delete_range(delete))?;
                state.delete_range(delete)
            })
        } else if let Some(range) = &request.range {
            self.unless_corrupt(corrupt, |state| {
                state.permit(request, |auth, auth_info| {
                    auth.is_range_permitted(auth_info, &range.key, &range.range_end)
                })?;
                Ok(Response::Range(kv::range(&state.store, range)?))
            })
        } else if let Some(compaction) = &request.compaction {
            self.unless_corrupt(corrupt, |state| {
                Ok(Response::Compaction(
                    kv::compact(&state.store, compaction)?,
                    compaction.physical,
                ))
            })
        } else if let Some(revoke) = &request.lease_revoke {
            self.unless_corrupt(corrupt, |state| {
                state.permit_with_leases(request, |may| may.lease(revoke.id))?;
                state.revoke(revoke.id, &mut effects)
            })
        } else if let Some(outcome) = self.auth_request(request, entry, &mut effects) {
            outcome
        } else {
            return Err(StateError::BadEntry {
                index: entry.index,
                reason: "it holds no request that this version knows".to_owned(),
            });
        };
        if let Err(ApplyError::Request(RequestError::Damaged(reason))) = &outcome {
            return Err(StateError::Damaged(ReadError(reason.clone())));
        }
        Ok((outcome, effects))
    }

    fn unless_corrupt(
        &mut self,
        corrupt: bool,
        run: impl FnOnce(&mut Self) -> Result<Response, ApplyError>,
    ) -> Result<Response, ApplyError> {
        if corrupt {
            Err(ApplyError::Corrupt)
        } else {
            run(self)
        }
    }

    /// Whether the database file has space for a request of this cost. This differs between members, so it may only
    /// affect the response.
    fn fits(&self, cost: u64) -> bool {
        match self.config.quota_bytes {
            Some(quota) if cost > 0 => self.backend.size() + cost < quota,
            _ => true,
        }
    }

    fn respond(&mut self, response: Response, deferred: kv::Deferred) -> Response {
        self.response_damage = deferred.damage().map(str::to_owned);
        response.with(deferred)
    }

    fn put(&mut self, request: &pb::PutRequest) -> Result<Response, ApplyError> {
        let mut deferred = kv::Deferred::default();
        let mut put = || {
            kv::apply_put(
                &self.store,
                request,
                &mut self.lessor.together(),
                &mut deferred,
            )
        };
        let (mut response, mut changes) = put()?;
        if injected_bug!("apply-twice") && self.progress.index.0.is_multiple_of(64) {
            (response, changes) = put()?;
        }
        self.changes = changes;
        Ok(self.respond(Response::Put(response), deferred))
    }

    fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> Result<Response, ApplyError> {
        let mut deferred = kv::Deferred::default();
        let (response, changes) = kv::apply_delete_range(
            &self.store,
            request,
            &mut self.lessor.together(),
            &mut deferred,
        )?;
        self.changes = changes;
        Ok(self.respond(Response::DeleteRange(response), deferred))
    }

    fn txn(&mut self, request: &pb::TxnRequest, skip_ranges: bool) -> Result<Response, ApplyError> {
        let mut deferred = kv::Deferred::default();
        let wanted = (!skip_ranges).then_some(&mut deferred);
        let (response, changes) =
            kv::apply_txn(&self.store, request, &mut self.lessor.together(), wanted)?;
        self.changes = changes;
        Ok(self.respond(Response::Txn(response), deferred))
    }

    fn grant(
        &mut self,
        request: &pb::LeaseGrantRequest,
        effects: &mut Vec<Effect>,
    ) -> Result<Response, ApplyError> {
        use ferrite_mvcc::LeaseAttachments as _;
        if request.id == 0 {
            return Err(ApplyError::LeaseNotFound);
        }
        if request.ttl > TTL_MAX_SECONDS {
            return Err(ApplyError::LeaseTtlTooLarge);
        }
        if self.lessor.exists(request.id) {
            return Err(ApplyError::LeaseExists);
        }
        let ttl = request.ttl.max(self.config.lease_ttl_min_seconds);
        self.lessor.grant(request.id, ttl, &self.backend);
        effects.push(Effect::LeaseGranted {
            id: request.id,
            ttl_seconds: ttl,
        });
        Ok(Response::LeaseGrant(pb::LeaseGrantResponse {
            header: Some(self.header()),
            id: request.id,
            ttl,
            error: String::new(),
        }))
    }

    fn revoke(&mut self, id: i64, effects: &mut Vec<Effect>) -> Result<Response, ApplyError> {
        let Some(keys) = self.lessor.keys(id) else {
            return Err(ApplyError::LeaseNotFound);
        };
        // The lease goes first: no reader may find it with a part of its keys, or after their deletion.
        self.lessor.remove(id, &self.backend);
        if !keys.is_empty() && !injected_bug!("revoke-leaves-keys") {
            let mut txn = self.store.write();
            for key in &keys {
                txn.delete_range(key, &[], &mut self.lessor);
            }
            self.changes = txn.end();
        }
        effects.push(Effect::LeaseRevoked(id));
        let header = Some(self.header());
        Ok(Response::LeaseRevoke(
            pb::LeaseRevokeResponse { header },
            keys,
        ))
    }

    fn header(&self) -> pb::ResponseHeader {
        pb::ResponseHeader {
            revision: self.store.current_revision(),
            ..pb::ResponseHeader::default()
        }
    }

    fn set_cluster_version(
        &mut self,
        set: &membershippb::ClusterVersionSetRequest,
        index: LogIndex,
    ) -> Result<(Result<Response, ApplyError>, Vec<Effect>), StateError> {
        let Ok(version) = set.ver.parse::<Version>() else {
            return Err(StateError::BadEntry {
                index,
                reason: format!("it sets the cluster version to {:?}", set.ver),
            });
        };
        self.cluster.set_version(version);
        self.persist_cluster();
        Ok((Ok(Response::Empty), vec![Effect::ClusterAttributes]))
    }

    fn apply_conf_change(&mut self, entry: &Entry) -> Result<Applied, StateError> {
        let change =
            ConfChange::decode(entry.data.clone()).map_err(|error| StateError::BadEntry {
                index: entry.index,
                reason: format!("its membership change cannot be decoded: {error}"),
            })?;
        if ferrite_membership::ConfChangeContext::from_json(&change.context)
            .is_ok_and(|it| it.is_promote)
        {
            self.check_member(entry.index, change.node_id)?;
        }
        let request_id = change.id;
        if let Err(refusal) = self.cluster.validate_conf_change(&change) {
            if self.cluster.note_refusal(&change) {
                let key = bucket::refused_key(change.node_id);
                self.backend.put(Bucket::Cluster, &key, b"refused");
            }
            // Report the refused change to raft too, because raft holds back the next change until then.
            let empty = ConfChange {
                node_id: MemberId::NONE,
                ..change
            };
            return Ok(Applied {
                request_id,
                outcome: Err(refusal.into()),
                effects: vec![Effect::ConfChange(empty)],
                changes: Changes::default(),
                operation: None,
            });
        }
        let id = change.node_id;
        invariant!(
            !self.cluster.removed.contains(&id),
            "entry {} uses the removed ID {id:x}",
            entry.index
        );
        let with_successor: Vec<MemberId> = self.cluster.successors.keys().copied().collect();
        let done =
            self.cluster
                .apply_conf_change(&change)
                .map_err(|error| StateError::BadEntry {
                    index: entry.index,
                    reason: error.to_string(),
                })?;
        let mut effects = vec![Effect::ConfChange(change.clone())];
        match &done {
            Change::Removed(id) => {
                invariant!(
                    self.cluster.removed.contains(id) && self.cluster.member(*id).is_none(),
                    "the removed ID {id:x} can be used again"
                );
                let key = bucket::member_key(*id);
                self.backend.delete(Bucket::Members, &key);
                self.persist_removed(*id);
                if *id == self.config.member_id {
                    effects.push(Effect::RemovedSelf);
                }
            }
            Change::Added(member) | Change::Updated(member) => self.persist_member(member.id),
            Change::Promoted(id) => self.persist_member(*id),
        }
        for id in with_successor {
            self.persist_removed(id);
        }
        effects.push(Effect::Membership(done));
        Ok(Applied {
            request_id,
            outcome: Ok(Response::Members {
                index: entry.index,
                members: self.cluster.members.values().map(Into::into).collect(),
            }),
            effects,
            changes: Changes::default(),
            operation: None,
        })
    }

    /// A member that went on without a voter would count a wrong quorum.
    fn check_member(&self, index: LogIndex, id: MemberId) -> Result<(), StateError> {
        // A recovery replays without a limit, and makes a new membership anyway.
        if !self.cluster.has_missed(id) || self.cluster.max_learners == usize::MAX {
            return Ok(());
        }
        let reason = format!(
            "other members have added {id:x}, and this one has not, probably because their --max-learners differed. Its replacement needs the value that they had then"
        );
        Err(StateError::BadEntry { index, reason })
    }

    fn publish(
        &mut self,
        set: &ferrite_proto::membershippb::ClusterMemberAttrSetRequest,
        index: LogIndex,
    ) -> Result<Vec<Effect>, StateError> {
        // Any other unknown ID may be that of a stranger, which must not end this member.
        if self.cluster.refused_voters.contains(&set.member_id) {
            self.check_member(index, set.member_id)?;
        }
        let attributes = set.member_attributes.clone().unwrap_or_default();
        Ok(self.set_attributes(set.member_id, attributes.name, attributes.client_urls))
    }

    fn set_attributes(
        &mut self,
        id: MemberId,
        name: String,
        client_urls: Vec<String>,
    ) -> Vec<Effect> {
        match self.cluster.set_attributes(id, name, client_urls) {
            Ok(()) => {
                self.persist_member(id);
                vec![Effect::ClusterAttributes]
            }
            Err(error) => vec![Effect::Ignored(format!(
                "attributes of member {id:x}: {error}; compare `etcdctl member list` at each member"
            ))],
        }
    }

    fn persist_removed(&self, id: MemberId) {
        let value = bucket::removed_value(self.cluster.successors.get(&id));
        self.backend
            .put(Bucket::MembersRemoved, &bucket::member_key(id), &value);
    }

    fn persist_member(&self, id: MemberId) {
        if let Some(member) = self.cluster.member(id) {
            self.backend.put(
                Bucket::Members,
                &bucket::member_key(id),
                &bucket::member_value(member),
            );
        }
    }

    fn persist_cluster(&self) {
        if let Some(version) = self.cluster.version {
            self.backend.put(
                Bucket::Cluster,
                bucket::CLUSTER_VERSION_KEY.as_bytes(),
                &bucket::version_value(version),
            );
        }
        let kept = self.cluster.downgrade.as_ref();
        if let Some(downgrade) = kept.filter(|_| !injected_bug!("downgrade-unsaved")) {
            self.backend.put(
                Bucket::Cluster,
                bucket::DOWNGRADE_KEY.as_bytes(),
                &bucket::downgrade_value(downgrade),
            );
        }
    }
}

fn applied_without_request(effects: Vec<Effect>) -> Applied {
    Applied {
        request_id: 0,
        outcome: Ok(Response::Empty),
        effects,
        changes: Changes::default(),
        operation: None,
    }
}

/// Asks for the alarm after a write that exceeds this member's quota. Every member has executed that write, so it succeeds.
fn alarm_unless(fits: bool, effects: &mut Vec<Effect>) {
    if !fits {
        effects.push(Effect::RaiseNoSpace);
    }
}

/// Whether a request has content besides ID and header. A version-2 request decodes to an empty one.
fn has_content(request: &InternalRaftRequest) -> bool {
    // Check the common requests first: comparing the whole struct costs more than applying a put.
    if request.put.is_some() || request.txn.is_some() || request.delete_range.is_some() {
        return true;
    }
    let envelope = InternalRaftRequest {
        id: request.id,
        header: request.header.clone(),
        ..InternalRaftRequest::default()
    };
    envelope != *request
}

/// Encodes the ConfState as the JSON that etcd stores in the `meta` bucket.
pub fn conf_state_json(state: &ConfState) -> String {
    fn list(out: &mut String, name: &str, ids: &[MemberId]) {
        if !ids.is_empty() {
            let ids: Vec<String> = ids.iter().map(MemberId::to_string).collect();
            out.push_str(&format!("\"{name}\":[{}],", ids.join(",")));
        }
    }
    let mut out = String::from("{");
    list(&mut out, "voters", &state.voters);
    list(&mut out, "learners", &state.learners);
    list(&mut out, "voters_outgoing", &state.voters_outgoing);
    list(&mut out, "learners_next", &state.learners_next);
    out.push_str(&format!("\"auto_leave\":{}}}", state.auto_leave));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conf_state_is_written_as_etcd_writes_it() {
        let state = ConfState {
            voters: vec![MemberId(7_383_792_418_829_112_008)],
            ..ConfState::default()
        };
        assert_eq!(
            conf_state_json(&state),
            r#"{"voters":[7383792418829112008],"auto_leave":false}"#
        );
    }
}
