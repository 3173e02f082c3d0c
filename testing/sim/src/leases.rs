//! Clients that keep leases alive, the leader's checks for expired leases, and the checker for both: no lease
//! expires early while its renewals succeed, and every lease without renewals expires.

use bytes::Bytes;
use ferrite_node::ProposalResult;
use ferrite_node::background::leases::revoke_request;
use ferrite_node::state::leader_check::{Claim, LeaderCheck};
use ferrite_node::state::leases::{EXPIRY_INTERVAL, RenewalOutcome};
use ferrite_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, PutRequest,
};
use ferrite_proto::{MemberId, Term};

use crate::member::{ELECTION_TICKS, TICK_US};
use crate::world::{Asked, Event, ExpectedLease, InternalRead, Owner, World};

/// Time until a revocation is repeated: the time limit of a request.
const RETRY_US: u64 = 7_000_000;
/// A former leader may answer renewals for up to two election timeouts, until it notices the missing quorum. The
/// new leader extends every lease by one election timeout.
const SLACK_US: u64 = TICK_US * ELECTION_TICKS as u64 * 12 / 10;
/// After an early election, the renewals of the former leader count in full for this long after the winner gave it up: two
/// election timeouts, less a tick and the drift of the clocks.
const EARLY_OVERLAP_US: u64 = TICK_US * ELECTION_TICKS as u64 * 17 / 10;

impl World {
    pub(crate) fn step_lease_client(&mut self, client: usize) {
        if self.clients_done() || self.book.clients[client].asked.is_some() {
            return;
        }
        let Some(member_index) = self.some_running() else {
            self.after(50_000, Event::LeaseClient(client));
            return;
        };
        let Some(lease) = self.book.clients[client].lease else {
            self.grant(member_index, client);
            return;
        };
        let held = &mut self.book.clients[client];
        if held.rounds == 0 {
            held.lease = None;
            let pause = self.rng.range(10_000, 1_000_000);
            if self.rng.per_mille(400) {
                let request = InternalRaftRequest {
                    lease_revoke: Some(LeaseRevokeRequest { id: lease }),
                    ..InternalRaftRequest::default()
                };
                self.sometimes_delay_leader();
                self.ask(member_index, client, request, Asked::Other);
            } else {
                self.after(pause, Event::LeaseClient(client));
            }
            return;
        }
        held.rounds -= 1;
        let third_us = held.ttl_seconds as u64 * 1_000_000 / 3;
        if self.rng.per_mille(300) {
            let key = Bytes::from(format!("l{}", self.rng.range(0, 6)));
            let request = InternalRaftRequest {
                put: Some(PutRequest {
                    key,
                    value: Bytes::from(format!("v{lease}")),
                    lease: if self.rng.per_mille(850) { lease } else { 0 },
                    ..PutRequest::default()
                }),
                ..InternalRaftRequest::default()
            };
            self.ask(member_index, client, request, Asked::Other);
            return;
        }
        // A member forwards the renewal to the member that it considers the leader.
        let leader = self.members[member_index]
            .running
            .as_ref()
            .map_or(MemberId::NONE, |running| running.status.leader());
        if let Some(leader) = self.index_of(leader)
            && (leader == member_index || !self.cut[member_index][leader])
        {
            let delay = self.delay();
            self.after(
                delay,
                Event::Renew {
                    client,
                    member_index: leader,
                    lease,
                },
            );
        }
        let next = self.rng.range(third_us / 2, third_us);
        self.after(next, Event::LeaseClient(client));
    }

    /// Renews some leases at a leader that has just been cut off, until shortly before it must step down. Its successor gets
    /// one earlier renewal, which must not shorten the lease.
    pub(crate) fn keep_renewing_at(&mut self, isolated: usize) {
        let leases: Vec<i64> = self.book.held.keys().copied().take(3).collect();
        let others = (0..self.members.len()).filter(|other| *other != isolated);
        let late = [400_000, 800_000, 1_200_000, 1_400_000, 1_600_000]
            .map(|after_us| (isolated, after_us));
        for (member_index, after_us) in others.map(|other| (other, 300_000)).chain(late) {
            for &lease in &leases {
                let event = Event::Renew {
                    client: 0,
                    member_index,
                    lease,
                };
                self.after(after_us, event);
            }
        }
    }

    fn ask(
        &mut self,
        member_index: usize,
        client: usize,
        request: InternalRaftRequest,
        asked: fn(u64) -> Asked,
    ) {
        let id = self.propose_as(member_index, Owner::Lease(client), request, None);
        self.book.clients[client].asked = Some(asked(id));
    }

    /// Lets a follower answer the next request before the leader has applied it.
    fn sometimes_delay_leader(&mut self) {
        if let Some(leader) = self.leader()
            && self.faults_ended_at.is_none()
            && self.rng.per_mille(400)
        {
            self.delay_apply(leader);
        }
    }

    fn grant(&mut self, member_index: usize, client: usize) {
        self.sometimes_delay_leader();
        let many = if self.rng.per_mille(60) { 40 } else { 1 };
        let ttl_seconds = self.rng.range(1, 9) as i64;
        for number in 0..many {
            self.book.next += 1;
            let lease = 1_000 + self.book.next;
            let request = ferrite_fixtures::lease_grant(lease, ttl_seconds);
            if number > 0 {
                self.stats.count("leases in storms");
                self.propose_as(member_index, Owner::Member, request, None);
                continue;
            }
            let id = self.propose_as(member_index, Owner::Lease(client), request, None);
            let rounds = self.rng.range(0, 15).saturating_sub(3);
            let held = &mut self.book.clients[client];
            held.asked = Some(Asked::Grant(id, lease));
            held.ttl_seconds = ttl_seconds.max(2);
            held.rounds = rounds;
        }
    }

    pub(crate) fn lease_client_heard(
        &mut self,
        client: usize,
        id: u64,
        _made_us: u64,
        answer: Option<&ProposalResult>,
    ) {
        let ok = matches!(answer, Some(Ok(_)));
        match self.book.clients[client].asked {
            Some(Asked::Grant(asked, lease)) if asked == id => {
                self.book.clients[client].lease = ok.then_some(lease);
            }
            Some(Asked::Clear(asked, lease, since_us, (at, proposed))) if asked == id => {
                if let (true, Some(running)) = (ok, &self.members[at].running) {
                    running.leases.checkpoint_cleared(lease, proposed);
                    self.promised(lease, since_us);
                }
            }
            Some(Asked::Other(asked)) if asked == id => {}
            _ => return,
        }
        self.book.clients[client].asked = None;
        let pause = self.rng.range(1_000, 300_000);
        self.after(pause, Event::LeaseClient(client));
    }

    pub(crate) fn renewal_arrives(&mut self, client: usize, member_index: usize, lease: i64) {
        let paused = self.members[member_index].paused_until;
        if paused > self.now {
            let event = Event::Renew {
                client,
                member_index,
                lease,
            };
            self.after(paused - self.now, event);
            return;
        }
        if self.members[member_index].running.is_some() && self.rng.per_mille(200) {
            self.read_for_lease(member_index, lease, None);
        }
        let now = self.instant(member_index);
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let tick = self.members[member_index].config.tick;
        let silence = running.status.silent_for(now);
        let is_replaced =
            silence > tick * ELECTION_TICKS as u32 && self.leader() != Some(member_index);
        match LeaderCheck::for_renewal(&running.status) {
            LeaderCheck::Refused => return,
            LeaderCheck::Confirmed(term) if is_replaced => {
                self.fail(format!("{member_index} renews lease {lease} in term {term}, although it was replaced during a stall of {silence:?}"));
            }
            LeaderCheck::NeedsQuorum(_) if is_replaced => {
                self.stats.count("renewals at a replaced leader");
            }
            LeaderCheck::Confirmed(_) | LeaderCheck::NeedsQuorum(_) => {}
        }
        self.renew(client, member_index, lease, None);
    }

    /// Sends a renewal to a member that has just been suspended. It is the first thing that the member handles afterwards.
    pub(crate) fn renew_during_pause(&mut self, member_index: usize) {
        if let Some(&lease) = self.book.held.keys().next_back() {
            self.renewal_arrives(0, member_index, lease);
        }
    }

    pub(crate) fn term_after_read(&self, member_index: usize, claim: Claim) -> Option<Term> {
        claim.after_read(&self.members[member_index].running.as_ref()?.status)
    }

    /// After a grant or a revocation, the client sometimes asks every member about the lease at once.
    pub(crate) fn lease_answered(&mut self, id: u64, answer: &ProposalResult) {
        let lease = self.book.history.answers(id, answer, self.now);
        let Some(lease) = lease.filter(|_| self.rng.per_mille(500)) else {
            return;
        };
        for member_index in 0..self.members.len() {
            let event = Event::Renew {
                client: 0,
                member_index,
                lease,
            };
            // An operation follows another one only if it begins after its end.
            self.after(1, event);
        }
    }

    /// Begins the linearizable read that an answer about a lease needs.
    fn read_for_lease(&mut self, member_index: usize, lease: i64, renewer: Option<usize>) {
        let (id, began_us) = (self.request_id(member_index), self.now);
        let reading = InternalRead::Lease {
            renewer,
            lease,
            began_us,
        };
        self.reading.insert(id, reading);
        self.linearizable(member_index, id);
    }

    pub(crate) fn tell_time_to_live(&mut self, member_index: usize, lease: i64, began_us: u64) {
        let now = self.instant(member_index);
        if let Some(running) = &self.members[member_index].running
            && let Ok(found) = running.leases.time_to_live(lease, true, now)
        {
            self.stats.count("remaining times told");
            (self.book.history).finds(lease, found.is_some(), began_us, self.now);
        }
    }

    /// The member tries to renew the lease. `read_us` is the start of a linearizable read that has ended.
    pub(crate) fn renew(
        &mut self,
        client: usize,
        member_index: usize,
        lease: i64,
        read_us: Option<u64>,
    ) {
        let now = self.instant(member_index);
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let began_us = read_us.unwrap_or(self.now);
        let check = LeaderCheck::for_renewal(&running.status);
        match running.leases.try_renew(lease, read_us.is_some(), now) {
            RenewalOutcome::NeedsRead => {
                self.stats.count("renewals that needed a read");
                self.read_for_lease(member_index, lease, Some(client));
            }
            RenewalOutcome::NotFound => {
                self.stats.count("renewals refused");
                self.book.history.finds(lease, false, began_us, self.now);
            }
            RenewalOutcome::Renewed(_) => match (check, read_us) {
                (LeaderCheck::NeedsQuorum(claim), None) => {
                    let id = self.request_id(member_index);
                    self.book.history.renewals.insert(id, began_us);
                    self.reading.insert(
                        id,
                        InternalRead::Renewal {
                            client,
                            lease,
                            claim,
                        },
                    );
                    self.linearizable(member_index, id);
                }
                (LeaderCheck::Refused, None) => {}
                _ => self.answer_renewal(client, member_index, lease, began_us, self.now),
            },
            // The client gets no answer from this attempt.
            RenewalOutcome::Expired(_) | RenewalOutcome::NotPrimary => {
                self.stats.count("renewals refused");
            }
        }
    }

    /// Answers a renewal that arrived at `began_us`, and moved the deadline at `renewed_us`.
    pub(crate) fn answer_renewal(
        &mut self,
        client: usize,
        member_index: usize,
        lease: i64,
        began_us: u64,
        renewed_us: u64,
    ) {
        let now = self.instant(member_index);
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        self.book.history.finds(lease, true, began_us, self.now);
        let noted = running.leases.has_checkpoint(lease);
        if !noted {
            self.renewed_by(lease, member_index);
            self.promised(lease, renewed_us);
        } else if self.book.clients[client].asked.is_none() {
            self.renewed_by(lease, member_index);
            let checkpoints = vec![LeaseCheckpoint {
                id: lease,
                remaining_ttl: 0,
            }];
            let request = InternalRaftRequest {
                lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
                ..InternalRaftRequest::default()
            };
            let id = self.propose_as(member_index, Owner::Lease(client), request, None);
            self.book.clients[client].asked =
                Some(Asked::Clear(id, lease, renewed_us, (member_index, now)));
        }
    }

    /// Whether this read waits only for a quorum, and not for the apply stage.
    pub(crate) fn needs_only_quorum(&self, id: u64) -> bool {
        matches!(
            self.reading.get(&id),
            Some(InternalRead::Renewal { .. } | InternalRead::LeasePass { .. })
        )
    }

    fn renewed_by(&mut self, lease: i64, member_index: usize) {
        let term = self.members[member_index]
            .running
            .as_ref()
            .map_or(Term::ZERO, |running| running.status.term());
        if let Some(held) = self.book.held.get_mut(&lease) {
            held.by = Some((member_index, term));
        }
    }

    /// The client has received the full TTL, starting at this time.
    fn promised(&mut self, lease: i64, since_us: u64) {
        self.stats.count("leases renewed");
        if let Some(held) = self.book.held.get_mut(&lease) {
            held.since_us = held.since_us.max(since_us);
        }
    }

    /// A grant was committed.
    pub(crate) fn lease_begins(&mut self, lease: i64, ttl_seconds: i64) {
        self.stats.count("leases granted");
        let held = ExpectedLease {
            ttl_us: ttl_seconds as u64 * 1_000_000,
            since_us: self.now,
            by: None,
        };
        self.book.held.insert(lease, held);
    }

    /// A revocation was committed.
    pub(crate) fn lease_ends(&mut self, lease: i64, request: u64) {
        let held = self.book.held.remove(&lease);
        let (Some((of, decided_us, member_index, term)), Some(held)) =
            (self.book.expiring.remove(&request), held)
        else {
            self.stats.count("leases revoked");
            return;
        };
        self.stats.count("leases expired");
        let clock = &self.members[member_index].clock;
        // With checkpoints, earlier leaders measured parts of the TTL with their own clocks.
        let noted = self.plan.checkpoints;
        let leapt = (self.members.iter().enumerate())
            .filter(|(of, _)| noted || *of == member_index)
            .map(|(_, member)| member.clock.leapt_since(held.since_us))
            .sum();
        let needs = clock.world(held.ttl_us.saturating_sub(leapt));
        let is_covered = |at_us: &u64| {
            held.since_us <= at_us + EARLY_OVERLAP_US && clock.leapt_since(*at_us) == 0
        };
        let slack = match held.by {
            _ if noted => SLACK_US + held.ttl_us / 10,
            _ if self.book.early_terms.get(&term).is_some_and(is_covered) => 2_000,
            Some(by) if by != (member_index, term) => SLACK_US + held.ttl_us / 10,
            _ => 2_000,
        };
        if of != lease || decided_us + slack < held.since_us + needs {
            self.fail(format!(
                "lease {lease} of {} us was judged over at {decided_us} us by {member_index} in term {term}, promised at {} us by {:?}; it needs {needs} us, less {slack} us",
                held.ttl_us, held.since_us, held.by
            ));
        }
    }

    pub(crate) fn lease_pass(&mut self, member_index: usize, life: u64) {
        if !self.is_current_run(member_index, life) {
            return;
        }
        let paused = self.members[member_index].paused_until;
        if paused > self.now {
            self.after(paused - self.now, Event::LeasePass(member_index, life));
            return;
        }
        let pause = EXPIRY_INTERVAL.as_micros() as u64;
        let pause = self.members[member_index].clock.world(pause);
        self.after(pause, Event::LeasePass(member_index, life));
        let now = self.instant(member_index);
        let under_way = self.reading.values().any(
            |reading| matches!(reading, InternalRead::LeasePass { member_index: of, .. } if *of == member_index),
        );
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        running.leases.demote_if_deposed();
        if under_way || running.leases.next_due().is_none_or(|due| due > now) {
            return;
        }
        let claim = match LeaderCheck::for_expiry(running.leases.primary_term()) {
            LeaderCheck::Refused => return,
            LeaderCheck::Confirmed(term) => return self.confirmed(member_index, life, term),
            LeaderCheck::NeedsQuorum(claim) => claim,
        };
        let id = self.request_id(member_index);
        self.reading.insert(
            id,
            InternalRead::LeasePass {
                member_index,
                life,
                claim,
            },
        );
        self.linearizable(member_index, id);
    }

    /// A quorum has confirmed the leader. It revokes expired leases and checkpoints the remaining TTL of others.
    pub(crate) fn confirmed(&mut self, member_index: usize, life: u64, term: Term) {
        if !self.is_current_run(member_index, life) {
            return;
        }
        let now = self.instant(member_index);
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let leases = std::sync::Arc::clone(&running.leases);
        let retry = now + std::time::Duration::from_micros(RETRY_US);
        for lease in leases.take_expired(now, retry) {
            let Some(basis) = leases.expiry_basis(lease, now) else {
                continue;
            };
            let id = self.propose_for_leases(member_index, term, revoke_request(lease), basis);
            let decided = (lease, self.now, member_index, term);
            self.book.expiring.insert(id, decided);
        }
        let (checkpoints, basis, _more) = leases.take_checkpoints(now);
        if !checkpoints.is_empty() {
            self.stats.count("notes of remaining times");
            let request = InternalRaftRequest {
                lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
                ..InternalRaftRequest::default()
            };
            self.propose_for_leases(member_index, term, request, basis);
        }
    }
}
