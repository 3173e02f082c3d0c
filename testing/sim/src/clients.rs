//! The clients. Each sends one request at a time, and every response is checked. Revisions order the writes, so a
//! response is linearizable if it is the result of the request in the committed log, and if its revision is not
//! below one that any client had seen before the request. Requests and responses are also recorded in the
//! [`crate::history`], which is checked without the log.

use bytes::Bytes;
use ferrite_apply::{ApplyError, Response};
use ferrite_fixtures as fixtures;
use ferrite_mvcc::kv;
use ferrite_node::handle::decision::internal_request_header;
use ferrite_node::stage::raft::{Input, Proposal};
use ferrite_node::state::leases::LeaseBasis;
use ferrite_node::{Error, ProposalResult};
use ferrite_proto::Term;
use ferrite_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::response_op::Response as OpResponse;
use ferrite_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest,
    RequestHeader, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use ferrite_proto::mvccpb::KeyValue;
use prost::Message as _;

use crate::history::{self, KeyOperation, Observation, Op};
use crate::injected_bug::InjectedBug;
use crate::model::{Outcome, Pair, Version};
use crate::world::{Event, InternalRead, Owner, Pending, Read, World};

/// Time limit of a request.
const TIMEOUT_US: u64 = 2_500_000;
/// Clients send no new requests once the faults have ended this long ago.
const LAST_REQUEST_US: u64 = 2_000_000;

fn plain(found: &KeyValue) -> (i64, i64, i64, Option<Bytes>, i64) {
    (
        found.mod_revision,
        found.create_revision,
        found.version,
        Some(found.value.clone()),
        found.lease,
    )
}

fn wanted(version: &Version) -> (i64, i64, i64, Option<Bytes>, i64) {
    (
        version.modified,
        version.created,
        version.version,
        version.value.clone(),
        version.lease,
    )
}

/// Checks that a member's key-value pair equals that of the model.
pub(crate) fn same(
    key: &[u8],
    found: Option<&KeyValue>,
    want: Option<&Version>,
) -> Result<(), String> {
    let (as_found, as_wanted) = (found.map(plain), want.map(wanted));
    if as_found == as_wanted {
        return Ok(());
    }
    Err(format!(
        "key {:?} holds (modified, created, version, value, lease) {as_found:?}, must hold {as_wanted:?}",
        String::from_utf8_lossy(key)
    ))
}

fn same_range(found: &[KeyValue], want: &[Pair]) -> Result<(), String> {
    let as_found: Vec<_> = found.iter().map(|kv| (&kv.key, plain(kv))).collect();
    let as_wanted: Vec<_> = want.iter().map(|(key, v)| (key, wanted(v))).collect();
    if as_found == as_wanted {
        return Ok(());
    }
    Err(format!(
        "a range found {as_found:?}, must find {as_wanted:?}"
    ))
}

fn key(number: usize) -> Bytes {
    Bytes::from(format!("k{number}"))
}

fn number(key: &[u8]) -> usize {
    key.get(1).map_or(0, |digit| usize::from(digit - b'0'))
}

/// Returns the number in a value, by which the history identifies it. It follows a letter.
fn value_number(value: &[u8]) -> u64 {
    value[1..]
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .fold(0, |number, digit| number * 10 + u64::from(digit - b'0'))
}

fn got(kvs: &[KeyValue]) -> Vec<(usize, u64, i64)> {
    kvs.iter()
        .map(|kv| (number(&kv.key), value_number(&kv.value), kv.version))
        .collect()
}

fn range_of(from: usize, to: usize) -> RangeRequest {
    RangeRequest {
        key: key(from),
        range_end: if to == from + 1 {
            Bytes::new()
        } else {
            key(to)
        },
        ..RangeRequest::default()
    }
}

fn delete_of(from: usize, to: usize) -> DeleteRangeRequest {
    let range = range_of(from, to);
    fixtures::delete(range.key, range.range_end)
}

impl World {
    pub(crate) fn clients_done(&self) -> bool {
        self.faults_ended_at
            .is_some_and(|since| self.now > since + LAST_REQUEST_US && self.answered_when_calm)
    }

    pub(crate) fn step_client(&mut self, client: usize) {
        if self.clients_done() {
            return;
        }
        let Some(member_index) = self.some_running() else {
            let later = self.rng.range(10_000, 100_000);
            self.after(later, Event::Client(client));
            return;
        };
        let kind = self.rng.range(0, 100);
        let owner = Owner::Client(client);
        if self.plan.auth {
            match self.rng.below(20) {
                0 | 1 if self.model.auth().enabled() => return self.logs_in(member_index, owner),
                2..=6 => self.shows_token(member_index),
                _ => {}
            }
        }
        if kind >= 68 {
            self.client_reads(member_index, owner, kind);
            return;
        }
        let (request, op) = self.request(kind);
        self.propose_as(member_index, owner, request, op);
    }

    fn some_key(&mut self) -> usize {
        self.rng.below(self.plan.keys as usize)
    }

    fn some_range(&mut self) -> (usize, usize) {
        let (a, b) = (self.some_key(), self.some_key());
        (a.min(b), a.max(b) + 1)
    }

    fn client_reads(&mut self, member_index: usize, owner: Owner, kind: u64) {
        let one = self.some_key();
        let mut range = range_of(one, one + 1);
        let mut op = Some(Op::simple(KeyOperation::Get(one, one + 1)));
        match kind {
            86..94 => {
                let (from, to) = self.some_range();
                range = range_of(from, to);
                op = Some(Op::simple(KeyOperation::Get(from, to)));
            }
            94..97 => {
                range.revision = (self.frontier - self.rng.range(0, 40) as i64).max(1);
                op = None;
            }
            97.. => {
                range.serializable = true;
                op = None;
            }
            _ => {}
        }
        let now = self.now;
        let op = op
            .filter(|_| !self.plan.compares_revisions)
            .map(|op| self.history.begins(op, now));
        let serializable = range.serializable;
        let id = self.expect(member_index, owner, Some(Read { range }), op);
        if serializable || self.mutation == Some(InjectedBug::ReadWithoutQuorum) {
            self.read(member_index, id);
        } else {
            self.linearizable(member_index, id);
        }
    }

    /// Starts a linearizable read like the production code. The only voter needs no quorum.
    pub(crate) fn linearizable(&mut self, member_index: usize, id: u64) {
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        match running.status.local_read_index() {
            Some(index) => {
                if self.needs_only_quorum(id) || running.applied.wait(index, id).is_some() {
                    self.read(member_index, id);
                }
            }
            None => self.push_raft(member_index, Input::Read(id)),
        }
    }

    /// Returns a new request ID. An ID may be reused only if this member has already applied the entry that had it.
    pub(crate) fn request_id(&mut self, member_index: usize) -> u64 {
        // Makes each value unique.
        self.next_id += 1;
        let Some(running) = &self.members[member_index].running else {
            return 0;
        };
        let id = running.ids.next();
        let applied = running.stages.apply.applier().progress().index;
        self.model.forget_applied_request(id, applied.0);
        if self.pending.contains_key(&id) {
            self.fail(format!(
                "request {id:x} is waited for, and its number given out again"
            ));
        }
        id
    }

    /// Registers a request that is about to be sent, and returns its ID.
    pub(crate) fn expect(
        &mut self,
        member_index: usize,
        owner: Owner,
        read: Option<Read>,
        op: Option<usize>,
    ) -> u64 {
        let id = self.request_id(member_index);
        self.pending.insert(
            id,
            Pending {
                owner,
                member_index,
                read,
                frontier: self.frontier,
                op,
                made_us: self.now,
            },
        );
        self.after(TIMEOUT_US, Event::Timeout(id));
        id
    }

    /// Returns the header of a request, with a user that the member has authenticated.
    pub(crate) fn header(&mut self, member_index: usize, owner: Owner, id: u64) -> RequestHeader {
        let Some(running) = &self.members[member_index].running else {
            return RequestHeader::default();
        };
        let view = running.stages.apply.applier().auth().view().clone();
        if owner != Owner::Operator && view.enabled() {
            let user = ["root", "u0", "u1"][self.rng.below(3)];
            return RequestHeader {
                id,
                username: user.to_owned().into(),
                // Sometimes the user was authenticated before the last change of users and roles.
                auth_revision: view.revision() - u64::from(self.rng.per_mille(30)),
            };
        }
        internal_request_header(id, &view)
    }

    /// Proposes a client's request.
    pub(crate) fn propose_as(
        &mut self,
        member_index: usize,
        owner: Owner,
        mut request: InternalRaftRequest,
        op: Option<Op>,
    ) -> u64 {
        let now = self.now;
        let op = op
            .filter(|_| !self.plan.compares_revisions)
            .map(|op| self.history.begins(op, now));
        let id = self.expect(member_index, owner, None, op);
        self.book.history.proposes(id, &request, now);
        request.header = Some(self.header(member_index, owner, id));
        if let Some(running) = &mut self.members[member_index].running {
            running.waiting.insert(id);
        }
        let data = Bytes::from(request.encode_to_vec());
        if self.mutation == Some(InjectedBug::ProposeTwice) && self.rng.per_mille(50) {
            let data = data.clone();
            self.push_raft(member_index, Input::Propose(Proposal { id, data }));
        }
        match owner {
            Owner::Client(client) if request.compaction.is_none() => {
                self.propose_in_turn(member_index, client, Proposal { id, data });
            }
            Owner::Lease(_) if request.lease_checkpoint.is_some() => {
                let running = self.members[member_index].running.as_ref();
                let input = Input::ProposeInTerm {
                    term: running.map_or(Term::ZERO, |running| running.status.term()),
                    proposal: Proposal { id, data },
                    leases: LeaseBasis::default(),
                };
                self.push_raft(member_index, input);
            }
            _ => self.push_raft(member_index, Input::Propose(Proposal { id, data })),
        }
        id
    }

    /// Proposes a request that the leader of `term` has decided on its own.
    pub(crate) fn propose_in_term(
        &mut self,
        member_index: usize,
        term: Term,
        request: InternalRaftRequest,
    ) -> u64 {
        self.propose_for_leases(member_index, term, request, LeaseBasis::default())
    }

    /// The same for a decision about leases.
    pub(crate) fn propose_for_leases(
        &mut self,
        member_index: usize,
        term: Term,
        mut request: InternalRaftRequest,
        leases: LeaseBasis,
    ) -> u64 {
        let id = self.request_id(member_index);
        self.book.history.proposes(id, &request, self.now);
        // With authentication, a member's own requests run as root, like the operator's.
        request.header = Some(self.header(member_index, Owner::Operator, id));
        let data = Bytes::from(request.encode_to_vec());
        let proposal = Proposal { id, data };
        self.push_raft(
            member_index,
            Input::ProposeInTerm {
                term,
                proposal,
                leases,
            },
        );
        id
    }

    fn request(&mut self, kind: u64) -> (InternalRaftRequest, Option<Op>) {
        let mut request = InternalRaftRequest::default();
        let one = self.some_key();
        let number = self.next_id * 2;
        match kind {
            0..30 => {
                request.put = Some(self.put(key(one), 'v', number));
                (request, Some(Op::simple(KeyOperation::Put(one, number))))
            }
            30..38 => {
                request.delete_range = Some(delete_of(one, one + 1));
                (
                    request,
                    Some(Op::simple(KeyOperation::Delete(one, one + 1))),
                )
            }
            38..41 => {
                let (from, to) = self.some_range();
                request.delete_range = Some(delete_of(from, to));
                (request, Some(Op::simple(KeyOperation::Delete(from, to))))
            }
            41..63 => {
                let (txn, op) = self.txn(number);
                request.txn = Some(txn);
                (request, op)
            }
            _ => {
                let revision = self.frontier - self.rng.range(0, 30) as i64;
                request.compaction = Some(CompactionRequest {
                    // After a compaction at revision 0, a hash of the current revision would be that of an empty
                    // store.
                    revision: if revision == 0 { 1 } else { revision },
                    physical: self.rng.per_mille(300),
                });
                (request, None)
            }
        }
    }

    fn put(&mut self, key: Bytes, letter: char, number: u64) -> PutRequest {
        let size = self.rng.below(200);
        fixtures::put(key, format!("{letter}{number}{}", ".".repeat(size)))
    }

    /// Returns a transaction that compares one or two keys, and puts, deletes and reads a few keys in each branch.
    fn txn(&mut self, value: u64) -> (TxnRequest, Option<Op>) {
        let mut op = Op::default();
        let mut txn = TxnRequest::default();
        for _ in 0..=self.rng.below(2) {
            let one = self.some_key();
            let last = self.model.at(&key(one), self.model.revision()).cloned();
            let (target, union) = match self.rng.below(3) {
                0 => {
                    let version = match &last {
                        Some(last) if self.rng.per_mille(700) => last.version,
                        _ => self.rng.range(0, 3) as i64,
                    };
                    op.compare.push(history::Compare::Version(one, version));
                    (CompareTarget::Version, TargetUnion::Version(version))
                }
                1 if self.plan.compares_revisions => {
                    let revision = last.map_or(0, |last| last.modified);
                    (CompareTarget::Mod, TargetUnion::ModRevision(revision))
                }
                _ => {
                    let value = last
                        .and_then(|last| last.value)
                        .unwrap_or(Bytes::from_static(b"v0"));
                    let number = value_number(&value);
                    op.compare.push(history::Compare::Value(one, number));
                    (CompareTarget::Value, TargetUnion::Value(value))
                }
            };
            txn.compare.push(Compare {
                result: CompareResult::Equal as i32,
                target: target as i32,
                key: key(one),
                target_union: Some(union),
                ..Compare::default()
            });
        }
        (txn.success, op.success) = self.branch('v', value);
        (txn.failure, op.failure) = self.branch('w', value + 1);
        (txn, Some(op))
    }

    fn branch(&mut self, letter: char, value: u64) -> (Vec<RequestOp>, Vec<KeyOperation>) {
        let (mut ops, mut acts) = (Vec::new(), Vec::new());
        let from = self.some_key();
        let keys = self.plan.keys as usize;
        // Write each key at most once, because services refuse duplicate keys before the proposal.
        for (at, key_at) in (from..keys).take(1 + self.rng.below(3)).enumerate() {
            match self.rng.below(if at == 0 { 8 } else { 12 }) {
                0 => {
                    ops.push(fixtures::op(Request::RequestDeleteRange(delete_of(
                        key_at,
                        key_at + 1,
                    ))));
                    acts.push(KeyOperation::Delete(key_at, key_at + 1));
                }
                1 => {
                    let (from, to) = self.some_range();
                    ops.push(fixtures::op(Request::RequestRange(range_of(from, to))));
                    acts.push(KeyOperation::Get(from, to));
                }
                2 if letter == 'w' => {}
                _ => {
                    let put = self.put(key(key_at), letter, value);
                    ops.push(fixtures::op(Request::RequestPut(put)));
                    acts.push(KeyOperation::Put(key_at, value));
                }
            }
        }
        (ops, acts)
    }

    /// The client gives up waiting for a request.
    pub(crate) fn time_out_request(&mut self, id: u64) {
        let Some(request) = self.pending.remove(&id) else {
            return;
        };
        self.stats.count("requests without an answer");
        match (&request.read, request.op) {
            (Some(_), Some(op)) => self.history.discard(op),
            (None, Some(op)) => self.book.unanswered.push((id, op)),
            _ => {}
        }
        self.ends(id, &request, None);
    }

    /// Clients of a member that has ended soon notice that.
    pub(crate) fn drop_requests_to(&mut self, member_index: usize) {
        let ids: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, request)| request.member_index == member_index)
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            let soon = self.rng.range(500, 100_000);
            self.after(soon, Event::Timeout(id));
        }
        self.reading.retain(|_, reading| match reading {
            InternalRead::LeasePass {
                member_index: of, ..
            } => *of != member_index,
            InternalRead::Renewal { .. }
            | InternalRead::Lease { .. }
            | InternalRead::Token { .. } => true,
        });
    }

    fn ends(&mut self, id: u64, request: &Pending, answer: Option<&ProposalResult>) {
        self.end_turn(request.member_index, id, answer.is_some());
        match request.owner {
            Owner::Client(client) => {
                let pause = self.rng.range(100, self.plan.think_us);
                self.after(pause, Event::Client(client));
            }
            Owner::Lease(client) => self.lease_client_heard(client, id, request.made_us, answer),
            Owner::Operator => self.operator_heard(id, answer),
            Owner::Member => {}
        }
    }

    /// Handles an error which means that the request was not accepted.
    pub(crate) fn refused(&mut self, id: u64) {
        if let Some(request) = self.pending.remove(&id) {
            self.stats.count("requests refused");
            if let Some(op) = request.op {
                self.history.discard(op);
            }
            self.ends(id, &request, None);
        }
        if let Some(InternalRead::LeasePass {
            member_index, life, ..
        }) = self.reading.remove(&id)
        {
            self.after(300_000, Event::LeasePass(member_index, life));
        }
    }

    /// Handles the response to a write.
    pub(crate) fn answered(&mut self, id: u64, answer: &ProposalResult) {
        let Some(outcome) = self.model.outcome(id).cloned() else {
            self.fail(format!(
                "request {id} is answered and not committed: {answer:?}"
            ));
            return;
        };
        let Some(request) = self.pending.remove(&id) else {
            return;
        };
        self.lease_answered(id, answer);
        // A write takes effect although its response needs an unreadable pair.
        let is_unreadable = answer
            .as_ref()
            .is_err_and(|error| self.is_read_failure(request.member_index, &error.to_string()));
        if !is_unreadable && let Err(reason) = check_response(answer, &outcome, request.frontier) {
            self.fail(format!("request {id}: {reason}"));
        }
        if let Some(op) = request.op {
            match answer {
                Ok(response) => {
                    let hint = (outcome.revision, !outcome.changed);
                    let now = self.now;
                    self.history.ends(op, seen(response), hint, now);
                }
                Err(_) if outcome.refused.is_some() => self.history.discard(op),
                Err(_) => self.book.unanswered.push((id, op)),
            }
        }
        self.keeps_token(answer, outcome.index);
        self.stats.count(if outcome.refused.is_some() {
            "writes refused when applied"
        } else {
            "writes answered"
        });
        self.answered_when_calm |= self.faults_ended_at.is_some();
        self.frontier = self.frontier.max(outcome.revision);
        self.note(outcome.revision as u64);
        self.ends(id, &request, Some(answer));
    }

    /// This member may serve the read now.
    pub(crate) fn read(&mut self, member_index: usize, id: u64) {
        if let Some(reading) = self.reading.remove(&id) {
            match reading {
                InternalRead::LeasePass {
                    member_index,
                    life,
                    claim,
                } => {
                    if let Some(term) = self.term_after_read(member_index, claim) {
                        self.confirmed(member_index, life, term);
                    }
                }
                InternalRead::Token { life, token, asked } => {
                    self.looks_up(member_index, life, token, asked)
                }
                InternalRead::Renewal {
                    client,
                    lease,
                    claim,
                } => {
                    if let Some(at_us) = self.book.history.renewals.remove(&id)
                        && self.term_after_read(member_index, claim).is_some()
                    {
                        self.answer_renewal(client, member_index, lease, at_us, at_us);
                    }
                }
                InternalRead::Lease {
                    renewer,
                    lease,
                    began_us,
                } => match renewer {
                    Some(client) => self.renew(client, member_index, lease, Some(began_us)),
                    None => self.tell_time_to_live(member_index, lease, began_us),
                },
            }
            return;
        }
        let Some(request) = self.pending.get(&id).cloned() else {
            return;
        };
        let (Some(running), Some(Read { range })) =
            (&self.members[member_index].running, &request.read)
        else {
            return;
        };
        let judged = match kv::range(running.stages.apply.applier().store(), range) {
            Ok(response) => revision(response.header.as_ref()).and_then(|revision| {
                if revision < request.frontier && !range.serializable {
                    return Err(format!(
                        "a stale answer of revision {revision}, {} was seen before",
                        request.frontier
                    ));
                }
                let at = match range.revision {
                    0 => revision,
                    past => past,
                };
                let want = self.model.range(&range.key, &range.range_end, at);
                same_range(&response.kvs, &want)?;
                Ok((revision, Some(got(&response.kvs))))
            }),
            // The client has seen this revision before, so it is not in the future. But it may be compacted.
            Err(ferrite_mvcc::RequestError::Compacted)
                if range.revision > 0 && range.revision < self.model.compacted() =>
            {
                self.stats.count("reads of compacted revisions");
                Ok((0, None))
            }
            Err(error) if self.is_read_failure(member_index, &error.to_string()) => {
                self.stats.count("reads that the disk refused");
                return self.refused(id);
            }
            Err(error) => Err(error.to_string()),
        };
        match judged {
            Ok((revision, found)) => {
                self.pending.remove(&id);
                self.stats.count("reads answered");
                self.frontier = self.frontier.max(revision);
                self.note(revision as u64);
                if let (Some(op), Some(found)) = (request.op, found) {
                    let seen = Observation {
                        succeeded: true,
                        got: vec![found],
                        ..Observation::default()
                    };
                    let now = self.now;
                    self.history.ends(op, seen, (revision, true), now);
                }
                self.ends(id, &request, None);
            }
            Err(reason) => self.fail(format!("read {id}: {reason}")),
        }
    }
}

fn revision(header: Option<&ResponseHeader>) -> Result<i64, String> {
    header
        .map(|header| header.revision)
        .ok_or_else(|| "an answer without a header".to_owned())
}

fn seen(response: &Response) -> Observation {
    match response {
        Response::DeleteRange(delete) => Observation {
            succeeded: true,
            deleted: vec![delete.deleted],
            ..Observation::default()
        },
        Response::Txn(txn) => {
            let mut seen = Observation {
                succeeded: txn.succeeded,
                ..Observation::default()
            };
            for op in &txn.responses {
                match &op.response {
                    Some(OpResponse::ResponseDeleteRange(delete)) => {
                        seen.deleted.push(delete.deleted);
                    }
                    Some(OpResponse::ResponseRange(range)) => seen.got.push(got(&range.kvs)),
                    _ => {}
                }
            }
            seen
        }
        _ => Observation {
            succeeded: true,
            ..Observation::default()
        },
    }
}

/// Returns the name that the model uses for an error.
fn name_of(error: &ApplyError) -> String {
    let text = match error {
        ApplyError::Request(error) => format!("{error:?}"),
        ApplyError::Auth(error) => format!("{error:?}"),
        ApplyError::Membership(error) => format!("{error:?}"),
        other => format!("{other:?}"),
    };
    let end = text
        .find(|c: char| !c.is_ascii_alphanumeric())
        .unwrap_or(text.len());
    text[..end].to_owned()
}

fn check_txn_response(txn: &TxnResponse, outcome: &Outcome) -> Result<(), String> {
    let found = txn.responses.iter().filter_map(|op| match &op.response {
        Some(OpResponse::ResponseRange(range)) => Some(range),
        _ => None,
    });
    let found: Vec<_> = found.collect();
    if found.len() != outcome.found.len() {
        return Err(format!(
            "{} ranges, must be {:?}",
            found.len(),
            outcome.found
        ));
    }
    found
        .iter()
        .zip(&outcome.found)
        .try_for_each(|(range, want)| same_range(&range.kvs, want))
}

fn check_response(answer: &ProposalResult, outcome: &Outcome, frontier: i64) -> Result<(), String> {
    let response = match answer {
        Ok(response) => response,
        Err(Error::Apply(error)) => {
            if outcome.refused.as_deref() == Some(&*name_of(error)) {
                return Ok(());
            }
            return Err(format!("refused with {error:?}, must be {outcome:?}"));
        }
        Err(error) => return Err(format!("refused with {error}, must be {outcome:?}")),
    };
    let (revision, count) = match response {
        Response::Put(put) => (revision(put.header.as_ref())?, outcome.count),
        Response::DeleteRange(delete) => (revision(delete.header.as_ref())?, delete.deleted),
        Response::Txn(txn) => {
            check_txn_response(txn, outcome)?;
            (revision(txn.header.as_ref())?, i64::from(txn.succeeded))
        }
        Response::Partial(..) => return Err("a short response lacks its pairs".to_owned()),
        Response::Compaction(compaction, _) => (revision(compaction.header.as_ref())?, 0),
        Response::LeaseGrant(grant) => (revision(grant.header.as_ref())?, 0),
        Response::LeaseRevoke(revoke, _) => (revision(revoke.header.as_ref())?, 0),
        Response::Auth { revision, .. } => (*revision, 0),
        Response::Members { .. }
        | Response::Alarm(_)
        | Response::Empty
        | Response::LeaseCheckpoint(_) => (outcome.revision, outcome.count),
        Response::Range(_) => return Err("answered with a range".into()),
    };
    if outcome.refused.is_some() || revision != outcome.revision || count != outcome.count {
        return Err(format!("answered with {response:?}, must be {outcome:?}"));
    }
    if revision < frontier || (outcome.changed && revision == frontier) {
        return Err(format!(
            "ordered at revision {revision}, before {frontier} that was seen already: {response:?} {outcome:?}"
        ));
    }
    Ok(())
}
