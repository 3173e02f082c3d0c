//! What a member without a log concludes from the answers.

use ferrite_lifecycle::answer::{Answer, Answers, Program, Role, Running};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::start::{Directory, Obstacle, Step, decide};
use ferrite_membership::{Cluster, ClusterId, Member, witness_name};
use ferrite_proto::{LogIndex, MemberId};

#[test]
fn only_the_newest_list_keeps_a_second_witness_out() {
    let url = |id: u64| format!("http://m{id}:2380");
    let member = |id: u64, name: &str| Member {
        id: MemberId(id),
        name: name.to_owned(),
        peer_urls: vec![url(id)],
        ..Member::default()
    };
    let with = |third| Cluster::from_members(ClusterId(7), [member(1, "a"), member(2, "b"), third]);
    let (old, new) = (with(member(3, &witness_name("old"))), with(member(4, "")));
    let answer = |cluster: &Cluster, applied| {
        Answer::Running(Box::new(Running {
            joiner: None,
            cluster: cluster.clone(),
            history: History::default(),
            is_untouched: false,
            program: Program::Ferrite(Role {
                applied: LogIndex(applied),
                ..Role::default()
            }),
        }))
    };
    let flags = Flags {
        auto_rejoin: false,
        is_witness: true,
        ..Flags::of_joiner("new", &[url(4)])
    };
    for (applied_with_old, expected) in [
        (8, Step::FollowFlags(Some(new.clone()))),
        (12, Step::End(Obstacle::SecondWitness("old".into()))),
    ] {
        let answers = Answers::from([
            (url(1), answer(&new, 10)),
            (url(2), answer(&old, applied_with_old)),
        ]);
        assert_eq!(decide(&flags, Directory::Empty, &answers), expected);
    }
}

#[test]
fn a_used_directory_does_not_join_a_second_bootstrap_that_has_no_mark() {
    let url = |id: u64| format!("http://m{id}:2380");
    let members = [1, 2].map(|id| Member {
        id: MemberId(id),
        peer_urls: vec![url(id)],
        ..Member::default()
    });
    let running = Running {
        joiner: None,
        cluster: Cluster::from_members(ClusterId(7), members),
        history: History::default(),
        is_untouched: false,
        program: Program::Ferrite(Role {
            id: MemberId(1),
            ..Role::default()
        }),
    };
    let answers = Answers::from([(url(1), Answer::Running(Box::new(running)))]);
    let step = |mark| {
        let own = Identity {
            cluster_id: ClusterId(7),
            member_id: MemberId(3),
            history: History {
                mark,
                ..History::default()
            },
        };
        decide(
            &Flags::of_joiner("b", &[url(2)]),
            Directory::Used(Some(own)),
            &answers,
        )
    };
    assert!(matches!(step(None), Step::Join(..)));
    assert_eq!(step(Some(9)), Step::Wait(Obstacle::NoData));
}
