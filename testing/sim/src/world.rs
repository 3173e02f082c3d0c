//! The state of a simulation: the members, the clients and the checkers. Each kind of client has its own module,
//! and `scheduler` decides what happens next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use ferrite_datadir::engine::DatabaseView;
use ferrite_membership::ClusterId;
use ferrite_node::state::leader_check::Claim;
use ferrite_node::state::watch_hub::WatchStream;
use ferrite_proto::etcdserverpb::RangeRequest;
use ferrite_proto::raftpb::Message;
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_supervisor::log_scrub::Replacement;

use crate::aim::Aim;
use crate::history::History;
use crate::injected_bug::InjectedBug;
use crate::lease_history::LeaseHistory;
use crate::member::Member;
use crate::model::Model;
use crate::plan::{Plan, Stats};
use crate::prng::Prng;
use crate::safety::Safety;

pub(crate) use crate::stage::Stage;

/// Maximum number of members, including removed ones.
pub const MEMBERS_MAX: usize = 16;

pub(crate) enum Event {
    /// A tick of a member's clock.
    Tick(usize, u64),
    /// A stage of a member runs. The second number is the member's run.
    Run(usize, u64, Stage),
    /// A message arrives.
    Deliver {
        from: usize,
        to: usize,
        message: Box<Message>,
    },
    /// A database transfer is complete.
    Transfer {
        from: usize,
        life: u64,
        to: usize,
        message: Box<Message>,
        view: Arc<DatabaseView>,
    },
    /// The transport returns a message that it has not written.
    Unsent {
        from: usize,
        life: u64,
        message: Box<Message>,
    },
    /// The sender learns the result of a transfer.
    TransferEnded {
        from: usize,
        life: u64,
        id: MemberId,
        ok: bool,
    },
    /// A member learns, or wrongly assumes, that the process of another one has ended.
    Stopped {
        of: usize,
        at: usize,
        mistaken: bool,
    },
    /// A member tries to connect to another through a firewall.
    Dial { from: usize, to: usize },
    /// All links of a member are cut, or restored.
    Isolate(usize, bool),
    /// The next call of `snapshot save` or `defrag`.
    Maintain,
    /// The next step of a client.
    Client(usize),
    /// The time limit of a request.
    Timeout(u64),
    /// The next step of a client with a lease.
    LeaseClient(usize),
    /// A renewal reaches the member that is considered the leader.
    Renew {
        client: usize,
        member_index: usize,
        lease: i64,
    },
    /// A member checks for expired leases.
    LeasePass(usize, u64),
    /// A member scrubs its log.
    ScrubLog(usize, u64),
    /// A member takes the next step to replace damaged log segments. The last number is that of the newest one.
    ReplaceSegments(usize, u64, Replacement, u64),
    /// The next step of a watcher.
    Watch(usize),
    /// The next step of the operator.
    Operate,
    /// A second operator transfers the leadership or changes the membership.
    Provoke,
    /// Many writes reach a member at once.
    Burst(usize),
    /// The held part of a member goes on.
    HoldEnds(usize, u64),
    /// A member checks the cluster version.
    Versions(usize, u64),
    /// The leader of a term decides about the cluster version, if it has applied its log up to this index.
    DecideVersion {
        member_index: usize,
        life: u64,
        term: Term,
        log_end: LogIndex,
    },
    /// A member publishes its name, if it has not done so.
    Publish(usize, u64),
    /// A member restarts.
    Start(usize),
    /// A removed member stops.
    Leave(usize, u64),
    /// A fault happens.
    Fault,
    /// A full disk has free space again.
    DiskSpaceFreed(usize),
    /// The phase without faults begins.
    FaultsEnd,
}

/// The cluster, its clients and the state of the checkers.
pub struct World {
    pub(crate) rng: Prng,
    pub(crate) plan: Plan,
    pub(crate) aim: Aim,
    pub(crate) mutation: Option<InjectedBug>,
    pub(crate) now: u64,
    pub(crate) base: Instant,
    pub(crate) calendar: BTreeMap<(u64, u64), Event>,
    pub(crate) scheduled: u64,
    pub(crate) members: Vec<Member>,
    pub(crate) cluster_id: ClusterId,
    /// `cut[from][to]`: messages on this link are lost.
    pub(crate) cut: [[bool; MEMBERS_MAX]; MEMBERS_MAX],
    /// `rejected[from][to]`: the member `from` cannot open connections to `to`.
    pub(crate) rejected: [[bool; MEMBERS_MAX]; MEMBERS_MAX],
    /// Factor by which a link is slower.
    pub(crate) slow: [[u64; MEMBERS_MAX]; MEMBERS_MAX],
    /// Arrival time of the last message on a link.
    pub(crate) arrives: [[u64; MEMBERS_MAX]; MEMBERS_MAX],
    /// Requests in progress.
    pub(crate) pending: BTreeMap<u64, Pending>,
    /// Internal callers that wait for a linearizable read.
    pub(crate) reading: BTreeMap<u64, InternalRead>,
    pub(crate) history: History,
    pub(crate) book: LeaseChecker,
    pub(crate) watchers: Vec<Watcher>,
    pub(crate) operator: Operator,
    /// Removed members whose removal a quorum of the voters has applied at some time.
    pub(crate) known_removals: BTreeSet<MemberId>,
    /// Tokens that clients have received.
    pub(crate) tokens: Vec<Token>,
    pub(crate) next_id: u64,
    /// The highest revision that any client has seen.
    pub(crate) frontier: i64,
    pub(crate) faults_ended_at: Option<u64>,
    pub(crate) answered_when_calm: bool,
    pub(crate) model: Model,
    pub(crate) safety: Safety,
    /// Applied index → hash of the store and its compacted revision.
    pub(crate) hashes: BTreeMap<LogIndex, (u32, i64)>,
    /// Revision of a compaction → its hash and the revision of the compaction before it.
    pub(crate) compaction_hashes: BTreeMap<i64, (u32, i64)>,
    /// Applied index → digest of the rest of the state.
    pub(crate) digests: BTreeMap<LogIndex, String>,
    pub(crate) stats: Stats,
    pub(crate) violation: Option<String>,
    pub(crate) trace: u64,
    pub(crate) steps: u64,
}

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Client(usize),
    Lease(usize),
    Operator,
    /// The member itself. It does not wait for the response, which is checked nevertheless.
    Member,
}

/// A read that a client waits for.
#[derive(Debug, Clone)]
pub(crate) struct Read {
    pub range: RangeRequest,
}

/// A request in progress.
#[derive(Debug, Clone)]
pub(crate) struct Pending {
    pub(crate) owner: Owner,
    pub member_index: usize,
    pub read: Option<Read>,
    /// The highest revision that any client had seen when it was sent.
    pub frontier: i64,
    /// Its index in the history.
    pub op: Option<usize>,
    pub made_us: u64,
}

/// An internal caller that waits for a linearizable read.
#[derive(Debug, Clone)]
pub(crate) enum InternalRead {
    /// Revokes expired leases.
    LeasePass {
        member_index: usize,
        life: u64,
        claim: Claim,
    },
    /// Looks up the user of a token.
    Token {
        life: u64,
        token: Token,
        asked: bool,
    },
    /// Renews a lease on a leader whose raft thread was silent.
    Renewal {
        client: usize,
        lease: i64,
        claim: Claim,
    },
    /// Answers a request about a lease: the renewal of a client, or else one for the remaining time.
    Lease {
        renewer: Option<usize>,
        lease: i64,
        began_us: u64,
    },
}

/// A client and its lease.
#[derive(Debug, Default)]
pub(crate) struct LeaseClient {
    pub(crate) lease: Option<i64>,
    pub(crate) ttl_seconds: i64,
    pub(crate) rounds: u64,
    pub(crate) asked: Option<Asked>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    Grant(u64, i64),
    /// The last part is the member, and its clock at the proposal.
    Clear(u64, i64, u64, (usize, std::time::Instant)),
    Other(u64),
}

/// A lease from the client's point of view.
#[derive(Debug)]
pub(crate) struct ExpectedLease {
    pub(crate) ttl_us: u64,
    /// When the lease last had its full TTL. `by` is the leader that renewed it, with its term; `None` for the
    /// grant.
    pub(crate) since_us: u64,
    pub(crate) by: Option<(usize, Term)>,
}

/// The state of the checker for leases.
#[derive(Debug, Default)]
pub(crate) struct LeaseChecker {
    pub clients: Vec<LeaseClient>,
    pub(crate) history: LeaseHistory,
    pub(crate) next: i64,
    pub(crate) held: BTreeMap<i64, ExpectedLease>,
    /// Revocations in progress by request ID: the lease, the time of the decision, the member and its term.
    pub(crate) expiring: BTreeMap<u64, (i64, u64, usize, Term)>,
    /// Terms of early elections, and when their winner gave up the leader before it.
    pub(crate) early_terms: BTreeMap<Term, u64>,
    /// Requests without a response, and their indexes in the history.
    pub unanswered: Vec<(u64, usize)>,
}

/// The operator of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// The request that it waits for.
    pub(crate) asked: Option<u64>,
    /// The promotion in progress: the learner, its matched index and that of the leader.
    pub(crate) promoting: Option<(MemberId, LogIndex, LogIndex)>,
    pub(crate) step: usize,
}

/// A token that a client has received.
#[derive(Debug, Clone)]
pub(crate) struct Token {
    pub(crate) user: String,
    pub(crate) prefix: String,
    /// The index in the token.
    pub(crate) index: LogIndex,
    /// Index of the entry that assigned it.
    pub(crate) entry: u64,
}

/// A client that watches keys.
pub(crate) struct Watcher {
    pub(crate) key: Vec<u8>,
    pub(crate) end: Vec<u8>,
    /// The first revision that it has not received; 0 before the first watch.
    pub(crate) next: i64,
    /// Average interval between two steps.
    pub(crate) pause_us: u64,
    pub(crate) prev: bool,
    pub(crate) stream: Option<(usize, u64, WatchStream)>,
}

impl Watcher {
    pub(crate) fn draw(rng: &mut Prng, keys: u64) -> Watcher {
        let (key, end) = match rng.below(4) {
            0 => (format!("k{}", rng.range(0, keys)), String::new()),
            1 => ("k".to_owned(), "l".to_owned()),
            2 => ("l".to_owned(), "m".to_owned()),
            _ => (
                format!("k{}", rng.range(0, keys / 2)),
                format!("k{}", rng.range(keys / 2 + 1, keys + 1)),
            ),
        };
        Watcher {
            key: key.into_bytes(),
            end: end.into_bytes(),
            next: 0,
            pause_us: rng.range(2_000, 600_000),
            prev: rng.per_mille(300),
            stream: None,
        }
    }
}

impl World {
    pub(crate) fn fail(&mut self, reason: String) {
        let at = self.now;
        self.violation.get_or_insert_with(|| {
            format!("at {}.{:06} s: {reason}", at / 1_000_000, at % 1_000_000)
        });
    }

    /// Adds a number to the checksum of all events.
    pub(crate) fn note(&mut self, what: u64) {
        self.trace = (self.trace ^ what)
            .wrapping_mul(0x0100_0000_01b3)
            .rotate_left(17);
    }

    pub(crate) fn after(&mut self, us: u64, event: Event) {
        self.scheduled += 1;
        self.calendar.insert((self.now + us, self.scheduled), event);
    }

    /// Returns the time on a member's clock.
    pub(crate) fn instant(&self, member_index: usize) -> Instant {
        self.members[member_index].clock.at(self.now)
    }

    pub(crate) fn until(&self, member_index: usize, at: Instant) -> u64 {
        self.members[member_index].clock.until(at, self.now)
    }

    pub(crate) fn index_of(&self, id: MemberId) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    pub(crate) fn is_current_run(&self, member_index: usize, life: u64) -> bool {
        self.members[member_index].running.is_some() && self.members[member_index].run == life
    }

    /// Whether this member belongs to the cluster.
    pub(crate) fn belongs(&self, member_index: usize) -> bool {
        self.model
            .members()
            .contains_key(&self.members[member_index].id)
    }

    /// Returns a random running member. It is rarely one that is held, or all clients would soon wait there.
    pub(crate) fn some_running(&mut self) -> Option<usize> {
        let mut running: Vec<usize> = (0..self.members.len())
            .filter(|member_index| self.members[*member_index].running.is_some())
            // After the faults have ended, skip removed members that have not learned of their removal.
            .filter(|member_index| self.faults_ended_at.is_none() || self.belongs(*member_index))
            .collect();
        running.retain(|at| !self.aim.holds(*at, self.members[*at].run) || self.rng.per_mille(100));
        if running.is_empty() {
            return None;
        }
        Some(running[self.rng.below(running.len())])
    }

    /// Returns the member that believes that it leads; if there are several, the one with the highest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        (0..self.members.len())
            .filter_map(|member_index| {
                let running = self.members[member_index].running.as_ref()?;
                let seen = running.stages.raft.leadership();
                seen.is_leader.then_some((seen.term, member_index))
            })
            .max()
            .map(|(_, member_index)| member_index)
    }

    /// Whether a member knows that another one was removed.
    pub(crate) fn knows_as_removed(&self, member_index: usize, id: MemberId) -> bool {
        self.members[member_index]
            .running
            .as_ref()
            .is_some_and(|running| running.stages.apply.applier().cluster().is_removed(id))
    }

    /// Whether a quorum of voters has applied the removal, also if they have restarted since. An operator may then
    /// switch the machine off. Learners do not count, because they do not vote.
    pub(crate) fn is_known_as_removed(&self, id: MemberId) -> bool {
        let members = self.model.members();
        let voters = members.values().filter(|learner| !**learner).count();
        let knowing = (0..self.members.len()).filter(|member_index| {
            let votes = members.get(&self.members[*member_index].id) == Some(&false);
            votes && self.knows_as_removed(*member_index, id)
        });
        self.known_removals.contains(&id) || knowing.count() * 2 > voters
    }

    /// Remembers the removals that a quorum has applied.
    pub(crate) fn note_removals(&mut self) {
        let ids = self.members.iter().map(|member| member.id);
        let known: Vec<MemberId> = ids.filter(|id| self.is_known_as_removed(*id)).collect();
        self.known_removals.extend(known);
    }
}
