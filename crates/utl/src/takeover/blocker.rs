//! The reasons why a step is not safe, and their messages.

use std::fmt;

use ferrite_membership::Version;

use super::peers::PeerPortError;

/// A reason why a step is not safe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// The cluster does not respond.
    ClusterUnreachable(String),
    /// A member does not respond.
    MemberUnreachable { who: String, why: String },
    /// An endpoint does not belong to the cluster.
    ForeignEndpoint(String),
    /// The endpoints report different cluster IDs.
    SeveralClusters,
    /// The members do not agree on a leader.
    NoLeader,
    /// A member reports an error.
    MemberError { who: String, what: String },
    /// An alarm is active.
    Alarm(String),
    /// No member has this name or ID.
    NoSuchMember(String),
    /// The member to replace is a witness.
    Witness(String),
    /// Another program answers at the peer URLs of a witness.
    FalseWitness(String),
    /// A witness answers, and has no link to a member that would need it.
    WitnessCutOff { who: String, from: String },
    /// Without the member, the remaining voters have no quorum.
    Quorum { voters: usize },
    /// A member runs a version that is too old.
    TooOld { who: String, version: Version },
    /// The member already runs the target program.
    AlreadyReplaced { who: String, version: Version },
    /// The step would let the cluster version rise.
    WouldRise { cluster: Version },
    /// The cluster version is too high for the target program.
    ClusterTooNew { cluster: Version, to: Version },
    /// The members have not set a cluster version yet.
    Undecided,
    /// A value that is only available on a member's peer port is unknown.
    PeerPort {
        what: &'static str,
        who: String,
        why: PeerPortError,
    },
    /// A member lags behind.
    Behind { who: String, entries: u64 },
    /// The members have different data.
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
                | Self::NoSuchMember(_)
                | Self::Witness(_)
                | Self::FalseWitness(_)
                | Self::Quorum { .. }
                | Self::TooOld { .. }
                | Self::AlreadyReplaced { .. }
                | Self::WouldRise { .. }
                | Self::ClusterTooNew { .. }
                | Self::ForeignEndpoint(_)
                | Self::SeveralClusters
        )
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterUnreachable(what) => write!(f, "{what}"),
            Self::MemberUnreachable { who, why } => write!(
                f,
                "member {who} does not answer: {why}. --endpoints must name every member, and every member must be up"
            ),
            Self::ForeignEndpoint(what) => {
                write!(
                    f,
                    "{what}, which is not in the list of members: take it out of --endpoints"
                )
            }
            Self::SeveralClusters => {
                write!(
                    f,
                    "the endpoints belong to several clusters: take the others out of --endpoints"
                )
            }
            Self::NoLeader => write!(f, "the members do not agree on a leader"),
            Self::MemberError { who, what } => write!(f, "member {who} says: {what}"),
            Self::Alarm(alarm) => write!(f, "an alarm is on: {alarm}. See etcdctl alarm list"),
            Self::NoSuchMember(name) => {
                write!(
                    f,
                    "no member has the name or ID {name:?}: see etcdctl member list"
                )
            }
            Self::Witness(who) => write!(
                f,
                "member {who} is a witness, which has no data and always runs Ferrite: see docs/start/two-sites.md"
            ),
            Self::FalseWitness(who) => write!(
                f,
                "another program runs under the ID of the witness {who}: stop it, and give that machine a new ID. See docs/start/two-sites.md"
            ),
            Self::WitnessCutOff { who, from } => write!(
                f,
                "the witness {who} is not connected to member {from}, so the step would leave no quorum: check the network between their peer URLs"
            ),
            Self::Quorum { voters } => write!(
                f,
                "without this member {} of {voters} voters are left, which is no quorum: the cluster would accept no writes. Add members first, or accept that with --allow-downtime",
                voters - 1
            ),
            Self::TooOld { who, version } => write!(
                f,
                "member {who} runs {version}: programs before 3.5 cannot be in one cluster with Ferrite. Upgrade the cluster to 3.5 first"
            ),
            Self::AlreadyReplaced { who, version } => {
                write!(f, "member {who} runs {version} already")
            }
            Self::WouldRise { cluster } => write!(
                f,
                "this is the last member whose program is older: with it the cluster's version would rise above {}.{}, and etcd of that version could not replace Ferrite in place. Start members with --hold-cluster-version={}.{}, or let it rise with --last",
                cluster.major, cluster.minor, cluster.major, cluster.minor
            ),
            Self::ClusterTooNew { cluster, to } => write!(
                f,
                "the cluster has version {cluster}: a program of {}.{} would refuse to start. Start every member with --hold-cluster-version={}.{}, then take the version down by etcdctl downgrade enable, one minor version at a time",
                to.major, to.minor, to.major, to.minor
            ),
            Self::Undecided => write!(
                f,
                "the members have not decided on the cluster's version yet"
            ),
            Self::PeerPort { what, who, why } => write!(
                f,
                "{what} is not known: member {who} cannot be asked on its peer port, which must be reachable from here: {why}"
            ),
            Self::Behind { who, entries } => {
                write!(
                    f,
                    "member {who} is {entries} entries behind: wait until it has caught up"
                )
            }
            Self::Differs {
                revision, hashes, ..
            } => write!(
                f,
                "members hold different data at revision {revision}: {}. Find out which is right before anything else; a takeover would not repair it",
                hashes.join(", ")
            ),
        }
    }
}
