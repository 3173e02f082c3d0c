//! Firewalls and proxies that reject connections, and their checker: a follower keeps a leader whose messages arrive.
//!
//! Messages use the connections of either member. So they are lost only if both members are rejected.

use ferrite_node::stage::raft::Input;
use ferrite_node::state::status::Leadership;
use ferrite_peer::Contact;
use ferrite_proto::MemberId;

use crate::member::name;
use crate::world::{Event, World};

impl World {
    /// Begins to reject connections to the leader, or to another member if there is none.
    pub(crate) fn reject(&mut self, member_index: usize) {
        let target = self.leader().unwrap_or(member_index);
        let is_isolated = self.rng.per_mille(500);
        self.stats.count(match is_isolated {
            true => "members rejected in both directions",
            false => "ports that reject",
        });
        if is_isolated {
            self.keep_renewing_at(target);
        }
        for other in (0..self.members.len()).filter(|other| *other != target) {
            if is_isolated {
                (self.cut[target][other], self.cut[other][target]) = (true, true);
                self.begin_rejecting(target, other);
            }
            if is_isolated || self.rng.per_mille(700) {
                self.begin_rejecting(other, target);
            }
        }
    }

    fn begin_rejecting(&mut self, from: usize, to: usize) {
        if self.rejected[to][from] {
            (self.cut[from][to], self.cut[to][from]) = (true, true);
        }
        if !std::mem::replace(&mut self.rejected[from][to], true) {
            let delay = self.delay();
            self.after(delay, Event::Dial { from, to });
        }
    }

    /// A member tries to connect to another. It repeats that while it is rejected.
    pub(crate) fn dial(&mut self, from: usize, to: usize) {
        if !self.rejected[from][to] {
            return;
        }
        let pause = self.rng.range(100_000, 500_000);
        self.after(pause, Event::Dial { from, to });
        let is_running = self.members[to].running.is_some();
        let contact = Contact {
            is_refused: true,
            has_dialed_stream: false,
            has_accepted_stream: is_running && !self.rejected[to][from],
        };
        if contact.seems_stopped() {
            let id = self.members[to].id;
            if let Some(running) = &mut self.members[from].running {
                running.suspected_although_heard =
                    (is_running && !self.cut[to][from]).then_some(id);
            }
            self.push_raft(from, Input::Stopped(id));
        }
    }

    /// Checks a step of a member's raft stage, and records when it has given up its leader.
    pub(crate) fn check_leader_kept(
        &mut self,
        member_index: usize,
        before: Leadership,
        stopped: &[MemberId],
    ) {
        let Some(running) = &mut self.members[member_index].running else {
            return;
        };
        let heard = running.suspected_although_heard.take();
        let after = running.stages.raft.leadership();
        if after.leader != MemberId::NONE
            || after.term != before.term
            || !stopped.contains(&before.leader)
        {
            return;
        }
        running.gave_up_leader = Some((before.term, self.now));
        if heard == Some(before.leader) {
            let member = name(member_index);
            self.fail(format!("{member} gives up a leader whose messages arrive"));
        }
    }
}
