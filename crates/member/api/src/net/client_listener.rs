//! Accepts and serves client connections. One thread accepts for each address. Each connection is pinned to one of a
//! few serving threads, which have their own runtimes, and ends when the server stops or its slot is needed.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context as TaskContext, Poll, ready};
use std::time::{Duration, Instant};

use ::http::header::UPGRADE;
use ::http::{Request, Response};
use bytes::Bytes;
use ferrite_http2::{ConnectionCalls, GatheredWrites};
use ferrite_net::{Socket, http1};
use ferrite_node::pacing::constants::STANDING_TIMER;
use ferrite_tls::secret::Trust;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncRead;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::net::authority_rewrite::AuthorityRewrite;
use crate::net::connection::{Established, Protocol, StdSocket, TlsConnectInfo, establish};
use crate::net::connection_limit::{ConnectionLimit, ConnectionSlot};
use crate::net::http2;
use crate::net::keepalive::{CallGuard, KeepaliveStream};
use crate::net::listeners::{BoundListener, Traffic, TransportSecurity};
use crate::net::memory::{CallMemory, ClientMemory};
use crate::net::refusal;
use crate::net::small_frames::SmallFrames;
use ferrite_settings::listeners::GrpcLimits;
use ferrite_settings::processors;
use ferrite_telemetry::call::CountedResponseBody;
use ferrite_telemetry::slow_requests::RemoteAddr;

/// Time limit for receiving the headers of a request, also while the connection is idle; the same as etcd's.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(300);
/// Most bytes that the HTTP library gets at once. Its request for more shows that the client reads.
const FRAME_BYTES_MAX: usize = 128 << 10;
/// Time for open calls to finish when a connection is closed.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Handles the requests that arrive on client connections.
pub trait RequestHandler: Send + Sync + 'static {
    /// Handles one request.
    fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        traffic: Traffic,
        remote: &RemoteAddr,
    ) -> impl Future<Output = Response<CountedResponseBody>> + Send;

    /// Whether new connections of gRPC clients are closed.
    fn refuses_grpc(&self) -> bool;

    /// Runs on each serving thread for as long as the thread does.
    fn background(&self) -> impl Future<Output = ()> + Send + 'static;
}

/// Settings of a [`ClientServer`].
pub struct ServerOptions {
    /// Name of the threads; a number is appended to it.
    pub name: &'static str,
    /// Number of serving threads.
    pub threads: usize,
    /// gRPC limits and keepalive settings.
    pub limits: GrpcLimits,
    /// Shared with the other listeners of the process.
    pub connection_limit: ConnectionLimit,
    /// Counts the connections and calls of each thread.
    pub thread_loads: ThreadLoads,
    /// Counts the memory of the connections. It is shared with the other listeners of the process.
    pub memory: Arc<ClientMemory>,
    /// Each connection holds a weak reference to this, except while it is closing and silent.
    pub unfinished: Arc<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    /// Only the open calls are served.
    Draining,
    /// They get [`SHUTDOWN_GRACE`].
    Stopped,
}

async fn end_of_drain(phase: &mut watch::Receiver<Phase>) {
    let _stopping = phase
        .wait_for(|phase| *phase != Phase::Draining)
        .await
        .is_ok();
}

/// Accepts and serves client connections until stopped.
pub struct ClientServer {
    threads: Vec<std::thread::JoinHandle<()>>,
    stop: watch::Sender<Phase>,
}

/// Error from starting the client server.
#[derive(Debug, thiserror::Error)]
#[error("cannot start serving clients: {0}")]
pub struct ServeError(#[from] std::io::Error);

/// Number of connections and calls on one thread.
#[derive(Debug, Default)]
pub struct ThreadLoad {
    /// Open connections.
    pub connections: AtomicUsize,
    /// Open calls on these connections.
    pub calls: AtomicUsize,
}

type Named = (String, Arc<ThreadLoad>);

/// The serving threads with their load.
#[derive(Debug, Clone, Default)]
pub struct ThreadLoads(Arc<parking_lot::Mutex<Vec<Named>>>);

impl ThreadLoads {
    /// Adds a serving thread, and returns its counters.
    pub fn add(&self, name: &str) -> Arc<ThreadLoad> {
        let load = Arc::new(ThreadLoad::default());
        self.0.lock().push((name.to_owned(), Arc::clone(&load)));
        load
    }

    /// Returns the name, connections and calls of each thread.
    pub fn list(&self) -> Vec<(String, usize, usize)> {
        self.0
            .lock()
            .iter()
            .map(|(name, load)| {
                let connections = load.connections.load(Ordering::Relaxed);
                (
                    name.clone(),
                    connections,
                    load.calls.load(Ordering::Relaxed),
                )
            })
            .collect()
    }
}

/// Adds one to a counter while it exists.
pub struct CountGuard(Arc<ThreadLoad>, fn(&ThreadLoad) -> &AtomicUsize);

impl CountGuard {
    /// Adds one to a counter of this thread.
    pub fn new(load: &Arc<ThreadLoad>, which: fn(&ThreadLoad) -> &AtomicUsize) -> Self {
        which(load).fetch_add(1, Ordering::Relaxed);
        CountGuard(Arc::clone(load), which)
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        (self.1)(&self.0).fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the number of threads that serve clients: half the processors, at least one.
pub fn client_thread_count() -> usize {
    (processors::used() / 2).max(1)
}

impl ClientServer {
    /// Starts the serving threads, and one accepting thread for each bound listener.
    ///
    /// # Errors
    /// Fails if a thread or runtime cannot be created.
    pub fn start<H: RequestHandler>(
        ports: Vec<BoundListener>,
        options: &ServerOptions,
        new_handler: impl Fn() -> H,
    ) -> Result<Self, ServeError> {
        let (stop, stopped) = watch::channel(Phase::Serving);
        let mut inboxes = Vec::new();
        let mut threads = Vec::new();
        for index in 0..options.threads.max(1) {
            let (inbox, connections) = mpsc::unbounded_channel::<AcceptedSocket>();
            inboxes.push(inbox);
            let name = format!("{}-{index}", options.name);
            let server = Server {
                handler: Arc::new(new_handler()),
                calls: options.limits,
                load: options.thread_loads.add(&name),
                memory: Arc::clone(&options.memory),
                unfinished: Arc::clone(&options.unfinished),
            };
            let stopped = stopped.clone();
            let runtime = super::runtime::for_one_thread()?;
            let thread = std::thread::Builder::new()
                .name(name)
                .spawn(move || runtime.block_on(serve_connections(connections, server, stopped)))?;
            threads.push(thread);
        }
        let inboxes = Arc::new(inboxes);
        let next = Arc::new(AtomicUsize::new(0));
        for port in ports {
            let inboxes = Arc::clone(&inboxes);
            let next = Arc::clone(&next);
            let connection_limit = options.connection_limit.clone();
            let stopped = stopped.clone();
            let runtime = super::runtime::for_one_thread()?;
            let thread = std::thread::Builder::new()
                .name("accept".into())
                .spawn(move || {
                    runtime.block_on(accept(port, &inboxes, &next, &connection_limit, stopped))
                })?;
            threads.push(thread);
        }
        Ok(ClientServer { threads, stop })
    }

    /// Stops accepting and closes every connection. Open calls get a short time to finish.
    pub fn stop(self) {
        self.stop.send_replace(Phase::Stopped);
        for thread in self.threads {
            // A thread that panicked has nothing left to stop.
            let _panicked = thread.join();
        }
    }

    /// Takes no further connections and calls, and lets the open calls end.
    pub fn begin_stop(&self) {
        self.stop.send_replace(Phase::Draining);
    }
}

/// An accepted connection, on its way to the thread that serves it.
struct AcceptedSocket {
    socket: StdSocket,
    security: Arc<TransportSecurity>,
    traffic: Traffic,
    remote: String,
    slot: ConnectionSlot,
}

async fn accept(
    port: BoundListener,
    inboxes: &[mpsc::UnboundedSender<AcceptedSocket>],
    next: &AtomicUsize,
    connection_limit: &ConnectionLimit,
    mut stopped: watch::Receiver<Phase>,
) {
    // Dropping `_file` at the end of this function removes the socket's file.
    let (listener, _file) = match port.listener.for_runtime() {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(error = %error, "cannot accept connections on a client address");
            return;
        }
    };
    loop {
        // Take a slot only after accept, so that no idle connection is evicted needlessly.
        let arrival = async {
            let (socket, remote) = listener.accept().await?;
            let socket = StdSocket::try_from(socket)?;
            std::io::Result::Ok((socket, remote.to_string(), connection_limit.acquire().await))
        };
        let accepted = tokio::select! {
            accepted = arrival => accepted,
            _ = stopped.wait_for(|phase| *phase != Phase::Serving) => return,
        };
        match accepted {
            Ok((socket, remote, slot)) => {
                let index = next.fetch_add(1, Ordering::Relaxed) % inboxes.len();
                if let Some(inbox) = inboxes.get(index) {
                    let security = Arc::clone(&port.security);
                    let _stopping = inbox.send(AcceptedSocket {
                        socket,
                        security,
                        traffic: port.traffic,
                        remote,
                        slot,
                    });
                }
            }
            Err(error) => {
                tracing::warn!(error = %error, "rejected connection on client endpoint");
                // The process is probably out of file descriptors: wait until some are closed.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }
}

/// What a serving thread needs to serve a connection.
struct Server<H> {
    handler: Arc<H>,
    calls: GrpcLimits,
    load: Arc<ThreadLoad>,
    memory: Arc<ClientMemory>,
    unfinished: Arc<()>,
}

impl<H> Clone for Server<H> {
    fn clone(&self) -> Self {
        Server {
            handler: Arc::clone(&self.handler),
            calls: self.calls,
            load: Arc::clone(&self.load),
            memory: Arc::clone(&self.memory),
            unfinished: Arc::clone(&self.unfinished),
        }
    }
}

async fn serve_connections<H: RequestHandler>(
    mut connections: mpsc::UnboundedReceiver<AcceptedSocket>,
    server: Server<H>,
    mut stopped: watch::Receiver<Phase>,
) {
    tokio::spawn(server.handler.background());
    tokio::spawn(async {
        loop {
            tokio::time::sleep(STANDING_TIMER).await;
        }
    });
    let open = Arc::new(());
    loop {
        let arrived = tokio::select! {
            arrived = connections.recv() => arrived,
            _ = stopped.wait_for(|phase| *phase != Phase::Serving) => None,
        };
        let Some(arrived) = arrived else { break };
        let Ok(socket) = Socket::try_from(arrived.socket) else {
            continue;
        };
        let (security, remote) = (arrived.security, arrived.remote);
        let (traffic, slot) = (arrived.traffic, arrived.slot);
        let guard = Arc::clone(&open);
        let server = server.clone();
        let mut stopped = stopped.clone();
        let counted = CountGuard::new(&server.load, |load| &load.connections);
        tokio::spawn(async move {
            let established = tokio::select! {
                established = establish(socket, &security, traffic, &remote, HEADER_TIMEOUT) => {
                    established
                }
                () = slot.activity.close_requested.notified() => None,
                _ = stopped.wait_for(|phase| *phase != Phase::Serving) => None,
            };
            if let Some(mut established) = established
                && (!server.handler.refuses_grpc()
                    || refusal::may_be_http(&mut established, traffic).await)
            {
                serve_connection(established, remote, traffic, &slot, server, stopped).await;
            }
            drop((slot, counted, guard));
        });
    }
    end_of_drain(&mut stopped).await;
    // Connections see the same signal; they only need time to send what is ready.
    let deadline = tokio::time::Instant::now() + SHUTDOWN_GRACE;
    while Arc::strong_count(&open) > 1 && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The task that takes over a connection when it leaves HTTP. It is an extension of requests that ask for an upgrade.
#[derive(Clone, Default)]
pub struct UpgradeTask(Arc<parking_lot::Mutex<Option<UpgradeFuture>>>);

/// The future that runs on the upgraded connection.
type UpgradeFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

impl UpgradeTask {
    /// Sets the future that takes over the connection after the response is sent.
    pub fn set(&self, rest: impl Future<Output = ()> + Send + 'static) {
        *self.0.lock() = Some(Box::pin(rest));
    }

    fn take(&self) -> Option<UpgradeFuture> {
        self.0.lock().take()
    }
}

type ServeFuture = Pin<Box<dyn Future<Output = Result<Response<TrackedBody>, Infallible>> + Send>>;

async fn serve_connection<H: RequestHandler>(
    established: Established,
    remote: String,
    traffic: Traffic,
    slot: &ConnectionSlot,
    server: Server<H>,
    mut stopped: watch::Receiver<Phase>,
) {
    let Established {
        stream,
        protocol,
        tls_info: caller,
        trust,
    } = established;
    let _closer = trust.map(|it| close_at_end_of(it, slot));
    let activity = Arc::clone(&slot.activity);
    let limits = server.calls;
    let encrypted = caller.is_some();
    let remote = RemoteAddr(remote.into());
    let connection_memory = server.memory.connection(&activity, Arc::clone(&remote.0));
    let afterwards = UpgradeTask::default();
    let (load, unfinished) = (Arc::clone(&server.load), Arc::clone(&server.unfinished));
    let later = afterwards.clone();
    let service = service_fn(move |mut request: Request<Incoming>| -> ServeFuture {
        let call = activity.begin(Instant::now());
        let counted = CountGuard::new(&server.load, |load| &load.calls);
        insert_tls_info(&mut request, caller.as_ref());
        let remote = remote.clone();
        request.extensions_mut().insert(remote.clone());
        let memory = connection_memory.call();
        request.extensions_mut().insert(Arc::clone(&memory));
        if protocol == Protocol::Http1 && request.headers().contains_key(UPGRADE) {
            request.extensions_mut().insert(later.clone());
        }
        let handler = Arc::clone(&server.handler);
        let change = refusal::changes_membership(request.uri().path()).then(|| activity.clone());
        Box::pin(async move {
            let _open = change.as_ref().map(|it| it.membership_calls.try_read());
            let response = handler.handle(request, traffic, &remote).await;
            Ok(response.map(|body| TrackedBody::new(body, call, counted, memory)))
        })
    });
    match protocol {
        Protocol::Http1 => {
            let http = http1::Server {
                header_timeout: Some(HEADER_TIMEOUT),
                title_case_headers: true,
            };
            let connection = http.serve_client(stream, service).with_upgrades();
            run_to_end(
                connection,
                (slot, &unfinished),
                stopped.clone(),
                Future::poll,
                |connection| connection.graceful_shutdown(),
                tokio::io::empty(),
            )
            .await;
            if let Some(rest) = afterwards.take() {
                let _call = slot.activity.begin(Instant::now());
                let _counted = CountGuard::new(&load, |load| &load.calls);
                tokio::select! {
                    () = rest => {}
                    () = slot.activity.close_requested.notified() => {}
                    _stopping = async { stopped.wait_for(|phase| *phase != Phase::Serving).await.is_ok() } => {}
                }
            }
        }
        Protocol::Http2 => {
            // Without TLS, only gRPC uses HTTP/2.
            let serves_http = encrypted && traffic != Traffic::Grpc;
            // On such a connection, etcd runs gRPC on Go's HTTP server, which enforces no keepalive policy. Do the same.
            let min = (!serves_http).then_some(limits.keepalive_min_time);
            let writes = GatheredWrites::new(stream);
            let stream = KeepaliveStream::new(writes.clone(), min);
            let stream = SmallFrames::new(AuthorityRewrite::new(stream));
            let mut calls = ConnectionCalls::default();
            let mut builder = http2::builder(limits, calls.executor());
            // HTTP responses need a date, gRPC responses do not. The library adds it to all of a connection or to none.
            builder.auto_date_header(serves_http);
            let connection = builder.serve_connection(TokioIo::new(stream), service);
            run_to_end(
                connection,
                (slot, &unfinished),
                stopped,
                |mut connection, cx| {
                    calls.poll_with(cx, |cx| {
                        let polled = connection.as_mut().poll(cx);
                        writes.send(cx);
                        polled
                    })
                },
                |connection| connection.graceful_shutdown(),
                writes.clone(),
            )
            .await;
        }
    }
}

/// Closes a connection when the secret of its client is dropped. A task of its own keeps that wait out of each poll of the connection.
fn close_at_end_of(trust: Trust, slot: &ConnectionSlot) -> JoinSet<()> {
    let (mut task, activity) = (JoinSet::new(), Arc::clone(&slot.activity));
    task.spawn(async move {
        trust.ended().await;
        activity.close_requested.notify_one();
    });
    task
}

fn insert_tls_info(request: &mut Request<Incoming>, caller: Option<&TlsConnectInfo>) {
    if let Some(caller) = caller {
        let extensions = request.extensions_mut();
        if let Some(name) = &caller.0 {
            extensions.insert(name.clone());
        }
        extensions.insert(caller.clone());
    }
}

/// Serves until the client disconnects, the server stops or the slot is needed for another connection. `poll`
/// polls the connection together with what runs in its task.
///
/// When the server ends the connection, it reads `late_input` until the client has closed its side. A closed socket would answer
/// a window update with a reset, which discards the responses that are still under way.
async fn run_to_end<C, E>(
    connection: C,
    (slot, unfinished): (&ConnectionSlot, &Arc<()>),
    mut stopped: watch::Receiver<Phase>,
    mut poll: impl FnMut(Pin<&mut C>, &mut TaskContext<'_>) -> Poll<C::Output>,
    send_goaway: impl FnOnce(Pin<&mut C>),
    mut late_input: impl AsyncRead + Unpin,
) where
    C: Future<Output = Result<(), E>>,
{
    let mut connection = pin!(connection);
    let mut is_active = Some(Arc::downgrade(unfinished));
    tokio::select! {
        _ended = poll_fn(|cx| poll(connection.as_mut(), cx)) => return,
        // `is_ok` drops the `Ref` at once: it holds the channel's read lock.
        _stopping = async { stopped.wait_for(|phase| *phase != Phase::Serving).await.is_ok() } => {}
        () = slot.activity.close_requested.notified() => {}
    }
    if slot.activity.evicted() {
        return;
    }
    send_goaway(connection.as_mut());
    let ended = async {
        if poll_fn(|cx| poll(connection.as_mut(), cx)).await.is_ok() {
            let _closed = tokio::io::copy(&mut late_input, &mut tokio::io::sink()).await;
        }
    };
    // Only the timer and traffic wake this task. So a request or a response on a slow link delays a stop, and an idle stream does not.
    let (mut ended, mut silence) = (pin!(ended), Box::pin(tokio::time::sleep(SHUTDOWN_GRACE)));
    let ended = poll_fn(|cx| {
        if is_active.take_if(|_| silence.is_elapsed()).is_none() {
            is_active = Some(Arc::downgrade(unfinished));
            silence
                .as_mut()
                .reset(tokio::time::Instant::now() + SHUTDOWN_GRACE);
            let _pending = silence.as_mut().poll(cx);
        }
        ended.as_mut().poll(cx)
    });
    let grace = async {
        refusal::finish_membership_calls(&slot.activity).await;
        end_of_drain(&mut stopped).await;
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    tokio::select! {
        () = ended => {}
        () = grace => {}
    }
}

/// A response body. It keeps the call open until the body is sent.
struct TrackedBody {
    body: CountedResponseBody,
    _call: CallGuard,
    _counted: CountGuard,
    memory: Arc<CallMemory>,
    /// The part of a large frame that the HTTP library has not taken.
    rest: Bytes,
    /// No frame was taken yet.
    is_first: bool,
}

impl TrackedBody {
    fn new(
        body: CountedResponseBody,
        call: CallGuard,
        counted: CountGuard,
        memory: Arc<CallMemory>,
    ) -> Self {
        TrackedBody {
            body,
            _call: call,
            _counted: counted,
            memory,
            rest: Bytes::new(),
            is_first: true,
        }
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        this.rest = this.memory.track(data, std::mem::take(&mut this.is_first))
                    }
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        } else {
            this.memory.record_progress(FRAME_BYTES_MAX);
        }
        let data = match this.rest.len() > FRAME_BYTES_MAX {
            true => this.rest.split_to(FRAME_BYTES_MAX),
            false => std::mem::take(&mut this.rest),
        };
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
