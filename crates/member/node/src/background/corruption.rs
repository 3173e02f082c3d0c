//! etcd's checks that the members hold the same data: three comparisons of hashes, and the CORRUPT alarm. They run only if their flags
//! are set, and then replace the comparison of `ferrite_lifecycle::comparison`.
//!
//! The decision is separate from the requests: it is a pure function of the hashes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_membership::{Cluster, Member};
use ferrite_mvcc::{Error as StoreError, HashKv, Store};
use ferrite_peer::{Dialer, HttpClient};
use ferrite_proto::etcdserverpb::AlarmType;
use ferrite_proto::{MemberId, Revision};
use futures_util::future::join_all;
use http::{Method, StatusCode};

use crate::{Node, hex};

/// HTTP path where a member serves its hashes.
pub const HASH_PATH: &str = "/members/hashkv";
/// Largest response to that request.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Requests hashes from the other members.
pub struct PeerHashClient<'a> {
    /// This member.
    pub member_id: MemberId,
    /// The cluster.
    pub cluster: &'a Cluster,
    /// Opens connections to the other members.
    pub dialer: &'a Dialer,
    /// Time limit of one response.
    pub timeout: Duration,
}

/// The hash of another member; `None` if it has no hash at the requested revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PeerHash {
    id: MemberId,
    hash: Option<HashKv>,
}

#[derive(serde::Deserialize, Default)]
struct Header {
    #[serde(default)]
    revision: i64,
}

#[derive(serde::Deserialize)]
struct HashKvReply {
    #[serde(default)]
    header: Header,
    #[serde(default)]
    hash: u32,
    #[serde(default)]
    compact_revision: i64,
    #[serde(default)]
    hash_revision: i64,
}

impl PeerHashClient<'_> {
    /// Requests the hash at a revision from all other members at the same time, so that their time limits do not add up.
    /// An ambiguous hash is not compared.
    async fn hashes_like(&self, own: HashKv) -> Vec<PeerHash> {
        if own.is_ambiguous {
            return Vec::new();
        }
        let revision = Revision(own.hash_revision);
        let mut requests = Vec::new();
        for member in self.cluster.members.values() {
            if member.id != self.member_id && !member.is_witness() && !member.peer_urls.is_empty() {
                requests.push(self.hash_of(member, revision));
            }
        }
        join_all(requests).await
    }

    async fn hash_of(&self, member: &Member, revision: Revision) -> PeerHash {
        let id = member.id;
        for url in &member.peer_urls {
            match ask_hash(self.dialer, url, self.cluster.id, revision, self.timeout).await {
                Ok(found) => {
                    let hash = Some(found);
                    return PeerHash { id, hash };
                }
                Err(error) => tracing::warn!(
                    "local-member-id" = %hex(self.member_id),
                    "remote-peer-id" = %hex(id),
                    "requested-revision" = revision.0,
                    "remote-peer-endpoint" = url,
                    error,
                    "failed hash kv request"
                ),
            }
        }
        PeerHash { id, hash: None }
    }
}

/// Requests the hash at a revision from the peer port of a member.
///
/// # Errors
/// The member does not respond, or refuses.
pub async fn ask_hash(
    dialer: &Dialer,
    url: &str,
    cluster_id: ferrite_membership::ClusterId,
    revision: Revision,
    timeout: Duration,
) -> Result<HashKv, String> {
    let client = HttpClient::new(dialer, timeout, ANSWER_BYTES_MAX);
    let cluster_id = hex(cluster_id);
    let headers = [
        ("Content-Type", "application/json"),
        ("X-Etcd-Cluster-ID", cluster_id.as_str()),
    ];
    let body = Bytes::from(format!("{{\"revision\":{revision}}}"));
    let reply = client
        .request(url, Method::GET, HASH_PATH, &headers, body)
        .await
        .map_err(|error| error.to_string())?;
    if reply.status != StatusCode::OK {
        let text = String::from_utf8_lossy(&reply.body);
        return Err(text.trim_end().chars().take(200).collect());
    }
    let reported: HashKvReply =
        serde_json::from_slice(&reply.body).map_err(|error| error.to_string())?;
    Ok(HashKv {
        hash: reported.hash,
        compact_revision: reported.compact_revision,
        hash_revision: reported.hash_revision,
        current_revision: reported.header.revision,
        is_ambiguous: false,
    })
}

async fn local_hash(store: &Arc<Store>) -> Result<HashKv, String> {
    let store = Arc::clone(store);
    match tokio::task::spawn_blocking(move || store.hash_kv(0)).await {
        Ok(hashed) => hashed.map_err(|error: StoreError| error.to_string()),
        Err(_) => Err("the computation failed".into()),
    }
}

/// Runs [`local_hash`] on a running member and records its duration.
async fn timed_local_hash(node: &Node) -> Result<HashKv, String> {
    let started = Instant::now();
    let hashed = local_hash(node.store()).await;
    node.metrics().hash_rev.observe(started.elapsed());
    hashed
}

/// Compares a restarted member's data with the other members' hashes at its revision, before it serves clients.
/// Members without a hash at that revision are skipped.
///
/// # Errors
/// A message that says what differs and how to repair it.
pub async fn check_at_start(asker: &PeerHashClient<'_>, store: &Arc<Store>) -> Result<(), String> {
    let own = hex(asker.member_id);
    tracing::info!(
        "local-member-id" = own,
        timeout = ?asker.timeout,
        "starting initial corruption check"
    );
    let hash = local_hash(store)
        .await
        .map_err(|error| format!("{own} failed to fetch hash ({error})"))?;
    let mut differs = false;
    for peer in asker.hashes_like(hash).await {
        let Some(reported) = peer.hash.filter(|reported| reported.hash != hash.hash) else {
            continue;
        };
        let comparable = reported.compact_revision == hash.compact_revision;
        differs |= comparable;
        tracing::warn!(
            "local-member-id" = own,
            "local-member-revision" = hash.hash_revision,
            "local-member-compact-revision" = hash.compact_revision,
            "local-member-hash" = hash.hash,
            "remote-peer-id" = %hex(peer.id),
            "remote-peer-revision" = reported.current_revision,
            "remote-peer-compact-revision" = reported.compact_revision,
            "remote-peer-hash" = reported.hash,
            "{}",
            if comparable {
                "found different hash values from remote peer"
            } else {
                "found different compact revision values from remote peer"
            }
        );
    }
    if differs {
        return Err(format!(
            "{own} found data inconsistency with peers: find out which member differs from the majority (etcdctl endpoint hashkv), remove that one from the cluster, and add it anew with an empty data folder"
        ));
    }
    tracing::info!(
        "local-member-id" = own,
        "initial corruption checking passed; no corruption"
    );
    Ok(())
}

/// On the leader, compares the members' current data every `--corrupt-check-time`. Returns only if the check is
/// switched off.
pub async fn run_periodic_check(node: Node) {
    let interval = node.config().maintenance.corrupt_check_time;
    if interval.is_zero() {
        return;
    }
    tracing::info!(
        "local-member-id" = %hex(node.member_id()),
        interval = ?interval,
        "enabled corruption checking"
    );
    loop {
        tokio::time::sleep(interval).await;
        if node.status().is_leader()
            && let Err(error) = check_newest(&node).await
        {
            tracing::warn!(error, "failed to check hash KV");
        }
    }
}

async fn check_newest(node: &Node) -> Result<(), String> {
    let before = timed_local_hash(node).await?;
    let cluster = node.published().cluster();
    let asker = PeerHashClient {
        member_id: node.member_id(),
        cluster: &cluster,
        dialer: &node.config().dialer,
        timeout: node.config().request_timeout(),
    };
    let peers = asker.hashes_like(before).await;
    node.linearizable()
        .await
        .map_err(|error| error.to_string())?;
    let after = timed_local_hash(node).await?;
    if let Some(guilty) = find_corrupt_member(node.member_id(), before, after, &peers) {
        node.raise_alarm(guilty, AlarmType::Corrupt).await;
    }
    tracing::info!(
        "number-of-peers-checked" = peers.iter().filter(|peer| peer.hash.is_some()).count(),
        "finished peer corruption check"
    );
    Ok(())
}

/// Finds the corrupt member from the other members' hashes and the leader's own hashes, taken before and after those
/// were requested.
fn find_corrupt_member(
    leader: MemberId,
    before: HashKv,
    after: HashKv,
    peers: &[PeerHash],
) -> Option<MemberId> {
    let mut guilty = None;
    let mut accuse = |id: MemberId, why: &'static str, reported: HashKv| {
        tracing::warn!(
            "leader-revision" = after.current_revision,
            "leader-compact-revision" = after.compact_revision,
            "leader-hash" = before.hash,
            "follower-revision" = reported.current_revision,
            "follower-compact-revision" = reported.compact_revision,
            "follower-hash" = reported.hash,
            "follower-peer-id" = %hex(id),
            "{why}"
        );
        guilty.get_or_insert(id);
    };
    if after.hash != before.hash
        && (after.hash_revision, after.compact_revision)
            == (before.hash_revision, before.compact_revision)
    {
        accuse(leader, "found hash mismatch", after);
    }
    for peer in peers {
        let Some(reported) = peer.hash else { continue };
        if reported.current_revision > after.current_revision {
            let why = "revision from follower must be less than or equal to leader's";
            accuse(peer.id, why, reported);
        }
        if reported.compact_revision > after.compact_revision {
            let why = "compact revision from follower must be less than or equal to leader's";
            accuse(peer.id, why, reported);
        }
        if reported.compact_revision == before.compact_revision && reported.hash != before.hash {
            accuse(
                peer.id,
                "same compact revision then hashes must match",
                reported,
            );
        }
    }
    guilty
}

/// On the leader, compares the hashes that the members stored at compactions. Returns only if the check is switched
/// off.
pub async fn run_compaction_check(node: Node) {
    let Some(interval) = node.config().maintenance.compact_hash_check_time else {
        return;
    };
    let mut checked = Revision(i64::MIN);
    loop {
        tokio::time::sleep(interval).await;
        if node.status().is_leader() {
            check_compactions(&node, &mut checked).await;
        }
    }
}

/// Checks compactions from the newest to older ones, until one was compared on every member.
async fn check_compactions(node: &Node, checked: &mut Revision) {
    let cluster = node.published().cluster();
    let asker = PeerHashClient {
        member_id: node.member_id(),
        cluster: &cluster,
        dialer: &node.config().dialer,
        timeout: node.config().request_timeout(),
    };
    tracing::info!(
        "local-member-id" = %hex(node.member_id()),
        timeout = ?asker.timeout,
        "starting compact hash check"
    );
    let mut hashes = 0;
    for hash in node.store().compaction_hashes() {
        if hash.hash_revision <= checked.0 {
            break;
        }
        let peers = asker.hashes_like(hash).await;
        if peers.is_empty() {
            continue;
        }
        hashes += 1;
        match compare_compaction_hashes(node.member_id(), hash, &peers) {
            Verdict::Equal => {
                *checked = Revision(hash.hash_revision);
                tracing::info!(
                    "number-of-peers-checked" = peers.len(),
                    revision = hash.hash_revision,
                    "compactRevision" = hash.compact_revision,
                    "successfully checked hash on whole cluster"
                );
                break;
            }
            Verdict::Incomplete => tracing::warn!(
                "number-of-peers" = peers.len(),
                revision = hash.hash_revision,
                "compactRevision" = hash.compact_revision,
                "skipped revision in compaction hash check; was not able to check all peers"
            ),
            Verdict::Differ(guilty) => {
                tracing::error!(
                    "leader-id" = %hex(node.member_id()),
                    "leader-revision" = hash.hash_revision,
                    "leader-compact-revision" = hash.compact_revision,
                    "leader-hash" = hash.hash,
                    "peer-ids" = ?guilty.iter().map(|id| hex(*id)).collect::<Vec<_>>(),
                    "quorum-exist" = guilty != [MemberId::NONE],
                    "Detected compaction hash mismatch"
                );
                for id in guilty {
                    node.raise_alarm(id, AlarmType::Corrupt).await;
                }
                break;
            }
        }
    }
    tracing::info!(
        "number-of-hashes-checked" = hashes,
        "finished compaction hash check"
    );
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Every member has the leader's hash.
    Equal,
    /// Every member that has the hash agrees with the leader, but some members do not have it.
    Incomplete,
    /// These members differ from the majority. Without a majority the list holds 0, the whole cluster.
    Differ(Vec<MemberId>),
}

fn compare_compaction_hashes(leader: MemberId, hash: HashKv, peers: &[PeerHash]) -> Verdict {
    let mut by_hash = BTreeMap::from([(hash.hash, vec![leader])]);
    let mut compared = 0;
    for peer in peers {
        if let Some(reported) = peer
            .hash
            .filter(|reported| reported.compact_revision == hash.compact_revision)
        {
            compared += 1;
            by_hash.entry(reported.hash).or_default().push(peer.id);
        }
    }
    if by_hash.len() == 1 {
        return if compared == peers.len() {
            Verdict::Equal
        } else {
            Verdict::Incomplete
        };
    }
    let members = peers.len() + 1;
    let quorum = members / 2 + 1;
    if !by_hash.values().any(|members| members.len() >= quorum) {
        return Verdict::Differ(vec![MemberId::NONE]);
    }
    let guilty = by_hash
        .into_values()
        .filter(|members| members.len() < quorum)
        .flatten()
        .collect();
    Verdict::Differ(guilty)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(hash: u32, compact_revision: i64) -> HashKv {
        HashKv {
            hash,
            compact_revision,
            hash_revision: 9,
            current_revision: 9,
            is_ambiguous: false,
        }
    }

    fn peers(reported: &[Option<HashKv>]) -> Vec<PeerHash> {
        (2..)
            .zip(reported)
            .map(|(id, reported)| PeerHash {
                id: MemberId(id),
                hash: *reported,
            })
            .collect()
    }

    #[test]
    fn the_minority_with_a_different_hash_is_reported() {
        let compare = |reported: &[Option<HashKv>]| {
            compare_compaction_hashes(MemberId(1), hash(7, 4), &peers(reported))
        };
        let (same, other) = (Some(hash(7, 4)), Some(hash(8, 4)));
        assert_eq!(compare(&[same, same]), Verdict::Equal);
        assert_eq!(compare(&[same, None]), Verdict::Incomplete);
        assert_eq!(compare(&[same, Some(hash(8, 3))]), Verdict::Incomplete);
        assert_eq!(compare(&[same, other]), Verdict::Differ(vec![MemberId(3)]));
        assert_eq!(compare(&[other, other]), Verdict::Differ(vec![MemberId(1)]));
        assert_eq!(
            compare(&[other, None]),
            Verdict::Differ(vec![MemberId::NONE])
        );
        assert_eq!(
            compare(&[other, Some(hash(9, 4))]),
            Verdict::Differ(vec![MemberId::NONE])
        );
    }

    #[test]
    fn the_first_member_that_differs_from_the_leader_is_reported() {
        let leader = hash(7, -1);
        let compare = |after, reported: &[Option<HashKv>]| {
            find_corrupt_member(MemberId(1), leader, after, &peers(reported))
        };
        assert_eq!(compare(leader, &[Some(leader), None]), None);
        assert_eq!(
            compare(leader, &[None, Some(hash(8, -1))]),
            Some(MemberId(3))
        );
        assert_eq!(
            compare(leader, &[Some(hash(8, 2)), Some(leader)]),
            Some(MemberId(2))
        );
        assert_eq!(
            compare(hash(8, -1), &[Some(hash(8, -1))]),
            Some(MemberId(1))
        );
        // A revision that was compacted or written in the meantime is not a difference.
        assert_eq!(compare(hash(8, 3), &[Some(hash(9, 3))]), None);
        let ahead = HashKv {
            current_revision: 12,
            ..leader
        };
        assert_eq!(compare(leader, &[Some(ahead)]), Some(MemberId(2)));
        assert_eq!(compare(ahead, &[Some(ahead)]), None);
    }
}
