//! Single rounds of the state machine, in situations that take more faults than the search of the models has.

use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::machine::{Event, Machine};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::member::{self, urls};

/// The voters with these IDs and addresses.
fn cluster(places: [(u64, usize); 3]) -> Cluster {
    let voter = |(id, address)| Member {
        id: MemberId(id),
        peer_urls: urls(address),
        ..Member::default()
    };
    Cluster::from_members(ClusterId(1), places.map(voter))
}

/// Whether the voter 1 gives its data up for the cluster of the voter 3, which has these moves of all voters in its past.
fn obeys_trust(moves: &[u64]) -> bool {
    let old = |id| member::observation(MemberId(id), Arc::new(cluster([(1, 1), (2, 2), (3, 3)])));
    let mut later = cluster([(4, 4), (2, 12), (3, 3)]);
    later.removed.insert(MemberId(1));
    let leader = Observation {
        applied: (Term(2), LogIndex(50)),
        term: Term(2),
        leader: MemberId(3),
        ..member::observation(MemberId(3), Arc::new(later))
    };
    let start = |seen: &Observation, moves: &[u64]| {
        let mut record = Record {
            owner: Some(seen.identity),
            ..Record::default()
        };
        record.standing.moves = moves.to_vec();
        member::start(seen, &urls(seen.id().0 as usize), None, record)
    };
    let answer = |seen: Observation, moves| {
        let statement = start(&seen, moves).statement(&seen);
        (
            urls(seen.id().0 as usize).concat(),
            Answer::Running(Box::new(statement)),
        )
    };
    let answers = Answers::from([answer(old(2), &[]), answer(leader, moves)]);
    let mut machine = start(&old(1), &[]);
    let event = Event::Searched(answers.into(), Some(urls(3).concat()));
    machine.handle(event, &old(1), Duration::ZERO);
    machine.record().trusted.is_some()
}

/// Two processes that their cluster has replaced still look like a quorum to each other.
#[test]
fn a_replaced_voter_obeys_trust_unless_copies_may_have_captured_the_leader() {
    assert!(obeys_trust(&[]));
    assert!(!obeys_trust(&[7]));
}

/// A learner meets a drill. The real voters later move to the drill's addresses.
#[test]
fn a_voter_takes_no_listing_of_a_drill_from_a_learner() {
    let start = |id, address, places, index, (digest, is_open): (Option<u64>, bool)| {
        let mut cluster = cluster(places);
        let learner = Member {
            id: MemberId(4),
            peer_urls: urls(4),
            is_learner: true,
            ..Member::default()
        };
        cluster.members.insert(learner.id, learner);
        let applied = (Term(3), LogIndex(index));
        let seen = Observation {
            applied,
            log_end: applied,
            ..member::observation(MemberId(id), Arc::new(cluster))
        };
        let mut record = Record {
            owner: Some(seen.identity),
            ..Record::default()
        };
        record.standing.moves.extend(digest);
        if is_open {
            record.standing.agreed = [1, 2, 3]
                .map(|id| (MemberId(id), urls(10 + id as usize)))
                .into();
            record.standing.agreed_at = Some((Term(3), LogIndex(10)));
        }
        (
            member::start(&seen, &urls(address), None, record),
            seen,
            address,
        )
    };
    type Process = (Machine, Observation, usize);
    let meet = |(machine, seen, _): &mut Process, (other, its, address): &Process| {
        let answer = Answer::Running(Box::new(other.statement(its)));
        let answers = Answers::from([(urls(*address).concat(), answer)]);
        machine.handle(Event::Searched(answers.into(), None), seen, Duration::ZERO);
        machine.handle(
            Event::Stored(Ok(Box::new(machine.record().clone()))),
            seen,
            Duration::ZERO,
        );
        machine.record().standing.listing.index
    };
    let real = [(1, 1), (2, 2), (3, 3)];
    for is_open in [false, true] {
        let drill = start(1, 11, [(1, 11), (2, 12), (3, 13)], 19, (Some(7), is_open));
        let mut learner = start(4, 4, real, 10, (None, false));
        assert_eq!(meet(&mut learner, &drill), LogIndex(19));
        let mut voter = start(2, 12, real, 10, (is_open.then_some(8), is_open));
        assert_eq!(meet(&mut voter, &learner), LogIndex(10), "open: {is_open}");
        // A learner with the drill's log can get the real moves from the real leader.
        let moves = (is_open.then_some(8), is_open);
        let captured = start(4, 4, [(1, 11), (2, 12), (3, 13)], 19, moves);
        assert_eq!(meet(&mut voter, &captured), LogIndex(10), "open: {is_open}");
    }
}

#[test]
fn a_voter_believes_a_former_learner_whose_promotion_it_has_missed() {
    let mut earlier = cluster([(1, 1), (2, 2), (3, 3)]);
    earlier
        .members
        .entry(MemberId(3))
        .and_modify(|it| it.is_learner = true);
    let seen = member::observation(MemberId(1), Arc::new(earlier));
    let its = Observation {
        applied: (Term(2), LogIndex(50)),
        ..member::observation(MemberId(3), Arc::new(cluster([(1, 1), (2, 2), (3, 13)])))
    };
    let statement = member::start(&its, &urls(13), None, Record::default()).statement(&its);
    let answers = Answers::from([(urls(13).concat(), Answer::Running(Box::new(statement)))]);
    let mut machine = member::start(&seen, &urls(1), None, Record::default());
    machine.handle(Event::Searched(answers.into(), None), &seen, Duration::ZERO);
    assert_eq!(machine.gate().routes()[&MemberId(3)], urls(13));
    assert_eq!(machine.gate().committed(), Some(its.applied));
}

#[test]
fn a_voter_without_its_moves_names_the_former_learner_that_it_ignores() {
    let names_candidate = |moves: &[u64]| {
        let later = cluster([(1, 1), (2, 2), (3, 3)]);
        let mut earlier = later.clone();
        earlier
            .members
            .entry(MemberId(3))
            .and_modify(|it| it.is_learner = true);
        let [(mut machine, seen), (other, its)] =
            [(1, earlier, moves), (3, later, &[7])].map(|(id, cluster, moves)| {
                let seen = Observation {
                    applied: (Term(2), LogIndex(10 * id)),
                    ..member::observation(MemberId(id), Arc::new(cluster))
                };
                let mut record = Record {
                    owner: Some(seen.identity),
                    ..Record::default()
                };
                record.standing.moves = moves.to_vec();
                (member::start(&seen, &urls(id as usize), None, record), seen)
            });
        let answer = Answer::Running(Box::new(other.statement(&its)));
        let answers = Answers::from([(urls(3).concat(), answer)]);
        machine.handle(Event::Searched(answers.into(), None), &seen, Duration::ZERO);
        let waits = machine.view().waits;
        waits
            .iter()
            .any(|it| it.reason.contains("does not vote for the member at"))
    };
    assert!(names_candidate(&[]));
    assert!(!names_candidate(&[7]));
}
