//! Keeps the standing of a running member current, and derives its gate from that.

use std::sync::Arc;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::{LogIndex, MemberId, Term};

use super::state::Machine;
use crate::answer::{Answers, Running};
use crate::gate::{Gate, Restraint};
use crate::join::process::Process;
use crate::join::sight::Sight;
use crate::observation::Observation;
use crate::record::{Listing, Places, remember};
use crate::succession::is_misplaced;

impl Machine {
    /// Records a listing. A higher index alone is worth no write.
    pub(super) fn note_listing(&mut self, listing: Listing) {
        let standing = &mut self.record.standing;
        if !listing.has_same_members(&standing.listing) {
            standing.listing = listing;
        }
    }

    /// Takes what the member's own log has told it.
    pub(super) fn follow_log(&mut self, seen: &Observation) {
        self.record.owner = Some(seen.identity);
        if !self.is_rolled_back(&seen.cluster) {
            (self.record.testimony, self.record.is_outgrown) = Default::default();
        }
        self.record.is_restored &= seen.settled_leader().is_none();
        self.note_listing(self.listing(seen.id(), &seen.cluster, seen.applied));
        let (standing, own_urls) = (&mut self.record.standing, &self.settings.peer_urls);
        let has_arrived = standing
            .agreed
            .iter()
            .map(|(id, urls)| (*id, urls))
            .chain([(seen.id(), own_urls)])
            .all(|(id, urls)| !is_misplaced(&seen.cluster, id, urls));
        if seen.settled_leader().is_some()
            && seen.applied.1 >= standing.listing.index
            && has_arrived
        {
            standing.end_move();
            standing.addresses = vec![own_urls.clone()];
            standing.copies.retain(|it| *it != standing.instance);
        }
    }

    pub(super) fn sight<'a>(
        &self,
        seen: &Observation,
        own: &'a Running,
        answers: &'a Answers,
    ) -> Sight<'a> {
        let own = Process {
            id: seen.id(),
            urls: self.settings.peer_urls.clone(),
            standing: self.standing(seen),
            running: own,
        };
        Sight::new(own, seen.has_leader(), answers)
    }

    /// Takes what the processes of the own cluster and history have answered.
    pub(super) fn follow_answers(&mut self, seen: &Observation, own: &Running, answers: &Answers) {
        let sight = self.sight(seen, own, answers);
        let informant = sight.informant().filter(|_| !self.record.is_outgrown);
        if let Some(informant) = informant {
            self.follow_informant(seen, &sight.own, informant);
        }
        let sight = self.sight(seen, own, answers);
        self.note_copies(&sight);
        if seen.log_end == self.record.standing.before.0 && sight.has_original_of_agreed_mover() {
            return self.withdraw_agreement();
        }
        let sight = self.sight(seen, own, answers);
        self.run.proposed.clear();
        match sight.proposal().filter(|_| !self.stays_out()) {
            // The agreement records the end of the log, which raft reports only after its first step.
            Some(it) if it.is_agreed && seen.log_end.1 > LogIndex::ZERO => {
                (self.record.standing).agree(it.places, Some(it.digest), seen.log_end);
                self.run.welcoming.clear();
            }
            Some(it) => self.run.proposed = it.places,
            None => {}
        }
        if let Some(digest) = self.sight(seen, own, answers).larger_digest() {
            self.record.standing.set_open_digest(digest);
            self.run.welcoming.clear();
        }
        let sight = self.sight(seen, own, answers);
        for other in sight
            .others
            .iter()
            .filter(|it| it.id != seen.id() && sight.own.lists(it))
        {
            match sight.is_welcomed_by(other) {
                true => self.run.welcoming.insert(other.id),
                false => self.run.welcoming.remove(&other.id),
            };
        }
        if let Some(moves) = sight.shared_moves() {
            self.take_moves(seen, moves);
        }
        self.note_flags(&sight);
        for (id, token) in sight.listed_tokens() {
            match token == self.settings.token {
                true => self.run.other_tokens.remove(&id),
                false => self.run.other_tokens.insert(id, token.unwrap_or(0)),
            };
        }
    }

    /// Replaces the past moves. A move that the new list lacks may be a drill's, so the member returns to the listing of its own log.
    fn take_moves(&mut self, seen: &Observation, moves: &[u64]) {
        let standing = &mut self.record.standing;
        if standing.moves.last().is_some_and(|it| !moves.contains(it)) {
            standing.listing = Listing::of(&seen.cluster, seen.applied.1);
        }
        standing.moves = moves.to_vec();
    }

    /// Takes a listing together with the moves in which it was written.
    fn follow_informant(&mut self, seen: &Observation, own: &Process<'_>, informant: &Process<'_>) {
        let (standing, its) = (&mut self.record.standing, &informant.standing);
        if its.agreed.is_empty() {
            // Only a move that is still agreed may never have begun. Any other one stays in the past of this log.
            if !standing.agreed.is_empty() || its.has_moves_of(standing) {
                standing.end_move();
                self.take_moves(seen, &its.moves);
            }
        } else if own.is_late_for_move_of(informant) && !injected_bug!("listing-leaves-its-move") {
            // The agreement records the end of the log, which raft reports only after its first step.
            if seen.log_end.1 == LogIndex::ZERO {
                return;
            }
            standing.agree(its.agreed.clone(), its.open_digest(), seen.log_end);
            standing.moves.clone_from(&its.moves);
            self.run.welcoming.clear();
        }
        if its.listing.index > self.standing(seen).listing.index {
            self.record.standing.note_written(informant.written_move());
            let mut listing = its.listing.clone();
            // In logs that have parted, the same term and index name different entries. A learner has only missed the move.
            let have_parted =
                informant.has_run_apart_from(own) || own.has_run_apart_from(informant);
            if have_parted && own.standing.listing.voters.contains(&own.id) {
                listing.term = Term::ZERO;
            }
            self.note_listing(listing);
        }
    }

    /// Gives up a move of all voters that has written nothing to this log, and so has committed nothing. The member closes its
    /// connections one round earlier, so that no entry is on its way.
    fn withdraw_agreement(&mut self) {
        self.run.proposed.clear();
        if std::mem::take(&mut self.run.welcoming).is_empty() {
            self.record.standing.withdraw();
        }
    }

    /// A process that sees its own original is a copy. Others must see both twice, because one process can move during a search.
    fn note_copies(&mut self, sight: &Sight<'_>) {
        let (standing, doubles) = (&mut self.record.standing, sight.doubles());
        for instance in &doubles {
            if *instance == standing.instance || self.run.doubles.contains(instance) {
                remember(&mut standing.copies, *instance);
            }
        }
        self.run.doubles = doubles;
    }

    /// Records which members have `--join`. The listed process decides that for its ID.
    pub(super) fn note_flags(&mut self, sight: &Sight<'_>) {
        let has_flag = |id: &MemberId| {
            let mut claimants = sight
                .others
                .iter()
                .filter(|it| it.id == *id && sight.own.accepts(it));
            match claimants.clone().find(|it| sight.own.lists(it)) {
                Some(listed) => listed.joins(),
                None => self.record.joiners.contains(id) || claimants.any(Process::joins),
            }
        };
        let others = sight
            .own
            .standing
            .listing
            .places
            .keys()
            .filter(|id| **id != sight.own.id);
        self.record.joiners = others.copied().filter(has_flag).collect();
    }

    /// Derives the gate of the member `id`, which has this applied membership.
    pub(super) fn set_gate(&mut self, id: MemberId, applied: &Cluster, has_leader: bool) {
        let mut gate = Gate {
            is_forced: self.gate.is_forced,
            vouched: self.run.vouched.clone(),
            lists: self.run.lists.clone(),
            token: self.gate.token,
            other_tokens: self.run.other_tokens.clone(),
            ..Gate::default()
        };
        if self.joins() {
            let standing = &self.record.standing;
            // A member that `member update` has misplaced keeps its connections, so that its leader can undo that.
            let is_mover = standing.place(id).is_some()
                && !standing.expects(id, &self.settings.peer_urls)
                && !has_leader;
            let listens =
                self.run.listens_until.is_some() && standing.listing.voters.iter().eq([&id]);
            gate.joins = true;
            gate.joiners.clone_from(&self.record.joiners);
            gate.is_closed = self.stays_out() || self.has_unstored_agreement();
            gate.restraint = match gate.is_closed || is_mover || listens || self.record.is_restored
            {
                _ if self.is_rolled_back(applied) => Restraint::NoVote,
                true => Restraint::NoLeadership,
                false => Restraint::None,
            };
            // A learner may have the listing of a drill, whose terms and indexes name other entries.
            let listing = &standing.listing;
            gate.committed = (listing.voters.contains(&id)
                && !injected_bug!("listing-commits-nothing"))
            .then_some((listing.term, listing.index));
            gate.moves.clone_from(&standing.moves);
            gate.considered = self.run.considered;
            let recorded =
                |(id, urls): (_, &Vec<_>)| (id, self.stored.orders.generations.of(id, urls));
            gate.generations = standing.places().map(recorded).collect();
            gate.routes = self.routes(id, applied, is_mover);
            if gate.is_closed {
                let ids = applied.members.keys().chain(standing.listing.places.keys());
                gate.routes.extend(ids.map(|id| (*id, Vec::new())));
            }
        }
        if gate != *self.gate {
            self.gate = Arc::new(gate);
        }
    }

    fn routes(&self, own_id: MemberId, applied: &Cluster, is_mover: bool) -> Places {
        let standing = &self.record.standing;
        let has_moved = is_mover || is_misplaced(applied, own_id, &self.settings.peer_urls);
        if !has_moved
            && standing.agreed.is_empty()
            && standing
                .listing
                .has_same_members(&Listing::of(applied, LogIndex::ZERO))
        {
            return Places::new();
        }
        let route = |id: &MemberId| {
            let is_welcome = self.run.welcoming.contains(id);
            let is_open = match self.record.joiners.contains(id) {
                _ if !standing.agreed.is_empty() => {
                    !is_mover && (is_welcome || injected_bug!("agreement-is-not-awaited"))
                }
                true => !is_mover,
                // A member without `--join` counts every message, so it gets none from an address that it does not list.
                false => is_welcome || !has_moved,
            };
            let urls = standing.place(*id).filter(|_| is_open);
            (*id, urls.cloned().unwrap_or_default())
        };
        // Raft counts a removed voter until this member has applied the removal, so only a move closes its route earlier.
        let is_moving = has_moved || !standing.agreed.is_empty();
        let removed = standing.listing.removed.iter().filter(|_| is_moving);
        let ids = standing.listing.places.keys().chain(removed);
        ids.filter(|id| **id != own_id).map(route).collect()
    }
}
