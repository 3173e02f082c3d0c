//! The fields of the machine, what it states, and the events of both phases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ferrite_injected_bugs::invariant;
use ferrite_membership::Cluster;
use ferrite_proto::{LogIndex, MemberId};

use super::contacts::Contacts;
use super::event::{Call, Outsider, Settings, View};
use crate::answer::{Answers, Joiner, Plan, Program, Role, Running, Starting};
use crate::command::{Command, Reply};
use crate::directory::Identity;
use crate::founder::{Care, RollCall};
use crate::gate::Gate;
use crate::join::health::Health;
use crate::join::place::Place;
use crate::join::recovery::Log;
use crate::join::replacement::Replacement;
use crate::member_lists::MemberLists;
use crate::observation::Observation;
use crate::orders::Orders;
use crate::reason::Reason;
use crate::record::Record;
use crate::wait::{Backoff, Topic, Wait};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Starting,
    Running,
}

/// What a process remembers between the attempts of its start.
#[derive(Debug, Clone, Default)]
pub(super) struct StartState {
    /// What it says about itself. An ordinary restart with static flags says nothing.
    pub(super) statement: Option<Starting>,
    /// The new cluster that it proposes, or is promised to.
    pub(super) plan: Option<Plan>,
    /// The IDs of a data directory with which it does not run.
    pub(super) held: Option<Identity>,
    /// The log of that directory, if it is sound.
    pub(super) place: Option<Place>,
    /// A voter has stated that the ID of this data directory has this process's address.
    pub(super) updated: Option<Identity>,
    /// Why it could not make the new cluster of a recovery.
    pub(super) failure: Option<String>,
    /// An answer has shown that its cluster has had a leader.
    pub(super) is_late: bool,
    /// The end of an operator's order to bootstrap.
    pub(super) ordered_until: Option<Duration>,
    /// The URL of a member with data, because of which that order is refused.
    pub(super) data_at: Option<String>,
    /// It has seen a cluster run, so it takes no such order.
    pub(super) has_seen_cluster: bool,
    /// This member's IDs and one of its peer URLs, if another process with those IDs has answered there.
    pub(super) cloned: Option<(Identity, String)>,
    /// The last search has shown [`rivals`](crate::join::replacement::rivals).
    pub(super) sees_rivals: bool,
}

/// What a running member remembers between its rounds.
#[derive(Debug, Clone, Default)]
pub(super) struct RunState {
    /// It had a log before this start.
    pub(super) is_restart: bool,
    /// Its log had no entry at this start.
    pub(super) began_empty: bool,
    /// Until this time it listens for members that know it newer.
    pub(super) listens_until: Option<Duration>,
    /// The membership, the connected members and the leader at the last tick.
    pub(super) last: Option<(Arc<Cluster>, BTreeSet<MemberId>, MemberId)>,
    /// The time of that tick.
    pub(super) ticked_at: Duration,
    /// The last search has left nothing to learn.
    pub(super) is_complete: bool,
    /// The commit index before the last pause.
    pub(super) goal: LogIndex,
    /// The goal of the next round.
    pub(super) next_goal: Option<LogIndex>,
    /// What the last search has shown of a recovery. Only the record says whether the member stays out.
    pub(super) sighting: Replacement,
    /// What restrains it as a founder.
    pub(super) care: Option<Care>,
    pub(super) roll: RollCall,
    /// The members at the end of its log when it started. A crash may have lost the commit index of the last addition.
    pub(super) logged: Vec<MemberId>,
    /// The URL at which it has found that it is outgrown.
    pub(super) outgrown_at: Option<String>,
    /// See [`Gate`].
    pub(super) vouched: BTreeSet<MemberId>,
    /// See [`Gate`].
    pub(super) lists: MemberLists,
    /// The members that have refused its connections, because its ID is removed.
    pub(super) refusing: BTreeSet<MemberId>,
    /// Its ID is proved to be removed, or an operator has given its log up.
    pub(super) is_given_up: bool,
    pub(super) hindrance: Option<Reason>,
    pub(super) health: Health,
    /// The number of voters that were admitted in the last round.
    pub(super) size: Option<usize>,
    /// By name.
    pub(super) outsiders: BTreeMap<String, Outsider>,
}

/// The command that stands.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub(super) id: u64,
    pub(super) command: Command,
    pub(super) reply: Option<Reply>,
    /// The reply to [`Command::Trust`], until the record is stored.
    pub(super) owed: Option<Reply>,
}

/// See the [module](super).
#[derive(Debug, Clone)]
pub struct Machine {
    pub(super) settings: Settings,
    pub(super) phase: Phase,
    pub(super) start: StartState,
    pub(super) run: RunState,
    pub(super) contacts: Contacts,
    pub(super) record: Record,
    /// The part of the record that is durable. Other members learn of orders and promises only from this.
    pub(super) stored: Record,
    pub(super) gate: Arc<Gate>,
    pub(super) command: Option<Pending>,
    pub(super) backoff: Backoff,
    waits: BTreeMap<Topic, Wait>,
}

impl Machine {
    /// Begins a start.
    pub fn new(settings: Settings) -> Machine {
        Machine {
            backoff: Backoff::up_to(settings.pause_max()),
            gate: Arc::default(),
            command: None,
            settings,
            phase: Phase::Starting,
            start: StartState::default(),
            run: RunState::default(),
            contacts: Contacts::default(),
            record: Record::default(),
            stored: Record::default(),
            waits: BTreeMap::new(),
        }
    }

    pub(super) fn require(&self, phase: Phase) {
        invariant!(
            self.phase == phase,
            "an event of the phase {phase:?} comes in that phase"
        );
    }

    pub(super) fn joins(&self) -> bool {
        self.settings.join.is_some()
    }

    /// Whether the member stays out of its cluster, because writes there would be lost.
    pub(super) fn stays_out(&self) -> bool {
        let record = &self.record;
        record.replaced_at.is_some()
            || record.is_outgrown
            || record.trusted.is_some()
            || record.promised.is_some()
    }

    /// With which processes the member exchanges raft messages.
    pub fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.gate)
    }

    /// See [`Settings::pause_max`].
    pub fn pause_max(&self) -> Duration {
        self.settings.pause_max()
    }

    /// The waits by their topics.
    pub fn waits(&self) -> &BTreeMap<Topic, Wait> {
        &self.waits
    }

    /// What probes and metrics show.
    pub fn view(&self) -> View {
        View {
            waits: self.waits.values().cloned().collect(),
            size: self.size(),
            outsiders: self.run.outsiders.values().cloned().collect(),
        }
    }

    pub(super) fn size(&self) -> Option<usize> {
        let flag = self.settings.join.as_ref()?.size;
        let ordered = self.record.orders.size.map(|it| it.voters);
        Some(ordered.or(self.run.size).unwrap_or(flag))
    }

    /// What [`Action::Store`](super::Action::Store) writes.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The URLs of further members from which this one may take data.
    pub fn donors(&self) -> &[String] {
        &self.contacts.sees
    }

    /// A part of the process has begun to wait, or has ended its wait.
    pub fn set_wait(&mut self, topic: Topic, wait: Option<Wait>) {
        // Such a member has another way out than a recovery.
        let is_misleading = topic == Topic::Quorum
            && (self.stays_out() || matches!(self.run.hindrance, Some(Reason::Restored(_))));
        match wait.filter(|_| !is_misleading) {
            Some(wait) => self.waits.insert(topic, wait),
            None => self.waits.remove(&topic),
        };
    }

    /// Another process has called. Returns whether the next round should begin early.
    pub fn called(&mut self, call: Call<'_>) -> bool {
        let digest = self.settings.join.as_ref().map(|it| it.digest.as_str());
        match (self.phase, call, digest) {
            (Phase::Running, Call::Raft(urls), _) => {
                self.run.is_complete = false;
                self.contacts.note_caller(urls);
            }
            (Phase::Running, Call::Question(_, urls), Some(_))
            | (Phase::Starting, Call::Raft(urls), None) => self.contacts.note_caller(urls),
            (Phase::Starting, Call::Question(its, urls), Some(own)) if its == own => {
                self.contacts.note_caller(urls)
            }
            // Another cluster calls too, if one of its members has had this address. That must not lead into it.
            (Phase::Starting, Call::Question(_, urls), Some(_)) => {
                self.contacts.other_caller = urls.rsplit(',').next().map(str::to_owned)
            }
            (_, Call::Question(..), None) | (Phase::Starting, Call::Raft(_), Some(_)) => {}
        }
        self.contacts.has_news()
    }

    /// A member has refused a connection, because the ID of this one is removed. Returns whether that ends this member, as in etcd.
    /// With `--join`, the next tick counts the members that say so.
    pub fn refused_by(&mut self, id: MemberId) -> bool {
        self.run.refusing.insert(id);
        !self.joins()
    }

    /// Whether so many voters of `cluster` have refused this member, or state its removal in `answers`, that the rest is no quorum.
    pub fn is_removal_confirmed(
        &self,
        own: Identity,
        cluster: &Cluster,
        answers: &Answers,
    ) -> bool {
        crate::start::is_removal_confirmed(own, cluster, answers, &self.run.refusing)
    }

    /// An operator, or the member that an operator has asked, gives these orders. They hold once the record is stored.
    pub fn ordered(&mut self, orders: &Orders) {
        self.require(Phase::Running);
        self.record.orders.merge(orders);
    }

    pub(super) fn joiner(&self, identity: Option<Identity>) -> Option<Box<Joiner>> {
        let (settings, join) = (&self.settings, self.settings.join.as_ref()?);
        Some(Box::new(Joiner {
            name: settings.name.clone(),
            peer_urls: settings.peer_urls.clone(),
            size: join.size,
            max_learners: join.max_learners,
            is_witness: settings.is_witness,
            sees: self.contacts.sees.clone(),
            identity,
            is_replaced: self.phase == Phase::Running && self.stays_out(),
            plan: self.start.plan.clone(),
            orders: match self.phase {
                Phase::Starting => Orders::default(),
                Phase::Running => self.stored.orders.clone(),
            },
            token: settings.token,
            requires_admission: false,
            run: settings.run,
            holding: None,
        }))
    }

    /// The same for a running member.
    pub(super) fn running_joiner(&self, seen: &Observation) -> Option<Box<Joiner>> {
        let (mut joiner, join) = (
            self.joiner(Some(seen.identity))?,
            self.settings.join.as_ref()?,
        );
        joiner.requires_admission = seen.has_authentication && !join.has_peer_certificates;
        Some(joiner)
    }

    /// What a running member says about itself.
    pub fn statement(&self, seen: &Observation) -> Running {
        let mut joiner = self.running_joiner(seen);
        if let Some(joiner) = &mut joiner {
            let log = Log::new(seen.log_end, &seen.cluster, &seen.cluster);
            joiner.holding = Some(self.holding(seen.identity, log));
        }
        Running {
            cluster: Cluster::clone(&seen.cluster),
            history: seen.identity.history,
            is_untouched: seen.is_untouched && seen.log_end.1 <= seen.applied.1,
            program: Program::Ferrite(Role {
                began_empty: self.run.began_empty,
                ..seen.role(self.settings.token)
            }),
            joiner,
        }
    }
}
