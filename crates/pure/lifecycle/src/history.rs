//! Tells two histories with the same cluster ID apart.
//!
//! etcd derives its IDs from the flags. So a second bootstrap, or a restore with the old token, repeats all IDs, terms and
//! indexes, and raft takes the two logs for one. A history is identified by what its log begins with instead. Every member that
//! sees that beginning computes the same values, so no member chooses them and the log needs no entry that etcd does not know.
//! The exception is `--force-new-cluster`, whose member chooses a new mark. An unknown value contradicts nothing.
//!
//! A new log has no mark until the first publication is committed. Its member publishes itself only provisionally until then. So a
//! log that awaits its mark belongs to no history that has the final publication of its member.

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, Member};
use ferrite_proto::{MemberId, Revision};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

/// The revision of a store without any write.
pub const EMPTY_REVISION: i64 = 1;

/// What a member knows about the beginning of its history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    /// The revision of the store before the first entry. See [`origin_of`].
    pub origin: Option<i64>,
    /// The digest of the first entry that publishes a member, or [`History::UNSEEN`]. That entry has a unique request ID.
    /// `--force-new-cluster` replaces it; see [`History::forked`].
    pub mark: Option<u64>,
    /// The mark before the last `--force-new-cluster`.
    #[serde(
        rename = "parentMark",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub parent_mark: Option<u64>,
}

impl History {
    /// The mark of a history whose beginning no member has seen, because another program ran it.
    pub const UNSEEN: u64 = 0;

    /// Whether the two are proved to be different histories.
    pub fn contradicts(self, other: History) -> bool {
        (differ(self.origin, other.origin) || differ(self.mark, other.mark))
            && !injected_bug!("histories-are-mixed")
    }

    /// Whether this may be the history `earlier`, or a direct fork of it.
    pub fn continues(self, earlier: History) -> bool {
        let is_fork = self.parent_mark.is_some() && self.parent_mark == earlier.mark;
        !self.contradicts(earlier) || (is_fork && !differ(self.origin, earlier.origin))
    }

    /// The history of the cluster that `--force-new-cluster` makes of a member. `nonce` tells the forks of copies apart.
    ///
    /// That member removes the others, but cannot remove those that have joined in its absence. The new mark keeps them out.
    #[must_use]
    pub fn forked(self, nonce: u64) -> History {
        let fork = |mark| digest([mark, nonce].map(u64::to_be_bytes).as_flattened());
        History {
            origin: self.origin,
            mark: self.mark.map(fork),
            parent_mark: self.mark,
        }
    }

    /// Whether the history begins with a restore.
    pub fn is_restored(self) -> bool {
        self.origin.is_some_and(|origin| origin != EMPTY_REVISION)
    }

    /// Whether this is a restore in which no member is known to have published itself.
    pub fn is_new_restore(self) -> bool {
        self.is_restored() && self.mark.is_none()
    }

    /// Takes the unknown values from another member of the same history.
    #[must_use]
    pub fn completed_by(self, other: History) -> History {
        let marked = if self.mark.is_some() { self } else { other };
        History {
            origin: self.origin.or(other.origin),
            ..marked
        }
    }
}

/// Whether both values are known, and differ.
fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// A mark for these bytes. It is never [`History::UNSEEN`].
fn digest(data: &[u8]) -> u64 {
    let digest = Sha1::digest(data);
    let first = digest.iter().take(size_of::<u64>());
    first.fold(0, |mark, byte| mark << 8 | u64::from(*byte)) | 1
}

/// The origin of a log that begins with this revision. A restored snapshot may have no key.
pub fn origin_of(revision: Revision, is_restored: bool) -> i64 {
    match revision.0 {
        EMPTY_REVISION if is_restored => 0,
        revision => revision,
    }
}

/// Whether a member has published its client URLs, which it does before it serves a client, or that it is a witness.
pub fn has_published(member: &Member) -> bool {
    !member.client_urls.is_empty() || member.is_witness()
}

/// The client URLs of a provisional publication. etcd's entry has no spare field, so the last URL is repeated, which misleads no client.
pub fn provisional_urls(urls: &[String]) -> Vec<String> {
    urls.iter().chain(urls.last()).cloned().collect()
}

/// Whether a member has published itself, and not only provisionally.
pub fn has_published_finally(member: &Member) -> bool {
    has_published(member) && !matches!(&member.client_urls[..], [.., one, last] if one == last)
}

/// Whether any member has published itself. Before that, the cluster has acknowledged no write.
pub fn has_begun(cluster: &Cluster) -> bool {
    cluster
        .members
        .values()
        .any(|it| !it.client_urls.is_empty())
}

/// Returns the mark if the entry with `data`, which has changed the membership from `before` to `after`, defines it.
///
/// A member that was added later takes the mark from the others, because they may have agreed on [`History::UNSEEN`].
pub fn mark_of(own_id: MemberId, before: &Cluster, after: &Cluster, data: &[u8]) -> Option<u64> {
    // All members that have published themselves may have been removed since. Before the first entry that publishes, only
    // `--force-new-cluster` changes the membership, and it leaves one member.
    let is_first = !has_begun(before) && (before.removed.is_empty() || before.members.len() == 1);
    (is_first && has_begun(after) && before.member(own_id).is_some()).then(|| digest(data))
}

/// What a member tells another one with each request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Introduction {
    /// The sender's history.
    pub history: History,
    /// The sender has bootstrapped or was restored, and has applied no entry of a leader. Until then it does not publish itself.
    pub is_untouched: bool,
    /// In the sender's history, the receiver has published itself.
    pub knows_receiver: bool,
    /// The sender's log is new and has no mark, so the sender has published itself at most provisionally.
    pub awaits_mark: bool,
    /// The sender's history has the final publication of the receiver.
    pub expects_mark: bool,
    /// The sender is a leader.
    pub leads: bool,
    /// A random number that tells the sender from other processes with its ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub process: Option<u64>,
}

/// What a member does with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Serve it.
    Admit,
    /// Refuse it, because the sender has another history.
    Refuse,
    /// Refuse it and stop: this member has bootstrapped under an ID that has been in use, so its log is lost.
    LogIsLost,
    /// Refuse it and stop: this member has bootstrapped alone, beside the running cluster that it belongs to.
    SecondCluster,
}

/// Judges a request of the member `sender`. `own` is the introduction that this member would send back.
pub fn judge(
    own: Introduction,
    cluster: &Cluster,
    sender: MemberId,
    other: Introduction,
) -> Verdict {
    // Such a log has no mark. It is newer than any history in which its member has published itself.
    let is_newer = |one: Introduction, other: Introduction| {
        one.is_untouched && other.knows_receiver && !injected_bug!("new-log-is-admitted")
    };
    // A restore with the old token also repeats IDs that this history has removed.
    let is_revived =
        other.is_untouched && other.history.is_restored() && cluster.is_removed(sender);
    // A member that has joined and received nothing would elect any log. Its own history has a leader, which is not untouched.
    let might_elect =
        other.is_untouched && own.history.mark.is_some() && cluster.members.is_empty();
    // The members that a fork has removed are admitted, and learn of their removal.
    let is_left_behind = cluster.is_removed(sender) && own.history.continues(other.history);
    let lacks_expected_mark = |one: Introduction, other: Introduction| {
        one.awaits_mark && other.expects_mark && !injected_bug!("unmarked-log-is-admitted")
    };
    let differs = is_revived
        || lacks_expected_mark(own, other)
        || lacks_expected_mark(other, own)
        || might_elect
        || (own.history.contradicts(other.history) && !is_left_behind)
        || is_newer(own, other)
        || is_newer(other, own);
    let is_alone_by_bootstrap = own.history.origin == Some(EMPTY_REVISION)
        && own.history.parent_mark.is_none()
        && cluster.members.len() == 1
        && cluster.removed.is_empty()
        && cluster.member(sender).is_none()
        // A fork of this history was made from a copy of this member.
        && (other.history.parent_mark.is_none() || other.history.parent_mark != own.history.mark);
    match differs {
        false => Verdict::Admit,
        true if is_newer(own, other) && !own.history.is_restored() => Verdict::LogIsLost,
        true if is_alone_by_bootstrap && other.leads && other.knows_receiver => {
            Verdict::SecondCluster
        }
        true => Verdict::Refuse,
    }
}
