//! The reasons why a step is not safe, and their messages.

use ferrite_diagnosis::{Finding, Topic};
use ferrite_membership::Version;

use super::peers::PeerPortError;

/// A reason why a step is not safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    /// The cluster does not respond.
    #[error("{0}")]
    ClusterUnreachable(String),
    /// etcd 3.5 has no hash for a compacted revision.
    #[error(
        "{0} has no hash, because its latest revision is compacted; write any key, and try again"
    )]
    Compacted(String),
    /// No endpoint can be connected with these flags.
    #[error("{0}; check the scheme of --endpoints, and --cacert, --cert and --key")]
    Misconfigured(String),
    /// A member does not respond.
    #[error(
        "member {who} does not answer: {why}. --endpoints must name every member, and every member must be up"
    )]
    MemberUnreachable { who: String, why: String },
    /// An endpoint does not belong to the cluster.
    #[error("{0}, which is not in the list of members: take it out of --endpoints")]
    ForeignEndpoint(String),
    /// The diagnosis of the cluster has found a problem.
    #[error("{0}")]
    Found(Finding),
    /// No member has this name or ID.
    #[error("no member has the name or ID {0:?}: see etcdctl member list")]
    NoSuchMember(String),
    /// The member to replace is a witness.
    #[error(
        "member {0} is a witness, which has no data and always runs Ferrite: see docs/start/two-sites.md"
    )]
    Witness(String),
    /// Another program answers at the peer URLs of a witness.
    #[error(
        "another program runs under the ID of the witness {0}: stop it, and give that machine a new ID. See docs/start/two-sites.md"
    )]
    FalseWitness(String),
    /// Without the member, the remaining voters have no quorum.
    #[error("without this member {} of {voters} voters are left, which is no quorum: the cluster would accept no writes. Add members first, or accept that with --allow-downtime", .voters - 1)]
    Quorum { voters: usize },
    /// A member runs a version that is too old.
    #[error(
        "member {who} runs {version}: programs before 3.5 cannot be in one cluster with Ferrite. Upgrade the cluster to 3.5 first"
    )]
    TooOld { who: String, version: Version },
    /// The member already runs the target program.
    #[error("member {who} runs {version} already")]
    AlreadyReplaced { who: String, version: Version },
    /// The step would let the cluster version rise.
    #[error("this is the last member whose program is older: with it the cluster's version would rise above {}.{}, and etcd of that version could not replace Ferrite in place. Start members with --hold-cluster-version={}.{}, or let it rise with --last", .cluster.major, .cluster.minor, .cluster.major, .cluster.minor)]
    WouldRise { cluster: Version },
    /// The cluster version is too high for the target program.
    #[error("the cluster has version {cluster}: a program of {}.{} would refuse to start. Start every member with --hold-cluster-version={}.{}, then take the version down by etcdctl downgrade enable, one minor version at a time", .to.major, .to.minor, .to.major, .to.minor)]
    ClusterTooNew { cluster: Version, to: Version },
    /// The members have not set a cluster version yet.
    #[error("the members have not decided on the cluster's version yet")]
    Undecided,
    /// A value that is only available on a member's peer port is unknown.
    #[error(
        "{what} is not known: member {who} cannot be asked on its peer port, which must be reachable from here: {why}"
    )]
    PeerPort {
        what: &'static str,
        who: String,
        why: PeerPortError,
    },
    /// Ferrite would not start with the settings of a member.
    #[error(
        "Ferrite would refuse the settings of member {who}: {why}. Correct them, and restart that member"
    )]
    Settings { who: String, why: String },
    /// The members have different data.
    #[error("members hold different data at revision {revision}: {}. Find out which is right before anything else; a takeover would not repair it", .hashes.join(", "))]
    Differs {
        revision: i64,
        hashes: Vec<String>,
        lasting: bool,
    },
}

impl Blocker {
    /// Whether waiting cannot resolve the problem.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Differs { lasting: true, .. }
                | Self::PeerPort {
                    why: PeerPortError { lasting: true, .. },
                    ..
                }
                | Self::Misconfigured(_)
                | Self::Settings { .. }
                | Self::NoSuchMember(_)
                | Self::Witness(_)
                | Self::FalseWitness(_)
                | Self::Quorum { .. }
                | Self::TooOld { .. }
                | Self::AlreadyReplaced { .. }
                | Self::WouldRise { .. }
                | Self::ClusterTooNew { .. }
                | Self::ForeignEndpoint(_)
                | Self::Found(Finding {
                    topic: Topic::Clusters,
                    ..
                })
        )
    }
}
