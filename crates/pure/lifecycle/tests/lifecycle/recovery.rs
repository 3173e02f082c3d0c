//! What `etcdutl recover` shows before it begins.

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::command::{Command, Reply};
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::join::place::Place;
use ferrite_lifecycle::join::recovery::{Loss, Proposal};
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::Directory;
use ferrite_membership::{Cluster, ClusterId};
use ferrite_proto::MemberId;

use crate::processes::{attempt, log, process, urls, voters};

/// The proposal for copies of these logs at unlisted addresses. The command runs beside the last one.
fn proposal(logs: &[Place]) -> Proposal {
    let (mut answers, mut reply) = (Answers::new(), None);
    for (place, address) in logs.iter().zip(11..) {
        let (mut machine, survey) = (process(address, true), Some((1, Command::Survey)));
        assert!(machine.found_place(place, Record::default()));
        machine.commanded(survey.clone());
        let flags = Flags::of_joiner("copy", &urls(address));
        let directory = Directory::Used(Some(place.identity));
        attempt(&mut machine, &flags, directory, answers.clone());
        reply = machine.commanded(survey);
        let statement = machine.starting().expect("a statement");
        answers.insert(urls(address).concat(), Answer::Starting(statement));
    }
    match reply {
        Some(Reply::Proposes(proposal)) => *proposal,
        other => panic!("{other:?}"),
    }
}

#[test]
fn two_copies_of_one_voter_are_no_majority() {
    let of = |id| log(id, &voters(&[1, 2, 3]), (2, 9));
    assert_eq!(proposal(&[of(1), of(2)]).loss, None);
    assert_eq!(proposal(&[of(1), of(1)]).loss, Some(Loss::Minority(1, 3)));
}

/// The second voter may not know that the removal of the third is committed, and then has a quorum with that one.
#[test]
fn a_change_that_may_be_uncommitted_makes_no_majority() {
    let shrinking = Place {
        newest: voters(&[1]),
        ..log(1, &voters(&[1, 2]), (2, 9))
    };
    assert_eq!(proposal(&[shrinking]).loss, Some(Loss::Minority(1, 2)));
    assert_eq!(proposal(&[log(1, &voters(&[1]), (2, 9))]).loss, None);
}

#[test]
fn the_newest_log_survives_although_another_is_longer() {
    let cluster = voters(&[1, 2, 3]);
    let logs = [log(1, &cluster, (2, 20)), log(2, &cluster, (3, 9))];
    assert_eq!(proposal(&logs).survivor.id, MemberId(2));
}

/// A participant follows any cluster that records the ID of its recovery.
#[test]
fn the_same_processes_begin_another_recovery_of_another_cluster() {
    let recovery_of = |id| {
        let cluster = Cluster {
            id: ClusterId(id),
            ..voters(&[1, 2, 3])
        };
        proposal(&[log(1, &cluster, (2, 9))]).recovery
    };
    assert_eq!(recovery_of(7), recovery_of(7));
    assert_ne!(recovery_of(7).id, recovery_of(8).id);
}
