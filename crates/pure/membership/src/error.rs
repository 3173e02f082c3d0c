//! Why a membership change was refused or stored membership is invalid.

use ferrite_proto::MemberId;

/// A membership error. The server maps etcd's own errors to their status for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The ID was removed. Removed IDs cannot be used again.
    #[error("membership: ID removed")]
    IdRemoved,
    /// A member with this ID exists.
    #[error("membership: ID exists")]
    IdExists,
    /// No member has this ID.
    #[error("membership: ID not found")]
    IdNotFound,
    /// Another member uses one of the peer URLs.
    #[error("membership: peerURL exists")]
    PeerUrlExists,
    /// The member to promote is already a voter.
    #[error("membership: can only promote a learner member")]
    MemberNotLearner,
    /// The change would remove the last voter. etcd does not check this and panics when the change is committed.
    #[error("membership: cannot remove the last voting member")]
    LastVoter,
    /// The change would exceed the limit of learners.
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    /// Two members would get the same ID.
    #[error("member exists with identical ID {0:x}: give the members different peer URLs")]
    IdenticalId(MemberId),
    /// The computed member ID is 0, which means "no member".
    #[error("cannot use 0 as member id: change the member's peer URLs or the cluster token")]
    ZeroId,
    /// The context of a membership change cannot be decoded.
    #[error(
        "conf change of type {kind} for member {id:x} has a malformed context ({detail}): the log is damaged"
    )]
    MalformedContext {
        /// Number of the change's type.
        kind: i32,
        /// The member that the change concerns.
        id: MemberId,
        /// The decoder's error.
        detail: String,
    },
    /// A membership change concerns one member, but its context describes another.
    #[error(
        "conf change for member {id:x} carries the description of member {other:x}: the log is damaged"
    )]
    DifferentId {
        /// The member that the change concerns.
        id: MemberId,
        /// The member in its context.
        other: MemberId,
    },
    /// The membership change has a type that etcd does not have.
    #[error("unknown ConfChange type {0}: a newer version proposed it; upgrade this member")]
    UnknownChange(i32),
    /// The configured cluster and the running one differ in size.
    #[error("member count is unequal: the configuration lists {} [{}], the running cluster has {} [{}]",
        .configured.len(), .configured.join(" "), .running.len(), .running.join(" "))]
    MemberCountUnequal {
        /// The members of the local configuration, as `name=URLs`.
        configured: Vec<String>,
        /// The members of the running cluster.
        running: Vec<String>,
    },
    /// A member of the running cluster is missing in the local configuration.
    #[error("PeerURLs: no match found for existing member ({id:x}, [{}]), last resolver error ({detail})", peer_urls.join(" "))]
    NoMatch {
        /// The existing member.
        id: MemberId,
        /// Its peer URLs.
        peer_urls: Vec<String>,
        /// Why the last comparison failed.
        detail: String,
    },
    /// The text is not a version of the form `major.minor.patch`.
    #[error("{0:?} is not a version of the form major.minor.patch")]
    BadVersion(String),
    /// A key in a membership bucket is not a hexadecimal member ID.
    #[error("bucket {bucket}: key {key:?} is no member ID: the database is damaged")]
    BadKey {
        /// Name of the bucket.
        bucket: &'static str,
        /// The key as text, with invalid characters replaced.
        key: String,
    },
    /// A value in a membership bucket or in a `.snap` document cannot be decoded.
    #[error("{place}: {detail}: the file is damaged")]
    Malformed {
        /// The bucket and key, or the node of the document.
        place: String,
        /// The reason.
        detail: String,
    },
    /// A flag such as `--initial-cluster` is invalid. The message is etcd's.
    #[error("{0}")]
    Config(String),
}
