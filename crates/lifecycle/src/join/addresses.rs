//! Tells raft which members it may count, so that a copy of a disk at a new URL costs no write.
//!
//! A copy lacks the votes and the entries that its original has given since. So a process counts in a majority only if its address is
//! the one in the applied membership, and the log holds no move of its ID. A move is thus committed without either
//! process, by members which have all that the old one has acknowledged, and which count it no more. All voters together are a
//! quorum too, because they share two members with any majority.
//!
//! The address travels in two fields of a raft message that etcd does not read. `docs/reference/formats/join.md` lists them.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, Member, member_id};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::succession::real_urls;

/// The address of a member without `--join`. It always counts.
const UNSTATED: u64 = 0;
/// An address that no process has.
const NOBODY: u64 = 2;

/// The digest of peer URLs in any order.
pub fn address_of(urls: &[String]) -> u64 {
    let mut urls = urls.to_vec();
    urls.sort_unstable();
    member_id(&urls, "address", None).0 | 1
}

/// An entry of the log that is not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pending {
    Move {
        id: MemberId,
        address: u64,
    },
    NewVoter(MemberId),
    /// A snapshot, which may hold any move.
    Snapshot,
}

/// What raft does with a received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// Handle it.
    Handle,
    /// Read [`Addresses::unconfirmed`] again, and then handle it.
    FirstOfSender,
    /// The same, but first forget all votes and acknowledgements under the sender's ID, because another process gave them.
    OtherProcess,
    /// Drop it.
    Drop,
}

/// What one member knows about the processes behind the IDs.
#[derive(Debug, Clone)]
pub struct Addresses {
    id: MemberId,
    own: u64,
    /// The addresses in the applied membership.
    listed: BTreeMap<MemberId, u64>,
    /// The voters in that membership.
    voters: BTreeSet<MemberId>,
    /// The digests of the moves of all voters in this member's past. A witness notes neither them nor promotions, so it
    /// judges no candidate by them.
    moves: Option<Vec<u64>>,
    /// By index.
    pending: BTreeMap<LogIndex, Pending>,
    /// The address from which each ID has last responded.
    heard: BTreeMap<MemberId, u64>,
    /// The term of the last vote, and the address of the candidate that has got it.
    vote: (Term, u64),
}

/// Whether the receiver counts this message for a quorum.
fn is_counted(kind: MessageType) -> bool {
    use MessageType::*;
    matches!(
        kind,
        MsgAppResp | MsgHeartbeatResp | MsgVoteResp | MsgPreVoteResp | MsgReadIndex
    )
}

impl Addresses {
    /// Begins for a member with these peer URLs and this applied membership.
    pub fn new(id: MemberId, own_urls: &[String], cluster: &Cluster) -> Addresses {
        let own = address_of(own_urls);
        let mut addresses = Addresses {
            id,
            own,
            listed: BTreeMap::new(),
            voters: BTreeSet::new(),
            moves: None,
            pending: BTreeMap::new(),
            heard: [(id, own)].into(),
            vote: (Term::ZERO, NOBODY),
        };
        addresses.note_applied(LogIndex::ZERO, cluster);
        addresses
    }

    /// Notes the membership after the entry at `index`.
    pub fn note_applied(&mut self, index: LogIndex, cluster: &Cluster) {
        self.listed = cluster
            .members
            .values()
            .map(|it| (it.id, address_of(&real_urls(it))))
            .collect();
        self.voters = cluster.voters().map(|it| it.id).collect();
        self.pending.retain(|at, _| *at > index);
        self.heard.retain(|id, _| !cluster.is_removed(*id));
    }

    /// Notes that the log is written from the index `first` on, with these changes. Returns whether that matters.
    pub fn note_append(
        &mut self,
        first: LogIndex,
        changes: impl IntoIterator<Item = (LogIndex, ConfChange)>,
    ) -> bool {
        let had_any = !self.pending.is_empty();
        self.pending.retain(|at, _| *at < first);
        for (index, change) in changes {
            if change.change_type == ConfChangeType::ConfChangeAddNode as i32 {
                self.pending
                    .insert(index, Pending::NewVoter(change.node_id));
            } else if change.change_type == ConfChangeType::ConfChangeUpdateNode as i32
                && let Ok(member) = Member::from_json(&change.context)
                && !injected_bug!("old-address-counts")
            {
                self.pending.insert(
                    index,
                    Pending::Move {
                        id: change.node_id,
                        address: address_of(&real_urls(&member)),
                    },
                );
            }
        }
        had_any || !self.pending.is_empty()
    }

    /// Notes that a snapshot replaces the log.
    pub fn note_snapshot(&mut self, index: LogIndex) {
        self.pending = [(index, Pending::Snapshot)].into();
    }

    /// The IDs that count in no majority.
    pub fn unconfirmed(&self) -> BTreeSet<MemberId> {
        let counts = |id: MemberId, heard: u64| {
            let keeps = |pending: &Pending| match *pending {
                Pending::Move { id: moved, address } => moved != id || address == heard,
                Pending::NewVoter(_) => true,
                Pending::Snapshot => false,
            };
            heard == UNSTATED
                || (self.listed.get(&id) == Some(&heard) && self.pending.values().all(keeps))
                || injected_bug!("mover-counts-at-once")
        };
        self.heard
            .iter()
            .filter(|(id, heard)| !counts(**id, **heard))
            .map(|(id, _)| *id)
            .collect()
    }

    /// The members that all of this many voters need for a quorum, if some are unconfirmed. Two need a third that may have been added:
    /// a process with the ID of one may have committed entries with that third alone.
    pub fn new_voters(&self, voters: usize) -> BTreeSet<MemberId> {
        let are_needed = voters == 2 && !injected_bug!("two-movers-ignore-third");
        let added = |it: &Pending| match *it {
            Pending::NewVoter(id) if are_needed => Some(id),
            _ => None,
        };
        self.pending.values().filter_map(added).collect()
    }

    /// Notes the moves of all voters in this member's past.
    pub fn note_moves(&mut self, moves: &[u64]) {
        self.moves = Some(moves.to_vec());
    }

    /// Whether a candidate may be a learner that a drill has promoted, and has given another log. This member then knows
    /// neither its promotion nor its last move.
    fn is_from_drill(&self, request: &Message) -> bool {
        let last_move = request.reject_hint.0;
        last_move != UNSTATED
            && self
                .moves
                .as_ref()
                .is_some_and(|it| !it.contains(&last_move))
            && !self.voters.contains(&request.from)
            && self
                .pending
                .values()
                .all(|it| *it != Pending::NewVoter(request.from))
    }

    /// Notes that this member has voted in `term` for the candidate whose request had this address.
    pub fn note_vote(&mut self, term: Term, address: u64) {
        self.vote = (term, address);
    }

    /// Adds the addresses to a message for another member.
    pub fn stamp(&self, message: &mut Message) {
        let kind = message.msg_type();
        if message.from == self.id && (is_counted(kind) || kind == MessageType::MsgVote) {
            message.vote = MemberId(self.own);
        }
        message.reject_hint.0 = match kind {
            MessageType::MsgHeartbeat => {
                let heard = self.heard.get(&message.to).filter(|it| **it != UNSTATED);
                heard
                    .or(self.listed.get(&message.to))
                    .copied()
                    .unwrap_or(NOBODY)
            }
            MessageType::MsgVoteResp if message.term == self.vote.0 => self.vote.1,
            MessageType::MsgVoteResp => NOBODY,
            MessageType::MsgPreVote | MessageType::MsgVote => self
                .moves
                .iter()
                .flatten()
                .next_back()
                .copied()
                .unwrap_or(UNSTATED),
            _ => message.reject_hint.0,
        };
    }

    /// Judges a message of another member. `state` is that of raft, and `is_tracked` tells whether raft knows the sender.
    pub fn receive(
        &mut self,
        message: &mut Message,
        state: HardState,
        is_tracked: bool,
    ) -> Receipt {
        let is_for_other = ![UNSTATED, self.own].contains(&message.reject_hint.0);
        match message.msg_type() {
            // The index is safe only for the log that the leader has compared with its own.
            MessageType::MsgHeartbeat if is_for_other => message.commit = LogIndex::ZERO,
            MessageType::MsgVoteResp if is_for_other && !message.reject => return Receipt::Drop,
            MessageType::MsgPreVote | MessageType::MsgVote if self.is_from_drill(message) => {
                return Receipt::Drop;
            }
            // Raft repeats a vote for the same ID. A candidate asks once, so the second request may be that of a copy.
            MessageType::MsgVote if (message.term, message.from) == (state.term, state.vote) => {
                return Receipt::Drop;
            }
            // etcd 3.5 drops the address from a read that it passes on.
            MessageType::MsgReadIndex if message.vote.0 == UNSTATED => {}
            kind if is_counted(kind) && is_tracked && message.from != self.id => {
                match self.heard.insert(message.from, message.vote.0) {
                    None => return Receipt::FirstOfSender,
                    Some(earlier) if earlier != message.vote.0 => return Receipt::OtherProcess,
                    Some(_) => {}
                }
            }
            _ => {}
        }
        Receipt::Handle
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_membership::ClusterId;

    fn process(id: MemberId, url: &str) -> Addresses {
        let member = |(id, url): (MemberId, &str)| Member {
            id,
            peer_urls: vec![url.into()],
            ..Member::default()
        };
        Addresses::new(
            id,
            &[url.into()],
            &Cluster::from_members(
                ClusterId(9),
                [(MemberId(1), "a"), (MemberId(2), "b")].map(member),
            ),
        )
    }

    fn sent(by: &Addresses, kind: MessageType) -> Message {
        let mut message = Message {
            msg_type: kind as i32,
            from: by.id,
            to: MemberId(3 - by.id.0),
            term: Term(5),
            commit: LogIndex(7),
            ..Message::default()
        };
        by.stamp(&mut message);
        message
    }

    #[test]
    fn a_candidate_with_an_unknown_move_is_heard_only_as_a_known_voter() {
        let is_heard = |own: &Addresses, id, moves: &[u64]| {
            let mut candidate = process(MemberId(id), "c");
            candidate.note_moves(moves);
            [MessageType::MsgPreVote, MessageType::MsgVote].map(|kind| {
                own.clone()
                    .receive(&mut sent(&candidate, kind), HardState::default(), true)
                    != Receipt::Drop
            })
        };
        let mut own = process(MemberId(1), "a");
        assert_eq!(is_heard(&own, 3, &[7]), [true; 2], "a witness");
        own.note_moves(&[7]);
        assert_eq!(is_heard(&own, 3, &[]), [true; 2]);
        assert_eq!(is_heard(&own, 3, &[7]), [true; 2]);
        assert_eq!(is_heard(&own, 2, &[7, 8]), [true; 2]);
        assert_eq!(is_heard(&own, 3, &[7, 8]), [false; 2]);
        let promotion = crate::rejoin::Change::Promote(MemberId(3)).encode();
        own.note_append(LogIndex(5), [(LogIndex(5), promotion)]);
        assert_eq!(is_heard(&own, 3, &[7, 8]), [true; 2]);
    }

    #[test]
    fn a_read_that_has_lost_its_address_is_not_from_another_process() {
        let (sender, mut leader) = (process(MemberId(1), "a"), process(MemberId(2), "b"));
        let mut receive = |mut message| leader.receive(&mut message, HardState::default(), true);
        let response = sent(&sender, MessageType::MsgHeartbeatResp);
        assert_eq!(receive(response.clone()), Receipt::FirstOfSender);
        let passed_on = Message {
            vote: MemberId(UNSTATED),
            ..sent(&sender, MessageType::MsgReadIndex)
        };
        assert_eq!([passed_on, response].map(receive), [Receipt::Handle; 2]);
    }

    #[test]
    fn a_copy_takes_neither_the_vote_nor_the_commit_index_of_its_original() {
        let (original, copy, mut other) = (
            process(MemberId(1), "a"),
            process(MemberId(1), "copy"),
            process(MemberId(2), "b"),
        );
        let voted = HardState {
            term: Term(5),
            vote: MemberId(1),
            commit: LogIndex::ZERO,
        };
        other.note_vote(Term(5), sent(&original, MessageType::MsgVote).vote.0);
        assert_eq!(
            other.receive(&mut sent(&copy, MessageType::MsgVote), voted, true),
            Receipt::Drop
        );
        for (mut receiver, receipt, commit) in [
            (original, Receipt::FirstOfSender, 7),
            (copy, Receipt::Drop, 0),
        ] {
            assert_eq!(
                receiver.receive(&mut sent(&other, MessageType::MsgVoteResp), voted, true),
                receipt
            );
            let mut heartbeat = sent(&other, MessageType::MsgHeartbeat);
            receiver.receive(&mut heartbeat, voted, true);
            assert_eq!(heartbeat.commit, LogIndex(commit));
        }
    }
}
