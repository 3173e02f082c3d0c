//! Keeps a clone from starting beside the member that it was copied from.
//!
//! The clone and the real member state the same IDs, so the other members cannot tell them apart. A member with a log therefore calls
//! its own URLs before it starts. A member that gets no answer starts, so this check misses a clone while the real member is down.
//!
//! A member with static flags accepts no connection during that call. It would have to refuse the requests in its accept queue. A member
//! that has lost its disk takes such a refusal for silence, and bootstraps again under its old ID. So the call ends when a connection
//! arrives in the queue during the call. That connection is the call itself, unless another program happens to connect in the same moment.
//!
//! The member makes its first call while it holds the lock of its directory. Without the lock, it could reach its own predecessor in an
//! overlapping restart. The result is not stored, so a restart ends any wait whose cause has gone.

use ferrite_membership::Cluster;

use crate::answer::{Answer, Answers};
use crate::directory::Identity;

/// The URLs that a member with static flags calls. Its peers ignore the URLs in its flags, so these are the listed ones.
///
/// A member without peers calls nothing. It can disturb no cluster, and unrelated members with default flags have the same IDs and URL.
pub(crate) fn listed_urls(own: Identity, cluster: &Cluster) -> Vec<String> {
    let entry = cluster.member(own.member_id);
    (entry.filter(|_| cluster.members.len() > 1)).map_or_else(Vec::new, |it| it.peer_urls.clone())
}

/// Returns the URL at which another process takes part in raft with the IDs and the origin of `own`. `run` is the random number that
/// identifies this process. `answers` come from this process's peer URLs, and `before` is the result of its last attempt to start.
///
/// That result holds until this process itself answers. The real member may only be restarting, and the log of its clone lacks what it
/// has acknowledged. If a restored or recovered member answers instead, the clone could give the replaced cluster a quorum again.
pub(crate) fn real_member_at(
    own: Identity,
    run: u64,
    answers: &Answers,
    before: Option<String>,
) -> Option<String> {
    // A process that is only starting may be a waiting clone, to which one of the real member's URLs leads.
    // etcd does not state its ID. Its member list is no substitute, because members may have exchanged their addresses.
    let runs_as_own = |answer: &Answer| {
        let role = answer.running().and_then(|it| it.role());
        role.is_some_and(|it| it.id == own.member_id) && !answer.contradicts(own)
    };
    let leads_here =
        |url: &String| matches!(answers.get(url), Some(Answer::Starting(it)) if it.run == run);
    let other = answers.iter().find(|(_, it)| runs_as_own(it));
    (other.map(|(url, _)| url.clone())).or(before.filter(|url| !leads_here(url)))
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

    const OWN: Identity = Identity {
        cluster_id: ClusterId(1),
        member_id: MemberId(1),
        history: History {
            origin: None,
            mark: None,
            parent_mark: None,
        },
    };

    /// A cluster whose members have these URLs, and IDs from 1.
    fn cluster(id: u64, urls: &[&str]) -> Cluster {
        let members = urls.iter().zip(1..).map(|(url, id)| Member {
            id: MemberId(id),
            peer_urls: vec![(*url).to_owned()],
            ..Member::default()
        });
        Cluster::from_members(ClusterId(id), members)
    }

    fn starting(run: u64) -> Answers {
        let statement = Starting {
            run,
            ..Starting::default()
        };
        [(URL.to_owned(), Answer::Starting(statement))].into()
    }

    fn silent() -> Answers {
        [(URL.to_owned(), Answer::Silent(String::new()))].into()
    }

    fn running(cluster: Cluster, program: Program) -> Answers {
        let statement = Running {
            cluster,
            history: OWN.history,
            is_untouched: false,
            program,
            joiner: None,
        };
        [(URL.to_owned(), Answer::Running(Box::new(statement)))].into()
    }

    fn ferrite(cluster_id: u64, member_id: u64) -> Answers {
        let role = Role {
            id: MemberId(member_id),
            ..Role::default()
        };
        running(cluster(cluster_id, &[URL]), Program::Ferrite(role))
    }

    /// Whether a process waits after these answers: first if it has not waited before, and then if it has.
    fn waits(answers: &Answers) -> [bool; 2] {
        [None, Some(URL.to_owned())]
            .map(|before| real_member_at(OWN, OWN_RUN, answers, before).is_some())
    }

    #[test]
    fn a_running_process_with_the_same_ids_begins_the_wait() {
        assert_eq!(waits(&ferrite(1, 1)), [true, true]);
    }

    #[test]
    fn the_own_answer_ends_the_wait() {
        assert_eq!(waits(&starting(OWN_RUN)), [false, false]);
    }

    #[test]
    fn no_other_answer_begins_or_ends_the_wait() {
        let etcd = running(cluster(1, &[URL, "http://b:2380"]), Program::Etcd(None));
        for answers in [silent(), starting(11), ferrite(1, 2), ferrite(2, 1), etcd] {
            assert_eq!(waits(&answers), [false, true]);
        }
    }

    #[test]
    fn a_member_without_peers_calls_nothing() {
        assert!(listed_urls(OWN, &cluster(1, &[URL])).is_empty());
        assert_eq!(
            listed_urls(OWN, &cluster(1, &[URL, "http://b:2380"])),
            [URL]
        );
    }
}
