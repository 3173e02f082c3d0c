//! Prepares a client connection for its first request: detects TLS and the HTTP version. A connection that speaks
//! neither version is closed without a response, as in etcd.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use ferrite_net::{Socket, delegate_write};
use ferrite_tls::secret::Trust;
use ferrite_tls::{HANDSHAKE_TIMEOUT, Rejected, ServerStream, looks_like_tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::net::frames::{FrameTracker, HEADERS, PREFACE};
use crate::net::listeners::{Traffic, TransportSecurity};

/// The common name of a verified client certificate. With `--client-cert-auth` or the cluster secret it is an extension of every request on
/// the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateName(pub Arc<str>);

/// Maximum length of the request line in bytes; the same as etcd's.
const LINE_MAX: usize = 4096;
/// Time limit for sending the error to a client that speaks clear text on a TLS port.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of bytes read ahead at a time.
const AHEAD: usize = 1024;

/// A blocking socket, on its way from the accepting thread to a serving thread.
#[derive(Debug)]
pub enum StdSocket {
    /// A TCP connection.
    Tcp(std::net::TcpStream),
    /// A Unix socket connection.
    Unix(std::os::unix::net::UnixStream),
}

impl TryFrom<Socket> for StdSocket {
    type Error = io::Error;

    fn try_from(socket: Socket) -> io::Result<Self> {
        Ok(match socket {
            Socket::Tcp(stream) => StdSocket::Tcp(stream.into_std()?),
            Socket::Unix(stream) => StdSocket::Unix(stream.into_std()?),
        })
    }
}

impl TryFrom<StdSocket> for Socket {
    type Error = io::Error;

    fn try_from(raw: StdSocket) -> io::Result<Self> {
        Ok(match raw {
            StdSocket::Tcp(stream) => Socket::Tcp(TcpStream::from_std(stream)?),
            StdSocket::Unix(stream) => Socket::Unix(UnixStream::from_std(stream)?),
        })
    }
}

/// A stream whose first bytes may have been read ahead.
#[derive(Debug)]
pub struct Rewind<S> {
    head: BytesMut,
    inner: S,
}

/// A connection with or without TLS. An enum, so that clear text costs only one comparison.
pub enum MaybeTlsStream {
    /// Clear text.
    Plain(Rewind<Socket>),
    /// TLS.
    Tls(Box<Rewind<ServerStream<Rewind<Socket>>>>),
}

impl AsFd for MaybeTlsStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            MaybeTlsStream::Plain(stream) => stream.inner.as_fd(),
            MaybeTlsStream::Tls(stream) => stream.inner.get_ref().0.inner.as_fd(),
        }
    }
}

/// The HTTP version of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.
    Http1,
    /// HTTP/2, which gRPC requires.
    Http2,
}

/// An extension of every request that came over TLS, and of no other. It holds the name in the client's certificate,
/// or `None` without `--client-cert-auth`; [`CertificateName`] is also an extension by itself. A certificate without
/// a common name yields the empty name: its holder is authenticated, but is no user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConnectInfo(pub Option<CertificateName>);

/// A connection that is ready for its first request.
pub struct Established {
    /// The stream of requests.
    pub stream: MaybeTlsStream,
    /// Its HTTP version.
    pub protocol: Protocol,
    /// Only for TLS connections.
    pub tls_info: Option<TlsConnectInfo>,
    /// Set if the cluster secret has signed the certificate of the client.
    pub trust: Option<Trust>,
}

/// Detects the protocol and completes the TLS handshake. Returns `None` if the connection was rejected, or if the
/// client did not show its protocol within `limit`.
pub async fn establish(
    socket: Socket,
    security: &TransportSecurity,
    traffic: Traffic,
    remote: &str,
    limit: Duration,
) -> Option<Established> {
    let mut socket = Rewind::new(socket);
    if let Some(tls) = &security.tls {
        let encrypted = if security.plain {
            let first = tokio::time::timeout(limit, socket.first());
            looks_like_tls(first.await.ok()?.ok()?)
        } else {
            let Ok(first) = tokio::time::timeout(HANDSHAKE_TIMEOUT, socket.first()).await else {
                log_rejected(remote, &rejection("i/o timeout"));
                return None;
            };
            // The handshake reports other input and closed connections.
            if first.is_ok_and(|byte| byte.is_ascii_uppercase())
                && let Ok(Ok(Some(Protocol::Http1))) =
                    tokio::time::timeout(limit, socket.protocol()).await
            {
                refuse_clear_text(socket, remote).await;
                return None;
            }
            true
        };
        if encrypted {
            // On a metrics-only listener, the client's certificate must match its address.
            let from = match traffic {
                Traffic::Metrics => remote.parse::<SocketAddr>().ok(),
                Traffic::GrpcAndHttp | Traffic::Grpc | Traffic::Http => None,
            };
            let accepted = match from {
                Some(from) => tls.accept_with_san_check(socket, from.ip()).await,
                None => tls.accept(socket).await,
            };
            let accepted = match accepted {
                Ok(accepted) => accepted,
                Err(why) => {
                    log_rejected(remote, &why);
                    return None;
                }
            };
            let name = (tls.info().client_cert_auth || accepted.trust.is_some())
                .then(|| CertificateName(accepted.common_name.unwrap_or_default().into()));
            let agreed = accepted.stream.get_ref().1.alpn_protocol() == Some(b"h2");
            let mut stream = Rewind::new(accepted.stream);
            let protocol = if agreed {
                Protocol::Http2
            } else {
                let known = tokio::time::timeout(limit, stream.protocol());
                // After a TLS handshake, treat unknown input as HTTP/1, so that the client gets an error response.
                known.await.ok()?.ok()?.unwrap_or(Protocol::Http1)
            };
            return Some(Established {
                stream: MaybeTlsStream::Tls(Box::new(stream)),
                protocol,
                tls_info: Some(TlsConnectInfo(name)),
                trust: accepted.trust,
            });
        }
    }
    let known = tokio::time::timeout(limit, socket.protocol());
    let protocol = known.await.ok()?.ok()??;
    // Without TLS, only gRPC uses HTTP/2. Its client tries another endpoint only if the connection fails.
    if protocol == Protocol::Http2 && matches!(traffic, Traffic::Http | Traffic::Metrics) {
        let why = "this port serves only HTTP/1; gRPC clients need a port of --listen-client-urls";
        log_rejected(remote, &rejection(why));
        return None;
    }
    Some(Established {
        stream: MaybeTlsStream::Plain(socket),
        protocol,
        tls_info: None,
        trust: None,
    })
}

fn rejection(error: &str) -> Rejected {
    Rejected {
        error: error.to_owned(),
        ..Rejected::default()
    }
}

/// Rejects clear-text HTTP/1 on a TLS port with the same response as Go.
async fn refuse_clear_text<IO: AsyncWrite + Unpin>(mut socket: IO, remote: &str) {
    const ANSWER: &[u8] =
        b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
    let answer = async {
        socket.write_all(ANSWER).await?;
        socket.shutdown().await
    };
    // A client that does not read the response has already disconnected.
    let _taken = tokio::time::timeout(REPLY_TIMEOUT, answer).await;
    log_rejected(
        remote,
        &rejection("tls: first record does not look like a TLS handshake"),
    );
}

/// What the first bytes of a connection show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beginning {
    Known(Protocol),
    /// Neither version of HTTP.
    Foreign,
    TooShort,
}

fn beginning(head: &[u8]) -> Beginning {
    let (Ok(part) | Err(part)) = match head.iter().position(|byte| *byte == b'\n') {
        Some(end) if head.starts_with(PREFACE.get(..=end).unwrap_or(PREFACE)) => {
            return match head.get(..PREFACE.len()) {
                Some(whole) if whole == PREFACE => Beginning::Known(Protocol::Http2),
                None if PREFACE.starts_with(head) => Beginning::TooShort,
                _ => Beginning::Foreign,
            };
        }
        Some(end) => Ok(head.get(..end).unwrap_or_default()),
        None => Err(head),
    };
    let text = |byte: &u8| matches!(byte, b' '..=b'~' | b'\r' | b'\t' | 0x80..);
    if !part.iter().all(text) || part.len() >= LINE_MAX {
        return Beginning::Foreign;
    }
    if part.len() == head.len() {
        return Beginning::TooShort;
    }
    let line = part.strip_suffix(b"\r").unwrap_or(part);
    let mut words = line.splitn(3, |byte| *byte == b' ');
    let version = words.nth(2).unwrap_or_default();
    if matches!(version, [b'H', b'T', b'T', b'P', b'/', b'1', b'.', minor] if minor.is_ascii_digit())
    {
        Beginning::Known(Protocol::Http1)
    } else {
        Beginning::Foreign
    }
}

impl<S: AsyncRead + Unpin> Rewind<S> {
    fn new(inner: S) -> Self {
        Rewind {
            head: BytesMut::new(),
            inner,
        }
    }

    /// Reads more bytes ahead.
    async fn ahead(&mut self) -> io::Result<()> {
        let mut bytes = [0; AHEAD];
        match self.inner.read(&mut bytes).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                self.head
                    .extend_from_slice(bytes.get(..count).unwrap_or_default());
                Ok(())
            }
        }
    }

    async fn first(&mut self) -> io::Result<u8> {
        loop {
            if let Some(first) = self.head.first() {
                return Ok(*first);
            }
            self.ahead().await?;
        }
    }

    /// Whether a request of HTTP/2 is among the first frames. Waits until that is known.
    pub(super) async fn has_request(&mut self) -> bool {
        loop {
            let mut found = false;
            FrameTracker::of_client().walk(&self.head, |frame| found |= frame.kind == HEADERS);
            if found || self.head.len() >= AHEAD || self.ahead().await.is_err() {
                return found;
            }
        }
    }

    /// Detects the HTTP version. `None` if it is neither.
    async fn protocol(&mut self) -> io::Result<Option<Protocol>> {
        loop {
            match beginning(&self.head) {
                Beginning::Known(protocol) => return Ok(Some(protocol)),
                Beginning::Foreign => return Ok(None),
                Beginning::TooShort => self.ahead().await?,
            }
        }
    }
}

fn log_rejected(remote: &str, why: &Rejected) {
    let (server_name, error) = (why.server_name.as_str(), why.error.as_str());
    match &why.names {
        _ if why.is_silent => tracing::debug!(
            "remote-addr" = remote,
            "server-name" = server_name,
            error,
            "rejected connection on client endpoint"
        ),
        Some((addresses, hosts)) => tracing::warn!(
            "remote-addr" = remote,
            "server-name" = server_name,
            "ip-addresses" = ?addresses,
            "dns-names" = ?hosts,
            error,
            "rejected connection on client endpoint"
        ),
        None => tracing::warn!(
            "remote-addr" = remote,
            "server-name" = server_name,
            error,
            "rejected connection on client endpoint"
        ),
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            MaybeTlsStream::Plain(inner) => Pin::new(inner).poll_read(cx, buf),
            MaybeTlsStream::Tls(inner) => Pin::new(inner).poll_read(cx, buf),
        }
    }
}

delegate_write!({} MaybeTlsStream, MaybeTlsStream::Plain(inner) => inner, MaybeTlsStream::Tls(inner) => inner);
delegate_write!({<S: AsyncWrite + Unpin>} Rewind<S>, Rewind { inner, .. } => inner);

impl<S: AsyncRead + Unpin> AsyncRead for Rewind<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.head.is_empty() {
            return Pin::new(&mut this.inner).poll_read(cx, buf);
        }
        let now = this.head.len().min(buf.remaining());
        buf.put_slice(this.head.get(..now).unwrap_or_default());
        this.head.advance(now);
        if this.head.is_empty() {
            this.head = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_protocol_is_detected_from_the_first_bytes() {
        use Beginning::{Foreign, Known, TooShort};
        let long = [&b"GET /"[..], &[b'a'; LINE_MAX]].concat();
        for (head, says) in [
            (&b""[..], TooShort),
            (b"P", TooShort),
            (b"PRI * HTTP/2.0\r\n", TooShort),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r", TooShort),
            (PREFACE, Known(Protocol::Http2)),
            (b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n", Foreign),
            (b"PRI * HTTP/2.1\r\n\r\nSM\r\n\r\n", Foreign),
            (b"GET / HTTP/1.1", TooShort),
            (b"GET / HTTP/1.1\r\n", Known(Protocol::Http1)),
            (b"PATCH /a?b=c HTTP/1.0\nHost: a", Known(Protocol::Http1)),
            (b"GET nonsense\r\n", Foreign),
            (b"GET / HTTP/2.0\r\n", Foreign),
            (b"\x16\x03\x01", Foreign),
            (b"\r\n", Foreign),
            (b"SSH-2.0-x\r\n", Foreign),
            (&long, Foreign),
        ] {
            assert_eq!(beginning(head), says, "{head:?}");
        }
    }

    #[tokio::test]
    async fn a_silent_connection_is_closed_in_time() {
        for said in [&b""[..], b"GET /hea", b"PRI * HT"] {
            let (local, remote) = UnixStream::pair().expect("a pair");
            let mut remote = remote;
            tokio::io::AsyncWriteExt::write_all(&mut remote, said)
                .await
                .expect("sent");
            let security = TransportSecurity {
                plain: true,
                tls: None,
            };
            let limit = Duration::from_millis(50);
            let established = establish(
                Socket::Unix(local),
                &security,
                Traffic::GrpcAndHttp,
                "@",
                limit,
            )
            .await;
            assert!(established.is_none());
            let mut rest = Vec::new();
            assert_eq!(remote.read_to_end(&mut rest).await.ok(), Some(0));
        }
    }
}
