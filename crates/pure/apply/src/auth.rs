//! Requests about users and roles, and the permission checks of all other requests.

use std::sync::Arc;

use ferrite_auth::{AuthInfo, AuthResponse, Checker, Error, State, Store};
use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Version;
use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::raftpb::Entry;

use crate::applier::{Applier, AssignedToken, Effect};
use crate::error::ApplyError;
use crate::known_fields::original_string;
use crate::response::Response;

/// The user and auth revision of a request. A request from before etcd 3.0 has no header and thus no user.
pub(crate) fn caller(request: &InternalRaftRequest) -> AuthInfo {
    request
        .header
        .as_ref()
        .map_or_else(AuthInfo::default, |header| AuthInfo {
            username: header.username.clone(),
            revision: header.auth_revision,
        })
}

/// Whether a request may change users or roles, or whether rights are checked.
pub fn changes_rights(request: &InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
        || request.auth_role_delete.is_some()
}

/// Whether only root may make this request. Other requests are checked by the keys or leases that they concern.
fn needs_admin(request: &InternalRaftRequest) -> bool {
    changes_rights(request) || request.auth_user_list.is_some() || request.auth_role_list.is_some()
}

/// From this cluster version on, tokens contain the index before that of their entry, as in etcd since 3.5.3.
const PREVIOUS_INDEX_TOKENS_SINCE: Version = Version::new(3, 6, 0);

impl Applier {
    /// Takes over the users and roles of an installed database.
    pub(crate) fn replace_auth(own: &mut Store, incoming: &Store) {
        if !injected_bug!("users-stay-at-install") {
            own.replace(incoming);
        }
    }

    /// Checks the permission for a request on keys or leases. Costs nothing while authentication is disabled.
    pub(crate) fn permit(
        &self,
        request: &InternalRaftRequest,
        check: impl FnOnce(&State, &AuthInfo) -> Result<(), Error>,
    ) -> Result<(), ApplyError> {
        let view = self.auth.view();
        let lets_through =
            injected_bug!("auth-differs") && self.config.member_id.0.is_multiple_of(3);
        if !view.enabled() || lets_through {
            return Ok(());
        }
        Ok(check(&view.state(), &caller(request))?)
    }

    /// Like [`Applier::permit`], for checks that need the keys of leases.
    pub(crate) fn permit_with_leases(
        &self,
        request: &InternalRaftRequest,
        check: impl FnOnce(&Checker<'_, &dyn Fn(i64) -> Option<Vec<Arc<[u8]>>>>) -> Result<(), Error>,
    ) -> Result<(), ApplyError> {
        let keys = |id| self.lessor().keys(id);
        self.permit(request, |state, auth_info| {
            check(&Checker::new(state, auth_info, &keys))
        })
    }

    /// Applies a request about users, roles or authentication. Returns `None` for any other request.
    pub(crate) fn auth_request(
        &mut self,
        request: &InternalRaftRequest,
        entry: &Entry,
        effects: &mut Vec<Effect>,
    ) -> Option<Result<Response, ApplyError>> {
        let auth_info = caller(request);
        if needs_admin(request)
            && let Err(error) = self.auth.view().state().is_admin_permitted(&auth_info)
        {
            return Some(Err(error.into()));
        }
        // Each request names its user or role in field 1. One that names both has the role in field 2.
        let [name, role] = [1, 2].map(|number| original_string(&entry.data, number));
        let index = entry.index;
        let token_index = match self.cluster().version {
            Some(version) if version >= PREVIOUS_INDEX_TOKENS_SINCE => index - 1,
            _ => index,
        };
        let (store, backend) = (&mut self.auth, &self.backend);
        let done = |()| AuthResponse::Done;
        let outcome = if request.auth_enable.is_some() {
            store.enable(backend).map(done)
        } else if request.auth_disable.is_some() {
            store.disable(backend);
            Ok(AuthResponse::Done)
        } else if request.auth_status.is_some() {
            Ok(store.status())
        } else if let Some(asked) = &request.authenticate {
            let answer = match asked.name.as_bytes() == name {
                true => store.authenticate(asked, token_index.0),
                // The token of a user whose name is not UTF-8 is valid only at etcd.
                false => Err(Error::AuthFailed),
            };
            if let Ok(AuthResponse::Authenticated {
                user,
                prefix,
                index,
                revision,
            }) = &answer
            {
                effects.push(Effect::TokenAssigned(AssignedToken {
                    user: user.clone(),
                    prefix: prefix.clone(),
                    index: LogIndex(*index),
                    auth_revision: *revision,
                }));
            }
            answer
        } else if let Some(asked) = &request.auth_user_add {
            store.user_add(name, asked, index.0, backend).map(done)
        } else if request.auth_user_delete.is_some() {
            store.user_delete(name, backend).map(done)
        } else if let Some(asked) = &request.auth_user_change_password {
            store
                .user_change_password(name, asked, index.0, backend)
                .map(done)
        } else if request.auth_user_grant_role.is_some() {
            store.user_grant_role(name, role, backend).map(done)
        } else if request.auth_user_get.is_some() {
            store.user_get(name, &auth_info)
        } else if request.auth_user_revoke_role.is_some() {
            store.user_revoke_role(name, role, backend).map(done)
        } else if request.auth_role_add.is_some() {
            store.role_add(name, backend).map(done)
        } else if let Some(asked) = &request.auth_role_grant_permission {
            store.role_grant_permission(name, asked, backend).map(done)
        } else if request.auth_role_get.is_some() {
            store.role_get(name, &auth_info)
        } else if let Some(asked) = &request.auth_role_revoke_permission {
            store.role_revoke_permission(name, asked, backend).map(done)
        } else if request.auth_role_delete.is_some() {
            store.role_delete(name, backend).map(done)
        } else if request.auth_user_list.is_some() {
            Ok(store.user_list())
        } else if request.auth_role_list.is_some() {
            Ok(store.role_list())
        } else {
            return None;
        };
        let revision = self.store().current_revision();
        Some(match outcome {
            Ok(answer) => Ok(Response::Auth { revision, answer }),
            Err(error) => Err(error.into()),
        })
    }
}
