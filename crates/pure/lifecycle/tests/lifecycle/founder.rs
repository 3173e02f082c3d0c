//! What a founder with static flags may do in raft.

use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers, Program};
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::founder::{Care, Floor, RollCall};
use ferrite_lifecycle::machine::{Action, Event};
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::Directory;
use ferrite_proto::raftpb::{HardState, Message, MessageType};
use ferrite_proto::{LogIndex, Term};

use crate::processes::{answer, attempt, log, process, run, urls, voters};

#[test]
fn a_founder_stores_at_once_that_its_start_has_heard_of_a_leader() {
    let cluster = voters(&[1, 2, 3]);
    let (own, flags) = (
        log(1, &cluster, (1, 3)),
        Flags {
            listed: cluster.clone(),
            is_new: true,
            auto_rejoin: false,
            ..Flags::of_joiner("m1", &urls(1))
        },
    );
    for (other_end, is_late) in [((1, 3), false), ((2, 4), true)] {
        let mut machine = process(1, false);
        let answers = Answers::from([answer(2, &log(2, &cluster, other_end))]);
        attempt(&mut machine, &flags, Directory::Empty, answers);
        let seen = run(&mut machine, &own, true, Record::default());
        let actions = machine.handle(Event::Tick, &seen, Duration::ZERO);
        assert_eq!(matches!(actions[0], Action::Store), is_late);
        let mut restarted = process(1, false);
        run(&mut restarted, &own, true, machine.record().clone());
        assert_eq!(restarted.gate().may_lead(own.log_end), !is_late);
    }
}

#[test]
fn the_floor_awaits_a_voter_that_only_an_answer_lists() {
    let (own, grown) = (log(1, &voters(&[1, 2]), (1, 2)), voters(&[1, 2, 3]));
    let mut roll = RollCall::default();
    let mut note = |care, id, end| {
        let answers = Answers::from([answer(id, &log(id, &grown, end))]);
        roll.note(care, own.identity, &answers)
    };
    assert_eq!(note(Care::First, 2, (2, 9)), Care::Late);
    let floor = Floor {
        term: Term(3),
        log_end: (Term(3), LogIndex(8)),
    };
    assert_eq!(note(Care::Late, 3, (3, 7)), Care::Late);
    // An entry that a voter has stored after its first answer may be committed.
    assert_eq!(note(Care::Late, 2, (3, 8)), Care::Late);
    assert_eq!(note(Care::Late, 3, (3, 7)), Care::Floor(floor));
}

#[test]
fn a_voter_of_etcd_answers_the_roll_call_and_sets_no_floor() {
    let cluster = voters(&[1, 2, 3]);
    let mut answers = Answers::from([2, 3].map(|id| answer(id, &log(id, &cluster, (id, 9)))));
    if let Some(Answer::Running(it)) = answers.get_mut(&urls(3).concat()) {
        it.program = Program::Etcd(None);
    }
    let own = log(1, &cluster, (1, 3)).identity;
    let floor = Floor {
        term: Term(2),
        log_end: (Term(2), LogIndex(9)),
    };
    let mut roll = RollCall::default();
    let care = roll.note(Care::First, own, &answers);
    assert_eq!(roll.note(care, own, &answers), Care::Floor(floor));
}

/// Two founders that have lost an election have each other's term as their floor, and only they know that term.
#[test]
fn a_leader_below_the_floor_reaches_raft_only_to_be_refused() {
    let care = Care::Floor(Floor {
        term: Term(3),
        log_end: (Term(2), LogIndex(9)),
    });
    let heartbeat = Message {
        msg_type: MessageType::MsgHeartbeat as i32,
        term: Term(2),
        ..Message::default()
    };
    for (own_term, is_admitted) in [(1, false), (2, false), (3, true)] {
        let own = HardState {
            term: Term(own_term),
            ..HardState::default()
        };
        let log_end = (Term(1), LogIndex(5));
        assert_eq!(care.admits(&heartbeat, own, log_end), is_admitted);
    }
}

/// The first leader has the only entry, and the two others have begun a later election before they heard of it.
#[test]
fn a_candidate_below_the_floor_gets_an_answer_to_its_pre_vote_and_no_vote() {
    let care = Care::Floor(Floor {
        term: Term(3),
        log_end: (Term(2), LogIndex(4)),
    });
    let own = HardState {
        term: Term(3),
        ..HardState::default()
    };
    for (kind, index, is_admitted) in [
        (MessageType::MsgPreVote, 4, true),
        (MessageType::MsgPreVote, 3, false),
        (MessageType::MsgVote, 4, false),
    ] {
        let message = Message {
            msg_type: kind as i32,
            term: Term(3),
            log_term: Term(2),
            index: LogIndex(index),
            ..Message::default()
        };
        let log_end = (Term(1), LogIndex(3));
        assert_eq!(care.admits(&message, own, log_end), is_admitted);
    }
}
