//! Authenticates callers by token, password or certificate.
//!
//! This module only maps a call's credentials to a user. `ferrite-auth` decides what the user may do.

use crate::grpc::headers;
use crate::net::connection::CertificateName;
use ferrite_settings::auth::TokenProvider;
use ferrite_telemetry::call_record::CallRecord;
use ferrite_telemetry::slow_requests::RemoteAddr;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use ferrite_auth::{AuthInfo, Error as AuthError, password};
use ferrite_node::admission::queue::ConnectionId;
use ferrite_node::state::tokens::{TokenContext, TokenLookup};
use ferrite_node::{Error, Node};
use ferrite_proto::LogIndex;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use tokio::sync::Semaphore;

/// Number of letters in a simple token.
const PREFIX_LEN: usize = 16;
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// Maximum number of passwords being hashed or queued; more get `TooManyRequests`. At about 20 hashes per second and
/// core, a longer queue would outlast its callers.
const HASH_QUEUE_MAX: usize = 1_024;

/// Time after a restart in which a stream may still arrive that its client has opened before. gRPC has reconnected several times by then.
const RECONNECT_TIME: std::time::Duration = std::time::Duration::from_secs(10);

/// The credentials and deadline of a call.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    token: Option<HeaderValue>,
    certificate: Option<CertificateName>,
    deadline: Option<Instant>,
    connection: ConnectionId,
    record: CallRecord,
    is_authorized: bool,
}

/// An extension of a request that the member makes to complete a call whose rights it has checked. Neither the credentials nor the
/// client's limits apply to it.
#[derive(Debug, Clone, Copy)]
pub struct Authorized;

/// An extension of a request that the deadline of its call does not apply to.
#[derive(Debug, Clone, Copy)]
pub struct NoDeadline;

/// Returns the connection of a request with these extensions.
pub fn connection_of(extensions: &http::Extensions) -> ConnectionId {
    // All requests of a connection share one allocation. Its text is the same for all clients of a Unix socket.
    let address = |RemoteAddr(remote): &RemoteAddr| Arc::as_ptr(remote).addr() as u64;
    ConnectionId(extensions.get().map_or(0, address))
}

impl Caller {
    /// Reads the credentials and deadline of a request.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        Self::of_headers(request.metadata().as_ref(), request.extensions())
    }

    /// Like [`Caller::of`], for a request that is not decoded yet.
    pub fn of_headers(headers: &HeaderMap, extensions: &http::Extensions) -> Self {
        let mut caller = Self::from_parts(headers, extensions.get::<CertificateName>());
        caller.connection = connection_of(extensions);
        caller.record = extensions.get().cloned().unwrap_or_default();
        let deadline = caller.record.deadline();
        caller.deadline = deadline.filter(|_| extensions.get::<NoDeadline>().is_none());
        caller.is_authorized = extensions.get::<Authorized>().is_some();
        caller
    }

    /// Whether the request has the extension [`Authorized`].
    pub fn is_authorized(&self) -> bool {
        self.is_authorized
    }

    /// Returns the record of the call.
    pub fn record(&self) -> &CallRecord {
        &self.record
    }

    /// Returns the connection over which the call came.
    pub fn connection(&self) -> ConnectionId {
        self.connection
    }

    /// Returns the time until which the caller waits for a response.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// A token takes precedence over a certificate. The JSON gateway calls with the server's own certificate, which
    /// does not identify the user, so it is ignored.
    fn from_parts(headers: &HeaderMap, certificate: Option<&CertificateName>) -> Self {
        let token = headers
            .get(&headers::TOKEN)
            .or_else(|| headers.get(AUTHORIZATION));
        let gateway = headers.contains_key(&headers::GATEWAY_ACCEPT);
        Caller {
            token: token.cloned(),
            certificate: certificate.filter(|_| !gateway).cloned(),
            deadline: None,
            connection: ConnectionId::default(),
            record: CallRecord::default(),
            is_authorized: false,
        }
    }

    /// Returns the token without the `Bearer ` prefix that some clients add.
    pub fn token(&self) -> Option<&str> {
        let bytes = self.token.as_ref()?.as_bytes();
        // A token that is not valid UTF-8 becomes the empty token, which is never valid.
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        Some(text.strip_prefix("Bearer ").unwrap_or(text))
    }
}

/// Authenticates callers. The whole server shares one.
pub struct Authenticator {
    tokens: Arc<TokenProvider>,
    started: Instant,
    bcrypt_cost: u32,
    /// Limits how many passwords are hashed at a time.
    hashing: Arc<Semaphore>,
    /// Limits how many passwords are being hashed or queued.
    hash_queue: Arc<Semaphore>,
}

/// Why authentication or the hashing of a password failed.
#[derive(Debug, thiserror::Error)]
pub enum AuthenticatorError {
    /// An error of the node.
    #[error(transparent)]
    Node(#[from] Error),
    /// The password is longer than bcrypt supports.
    #[error(transparent)]
    TooLong(#[from] password::TooLong),
    /// The token could not be signed.
    #[error(transparent)]
    Token(#[from] ferrite_token::Error),
    /// The system returned no random bytes.
    #[error("no randomness: {0}")]
    Random(#[from] getrandom::Error),
}

impl From<AuthError> for AuthenticatorError {
    fn from(error: AuthError) -> Self {
        Error::from(ferrite_apply::ApplyError::from(error)).into()
    }
}

impl Authenticator {
    /// Creates the authenticator. `bcrypt_cost` must be valid.
    pub fn new(tokens: Arc<TokenProvider>, bcrypt_cost: u32) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Authenticator {
            tokens,
            started: Instant::now(),
            bcrypt_cost,
            hashing: Arc::new(Semaphore::new(cores)),
            hash_queue: Arc::new(Semaphore::new(HASH_QUEUE_MAX)),
        }
    }

    /// Returns the user that makes a call. `None` while authentication is disabled, and for callers without a token
    /// or certificate.
    ///
    /// # Errors
    /// Fails if the token is invalid or expired.
    pub async fn auth_info(&self, node: &Node, caller: &Caller) -> Result<Option<AuthInfo>, Error> {
        let auth = node.auth();
        if !auth.enabled() {
            return Ok(None);
        }
        if let Some(token) = caller.token() {
            let found = match &*self.tokens {
                TokenProvider::Off => None,
                TokenProvider::Simple => simple_token_user(node, token).await?,
                TokenProvider::Jwt(jwt) => jwt.verify(token, unix_seconds()),
            };
            return match found {
                Some((username, revision)) => Ok(Some(AuthInfo {
                    username: username.into(),
                    revision,
                })),
                // The token has ended together with authentication.
                None if !auth.enabled() => Ok(None),
                None => Err(refused(AuthError::InvalidToken)),
            };
        }
        Ok(caller.certificate.as_ref().map(|name| AuthInfo {
            username: name.0.to_string().into(),
            revision: auth.revision(),
        }))
    }

    /// Whether the caller has an unknown simple token, just after a restart has made this member forget them.
    pub async fn has_just_forgotten(&self, node: &Node, caller: &Caller) -> bool {
        node.restarted()
            && matches!(*self.tokens, TokenProvider::Simple)
            && self.started.elapsed() < RECONNECT_TIME
            && self.auth_info(node, caller).await.err() == Some(refused(AuthError::InvalidToken))
    }

    /// Returns a random prefix for the next simple token; empty for other token types.
    ///
    /// # Errors
    /// Fails if the system returns no random bytes.
    pub fn generate_token_prefix(&self) -> Result<String, AuthenticatorError> {
        if !matches!(*self.tokens, TokenProvider::Simple) {
            return Ok(String::new());
        }
        let mut prefix = String::with_capacity(PREFIX_LEN);
        while prefix.len() < PREFIX_LEN {
            let mut drawn = [0; 2 * PREFIX_LEN];
            getrandom::fill(&mut drawn)?;
            // Skip bytes past the largest multiple of 52, which would make some letters more likely.
            let fair = drawn
                .iter()
                .filter(|byte| usize::from(**byte) < 4 * LETTERS.len());
            for byte in fair.take(PREFIX_LEN - prefix.len()) {
                prefix.push(char::from(LETTERS[usize::from(*byte) % LETTERS.len()]));
            }
        }
        Ok(prefix)
    }

    /// Returns the token for a user whose authentication request was applied.
    ///
    /// # Errors
    /// Fails if tokens are disabled or this member cannot sign them.
    pub fn issue_token(
        &self,
        user: &str,
        revision: u64,
        prefix: &str,
        index: u64,
    ) -> Result<String, AuthenticatorError> {
        match &*self.tokens {
            TokenProvider::Off => Err(AuthError::AuthFailed.into()),
            TokenProvider::Simple => Ok(format!("{prefix}.{index}")),
            TokenProvider::Jwt(jwt) => Ok(jwt.sign(user, revision, unix_seconds())?),
        }
    }

    /// Hashes a password and returns the hash in the encoding that requests use.
    ///
    /// # Errors
    /// Fails if the password is too long or too many others are queued.
    pub async fn hash_password(&self, plain: String) -> Result<String, AuthenticatorError> {
        let mut salt = [0; password::SALT_LEN];
        getrandom::fill(&mut salt)?;
        let cost = self.bcrypt_cost;
        let hashed = self
            .spawn_hashing(move || password::hash(plain.as_bytes(), cost, salt))
            .await??;
        Ok(password::to_request(&hashed))
    }

    /// Returns whether a password matches a hash.
    ///
    /// # Errors
    /// Fails if too many other passwords are queued.
    pub async fn verify_password(
        &self,
        hashed: bytes::Bytes,
        plain: &str,
    ) -> Result<bool, AuthenticatorError> {
        let plain = plain.to_owned();
        Ok(self
            .spawn_hashing(move || password::matches(&hashed, plain.as_bytes()))
            .await?)
    }

    /// Runs slow work on a blocking thread, a few jobs at a time.
    async fn spawn_hashing<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let seat = Arc::clone(&self.hash_queue).try_acquire_owned();
        let seat = seat.map_err(|_| Error::TooManyRequests)?;
        let turn = Arc::clone(&self.hashing).acquire_owned().await;
        let turn = turn.map_err(|_| Error::Stopped)?;
        // The blocking thread holds both permits, so a cancelled call does not free its slot before the work is done.
        tokio::task::spawn_blocking(move || {
            let done = work();
            drop((seat, turn));
            done
        })
        .await
        .map_err(|_| Error::Stopped)
    }
}

fn refused(error: AuthError) -> Error {
    Error::Apply(error.into())
}

fn unix_seconds() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

/// Splits a simple token into its letters and its index.
fn split_simple(token: &str) -> Option<(&str, u64)> {
    let (prefix, index) = token.split_once('.')?;
    let digits = !index.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit());
    Some((prefix, index.parse().ok().filter(|_| digits)?))
}

/// Returns the user of a simple token, and the auth revision at which it is valid. Waits until this member has applied enough to know it.
async fn simple_token_user(node: &Node, token: &str) -> Result<Option<(String, u64)>, Error> {
    let Some((prefix, index)) = split_simple(token) else {
        return Ok(None);
    };
    let mut asked = false;
    loop {
        let applied = node.applied_index();
        let auth = node.auth().state();
        let context = TokenContext {
            applied,
            auth: &auth,
            committed: node.status().committed(),
            quorum_confirmed: asked,
        };
        match node
            .tokens()
            .lookup(prefix, LogIndex(index), context, Instant::now())
        {
            TokenLookup::User(user) => return Ok(Some((user, auth.revision()))),
            TokenLookup::Invalid => return Ok(None),
            TokenLookup::WaitApplied => node.wait_applied_index(LogIndex(index)).await?,
            TokenLookup::WaitQuorum => {
                node.linearizable().await?;
                asked = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::metadata::{MetadataMap, MetadataValue};

    fn caller(pairs: &[(&'static str, &'static str)], certificate: Option<&str>) -> Caller {
        let mut metadata = MetadataMap::new();
        for (key, value) in pairs {
            metadata.append(*key, MetadataValue::from_static(value));
        }
        let certificate = certificate.map(|name| CertificateName(name.into()));
        Caller::from_parts(metadata.as_ref(), certificate.as_ref())
    }

    #[test]
    fn tokens_are_read_from_both_headers_with_or_without_bearer() {
        assert_eq!(caller(&[], None).token(), None);
        assert_eq!(caller(&[("token", "a.1")], None).token(), Some("a.1"));
        assert_eq!(
            caller(&[("authorization", "a.1")], None).token(),
            Some("a.1")
        );
        assert_eq!(
            caller(&[("authorization", "Bearer a.1")], None).token(),
            Some("a.1")
        );
        assert_eq!(
            caller(&[("token", "Bearer a.1")], None).token(),
            Some("a.1")
        );
        assert_eq!(
            caller(&[("token", "bearer a.1")], None).token(),
            Some("bearer a.1")
        );
        let both = [("authorization", "b.2"), ("token", "a.1"), ("token", "c.3")];
        assert_eq!(caller(&both, None).token(), Some("a.1"));
    }

    #[test]
    fn a_client_certificate_is_ignored_for_gateway_calls() {
        let name = |caller: Caller| caller.certificate.map(|name| name.0.to_string());
        assert_eq!(name(caller(&[], Some("alice"))).as_deref(), Some("alice"));
        assert_eq!(
            name(caller(&[("grpcgateway-accept", "*/*")], Some("server"))),
            None
        );
        assert_eq!(name(caller(&[], None)), None);
    }

    #[test]
    fn malformed_simple_tokens_are_refused() {
        assert_eq!(split_simple("abc.12"), Some(("abc", 12)));
        assert_eq!(split_simple(".12"), Some(("", 12)));
        for bad in [
            "",
            "abc",
            "abc.",
            "abc.+1",
            "abc.-1",
            "a.b.1",
            "abc.1 ",
            "abc.99999999999999999999",
        ] {
            assert_eq!(split_simple(bad), None, "{bad}");
        }
    }

    #[test]
    fn token_prefixes_are_random() {
        let gate = Authenticator::new(Arc::new(TokenProvider::Simple), 4);
        let (one, two) = (
            gate.generate_token_prefix().unwrap(),
            gate.generate_token_prefix().unwrap(),
        );
        assert_ne!(one, two);
        assert!(one.len() == PREFIX_LEN && one.bytes().all(|byte| LETTERS.contains(&byte)));
        let off = Authenticator::new(Arc::new(TokenProvider::Off), 4);
        assert_eq!(off.generate_token_prefix().unwrap(), "");
        let refused = off
            .issue_token("u", 1, "", 1)
            .map_err(|error| error.to_string());
        assert_eq!(
            refused,
            Err("authentication failed, invalid user ID or password".to_owned())
        );
    }

    #[tokio::test]
    async fn passwords_are_hashed_with_the_configured_cost() {
        let gate = Authenticator::new(Arc::new(TokenProvider::Simple), 4);
        let hashed = gate.hash_password("secret".into()).await.unwrap();
        assert!(
            hashed.starts_with("JDJhJDA0J"),
            "base64 of $2a$04$: {hashed}"
        );
        assert_ne!(
            gate.hash_password("secret".into()).await.unwrap(),
            hashed,
            "another salt"
        );
        let long = gate
            .hash_password("x".repeat(73))
            .await
            .map_err(|error| error.to_string());
        assert_eq!(
            long,
            Err("bcrypt: password length exceeds 72 bytes".to_owned())
        );
    }
}
