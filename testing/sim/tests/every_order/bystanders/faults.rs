//! What can happen to the processes of the model.

use ferrite_lifecycle::rejoin::Change;
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;

use super::{Bystanders, Entry, LEARNER, Operation, Scene, State};
use crate::search::{Action, Successors};

impl Bystanders {
    /// Kills all members, and gives the first ones new addresses. They start together, or each when the earlier ones are at rest.
    pub(super) fn moves(&mut self, state: &State, movers: usize) -> [(Action, State); 2] {
        let mut stopped = State {
            is_move_due: false,
            ..state.clone()
        };
        for (at, own) in stopped.processes.iter_mut().enumerate() {
            (own.is_up, own.leader) = (false, None);
            own.address += if at < movers { 10 } else { 0 };
        }
        let mut started = stopped.clone();
        for (at, own) in state
            .processes
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.has_ended)
        {
            self.start(
                &mut started,
                at,
                self.machines[own.machine].record().clone(),
            );
        }
        [
            (
                (movers, "is the first that does not move, and all stop"),
                stopped,
            ),
            (
                (movers, "is the first that does not move, and all restart"),
                started,
            ),
        ]
    }

    /// A leader sends its commit index before it has stored it, so any one member alone may have applied the first leader's change.
    /// The other members may then have a newer log than that one.
    pub(super) fn with_one_ahead(&mut self, state: &State) -> Result<Vec<State>, String> {
        let (leader, count) = (&state.processes[0], state.processes.len());
        let mut states = Vec::new();
        if leader.leader != Some(0)
            || leader.applied == leader.log.len()
            || self.connected(state, 0).len() < count
        {
            return Ok(states);
        }
        let replicated = self.replicate(state, 0)?;
        let write = leader.log.last().map(|it| Entry {
            change: None,
            ..*it
        });
        for (ahead, newer) in (0..count).flat_map(|at| [(at, None), (at, write)]) {
            let mut next = replicated.clone();
            for (at, own) in next.processes.iter_mut().enumerate() {
                own.applied = if at == ahead {
                    own.log.len()
                } else {
                    leader.applied
                };
                own.log.extend(newer.filter(|_| at != ahead));
            }
            states.push(next);
        }
        Ok(states)
    }

    /// See [`Bystanders::after_election_of_copy`].
    pub(super) fn elect_copy(&mut self, state: State) -> State {
        let mut state = self.settle(state);
        for at in (0..state.processes.len()).cycle().take(50) {
            state = self.round(&state, at);
        }
        let mut state = (self.elect(&state, self.voters)).expect("the copies have agreed");
        state.has_firewall = false;
        (state.processes[0].is_up, state.processes[0].leader) = (false, None);
        self.settle(state)
    }

    pub(super) fn faults(&mut self, state: &State, at: usize, out: &mut Successors<State>) {
        let (mut killed, is_protected) = (state.clone(), self.is_protected(at));
        (killed.processes[at].is_up, killed.processes[at].leader) = (false, None);
        if self.is_real_move() {
            let mut moved = killed.clone();
            moved.processes[at].address += 10;
            out.faults.push(((at, "moves"), moved));
        }
        if at == self.voters && !self.is_real_move() {
            let mut ended = State {
                has_firewall: false,
                ..state.clone()
            };
            for copy in ended.processes[at..]
                .iter_mut()
                .filter(|it| it.id != LEARNER)
            {
                (copy.is_up, copy.has_ended, copy.leader) = (false, true, None);
            }
            out.faults.push(((at, "and all other copies end"), ended));
        }
        // No program can tell a copy that has neither seen its original nor had a leader from a moved machine.
        let has_unseen_copy = state.processes.get(at + self.voters).is_some_and(|copy| {
            let standing = &self.machines[copy.machine].record().standing;
            copy.id != LEARNER
                && !copy.has_ended
                && !standing.copies.contains(&standing.instance)
                && copy.log.is_empty()
        });
        if !(has_unseen_copy && matches!(self.scene, Scene::Drill | Scene::Capture)) {
            out.faults.push(((at, "is killed"), killed));
        }
        let (own, last) = (&state.processes[at], MemberId(self.voters as u64));
        if !is_protected
            && self.scene == Scene::Drill
            && own.leader == Some(at)
            && own.id != last
            && !self.cluster(own).is_removed(last)
        {
            let mut next = state.clone();
            self.propose(&mut next.processes[at], Change::Remove(last, None));
            out.faults.push(((at, "removes a member"), next));
        }
        if self.has_learner && self.is_real_move() && own.leader == Some(at) {
            for (operation, name) in [
                (Operation::Promotion, "promotes the learner"),
                (Operation::Removal(last), "removes the last voter"),
            ] {
                if Cluster::clone(&self.cluster(own))
                    .apply_conf_change(&operation.change().encode())
                    .is_ok()
                {
                    let mut next = state.clone();
                    self.propose(&mut next.processes[at], operation.change());
                    out.faults.push(((at, name), next));
                }
            }
        }
    }
}
