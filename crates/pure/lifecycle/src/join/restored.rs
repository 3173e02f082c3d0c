//! The first election of volumes that were saved one after another. A quorum of the older ones lacks entries that the newest has
//! committed. So the newest log of all voters must lead, and not that of any quorum.

use ferrite_membership::Member;
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::answer::Answer;
use crate::rejoin::Facts;

/// A voter whose log may be newer than that of this member.
pub(crate) fn voter_with_newer_log(
    facts: &Facts<'_>,
    own_end: (Term, LogIndex),
) -> Option<MemberId> {
    let may_be_newer = |voter: &&Member| match facts.statement_of(voter.id) {
        Some(it) => it.role().is_some_and(|role| role.log_end > own_end),
        None => {
            let mut answers = voter
                .peer_urls
                .iter()
                .filter_map(|it| facts.answers.get(it));
            !answers.any(Answer::lacks_log)
        }
    };
    // A witness has no data, and so it cannot lead.
    let mut others = (facts.cluster.voters()).filter(|it| it.id != facts.id && !it.is_witness());
    others.find(may_be_newer).map(|it| it.id)
}
