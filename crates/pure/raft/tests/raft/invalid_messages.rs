//! Messages that no correct member sends. They are refused or ignored, and never cause a panic.

use bytes::Bytes;
use ferrite_fixtures::{self as fixtures, voters};
use ferrite_proto::raftpb::MessageType::*;
use ferrite_proto::raftpb::{
    ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata,
};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{
    Config, Error, LOCAL_APPEND_THREAD, MemStorage, RawNode, Storage, decode_conf_change,
};

/// Returns member 1 of a cluster of 1, 2 and 3. Its log has the entries 1 to 5 of term 1, of which 3 are committed.
fn member(config: Config) -> RawNode<MemStorage> {
    let mut storage = MemStorage::with_conf_state(voters([1, 2, 3]));
    storage
        .append(&(1..=5).map(|i| entry(i, 1)).collect::<Vec<_>>())
        .unwrap();
    storage.set_hard_state(fixtures::hard_state(Term(1), MemberId::NONE, LogIndex(3)));
    RawNode::new(
        Config {
            id: MemberId(1),
            ..config
        },
        storage,
    )
    .unwrap()
}

fn entry(index: u64, term: u64) -> Entry {
    fixtures::entry(LogIndex(index), Term(term), "")
}

fn message(kind: MessageType, term: u64) -> Message {
    fixtures::message(kind, MemberId(2), MemberId(1), Term(term))
}

/// Performs the work in the `Ready` and returns the messages to send.
fn work(raw: &mut RawNode<MemStorage>) -> Vec<Message> {
    let mut sent = Vec::new();
    while raw.has_ready() {
        let rd = raw.ready();
        if let Some(hs) = rd.hard_state {
            raw.storage_mut().set_hard_state(hs);
        }
        if let Some(snapshot) = rd.snapshot {
            raw.storage_mut().apply_snapshot(snapshot).unwrap();
        }
        raw.storage_mut().append(&rd.entries).unwrap();
        for e in &rd.committed_entries {
            if let Ok(change) = decode_conf_change(e) {
                let _ = raw.apply_conf_change(e.index, &change);
            }
        }
        sent.extend(rd.messages);
        raw.advance();
    }
    sent
}

/// Makes this member the leader of term 2.
fn elect(raw: &mut RawNode<MemStorage>) {
    raw.campaign();
    work(raw);
    raw.step(message(MsgVoteResp, 2)).unwrap();
    work(raw);
    assert!(raw.is_leader());
}

fn refused(outcome: Result<(), Error>) -> bool {
    matches!(outcome, Err(Error::InvalidMessage { .. }))
}

/// A member with a log fault does not vote, campaign or acknowledge.
fn is_silent(raw: &mut RawNode<MemStorage>) {
    raw.campaign();
    for _ in 0..50 {
        raw.tick();
    }
    let mut vote = message(MsgVote, 9);
    (vote.index, vote.log_term) = (LogIndex(99), Term(9));
    let mut append = message(MsgApp, 9);
    (append.index, append.log_term, append.entries) = (LogIndex(5), Term(1), vec![entry(6, 9)]);
    for m in [vote, append, message(MsgHeartbeat, 9)] {
        raw.step(m).unwrap();
    }
    assert_eq!(
        raw.propose(Bytes::from_static(b"x")),
        Err(Error::ProposalDropped)
    );
    assert_eq!(work(raw), []);
}

/// The leader's commit index is one that this member has acknowledged, but the member's log is shorter.
#[test]
fn a_member_that_lost_acknowledged_entries_stops_responding() {
    let mut raw = member(Config::default());
    work(&mut raw);
    // A vote response that waits for its write is withheld too.
    let mut vote = message(MsgVote, 2);
    (vote.from, vote.index, vote.log_term) = (MemberId(3), LogIndex(9), Term(1));
    raw.step(vote).unwrap();
    let mut m = message(MsgHeartbeat, 2);
    m.commit = LogIndex(9);
    let error = Error::CommitOutOfRange {
        commit: LogIndex(9),
        last_index: LogIndex(5),
    };
    assert_eq!(raw.step(m), Err(error.clone()));
    assert_eq!(raw.log_fault(), Some(&error));
    assert_eq!(raw.basic_status().hard_state.commit, LogIndex(3));
    is_silent(&mut raw);
}

#[test]
fn a_member_whose_committed_entries_conflict_with_the_leader_stops_responding() {
    let mut raw = member(Config::default());
    work(&mut raw);
    let mut m = message(MsgApp, 4);
    (m.index, m.log_term, m.entries) = (LogIndex(3), Term(1), vec![entry(4, 4), entry(5, 4)]);
    m.commit = LogIndex(5);
    raw.step(m.clone()).unwrap();
    work(&mut raw);
    assert_eq!(raw.basic_status().hard_state.commit, LogIndex(5));
    // An outdated append is answered with the commit index.
    raw.step(m.clone()).unwrap();
    let sent = work(&mut raw);
    assert_eq!(
        sent.last().map(|m| (m.index, m.reject)),
        Some((LogIndex(5), false))
    );
    // A later leader has another entry at a committed index, so a quorum has lost the committed one.
    (m.term, m.entries) = (Term(5), vec![entry(4, 5)]);
    let error = Error::CommittedConflict {
        index: LogIndex(4),
        committed: LogIndex(5),
    };
    assert_eq!(raw.step(m), Err(error.clone()));
    assert_eq!(raw.log_fault(), Some(&error));
    assert_eq!(raw.entry_term(LogIndex(5)), Ok(Term(4)));
    is_silent(&mut raw);
}

/// The leader of term 4 sends its database when a later leader has committed entry 9 of term 3 there.
#[test]
fn an_append_contradicts_a_snapshot_only_if_its_sender_has_committed_the_entry() {
    let mut raw = member(Config::default());
    let mut snapshot = message(MsgSnap, 4);
    snapshot.snapshot = Some(fixtures::snapshot(
        LogIndex(9),
        Term(3),
        Some(voters([1, 2, 3])),
        "",
    ));
    raw.step(snapshot).unwrap();
    work(&mut raw);
    let mut late = message(MsgApp, 4);
    (late.index, late.log_term, late.entries) = (LogIndex(8), Term(3), vec![entry(9, 4)]);
    late.commit = LogIndex(8);
    raw.step(late.clone()).unwrap();
    assert_eq!(work(&mut raw), []);
    late.commit = LogIndex(9);
    assert!(raw.step(late).is_err_and(|error| error.is_log_fault()));
}

/// A leader of term 3 has committed the change of term 1 at index 6. The leader of term 2 has not heard of either.
#[test]
fn a_deposed_leader_does_not_contradict_a_commit_that_the_member_has_learnt() {
    let mut raw = member(Config::default());
    let mut change = entry(6, 1);
    change.entry_type = EntryType::EntryConfChange as i32;
    let mut append = message(MsgApp, 1);
    (append.index, append.log_term, append.entries) = (LogIndex(5), Term(1), vec![change]);
    raw.step(append.clone()).unwrap();
    work(&mut raw);
    raw.learn_commit((Term(1), LogIndex(6)));
    assert_eq!(raw.basic_status().hard_state.commit, LogIndex(6));

    (append.term, append.entries) = (Term(2), vec![entry(6, 2)]);
    append.commit = LogIndex(5);
    raw.step(append.clone()).unwrap();
    assert_eq!(work(&mut raw), []);
    assert_eq!(raw.entry_term(LogIndex(6)), Ok(Term(1)));
    append.commit = LogIndex(6);
    assert!(raw.step(append).is_err_and(|error| error.is_log_fault()));
}

#[test]
fn malformed_appends_are_refused() {
    let append = |entries: Vec<Entry>| {
        let mut m = message(MsgApp, 3);
        (m.index, m.log_term, m.entries) = (LogIndex(5), Term(1), entries);
        m
    };
    let mut raw = member(Config::default());
    for (entries, why) in [
        (vec![entry(7, 2)], "a gap"),
        (vec![entry(6, 2), entry(6, 2)], "twice"),
        (vec![entry(6, 3), entry(7, 2)], "falling terms"),
        (vec![entry(6, 4)], "newer than its sender"),
    ] {
        assert!(refused(raw.step(append(entries))), "{why}");
    }
    let mut m = append(vec![entry(0, 2)]);
    m.index = LogIndex::MAX;
    assert!(refused(raw.step(m)), "overflow");
    let mut m = append(vec![]);
    m.term = Term::ZERO;
    assert!(refused(raw.step(m)), "no term");
    let mut m = append(vec![]);
    m.from = MemberId(1);
    assert!(refused(raw.step(m)), "from itself");
    let mut m = append(vec![]);
    m.from = LOCAL_APPEND_THREAD;
    assert!(refused(raw.step(m)), "from a thread");
    assert_eq!(raw.term(), Term(1), "none of them was listened to");
}

#[test]
fn invalid_snapshots_are_refused_or_ignored() {
    let snap = |index, term, conf_state| {
        let mut m = message(MsgSnap, 2);
        m.snapshot = Some(fixtures::snapshot(
            LogIndex(index),
            Term(term),
            conf_state,
            "",
        ));
        m
    };
    let mut raw = member(Config::default());
    raw.step(message(MsgSnap, 2)).unwrap();
    raw.step(snap(9, 2, None)).unwrap();
    raw.step(snap(9, 2, Some(voters([2, 3])))).unwrap();
    let sent = work(&mut raw);
    assert!(
        sent.iter().all(|m| m.index == LogIndex(3)),
        "answered with what is committed"
    );
    assert!(refused(raw.step(snap(
        u64::MAX,
        2,
        Some(voters([1, 2, 3]))
    ))));
    assert!(refused(raw.step(snap(9, 3, Some(voters([1, 2, 3]))))));
    assert!(refused(raw.step(snap(9, 2, Some(voters([1, 1]))))));
    let mut learner_and_voter = voters([1, 2]);
    learner_and_voter.learners = vec![MemberId(1)];
    assert!(refused(raw.step(snap(9, 2, Some(learner_and_voter)))));
    assert_eq!(raw.last_index(), LogIndex(5));
    raw.step(snap(9, 2, Some(voters([1, 2, 3])))).unwrap();
    work(&mut raw);
    assert_eq!(
        (raw.last_index(), raw.storage().last_index()),
        (LogIndex(9), LogIndex(9))
    );
}

#[test]
fn a_leader_ignores_invalid_responses() {
    let mut raw = member(Config::default());
    elect(&mut raw);
    let mut m = message(MsgAppResp, 2);
    m.index = LogIndex(99);
    assert!(refused(raw.step(m.clone())), "never sent");
    (m.reject, m.reject_hint, m.log_term) = (true, LogIndex::MAX, Term::MAX);
    raw.step(m).unwrap();
    raw.read_index(Bytes::from_static(b"read"));
    let mut m = message(MsgHeartbeatResp, 2);
    for context in [&[1u8, 2][..], &[255; 8], &[255; 40]] {
        m.context = Bytes::copy_from_slice(context);
        raw.step(m.clone()).unwrap();
    }
    let before = raw.basic_status().hard_state.commit;
    assert_eq!(before, LogIndex(3));
    let rd = raw.ready();
    assert!(rd.read_states.is_empty(), "made-up answers confirm no read");
}

#[test]
fn undecodable_conf_changes_are_not_appended() {
    let mut raw = member(Config::default());
    elect(&mut raw);
    let last = raw.last_index();
    for kind in [1, 2] {
        let mut m = message(MsgProp, 0);
        m.entries = vec![Entry {
            entry_type: kind,
            data: Bytes::from_static(&[255, 255, 255]),
            ..Entry::default()
        }];
        assert!(matches!(raw.step(m), Err(Error::ConfChange(_))));
    }
    assert!(refused(raw.step(message(MsgProp, 0))), "nothing proposed");
    assert!(refused(raw.step(message(MsgReadIndex, 0))), "nothing asked");
    assert_eq!(raw.last_index(), last);
}

#[test]
fn local_and_unknown_message_types_from_peers_are_refused() {
    let mut raw = member(Config::default());
    for kind in [
        MsgHup,
        MsgBeat,
        MsgCheckQuorum,
        MsgUnreachable,
        MsgStorageAppendResp,
        MsgStorageApplyResp,
    ] {
        assert_eq!(raw.step(message(kind, 1)), Err(Error::StepLocalMsg));
    }
    let mut m = message(MsgAppResp, 1);
    m.from = MemberId(9);
    assert_eq!(raw.step(m.clone()), Err(Error::StepPeerNotFound));
    m.msg_type = 77;
    assert!(refused(raw.step(m)));
    let mut m = message(MsgVote, u64::MAX);
    m.index = LogIndex::MAX;
    assert!(refused(raw.step(m)), "a term that leaves no next one");
}

#[test]
fn inconsistent_stored_state_is_an_error() {
    let start = |change: fn(&mut Config, &mut MemStorage)| {
        let mut storage = MemStorage::with_conf_state(voters([1, 2, 3]));
        storage.append(&[entry(1, 1), entry(2, 1)]).unwrap();
        let mut config = Config {
            id: MemberId(1),
            ..Config::default()
        };
        change(&mut config, &mut storage);
        RawNode::new(config, storage).err().map(|e| e.to_string())
    };
    assert_eq!(start(|_, _| {}), None);
    let commit = start(|_, s| {
        s.set_hard_state(fixtures::hard_state(Term(1), MemberId::NONE, LogIndex(3)));
    });
    assert!(
        commit
            .unwrap()
            .contains("stored commit index 3 is outside [0, 2]")
    );
    assert!(
        start(|c, _| c.applied = LogIndex(1))
            .unwrap()
            .contains("applied index 1 is outside [0, 0]")
    );
    assert!(
        start(|c, _| c.id = MemberId::NONE)
            .unwrap()
            .contains("cannot use none as id")
    );
    assert!(start(|c, _| c.election_tick = 1).is_some());
    assert!(start(|_, s| *s = MemStorage::with_conf_state(voters([1, 1]))).is_some());
}

/// Messages with random fields, to members in any role, never cause a panic.
#[test]
fn random_messages_never_panic() {
    let mut state = 7u64;
    let mut next = move |n: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % n
    };
    for round in 0..300 {
        let mut raw = member(Config {
            check_quorum: round % 2 == 0,
            pre_vote: round % 4 == 1,
            max_inflight_msgs: 2,
            ..Config::default()
        });
        if round % 4 == 0 {
            elect(&mut raw);
        }
        for _ in 0..100 {
            let mut number = || match next(8) {
                0 => u64::MAX - next(3),
                1 => u64::MAX / 2 - next(2),
                _ => next(9),
            };
            let mut m = Message {
                msg_type: 0,
                to: MemberId(1),
                from: MemberId(number()),
                term: Term(number()).min(raw_term_bound(&raw)),
                log_term: Term(number()),
                index: LogIndex(number()),
                commit: LogIndex(number()),
                reject_hint: LogIndex(number()),
                vote: MemberId(number()),
                ..Message::default()
            };
            let (first, snapshot) = (m.index, (number(), number()));
            m.msg_type = next(25) as i32;
            m.reject = next(2) == 0;
            m.context = Bytes::from(vec![next(3) as u8; next(12) as usize]);
            m.entries = (0..next(4))
                .map(|i| Entry {
                    entry_type: next(4) as i32,
                    term: Term(next(9)),
                    index: if next(3) == 0 {
                        LogIndex(next(9))
                    } else {
                        LogIndex(first.0.wrapping_add(i + 1))
                    },
                    data: Bytes::from(vec![next(20) as u8; next(4) as usize]),
                })
                .collect();
            if next(2) == 0 {
                m.snapshot = Some(Snapshot {
                    data: Bytes::new(),
                    metadata: (next(3) > 0).then(|| SnapshotMetadata {
                        conf_state: (next(3) > 0).then(|| ConfState {
                            voters: (0..next(4)).map(|_| MemberId(next(5))).collect(),
                            learners: (0..next(2)).map(|_| MemberId(next(5))).collect(),
                            voters_outgoing: (0..next(3)).map(|_| MemberId(next(5))).collect(),
                            learners_next: (0..next(2)).map(|_| MemberId(next(5))).collect(),
                            auto_leave: next(2) == 0,
                        }),
                        index: LogIndex(snapshot.0),
                        term: Term(snapshot.1),
                    }),
                });
            }
            // Only the process itself sends messages from its local threads. The transport refuses others.
            if m.from < MemberId(u64::MAX - 1) {
                let _ = raw.step(m);
            }
            raw.tick();
            if next(3) == 0 {
                work(&mut raw);
            }
            if raw.log_fault().is_some() {
                raw = member(Config::default());
            }
        }
    }
}

/// Returns the highest term for most messages. With random terms, nearly all would be refused.
fn raw_term_bound(raw: &RawNode<MemStorage>) -> Term {
    raw.term().saturating_add(1)
}
