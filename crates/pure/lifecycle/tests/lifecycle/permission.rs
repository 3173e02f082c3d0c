//! Which requests for an ID a leader serves.

use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers, Request, Starting};
use ferrite_lifecycle::flags::token_digest;
use ferrite_lifecycle::join::admission::Refusal;
use ferrite_lifecycle::join::permission::{Token, TokenRefusal};
use ferrite_lifecycle::machine::{Action, Event, Failure, JoinSettings, Machine, Settings};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::orders::Orders;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::rejoin::Link;
use ferrite_membership::{ClusterId, Version};
use ferrite_proto::{LogIndex, MemberId};

use crate::processes::{log, run, urls, voters};

const DEFAULT: &str = "etcd-cluster";

fn machine(address: u64, token: &str, has_peer_certificates: bool) -> Machine {
    Machine::new(Settings {
        name: format!("m{address}"),
        peer_urls: urls(address),
        token: token_digest(token, false),
        secret_token: Token::new(token),
        join: Some(JoinSettings {
            size: 3,
            has_peer_certificates,
            ..JoinSettings::default()
        }),
        ..Settings::default()
    })
}

/// Lets a process run as the voter `id` of the voters 1 and 2. The first one leads.
fn voter(machine: &mut Machine, id: u64) -> Observation {
    let mut cluster = voters(&[1, 2]);
    (cluster.max_learners, cluster.version) = (1, Some(Version::new(3, 7, 0)));
    let ids = [MemberId(1), MemberId(2)];
    let published = cluster.set_attributes(ids[0], "m1".into(), vec!["http://m1:2379".into()]);
    published.expect("a member");
    Observation {
        leader: ids[0],
        links: ids.map(|id| (id, Link::Stable)).into(),
        matched: ids.map(|id| (id, LogIndex(9))).into(),
        ..run(
            machine,
            &log(id, &cluster, (2, 9)),
            false,
            Record::default(),
        )
    }
}

/// The request that the process at an address sends to this cluster.
fn request(address: u64, token: &str, cluster_id: u64) -> Request {
    let request = Request {
        name: format!("m{address}"),
        peer_urls: urls(address),
        joins: true,
        ..Request::default()
    };
    machine(address, token, false).with_proof(&request, ClusterId(cluster_id))
}

/// Serves a request beside a follower with this token. `Ok` means that the leader proposes a change.
fn serve(
    leader: &mut Machine,
    seen: &Observation,
    token: &str,
    request: Request,
) -> Result<(), Failure> {
    let mut follower = machine(2, token, false);
    let its = voter(&mut follower, 2);
    let stated = Starting {
        request: Some(Request {
            proof: None,
            ..request.clone()
        }),
        ..Starting::default()
    };
    let answers = Answers::from([
        (
            urls(2).concat(),
            Answer::Running(Box::new(follower.statement(&its))),
        ),
        (request.peer_urls.concat(), Answer::Starting(stated)),
    ]);
    let mut event = Event::Requested(request);
    loop {
        match leader.handle(event, seen, Duration::ZERO).pop() {
            Some(Action::Ask(task, _)) => event = Event::Answered(task, answers.clone()),
            Some(Action::Execute(..)) => return Ok(()),
            Some(Action::Deny(failure)) => return Err(failure),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_request_needs_a_proof_for_its_cluster_and_its_urls() {
    let sound = request(3, "secret", 7);
    let with = |proof| Request {
        proof,
        ..sound.clone()
    };
    let claims_static_flags = Request {
        joins: false,
        ..request(2, DEFAULT, 7)
    };
    for (request, expected) in [
        (sound.clone(), Ok(())),
        (request(3, DEFAULT, 7), Err(TokenRefusal::NoProof)),
        (claims_static_flags, Err(TokenRefusal::NoProof)),
        (request(3, "other", 7), Err(TokenRefusal::OtherToken)),
        (request(3, "secret", 8), Err(TokenRefusal::OtherToken)),
        (
            with(request(4, "secret", 7).proof),
            Err(TokenRefusal::OtherToken),
        ),
        (
            with(token_digest("secret", false)),
            Err(TokenRefusal::OtherToken),
        ),
    ] {
        let mut leader = machine(1, "secret", false);
        let seen = voter(&mut leader, 1);
        let served = serve(&mut leader, &seen, "secret", request.clone());
        let expected = expected.map_err(|it| Failure::Refused(it.into()));
        assert_eq!(served, expected, "{request:?}");
    }
}

#[test]
fn a_leader_without_a_token_admits_no_newcomer_beside_a_voter_with_one() {
    let mut leader = machine(1, DEFAULT, false);
    let seen = voter(&mut leader, 1);
    let mut beside = |token| serve(&mut leader, &seen, token, request(3, DEFAULT, 7));
    let refusal = TokenRefusal::LeaderLacksToken(urls(2).concat());
    assert_eq!(beside("secret"), Err(Failure::Refused(refusal.into())));
    assert_eq!(beside(DEFAULT), Ok(()));
}

#[test]
fn only_authentication_without_peer_certificates_needs_an_order() {
    for (has_authentication, has_certificates) in [(true, false), (true, true), (false, false)] {
        let mut leader = machine(1, DEFAULT, has_certificates);
        let seen = Observation {
            has_authentication,
            ..voter(&mut leader, 1)
        };
        let served = serve(&mut leader, &seen, DEFAULT, request(3, DEFAULT, 7));
        let expected = match has_authentication && !has_certificates {
            true => Err(Failure::Refused(Refusal::NotAdmitted(urls(3).concat()))),
            false => Ok(()),
        };
        assert_eq!(served, expected);
    }
}

#[test]
fn an_admission_ends_with_the_first_later_voter_at_its_url() {
    let (url, cluster) = (&urls(2).concat(), voters(&[1, 2]));
    let admitted = |holder| {
        let mut orders = Orders::default();
        orders.admit_url(url, MemberId(holder), LogIndex(9));
        orders
    };
    let after = |mut orders: Orders, applied| {
        orders.note_voters(&cluster, LogIndex(applied));
        orders
    };
    assert!(
        after(admitted(2), 9).admits(url),
        "the dead voter is still listed"
    );
    assert!(
        after(admitted(0), 8).admits(url),
        "the membership is outdated"
    );
    let mut used = after(admitted(0), 9);
    used.merge(&admitted(0));
    assert!(!used.admits(url));
    let mut again = used.clone();
    again.admit_url(url, MemberId(2), LogIndex(9));
    used.merge(&again);
    assert!(used.admits(url));
    assert!(!used.after_recovery(ClusterId(7)).admits(url));
}

#[test]
fn an_admission_ends_before_its_end_is_stored() {
    let mut leader = machine(1, DEFAULT, false);
    let seen = Observation {
        has_authentication: true,
        ..voter(&mut leader, 1)
    };
    let mut orders = Orders::default();
    orders.admit_url(&urls(3).concat(), MemberId::NONE, LogIndex::ZERO);
    leader.ordered(&orders);
    let stored = Event::Stored(Ok(Box::new(leader.record().clone())));
    leader.handle(stored, &seen, Duration::ZERO);
    let ask = |leader: &mut Machine| serve(leader, &seen, DEFAULT, request(3, DEFAULT, 7));
    assert_eq!(ask(&mut leader), Ok(()));

    // The newcomer votes, and leaves before the leader has written its record again.
    let promoted = Observation {
        cluster: voters(&[1, 2, 3]).into(),
        ..seen.clone()
    };
    leader.handle(Event::Tick, &promoted, Duration::ZERO);
    let refusal = Refusal::NotAdmitted(urls(3).concat());
    assert_eq!(ask(&mut leader), Err(Failure::Refused(refusal)));
}
