//! One round of a running member: whom it asks, what it remembers of the answers, and which decision they go into.

use std::io;
use std::time::Duration;

use ferrite_lifecycle::Wait;
use ferrite_lifecycle::answer::{Answer, Answers, Request};
use ferrite_lifecycle::join::admission::{Admission, Refusal, newcomer};
use ferrite_lifecycle::join::departure;
use ferrite_lifecycle::join::moves::{Moves, closed_routes, is_misplaced};
use ferrite_lifecycle::join::replacement::{has_leader, recovered_at};
use ferrite_lifecycle::join::search::{Scope, Search};
use ferrite_lifecycle::rejoin::{self, Facts, Step};
use ferrite_lifecycle::succession::{real_urls, returning_voter};
use ferrite_proto::{LogIndex, MemberId};

use crate::Config;
use crate::database::disk::Disk;
use crate::database::orders_file;
use crate::join_state::Outsider;
use crate::lifecycle::observation::Observation;

/// An outsider is forgotten after this time without a request. An attempt that waits for silent members takes less.
const OUTSIDER_LIFETIME: Duration = Duration::from_secs(10);
/// Most outsiders that are remembered, and most URLs of a request that are asked.
const OUTSIDERS_MAX: usize = 32;

/// Begins a round at the time `now`. Returns whether anything calls for questions; a whole cluster asks none.
pub fn begin(config: &Config, seen: &Observation, now: Duration) -> bool {
    let (mut state, cluster) = (config.presence.join.lock(), &*seen.cluster);
    state.now = now;
    state
        .outsiders
        .retain(|_, it| now.saturating_sub(it.asked_at) < OUTSIDER_LIFETIME);
    let mut places = state
        .routes
        .iter()
        .map(|(id, urls)| (*id, urls))
        .chain([(seen.id(), &config.peer_urls)]);
    // If `--join` names no member of the cluster, newcomers find the leader only when it calls them.
    let size = state.record.orders.size.map(|it| it.voters).or(state.size);
    let lacks_voters = size > Some(cluster.voters().count());
    seen.leader == MemberId::NONE
        || (seen.leader == seen.id() && lacks_voters)
        || places.any(|(id, urls)| is_misplaced(cluster, id, urls))
        || cluster
            .members
            .keys()
            .any(|id| !seen.links.contains_key(id))
        || newcomer(cluster).or(returning_voter(cluster)).is_some()
}

/// The questions of a round.
pub fn search(config: &Config, seen: &Observation) -> Search {
    let mut search = config.search(Some(seen.own.identity()));
    let mut state = config.presence.join.lock();
    state.had_leader = seen.leader != MemberId::NONE;
    search.add_members(
        &seen.cluster,
        state.replacement.ends_round_early(state.had_leader),
    );
    search.add(
        state.routes.values().flatten().cloned(),
        Scope::Cluster(seen.cluster.id),
    );
    search.add(
        state.outsiders.values().flat_map(|it| it.peer_urls.clone()),
        Scope::Any,
    );
    search
}

/// The URLs whose answers a decision between two rounds needs. It does not wait for absent members.
pub fn urls_to_ask(config: &Config, seen: &Observation, request: Option<&Request>) -> Vec<String> {
    let state = config.presence.join.lock();
    let others = seen
        .cluster
        .members
        .values()
        .filter(|it| it.id != seen.id() && seen.links.contains_key(&it.id));
    let urls = others.flat_map(|it| {
        state
            .routes
            .get(&it.id)
            .cloned()
            .unwrap_or_else(|| real_urls(it))
    });
    urls.chain(
        request
            .into_iter()
            .flat_map(|it| it.peer_urls.iter().take(OUTSIDERS_MAX).cloned()),
    )
    .collect()
}

/// The state of a member, with the answers that it has just got.
pub struct Round {
    config: Config,
    /// The state of the member.
    pub seen: Observation,
    answers: Answers,
    goal: LogIndex,
    recovered_at: Option<String>,
    /// A URL at which `--join` leads to another cluster.
    stranger_at: Option<String>,
}

impl Round {
    /// A member is current if it has applied the log up to `goal`.
    pub fn new(config: &Config, seen: Observation, mut answers: Answers, goal: LogIndex) -> Round {
        let recovered_at = config
            .presence
            .join
            .lock()
            .record
            .replaced_at
            .clone()
            .or(recovered_at(seen.cluster.id, &answers).cloned());
        let replaced = config
            .presence
            .join
            .lock()
            .record
            .orders
            .recovered_from
            .clone();
        let is_stranger = |it: &Answer| {
            it.contradicts(seen.own.identity())
                && it.running().is_some_and(|it| {
                    !replaced.contains(&it.cluster.id) || has_leader(it.cluster.id, &answers)
                })
        };
        let stranger_at = answers
            .iter()
            .find(|(_, it)| is_stranger(it))
            .map(|(url, _)| url.clone());
        for answer in answers
            .values_mut()
            .filter(|it| it.contradicts(seen.own.identity()))
        {
            *answer = Answer::Silent("another cluster runs there".into());
        }
        Round {
            config: config.clone(),
            seen,
            answers,
            goal,
            recovered_at,
            stranger_at,
        }
    }

    fn with_facts<T>(&self, decide: impl FnOnce(&Facts<'_>) -> T) -> T {
        let roles = self
            .answers
            .values()
            .filter_map(|it| it.running()?.role().map(|role| role.id));
        self.seen.with_facts(&self.answers, self.goal, |facts| {
            let is_late = |id: &MemberId| {
                facts
                    .statement_of(*id)
                    .and_then(|it| it.role())
                    .is_some_and(|it| it.applied < self.goal)
            };
            let behind = &roles
                .filter(is_late)
                .chain(facts.behind.iter().copied())
                .collect();
            decide(&Facts { behind, ..*facts })
        })
    }

    fn with_admission<T>(&self, decide: impl FnOnce(&Admission<'_>) -> T) -> T {
        let own = &self
            .config
            .joiner(Some(self.seen.own.identity()))
            .unwrap_or_default();
        let health = &self.config.presence.join.lock().health.clone();
        self.with_facts(|facts| decide(&Admission { facts, own, health }))
    }

    fn with_moves<T>(&self, decide: impl FnOnce(&Moves<'_>) -> T) -> T {
        let state = self.config.presence.join.lock();
        let (own_urls, applied) = (&self.config.peer_urls, self.seen.applied.index);
        self.with_facts(|facts| {
            decide(&Moves {
                facts,
                own_urls,
                applied,
                routes: &state.routes,
                joiners: &state.record.joiners,
            })
        })
    }

    /// Remembers the routes and the health. The answers must be those of a [`search`].
    pub fn remember(&self) {
        let is_replaced = {
            let mut state = self.config.presence.join.lock();
            state.replacement = state.replacement.next(
                &self.seen.cluster,
                &self.answers,
                self.recovered_at.is_some(),
                state.had_leader || self.seen.leader != MemberId::NONE,
            );
            state.is_replaced()
        };
        let routes = match is_replaced {
            true => closed_routes(&self.seen.cluster),
            false => self.with_moves(|it| it.next_routes()),
        };
        self.config
            .presence
            .note_answers(&self.answers, Some(self.seen.cluster.id));
        let state = &mut *self.config.presence.join.lock();
        state.routes = routes;
        self.with_facts(|facts| {
            state
                .health
                .observe(facts, state.now, self.config.election_timeout())
        });
    }

    /// Stores the orders that the other members know, and which of them have `--join`. This blocks.
    ///
    /// # Errors
    /// The I/O error.
    pub fn store(&self, disk: &Disk) -> io::Result<()> {
        let (orders, size) = self.with_admission(|it| (it.orders(), it.size()));
        let joiners = self.with_moves(|it| it.next_joiners());
        self.config.presence.join.lock().size = Some(size);
        let is_replaced = self.config.presence.join.lock().is_replaced();
        orders_file::update(disk, &self.config, |record| {
            let url = record.replaced_at.take().or(self.recovered_at.clone());
            record.replaced_at = url.filter(|_| is_replaced);
            record.orders.merge(&orders);
            record.joiners = joiners;
        })
    }

    /// Whether a member has answered.
    pub fn has_answered(&self, id: MemberId) -> bool {
        self.with_facts(|facts| facts.statement_of(id).is_some())
    }

    /// Whether every other member has answered.
    pub fn is_complete(&self) -> bool {
        self.with_facts(|facts| {
            facts
                .cluster
                .members
                .keys()
                .all(|id| *id == facts.id || facts.statement_of(*id).is_some())
        })
    }

    /// Whether another member states that this one was removed.
    pub fn is_removed(&self) -> bool {
        self.with_moves(|it| it.newest().is_removed(self.seen.id()))
    }

    /// What keeps this member from its cluster.
    pub fn wait(&self) -> Option<Wait> {
        let replaced = self.recovered_at.as_ref().map(|url| Wait {
            state: "history",
            reason: format!("etcdutl recover has replaced the cluster of this data directory by that of the member at {url}"),
            way_out: match self.config.presence.join.lock().is_replaced() {
                true => "Stop this member, move its data directory away, and start it again. To keep this cluster instead, stop the recovered one, delete the file member/orders, restart this member, and repeat any etcdctl cluster resize",
                false => "Both clusters serve. After a rehearsal, stop the recovered one. Otherwise stop the members of this one, move their data directories away, and start them again",
            },
        });
        let stranger = self.stranger_at.as_ref().map(|url| Wait {
            state: "history",
            reason: format!("--join leads to another cluster or history at {url}, so clients may see different data and newcomers wait"),
            way_out: "If the address is outdated, take it out of --join. Otherwise stop the members whose data is to be given up, and start them empty",
        });
        replaced
            .or_else(|| self.with_moves(|it| it.wait()))
            .or(stranger)
    }

    /// Decides the next step that needs no request.
    ///
    /// # Errors
    /// What a newcomer waits for.
    pub fn advance(&self) -> Result<Step, Refusal> {
        match self.with_moves(|it| it.change()) {
            Some(change) => Ok(Step::Propose(change)),
            None => self.with_admission(|it| it.advance()),
        }
    }

    /// Decides the next step for a request, and remembers its sender while it is refused.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn answer_request(&self, request: &Request) -> Result<Step, Refusal> {
        let step = self.with_admission(|it| it.answer_request(request));
        let state = &mut *self.config.presence.join.lock();
        if step != Err(rejoin::Refusal::Unconfirmed.into()) {
            state.outsiders.remove(&request.name);
        }
        let (word, reason) = match &step {
            Ok(_)
            | Err(Refusal::Rejoin(rejoin::Refusal::Unconfirmed | rejoin::Refusal::NotLeader)) => {
                return step;
            }
            Err(refusal @ Refusal::Full(_)) => ("spare", refusal),
            Err(refusal @ Refusal::Left(_)) => ("left", refusal),
            Err(refusal) => ("join", refusal),
        };
        if state.outsiders.len() < OUTSIDERS_MAX {
            let outsider = Outsider {
                peer_urls: request.peer_urls.clone(),
                state: word,
                reason: reason.to_string(),
                asked_at: state.now,
            };
            state.outsiders.insert(request.name.clone(), outsider);
        }
        step
    }

    /// Decides for a leader whether a member may leave.
    ///
    /// # Errors
    /// Why it may not.
    pub fn leave(&self, id: MemberId) -> Result<departure::Step, departure::Refusal> {
        self.with_facts(|facts| departure::leave(facts, id))
    }
}
