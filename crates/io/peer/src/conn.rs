//! Opens and accepts connections, and limits the time of every read and write.
//!
//! TLS is added by other implementations of [`Connector`] and [`Acceptor`]. The rest of the crate does not depend on
//! the type of a connection.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use ferrite_net::{BoxedIo, HostsFile, Remote, Socket};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::time::{Instant, Sleep};

use crate::url::PeerUrl;

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A connection that this member has opened.
pub struct Dialed {
    /// The connection, after any handshake.
    pub io: BoxedIo,
    /// The address of the other side; `None` for a Unix socket.
    pub address: Option<SocketAddr>,
}

/// Opens connections to peers.
pub trait Connector: Send + Sync + 'static {
    /// Connects to the host of `url`, including any handshake. The caller limits the time.
    fn connect<'a>(&'a self, url: &'a PeerUrl) -> BoxFuture<'a, io::Result<Dialed>>;

    /// The addresses that `--peer-hosts-file` lists for the host of a URL.
    fn listed_addresses(&self, _url: &PeerUrl) -> Vec<SocketAddr> {
        Vec::new()
    }
}

/// Shared handle to the [`Connector`] of a member.
#[derive(Clone)]
pub struct Dialer(pub Arc<dyn Connector>);

impl Default for Dialer {
    /// Plain TCP.
    fn default() -> Self {
        Dialer(Arc::new(PlainConnector::default()))
    }
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dialer")
    }
}

/// Describes a connection that was refused before its first request, for the log.
#[derive(Clone, Debug, Default)]
pub struct RejectedConnection {
    /// The reason.
    pub error: String,
    /// The server name that the client requested.
    pub server_name: String,
    /// IP addresses and host names in the client's certificate, if it sent one.
    pub names: Option<(Vec<String>, Vec<String>)>,
    /// The client closed the connection without sending anything, so this is logged at debug level only.
    pub log_at_debug: bool,
}

/// Prepares an accepted connection for HTTP.
pub trait Acceptor: Send + Sync + 'static {
    /// Performs the steps before the first request, such as a TLS handshake. The implementation limits the time
    /// itself.
    fn accept(
        &self,
        stream: Socket,
        remote: Remote,
    ) -> BoxFuture<'_, Result<BoxedIo, RejectedConnection>>;

    /// Returns a future that ends at the next change of the rules for callers. The server then closes the connection, so that its caller is checked again.
    fn outdated(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

/// Connects without TLS.
#[derive(Clone, Debug, Default)]
pub struct PlainConnector {
    /// Local address to connect from. With `None` the operating system chooses it.
    pub from: Option<IpAddr>,
    /// A source of addresses beside DNS.
    pub hosts: HostsFile,
}

impl PlainConnector {
    /// Opens the connection. Also returns the address that has accepted it.
    ///
    /// # Errors
    /// The host is unknown, or none of its addresses accepts the connection.
    pub async fn dial(&self, url: &PeerUrl) -> io::Result<(Socket, Option<SocketAddr>)> {
        if let Some(path) = url.socket_path() {
            return Ok((Socket::Unix(UnixStream::connect(path).await?), None));
        }
        let stream = match url.address {
            Some(address) => ferrite_net::dial_addresses(&[address], self.from).await?,
            None => {
                let name = ferrite_net::join_host_port(url.host(), url.port());
                ferrite_net::dial_listed(&name, &self.listed_addresses(url), self.from).await?
            }
        };
        let address = stream.peer_addr().ok();
        Ok((Socket::Tcp(stream), address))
    }
}

impl Connector for PlainConnector {
    fn listed_addresses(&self, url: &PeerUrl) -> Vec<SocketAddr> {
        self.hosts.addresses(url.host(), url.port())
    }

    fn connect<'a>(&'a self, url: &'a PeerUrl) -> BoxFuture<'a, io::Result<Dialed>> {
        Box::pin(async move {
            if url.is_tls() {
                return Err(io::Error::new(
                    io::ErrorKind::Unsupported,
                    format!("peer URL {url} needs TLS, and this member has no peer TLS configured"),
                ));
            }
            let (socket, address) = self.dial(url).await?;
            let io = Box::new(socket);
            Ok(Dialed { io, address })
        })
    }
}

/// Accepts connections without TLS.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainAcceptor;

impl Acceptor for PlainAcceptor {
    fn accept(
        &self,
        stream: Socket,
        _remote: Remote,
    ) -> BoxFuture<'_, Result<BoxedIo, RejectedConnection>> {
        Box::pin(async move { Ok(Box::new(stream) as BoxedIo) })
    }
}

/// Connects within `limit`. A timeout is reported with Go's message. An error of kind `InvalidData` comes from a
/// handshake and is passed on unchanged.
pub(crate) async fn dial(
    connector: &dyn Connector,
    url: &PeerUrl,
    limit: Duration,
) -> io::Result<Dialed> {
    match tokio::time::timeout(limit, connector.connect(url)).await {
        Ok(Ok(dialed)) => Ok(dialed),
        Ok(Err(e)) if e.kind() == io::ErrorKind::InvalidData => Err(e),
        Ok(Err(e)) => Err(io::Error::new(
            e.kind(),
            format!("dial {}: connect: {e}", url.endpoint()),
        )),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("dial {}: i/o timeout", url.endpoint()),
        )),
    }
}

/// The activity of a connection, which determines how long a read may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// Waiting for a request or for stream data. The read timeout applies.
    Waiting = 0,
    /// Handling a request. The handler has its own limits; only the limit for a whole request applies.
    Handling = 1,
    /// Sending a stream, on which the peer sends nothing.
    Silent = 2,
    /// Sending a database. The peer sends nothing, and may wait for its disk, so a write may take [`STALL_TIMEOUT`].
    Download = 3,
}

/// The transfer of a database fails if the receiver accepts no data for this long. It may be waiting for its disk.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for reading a request, as for etcd's peer server.
const REQUEST_READ_TIMEOUT: Duration = Duration::from_secs(300);

/// State shared between the I/O of a connection and the code that serves it.
#[derive(Debug, Default)]
pub(crate) struct ConnState {
    // The low two bits hold the mode. The other bits count the changes, so that each change starts a new deadline.
    mode: AtomicU64,
    error: Mutex<Option<String>>,
}

impl ConnState {
    pub(crate) fn set_mode(&self, mode: ReadMode) {
        let old = self.mode.load(Ordering::Relaxed);
        self.mode
            .store((((old >> 2) + 1) << 2) | mode as u64, Ordering::Relaxed);
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.has_mode(ReadMode::Silent)
    }

    fn has_mode(&self, mode: ReadMode) -> bool {
        self.mode.load(Ordering::Relaxed) & 3 == mode as u64
    }

    /// Takes the error that ended the connection, if there was one.
    pub(crate) fn take_error(&self) -> Option<String> {
        self.error.lock().take()
    }

    fn record(&self, error: &io::Error) {
        let mut slot = self.error.lock();
        if slot.is_none() {
            *slot = Some(error.to_string());
        }
    }
}

/// Measures how long an operation makes no progress. The timer is armed once and checked only when it fires, so
/// progress needs no timer operation.
#[derive(Default)]
struct Stall {
    since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Stall {
    fn progress(&mut self) {
        self.since = None;
    }

    /// Lets the time of a pending operation begin again.
    fn restart(&mut self) {
        self.since = self.since.map(|_| Instant::now());
    }

    /// Called while the operation is pending. Ready once it has been pending for `limit`.
    fn poll_expired(&mut self, cx: &mut Context<'_>, limit: Duration) -> Poll<()> {
        let since = *self.since.get_or_insert_with(Instant::now);
        let deadline = since + limit;
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        if timer.deadline() > deadline {
            timer.as_mut().reset(deadline);
        }
        loop {
            match timer.as_mut().poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(()) if Instant::now() >= deadline => return Poll::Ready(()),
                Poll::Ready(()) => timer.as_mut().reset(deadline),
            }
        }
    }
}

/// A connection whose reads and writes fail after too long without progress. Written bytes are progress for a read too, because
/// the HTTP library reads all the time, and the peer answers only after the last byte.
pub(crate) struct DeadlineIo {
    io: BoxedIo,
    state: Arc<ConnState>,
    seen_mode: u64,
    read_limit: Option<Duration>,
    write_limit: Option<Duration>,
    reading: Stall,
    writing: Stall,
}

impl DeadlineIo {
    pub(crate) fn new(
        io: BoxedIo,
        state: Arc<ConnState>,
        read_limit: Option<Duration>,
        write_limit: Option<Duration>,
    ) -> DeadlineIo {
        DeadlineIo {
            io,
            state,
            seen_mode: 0,
            read_limit,
            write_limit,
            reading: Stall::default(),
            writing: Stall::default(),
        }
    }

    fn after_bytes(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(1..)) = result {
            self.reading.restart();
        }
        self.after_write(cx, result)
    }

    fn write_limit(&self) -> Option<Duration> {
        match self.state.has_mode(ReadMode::Download) {
            true => self.write_limit.map(|limit| limit.max(STALL_TIMEOUT)),
            false => self.write_limit,
        }
    }

    fn after_write<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &result {
            Poll::Ready(done) => {
                self.writing.progress();
                if let Err(e) = done {
                    self.state.record(e);
                }
                result
            }
            Poll::Pending => match self.write_limit() {
                Some(limit) if self.writing.poll_expired(cx, limit).is_ready() => {
                    let error = io::Error::new(io::ErrorKind::TimedOut, "write tcp: i/o timeout");
                    self.state.record(&error);
                    Poll::Ready(Err(error))
                }
                _ => result,
            },
        }
    }
}

impl AsyncRead for DeadlineIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let result = Pin::new(&mut this.io).poll_read(cx, buf);
        if let Poll::Ready(done) = &result {
            this.reading.progress();
            if let Err(e) = done {
                this.state.record(e);
            }
            return result;
        }
        let mode = this.state.mode.load(Ordering::Relaxed);
        if mode != this.seen_mode {
            this.seen_mode = mode;
            this.reading.progress();
        }
        let limit = match (mode & 3, this.read_limit) {
            (_, None) => return Poll::Pending,
            (m, _) if m >= ReadMode::Silent as u64 => return Poll::Pending,
            (m, _) if m == ReadMode::Handling as u64 => REQUEST_READ_TIMEOUT,
            (_, Some(limit)) => limit,
        };
        if this.reading.poll_expired(cx, limit).is_ready() {
            let error = io::Error::new(io::ErrorKind::TimedOut, "read tcp: i/o timeout");
            this.state.record(&error);
            return Poll::Ready(Err(error));
        }
        Poll::Pending
    }
}

impl AsyncWrite for DeadlineIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, buf);
        self.after_bytes(cx, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        self.after_write(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.after_bytes(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::time::timeout;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    /// A connection with room for one byte, and its other end.
    fn connection(mode: ReadMode) -> (DeadlineIo, DuplexStream) {
        let ((own, peer), state) = (tokio::io::duplex(1), Arc::new(ConnState::default()));
        state.set_mode(mode);
        let own = DeadlineIo::new(Box::new(own), state, Some(LIMIT), Some(LIMIT));
        (own, peer)
    }

    #[tokio::test]
    async fn the_time_for_a_response_begins_after_the_last_byte() {
        let (mut own, _peer) = connection(ReadMode::Waiting);
        assert!(timeout(Duration::ZERO, own.read_u8()).await.is_err());
        tokio::time::sleep(LIMIT).await;
        let last_byte = Instant::now();
        own.write_u8(0).await.expect("room for a byte");
        let error = own.read_u8().await.expect_err("no response");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(last_byte.elapsed() >= LIMIT);
    }

    #[tokio::test]
    async fn a_download_outlasts_the_limits_of_other_responses() {
        let fails = async |mode| {
            let (own, _peer) = connection(mode);
            let (mut reader, mut writer) = tokio::io::split(own);
            let (read, written) = tokio::join!(
                timeout(2 * LIMIT, reader.read_u8()),
                timeout(2 * LIMIT, writer.write_all(&[0; 2]))
            );
            (read.is_ok(), written.is_ok())
        };
        assert_eq!(fails(ReadMode::Waiting).await, (true, true));
        assert_eq!(fails(ReadMode::Download).await, (false, false));
    }
}
