//! TCP relays between members, which delay, reject, lose responses and restart.
//!
//! Each member advertises the port of a relay, which forwards connections to the member's real port. Members send their
//! ID in a header of every request. So a relay knows which member has opened a connection, unless the connection uses
//! TLS. Health probes carry no ID and transport no raft messages.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// The header with the sender's ID.
const FROM_HEADER: &str = "x-server-from:";
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;
/// Most bytes of one read, and of the head of a request.
const CHUNK_BYTES: usize = 64 << 10;
/// The bytes at the start of a read in which the sender's ID is looked for.
const HEAD_BYTES: usize = 4 << 10;
/// Most chunks on their way in one direction of a connection.
const CHUNKS_MAX: usize = 256;

/// The connections that one member opens to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// The ID of the member that opens them.
    pub from_id: u64,
    /// The number of the relay that accepts them.
    pub to: usize,
}

/// The faults of all relays.
#[derive(Debug, Default)]
struct Faults {
    /// Links whose connections are closed.
    cut: BTreeSet<Link>,
    /// Relays whose ports refuse connections.
    refusing: BTreeSet<usize>,
    /// Relays that refuse connections and have closed the open ones.
    stopped: BTreeSet<usize>,
    /// A request that contains these bytes gets no response.
    unanswered: Option<Vec<u8>>,
}

impl Faults {
    fn cuts(&self, link: Option<Link>) -> bool {
        link.is_some_and(|link| self.cut.contains(&link))
    }

    fn refuses(&self, relay: usize) -> bool {
        self.refusing.contains(&relay) || self.stopped.contains(&relay)
    }
}

/// The relays of a cluster. They run on a thread of their own and end when this value is dropped.
#[derive(Debug)]
pub struct Relays {
    faults: watch::Sender<Faults>,
    delay: Duration,
    runtime: Option<Runtime>,
}

impl Relays {
    /// Creates relays that delay all data by `delay` in each direction.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn new(delay: Duration) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("relays")
            .enable_all()
            .build()?;
        Ok(Relays {
            faults: watch::Sender::default(),
            delay,
            runtime: Some(runtime),
        })
    }

    /// Starts the relay with this number, which forwards from `port` to `target_port` on loopback.
    ///
    /// # Errors
    /// The port is in use.
    pub fn add(&self, number: usize, port: u16, target_port: u16) -> io::Result<()> {
        let listener = listen(port)?;
        let relay = Relay {
            number,
            target_port,
            delay: self.delay,
            faults: self.faults.subscribe(),
        };
        if let Some(runtime) = &self.runtime {
            runtime.spawn(relay.run(listener, port));
        }
        Ok(())
    }

    /// Closes the connections of these links, and new ones after their first request. Other links are restored.
    pub fn cut(&self, links: impl IntoIterator<Item = Link>) {
        let links = links.into_iter().collect();
        self.faults.send_modify(|faults| faults.cut = links);
    }

    /// Closes the port of a relay. Open connections stay.
    pub fn refuse(&self, number: usize) {
        (self.faults).send_modify(|faults| faults.refusing.extend([number]));
    }

    /// Closes the port and all connections of a relay, and opens the port again after `downtime`.
    pub async fn restart(&self, number: usize, downtime: Duration) {
        (self.faults).send_modify(|faults| faults.stopped.extend([number]));
        tokio::time::sleep(downtime).await;
        (self.faults).send_modify(|faults| faults.stopped.retain(|other| *other != number));
    }

    /// Forwards requests that contain `marker`, but not their responses. [`Relays::heal`] closes these connections.
    pub fn lose_responses_to(&self, marker: &[u8]) {
        (self.faults).send_modify(|faults| faults.unanswered = Some(marker.to_vec()));
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.faults.send_replace(Faults::default());
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        // Dropping a runtime would block, which is not allowed in a task of another one.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// The relay in front of one member.
#[derive(Clone)]
struct Relay {
    number: usize,
    target_port: u16,
    delay: Duration,
    faults: watch::Receiver<Faults>,
}

impl Relay {
    async fn run(self, mut listener: TcpListener, port: u16) -> io::Result<()> {
        loop {
            let open = tokio::net::TcpListener::from_std(listener)?;
            let accept = async {
                while let Ok((client, _)) = open.accept().await {
                    tokio::spawn(self.clone().serve(client));
                }
            };
            tokio::select! {
                () = accept => return Ok(()),
                () = self.until(|faults| faults.refuses(self.number)) => drop(open),
            }
            self.until(|faults| !faults.refuses(self.number)).await;
            listener = listen(port)?;
        }
    }

    async fn until(&self, condition: impl Fn(&Faults) -> bool) {
        let _relays_dropped = self.faults.clone().wait_for(condition).await.is_err();
    }

    async fn serve(self, mut client: TcpStream) -> io::Result<()> {
        let head = read_head(&mut client).await?;
        let (link, mut named) = watch::channel(None);
        let is_muted = AtomicBool::new(false);
        let is_closed = |faults: &Faults| {
            faults.stopped.contains(&self.number)
                || (is_muted.load(Ordering::Relaxed) && faults.unanswered.is_none())
        };
        let cut = async {
            let _is_never_dropped = named.wait_for(Option::is_some).await.is_ok();
            self.until(|faults| faults.cuts(*link.borrow())).await;
        };
        tokio::select! {
            biased;
            () = self.until(is_closed) => Ok(()),
            () = cut => Ok(()),
            ended = self.forward(client, head, &link, &is_muted) => ended,
        }
    }

    /// Forwards in both directions until one side closes the connection.
    async fn forward(
        &self,
        client: TcpStream,
        head: Vec<u8>,
        link: &watch::Sender<Option<Link>>,
        is_muted: &AtomicBool,
    ) -> io::Result<()> {
        let target = TcpStream::connect((Ipv4Addr::LOCALHOST, self.target_port)).await?;
        client.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        let (from_target, to_target) = target.into_split();
        let passes_request = |chunk: &[u8]| {
            if let Some(marker) = &self.faults.borrow().unanswered
                && chunk.windows(marker.len()).any(|part| part == marker)
            {
                is_muted.store(true, Ordering::Relaxed);
            }
            // etcd sends raft messages on connections that began with a health probe.
            if link.borrow().is_none()
                && let Some(from_id) = sender_id(chunk)
            {
                link.send_replace(Some(Link {
                    from_id,
                    to: self.number,
                }));
            }
            let link = *link.borrow();
            !self.faults.borrow().cuts(link)
        };
        let passes_response = |_: &[u8]| !is_muted.load(Ordering::Relaxed);
        tokio::select! {
            ended = self.copy(head, from_client, to_target, passes_request) => ended,
            ended = self.copy(Vec::new(), from_target, to_client, passes_response) => ended,
        }
    }

    /// Writes `first` and then each chunk that `passes` accepts, after the delay.
    async fn copy(
        &self,
        first: Vec<u8>,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        passes: impl Fn(&[u8]) -> bool,
    ) -> io::Result<()> {
        let (queue, mut queued) = mpsc::channel(CHUNKS_MAX);
        let read = async move {
            let (mut chunk, mut buffer) = (first, vec![0; CHUNK_BYTES]);
            loop {
                if passes(&chunk) {
                    let _write_failed = queue.send((Instant::now() + self.delay, chunk)).await;
                }
                match from.read(&mut buffer).await {
                    Ok(0) | Err(_) => return Ok(()),
                    Ok(length) => chunk = buffer[..length].to_vec(),
                }
            }
        };
        let write = async {
            while let Some((due, chunk)) = queued.recv().await {
                if due > Instant::now() {
                    tokio::time::sleep_until(due).await;
                }
                to.write_all(&chunk).await?;
            }
            io::Result::Ok(())
        };
        tokio::try_join!(read, write).map(drop)
    }
}

/// Reads the head of the first request on a connection, or the beginning of its TLS handshake.
async fn read_head(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(4096);
    while head.first() != Some(&TLS_HANDSHAKE) && !head.windows(4).any(|end| end == b"\r\n\r\n") {
        if client.read_buf(&mut head).await? == 0 || head.len() > CHUNK_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(head)
}

fn sender_id(head: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(&head[..head.len().min(HEAD_BYTES)]).to_lowercase();
    let id = text
        .lines()
        .find_map(|line| line.strip_prefix(FROM_HEADER))?;
    u64::from_str_radix(id.trim(), 16).ok()
}
