//! The admission of pods to a cluster with authentication, which the model lacks.

use ferrite_controller::{Controller, Facts, LASTING, Pod, Step};
use ferrite_lifecycle::answer::{Answer, Joiner, Program, Request, Role, Running, Starting};
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::{LogIndex, MemberId};

fn url(at: usize) -> String {
    format!("http://etcd-{at}.etcd-peers.default:2380")
}

fn newcomer(at: usize) -> Pod {
    let request = Request {
        name: format!("etcd-{at}"),
        peer_urls: vec![url(at)],
        ..Request::default()
    };
    Pod {
        answer: Some(Answer::Starting(Starting {
            request: Some(request),
            ..Starting::default()
        })),
        ..Pod::default()
    }
}

/// The pods that are admitted beside a leader with this statement. Of three newcomers, the last one is surplus.
fn admitted(leader: Joiner) -> Vec<Step> {
    let member = Member {
        id: MemberId(1),
        peer_urls: vec![url(0)],
        ..Member::default()
    };
    let first = Pod {
        has_leader: true,
        is_leader: true,
        answer: Some(Answer::Running(Box::new(Running {
            cluster: Cluster::from_members(ClusterId(1), [member]),
            history: Default::default(),
            is_untouched: false,
            program: Program::Ferrite(Role::default()),
            joiner: Some(Box::new(leader)),
        }))),
        ..Pod::default()
    };
    let facts = Facts {
        replicas: 3,
        pods: (0..)
            .zip([first, newcomer(1), newcomer(2), newcomer(3)])
            .collect(),
        ..Facts::default()
    };
    let mut controller = Controller::default();
    let record = controller.decide(&facts, None, LASTING).record;
    let mut steps = controller.decide(&facts, Some(&record), LASTING).steps;
    steps.retain(|it| matches!(it, Step::AdmitPod(_)));
    steps
}

#[test]
fn the_controller_admits_the_pods_that_wait_for_it() {
    let mut leader = Joiner::default();
    assert_eq!(admitted(leader.clone()), []);
    leader.requires_admission = true;
    assert_eq!(admitted(leader.clone()), [1, 2].map(Step::AdmitPod));
    (leader.orders).admit_url(&url(1), MemberId::NONE, LogIndex::ZERO);
    assert_eq!(admitted(leader), [Step::AdmitPod(2)]);
}
