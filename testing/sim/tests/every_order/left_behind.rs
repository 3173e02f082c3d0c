//! Two processes that their cluster has replaced still look like a quorum to each other.

use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::machine::Event;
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

#[test]
fn a_replaced_voter_obeys_trust_unless_copies_may_have_captured_the_leader() {
    assert!(obeys_trust(&[]));
    assert!(!obeys_trust(&[7]));
}
