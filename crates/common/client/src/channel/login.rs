//! Authentication: fetches a token with the user's name and password, and fetches a new one when a server rejects it.
//! A token from the configuration is never replaced.

use std::pin::Pin;
use std::sync::Arc;

use ferrite_cli::secret::Secret;
use ferrite_proto::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient};
use http::header::AUTHORIZATION;
use http::request::Parts;
use tonic::Status;

use super::{Channel, Shared, TOKEN};
use crate::error::ServerError;

/// Maximum number of tokens fetched for one call. A server that rejects more new tokens is broken.
pub(super) const LOGINS_MAX: usize = 100;
/// Path of the call that fetches a token. It needs none itself.
const PATH: &str = "/etcdserverpb.Auth/Authenticate";

/// Whether a login can replace the token of this call. It cannot replace one that the call has brought, as from the client of a proxy.
pub(super) fn can_help(call: &Parts) -> bool {
    let has_own = call.headers.contains_key(TOKEN) || call.headers.contains_key(AUTHORIZATION);
    !has_own && call.uri.path() != PATH
}

/// User name and password.
#[derive(Clone)]
pub(super) struct Credentials {
    name: String,
    password: Secret,
}

type Login<'a> = Pin<Box<dyn Future<Output = Result<(), Status>> + Send + 'a>>;

impl Channel {
    /// Logs in as a user, now and whenever the token becomes invalid.
    pub(crate) async fn log_in_as(&self, name: &str, password: &str) -> Result<(), Status> {
        let credentials = Credentials {
            name: name.to_owned(),
            password: password.into(),
        };
        self.shared.set_credentials(Some(credentials));
        self.shared.log_in().await
    }

    /// Uses the credentials and the token of another channel.
    pub(crate) fn share_login(&self, other: &Self) {
        self.shared.set_credentials(other.shared.credentials());
        self.set_token(other.token());
    }
}

impl Shared {
    fn set_credentials(&self, credentials: Option<Credentials>) {
        *self.credentials.write() = credentials;
    }

    fn credentials(&self) -> Option<Credentials> {
        self.credentials.read().clone()
    }

    /// Fetches a token if there are credentials. If authentication is disabled, clears the token.
    pub(super) fn log_in(self: &Arc<Self>) -> Login<'_> {
        let credentials = self.credentials();
        Box::pin(async move {
            let Some(Credentials { name, password }) = credentials else {
                return Ok(());
            };
            let channel = Channel {
                shared: Arc::clone(self),
            };
            let password = password.expose().to_owned();
            let request = AuthenticateRequest { name, password };
            match AuthClient::new(channel.clone()).authenticate(request).await {
                Ok(response) => channel.set_token(Some(response.into_inner().token)),
                Err(status) if ServerError::AuthNotEnabled.is(&status) => channel.set_token(None),
                Err(status) => return Err(status),
            }
            Ok(())
        })
    }

    /// Whether a new token or another attempt may succeed after this error.
    pub(super) fn refuses_token(&self, status: &Status) -> bool {
        if self.config.token.is_some() {
            return false;
        }
        (ServerError::NoUser.is(status) && self.credentials().is_some())
            || ServerError::InvalidToken.is(status)
            || ServerError::OldAuthRevision.is(status)
    }
}
