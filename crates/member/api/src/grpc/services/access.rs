//! Permission checks that the services make before they act for a caller.

use std::sync::Arc;

use ferrite_apply::Response as Applied;
use ferrite_auth::{AuthInfo, Checker, Error as AuthError, ROOT, State};
use ferrite_membership::Version;
use ferrite_node::Error;
use ferrite_node::admission::limits::{Demand, Reservation};
use ferrite_node::handle::decision::ANY_AUTH_REVISION;
use ferrite_node::state::ProposalStage;
use ferrite_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use futures_util::FutureExt as _;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::{LocalMember, audited};
use crate::grpc::credentials::Caller;
use crate::grpc::{headers, status};
use ferrite_telemetry::call_record::Stage;
use ferrite_telemetry::spans;

/// Checks permissions on leases.
pub type LeaseChecker<'a> = Checker<'a, &'a dyn Fn(i64) -> Option<Vec<Arc<[u8]>>>>;

/// Permission to read, as checked before the read.
#[must_use = "what was read may be given out only if users and roles are still the same"]
pub struct ReadPermission {
    /// Auth revision of the check. 0 for callers whose permissions cannot change.
    revision: u64,
}

impl ReadPermission {
    /// Confirms the permission. Must be called after the read, and before its result or error is returned.
    ///
    /// # Errors
    /// Fails if users or roles changed since the check.
    pub fn still_holds(&self, member: &LocalMember) -> Result<(), Status> {
        if self.revision != 0 && self.revision != member.node.auth().revision() {
            return Err(status::auth(AuthError::OldRevision));
        }
        Ok(())
    }
}

/// A certificate without a common name passes, because the gRPC proxy has one.
fn user_exists(state: &State, who: &AuthInfo) -> Result<(), AuthError> {
    match state.is_admin_permitted(who) {
        Err(AuthError::UserEmpty) if who.revision == 0 => Err(AuthError::UserEmpty),
        Err(AuthError::UserNotFound) => Err(AuthError::PermissionDenied),
        _ => Ok(()),
    }
}

impl LocalMember {
    async fn auth_info(&self, caller: &Caller) -> Result<Option<AuthInfo>, Error> {
        if caller.is_authorized() {
            // Every member checks the user of an entry. The call's record keeps the client's user.
            return Ok(self.node.auth().enabled().then(|| AuthInfo {
                username: ROOT.into(),
                revision: ANY_AUTH_REVISION,
            }));
        }
        let auth_info = self.authenticator.auth_info(&self.node, caller).await?;
        if let Some(auth_info) = &auth_info {
            caller.record().set_user(&auth_info.name());
        }
        Ok(auth_info)
    }

    /// Returns the caller's user in a form that outlasts its token, for [`LocalMember::may_still_read`].
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn lasting_user(&self, caller: &Caller) -> Result<AuthInfo, Status> {
        let user = self.authorize(caller, |_, _| Ok(())).await?;
        Ok(AuthInfo {
            revision: ANY_AUTH_REVISION,
            ..user
        })
    }

    /// Checks that the present roles of that user permit a read of `key`.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub fn may_still_read(&self, user: &AuthInfo, key: &[u8]) -> Result<(), Status> {
        let state = self.node.auth().state();
        (state.is_range_permitted(user, key, &[])).map_err(status::auth)
    }

    /// Tells the call's record the user, if this takes no waiting. For a call that was refused before its user was needed.
    pub fn identify(&self, caller: &Caller) {
        let _unknown = self.auth_info(caller).now_or_never();
    }

    /// Lets a leader apply the changes of users and roles that a follower may have acknowledged. For calls whose rights are checked
    /// only against the state of this member.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn refresh_rights(&self) -> Result<(), Status> {
        let index = self.node.status().rights_index();
        if index <= self.node.published().position().index {
            return Ok(());
        }
        // Boxed, so that the futures of the calls stay small.
        let applied = Box::pin(self.node.catch_up_as_leader(index)).await;
        applied.map_err(|error| status::status(&error))
    }

    /// Makes `clientv3` open a stream again, for which it logs in, if this member has restarted since the last login. For the usual
    /// error it would end its watchers for good. Other clients send no version, and need that error.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn check_stream_token(
        &self,
        metadata: &MetadataMap,
        caller: &Caller,
    ) -> Result<(), Status> {
        if metadata.as_ref().contains_key(&headers::CLIENT_API_VERSION)
            && self
                .authenticator
                .has_just_forgotten(&self.node, caller)
                .await
        {
            return Err(Status::unavailable(
                "etcdserver: this member has restarted, and does not know the auth token",
            ));
        }
        Ok(())
    }

    /// Requires any authenticated user. Allows every caller while authentication is disabled.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn require_user(&self, caller: &Caller) -> Result<(), Status> {
        if !self.node.auth().enabled() {
            return Ok(());
        }
        match self.auth_info(caller).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(status::auth(AuthError::UserEmpty)),
            Err(error) => Err(status::status(&error)),
        }
    }

    /// Like [`LocalMember::require_user`], but refuses a certificate whose name is no user, such as that of a deleted one.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn require_existing_user(&self, caller: &Caller) -> Result<(), Status> {
        match self.node.auth().enabled() {
            true => self.authorize(caller, user_exists).await.map(drop),
            false => Ok(()),
        }
    }

    /// Requires the root role. Allows every caller while authentication is disabled.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn require_admin(&self, caller: &Caller) -> Result<(), Status> {
        self.refresh_rights().await?;
        let auth_info = self.auth_info(caller).await;
        let auth_info = auth_info.map_err(|error| status::status(&error))?;
        let state = self.node.auth().state();
        state
            .is_admin_permitted(&auth_info.unwrap_or_default())
            .map_err(status::auth)
    }

    /// Checks permission to read, before the read.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn authorize_read(
        &self,
        caller: &Caller,
        check: impl FnOnce(&State, &AuthInfo) -> Result<(), AuthError> + Send,
    ) -> Result<ReadPermission, Status> {
        if !self.node.auth().enabled() || caller.is_authorized() {
            return Ok(ReadPermission { revision: 0 });
        }
        caller.record().enter(Stage::Auth);
        let auth_info = self.authorize(caller, check).await?;
        Ok(ReadPermission {
            revision: auth_info.revision,
        })
    }

    /// Authenticates the caller and checks its permission once.
    async fn authorize(
        &self,
        caller: &Caller,
        check: impl FnOnce(&State, &AuthInfo) -> Result<(), AuthError> + Send,
    ) -> Result<AuthInfo, Status> {
        let auth_info = self.auth_info(caller).await;
        let auth_info = auth_info.map_err(|error| status::status(&error))?;
        let auth_info = auth_info.unwrap_or_default();
        check(&self.node.auth().state(), &auth_info).map_err(status::auth)?;
        Ok(auth_info)
    }

    /// Checks permission on leases on this member, without a Raft proposal. Unless authentication is disabled, the
    /// caller must be a user.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn authorize_leases(
        &self,
        caller: &Caller,
        check: impl FnOnce(&LeaseChecker<'_>) -> Result<(), AuthError> + Send,
    ) -> Result<ReadPermission, Status> {
        let auth = self.node.auth();
        if !auth.enabled() {
            return Ok(ReadPermission { revision: 0 });
        }
        let revision = auth.revision();
        let auth_info = self.auth_info(caller).await;
        let auth_info = auth_info.map_err(|error| status::status(&error))?;
        let auth_info = auth_info.ok_or_else(|| status::auth(AuthError::UserEmpty))?;
        let leases = self.node.leases();
        let state = auth.state();
        user_exists(&state, &auth_info).map_err(status::auth)?;
        check(&Checker::new(&state, &auth_info, &|id| leases.keys(id))).map_err(status::auth)?;
        // Root's permissions do not depend on users and roles.
        let root = state.enabled() && state.is_admin_permitted(&auth_info).is_ok();
        Ok(ReadPermission {
            revision: if root { 0 } else { revision },
        })
    }

    /// Proposes a request on behalf of the caller.
    pub fn propose<'a>(
        &'a self,
        caller: &'a Caller,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Applied, Status>> + Send + use<'a> {
        let record = caller.record();

        // Without authentication and limits, the request is encoded before the future is created: it is a large struct, and the
        // call should not hold it.
        let named = if self.node.auth().enabled() || self.limiter.is_some() {
            Err(Box::pin(self.propose_limited(caller, request)))
        } else {
            Ok(self.propose_for(caller, request))
        };
        async move {
            spans::event("Send raft proposal");
            let answer = match named {
                Ok(answer) => answer.await.map_err(|error| status::status(&error)),
                Err(answer) => answer.await,
            };
            spans::event("Receive raft result");
            record.enter(Stage::Respond);
            if let Ok(applied) = &answer {
                record.audit(|entry| audited::applied(entry, applied, &self.node));
            }
            answer
        }
    }

    /// Waits as `--limits-file` demands. The reservation must be kept until the request is answered.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn limit(&self, caller: &Caller, demand: Demand<'_>) -> Result<Reservation, Status> {
        let Some(limiter) = self.limiter.as_ref().filter(|_| !caller.is_authorized()) else {
            return Ok(Reservation::default());
        };
        // Boxed, so that calls on a member without limits stay small.
        Box::pin(async move {
            let auth_info = self.auth_info(caller).await;
            let auth_info = auth_info.map_err(|error| status::status(&error))?;
            let auth_info = auth_info.unwrap_or_default();
            // A request without permission fails later, and must not use up the rate of others.
            if self.node.auth().enabled()
                && !demand.is_permitted(&self.node.auth().state(), &auth_info)
            {
                return Ok(Reservation::default());
            }
            caller.record().enter(Stage::Limits);
            limiter.admit(&auth_info.name(), demand).await
        })
        .await
    }

    async fn propose_limited(
        &self,
        caller: &Caller,
        request: InternalRaftRequest,
    ) -> Result<Applied, Status> {
        let _reservation = match Demand::of_proposal(&request) {
            Some(demand) => self.limit(caller, demand).await?,
            None => Reservation::default(),
        };
        let answer = self.propose_as(caller, request).await;
        answer.map_err(|error| status::status(&error))
    }

    async fn propose_as(
        &self,
        caller: &Caller,
        mut request: InternalRaftRequest,
    ) -> Result<Applied, Error> {
        // Check this before the token, as in etcd.
        self.node.check_backlog(&request)?;
        caller.record().enter(Stage::Auth);
        if let Some(auth_info) = self.auth_info(caller).await? {
            // etcd up to 3.5.9 refuses an administrator's revocation with an old auth revision, and later releases execute it.
            let is_admin = || {
                self.node
                    .auth()
                    .state()
                    .is_admin_permitted(&auth_info)
                    .is_ok()
            };
            let may_differ =
                || self.node.published().cluster().version < Some(Version::new(3, 6, 0));
            let auth_revision = match request.lease_revoke.is_some() && may_differ() && is_admin() {
                true => ANY_AUTH_REVISION,
                false => auth_info.revision,
            };
            request.header = Some(RequestHeader {
                id: 0,
                username: auth_info.username,
                auth_revision,
            });
        }
        self.propose_for(caller, request).await
    }

    fn propose_for<'a>(
        &'a self,
        caller: &'a Caller,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Applied, Error>> + Send + use<'a> {
        let observe = |stage, at| {
            let stage = match stage {
                ProposalStage::Queue => Stage::Queue,
                ProposalStage::Commit => Stage::Commit,
                ProposalStage::Apply => Stage::Apply,
            };
            caller.record().enter_at(stage, at);
        };
        (self.node).propose_until(
            request,
            Some(caller.connection()),
            caller.deadline(),
            observe,
        )
    }
}
