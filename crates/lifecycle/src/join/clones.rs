//! Keeps a clone from starting while it advertises the peer URLs of the member that it was copied from.
//!
//! The clone and the real member state the same IDs and URLs, so the other members cannot tell them apart. A member with a log therefore
//! calls its own URLs before it starts. A member that gets no answer starts, so this check misses a clone while the real member is down.
//!
//! A member with static flags makes no call. To answer its own call, that member would have to refuse the requests that wait in its accept queue.
//! A member that has lost its disk takes such a refusal for silence, and bootstraps again under its old ID.
//!
//! The member makes its first call while it holds the lock of its directory. Without the lock, it could reach its own predecessor in an
//! overlapping restart. The result is not stored, so a restart ends any wait whose cause has gone.

use crate::answer::{Answer, Answers};
use crate::directory::Identity;

/// Returns the URL at which another process takes part in raft with the IDs and the origin of `own`. `run` is the random number that
/// identifies this process. `answers` come from this process's peer URLs, and `before` is the result of its last attempt to start.
///
/// That result holds until this process itself answers. The real member may only be restarting, and the log of its clone lacks what it
/// has acknowledged.
pub(crate) fn real_member_at(
    own: Identity,
    run: u64,
    answers: &Answers,
    before: Option<String>,
) -> Option<String> {
    // A process that is only starting may be a waiting clone, to which one of the real member's URLs leads.
    let runs_as_own = |answer: &Answer| {
        let role = answer.running().and_then(|it| it.role());
        role.is_some_and(|it| it.id == own.member_id) && !answer.contradicts(own)
    };
    let leads_here = |url: &String| {
        let joiner = answers.get(url).and_then(Answer::joiner);
        joiner.is_some_and(|it| it.run == run)
    };
    let other = answers.iter().find(|(_, it)| runs_as_own(it));
    (other.map(|(url, _)| url.clone())).or(before.filter(|url| !leads_here(url)))
}

#[cfg(test)]
mod tests {
    use ferrite_membership::{Cluster, ClusterId, Member};
    use ferrite_proto::MemberId;

    use super::*;
    use crate::answer::{Joiner, Program, Role, Running, Starting};
    use crate::history::History;

    const OWN_RUN: u64 = 10;

    const OWN: Identity = Identity {
        cluster_id: ClusterId(1),
        member_id: MemberId(1),
        history: History {
            origin: None,
            mark: None,
            parent_mark: None,
        },
    };

    fn starting(run: u64) -> Answer {
        let joiner = Joiner {
            identity: Some(OWN),
            run,
            ..Joiner::default()
        };
        Answer::Starting(Starting {
            joiner: Some(Box::new(joiner)),
            ..Starting::default()
        })
    }

    fn running(cluster: u64, member: u64) -> Answer {
        let role = Role {
            id: MemberId(member),
            ..Role::default()
        };
        Answer::Running(Box::new(Running {
            cluster: Cluster::from_members(ClusterId(cluster), [Member::default()]),
            history: OWN.history,
            is_untouched: false,
            program: Program::Ferrite(role),
            joiner: None,
        }))
    }

    fn waits(answer: Answer, has_waited: bool) -> bool {
        let url = "http://a:2380".to_owned();
        let before = has_waited.then(|| url.clone());
        real_member_at(OWN, OWN_RUN, &[(url, answer)].into(), before).is_some()
    }

    #[test]
    fn only_a_running_process_with_the_same_ids_begins_the_wait() {
        assert!(waits(running(1, 1), false));
        let silence = Answer::Silent(String::new());
        for answer in [running(1, 2), running(2, 1), starting(11), silence] {
            assert!(!waits(answer, false));
        }
    }

    #[test]
    fn the_wait_ends_only_when_the_process_receives_its_own_call() {
        assert!(waits(Answer::Silent(String::new()), true));
        assert!(waits(starting(11), true));
        assert!(!waits(starting(OWN_RUN), true));
    }
}
