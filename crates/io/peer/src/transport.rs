//! The known members, and the routing of messages to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};
use parking_lot::{Mutex, RwLock};

use crate::client::{FetchError, HttpReply};
use crate::config::{Config, Handler};
use crate::conn::Dialer;
use crate::format::{hex, type_name};
use crate::forward::{self, Forward};
use crate::headers::OwnHeaders;
use crate::peer::{Peer, TransportContext};
use crate::prober::RoundTripper;
use crate::snapshot_recv::DatabaseSlot;
use crate::stats::{Counters, PeerStats, TransportStats};
use crate::stream_slot::StreamKind;
use crate::url::{self, PeerUrl};
use crate::{pipeline, prober, snapshot_send, stream_in};

/// The caller of [`Transport::send`] writes up to this many bytes of entries itself. Encrypting more takes longer than waking
/// the thread of the connection.
const WRITTEN_HERE_BYTES: usize = 64 << 10;
/// Most remotes to remember. They are learned from requests.
const MAX_REMOTES: usize = 128;
/// When a remote becomes a peer, its old queue keeps sending for this long.
const REMOTE_LINGER: Duration = Duration::from_secs(5);
/// Most members whose counters are kept, including removed ones.
const MAX_COUNTERS: usize = 4096;

#[derive(Default)]
struct Members {
    peers: BTreeMap<MemberId, Arc<Peer>>,
    remotes: BTreeMap<MemberId, Arc<Peer>>,
    /// The URLs of the peers in the membership.
    listed: BTreeMap<MemberId, Vec<String>>,
    stopped: bool,
}

pub(crate) struct Shared {
    pub(crate) core: Arc<TransportContext>,
    members: RwLock<Members>,
    counters: Mutex<BTreeMap<MemberId, Arc<Counters>>>,
    pub(crate) unknown_failures: AtomicU64,
    pub(crate) unknown_snapshot_failures: AtomicU64,
    pub(crate) database_slot: DatabaseSlot,
}

/// Exchanges messages with the other members. Clones share all state.
#[derive(Clone)]
pub struct Transport {
    pub(crate) shared: Arc<Shared>,
}

/// Creates a peer and starts its tasks.
fn start_peer(
    core: Arc<TransportContext>,
    id: MemberId,
    urls: Vec<Arc<PeerUrl>>,
    counters: Arc<Counters>,
    is_remote: bool,
) -> Arc<Peer> {
    if !is_remote {
        tracing::info!("remote-peer-id" = hex(id), "starting remote peer");
    }
    let peer = Peer::new(core, id, urls, counters, is_remote);
    for worker in 0..pipeline::WORKERS {
        peer.spawn(pipeline::run(peer.clone(), worker));
    }
    if !is_remote {
        for kind in [StreamKind::MsgApp, StreamKind::Message] {
            peer.spawn(stream_in::run(peer.clone(), kind));
        }
        for tripper in [RoundTripper::RaftMessage, RoundTripper::Snapshot] {
            peer.spawn(prober::run(peer.clone(), tripper));
        }
        peer.spawn(forward::close_idle_connections(peer.clone()));
        tracing::info!("remote-peer-id" = hex(id), "started remote peer");
    }
    peer
}

impl Transport {
    /// Starts a transport. Its connections are spread over `runtimes`, which must have I/O and time enabled.
    ///
    /// # Panics
    /// If there is no runtime.
    pub fn start(
        config: Config,
        handler: Arc<dyn Handler>,
        runtimes: &[tokio::runtime::Handle],
        dialer: &Dialer,
    ) -> Transport {
        assert!(!runtimes.is_empty(), "a transport needs a runtime");
        let headers = OwnHeaders::new(&config);
        let core = Arc::new(TransportContext {
            config,
            handler,
            connector: Arc::clone(&dialer.0),
            runtimes: (runtimes.to_vec(), 0.into()),
            headers,
            sending_snapshots: AtomicU64::new(0),
        });
        Transport {
            shared: Arc::new(Shared {
                core,
                members: RwLock::new(Members::default()),
                counters: Mutex::new(BTreeMap::new()),
                unknown_failures: AtomicU64::new(0),
                unknown_snapshot_failures: AtomicU64::new(0),
                database_slot: DatabaseSlot::default(),
            }),
        }
    }

    /// Sends messages to their recipients. Never blocks, and may be called from any thread. If a queue is full, the
    /// message is dropped and its recipient reported as unreachable. Messages to unknown or removed members are
    /// dropped. If a batch contains several `MsgAppResp` for one member, only the last is sent, because it includes
    /// the information of the earlier ones.
    pub fn send(&self, msgs: Vec<Message>) {
        let handler = &self.shared.core.handler;
        let mut writers = Vec::new();
        let entries = msgs.iter().flat_map(|msg| &msg.entries);
        let is_small = entries.map(|entry| entry.data.len()).sum::<usize>() <= WRITTEN_HERE_BYTES;
        let mut unreachable: Vec<MemberId> = Vec::new();
        let mut snapshots: Vec<(Option<Arc<Peer>>, Message)> = Vec::new();
        let mut last_resp: Vec<(MemberId, usize)> = Vec::new();
        for (i, msg) in msgs.iter().enumerate() {
            if msg.msg_type == MessageType::MsgAppResp as i32 {
                match last_resp.iter_mut().find(|(to, _)| *to == msg.to) {
                    Some(found) => found.1 = i,
                    None => last_resp.push((msg.to, i)),
                }
            }
        }
        {
            let members = self.shared.members.read();
            for (i, msg) in msgs.into_iter().enumerate() {
                let to = msg.to;
                if to == MemberId::NONE || handler.is_removed(to) || handler.is_foreign(to) {
                    continue;
                }
                if msg.msg_type == MessageType::MsgAppResp as i32
                    && last_resp.iter().any(|&(id, last)| id == to && i < last)
                {
                    continue;
                }
                let peer = members.peers.get(&to);
                if msg.msg_type == MessageType::MsgSnap as i32 {
                    snapshots.push((peer.cloned(), msg));
                    continue;
                }
                let Some(peer) = peer.or_else(|| members.remotes.get(&to)) else {
                    tracing::debug!(
                        "type" = type_name(msg.msg_type),
                        "unknown-target-peer-id" = hex(to),
                        "ignored message send request; unknown remote peer target"
                    );
                    continue;
                };
                match peer.enqueue(msg) {
                    Ok(writer) => writers.extend(writer),
                    Err(()) => {
                        if !unreachable.contains(&to) {
                            unreachable.push(to);
                        }
                    }
                }
            }
        }
        for writer in writers {
            match is_small {
                true => writer.run_here(),
                false => writer.wake(),
            }
        }
        for (peer, msg) in snapshots {
            match peer {
                Some(peer) => snapshot_send::start(&peer, msg),
                None => handler.report_snapshot(msg.to, false),
            }
        }
        for id in unreachable {
            handler.report_unreachable(id);
        }
    }

    /// Sends a request to a member on behalf of a client, once, and returns the answer that `parse` finds in the response. A response
    /// without an answer counts as a failure of the address, because a proxy or another member may listen there.
    ///
    /// Run it in a task that does not wait for the client: a future that is not polled keeps a connection from other requests.
    ///
    /// # Errors
    /// The member is unknown, unreachable or does not respond in time, or the response is too long or has no answer.
    pub async fn forward<T: Send + 'static>(
        &self,
        to: MemberId,
        request: Forward,
        parse: impl FnOnce(&HttpReply) -> Option<T> + Send + 'static,
    ) -> Result<T, FetchError> {
        match self.peer(to) {
            Some(peer) => forward::send(peer, request, parse).await,
            None => Err(FetchError::Url(format!("member {to:x} is unknown"))),
        }
    }

    /// Starts communicating with a member. Does nothing if the member is known or after [`Transport::stop`].
    pub fn add_peer(&self, id: MemberId, urls: &[String]) {
        let core = &self.shared.core;
        if id == core.config.member_id {
            return;
        }
        let counters = self.counters(id);
        let mut members = self.shared.members.write();
        if members.stopped || members.peers.contains_key(&id) {
            return;
        }
        members.listed.insert(id, urls.to_vec());
        let peer = start_peer(core.clone(), id, url::parse_all(urls), counters, false);
        members.peers.insert(id, peer);
        if let Some(remote) = members.remotes.remove(&id) {
            // The new member's first proposal may still be queued there.
            remote.runtime.clone().spawn(async move {
                tokio::time::sleep(REMOTE_LINGER).await;
                remote.stop();
            });
        }
        tracing::info!(
            "local-member-id" = hex(core.config.member_id),
            "remote-peer-id" = hex(id),
            "remote-peer-urls" = ?urls,
            "added remote peer"
        );
    }

    /// Records the URLs of a sender that is not a known member yet. It gets responses through the pipeline only.
    pub fn add_remote(&self, id: MemberId, urls: &[String]) {
        let core = &self.shared.core;
        {
            // Requests from known peers are the usual case and must not take the write lock.
            let members = self.shared.members.read();
            if members.stopped
                || id == MemberId::NONE
                || id == core.config.member_id
                || members.peers.contains_key(&id)
            {
                return;
            }
            if let Some(remote) = members.remotes.get(&id) {
                // The sender may have moved.
                if remote.status.last_error().is_some()
                    && remote
                        .picker
                        .pick()
                        .is_some_and(|url| !urls.contains(&url.to_string()))
                {
                    remote.picker.update(url::parse_all(urls));
                }
                return;
            }
        }
        let parsed = url::parse_all(urls);
        if parsed.is_empty() || core.handler.is_removed(id) {
            return;
        }
        let counters = self.counters(id);
        let mut members = self.shared.members.write();
        if members.stopped
            || members.peers.contains_key(&id)
            || members.remotes.contains_key(&id)
            || members.remotes.len() >= MAX_REMOTES
        {
            return;
        }
        let remote = start_peer(core.clone(), id, parsed, counters, true);
        members.remotes.insert(id, remote);
        tracing::info!(
            "local-member-id" = hex(core.config.member_id),
            "remote-peer-id" = hex(id),
            "remote-peer-urls" = ?urls,
            "added new remote peer"
        );
    }

    /// Stops communicating with a member. Its streams end in both directions.
    pub fn remove_peer(&self, id: MemberId) {
        let (peer, remote) = {
            let mut members = self.shared.members.write();
            members.listed.remove(&id);
            (members.peers.remove(&id), members.remotes.remove(&id))
        };
        if let Some(remote) = remote {
            remote.stop();
        }
        let local = hex(self.shared.core.config.member_id);
        match peer {
            Some(peer) => {
                peer.stop();
                tracing::info!(
                    "local-member-id" = local,
                    "removed-remote-peer-id" = hex(id),
                    "removed remote peer"
                );
            }
            None => tracing::warn!(
                "local-member-id" = local,
                "removed-remote-peer-id" = hex(id),
                "skipped removing already removed peer"
            ),
        }
    }

    /// Replaces the URLs of a known member.
    pub fn update_peer(&self, id: MemberId, urls: &[String]) {
        let Some(peer) = self.peer(id) else { return };
        {
            let mut members = self.shared.members.write();
            if members
                .listed
                .insert(id, urls.to_vec())
                .is_some_and(|old| old == urls)
            {
                return;
            }
            peer.picker.update(url::parse_all(urls));
        }
        peer.status.poke();
        tracing::info!(
            "local-member-id" = hex(self.shared.core.config.member_id),
            "updated-remote-peer-id" = hex(id),
            "updated-remote-peer-urls" = ?urls,
            "updated remote peer"
        );
    }

    /// IDs of the known members, in ascending order.
    pub fn peer_ids(&self) -> Vec<MemberId> {
        self.shared.members.read().peers.keys().copied().collect()
    }

    /// Since when the member has been reachable; `None` if it is unreachable or unknown.
    pub fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.peer(id)?.status.active_since()
    }

    /// The last connection error of a member; `None` if it is reachable or no attempt was made.
    pub fn last_error(&self, id: MemberId) -> Option<String> {
        self.peer(id)?.status.last_error()
    }

    /// Number of reachable members.
    pub fn connected_count(&self) -> usize {
        self.shared
            .members
            .read()
            .peers
            .values()
            .filter(|p| p.status.is_active())
            .count()
    }

    /// All counters so far, with one entry for each member since the start.
    pub fn stats(&self) -> TransportStats {
        let mut stats = TransportStats {
            members: Vec::new(),
            unknown_received_failures: self.shared.unknown_failures.load(Ordering::Relaxed),
            unknown_snapshot_receive_failures: self
                .shared
                .unknown_snapshot_failures
                .load(Ordering::Relaxed),
        };
        let members = self.shared.members.read();
        for (&id, counters) in self.shared.counters.lock().iter() {
            let mut entry = PeerStats::from_counters(id, counters);
            let peer = members.peers.get(&id);
            entry.is_peer = peer.is_some();
            if let Some(peer) = peer.or_else(|| members.remotes.get(&id)) {
                entry.active_since = peer.status.active_since();
                entry.active = entry.active_since.is_some();
                entry.queued = peer.queued();
                entry.rtt = peer.rtt.get();
            }
            stats.members.push(entry);
        }
        stats
    }

    /// Ends all streams and tasks and drops queued messages. The transport cannot be restarted.
    pub fn stop(&self) {
        let (peers, remotes) = {
            let mut members = self.shared.members.write();
            members.stopped = true;
            (
                std::mem::take(&mut members.peers),
                std::mem::take(&mut members.remotes),
            )
        };
        for peer in peers.values().chain(remotes.values()) {
            peer.stop();
        }
    }

    pub(crate) fn peer(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.shared.members.read().peers.get(&id).cloned()
    }

    /// The counters of a member. Beyond the limit on distinct IDs, they are not recorded.
    pub(crate) fn counters(&self, id: MemberId) -> Arc<Counters> {
        let mut all = self.shared.counters.lock();
        if let Some(found) = all.get(&id) {
            return found.clone();
        }
        let new = Arc::new(Counters::default());
        if all.len() < MAX_COUNTERS {
            all.insert(id, new.clone());
        }
        new
    }
}
