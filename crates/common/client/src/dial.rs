//! Opens a connection: socket, HTTP/2 handshake, and the server's first bytes.
//!
//! A connection counts as open only after the server has sent data. A starting member has bound its socket but does
//! not accept connections yet. A request written to such a socket would not be served, and could not be retried
//! safely on another endpoint.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use ferrite_http2::{ClientExecutor, GatheredWrites};
use ferrite_net::{BoxedIo, delegate_write};
use ferrite_tls::ClientTls;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::Notify;
use tonic::body::Body;

use crate::config::Config;
use crate::connect_error::{ConnectCause, ConnectError};
use crate::endpoint::{Address, Endpoint, Security};
use crate::observer::ClientEvent;
use crate::probe;
use crate::socket::{self, Failure};

/// Servers answer more frequent pings with GOAWAY.
pub const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// Flow-control window of a stream. It is large enough for the largest response without waiting for window updates.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Flow-control window of the connection. h2 derives its limit for small frames from it.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Connects within the dial timeout.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    config: &Config,
) -> Result<SendRequest<Body>, ConnectError> {
    config.observer.notify(|| ClientEvent::Dialing {
        endpoint: endpoint.to_string(),
        tls: tls_for(endpoint, config).is_some(),
    });
    let work = handshake(endpoint, config);
    let result = if config.dial_timeout.is_zero() {
        work.await
    } else {
        tokio::time::timeout(config.dial_timeout, work)
            .await
            .unwrap_or_else(|_| {
                let text = format!("no answer within {:?}", config.dial_timeout);
                Err((ConnectCause::Timeout, text))
            })
    };
    match result {
        Ok(sender) => {
            config.observer.notify(|| ClientEvent::Connected {
                endpoint: endpoint.to_string(),
            });
            Ok(sender)
        }
        Err((cause, reason)) => Err(ConnectError::new(endpoint, cause, reason)),
    }
}

/// Returns the TLS configuration for this endpoint; `None` for plaintext.
pub(crate) fn tls_for<'a>(endpoint: &Endpoint, config: &'a Config) -> Option<&'a ClientTls> {
    match endpoint.security {
        Security::Plain => None,
        Security::Tls | Security::IfConfigured => config.tls.as_deref(),
    }
}

/// Performs the TLS handshake.
async fn secure(
    endpoint: &Endpoint,
    config: &Config,
    tls: &ClientTls,
    socket: BoxedIo,
) -> Result<BoxedIo, Failure> {
    match tls.connect(&endpoint.server_name(), socket).await {
        Ok(stream) => {
            config.observer.notify(|| ClientEvent::TlsEstablished {
                endpoint: endpoint.to_string(),
            });
            Ok(Box::new(stream))
        }
        Err(error) => {
            let mut cause = ConnectCause::of_tls(&error);
            if cause == ConnectCause::Other
                && config.detect_misconfiguration
                && probe::speaks_plaintext(endpoint).await
            {
                cause = ConnectCause::ServerSpeaksPlaintext;
            }
            let text = format!(
                "connection error: desc = \"transport: authentication handshake failed: {error}\""
            );
            Err((cause, text))
        }
    }
}

async fn handshake(endpoint: &Endpoint, config: &Config) -> Result<SendRequest<Body>, Failure> {
    let socket = socket::open(endpoint, &config.observer).await?;
    let tls = tls_for(endpoint, config);
    let socket = match tls {
        None => socket,
        Some(tls) => secure(endpoint, config, tls, socket).await?,
    };
    let first_byte = Arc::new(FirstByteSignal::default());
    let socket = FirstByteStream {
        socket,
        first_byte: Arc::clone(&first_byte),
    };
    let socket = GatheredWrites::new(socket);
    let (sender, connection) = http2::Builder::new(ClientExecutor::new(socket.clone()))
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // The library resets a stream if its response arrives after the call has ended, and counts these resets over the lifetime
        // of the connection. Any limit would let the timeouts of some calls end all others.
        .max_local_error_reset_streams(None)
        .keep_alive_interval(
            (!config.keepalive_time.is_zero())
                .then(|| config.keepalive_time.max(KEEPALIVE_TIME_MIN)),
        )
        .keep_alive_timeout(config.keepalive_timeout)
        .keep_alive_while_idle(config.keepalive_while_idle)
        .handshake(TokioIo::new(socket))
        .await
        .map_err(|e| (ConnectCause::Other, e.to_string()))?;
    let (ended_tx, ended) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let result = connection.await;
        // There is no receiver once the connection is in use. Calls on it then report the error themselves.
        let _ = ended_tx.send(result);
    });
    let end = tokio::select! {
        () = first_byte.wait() => return Ok(sender),
        end = ended => end,
    };
    let error = end.ok().and_then(Result::err);
    Err(match (error, tls.is_some()) {
        // In TLS 1.3, the server's rejection of a certificate arrives only now.
        (Some(error), true) => {
            let text = innermost(&error);
            let cause = *first_byte.failure.get().unwrap_or(&ConnectCause::Other);
            let text = format!("connection error: desc = \"error reading server preface: {text}\"");
            (cause, text)
        }
        (None, true) => {
            let text = "the server closed the connection".to_owned();
            (ConnectCause::Other, text)
        }
        (error, false) => {
            let what = error.map_or_else(
                || "the server closed the connection".to_owned(),
                |error| format!("the server does not speak HTTP/2 ({error})"),
            );
            // A TLS port closes the connection when it gets plaintext.
            let cause = match config.detect_misconfiguration && probe::speaks_tls(endpoint).await {
                true => ConnectCause::ServerSpeaksTls,
                false => ConnectCause::Other,
            };
            (cause, format!("{what}{}", tls_hint(endpoint)))
        }
    })
}

/// A hint for users who wrote `http` instead of `https`.
fn tls_hint(endpoint: &Endpoint) -> String {
    match &endpoint.address {
        Address::Tcp(authority) => format!(
            "; perhaps it speaks TLS: https://{authority}? Or it is a witness or a member that waits: see etcdctl top"
        ),
        Address::Unix(_) => "; perhaps it speaks TLS: unixs://?".to_owned(),
        // There was no connection, so there is nothing to suggest.
        Address::Unusable { .. } => String::new(),
    }
}

pub(crate) fn innermost(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// Whether the server has sent any data.
#[derive(Default)]
struct FirstByteSignal {
    flag: AtomicBool,
    notify: Notify,
    /// The cause of the first failed read. h2 passes on only the text of an I/O error.
    failure: OnceLock<ConnectCause>,
}

impl FirstByteSignal {
    async fn wait(&self) {
        let notified = self.notify.notified();
        if !self.flag.load(Ordering::Acquire) {
            notified.await;
        }
    }
}

/// A socket that signals the first received bytes.
struct FirstByteStream {
    socket: BoxedIo,
    first_byte: Arc<FirstByteSignal>,
}

impl AsyncRead for FirstByteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let poll = Pin::new(&mut self.socket).poll_read(cx, buf);
        if let Poll::Ready(Err(error)) = &poll {
            let cause = ConnectCause::of_tls(error);
            self.first_byte.failure.get_or_init(|| cause);
        }
        let spoke = buf
            .filled()
            .get(before)
            .is_some_and(|byte| probe::begins_http2(*byte));
        if spoke && !self.first_byte.flag.swap(true, Ordering::AcqRel) {
            self.first_byte.notify.notify_waiters();
        }
        poll
    }
}

delegate_write!({} FirstByteStream, FirstByteStream { socket, .. } => socket);
