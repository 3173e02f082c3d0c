//! Sends calls to a set of endpoints: selects a connection for each call and decides whether a failed call may be
//! retried.
//!
//! A read is retried if the response was `Unavailable` or the connection broke. A write is retried only if certainly
//! no server has executed it, or if the [`RetryPolicy`] allows it. All attempts share the deadline of the call. While no
//! endpoint responds, a call waits instead of failing.

mod login;
pub(crate) mod reset;
mod subchannel;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ferrite_tls::{ClientTls, TlsInfo};
use http::header::{HeaderName, HeaderValue};
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderMap, Request, Response, StatusCode, Uri, request::Parts};
use http_body_util::{BodyExt, Collected, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use parking_lot::RwLock;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};
use tower_service::Service;

use crate::config::{Config, RetryPolicy};
use crate::connect_error::{ConnectCause, ConnectError};
use crate::dial;
use crate::endpoint::Endpoint;
use crate::error::{ConfigError, ServerError, describe, is_local_deadline, local_deadline};
use crate::method::{self, Flow, Method, RepeatEffect};
use crate::observer::ClientEvent;
use subchannel::Subchannel;

/// First delay after every endpoint has failed. It doubles each time.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
/// Longest of these delays.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A `DeadlineExceeded` or `Cancelled` from the server within this time of the client's own deadline counts as the
/// client's own. The server received that deadline in `grpc-timeout`, and grpc-go's server cancels the stream then.
const DEADLINE_SLACK: Duration = Duration::from_millis(100);
/// gRPC's message prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Whether an error from the server at this time can be the effect of the client's own deadline.
fn is_due(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() + DEADLINE_SLACK >= deadline)
}

const TOKEN: HeaderName = HeaderName::from_static("token");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
const API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// The gRPC service used by the stubs. Clones share the connections.
#[derive(Clone)]
pub struct Channel {
    shared: Arc<Shared>,
}

struct Shared {
    config: Config,
    slots: RwLock<Subchannels>,
    next: AtomicUsize,
    token: RwLock<Option<HeaderValue>>,
    credentials: RwLock<Option<login::Credentials>>,
}

/// The endpoints at one time. A call keeps using the endpoints that existed when it began.
type Subchannels = Arc<[Arc<Subchannel>]>;

/// The result of an attempt.
enum Attempt {
    /// A response for the caller.
    Done(Response<Body>),
    /// A failure that allows another attempt.
    Retry(String),
    /// This member does not have the method, but another one may.
    Unimplemented(Status),
    /// The server rejected the token. A new one may be accepted.
    TokenRefused(Status),
    /// A failure that must not be retried.
    Failed(Status),
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Channel")
            .field("endpoints", &self.shared.config.endpoints)
            .finish_non_exhaustive()
    }
}

impl Channel {
    pub(crate) fn new(mut config: Config) -> Result<Self, ConfigError> {
        if config.endpoints.is_empty() {
            return Err(ConfigError::NoEndpoints);
        }
        let slots = config
            .endpoints
            .iter()
            .map(|text| Subchannel::new(Endpoint::parse(text)))
            .collect::<Vec<_>>();
        if config.tls.is_none() && slots.iter().any(|slot| slot.endpoint.asks_for_tls()) {
            let tls = ClientTls::new(&TlsInfo::default(), &["h2"])?;
            config.tls = Some(Arc::new(tls));
        }
        let token = match &config.token {
            Some(token) => {
                Some(HeaderValue::try_from(token.expose()).map_err(|_| ConfigError::Token)?)
            }
            None => None,
        };
        Ok(Self {
            shared: Arc::new(Shared {
                config,
                slots: RwLock::new(slots.into()),
                next: AtomicUsize::new(0),
                token: RwLock::new(token),
                credentials: RwLock::default(),
            }),
        })
    }

    /// The configuration of this channel.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// The token that calls currently send.
    #[must_use]
    pub fn token(&self) -> Option<String> {
        let token = self.shared.token.read();
        token
            .as_ref()
            .and_then(|t| t.to_str().ok().map(str::to_owned))
    }

    /// Sets or clears the token. A token that is not a valid header value clears it.
    pub fn set_token(&self, token: Option<String>) {
        let value = token.and_then(|t| HeaderValue::try_from(t).ok());
        *self.shared.token.write() = value;
    }

    /// Replaces the endpoints for new calls. Connections to endpoints in both lists stay open.
    ///
    /// # Errors
    /// The list is empty. The endpoints are then unchanged.
    pub fn set_endpoints(&self, endpoints: &[String]) -> Result<(), ConfigError> {
        let endpoints: Vec<_> = endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        if endpoints.is_empty() {
            return Err(ConfigError::NoEndpoints);
        }
        let known = self.shared.slots();
        let slots: Vec<Arc<Subchannel>> = endpoints
            .into_iter()
            .map(|endpoint| {
                let same = known.iter().find(|slot| slot.endpoint == endpoint);
                same.map_or_else(|| Subchannel::new(endpoint.clone()), Arc::clone)
            })
            .collect();
        *self.shared.slots.write() = slots.into();
        Ok(())
    }

    /// Returns why each endpoint could not be connected. Empty if one is connected.
    #[must_use]
    pub fn connect_errors(&self) -> Vec<ConnectError> {
        unreachable(&self.shared.slots())
    }

    pub(crate) async fn dial_any(&self) -> Result<(), ConfigError> {
        let slots = self.shared.slots();
        let excluded = vec![false; slots.len()];
        match self.shared.pick(&slots, &excluded).await {
            Ok(_) => Ok(()),
            Err(error) => Err(ConfigError::Dial(error)),
        }
    }
}

/// Whether the call itself has asked for this error instead of a wait, as one from the client of a proxy can.
fn refuses_to_wait(parts: &Parts, status: &Status) -> bool {
    parts.headers.contains_key(HAS_LEADER) && ServerError::NoLeader.is(status)
}

/// Returns why each endpoint could not be connected. Empty if one is connected.
fn unreachable(slots: &Subchannels) -> Vec<ConnectError> {
    if slots.iter().any(|slot| slot.connected().is_some()) {
        return Vec::new();
    }
    let errors = slots.iter().map(|slot| {
        slot.error().unwrap_or_else(|| {
            let text = "no answer in time".to_owned();
            ConnectError::new(&slot.endpoint, ConnectCause::Timeout, text)
        })
    });
    errors.collect()
}

impl Shared {
    fn slots(&self) -> Subchannels {
        let slots = self.slots.read();
        Arc::clone(&slots)
    }

    /// Returns a connection to an endpoint that is not excluded. Connected endpoints are used round-robin. If there
    /// is none, dials the others and returns the first connection.
    async fn pick(
        self: &Arc<Self>,
        slots: &Subchannels,
        excluded: &[bool],
    ) -> Result<(usize, SendRequest<Body>), String> {
        let count = slots.len();
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let mut chosen = None;
        let mut idle = Vec::new();
        for offset in 0..count {
            let index = first.wrapping_add(offset) % count;
            if excluded.get(index).copied().unwrap_or(false) {
                continue;
            }
            match slots[index].connected() {
                Some(sender) if chosen.is_none() => chosen = Some((index, sender)),
                Some(_) => {}
                None => idle.push(index),
            }
        }
        if let Some(chosen) = chosen {
            // Reconnect the other endpoints in the background, so that no call waits for them.
            for index in idle {
                let slot = &slots[index];
                if slot.may_redial() && slot.dialing.try_lock().is_ok() {
                    let (shared, slot) = (Arc::clone(self), Arc::clone(slot));
                    tokio::spawn(async move {
                        let _ = slot.connect(&shared.config).await;
                    });
                }
            }
            return Ok(chosen);
        }
        if let [index] = idle[..] {
            let connected = slots[index].connect(&self.config).await;
            return match connected {
                Ok(sender) => Ok((index, sender)),
                Err(error) => Err(error.to_string()),
            };
        }
        let (results_tx, mut results) = mpsc::channel(idle.len().max(1));
        for index in idle {
            let (shared, results_tx) = (Arc::clone(self), results_tx.clone());
            let slots = Arc::clone(slots);
            tokio::spawn(async move {
                let result = slots[index].connect(&shared.config).await;
                // The caller may already use another connection. This one stays open for later calls.
                let _ = results_tx.send((index, result)).await;
            });
        }
        drop(results_tx);
        let mut last = "every endpoint has failed".to_owned();
        while let Some((index, result)) = results.recv().await {
            match result {
                Ok(sender) => return Ok((index, sender)),
                Err(error) => last = error.to_string(),
            }
        }
        Err(last)
    }

    fn put_headers(&self, headers: &mut HeaderMap, timeout: Option<Duration>) {
        // A caller may set another version, as tests do.
        headers
            .entry(API_VERSION)
            .or_insert(HeaderValue::from_static(crate::API_VERSION));
        if let Some(agent) = self.config.user_agent {
            headers.insert(http::header::USER_AGENT, HeaderValue::from_static(agent));
        }
        if self.config.require_leader {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        let token = self.token.read();
        if let (Some(token), false) = (token.as_ref(), headers.contains_key(TOKEN)) {
            headers.insert(TOKEN, token.clone());
        }
        if let Some(timeout) = timeout
            && let Ok(value) = HeaderValue::try_from(grpc_timeout(timeout))
        {
            headers.insert(GRPC_TIMEOUT, value);
        }
    }

    async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Status> {
        let method = method::lookup(request.uri().path());
        let (mut parts, body) = request.into_parts();
        let asked = parts
            .headers
            .remove(GRPC_TIMEOUT)
            .and_then(|v| parse_grpc_timeout(v.to_str().ok()?));
        let timeout = match method.flow {
            Flow::Unary => asked.or(self.config.call_timeout),
            // A stream has no default timeout.
            Flow::ServerStream | Flow::Bidi => asked,
        };
        let deadline = timeout.map(|t| Instant::now() + t);
        if method.flow != Flow::Unary {
            // Fetch a new token first, because a stream that has begun cannot be retried.
            self.log_in().await?;
        }
        if method.flow == Flow::Bidi {
            return self.open_stream(parts, body, timeout).await;
        }
        let body = body.collect().await?.to_bytes();
        let size = body.len().saturating_sub(PREFIX_BYTES);
        if size > self.config.max_send_bytes {
            return Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({size} vs. {})",
                self.config.max_send_bytes
            )));
        }
        let slots = self.slots();
        let (mut last, mut attempts) = (None, 0);
        let progress = (&mut last, &mut attempts);
        let work = self.call_with_retries(method, &slots, &parts, body, deadline, progress);
        let result = match deadline {
            None => work.await,
            Some(deadline) => match tokio::time::timeout_at(deadline, work).await {
                Ok(result) => result,
                Err(_) => {
                    let why = last
                        .clone()
                        .unwrap_or_else(|| "no answer in time".to_owned());
                    let why = format!("rpc error: code = DeadlineExceeded desc = {why}");
                    self.notify_observer(&parts, attempts, &why);
                    return Err(local_deadline(last, unreachable(&slots)));
                }
            },
        };
        let status = match &result {
            Ok(response) => Status::from_header_map(response.headers()),
            Err(status) => Some(status.clone()),
        };
        if let Some(status) = status
            && matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
            && !is_local_deadline(&status)
            && is_due(deadline)
        {
            self.notify_observer(&parts, attempts, &describe(&status));
            // The last error explains more than the expired deadline.
            let why = last.unwrap_or_else(|| status.message().to_owned());
            return Err(local_deadline(Some(why), Vec::new()));
        }
        result
    }

    /// Sends a buffered request until it succeeds or must not be retried. Stores the last error and the number of failed
    /// attempts.
    async fn call_with_retries(
        self: &Arc<Self>,
        method: Method,
        slots: &Subchannels,
        parts: &Parts,
        body: Bytes,
        deadline: Option<Instant>,
        (last, attempts): (&mut Option<String>, &mut u32),
    ) -> Result<Response<Body>, Status> {
        let mut excluded = vec![false; slots.len()];
        let mut backoff = BACKOFF_MIN;
        let mut logins = 0;
        let mut unimplemented = Vec::new();
        // A stream has no deadline, but there must be a time limit for opening it.
        let give_up = match (deadline, method.flow) {
            (None, Flow::ServerStream) => {
                self.config.call_timeout.or(self.config.no_endpoint_timeout)
            }
            (None, Flow::Unary | Flow::Bidi) => self.config.no_endpoint_timeout,
            (Some(_), _) => None,
        };
        let give_up = give_up.map(|t| Instant::now() + t);
        loop {
            match self.pick(slots, &excluded).await {
                Ok((index, sender)) => {
                    let left = deadline.map(|d| d.saturating_duration_since(Instant::now()));
                    let body = Body::new(Full::new(body.clone()));
                    let request = self.request(&slots[index], parts, body, left);
                    match self.attempt(method, slots, index, sender, request).await {
                        Attempt::Done(response) => return Ok(response),
                        Attempt::Failed(status) => return Err(status),
                        Attempt::Retry(why) => {
                            let message = format!("rpc error: code = Unavailable desc = {why}");
                            self.notify_observer(parts, *attempts, &message);
                            *attempts += 1;
                            // At the deadline the server ends the call as well. An earlier error explains more.
                            if last.is_none() || !is_due(deadline) {
                                *last = Some(why);
                            }
                            excluded[index] = true;
                        }
                        Attempt::Unimplemented(status) => {
                            unimplemented.push(index);
                            if unimplemented.len() == slots.len() {
                                return Err(status);
                            }
                            excluded[index] = true;
                        }
                        Attempt::TokenRefused(status) => {
                            if !login::can_help(parts) || logins == login::LOGINS_MAX {
                                return Err(status);
                            }
                            if logins > 0 {
                                tokio::time::sleep(backoff).await;
                            }
                            self.notify_observer(parts, *attempts, &describe(&status));
                            *attempts += 1;
                            logins += 1;
                            *last = Some(status.message().to_owned());
                            self.log_in().await?;
                        }
                    }
                }
                Err(why) => {
                    self.check_configuration(slots).inspect_err(|_| {
                        let error = format!("rpc error: code = Unavailable desc = {why}");
                        self.notify_observer(parts, *attempts, &error);
                    })?;
                    *last = Some(why);
                    excluded.fill(true);
                }
            }
            if excluded.iter().all(|e| *e) {
                let status = Status::unavailable(last.clone().unwrap_or_default());
                if give_up.is_some_and(|at| Instant::now() >= at) || refuses_to_wait(parts, &status)
                {
                    return Err(status);
                }
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
                excluded.fill(false);
                for &index in &unimplemented {
                    excluded[index] = true;
                }
            }
        }
    }

    /// Returns an error if no endpoint can be connected until a configuration changes.
    fn check_configuration(&self, slots: &Subchannels) -> Result<(), Status> {
        let hopeless =
            |slot: &Arc<Subchannel>| slot.error().is_some_and(|e| e.cause.is_permanent());
        if !self.config.detect_misconfiguration || !slots.iter().all(hopeless) {
            return Ok(());
        }
        let errors = unreachable(slots);
        let last = errors.last().map(ToString::to_string);
        Err(local_deadline(last, errors))
    }

    /// Reports a failed attempt to the observer.
    fn notify_observer(&self, parts: &Parts, attempt: u32, error: &str) {
        self.config.observer.notify(|| ClientEvent::Attempt {
            target: self.config.endpoints.first().cloned().unwrap_or_default(),
            method: parts.uri.path().to_owned(),
            attempt,
            error: error.to_owned(),
        });
    }

    async fn open_stream(
        self: Arc<Self>,
        parts: Parts,
        body: Body,
        timeout: Option<Duration>,
    ) -> Result<Response<Body>, Status> {
        let slots = self.slots();
        let excluded = vec![false; slots.len()];
        let mut backoff = BACKOFF_MIN;
        let give_up = self.config.call_timeout.or(self.config.no_endpoint_timeout);
        let give_up = give_up.map(|t| Instant::now() + t);
        let (index, sender) = loop {
            match self.pick(&slots, &excluded).await {
                Ok(picked) => break picked,
                Err(why) if give_up.is_some_and(|at| Instant::now() >= at) => {
                    return Err(Status::unavailable(why));
                }
                Err(_) => {
                    self.check_configuration(&slots)?;
                    tokio::time::sleep(backoff).await;
                }
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        };
        let request = self.request(&slots[index], &parts, body, timeout);
        let mut sender = sender;
        match sender.send_request(request).await {
            Ok(response) => Ok(response.map(Body::new)),
            Err(error) => {
                slots[index].drop_connection();
                Err(Status::unavailable(chain(&error)))
            }
        }
    }

    fn request(
        &self,
        slot: &Subchannel,
        parts: &Parts,
        body: Body,
        timeout: Option<Duration>,
    ) -> Request<Body> {
        let mut request = Request::new(body);
        *request.method_mut() = parts.method.clone();
        *request.version_mut() = parts.version;
        let mut uri = http::uri::Parts::default();
        let endpoint = &slot.endpoint;
        uri.scheme = Some(match dial::tls_for(endpoint, &self.config) {
            Some(_) => Scheme::HTTPS,
            None => Scheme::HTTP,
        });
        uri.authority = Some(endpoint.authority());
        uri.path_and_query = Some(
            parts
                .uri
                .path_and_query()
                .cloned()
                .unwrap_or_else(|| PathAndQuery::from_static("/")),
        );
        *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
        request.headers_mut().clone_from(&parts.headers);
        self.put_headers(request.headers_mut(), timeout);
        request
    }

    async fn attempt(
        &self,
        method: Method,
        slots: &Subchannels,
        index: usize,
        mut sender: SendRequest<Body>,
        request: Request<Body>,
    ) -> Attempt {
        let response = match sender.try_send_request(request).await {
            Ok(response) => response,
            Err(mut error) => {
                let unsent = error.take_message().is_some();
                return self.broken(method, &slots[index], unsent, &error.into_error());
            }
        };
        if let Some(again) = self.retryable(method, slots.len(), response.headers()) {
            return again;
        }
        if let Some(why) = balancer_error(&response) {
            return match self.may_repeat(method) {
                true => Attempt::Retry(why),
                false => Attempt::Failed(Status::unavailable(why)),
            };
        }
        if method.flow == Flow::ServerStream {
            return Attempt::Done(response.map(Body::new));
        }
        let (head, body) = response.into_parts();
        match collect(body, self.config.max_recv_bytes).await {
            Ok(collected) => {
                if let Some(again) = collected
                    .trailers()
                    .and_then(|t| self.retryable(method, slots.len(), t))
                {
                    return again;
                }
                Attempt::Done(Response::from_parts(head, Body::new(collected)))
            }
            Err(ReadBodyError::TooLarge(size)) => {
                Attempt::Failed(Status::resource_exhausted(format!(
                    "grpc: received message larger than max ({size} vs. {})",
                    self.config.max_recv_bytes
                )))
            }
            Err(ReadBodyError::Broken(error)) => self.broken(method, &slots[index], false, &error),
        }
    }

    /// Handles a broken connection or a reset stream. `unsent` is true if no server can have executed the request.
    fn broken(
        &self,
        method: Method,
        slot: &Subchannel,
        unsent: bool,
        error: &hyper::Error,
    ) -> Attempt {
        let reason = reset::reason(error);
        if reason.is_none() {
            slot.drop_connection();
        }
        let unsent = unsent || reason == Some(h2::Reason::REFUSED_STREAM);
        let status = reason.map_or_else(
            || Status::unavailable(format!("connection to {}: {}", slot.endpoint, chain(error))),
            reset::status,
        );
        if unsent || self.may_repeat(method) {
            Attempt::Retry(status.message().to_owned())
        } else {
            let why = format!("{}; the write may have happened", status.message());
            Attempt::Failed(Status::new(status.code(), why))
        }
    }

    /// Whether a call may be sent again although a server may have executed it.
    fn may_repeat(&self, method: Method) -> bool {
        match method.repeat_effect {
            RepeatEffect::Read => true,
            RepeatEffect::Harmless => self.config.retry_policy == RetryPolicy::GoClient,
            RepeatEffect::Write => false,
        }
    }

    /// Returns another attempt if the status allows a retry.
    fn retryable(&self, method: Method, members: usize, headers: &HeaderMap) -> Option<Attempt> {
        let code = Code::from_bytes(headers.get(GRPC_STATUS)?.as_bytes());
        if code == Code::Ok {
            return None;
        }
        let status = Status::from_header_map(headers)?;
        if self.refuses_token(&status) {
            return Some(Attempt::TokenRefused(status));
        }
        if code == Code::Unimplemented && method.skips_unimplemented {
            return Some(Attempt::Unimplemented(status));
        }
        let again = match code {
            // A member without a leader has not proposed the write.
            Code::Unavailable => self.may_repeat(method) || ServerError::NoLeader.is(&status),
            // The server had a deadline of its own. The client's has not expired yet.
            Code::DeadlineExceeded | Code::Cancelled => {
                self.may_repeat(method) && self.config.retry_policy == RetryPolicy::GoClient
            }
            // This member is a learner, but another endpoint may be a voter.
            Code::FailedPrecondition => members > 1 && ServerError::NotForLearner.is(&status),
            _ => false,
        };
        again.then(|| Attempt::Retry(status.message().to_owned()))
    }
}

/// Returns the error of a balancer or another HTTP intermediary that has no server for the call, in the wording of
/// grpc-go.
fn balancer_error(response: &Response<Incoming>) -> Option<String> {
    let status = response.status();
    let passing = matches!(
        status,
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
    );
    (passing && !response.headers().contains_key(GRPC_STATUS)).then(|| {
        let reason = status.canonical_reason().unwrap_or_default();
        let code = status.as_u16();
        format!("unexpected HTTP status code received from server: {code} ({reason})")
    })
}

enum ReadBodyError {
    TooLarge(usize),
    Broken(hyper::Error),
}

/// Reads a whole response, unless its message exceeds the limit.
async fn collect(mut body: Incoming, limit: usize) -> Result<Collected<Bytes>, ReadBodyError> {
    // Check the length prefix before buffering a large message.
    let mut frames: Vec<http_body::Frame<Bytes>> = Vec::new();
    let mut prefix = Vec::with_capacity(PREFIX_BYTES);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(ReadBodyError::Broken)?;
        if let Some(data) = frame.data_ref()
            && prefix.len() < PREFIX_BYTES
        {
            prefix.extend(data.iter().take(PREFIX_BYTES - prefix.len()));
            if let [_, a, b, c, d] = prefix[..] {
                let size = u32::from_be_bytes([a, b, c, d]) as usize;
                if size > limit {
                    return Err(ReadBodyError::TooLarge(size));
                }
            }
        }
        frames.push(frame);
    }
    let stream = tokio_stream::iter(frames.into_iter().map(Ok::<_, std::convert::Infallible>));
    match http_body_util::StreamBody::new(stream).collect().await {
        Ok(collected) => Ok(collected),
        Err(never) => match never {},
    }
}

/// Formats an error with its causes on one line.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}

/// Formats a `grpc-timeout` header: at most eight digits and a unit. Rounds up, so that the server does not time out
/// before the client.
fn grpc_timeout(timeout: Duration) -> String {
    const DIGITS: u128 = 100_000_000;
    for (unit, nanos) in [("n", 1u128), ("u", 1_000), ("m", 1_000_000)] {
        let count = timeout.as_nanos().div_ceil(nanos);
        if count < DIGITS {
            return format!("{count}{unit}");
        }
    }
    format!(
        "{}S",
        timeout.as_nanos().div_ceil(1_000_000_000).min(DIGITS - 1)
    )
}

fn parse_grpc_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "n" => Duration::from_nanos(count),
        "u" => Duration::from_micros(count),
        "m" => Duration::from_millis(count),
        "S" => Duration::from_secs(count),
        "M" => Duration::from_secs(count.checked_mul(60)?),
        "H" => Duration::from_secs(count.checked_mul(3600)?),
        _ => return None,
    })
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(Arc::clone(&self.shared).call(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_round_trip_through_the_grpc_header() {
        for timeout in [
            Duration::from_nanos(1),
            Duration::from_millis(4999),
            Duration::from_secs(5),
            Duration::from_secs(86_400),
        ] {
            let text = grpc_timeout(timeout);
            assert!(text.len() <= 9, "{text}");
            assert!(
                parse_grpc_timeout(&text).is_some_and(|t| t >= timeout),
                "{text}"
            );
        }
        assert_eq!(parse_grpc_timeout("5"), None);
        assert_eq!(parse_grpc_timeout(""), None);
        assert_eq!(parse_grpc_timeout("5é"), None);
    }
}
