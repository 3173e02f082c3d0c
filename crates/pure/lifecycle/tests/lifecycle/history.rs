//! Which entry defines the mark of a history, and which members a fork admits.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_lifecycle::answer::{Answer, Answers, Request, Starting};
use ferrite_lifecycle::directory::{Identity, wait_for_volumes};
use ferrite_lifecycle::history::{History, Introduction, Verdict, judge, mark_of};
use ferrite_lifecycle::rejoin::{Change, Facts, Link, Refusal, Step, answer_request};
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::MemberId;

/// Whether member 1 takes a mark from its own publication, if none of these members has published itself.
fn defines_mark(members: &[u64], removed: &[u64]) -> bool {
    let members = members.iter().map(|id| Member {
        id: MemberId(*id),
        ..Member::default()
    });
    let mut before = Cluster::from_members(ClusterId(7), members);
    before.removed.extend(removed.iter().copied().map(MemberId));
    let mut after = before.clone();
    let published = after.set_attributes(MemberId(1), "a".into(), vec!["http://a:1".into()]);
    published.expect("a member");
    mark_of(MemberId(1), &before, &after, b"entry").is_some()
}

#[test]
fn a_history_gets_no_second_mark_after_its_published_members_were_removed() {
    assert!(defines_mark(&[1, 2, 3], &[]), "a bootstrap");
    assert!(
        defines_mark(&[1], &[2, 3]),
        "--force-new-cluster after a restore"
    );
    assert!(!defines_mark(&[1, 2], &[3]));
}

#[test]
fn a_leader_replaces_no_member_before_the_history_has_its_mark() {
    let urls = |id| vec![format!("http://m{id}:2380")];
    let voter = |id| Member {
        id: MemberId(id),
        peer_urls: urls(id),
        ..Member::default()
    };
    let request = Request {
        peer_urls: urls(3),
        lost_id: MemberId(3),
        ..Request::default()
    };
    let wiped = Answer::Starting(Starting {
        request: Some(request.clone()),
        ..Starting::default()
    });
    let answers = Answers::from([(request.peer_urls[0].clone(), wiped)]);
    let step = |cluster: &Cluster| {
        let facts = Facts {
            id: MemberId(1),
            leader: Some(MemberId(1)),
            cluster,
            links: &BTreeMap::from([1, 2].map(|id| (MemberId(id), Link::Stable))),
            behind: &BTreeSet::new(),
            is_corrupt: false,
            answers: &answers,
        };
        answer_request(&facts, &request)
    };
    let mut cluster = Cluster::from_members(ClusterId(7), [1, 2, 3].map(voter));
    cluster.max_learners = 1;
    assert_eq!(step(&cluster), Err(Refusal::NotLeader));
    let published = cluster.set_attributes(MemberId(1), "a".into(), vec!["http://a:1".into()]);
    published.expect("a member");
    let removal = step(&cluster);
    assert!(
        matches!(removal, Ok(Step::Propose(Change::Remove(MemberId(3), _)))),
        "{removal:?}"
    );
}

#[test]
fn a_fork_admits_old_members_only_to_tell_them_of_their_removal() {
    let old = History {
        origin: Some(1),
        mark: Some(7),
        parent_mark: None,
    };
    let fork = old.forked(1);
    let mut cluster = Cluster::from_members(
        ClusterId(7),
        [Member {
            id: MemberId(1),
            ..Member::default()
        }],
    );
    cluster.removed.insert(MemberId(2));
    let of = |history| Introduction {
        history,
        ..Introduction::default()
    };
    let without_parent_mark = History {
        parent_mark: None,
        ..fork
    };
    for (sender, history, expected) in [
        (2, old, Verdict::Admit),
        (3, old, Verdict::Refuse),
        (3, old.forked(2), Verdict::Refuse),
        (3, History::default().completed_by(fork), Verdict::Admit),
        (3, without_parent_mark, Verdict::Admit),
        (3, History::default(), Verdict::Admit),
    ] {
        let verdict = judge(of(fork), &cluster, MemberId(sender), of(history));
        assert_eq!(verdict, expected, "member {sender} with {history:?}");
    }
    let (second, sibling) = (fork.forked(1), old.forked(2));
    assert!(second.continues(fork) && !fork.continues(second) && !sibling.continues(fork));
    // The old cluster gives a fork no database, and does not tell it of a removal.
    assert!(old.contradicts(fork));
    assert_eq!(
        judge(of(old), &cluster, MemberId(2), of(fork)),
        Verdict::Refuse
    );
}

#[test]
fn only_the_forced_member_may_have_a_log_from_before_the_fork() {
    let old = History {
        mark: Some(7),
        ..History::default()
    };
    let of = |id, history| Identity {
        cluster_id: ClusterId(1),
        member_id: MemberId(id),
        history,
    };
    let database = Some(of(1, old.forked(5)));
    assert!(wait_for_volumes(database, of(1, old)).is_none());
    assert!(wait_for_volumes(database, of(2, old)).is_some());
}
