//! Operations in which members with `--join` leave their listed addresses, or lose their quorum.

use ferrite_lifecycle::join::recovery::Proposal;
use ferrite_membership::Member;
use ferrite_node::stage::raft::Input;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};

use super::joins::MACHINES;
use super::{FOR_EVER, Outcome, Site};
use crate::member::{name, peer_url};

impl Site {
    pub(super) fn new_address(&mut self) -> Vec<String> {
        self.ordered.addresses += 1;
        vec![peer_url(self.ordered.addresses)]
    }

    /// Some machines get new addresses, or each that of the next one. Without a quorum of the others, the operator recovers.
    pub(super) fn move_machines(&mut self, first: usize) -> Outcome {
        let count = [1, 2, MACHINES][self.rng.below(3)];
        let moved = Vec::from_iter((0..count).map(|n| (first + n) % MACHINES));
        let voters = self.listed_machines();
        let staying = voters.iter().filter(|at| !moved.contains(at)).count();
        let has_quorum = staying > voters.len() / 2;
        // A cluster with more voters than its size replaces none.
        if has_quorum && voters.len() > self.ordered.size {
            return self.update(first);
        }
        let mut urls =
            Vec::from_iter((moved.iter()).map(|at| self.members[*at].config.peer_urls.clone()));
        urls.rotate_left(1);
        let swaps = count > 1 && self.rng.per_mille(500);
        for (at, next) in moved.into_iter().zip(urls) {
            let (what, urls) = match swaps {
                true => ("addresses swapped", next),
                false => ("addresses changed", self.new_address()),
            };
            self.note(at, what);
            let ticks = self.rng.range(0, 20);
            self.stop(at, ticks);
            self.members[at].config.peer_urls = urls;
        }
        match has_quorum {
            true => Ok(()),
            false => self.recover_cluster(&voters, |it| it.loss.is_none()),
        }
    }

    /// A voter gets a new address by `member update`, which it may miss. It must keep its ID.
    pub(super) fn update(&mut self, at: usize) -> Outcome {
        if !self.listed_machines().contains(&at) {
            return Ok(());
        }
        let misses = self.voters() > 2 && self.rng.per_mille(600);
        self.note(
            at,
            if misses {
                "updates that their member missed"
            } else {
                "members updated"
            },
        );
        if misses {
            self.stop(at, FOR_EVER);
        }
        let (id, peer_urls) = (self.members[at].id, self.new_address());
        let updated = Member {
            id,
            peer_urls: peer_urls.clone(),
            ..Member::default()
        };
        self.until("the update of a member", |site| {
            let (leader, _) = site.leader()?;
            let witness = site.running(if misses { leader } else { at })?;
            if witness.cluster().member(id)?.peer_urls == peer_urls {
                return Some(());
            }
            let change = ConfChange {
                id: site.running(leader)?.ids.next(),
                change_type: ConfChangeType::ConfChangeUpdateNode as i32,
                node_id: id,
                context: updated.to_json().into(),
            };
            site.push(leader, Input::ProposeConfChange(change));
            None
        })?;
        self.stop(at, 0);
        self.machines[at].contents.addresses.push(peer_urls.clone());
        self.members[at].config.peer_urls = peer_urls;
        self.until("the start of an updated member", |site| {
            site.running(at).map(drop)
        })?;
        match self.members[at].id == id {
            true => Ok(()),
            false => Err(format!("{} has lost its ID in an update", name(at))),
        }
    }

    /// Most voters are lost for good, so the operator accepts a loss.
    pub(super) fn lose_quorum(&mut self) -> Outcome {
        let voters = self.listed_machines();
        let (left, lost) = voters.split_at(voters.len() / 2);
        for at in lost {
            self.note(*at, "machines that were dead");
            self.mount(*at, None);
            self.stop(*at, FOR_EVER);
        }
        self.recover_cluster(left, |it| it.participants.len() >= left.len())?;
        lost.iter().for_each(|at| self.stop(*at, 0));
        Ok(())
    }

    /// All voters restart, and the operator orders a recovery which races with their election.
    pub(super) fn recover_in_haste(&mut self) -> Outcome {
        self.note(0, "recoveries ordered in haste");
        let voters = self.listed_machines();
        for at in &voters {
            let ticks = self.rng.range(0, 12);
            self.stop(*at, ticks);
        }
        self.recover_cluster(&voters, |it| it.loss.is_none())
    }

    /// Runs `etcdutl recover` beside one of these voters.
    fn recover_cluster(&mut self, voters: &[usize], suits: impl Fn(&Proposal) -> bool) -> Outcome {
        let at = self.rng.one_of(voters);
        let old = self.identity_at(at).ok_or("a voter has no identity")?;
        if self.recover_running(at, 0..MACHINES, suits)? {
            // The others still have their old data, and must commit nothing that the new cluster lacks.
            self.disturb()?;
            self.empty_absentees(old.cluster_id);
        }
        Ok(())
    }

    /// An older copy of a voter's disk starts on a spare, while one side of the cluster or the other is cut off.
    pub(super) fn clone_voter(&mut self, first: usize) -> Outcome {
        let (voters, spares): (Vec<usize>, Vec<usize>) = (first..first + MACHINES)
            .map(|at| at % MACHINES)
            .partition(|at| self.running(*at).is_some());
        let ([original, behind, ahead @ ..], Some(&spare)) = (&voters[..], spares.first()) else {
            return Ok(());
        };
        self.note(*original, "disks copied to another address");
        let copy = self.copy_of(*original);
        self.machines[*behind].cut_until = self.tick + 40;
        self.steps(40)?;
        self.mount(spare, Some(copy));
        for at in ahead.iter().chain([original]) {
            self.machines[*at].cut_until = self.tick + self.rng.range(0, 3) * 30;
        }
        self.disturb()?;
        self.steps(60)?;
        self.become_whole("a copy")?;
        // A later swap could bring the copy to the address that it lists, which is a known limit.
        if self.running(spare).is_none() {
            self.note(spare, "clones that stayed spares");
            self.mount(spare, None);
        }
        Ok(())
    }
}
