//! Which processes may ask for an ID. A member receives all data, so the leader checks this before any change.
//!
//! 1. **A request proves the cluster's token.** Members state only a digest of it, from which no proof follows. A proof is sent and
//!    never stated, and holds for one cluster and one list of peer URLs.
//! 2. **With authentication and without peer certificates, an operator admits the peer URLs.** The leader calls back there, and sends
//!    the data there. A name or a former ID would not do, because a caller can claim any.
//!
//! | process | needs that order |
//! |---|---|
//! | a member without its log, at its listed URLs and with its name | no |
//! | a participant of a recovery | no, because the recovery gives the order |
//! | any other, also a spare, a witness, and a data directory at an unlisted address | yes |

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, ClusterId, member_id};

use crate::answer::Request;
use crate::flags::{DEFAULT_TOKEN, is_same_token};
use crate::orders::Orders;
use crate::rejoin::Facts;
use crate::succession::Entries;

/// Why the check of the token fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefusal {
    /// The newcomer is meant for another cluster.
    #[error("the leader has another --initial-cluster-token than this member")]
    OtherToken,
    /// The request has no proof of the token.
    #[error(
        "this member has not proved the cluster's --initial-cluster-token; give it that token, and the version of the leader"
    )]
    NoProof,
    /// The leader cannot check the token of the cluster.
    #[error(
        "the voter at {0} has an --initial-cluster-token, and the leader has none; give all members the same token"
    )]
    LeaderLacksToken(String),
}

/// A value of `--initial-cluster-token` other than the default.
#[derive(Clone)]
pub struct Token(String);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// Returns `None` for the default, which every process has.
    pub fn new(flag: &str) -> Option<Token> {
        (flag != DEFAULT_TOKEN).then(|| Token(flag.to_owned()))
    }

    /// The proof of the process at these URLs.
    pub(crate) fn proof(&self, cluster_id: ClusterId, peer_urls: &[String]) -> u64 {
        // The other hashes of the token begin with a URL, or with the token.
        let subject = format!("proof {cluster_id:x} {} ", peer_urls.join(","));
        member_id(&[subject], &self.0, None).0
    }
}

/// Checks the proof that has come with a request from these URLs. A member can check only its `own` token.
pub(crate) fn check_token(
    facts: &Facts<'_>,
    own: Option<&Token>,
    peer_urls: &[String],
    proof: Option<u64>,
) -> Result<(), TokenRefusal> {
    let Some(own) = own else {
        let has_token = |id| {
            let stated = facts.statement_of(id).and_then(|it| it.voter_token());
            !is_same_token(stated, None)
        };
        let other = facts.cluster.voters().find(|it| has_token(it.id));
        return other.map_or(Ok(()), |it| {
            Err(TokenRefusal::LeaderLacksToken(it.peer_urls.join(",")))
        });
    };
    match proof {
        None => Err(TokenRefusal::NoProof),
        Some(it) if it == own.proof(facts.cluster.id, peer_urls) => Ok(()),
        Some(_) => Err(TokenRefusal::OtherToken),
    }
}

/// Whether a request waits for `member admit` with its URLs, at a leader that
/// [requires that](crate::answer::Joiner::requires_admission).
pub fn lacks_admission(cluster: &Cluster, orders: &Orders, request: &Request) -> bool {
    // An entry without a name was added by an operator, or after these checks.
    let is_listed = Entries::at(cluster, &request.peer_urls)
        .iter()
        .any(|it| !it.is_started() || it.plain_name() == request.name);
    let is_admitted = request.peer_urls.iter().all(|url| orders.admits(url));
    !is_listed && !is_admitted && !injected_bug!("stranger-is-admitted")
}
