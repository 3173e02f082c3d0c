//! Links between members that a test can cut.
//!
//! Each member advertises the address of a relay in the test process, which forwards connections to the member's
//! real port. Members send their ID in a header of every request. So a relay knows which member a connection comes
//! from, and can cut the links of a pair in both directions while both still serve clients. Health probes carry no
//! ID and always pass; they transport no raft messages.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// The header with the sender's ID.
const FROM: &str = "x-server-from:";
/// The longest request head that the relay accepts.
const HEAD_MAX: usize = 64 << 10;

/// Two member IDs as text, the smaller one first.
type Pair = (String, String);

/// All relays of a cluster.
#[derive(Debug)]
pub(crate) struct PeerLinks {
    cut: watch::Sender<BTreeSet<Pair>>,
    /// The member ID behind each relay; known once the cluster runs.
    owners: watch::Sender<Vec<String>>,
    /// The member whose relay refuses new connections.
    refusing: watch::Sender<Option<usize>>,
}

fn pair(a: &str, b: &str) -> Pair {
    let mut pair = [a.to_owned(), b.to_owned()];
    pair.sort();
    let [low, high] = pair;
    (low, high)
}

impl PeerLinks {
    pub(crate) fn new() -> Self {
        Self {
            cut: watch::Sender::new(BTreeSet::new()),
            owners: watch::Sender::new(Vec::new()),
            refusing: watch::Sender::new(None),
        }
    }

    /// Forwards connections from `port` to member `index`, which listens on `real`.
    pub(crate) fn relay(&self, index: usize, port: u16, real: u16) {
        let mut listener = listen(port);
        let (cut, owners) = (self.cut.clone(), self.owners.clone());
        let mut refusing = self.refusing.subscribe();
        tokio::spawn(async move {
            let real = SocketAddr::from(([127, 0, 0, 1], real));
            loop {
                let accepting = async {
                    while let Ok((stream, _)) = listener.accept().await {
                        tokio::spawn(pass(stream, real, index, cut.clone(), owners.clone()));
                    }
                };
                tokio::select! {
                    () = accepting => return,
                    Ok(_) = refusing.wait_for(|member| *member == Some(index)) => {}
                }
                drop(listener);
                let reopened = refusing.wait_for(|member| *member != Some(index));
                if reopened.await.is_err() {
                    return;
                }
                listener = listen(port);
            }
        });
    }

    /// Closes the listener of a member's relay. Open connections stay.
    pub(crate) fn refuse_connections(&self, member: usize) {
        self.refusing.send_replace(Some(member));
    }

    /// Sets the member IDs, in the order of the members.
    pub(crate) fn name(&self, ids: Vec<String>) {
        self.owners.send_replace(ids);
    }

    /// Cuts the links between the members in `some` and those in `others`.
    pub(crate) fn partition(&self, some: &[usize], others: &[usize]) {
        let owners = self.owners.borrow().clone();
        let mut pairs = BTreeSet::new();
        for &a in some {
            pairs.extend(others.iter().map(|&b| pair(&owners[a], &owners[b])));
        }
        self.cut.send_replace(pairs);
    }

    /// Restores all links and listeners.
    pub(crate) fn heal(&self) {
        self.refusing.send_replace(None);
        self.cut.send_replace(BTreeSet::new());
    }
}

fn listen(port: u16) -> tokio::net::TcpListener {
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is held for us");
    listener.set_nonblocking(true).expect("a socket's mode");
    tokio::net::TcpListener::from_std(listener).expect("inside a runtime")
}

/// Reads the head of the first request on a connection; returns the sender's ID and the head.
async fn head(stream: &mut TcpStream) -> Option<(Option<String>, Vec<u8>)> {
    let mut bytes = Vec::new();
    loop {
        let mut piece = [0; 4096];
        let read = stream.read(&mut piece).await.ok()?;
        bytes.extend_from_slice(&piece[..read]);
        if read == 0 || bytes.len() > HEAD_MAX {
            return None;
        }
        if bytes.windows(4).any(|end| end == b"\r\n\r\n") {
            break;
        }
    }
    let text = String::from_utf8_lossy(&bytes).to_lowercase();
    let from = text.lines().find_map(|line| line.strip_prefix(FROM));
    Some((from.map(|id| id.trim().to_owned()), bytes))
}

async fn pass(
    mut stream: TcpStream,
    real: SocketAddr,
    index: usize,
    cut: watch::Sender<BTreeSet<Pair>>,
    owners: watch::Sender<Vec<String>>,
) {
    let Some((from, head)) = head(&mut stream).await else {
        return;
    };
    let mut changes = cut.subscribe();
    let parted = || {
        let owners = owners.borrow();
        match (&from, owners.get(index)) {
            (Some(from), Some(to)) => cut.borrow().contains(&pair(from, to)),
            _ => false,
        }
    };
    if parted() {
        return;
    }
    let Ok(mut behind) = TcpStream::connect(real).await else {
        return;
    };
    let _ = (stream.set_nodelay(true), behind.set_nodelay(true));
    if behind.write_all(&head).await.is_err() {
        return;
    }
    let passing = copy_bidirectional(&mut stream, &mut behind);
    tokio::pin!(passing);
    loop {
        tokio::select! {
            _ended = &mut passing => return,
            changed = changes.changed() => {
                if changed.is_err() || parted() {
                    return;
                }
            }
        }
    }
}
