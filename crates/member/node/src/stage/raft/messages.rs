//! The way of a message between the transport and the core. Its borrowed fields are decoded once inward, and encoded once outward.

use ferrite_proto::raftpb::Message;
use ferrite_proto::raftpb::MessageType::*;
use ferrite_witness::DiskHealth;
use ferrite_witness::wire::{self, Campaign, Extra, Status};

use super::{Effects, RaftStage};

impl<R> RaftStage<R> {
    /// Handles a message of another member.
    pub(super) fn receive(&mut self, message: Message, effects: &mut Effects<R>) {
        if self.election.ignores(&self.core, &message) {
            return;
        }
        let (kind, from, extra) = (message.msg_type(), message.from, Extra::read(&message));
        let named_change = match extra {
            Extra::Emptied => {
                return effects.rejected_messages.push(format!(
                    "{} from {from:x}: its entries have no data, because the sender takes this member for a witness",
                    kind.as_str_name(),
                ));
            }
            Extra::CommitNotice(entry) => return self.core.learn_commit(entry),
            Extra::VoteRequest { change, .. } | Extra::VoteResponse { change, .. } => change,
            _ => None,
        };
        let is_witness = wire::is_from_witness(&message);
        let is_admitted = (self.witnesses).admits(&mut self.core, from, is_witness, extra);
        if !is_admitted || !self.dispatch(&message, extra, effects) {
            return;
        }
        if kind == MsgProp {
            self.receive_forwarded(message, effects);
        } else if self.core.deliver(message, effects)
            && let Some(entry) = named_change.filter(|_| !self.core.knows_leader())
        {
            self.core.learn_commit(entry);
        }
    }

    /// Gives each part what a message tells it. Returns whether raft may handle the message.
    fn dispatch(&mut self, message: &Message, extra: Extra, effects: &mut Effects<R>) -> bool {
        let (core, kind) = (&self.core, message.msg_type());
        let (id, from) = (core.id(), message.from);
        let is_current = message.term >= core.term();
        // Such a voter campaigns although this member follows a leader.
        let is_rival = || core.knows_leader() && !core.is_leader() && core.is_voter(from);
        match (kind, extra) {
            (MsgApp, _) => {
                if is_current {
                    self.priority.note_received(message);
                }
                return self.disk.admits_append(core, message);
            }
            (MsgAppResp, _) if is_current => self.followers.note_append_response(from),
            (MsgReadIndexResp, _) => self.disk.note_read_index(core, message),
            (_, Extra::Heartbeat(heartbeat)) => {
                (self.disk.reporter).note_heartbeat(message.term, heartbeat.reads_reports);
                if !is_current {
                    return self.disk.admits_earlier_leader();
                }
                self.disk.note_spare(heartbeat.is_spare);
                self.priority.note_heartbeat(heartbeat.receiver);
                self.priority.note_received(message);
            }
            (_, Extra::Status(status)) if is_current && core.is_voter(from) => {
                (self.followers).note_status(from, status, core.params.election_ticks);
            }
            (_, Extra::VoteRequest { campaign, .. }) => {
                if is_rival() {
                    let challenge = Extra::Challenge(Some(self.disk.reporter.now()));
                    (effects.send).push(challenge.message(MsgPreVote, id, from, core.term() + 1));
                }
                return self.election.early_votes.admits(kind, campaign);
            }
            (_, Extra::Challenge(sent_at)) => {
                // The answer follows a sync, because a member that is cut off has nothing else to write that would show a slow disk.
                if core.is_voter(from) && !core.knows_leader() {
                    let term = self.log.term();
                    let answer = Extra::Answer(sent_at).message(MsgPreVoteResp, id, from, term);
                    effects.persist.push(self.log.sync_job(vec![answer]));
                }
                return false;
            }
            (_, Extra::Answer(sent_at)) => {
                if is_rival() {
                    self.disk.reporter.note_answer(from, sent_at);
                }
                return false;
            }
            // etcd's refusal of a challenge may have a higher term, which must not cost this member its leader.
            (MsgPreVoteResp, _) => return !is_rival(),
            (MsgTransferLeader, _) if is_current && core.is_leader() => {
                return !core.is_transferring()
                    && self.view().steady().any(|it| it.1 == from)
                    && self.priority.grants_transfer(from);
            }
            _ => {}
        }
        true
    }

    /// Completes a message of the core. Returns whether it may be sent.
    pub(super) fn complete(&mut self, message: &mut Message) -> bool {
        let (core, to) = (&self.core, message.to);
        let extra = match message.msg_type() {
            MsgApp if self.witnesses.ids.contains(&to) => {
                // To raft, the entries are lost on the way.
                if !self.witnesses.is_shown(to) {
                    message.entries.clear();
                }
                Extra::Emptied
            }
            MsgSnap if self.witnesses.ids.contains(&to) => Extra::WithoutDatabase,
            MsgHeartbeat => Extra::Heartbeat(self.view().heartbeat(to)),
            MsgHeartbeatResp => {
                let voters = core.progress().filter(|(_, it)| !it.is_learner).count();
                let Some(report) = self.disk.reporter.report(voters) else {
                    return false;
                };
                Extra::Status(Status {
                    priority: self.priority.stated(core),
                    report,
                    waits_for_database: self.disk.database() >= DiskHealth::Slow,
                    lacks_receipt: !self.disk.has_room(core),
                })
            }
            // The member with the longest log may have missed the commit of the last change, and would wait for the old voters.
            kind @ (MsgPreVote | MsgVote) => Extra::VoteRequest {
                campaign: self.election.early_votes.mark(kind, Campaign::of(message)),
                change: core.last_change(),
            },
            MsgPreVoteResp | MsgVoteResp if to != core.id() => Extra::VoteResponse {
                change: core.last_change(),
                witness_log: None,
            },
            // The padding of another member's trial has done its work.
            MsgReadIndex => Extra::Padding(0),
            _ => return true,
        };
        extra.write(message);
        true
    }

    /// Completes a response that waits for the log. A removed member also sends a candidate a copy at once: it may be the only one that
    /// knows of its removal, and its disk may hang. The copy is the response to a pre-vote, which promises nothing.
    pub(super) fn complete_response(&mut self, response: &mut Message, effects: &mut Effects<R>) {
        if matches!(response.msg_type(), MsgPreVoteResp | MsgVoteResp) {
            self.complete(response);
            if self.core.matched(self.core.id()).is_none() {
                effects.send.push(Message {
                    msg_type: MsgPreVoteResp as i32,
                    ..response.clone()
                });
            }
        }
    }
}
