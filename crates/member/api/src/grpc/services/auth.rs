//! `etcdserverpb.Auth`. Every request is a Raft proposal, even those that only read.

use ferrite_apply::{AuthAnswer as AuthResponse, Response as Applied};
use ferrite_auth::{Error as AuthError, check_name_length};
use ferrite_proto::etcdserverpb::auth_server::Auth;
use ferrite_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
    InternalAuthenticateRequest, InternalRaftRequest, ResponseHeader,
};
use tonic::{Request, Response, Status};

use super::{LocalMember, audited, unexpected_response};
use crate::grpc::credentials::{AuthenticatorError, Caller};
use crate::grpc::status;
use ferrite_telemetry::call_record::CallRecord;

/// Selects the field of a proposal that carries a message of this type.
type Field<T> = fn(&mut InternalRaftRequest) -> &mut Option<T>;
type Header = Option<ResponseHeader>;
/// The result of an applied proposal.
type Outcome = (Header, AuthResponse);

fn header_only(outcome: Outcome) -> Result<Header, Status> {
    match outcome {
        (header, AuthResponse::Done) => Ok(header),
        _ => Err(unexpected_response()),
    }
}

/// Implements `etcdserverpb.Auth`.
#[derive(Clone)]
pub struct AuthService {
    pub(crate) member: LocalMember,
}

impl AuthService {
    /// Runs the checks common to all calls, and returns the caller and its message.
    fn admit<T>(&self, request: Request<T>) -> Result<(Caller, T), Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        Ok((caller, request.into_inner()))
    }

    async fn propose<T>(
        &self,
        caller: &Caller,
        message: T,
        field: Field<T>,
    ) -> Result<Outcome, Status> {
        let mut request = InternalRaftRequest::default();
        *field(&mut request) = Some(message);
        caller
            .record()
            .audit(|entry| audited::auth_change(entry, &request));
        // The apply stage refuses such a name too, but its entry would end the members that run etcd.
        let user = request.auth_user_add.as_ref().map(|it| &it.name);
        if let Some(name) = user.or(request.auth_role_add.as_ref().map(|it| &it.name)) {
            check_name_length(name.as_bytes()).map_err(status::auth)?;
        }
        self.member.refresh_rights().await?;
        match self.member.propose(caller, request).await? {
            Applied::Auth { revision, answer } => Ok((Some(self.member.header(revision)), answer)),
            _ => Err(unexpected_response()),
        }
    }

    /// Admits a call and proposes its message unchanged.
    async fn call<T>(&self, request: Request<T>, field: Field<T>) -> Result<Outcome, Status> {
        let (caller, message) = self.admit(request)?;
        self.propose(&caller, message, field).await
    }

    /// Like [`AuthService::call`], for calls whose response is only a header.
    async fn change<T>(&self, request: Request<T>, field: Field<T>) -> Result<Header, Status> {
        header_only(self.call(request, field).await?)
    }

    /// Hashes a password and clears it, so that it does not reach the log.
    async fn take_hash(&self, password: &mut String) -> Result<String, Status> {
        let password = std::mem::take(password);
        let hashed = self.member.authenticator.hash_password(password).await;
        hashed.map_err(|error| status::authenticator(&error))
    }

    /// Checks a password and returns the auth revision of the check.
    async fn check_password(&self, name: &str, plain: &str) -> Result<u64, AuthenticatorError> {
        let known = self.member.node.auth().state().credentials(name)?;
        if self
            .member
            .authenticator
            .verify_password(known.hashed, plain)
            .await?
        {
            return Ok(known.revision);
        }
        tracing::info!("user-name" = name, "invalid password");
        Err(AuthError::AuthFailed.into())
    }
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<AuthEnableRequest>,
    ) -> Result<Response<AuthEnableResponse>, Status> {
        let header = self.change(request, |r| &mut r.auth_enable).await?;
        Ok(Response::new(AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<AuthDisableRequest>,
    ) -> Result<Response<AuthDisableResponse>, Status> {
        let header = self.change(request, |r| &mut r.auth_disable).await?;
        Ok(Response::new(AuthDisableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<AuthStatusRequest>,
    ) -> Result<Response<AuthStatusResponse>, Status> {
        let (header, AuthResponse::Status { enabled, revision }) =
            self.call(request, |r| &mut r.auth_status).await?
        else {
            return Err(unexpected_response());
        };
        Ok(Response::new(AuthStatusResponse {
            header,
            enabled,
            auth_revision: revision,
        }))
    }

    /// Checks the password on this member. The proposal only says that it was correct.
    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let record = CallRecord::of(&request);
        record.audit(|entry| entry.text("name", &request.get_ref().name));
        let (_, AuthenticateRequest { name, password }) = self.admit(request)?;
        let node = &self.member.node;
        let read = node.linearizable().await;
        read.map_err(|error| status::status(&error))?;
        loop {
            let checked = self.check_password(&name, &password).await;
            let revision = checked.map_err(|error| {
                if !status::is_not_enabled(&error) {
                    tracing::warn!(user = name.as_str(), error = %error, "invalid authentication was requested");
                }
                status::authenticator(&error)
            })?;
            let prefix = self.member.authenticator.generate_token_prefix();
            let request = InternalRaftRequest {
                authenticate: Some(InternalAuthenticateRequest {
                    name: name.clone(),
                    password: String::new(),
                    simple_token: prefix.map_err(|error| status::authenticator(&error))?,
                }),
                ..Default::default()
            };
            // Propose without a user: the caller may send an expired token while it asks for a new one.
            let applied = node.propose(request).await;
            let Applied::Auth {
                revision: store_revision,
                answer:
                    AuthResponse::Authenticated {
                        user,
                        revision: given_at,
                        prefix,
                        index,
                    },
            } = applied.map_err(|error| status::status(&error))?
            else {
                return Err(unexpected_response());
            };
            // If users changed since the check, try again: the password may have changed too.
            if revision == node.auth().revision() {
                record.set_user(&user);
                let token = self
                    .member
                    .authenticator
                    .issue_token(&user, given_at, &prefix, index);
                return Ok(Response::new(AuthenticateResponse {
                    header: Some(self.member.header(store_revision)),
                    token: token.map_err(|error| status::authenticator(&error))?,
                }));
            }
            tracing::info!("revision when password checked became stale; retrying");
        }
    }

    async fn user_add(
        &self,
        request: Request<AuthUserAddRequest>,
    ) -> Result<Response<AuthUserAddResponse>, Status> {
        let (caller, mut asked) = self.admit(request)?;
        if !asked.options.is_some_and(|options| options.no_password) {
            asked.hashed_password = self.take_hash(&mut asked.password).await?;
        }
        let applied = self.propose(&caller, asked, |r| &mut r.auth_user_add);
        let header = header_only(applied.await?)?;
        Ok(Response::new(AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<AuthUserGetRequest>,
    ) -> Result<Response<AuthUserGetResponse>, Status> {
        match self.call(request, |r| &mut r.auth_user_get).await? {
            (header, AuthResponse::Roles(roles)) => {
                Ok(Response::new(AuthUserGetResponse { header, roles }))
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn user_list(
        &self,
        request: Request<AuthUserListRequest>,
    ) -> Result<Response<AuthUserListResponse>, Status> {
        match self.call(request, |r| &mut r.auth_user_list).await? {
            (header, AuthResponse::Users(users)) => {
                Ok(Response::new(AuthUserListResponse { header, users }))
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn user_delete(
        &self,
        request: Request<AuthUserDeleteRequest>,
    ) -> Result<Response<AuthUserDeleteResponse>, Status> {
        let header = self.change(request, |r| &mut r.auth_user_delete).await?;
        Ok(Response::new(AuthUserDeleteResponse { header }))
    }

    /// If the password is empty, the hash in the request is used as it is.
    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Result<Response<AuthUserChangePasswordResponse>, Status> {
        let (caller, mut asked) = self.admit(request)?;
        if !asked.password.is_empty() {
            asked.hashed_password = self.take_hash(&mut asked.password).await?;
        }
        let applied = self.propose(&caller, asked, |r| &mut r.auth_user_change_password);
        let header = header_only(applied.await?)?;
        Ok(Response::new(AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<AuthUserGrantRoleRequest>,
    ) -> Result<Response<AuthUserGrantRoleResponse>, Status> {
        let header = self
            .change(request, |r| &mut r.auth_user_grant_role)
            .await?;
        Ok(Response::new(AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> Result<Response<AuthUserRevokeRoleResponse>, Status> {
        let header = self
            .change(request, |r| &mut r.auth_user_revoke_role)
            .await?;
        Ok(Response::new(AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<AuthRoleAddRequest>,
    ) -> Result<Response<AuthRoleAddResponse>, Status> {
        let header = self.change(request, |r| &mut r.auth_role_add).await?;
        Ok(Response::new(AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<AuthRoleGetRequest>,
    ) -> Result<Response<AuthRoleGetResponse>, Status> {
        match self.call(request, |r| &mut r.auth_role_get).await? {
            (header, AuthResponse::Permissions(perm)) => {
                Ok(Response::new(AuthRoleGetResponse { header, perm }))
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn role_list(
        &self,
        request: Request<AuthRoleListRequest>,
    ) -> Result<Response<AuthRoleListResponse>, Status> {
        match self.call(request, |r| &mut r.auth_role_list).await? {
            (header, AuthResponse::Roles(roles)) => {
                Ok(Response::new(AuthRoleListResponse { header, roles }))
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn role_delete(
        &self,
        request: Request<AuthRoleDeleteRequest>,
    ) -> Result<Response<AuthRoleDeleteResponse>, Status> {
        let header = self.change(request, |r| &mut r.auth_role_delete).await?;
        Ok(Response::new(AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<AuthRoleGrantPermissionResponse>, Status> {
        let (caller, grant) = self.admit(request)?;
        let propose = || {
            self.propose(&caller, grant.clone(), |r| {
                &mut r.auth_role_grant_permission
            })
        };
        let mut header = header_only(propose().await?)?;
        // The apply stage replaces only the first permission of a key, because members of etcd do. A revocation removes all
        // permissions of the range, so that the role keeps nothing but this grant.
        let state = self.member.node.auth().state();
        if let Some(given) = &grant.perm
            && state.outlasts_grant(&grant.name, given)
        {
            let revocation = AuthRoleRevokePermissionRequest {
                role: grant.name.clone(),
                key: given.key.clone(),
                range_end: given.range_end.clone(),
            };
            self.propose(&caller, revocation, |r| &mut r.auth_role_revoke_permission)
                .await?;
            header = header_only(propose().await?)?;
        }
        Ok(Response::new(AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<AuthRoleRevokePermissionResponse>, Status> {
        let header = self
            .change(request, |r| &mut r.auth_role_revoke_permission)
            .await?;
        Ok(Response::new(AuthRoleRevokePermissionResponse { header }))
    }
}
