//! What the flags of a member say about its cluster.

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, ClusterId, Member, member_id};
use ferrite_proto::MemberId;

use crate::history::has_published;

/// The default of `--initial-cluster-token`.
pub(crate) const DEFAULT_TOKEN: &str = "etcd-cluster";

/// The flags that describe a member and its cluster.
#[derive(Debug, Clone)]
pub struct Flags {
    /// `--name`.
    pub name: String,
    /// The cluster that `--initial-cluster` and its token would bootstrap.
    pub listed: Cluster,
    /// `--initial-cluster-token`.
    pub token: String,
    /// Whether `--initial-cluster-state` is `new`.
    pub is_new: bool,
    /// `--auto-rejoin`.
    pub auto_rejoin: bool,
    /// The member runs as a witness.
    pub is_witness: bool,
}

impl Flags {
    /// The flags of a member with `--join`, which list no other member and name no token.
    pub fn of_joiner(name: &str, peer_urls: &[String]) -> Flags {
        let own = Member {
            name: name.to_owned(),
            peer_urls: peer_urls.to_vec(),
            ..Member::default()
        };
        Flags {
            name: name.to_owned(),
            listed: Cluster::from_members(ClusterId(0), [own]),
            token: DEFAULT_TOKEN.into(),
            is_new: false,
            auto_rejoin: true,
            is_witness: false,
        }
    }

    /// The peer URLs of this member in `--initial-cluster`.
    pub fn own_urls(&self) -> &[String] {
        let own = self.listed.member_by_name(&self.name);
        own.map_or(&[], |own| &own.peer_urls)
    }

    /// The peer URLs of the other members in `--initial-cluster`.
    pub fn other_urls(&self) -> Vec<String> {
        let others = self
            .listed
            .members
            .values()
            .filter(|m| m.plain_name() != self.name);
        others.flat_map(|other| other.peer_urls.clone()).collect()
    }

    /// Whether a start with an empty directory would bootstrap a second cluster beside the other members of `cluster`.
    pub fn would_bootstrap_beside(&self, cluster: &Cluster) -> bool {
        self.is_new && self.other_urls().is_empty() && cluster.voters().count() > 1
    }
}

/// The digest of a token, if the flags name one. The flags that `etcdctl member add` prints do not.
pub fn token_digest(token: &str, is_new: bool) -> Option<u64> {
    (is_new || token != DEFAULT_TOKEN).then(|| member_id(&[], token, None).0)
}

/// Whether a token is set, some voters have set one, and none has that one. All are digests.
pub(crate) fn is_other_token(own: Option<u64>, voters: impl IntoIterator<Item = u64>) -> bool {
    own.is_some_and(|own| {
        let unset = token_digest(DEFAULT_TOKEN, true);
        let set: Vec<u64> = voters.into_iter().filter(|it| Some(*it) != unset).collect();
        !set.is_empty() && !set.contains(&own) && !injected_bug!("token-is-ignored")
    })
}

/// The digest of peer URLs in any order.
pub fn urls_digest(urls: &[String]) -> u64 {
    let mut urls = urls.to_vec();
    urls.sort_unstable();
    member_id(&urls, "address", None).0 | 1
}

/// The digest of a token, or that of the default if the flags name none.
pub(crate) fn or_default_token(digest: Option<u64>) -> Option<u64> {
    digest.or(token_digest(DEFAULT_TOKEN, true))
}

/// Whether two digests stand for the same token, or both for none.
pub(crate) fn is_same_token(one: Option<u64>, other: Option<u64>) -> bool {
    or_default_token(one) == or_default_token(other)
}

/// Why an empty data directory must not take an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Taken {
    /// The ID has been in use, so it may have voted.
    Used,
    /// The ID was removed.
    Removed,
}

/// Checks the ID that the flags give an empty member against the membership of the running cluster.
///
/// # Errors
/// [`Taken`].
pub fn check_unused(running: &Cluster, id: MemberId) -> Result<(), Taken> {
    match running.member(id) {
        Some(member) if has_published(member) => Err(Taken::Used),
        // A member publishes itself only when its log has all bootstrap members.
        None if crate::history::has_begun(running) => Err(Taken::Removed),
        _ => Ok(()),
    }
}
