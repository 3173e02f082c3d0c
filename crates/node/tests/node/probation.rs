//! A member that leads because of its priority gives the leadership up when its links, and nothing else, delay its entries.

use ferrite_fixtures as fixtures;
use ferrite_node::stage::raft::{Input, PriorityEvent};
use ferrite_proto::raftpb::MessageType;
use ferrite_proto::{MemberId, Term};
use ferrite_witness::Report;

use crate::raft_stage::{Stage, message, propose, settle, stage_with_priority};
use Follower::{Away, Current, Late, SlowDisk};

const LAST_LEADER: MemberId = MemberId(2);
const THIRD: MemberId = MemberId(3);
const TERM: Term = Term(2);

/// What a follower does during a tick.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Follower {
    Current,
    /// It answers heartbeats, and stores nothing.
    Late,
    /// The same, and it reports writes of a second.
    SlowDisk,
    Away,
}

/// What the leader has done.
#[derive(Debug, PartialEq, Eq)]
enum Reaction {
    Stays,
    TransfersTo(MemberId),
    /// It has told this member to campaign, and has stepped down.
    AbdicatesFor(MemberId),
}

/// Follows a leader of the default priority until the trial has passed.
fn pass_trial(stage: &mut Stage) {
    for _ in 0..100 {
        settle(
            stage,
            message(MessageType::MsgHeartbeat, LAST_LEADER, Term(1)),
        );
        for sent in settle(stage, Input::Tick).send {
            let kind = MessageType::MsgReadIndexResp;
            let mut response = fixtures::message(kind, LAST_LEADER, MemberId(1), Term(1));
            match sent.msg_type() {
                MessageType::MsgTransferLeader => return,
                MessageType::MsgReadIndex => response.entries = sent.entries,
                _ => continue,
            }
            settle(stage, Input::Peer(response));
        }
    }
    panic!("the trial has not passed");
}

/// A leader of three voters, to which one of the default priority has handed over.
fn successor(priority: u64, follows_trial: bool) -> Stage {
    let mut stage = stage_with_priority(vec![MemberId(1), LAST_LEADER, THIRD], priority);
    if follows_trial {
        pass_trial(&mut stage);
    }
    for kind in [MessageType::MsgHeartbeat, MessageType::MsgTimeoutNow] {
        settle(&mut stage, message(kind, LAST_LEADER, Term(1)));
    }
    settle(
        &mut stage,
        message(MessageType::MsgVoteResp, LAST_LEADER, TERM),
    );
    assert!(stage.leadership().is_leader);
    stage
}

fn answer(stage: &mut Stage, from: MemberId, follower: Follower) {
    if follower == Away {
        return;
    }
    let mut response = fixtures::message(MessageType::MsgHeartbeatResp, from, MemberId(1), TERM);
    let report = Report {
        write_ticks: if follower == SlowDisk { 10 } else { 0 },
        candidates: Some(0),
    };
    report.write(&mut response);
    settle(stage, Input::Peer(response));
    if follower == Current {
        let mut stored = fixtures::message(MessageType::MsgAppResp, from, MemberId(1), TERM);
        stored.index = stage.core().last_index();
        settle(stage, Input::Peer(stored));
    }
}

/// Proposes an entry at each tick.
fn run(stage: &mut Stage, ticks: u64, followers: [Follower; 2]) -> Reaction {
    for id in 0..ticks {
        answer(stage, LAST_LEADER, followers[0]);
        answer(stage, THIRD, followers[1]);
        settle(stage, propose(TERM, id));
        let effects = settle(stage, Input::Tick);
        let Some(PriorityEvent::GaveUp { to, .. }) = effects.priority_event else {
            assert!(stage.leadership().is_leader);
            continue;
        };
        if stage.leadership().is_leader {
            return Reaction::TransfersTo(stage.core().basic_status().lead_transferee);
        }
        let mut orders = effects.send.iter();
        assert!(orders.any(|it| (it.msg_type(), it.to) == (MessageType::MsgTimeoutNow, to)));
        return Reaction::AbdicatesFor(to);
    }
    Reaction::Stays
}

#[test]
fn a_leader_by_priority_gives_up_after_two_seconds_of_a_wait_that_only_its_links_explain() {
    for (followers, expected) in [
        ([Current, Late], Reaction::TransfersTo(LAST_LEADER)),
        ([Late, Current], Reaction::TransfersTo(THIRD)),
        ([Late, Late], Reaction::AbdicatesFor(THIRD)),
        ([Current, SlowDisk], Reaction::Stays),
        ([SlowDisk, SlowDisk], Reaction::Stays),
        ([Current, Away], Reaction::Stays),
        ([Late, Away], Reaction::Stays),
    ] {
        let mut stage = successor(2, false);
        assert_eq!(run(&mut stage, 600, [Current; 2]), Reaction::Stays);
        assert_eq!(run(&mut stage, 19, followers), Reaction::Stays);
        assert_eq!(run(&mut stage, 100, followers), expected);
    }
}

#[test]
fn a_leader_without_a_higher_priority_stays_behind_slow_links() {
    let mut stage = successor(1, false);
    assert_eq!(run(&mut stage, 10, [Current; 2]), Reaction::Stays);
    assert_eq!(run(&mut stage, 100, [Late; 2]), Reaction::Stays);
}

#[test]
fn a_leader_that_has_given_up_in_vain_does_not_try_again_for_two_minutes() {
    let mut stage = successor(2, false);
    assert_eq!(run(&mut stage, 10, [Current; 2]), Reaction::Stays);
    let transfer = Reaction::TransfersTo(LAST_LEADER);
    assert_eq!(run(&mut stage, 30, [Current, Late]), transfer);
    for followers in [[Current; 2], [Current, Late], [Current; 2]] {
        assert_eq!(run(&mut stage, 500, followers), Reaction::Stays);
    }
    assert_eq!(run(&mut stage, 30, [Current, Late]), transfer);
}

#[test]
fn a_voter_that_catches_up_after_an_absence_does_not_end_the_probation() {
    let mut stage = successor(2, true);
    for (ticks, third) in [(10, Current), (50, Away), (100, Late), (10, Current)] {
        assert_eq!(run(&mut stage, ticks, [Current, third]), Reaction::Stays);
    }
    let reaction = run(&mut stage, 30, [Current, Late]);
    assert_eq!(reaction, Reaction::TransfersTo(LAST_LEADER));
}

#[test]
fn a_voter_that_never_answers_counts_only_if_a_trial_has_just_heard_it() {
    for (follows_trial, expected) in [
        (true, Reaction::TransfersTo(LAST_LEADER)),
        (false, Reaction::Stays),
    ] {
        let mut stage = successor(2, follows_trial);
        assert_eq!(run(&mut stage, 30, [Current, Away]), expected);
    }
}

#[test]
fn a_leader_that_has_abdicated_leaves_the_others_two_seconds_for_their_election() {
    let mut stage = successor(2, false);
    assert_eq!(run(&mut stage, 10, [Current; 2]), Reaction::Stays);
    assert_eq!(
        run(&mut stage, 30, [Late; 2]),
        Reaction::AbdicatesFor(THIRD)
    );
    let campaigns = |_: &u64| {
        let sent = settle(&mut stage, Input::Tick).send;
        sent.iter()
            .any(|it| it.msg_type() == MessageType::MsgPreVote)
    };
    let tick = (2..100).find(campaigns);
    assert!(tick.is_some_and(|it| (20..=30).contains(&it)), "{tick:?}");
}
