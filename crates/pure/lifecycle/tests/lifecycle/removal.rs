//! What a member concludes from the answers after its ID was removed.

use ferrite_lifecycle::answer::{Answer, Answers, Program, Running};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::start::{Removal, after_removal};
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::MemberId;

#[test]
fn the_answer_of_etcd_is_final_only_if_no_other_voter_could_know_a_successor() {
    let url = |id: MemberId| format!("http://m{id}:2380");
    let voter = |id| Member {
        id,
        peer_urls: vec![url(id)],
        ..Member::default()
    };
    let etcd = Answer::Running(Box::new(Running {
        joiner: None,
        cluster: Cluster {
            id: ClusterId(7),
            members: [1, 2].map(MemberId).map(|id| (id, voter(id))).into(),
            ..Cluster::default()
        },
        history: History::default(),
        is_untouched: false,
        program: Program::Etcd(None),
    }));
    let own = Identity {
        cluster_id: ClusterId(7),
        member_id: MemberId(3),
        history: History::default(),
    };
    for (second, expected) in [
        (Answer::Silent("refused".into()), None),
        (etcd.clone(), Some(Removal::Final)),
    ] {
        let answers = Answers::from([(url(MemberId(1)), etcd.clone()), (url(MemberId(2)), second)]);
        assert_eq!(after_removal(own, &[url(MemberId(3))], &answers), expected);
    }
}
