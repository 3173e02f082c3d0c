//! Keeps a clone from starting in the place of the member that it was copied from.
//!
//! The clone and the real member state the same IDs, so the other members cannot tell them apart. A member with a log therefore calls
//! its own URLs before it starts. A member that gets no answer starts, so this check misses a clone that has never met the real member.

use ferrite_membership::Cluster;

use crate::answer::{Answer, Answers};
use crate::directory::Identity;
use crate::succession::real_urls;

/// The URLs that a member with static flags calls. Its peers ignore the URLs in its flags, so these are the listed ones.
///
/// A member without peers calls nothing. It can disturb no cluster, and unrelated members with default flags have the same IDs and URL.
pub(crate) fn listed_urls(own: Identity, cluster: &Cluster) -> Vec<String> {
    let entry = cluster.member(own.member_id);
    (entry.filter(|_| cluster.members.len() > 1)).map_or_else(Vec::new, real_urls)
}

/// Returns the URL at which another process takes part in raft as the member `own`. `run` is the number of this process, `answers` are those at
/// its own peer URLs, and `before` is the result of its last start.
///
/// That result holds until this process itself answers at that URL, or has other URLs. The real member may only be restarting, and the
/// log of its clone lacks what it has acknowledged.
pub(crate) fn real_member_at(
    own: Identity,
    run: u64,
    answers: &Answers,
    before: Option<&str>,
) -> Option<String> {
    // A process that is only starting may be a clone, to which one of the real member's URLs leads. etcd does not state its ID.
    let runs_as_own = |answer: &Answer| {
        let role = answer.running().and_then(|it| it.role());
        role.is_some_and(|it| it.id == own.member_id) && !answer.contradicts(own)
    };
    let is_this_process = |answer: &Answer| matches!(answer, Answer::Starting(it) if it.run == run);
    let found = answers.iter().find(|(url, answer)| {
        runs_as_own(answer) || (before == Some(url.as_str()) && !is_this_process(answer))
    });
    found.map(|(url, _)| url.clone())
}

#[cfg(test)]
mod tests {
    use ferrite_membership::{ClusterId, Member};
    use ferrite_proto::MemberId;

    use super::*;
    use crate::answer::{Program, Role, Running, Starting};
    use crate::history::History;

    const URL: &str = "http://a:2380";
    const OWN_RUN: u64 = 10;
    const OWN_MARK: u64 = 20;

    const OWN: Identity = Identity {
        cluster_id: ClusterId(1),
        member_id: MemberId(1),
        history: History {
            origin: None,
            mark: Some(OWN_MARK),
            parent_mark: None,
        },
    };

    fn starting(run: u64) -> Answer {
        Answer::Starting(Starting {
            run,
            ..Starting::default()
        })
    }

    fn running(cluster: u64, member: u64, mark: u64) -> Answer {
        let role = Role {
            id: MemberId(member),
            ..Role::default()
        };
        Answer::Running(Box::new(Running {
            cluster: Cluster::from_members(ClusterId(cluster), [Member::default()]),
            history: History {
                mark: Some(mark),
                ..OWN.history
            },
            is_untouched: false,
            program: Program::Ferrite(role),
            joiner: None,
        }))
    }

    fn is_clone(answer: Answer, before: Option<&str>) -> bool {
        real_member_at(OWN, OWN_RUN, &[(URL.to_owned(), answer)].into(), before).is_some()
    }

    #[test]
    fn only_a_running_process_with_the_same_ids_and_history_reveals_a_clone() {
        assert!(is_clone(running(1, 1, OWN_MARK), None));
        for answer in [
            running(1, 2, OWN_MARK),
            running(2, 1, OWN_MARK),
            running(1, 1, OWN_MARK + 1),
            starting(OWN_RUN + 1),
            Answer::Silent(String::new()),
        ] {
            assert!(!is_clone(answer, None));
        }
    }

    #[test]
    fn a_clone_stays_one_until_it_answers_itself_or_has_another_url() {
        assert!(is_clone(Answer::Silent(String::new()), Some(URL)));
        assert!(is_clone(starting(OWN_RUN + 1), Some(URL)));
        assert!(!is_clone(starting(OWN_RUN), Some(URL)));
        let other_url = Some("http://b:2380");
        assert!(!is_clone(Answer::Silent(String::new()), other_url));
    }
}
