//! The witness as a member of raft. Messages and ticks go in. Messages come out, some only after the record is on disk.

mod announcement;
mod deferral;

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, attributes, v2store, witness_name};
use ferrite_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use ferrite_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use ferrite_proto::raftpb::{ConfChange, Entry, EntryType, HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;

use self::announcement::Announcement;
use self::deferral::Deferral;
use crate::gate::Help;
use crate::log::{Log, Position};
use crate::record::{Record, Write};
use crate::report::{PATIENCE_TIMEOUTS, Reporter};
use crate::timing::Timing;
use crate::wire::{self, Campaign, Extra, Heartbeat, Receiver};

/// Election timeouts for which a leader is ignored. Its lease ends after one, and the candidate asks again within three.
const IGNORING_TIMEOUTS: usize = 3;

/// Why a witness must not go on under its ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// It has forgotten acknowledgements.
    #[error(
        "this witness has acknowledged entries up to {0}, but its file ends at {1}: it is an older copy, or was lost"
    )]
    Lost(LogIndex, LogIndex),
    /// The leader contradicts its committed entries.
    #[error("the leader has another origin than this witness, as after a restore")]
    OtherHistory,
}

/// A change of the membership.
#[derive(Debug, Clone)]
pub struct Applied {
    /// The membership before it.
    pub before: Cluster,
    /// The membership after it.
    pub after: Cluster,
    /// Its entry; none for a snapshot.
    pub entry: Option<Entry>,
}

/// What the witness knows in one term. None of it is on disk, and none decides a vote.
#[derive(Debug, Clone)]
struct TermState {
    leader: MemberId,
    /// The stored log, with the appends that are held back.
    held: Log,
    /// Up to this index, `held` equals the leader's log.
    matched: LogIndex,
    /// Up to this index, the record equals the leader's log. The file may end earlier.
    stored: LogIndex,
    /// The highest index that the leader has sent. etcd would count a higher one for entries that it has still to write.
    sent: LogIndex,
    /// The leader's commit index.
    committed: LogIndex,
    /// The leader sends only what may be acknowledged.
    leader_decides: bool,
    /// The leader has stated that a change of the voters is held. A leader of Ferrite does not send that entry before its commit.
    is_held_change_stated: bool,
    /// The ticks for which the messages of the leader are dropped, so that another member can be elected.
    ignoring_ticks: usize,
    /// An entry of this term has had the mark of an emptied one. Until then, a leader of Ferrite gets each acknowledgement at once.
    leader_marks: bool,
    timing: Timing,
    deferral: Deferral,
}

impl TermState {
    fn begin(log: &Log, election_ticks: usize, helps: bool) -> TermState {
        let index = log.committed.index;
        TermState {
            leader: MemberId::NONE,
            held: log.clone(),
            matched: index,
            stored: index,
            sent: LogIndex::ZERO,
            committed: index,
            leader_decides: false,
            is_held_change_stated: false,
            ignoring_ticks: 0,
            leader_marks: false,
            timing: Timing::new(election_ticks, helps),
            deferral: Deferral::new(index, election_ticks),
        }
    }
}

/// A running witness.
#[derive(Debug, Clone)]
pub struct Witness {
    name: String,
    election_ticks: usize,
    record: Record,
    /// The whole record must be written.
    is_dirty: bool,
    /// At least the position of the committed entry must be written.
    is_commit_due: bool,
    term: TermState,
    reporter: Reporter,
    /// The ticks for which the last leader may rely on no other being elected.
    lease_ticks: usize,
    /// The process of that leader seems to have ended.
    has_leader_stopped: bool,
    /// The ticks until it may publish itself again.
    publish_ticks: usize,
    announcement: Announcement,
    connected: BTreeSet<MemberId>,
    stale_candidate: Option<MemberId>,
    at_once: Vec<Message>,
    after_sync: Vec<Message>,
    applied: Vec<Applied>,
}

impl Witness {
    /// Starts from a record that is on disk.
    pub fn new(record: Record, name: &str, election_ticks: usize) -> Witness {
        Witness {
            name: witness_name(name),
            election_ticks,
            term: TermState::begin(&record.log, election_ticks, record.has_one_copy),
            record,
            is_dirty: false,
            is_commit_due: false,
            reporter: Reporter::new(election_ticks),
            lease_ticks: 0,
            has_leader_stopped: false,
            publish_ticks: 0,
            announcement: Announcement::new(election_ticks),
            connected: BTreeSet::new(),
            stale_candidate: None,
            at_once: Vec::new(),
            after_sync: Vec::new(),
            applied: Vec::new(),
        }
    }

    /// The state that is on disk after the next write. Committed entries alone do not cause one at once.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Its term, its vote and its commit index.
    pub fn hard_state(&self) -> HardState {
        HardState {
            term: self.record.term,
            vote: self.record.vote,
            commit: self.record.log.committed.index,
        }
    }

    /// The leader that it hears, or 0.
    pub fn leader(&self) -> MemberId {
        if self.lease_ticks > 0 {
            self.term.leader
        } else {
            MemberId::NONE
        }
    }

    /// A candidate that it has refused for its log since it last heard a leader.
    pub fn stale_candidate(&self) -> Option<MemberId> {
        self.stale_candidate
    }

    /// Whether it would help its leader to commit, but for a change of the voters, such as the removal of that leader.
    pub fn holds_change(&self) -> bool {
        let leader = self.leader();
        let is_held = (self.term.held.changes.iter()).any(|it| wire::removes(it, leader));
        leader != MemberId::NONE
            && self.record.has_one_copy
            && (is_held || self.term.is_held_change_stated)
    }

    /// Returns the messages that may be sent at once.
    pub fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.at_once)
    }

    /// Returns what must be written, and the messages to send when it and all earlier writes are on disk.
    pub fn take_write(&mut self) -> (Option<Write>, Vec<Message>) {
        let (term, index) = self.record.committed();
        let is_commit_due = std::mem::take(&mut self.is_commit_due);
        let write = match std::mem::take(&mut self.is_dirty) {
            true => Some(Write::Record(Box::new(self.record.clone()))),
            false => is_commit_due.then_some(Write::Commit(term, index)),
        };
        self.reporter.writes.begin(write.iter().count());
        (write, std::mem::take(&mut self.after_sync))
    }

    /// Notes that the oldest write is on disk.
    pub fn note_written(&mut self) {
        self.reporter.writes.end(true);
    }

    /// The ticks for which the write in progress has lasted.
    pub fn write_ticks(&self) -> usize {
        self.reporter.writes.current_ticks()
    }

    /// Returns the changes of the membership since the last call.
    pub fn take_applied(&mut self) -> Vec<Applied> {
        std::mem::take(&mut self.applied)
    }

    /// Notes that the process of a member seems to have ended.
    pub fn note_stopped(&mut self, id: MemberId) {
        self.has_leader_stopped |= id == self.term.leader;
    }

    /// Counts a tick, in which these other members are connected.
    pub fn tick(&mut self, connected: BTreeSet<MemberId>) {
        self.reporter.tick();
        // Only another write shows that a long stall is over, and a leader with a hanging disk sends nothing to write.
        let writes = &self.reporter.writes;
        self.is_commit_due |= writes.current_ticks() == 0
            && writes.recent_ticks() >= PATIENCE_TIMEOUTS * self.election_ticks;
        let (term, cluster) = (&mut self.term, &self.record.cluster);
        let present = cluster
            .voters()
            .filter(|it| connected.contains(&it.id))
            .count();
        let tries = term.timing.tick(
            term.stored,
            term.matched,
            present > cluster.voters().count() / 2,
        ) && !term.leader_decides
            && self.record.has_one_copy;
        // The first publication of a cluster defines its history, and must be that of a member with data.
        let is_unpublished = cluster
            .member(self.record.id)
            .is_some_and(|it| it.name != self.name)
            && cluster
                .members
                .values()
                .any(|it| !it.client_urls.is_empty());
        term.deferral.tick(term.stored);
        term.ignoring_ticks = term.ignoring_ticks.saturating_sub(1);
        self.acknowledge(false);
        self.connected = connected;
        self.lease_ticks = self.lease_ticks.saturating_sub(1);
        self.publish_ticks = self.publish_ticks.saturating_sub(1);
        // A trial needs an entry, also in an idle cluster.
        if self.leader() != MemberId::NONE && (tries || is_unpublished) && self.publish_ticks == 0 {
            self.publish();
        }
        let notices = self
            .announcement
            .tick(&self.record, self.lease_ticks > 0, &self.connected);
        self.at_once.extend(notices);
    }

    fn publish(&mut self) {
        let id = self.record.id;
        let request = InternalRaftRequest {
            // The first 16 bits keep the request IDs of members apart.
            header: Some(RequestHeader {
                id: id.0 << 48 | 1,
                ..RequestHeader::default()
            }),
            cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
                member_id: id,
                member_attributes: Some(Attributes {
                    name: self.name.clone(),
                    client_urls: Vec::new(),
                }),
            }),
            ..InternalRaftRequest::default()
        };
        let entries = vec![Entry {
            data: request.encode_to_vec().into(),
            ..Entry::default()
        }];
        let proposal = Message {
            entries,
            ..Extra::None.message(MessageType::MsgProp, id, self.term.leader, Term::ZERO)
        };
        // The others conclude from a publication that the witness has stored an entry of a leader.
        // Only a leader of Ferrite gets the mark, because etcd may forward a proposal under its own ID.
        self.respond(match self.term.leader_decides {
            true => wire::from_witness(proposal),
            false => proposal,
        });
        self.publish_ticks = self.election_ticks;
    }

    fn message(&self, kind: MessageType, to: MemberId, extra: Extra) -> Message {
        wire::from_witness(extra.message(kind, self.record.id, to, self.record.term))
    }

    /// Queues a message that waits for the disk. It replaces an earlier one of its kind, so that a stalled disk fills no memory.
    fn respond(&mut self, response: Message) {
        self.after_sync
            .retain(|it| (it.msg_type, it.to) != (response.msg_type, response.to));
        self.after_sync.push(response);
    }

    fn enter_term(&mut self, term: Term) {
        if term > self.record.term {
            (self.record.term, self.record.vote, self.is_dirty) = (term, MemberId::NONE, true);
            self.term = TermState::begin(&self.record.log, self.election_ticks, false);
        }
    }

    fn set_one_copy(&mut self, has_one_copy: bool) {
        self.is_dirty |=
            std::mem::replace(&mut self.record.has_one_copy, has_one_copy) != has_one_copy;
    }

    /// Handles a message of another member.
    ///
    /// # Errors
    /// [`Fault`]. No further message may be sent.
    pub fn step(&mut self, mut message: Message) -> Result<(), Fault> {
        use MessageType::*;
        let extra = Extra::read(&message);
        self.note_for_report(&message, extra);
        match message.msg_type() {
            MsgVote | MsgPreVote => self.vote(&message),
            MsgPreVoteResp if message.reject && self.lease_ticks == 0 => self
                .at_once
                .extend(self.announcement.remind(&self.record, &message)),
            // The sender learns the newer term.
            MsgApp | MsgHeartbeat | MsgSnap if message.term < self.record.term => {
                self.respond(self.message(MsgAppResp, message.from, Extra::None))
            }
            MsgApp | MsgHeartbeat | MsgSnap
                if message.term == self.record.term && self.term.ignoring_ticks > 0 => {}
            kind @ (MsgApp | MsgHeartbeat | MsgSnap) => {
                self.enter_term(message.term);
                (self.term.leader, self.lease_ticks) = (message.from, self.election_ticks);
                (self.has_leader_stopped, self.stale_candidate) = (false, None);
                self.term.leader_marks |= extra == Extra::Emptied;
                wire::drop_values(&mut message);
                match (kind, extra) {
                    (_, Extra::Heartbeat(stated)) => self.heartbeat(message, stated)?,
                    (MsgApp, _) => match self.first_contradiction(&message) {
                        None => self.append(message),
                        // As at a member with data: the sender may be deposed, and its snapshot newer than its term.
                        Some(index) if message.commit < index => {}
                        Some(_) => return Err(Fault::OtherHistory),
                    },
                    _ => self.restore(message),
                }
            }
            MsgTimeoutNow if message.term == self.record.term => {
                self.pass_transfer_on(message.from)
            }
            _ => {}
        }
        Ok(())
    }

    fn note_for_report(&mut self, message: &Message, extra: Extra) {
        let from = message.from;
        let counts =
            || self.lease_ticks > 0 && self.record.cluster.voters().any(|it| it.id == from);
        match extra {
            Extra::Heartbeat(it) => self.reporter.note_heartbeat(message.term, it.reads_reports),
            Extra::Answer(sent_at) if counts() => self.reporter.note_answer(from, sent_at),
            Extra::VoteRequest { .. } if counts() => {
                let challenge = Extra::Challenge(Some(self.reporter.now()));
                self.at_once.push(Message {
                    term: self.record.term + 1,
                    ..self.message(MessageType::MsgPreVote, from, challenge)
                });
            }
            _ => {}
        }
    }

    /// A leader of etcd has chosen the witness as its successor, and takes no write until that ends. Naming itself ends it too.
    fn pass_transfer_on(&mut self, leader: MemberId) {
        let mut others = self
            .record
            .cluster
            .voters()
            .map(|it| it.id)
            .filter(|id| *id != leader && !self.record.has_one_copy);
        let from = others
            .find(|id| self.connected.contains(id))
            .unwrap_or(leader);
        let kind = MessageType::MsgTransferLeader;
        (self.at_once).push(Extra::None.message(kind, from, leader, self.record.term));
    }

    fn vote(&mut self, request: &Message) {
        let is_real = request.msg_type() == MessageType::MsgVote;
        let last = self.record.log.last();
        let is_current = Position {
            term: request.log_term,
            index: request.index,
        } >= last;
        let ends_lease = match Campaign::of(request) {
            Campaign::Timeout => false,
            Campaign::Early => self.has_leader_stopped,
            Campaign::Transfer => true,
        };
        if request.term > self.record.term && self.lease_ticks > 0 && !ends_lease {
            // A leader with a held change commits nothing, and may be unable to reach the candidate for a transfer.
            // The leader's lease must run out before the vote, because etcd renews the leases of clients without a quorum.
            if is_current && self.holds_change() && !injected_bug!("leaving-leader-keeps-witness") {
                self.term.ignoring_ticks = IGNORING_TIMEOUTS * self.election_ticks;
            }
            return;
        }
        if is_real {
            self.enter_term(request.term);
        }
        let record = &self.record;
        let is_free = request.term > record.term
            || (request.term == record.term
                && (record.vote == request.from
                    || (record.vote, self.term.leader) == (MemberId::NONE, MemberId::NONE)));
        let kind = match is_real {
            true => MessageType::MsgVoteResp,
            false => MessageType::MsgPreVoteResp,
        };
        let extra = Extra::VoteResponse {
            change: None,
            witness_log: Some((last.term, last.index)),
        };
        let mut response = self.message(kind, request.from, extra);
        response.reject = !(is_free && is_current);
        if !is_current {
            self.stale_candidate = Some(request.from);
        } else if is_free {
            response.term = request.term;
            if is_real {
                (self.record.vote, self.is_dirty) = (request.from, true);
            }
        }
        self.respond(response);
    }

    fn heartbeat(&mut self, heartbeat: Message, stated: Heartbeat) -> Result<(), Fault> {
        // The leader caps this index at what the witness has acknowledged.
        let (acknowledged, last) = (heartbeat.commit, self.record.log.last().index);
        if acknowledged > last {
            return Err(Fault::Lost(acknowledged, last));
        }
        self.term.matched = self.term.matched.max(acknowledged);
        if let Receiver::Witness(help) = stated.receiver {
            let has_one_copy = help != Help::None;
            self.term.is_held_change_stated = help == Help::ChangeHeld;
            self.term.leader_decides = true;
            // A new leader does not know what the other member lacks until it has committed an entry.
            if has_one_copy || self.record.log.committed.term == self.record.term {
                self.set_one_copy(has_one_copy);
            }
        }
        if let Some(report) = self.reporter.report(self.record.cluster.voters().count()) {
            let status = Extra::Status(report.into());
            self.at_once.push(Message {
                context: heartbeat.context,
                ..self.message(MessageType::MsgHeartbeatResp, heartbeat.from, status)
            });
        }
        self.release(acknowledged, false);
        Ok(())
    }

    /// Returns an index at which the sender's log differs from the committed one. Terms never fall along a log.
    fn first_contradiction(&self, append: &Message) -> Option<LogIndex> {
        let committed = self.record.log.committed;
        let entries = append.entries.iter().map(|it| (it.index, it.term));
        let mut sent = std::iter::once((append.index, append.log_term)).chain(entries);
        let (index, _) = sent.find(|&(index, term)| {
            (index <= committed.index && term > committed.term)
                || (index >= committed.index && term < committed.term)
        })?;
        Some(index.min(committed.index))
    }

    fn append(&mut self, append: Message) {
        let term = &mut self.term;
        let is_sequence = append
            .entries
            .iter()
            .zip(1..)
            .all(|(entry, n)| append.index.0.checked_add(n) == Some(entry.index.0));
        if !is_sequence {
            return;
        }
        if append.index >= term.held.committed.index
            && term.held.term(append.index) != Some(append.log_term)
        {
            let (reject_hint, log_term) = (
                term.matched,
                term.held.term(term.matched).unwrap_or(Term::ZERO),
            );
            let response = self.message(MessageType::MsgAppResp, append.from, Extra::None);
            return self.respond(Message {
                reject: true,
                index: append.index,
                reject_hint,
                log_term,
                ..response
            });
        }
        let last = append.index + append.entries.len() as u64;
        term.matched = term.matched.max(last);
        if last > term.sent {
            term.deferral.note_append();
        }
        term.sent = term.sent.max(last);
        append
            .entries
            .into_iter()
            .for_each(|entry| term.held.put(entry));
        self.release(append.commit, true);
    }

    fn restore(&mut self, message: Message) {
        let snapshot = message.snapshot.unwrap_or_default();
        let (Some(metadata), Ok(cluster)) = (snapshot.metadata, v2store::decode(&snapshot.data))
        else {
            return;
        };
        let (term, index) = (metadata.term, metadata.index);
        if index > self.record.log.committed.index && self.term.held.term(index) != Some(term) {
            let before = self.record.cluster.clone();
            self.record.cluster = Cluster {
                id: before.id,
                max_learners: before.max_learners,
                ..cluster
            };
            self.record.log = Log::after(Position { term, index });
            (self.term.held, self.is_dirty) = (self.record.log.clone(), true);
            self.applied.push(Applied {
                before,
                after: self.record.cluster.clone(),
                entry: None,
            });
        }
        self.term.sent = self.term.sent.max(index);
        self.term.matched = self.term.matched.max(index);
        self.release(index, true);
    }

    /// Returns the index up to which the held entries are stored, after a message of the leader with this commit index.
    fn limit(&mut self, committed: LogIndex) -> LogIndex {
        let is_news = committed > self.term.committed.max(self.term.stored);
        // The witness cannot have acknowledged an entry that it has not stored, in any run.
        let is_unstored = self.record.log.term(committed).is_none_or(|term| {
            self.term
                .held
                .term(committed)
                .is_some_and(|held| held != term)
        });
        if is_news && is_unstored && !self.term.leader_decides {
            self.term.timing.note_commit();
            self.set_one_copy(false);
        }
        let term = &mut self.term;
        term.committed = term.committed.max(committed);
        let helps =
            !term.leader_decides && term.timing.acknowledges(term.committed.max(term.stored));
        let is_removal =
            |it: &Entry| wire::removes(it, term.leader) && !injected_bug!("witness-removes-leader");
        // The remaining member may lack the entries around the leader's removal, and could then never get the vote of the witness.
        let is_leaving =
            term.held.changes.iter().any(is_removal) || self.record.cluster.is_removed(term.leader);
        let end =
            match helps || term.leader_decides || injected_bug!("witness-acknowledges-at-once") {
                true if !is_leaving => LogIndex::MAX,
                _ => LogIndex::ZERO,
            };
        let limit = end.max(term.committed).min(term.matched).max(term.stored);
        if helps {
            self.set_one_copy(true);
        }
        limit
    }

    /// Stores and acknowledges what may be.
    fn release(&mut self, committed: LogIndex, must_answer: bool) {
        let index = self.limit(committed);
        let stored = if injected_bug!("witness-stores-held") {
            self.term.matched
        } else {
            index
        };
        if self.record.log.term(stored) != self.term.held.term(stored) {
            self.record.log = self.term.held.clone();
            self.record.log.truncate(stored);
        }
        self.term.stored = index;
        self.is_dirty |= stored > self.term.deferral.written().max(self.term.committed);
        let committed = self.term.committed.min(index);
        self.term.held.commit(committed);
        for entry in self.record.log.commit(committed) {
            self.apply(entry);
        }
        self.acknowledge(must_answer);
    }

    /// Whether the leader expects each acknowledgement at once, as for the promotion of a learner.
    fn is_progress_watched(&self) -> bool {
        let Record { id, cluster, .. } = &self.record;
        let votes = (cluster.member(*id)).is_some_and(|it| it.is_witness() && !it.is_learner);
        !votes || (self.term.leader_decides && !self.term.leader_marks)
    }

    /// Acknowledges what is on disk after the next write. An append is always answered, because an earlier response may be lost.
    fn acknowledge(&mut self, must_answer: bool) {
        let is_watched = self.is_progress_watched();
        let term = &mut self.term;
        let before = term.deferral.written();
        if self.is_dirty
            || term.deferral.is_due(term.stored)
            || (is_watched && term.stored > before)
        {
            term.deferral.note_write(term.stored);
            self.is_commit_due = true;
        }
        let written = term.deferral.written();
        if written > before || must_answer {
            self.respond(Message {
                index: written.min(self.term.sent),
                ..self.message(MessageType::MsgAppResp, self.term.leader, Extra::None)
            });
        }
    }

    fn apply(&mut self, entry: Entry) {
        let (before, cluster) = (self.record.cluster.clone(), &mut self.record.cluster);
        if entry.entry_type == EntryType::EntryNormal as i32 {
            attributes::apply(cluster, &entry.data);
        } else if let Ok(change) = ConfChange::decode(entry.data.clone()) {
            // All members refuse the same changes.
            let _refused = cluster.apply_conf_change(&change);
        }
        self.is_dirty = true;
        self.applied.push(Applied {
            before,
            after: cluster.clone(),
            entry: Some(entry),
        });
    }
}
