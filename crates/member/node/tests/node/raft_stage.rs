//! What the raft stage ties to one term: proposals that are valid only in it or wait for a transfer, and the mark of an early election.

use bytes::Bytes;
use ferrite_fixtures as fixtures;
use ferrite_node::stage::raft::{
    Effects, Input, Params, PersistJob, Persisted, Proposal, RaftStage,
};
use ferrite_proto::raftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, MessageType,
};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{Config, MemStorage, RawNode};
use ferrite_witness::Report;
use ferrite_witness::wire::Extra;
use prost::Message as _;

type Stage = RaftStage<()>;

fn stage(voters: Vec<MemberId>) -> Stage {
    stage_with_priority(voters, 1)
}

fn stage_with_priority(voters: Vec<MemberId>, priority: u64) -> Stage {
    let storage = MemStorage::with_conf_state(ConfState {
        voters,
        ..ConfState::default()
    });
    let config = Config {
        id: MemberId(1),
        async_storage_writes: true,
        check_quorum: true,
        pre_vote: true,
        counts_late_votes: true,
        step_down_on_removal: true,
        seed: 7,
        ..Config::default()
    };
    let core = RawNode::new(config, storage).unwrap();
    let params = Params {
        id: MemberId(1),
        election_ticks: 10,
        read_retry_ticks: 5,
        hold_ticks: 70,
        strict_reconfig_check: true,
        catchup_entries: 100,
        log_bytes_max: 1 << 20,
        pre_vote: true,
        priority,
        first_read_context: 1,
        catch_up: ferrite_node::stage::raft::CatchUpLimits {
            bytes: u64::MAX,
            idle_ticks: 300,
        },
    };
    RaftStage::new(core, HardState::default(), params)
}

fn persisted(job: PersistJob) -> Input<()> {
    Input::Persisted(Persisted {
        hard_state: job.hard_state,
        entries: job.entries,
        snapshot: job.snapshot,
        responses: job.responses,
    })
}

/// Handles one input. All writes that result from it are durable at once.
fn settle(stage: &mut Stage, input: Input<()>) -> Effects<()> {
    let mut all = stage.step([input]);
    let mut jobs = std::mem::take(&mut all.persist);
    while !jobs.is_empty() {
        let mut more = stage.step(jobs.drain(..).map(persisted));
        jobs = std::mem::take(&mut more.persist);
        all.apply.append(&mut more.apply);
        all.dropped.append(&mut more.dropped);
    }
    all
}

fn tick() -> Input<()> {
    Input::Tick
}

fn propose(term: Term, id: u64) -> Input<()> {
    let data = Bytes::from(format!("request {id}"));
    let proposal = Proposal { id, data };
    Input::ProposeInTerm {
        term,
        proposal,
        leases: Default::default(),
    }
}

fn applied(effects: &Effects<()>) -> Vec<Bytes> {
    let entries = effects.apply.iter().flat_map(|job| &job.entries);
    entries.map(|entry| entry.data.clone()).collect()
}

#[test]
fn a_leader_accepts_a_term_bound_proposal_only_in_that_term() {
    let mut stage = stage(vec![MemberId(1)]);
    let early = settle(&mut stage, propose(Term::ZERO, 1));
    assert_eq!(early.dropped, [1], "nobody leads");
    for _ in 0..100 {
        settle(&mut stage, tick());
    }
    assert!(stage.leadership().is_leader);
    let term = stage.leadership().term;
    let now = settle(&mut stage, propose(term, 2));
    assert_eq!(applied(&now), ["request 2"]);
    assert!(now.dropped.is_empty());
    for (other, id) in [(term - 1, 3), (term + 1, 4)] {
        let effects = settle(&mut stage, propose(other, id));
        assert_eq!(effects.dropped, [id]);
        assert!(applied(&effects).is_empty());
    }
}

#[test]
fn a_term_bound_proposal_is_dropped_without_a_leader() {
    let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
    let effects = settle(&mut stage, propose(Term::ZERO, 1));
    assert_eq!(effects.dropped, [1]);
    assert!(effects.send.is_empty());
}

fn message(kind: MessageType, from: MemberId, term: Term) -> Input<()> {
    Input::Peer(fixtures::message(kind, from, MemberId(1), term))
}

#[test]
fn a_voter_takes_no_turn_against_its_candidate_in_an_early_election() {
    for has_voted in [false, true] {
        let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
        let request = |term| {
            let mut request =
                fixtures::message(MessageType::MsgVote, MemberId(2), MemberId(1), term);
            request.context = Bytes::from_static(b"CampaignEarly");
            Input::Peer(request)
        };
        // A vote in the term of the ended leader does not count.
        settle(&mut stage, request(Term(1)));
        settle(
            &mut stage,
            message(MessageType::MsgHeartbeat, MemberId(3), Term(1)),
        );
        settle(&mut stage, Input::Stopped(MemberId(3)));
        if has_voted {
            settle(&mut stage, request(Term(2)));
        }
        let mut sent = (0..9).flat_map(|_| settle(&mut stage, tick()).send);
        let campaigns = sent.any(|it| it.msg_type == MessageType::MsgPreVote as i32);
        assert_eq!(campaigns, !has_voted);
    }
}

/// The leader extends the leases when it applies its first entry, so it must know of the early election until then.
#[test]
fn an_election_stays_early_while_its_first_commit_is_late() {
    let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
    settle(
        &mut stage,
        message(MessageType::MsgHeartbeat, MemberId(3), Term(1)),
    );
    settle(&mut stage, Input::Stopped(MemberId(3)));
    settle(
        &mut stage,
        message(MessageType::MsgPreVoteResp, MemberId(2), Term(2)),
    );
    settle(
        &mut stage,
        message(MessageType::MsgVoteResp, MemberId(2), Term(2)),
    );
    for _ in 0..30 {
        settle(&mut stage, tick());
        settle(
            &mut stage,
            message(MessageType::MsgHeartbeatResp, MemberId(2), Term(2)),
        );
    }
    assert!(stage.leadership().is_leader && stage.leadership().is_early);
    settle(
        &mut stage,
        message(MessageType::MsgHeartbeat, MemberId(2), Term(3)),
    );
    assert!(!stage.leadership().is_early);
}

/// Member 1 leads, and transfers the leadership to member 2, which does not respond.
fn transferring() -> Stage {
    let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
    for input in [
        message(MessageType::MsgHeartbeat, MemberId(3), Term(1)),
        Input::Stopped(MemberId(3)),
        message(MessageType::MsgPreVoteResp, MemberId(2), Term(2)),
        message(MessageType::MsgVoteResp, MemberId(2), Term(2)),
        Input::TransferLeader(MemberId(2)),
    ] {
        settle(&mut stage, input);
    }
    assert_eq!(stage.core().basic_status().lead_transferee, MemberId(2));
    stage
}

fn forward(entry: Entry) -> Input<()> {
    let mut message = fixtures::message(MessageType::MsgProp, MemberId(2), MemberId(1), Term(2));
    message.entries.push(entry);
    Input::Peer(message)
}

/// Lets the transfer time out, handles `next` in the same step, and returns the data of the new entries.
fn fail_transfer(stage: &mut Stage, next: Input<()>) -> Vec<Bytes> {
    let alive = message(MessageType::MsgHeartbeatResp, MemberId(2), Term(2));
    let ticks = (0..10).map(|_| tick());
    let effects = stage.step([alive].into_iter().chain(ticks).chain([next]));
    let entries = effects.persist.iter().flat_map(|job| &job.entries);
    entries.map(|entry| entry.data.clone()).collect()
}

fn removal_of(node_id: MemberId) -> ConfChange {
    ConfChange {
        change_type: ConfChangeType::ConfChangeRemoveNode as i32,
        node_id,
        ..ConfChange::default()
    }
}

fn numbered(number: u32) -> Entry {
    Entry {
        data: number.to_string().into(),
        ..Entry::default()
    }
}

#[test]
fn forwarded_proposals_keep_their_order_through_a_failed_transfer() {
    let mut stage = transferring();
    let held = stage.step((0..300).map(numbered).map(forward));
    assert!(held.persist.is_empty());
    let expected: Vec<_> = (0..=300).map(|it| numbered(it).data).collect();
    assert_eq!(fail_transfer(&mut stage, forward(numbered(300))), expected);
}

#[test]
fn a_failed_transfer_does_not_let_the_leader_with_the_only_copy_be_removed() {
    let mut stage = transferring();
    let kind = MessageType::MsgHeartbeatResp;
    let mut from_witness = fixtures::message(kind, MemberId(3), MemberId(1), Term(2));
    from_witness.commit = LogIndex::MAX;
    let removal = Entry {
        entry_type: EntryType::EntryConfChange as i32,
        data: removal_of(MemberId(1)).encode_to_vec().into(),
        ..Entry::default()
    };
    stage.step([Input::Peer(from_witness), forward(removal)]);
    assert_eq!(fail_transfer(&mut stage, forward(numbered(1))), ["1"]);
}

#[test]
fn each_transfer_holds_forwarded_proposals_up_to_the_share_of_the_log() {
    let mut stage = transferring();
    let large = Entry {
        data: vec![0; 1 << 17].into(),
        ..Entry::default()
    };
    for _ in 0..2 {
        stage.step(std::iter::repeat_n(large.clone(), 70).map(forward));
        let next = Input::TransferLeader(MemberId(2));
        assert_eq!(fail_transfer(&mut stage, next).len(), 8);
    }
}

/// Changes that waited would all have been checked against one membership, and together they could cost the quorum.
#[test]
fn a_leader_refuses_a_membership_change_during_a_transfer() {
    let mut stage = transferring();
    let change = Input::ProposeConfChange(removal_of(MemberId(3)));
    assert_eq!(stage.step([change]).dropped.len(), 1);
    assert!(fail_transfer(&mut stage, tick()).is_empty());
}

/// A leader of etcd up to 3.6 would take an old acknowledgement for that of the repetition.
#[test]
fn a_repeated_read_has_a_new_context_and_either_response_confirms_it() {
    for answered in 0..2 {
        let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
        let heartbeat = message(MessageType::MsgHeartbeat, MemberId(3), Term(1));
        settle(&mut stage, heartbeat);
        let inputs = std::iter::once(Input::Read(())).chain((0..5).map(|_| tick()));
        let requests: Vec<_> = inputs.flat_map(|input| stage.step([input]).send).collect();
        assert_eq!(requests.len(), 2);
        assert_ne!(requests[0].entries, requests[1].entries);
        let kind = MessageType::MsgReadIndexResp;
        let mut response = fixtures::message(kind, MemberId(3), MemberId(1), Term(1));
        response.entries.clone_from(&requests[answered].entries);
        assert_eq!(stage.step([Input::Peer(response)]).reads_ready.len(), 1);
    }
}

#[test]
fn a_waiting_read_is_repeated_when_the_same_member_leads_again() {
    let mut stage = stage((1..=3).map(MemberId).collect());
    let heartbeat = |term| message(MessageType::MsgHeartbeat, MemberId(3), Term(term));
    settle(&mut stage, heartbeat(1));
    settle(&mut stage, Input::Read(()));
    settle(
        &mut stage,
        message(MessageType::MsgAppResp, MemberId(2), Term(2)),
    );
    let sent = settle(&mut stage, heartbeat(3)).send;
    assert!(
        sent.iter()
            .any(|it| it.msg_type() == MessageType::MsgReadIndex)
    );
}

#[test]
fn a_leader_with_the_priority_0_stays_after_three_handovers_that_come_back() {
    let mut stage = stage_with_priority((1..=3).map(MemberId).collect(), 0);
    let mut handovers = 0;
    // In less than a minute, both followers in turn elect this member, and depose it when they are told to campaign.
    for _ in 0..500 {
        let sent = settle(&mut stage, tick()).send;
        let has_sent = |kind| sent.iter().any(|it| it.msg_type() == kind);
        let (from, term) = (MemberId(2 + handovers % 2), stage.core().term());
        if has_sent(MessageType::MsgPreVote) {
            for kind in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
                settle(&mut stage, message(kind, from, term + 1));
            }
        } else if has_sent(MessageType::MsgTimeoutNow) {
            handovers += 1;
            settle(&mut stage, message(MessageType::MsgAppResp, from, term + 1));
        } else if stage.leadership().is_leader {
            let mut stored = fixtures::message(MessageType::MsgAppResp, from, MemberId(1), term);
            stored.index = stage.core().last_index();
            settle(&mut stage, Input::Peer(stored));
            settle(
                &mut stage,
                message(MessageType::MsgHeartbeatResp, from, term),
            );
        }
    }
    assert_eq!(handovers, 3);
    assert!(stage.leadership().is_leader);
}

/// A removed leader of etcd sees one voter, and serves reads without a quorum for a second.
#[test]
fn after_the_removal_of_its_leader_the_only_voter_waits_for_its_election_timeout() {
    let order = message(MessageType::MsgTimeoutNow, MemberId(2), Term(1));
    for cause in [order, Input::Stopped(MemberId(2))] {
        let mut stage = stage(vec![MemberId(1), MemberId(2)]);
        let removal = removal_of(MemberId(2));
        let mut append = fixtures::message(MessageType::MsgApp, MemberId(2), MemberId(1), Term(1));
        append.commit = LogIndex(1);
        append.entries.push(Entry {
            entry_type: EntryType::EntryConfChange as i32,
            ..fixtures::entry(LogIndex(1), Term(1), removal.encode_to_vec())
        });
        for input in [
            Input::Peer(append),
            cause,
            Input::ConfChange(LogIndex(1), removal),
        ] {
            settle(&mut stage, input);
        }
        let ticks = (1..=20).find(|_| {
            settle(&mut stage, tick());
            stage.leadership().is_leader
        });
        assert!(ticks >= Some(10), "{ticks:?}");
    }
}

#[test]
fn a_stalled_member_is_behind_only_if_the_leader_of_an_earlier_term_goes_on() {
    let mut stage = stage((1..=3).map(MemberId).collect());
    let heartbeat = || message(MessageType::MsgHeartbeat, MemberId(3), Term(1));
    // No write ever ends.
    for _ in 0..40 {
        stage.step([heartbeat(), tick()]);
    }
    stage.step([message(MessageType::MsgAppResp, MemberId(2), Term(2))]);
    let ticks = (1..=20).find(|_| {
        stage.step([heartbeat(), tick()]);
        stage.leadership().disk == ferrite_node::state::status::DiskState::Behind
    });
    assert_eq!(ticks, Some(10));
}

/// A torn write can keep entries without the commit index that came with them.
#[test]
fn a_member_with_two_changes_in_its_log_applies_the_first_before_it_campaigns() {
    let mut stage = stage((1..=5).map(MemberId).collect());
    let mut append = fixtures::message(MessageType::MsgApp, MemberId(2), MemberId(1), Term(1));
    append.entries.extend([1, 2].map(|index| Entry {
        entry_type: EntryType::EntryConfChange as i32,
        ..fixtures::entry(
            LogIndex(index),
            Term(1),
            removal_of(MemberId(6 - index)).encode_to_vec(),
        )
    }));
    let first = append.entries[0].data.clone();
    settle(&mut stage, Input::Peer(append));
    let mut all_applied = Vec::new();
    for input in std::iter::once(Input::Stopped(MemberId(2))).chain((0..20).map(|_| tick())) {
        let effects = settle(&mut stage, input);
        assert!(effects.send.is_empty(), "{:?}", effects.send);
        all_applied.extend(applied(&effects));
    }
    assert_eq!(all_applied, [first]);
}

/// After a crash the member would have a committed entry under an older term, whose leader may still send another one.
#[test]
fn only_the_removal_of_another_voter_is_announced_after_the_commit_is_stored() {
    let announces = |effects: &Effects<()>| effects.send.iter().any(|it| it.commit == LogIndex(2));
    for (removed, acknowledger, is_withheld) in [(1, 2, false), (3, 2, true), (3, 3, true)] {
        let mut stage = Led::new(3).stage;
        let removal = removal_of(MemberId(removed));
        settle(&mut stage, Input::ProposeConfChange(removal));
        let (kind, from) = (MessageType::MsgAppResp, MemberId(acknowledger));
        let mut stored = fixtures::message(kind, from, MemberId(1), Term(1));
        stored.index = LogIndex(2);
        let effects = stage.step([Input::Peer(stored)]);
        assert!(effects.apply.is_empty());
        assert_eq!(announces(&effects), !is_withheld);
        // The silence of that voter changes nothing.
        let during_sync = stage.step((0..15).map(|_| tick()));
        assert_eq!(announces(&during_sync), !is_withheld);
        let effects = stage.step(effects.persist.into_iter().map(persisted));
        assert!(!effects.apply.is_empty());
        assert_eq!(announces(&effects), is_withheld);
    }
}

#[test]
fn a_change_that_a_follower_has_checked_before_it_knew_of_a_removal_is_dropped() {
    let (mut stage, first) = (Led::new(3).stage, removal_of(MemberId(3)));
    settle(&mut stage, Input::ProposeConfChange(first));
    let from_follower = |kind| fixtures::message(kind, MemberId(2), MemberId(1), Term(1));
    let mut stored = from_follower(MessageType::MsgAppResp);
    stored.index = LogIndex(2);
    let _unfinished_sync = stage.step([Input::Peer(stored)]);
    let mut second = from_follower(MessageType::MsgProp);
    second.entries.push(Entry {
        entry_type: EntryType::EntryConfChange as i32,
        data: prost::Message::encode_to_vec(&removal_of(MemberId(2))).into(),
        ..Entry::default()
    });
    // Raft appends an empty entry instead. A held change would be appended later.
    let jobs = stage.step([Input::Peer(second)]).persist;
    assert_eq!(jobs[0].entries[0].entry_type(), EntryType::EntryNormal);
}

#[test]
fn a_leader_that_withholds_a_removal_does_not_hand_over() {
    // Among four voters, one acknowledgement does not commit.
    for (voters, removed, hands_over) in [(3, 1, true), (3, 3, false), (4, 3, false)] {
        let mut stage = Led::new(voters).stage;
        settle(
            &mut stage,
            Input::ProposeConfChange(removal_of(MemberId(removed))),
        );
        let mut stored =
            fixtures::message(MessageType::MsgAppResp, MemberId(2), MemberId(1), Term(1));
        stored.index = LogIndex(2);
        let sent = stage
            .step([Input::Peer(stored), Input::TransferLeader(MemberId(2))])
            .send;
        let is_ordered = sent
            .iter()
            .any(|it| it.msg_type() == MessageType::MsgTimeoutNow);
        assert_eq!(is_ordered, hands_over);
    }
}

#[test]
fn a_leader_repeats_the_order_to_campaign_for_its_successor_only() {
    let mut stage = Led::new(3).stage;
    for from in [MemberId(2), MemberId(3)] {
        let mut stored = fixtures::message(MessageType::MsgAppResp, from, MemberId(1), Term(1));
        stored.index = stage.leadership().last_index;
        settle(&mut stage, Input::Peer(stored));
    }
    settle(&mut stage, Input::TransferLeader(MemberId(2)));
    for (from, expected) in [(3, false), (2, true)] {
        let response = message(MessageType::MsgHeartbeatResp, MemberId(from), Term(1));
        let sent = stage.step([response]).send;
        let is_ordered = sent
            .iter()
            .any(|it| it.msg_type() == MessageType::MsgTimeoutNow);
        assert_eq!(is_ordered, expected);
    }
}

fn committed_change<R>(change: &impl prost::Message) -> Input<R> {
    let mut append = fixtures::message(MessageType::MsgApp, MemberId(2), MemberId(1), Term(1));
    append.commit = LogIndex(1);
    append.entries.push(Entry {
        entry_type: EntryType::EntryConfChange as i32,
        data: change.encode_to_vec().into(),
        ..fixtures::entry(LogIndex(1), Term(1), "")
    });
    Input::Peer(append)
}

#[test]
fn a_successor_campaigns_when_it_has_applied_a_change_unless_that_has_taken_long() {
    for (ticks, term) in [(2, Term(2)), (3, Term(1))] {
        let mut stage = stage((1..=4).map(MemberId).collect());
        let change = removal_of(MemberId(4));
        let job = settle(&mut stage, committed_change(&change))
            .apply
            .remove(0);
        settle(
            &mut stage,
            message(MessageType::MsgTimeoutNow, MemberId(2), Term(1)),
        );
        assert_eq!(stage.leadership().term, Term(1));
        stage.step((0..ticks).map(|_| tick()));
        stage.step([
            Input::ConfChange(LogIndex(1), change),
            Input::Applied(job.responses),
        ]);
        assert_eq!(stage.leadership().term, term);
    }
}

#[test]
fn a_new_leader_takes_a_change_when_its_earlier_log_is_committed() {
    for is_committed in [false, true] {
        let mut stage = Led::new(3).stage;
        settle(&mut stage, propose(Term(1), 1));
        settle(&mut stage, Input::EndTerm(Term(1)));
        settle(
            &mut stage,
            message(MessageType::MsgVoteResp, MemberId(2), Term(2)),
        );
        if is_committed {
            let mut stored =
                fixtures::message(MessageType::MsgAppResp, MemberId(2), MemberId(1), Term(2));
            stored.index = stage.leadership().last_index;
            settle(&mut stage, Input::Peer(stored));
        }
        // A change of the voters would wait for the first acknowledgement.
        let learner = ConfChange {
            change_type: ConfChangeType::ConfChangeAddLearnerNode as i32,
            node_id: MemberId(4),
            ..ConfChange::default()
        };
        let jobs = stage.step([Input::ProposeConfChange(learner)]).persist;
        let is_taken = jobs[0].entries[0].entry_type() == EntryType::EntryConfChange;
        assert_eq!(is_taken, is_committed);
    }
}

#[test]
fn a_new_leader_holds_a_change_of_the_voters_until_their_quorum_has_answered() {
    for answers in [false, true] {
        let mut stage = Led::new(3).stage;
        settle(&mut stage, Input::EndTerm(Term(1)));
        let vote = message(MessageType::MsgVoteResp, MemberId(2), Term(2));
        settle(&mut stage, vote);
        let last_index = stage.leadership().last_index;
        let stored = |from| {
            let mut message =
                fixtures::message(MessageType::MsgAppResp, from, MemberId(1), Term(2));
            message.index = last_index;
            Input::Peer(message)
        };
        settle(&mut stage, stored(MemberId(2)));
        let held = stage.step([Input::ProposeConfChange(removal_of(MemberId(2))), tick()]);
        assert!(held.blocking_changes.is_empty());
        assert_eq!(stage.leadership().last_index, last_index);
        if answers {
            settle(&mut stage, stored(MemberId(3)));
        }
        let alive = || message(MessageType::MsgHeartbeatResp, MemberId(2), Term(2));
        let later = stage.step((0..40).flat_map(|_| [alive(), tick()]));
        assert_eq!(later.blocking_changes.is_empty(), answers);
        assert_eq!(stage.leadership().last_index > last_index, answers);
    }
}

/// A rejoin removes the old ID of a member, and must complete beside one bad disk.
#[test]
fn beside_a_stalled_database_a_follower_is_removed_and_the_leader_is_not() {
    for (removed, is_appended) in [(MemberId(3), true), (MemberId(1), false)] {
        let mut stage = Led::new(3).stage;
        let (kind, last_index) = (MessageType::MsgHeartbeatResp, stage.leadership().last_index);
        let mut stalled = fixtures::message(kind, MemberId(2), MemberId(1), Term(1));
        stalled.reject = true;
        stage.step([Input::Peer(stalled), tick()]);
        stage.step([Input::ProposeConfChange(removal_of(removed))]);
        assert_eq!(stage.leadership().last_index > last_index, is_appended);
    }
}

#[test]
fn a_member_campaigns_in_the_middle_of_a_batch_whose_change_is_in_its_database() {
    let mut stage = stage((1..=4).map(MemberId).collect());
    let change = removal_of(MemberId(4));
    let mut append = fixtures::message(MessageType::MsgApp, MemberId(2), MemberId(1), Term(1));
    append.entries = (1..=300)
        .map(|at| fixtures::entry(LogIndex(at), Term(1), ""))
        .collect();
    append.entries[0].entry_type = EntryType::EntryConfChange as i32;
    append.entries[0].data = change.encode_to_vec().into();
    append.commit = LogIndex(300);
    settle(&mut stage, Input::Peer(append));
    let order = message(MessageType::MsgTimeoutNow, MemberId(2), Term(1));
    stage.step([order, Input::ConfChange(LogIndex(1), change)]);
    let (index, conf_state) = (LogIndex(200), stage.core().config().conf_state());
    stage.step([Input::DatabaseDurable { index, conf_state }, tick()]);
    assert_eq!(stage.leadership().term, Term(2));
}

#[test]
fn the_log_gets_the_term_of_a_commit_before_its_entries_are_applied() {
    let mut stage = stage((1..=5).map(MemberId).collect());
    let mut append = fixtures::message(MessageType::MsgApp, MemberId(2), MemberId(1), Term(1));
    append
        .entries
        .push(fixtures::entry(LogIndex(1), Term(1), "old"));
    settle(&mut stage, Input::Peer(append));
    let kind = MessageType::MsgHeartbeat;
    let mut heartbeat = fixtures::message(kind, MemberId(2), MemberId(1), Term(3));
    heartbeat.commit = LogIndex(1);
    let effects = stage.step([Input::Peer(heartbeat)]);
    assert_eq!(applied(&effects), ["old"]);
    // A commit of the database queues behind this job.
    let job = &effects.persist[0];
    assert_eq!(
        (job.hard_state.map(|it| it.term), job.must_sync),
        (Some(Term(3)), true)
    );
}

#[test]
fn a_held_change_is_dropped_when_its_caller_has_left() {
    for is_waiting in [true, false] {
        let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
        let change = Input::ProposeConfChange(removal_of(MemberId(3)));
        stage.step_for_clients([change], |_| is_waiting);
        let heartbeat = message(MessageType::MsgHeartbeat, MemberId(2), Term(1));
        let sent = stage
            .step_for_clients([heartbeat, tick()], |_| is_waiting)
            .send;
        assert_eq!(
            sent.iter().any(|it| it.msg_type() == MessageType::MsgProp),
            is_waiting
        );
    }
}

#[test]
fn a_held_change_is_not_proposed_after_another_change() {
    let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
    let [first, second] = [1, 2].map(|id| {
        let removal = removal_of(MemberId(3));
        Input::ProposeConfChange(ConfChange { id, ..removal })
    });
    assert!(stage.step([first, second]).dropped.is_empty());
    let mut append = fixtures::message(MessageType::MsgApp, MemberId(2), MemberId(1), Term(1));
    append.entries.push(Entry {
        index: LogIndex(1),
        term: Term(1),
        entry_type: EntryType::EntryConfChange as i32,
        data: removal_of(MemberId(2)).encode_to_vec().into(),
    });
    assert_eq!(stage.step([Input::Peer(append), tick()]).dropped, [1, 2]);

    // The other change is in the log before this one is checked.
    stage.step([Input::Stopped(MemberId(2))]);
    stage.step([Input::ProposeConfChange(removal_of(MemberId(3)))]);
    let heartbeat = message(MessageType::MsgHeartbeat, MemberId(2), Term(1));
    assert_eq!(stage.step([heartbeat, tick()]).dropped.len(), 1);
}

#[test]
fn a_late_vote_elects_a_candidate_but_not_a_former_leader() {
    let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
    let begin_pre_vote = |stage: &mut Stage| {
        for _ in 0..50 {
            settle(stage, tick());
        }
        let role = stage.core().basic_status().soft_state.state;
        assert_eq!(role, ferrite_raft::StateRole::PreCandidate);
    };
    begin_pre_vote(&mut stage);
    let pre_vote = message(MessageType::MsgPreVoteResp, MemberId(2), Term(1));
    settle(&mut stage, pre_vote);
    // The second vote comes after the leader has stepped down for the lack of a quorum.
    for (voter, leads) in [(2, true), (3, false)] {
        begin_pre_vote(&mut stage);
        let vote = message(MessageType::MsgVoteResp, MemberId(voter), Term(1));
        settle(&mut stage, vote);
        assert_eq!(stage.leadership().is_leader, leads);
    }
}

/// A follower that the leader does not hear.
const AWAY: Option<Report> = None;

/// A follower of etcd.
const ETCD: Option<Report> = Some(Report {
    write_ticks: 0,
    candidates: None,
});

/// A follower whose writes take this many ticks, and that this many voters ask for its vote.
fn follower(write_ticks: u64, candidates: usize) -> Option<Report> {
    Some(Report {
        write_ticks: write_ticks as usize,
        candidates: Some(candidates),
    })
}

fn report_in(response: &ferrite_proto::raftpb::Message) -> Report {
    match Extra::read(response) {
        Extra::Status(status) => status.report,
        other => panic!("no heartbeat response: {other:?}"),
    }
}

/// A leader of this many voters, whose followers have its whole log.
struct Led {
    stage: Stage,
    /// The write that hangs, if any.
    unfinished: Vec<PersistJob>,
}

/// What a leader has done about its disks, and after how many ticks.
#[derive(Debug, PartialEq, Eq)]
enum Reaction {
    Stays,
    TransfersTo(u64, u64),
    StepsDown(u64),
}

impl Led {
    fn new(voters: u64) -> Led {
        let mut stage = stage((1..=voters).map(MemberId).collect());
        settle(&mut stage, Input::AdvanceTicks(20));
        for kind in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
            for from in 2..=voters {
                settle(&mut stage, message(kind, MemberId(from), Term(1)));
            }
        }
        for from in (2..=voters).map(MemberId) {
            let mut stored = fixtures::message(MessageType::MsgAppResp, from, MemberId(1), Term(1));
            stored.index = stage.core().last_index();
            settle(&mut stage, Input::Peer(stored));
        }
        assert!(stage.leadership().is_leader);
        let unfinished = Vec::new();
        Led { stage, unfinished }
    }

    fn hang(&mut self) {
        self.unfinished = self.stage.step([propose(Term(1), 1)]).persist;
    }

    /// Runs for this many ticks. `stated` gives the report of each follower at a tick.
    fn run(&mut self, ticks: u64, stated: impl Fn(u64) -> Vec<Option<Report>>) -> Reaction {
        for now in 0..ticks {
            for (from, report) in (2..).map(MemberId).zip(stated(now)) {
                let kind = MessageType::MsgHeartbeatResp;
                let mut response = fixtures::message(kind, from, MemberId(1), Term(1));
                report.inspect(|it| Extra::Status((*it).into()).write(&mut response));
                self.stage.step(report.map(|_| Input::Peer(response)));
            }
            match self.unfinished.is_empty() {
                true => drop(settle(&mut self.stage, tick())),
                false => drop(self.stage.step([tick()])),
            }
            match self.stage.core().basic_status().lead_transferee {
                _ if !self.stage.leadership().is_leader => return Reaction::StepsDown(now),
                MemberId::NONE => {}
                to => return Reaction::TransfersTo(to.0, now),
            }
        }
        Reaction::Stays
    }
}

#[test]
fn a_leader_whose_snapshot_waits_hands_over_to_a_sound_follower_if_it_commits_nothing() {
    // One of these ticks checks the quorum.
    let stuck = (22..33).map(|ticks| (true, ticks, MemberId(3)));
    for (is_stuck, ticks, successor) in stuck.chain([(false, 25, MemberId::NONE)]) {
        let mut led = Led::new(5);
        if is_stuck {
            settle(&mut led.stage, propose(Term(1), 1));
        }
        let reports = |_| vec![follower(30, 0), follower(0, 0), ETCD, ETCD];
        assert_eq!(led.run(ticks, reports), Reaction::Stays);
        settle(&mut led.stage, Input::SnapshotWaits);
        assert_eq!(led.stage.core().basic_status().lead_transferee, successor);
    }
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_when_that_gains_an_election_timeout() {
    let quick = follower(0, 0);
    for (followers, expected) in [
        (vec![quick, quick], Reaction::TransfersTo(2, 10)),
        (
            vec![follower(5, 0), follower(23, 0)],
            Reaction::TransfersTo(2, 33),
        ),
        (vec![follower(0, 1), AWAY], Reaction::TransfersTo(2, 10)),
        (vec![ETCD, AWAY], Reaction::TransfersTo(2, 70)),
        (vec![quick, AWAY], Reaction::TransfersTo(2, 70)),
        (vec![quick], Reaction::Stays),
        (vec![], Reaction::Stays),
    ] {
        let mut led = Led::new(followers.len() as u64 + 1);
        led.hang();
        assert_eq!(led.run(200, |_| followers.clone()), expected);
    }
}

#[test]
fn a_leader_stays_while_all_disks_hang_and_for_a_moment_after_the_others_have_returned() {
    for voters in [3, 5] {
        let mut led = Led::new(voters);
        led.hang();
        let all = |ticks| vec![follower(ticks, 0); voters as usize - 1];
        assert_eq!(led.run(200, all), Reaction::Stays);
        assert_eq!(led.run(200, |_| all(0)), Reaction::TransfersTo(2, 9));
    }
}

#[test]
fn a_leader_that_needs_a_slow_follower_hands_over_only_if_another_quorum_is_quicker() {
    let (quick, asked, slow) = (follower(0, 0), follower(0, 1), follower(60, 1));
    for (followers, expected) in [
        (vec![slow, AWAY], Reaction::Stays),
        (vec![slow, slow], Reaction::Stays),
        (vec![slow, slow, AWAY, AWAY], Reaction::Stays),
        (vec![quick, slow, AWAY, AWAY], Reaction::Stays),
        (vec![ETCD, slow, AWAY], Reaction::Stays),
        (vec![asked, slow, AWAY], Reaction::TransfersTo(2, 9)),
        (vec![slow, asked, AWAY, AWAY], Reaction::TransfersTo(3, 9)),
        (vec![ETCD, follower(69, 0), AWAY], Reaction::Stays),
        (
            vec![ETCD, follower(70, 0), AWAY],
            Reaction::TransfersTo(2, 9),
        ),
    ] {
        let mut led = Led::new(followers.len() as u64 + 1);
        assert_eq!(led.run(900, |_| followers.clone()), expected);
    }
}

#[test]
fn a_follower_reports_a_candidate_only_when_that_has_answered_it() {
    let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
    let reported = |stage: &mut Stage| {
        let heartbeat = message(MessageType::MsgHeartbeat, MemberId(2), Term(1));
        report_in(&settle(stage, heartbeat).send[0]).candidates
    };
    assert_eq!(reported(&mut stage), Some(0));
    let sent = stage.step([asks_for_vote()]).send;
    assert!(
        matches!(&sent[..], [it] if matches!(Extra::read(it), Extra::Challenge(Some(_))) && it.to == MemberId(3))
    );
    assert_eq!(reported(&mut stage), Some(0));
    stage.step([answer(Term(5), sent[0].context.clone())]);
    assert_eq!(reported(&mut stage), Some(1));
    assert_eq!(stage.leadership().term, Term(1));
}

#[test]
fn a_voter_answers_a_challenge_only_without_a_leader_and_only_after_a_sync() {
    let mut stage = stage(vec![MemberId(1), MemberId(2), MemberId(3)]);
    let mut challenge =
        fixtures::message(MessageType::MsgPreVote, MemberId(3), MemberId(1), Term(2));
    challenge.context = Bytes::from_static(b"12345678");
    settle(
        &mut stage,
        message(MessageType::MsgHeartbeat, MemberId(2), Term(1)),
    );
    assert!(stage.step([Input::Peer(challenge.clone())]).is_empty());
    for _ in 0..20 {
        settle(&mut stage, tick());
    }
    let effects = stage.step([Input::Peer(challenge.clone())]);
    assert!(effects.send.is_empty() && effects.persist[0].must_sync);
    assert_eq!(effects.persist[0].responses[0].context, challenge.context);
}

fn asks_for_vote() -> Input<()> {
    let mut request = fixtures::message(MessageType::MsgPreVote, MemberId(3), MemberId(1), Term(2));
    request.log_term = Term(1);
    Input::Peer(request)
}

fn answer(term: Term, context: Bytes) -> Input<()> {
    let mut refusal =
        fixtures::message(MessageType::MsgPreVoteResp, MemberId(3), MemberId(1), term);
    (refusal.reject, refusal.context) = (true, context);
    Input::Peer(refusal)
}

#[test]
fn a_leader_does_not_count_its_own_slow_write_against_silent_followers_of_etcd() {
    for (followers, stays) in [(ETCD, true), (follower(0, 0), false)] {
        let mut led = Led::new(3);
        assert_eq!(led.run(1, |_| vec![followers; 2]), Reaction::Stays);
        led.hang();
        assert_eq!(led.run(65, |_| vec![AWAY; 2]) == Reaction::Stays, stays);
        assert!(matches!(
            led.run(30, |_| vec![AWAY; 2]),
            Reaction::StepsDown(_)
        ));
    }
}

#[test]
fn a_slow_leader_that_hears_no_follower_of_etcd_steps_down_although_it_writes_without_a_pause() {
    let mut led = Led::new(3);
    assert_eq!(led.run(1, |_| vec![ETCD; 2]), Reaction::Stays);
    let reactions = [(); 4].map(|()| {
        led.hang();
        let reaction = led.run(25, |_| vec![AWAY; 2]);
        led.stage.step(led.unfinished.drain(..).map(persisted));
        reaction
    });
    assert_eq!(reactions[0], Reaction::Stays);
    assert!(matches!(reactions[3], Reaction::StepsDown(_)));
}

/// The write has no entry: it is that of a new term.
#[test]
fn a_follower_whose_write_hangs_falls_silent_only_towards_a_leader_that_reads_no_reports() {
    for (does_leader_read, voters, is_asked, answers) in [
        (true, 4, true, 90),
        (false, 4, true, 10),
        (false, 4, false, 70),
        (false, 3, true, 70),
    ] {
        let mut stage = stage((1..=voters).map(MemberId).collect());
        let answers_at =
            |now: u64| is_asked.then(|| answer(Term(1), now.to_le_bytes().to_vec().into()));
        let mut heartbeat =
            fixtures::message(MessageType::MsgHeartbeat, MemberId(2), MemberId(1), Term(1));
        heartbeat.reject = does_leader_read;
        stage.step([Input::Peer(heartbeat.clone())]);
        let stated: Vec<usize> = (0..90)
            .map(|now| {
                [tick(), Input::Peer(heartbeat.clone())]
                    .into_iter()
                    .chain(answers_at(now))
            })
            .flat_map(|inputs| stage.step(inputs).send)
            .filter(|message| message.msg_type() != MessageType::MsgReadIndex)
            .map(|response| report_in(&response).write_ticks)
            .collect();
        assert_eq!(stated, Vec::from_iter(0..answers));
    }
}

#[test]
fn a_member_whose_campaign_waits_for_a_change_votes_for_another() {
    let mut stage = stage((1..=4).map(MemberId).collect());
    settle(&mut stage, committed_change(&removal_of(MemberId(4))));
    stage.step((0..20).map(|_| tick()));
    for _ in 0..20 {
        settle(&mut stage, tick());
        assert_eq!(stage.leadership().leader, MemberId::NONE);
    }
    let mut request = fixtures::message(MessageType::MsgVote, MemberId(3), MemberId(1), Term(2));
    (request.index, request.log_term) = (LogIndex(1), Term(1));
    settle(&mut stage, Input::Peer(request));
    assert_eq!(stage.leadership().term, Term(2));
}
