//! A member that leads because of its priority gives the leadership up when its writes time out.

use ferrite_fixtures as fixtures;
use ferrite_node::stage::raft::{Input, PriorityEvent};
use ferrite_proto::raftpb::MessageType;
use ferrite_proto::{MemberId, Term};

use crate::raft_stage::{HOLD_TICKS, Stage, message, propose, settle, stage_with_priority};
use Follower::{Away, Current, Late};

const LAST_LEADER: MemberId = MemberId(2);
const THIRD: MemberId = MemberId(3);
const TERM: Term = Term(2);

/// What a follower does during a tick.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Follower {
    Current,
    /// It answers heartbeats, and stores nothing.
    Late,
    Away,
}

/// A leader of three voters, to which one of the default priority has handed over.
fn successor(priority: u64) -> Stage {
    let mut stage = stage_with_priority(vec![MemberId(1), LAST_LEADER, THIRD], priority);
    for kind in [MessageType::MsgHeartbeat, MessageType::MsgTimeoutNow] {
        settle(&mut stage, message(kind, LAST_LEADER, Term(1)));
        settle(&mut stage, Input::Tick);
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
    let response = fixtures::message(MessageType::MsgHeartbeatResp, from, MemberId(1), TERM);
    settle(stage, Input::Peer(response));
    if follower == Current {
        let mut stored = fixtures::message(MessageType::MsgAppResp, from, MemberId(1), TERM);
        stored.index = stage.core().last_index();
        settle(stage, Input::Peer(stored));
    }
}

/// Proposes an entry at each tick. If the leader steps down, returns the member that it has told to campaign.
fn run(stage: &mut Stage, ticks: u64, followers: [Follower; 2]) -> Option<MemberId> {
    for id in 0..ticks {
        answer(stage, LAST_LEADER, followers[0]);
        answer(stage, THIRD, followers[1]);
        settle(stage, propose(TERM, id));
        let effects = settle(stage, Input::Tick);
        if !stage.leadership().is_leader {
            let mut sent = effects.send.iter();
            let order = sent.find(|it| it.msg_type() == MessageType::MsgTimeoutNow);
            let to = order.expect("an order to campaign").to;
            assert_eq!(effects.priority_event, Some(PriorityEvent::GaveUp { to }));
            return Some(to);
        }
    }
    None
}

#[test]
fn a_preferred_leader_gives_up_when_an_entry_has_waited_for_the_request_timeout() {
    for (priority, followers, expected) in [
        (2, [Late, Late], Some(LAST_LEADER)),
        (1, [Late, Late], None),
        (2, [Current, Late], None),
        (2, [Late, Away], Some(LAST_LEADER)),
    ] {
        let mut stage = successor(priority);
        // Slow writes do not add up.
        for _ in 0..3 {
            assert_eq!(run(&mut stage, 10, [Current; 2]), None);
            assert_eq!(run(&mut stage, HOLD_TICKS as u64 - 1, followers), None);
        }
        assert_eq!(run(&mut stage, 1, followers), expected);
    }
}

#[test]
fn a_leader_that_has_given_up_leaves_the_others_two_seconds_for_their_election() {
    let mut stage = successor(2);
    assert_eq!(run(&mut stage, 10, [Current; 2]), None);
    assert!(run(&mut stage, 100, [Late; 2]).is_some());
    let campaigns = |_: &u64| {
        let sent = settle(&mut stage, Input::Tick).send;
        sent.iter()
            .any(|it| it.msg_type() == MessageType::MsgPreVote)
    };
    let tick = (2..100).find(campaigns);
    assert!(tick.is_some_and(|it| (20..=30).contains(&it)), "{tick:?}");
}
