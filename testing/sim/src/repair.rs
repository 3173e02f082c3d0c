//! Runs the production code that repairs a database. This module stands for its thread and for the requests between the members,
//! and checks that no attempt costs a member its database.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{Cursor, Read};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ferrite_datadir::damage::Scrub;
use ferrite_datadir::snapshot::{prepare, source};
use ferrite_mvcc::FileView as _;
use ferrite_mvcc::schema::Bucket;
use ferrite_node::stage::apply::{Input, Order};
use ferrite_peer::{BoxError, RevisionsRequest, SnapshotOffer, SnapshotRequest};
use ferrite_proto::Term;
use ferrite_proto::etcdserverpb::AlarmType;
use ferrite_proto::raftpb::Message;
use ferrite_supervisor::repair::{Donors, Repairer, Running, Surroundings};

use crate::member::{Member, name, peer_url};
use crate::prng::Prng;
use crate::world::World;

impl Member {
    fn state_for_repair(&self) -> Option<Running> {
        let stages = &self.running.as_ref()?.stages;
        let applier = stages.apply.applier();
        Some(Running {
            id: applier.member_id(),
            cluster: Arc::new(applier.cluster().clone()),
            alarms: applier.alarms().list(AlarmType::Corrupt),
            applied: applier.progress().index,
            engine: stages.commit.engine.lock().clone(),
            store: Arc::clone(applier.store()),
            status: Arc::clone(stages.apply.repair_status()),
        })
    }

    /// Whether the running member has met damage, and has not finished its repair.
    pub fn is_repairing(&self) -> bool {
        self.running.as_ref().is_some_and(|running| {
            let is_stalled = running
                .stages
                .apply
                .repair_status()
                .lock()
                .stall()
                .is_some();
            is_stalled
                || !running.repair.repairer.is_idle()
                || running.stages.commit.engine.lock().db().damaged_pages() > 0
        })
    }
}

/// Returns a revision that is readable in the database, and differs from its summary in the index file.
fn wrong_revision(member: &Running) -> Option<i64> {
    let (view, mut wrong) = (member.engine.view().ok()?, None);
    let _unreadable = view.summaries(&mut |written| {
        let key = written.version.key().encode();
        if let Ok(Some(pair)) = view.get(Bucket::Key, &key)
            && ferrite_mvcc::Summary::of(&key, &pair) != Ok(written)
        {
            wrong = Some(written.version.main);
        }
        ControlFlow::Continue(())
    });
    wrong
}

/// The other members, as one member reaches them.
pub(crate) struct Network<'a> {
    pub(crate) world: &'a World,
    from: usize,
    rng: RefCell<Prng>,
}

impl Network<'_> {
    /// Returns the state and the term of the member at a URL.
    fn reach(&self, url: &str) -> Result<(Running, Term), BoxError> {
        let World {
            members, cut, now, ..
        } = self.world;
        let is_reached = |to: usize| {
            !cut[self.from][to] && !cut[to][self.from] && members[to].paused_until <= *now
        };
        let member = (0..members.len())
            .find(|to| peer_url(*to) == url && is_reached(*to))
            .map(|to| &members[to]);
        let reached = member.and_then(|member| {
            Some((
                member.state_for_repair()?,
                member.running.as_ref()?.stages.raft.leadership().term,
            ))
        });
        Ok(reached.ok_or("no connection")?)
    }

    /// Sometimes flips a bit in the second half of the bytes.
    fn carry(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        let mut rng = self.rng.borrow_mut();
        if self.world.faults_ended_at.is_none() && !bytes.is_empty() && rng.per_mille(300) {
            let at = bytes.len() - 1 - rng.below(bytes.len().div_ceil(2));
            bytes[at] ^= 1 << rng.below(8);
        }
        bytes
    }
}

impl Donors for Network<'_> {
    fn offers(&self, urls: &[String]) -> Vec<Result<Option<SnapshotOffer>, BoxError>> {
        urls.iter()
            .map(|url| Ok(Some(self.reach(url)?.0.offer())))
            .collect()
    }

    fn revisions(&self, url: &str, request: &RevisionsRequest) -> Result<Vec<Bytes>, BoxError> {
        let pairs = self.reach(url)?.0.revisions(request)?;
        Ok(pairs
            .iter()
            .map(|pair| self.carry(pair.to_vec()).into())
            .collect())
    }

    fn database(
        &self,
        url: &str,
        request: SnapshotRequest,
    ) -> Result<(Message, Box<dyn Read>), BoxError> {
        let (donor, term) = self.reach(url)?;
        let (message, view) = prepare(&donor.engine, donor.cluster.id, &donor.admit(request)?)?;
        let (mut source, mut bytes) =
            (source(Message { term, ..message }, &view, true), Vec::new());
        source.read.read_to_end(&mut bytes)?;
        Ok((source.message, Box::new(Cursor::new(self.carry(bytes)))))
    }
}

impl World {
    pub(crate) fn network_of(&mut self, from: usize) -> Network<'_> {
        let rng = RefCell::new(Prng::new(self.rng.draw()));
        Network {
            world: self,
            from,
            rng,
        }
    }

    /// Runs with each tick of a member.
    pub(crate) fn repair(&mut self, member_index: usize) {
        self.scrub_if_suspect(member_index);
        let member = &mut self.members[member_index];
        let state = member
            .is_repairing()
            .then(|| member.state_for_repair())
            .flatten();
        let (Some(state), Some(running)) = (state, &mut member.running) else {
            return;
        };
        let (mut repair, now) = (
            std::mem::take(&mut running.repair),
            Duration::from_micros(self.now),
        );
        let is_stalled = state.status.lock().stall().is_some();
        if repair
            .handover
            .is_due(now, is_stalled, running.status.is_leader())
        {
            self.order(member_index, Order::HandOver);
        }
        if is_stalled {
            self.stats.count("ticks of stalled members");
        }
        if let Some(revision) = wrong_revision(&state) {
            self.fail(format!(
                "{} reads other bytes at revision {revision} than were written",
                name(member_index)
            ));
        }
        if repair.repairer.is_idle() {
            self.count_damage(member_index);
        }
        if repair.orders.is_empty() {
            repair.orders = self.step_repair(member_index, &mut repair.repairer, &state);
        }
        while let Some(order) = repair.orders.pop_front() {
            if matches!(order, Order::Rewrite(_) | Order::Replace(_)) && self.rng.per_mille(600) {
                repair.orders.push_front(order);
                break;
            }
            self.order(member_index, order);
        }
        if let Some(running) = &mut self.members[member_index].running {
            running.repair = repair;
        }
    }

    fn step_repair(
        &mut self,
        member_index: usize,
        repairer: &mut Repairer,
        state: &Running,
    ) -> VecDeque<Order> {
        let (orders, now) = (
            RefCell::new(VecDeque::new()),
            Duration::from_micros(self.now),
        );
        let network = self.network_of(member_index);
        let member = &network.world.members[member_index];
        repairer.step(
            state,
            &Surroundings {
                supervisor: &member.supervisor,
                disk: &member.faulty_disk,
                config: &member.config,
                donors: &network,
                is_connected: &|_| true,
                order: &|order| orders.borrow_mut().push_back(order),
                clock: &|| now,
            },
        );
        if self.waits_for(member_index, "no space") {
            self.stats.count("repairs that waited for space");
        }
        if !self.has_database(member_index) {
            self.fail(format!(
                "{} has lost its database in a repair",
                name(member_index)
            ));
        }
        orders.into_inner()
    }

    fn order(&mut self, member_index: usize, order: Order) {
        match order {
            Order::Rewrite(_) => self.stats.count("leaves repaired"),
            Order::Replace(_) => self.stats.count("databases repaired while running"),
            _ => {}
        }
        self.push_apply(member_index, Input::Repair(order));
    }

    fn count_damage(&mut self, member_index: usize) {
        self.stats.count("damage found while running");
        if self
            .members
            .iter()
            .filter(|member| member.is_repairing())
            .count()
            > 1
        {
            self.stats.count("damage on several members");
        }
        if self.model.members().get(&self.members[member_index].id) == Some(&true) {
            self.stats.count("damage on a learner");
        }
    }

    pub(crate) fn has_database(&self, member_index: usize) -> bool {
        let Member {
            disk,
            faulty_disk,
            config,
            ..
        } = &self.members[member_index];
        [
            config.database(),
            faulty_disk.replacement_database(&config.files()),
        ]
        .iter()
        .any(|path| disk.content(path).is_some())
    }

    fn waits_for(&self, member_index: usize, text: &str) -> bool {
        let waits = self.members[member_index].supervisor.view().waits;
        waits.iter().any(|wait| wait.reason.contains(text))
    }

    /// Sometimes scrubs a database in which a bit was flipped; always after the faults have ended.
    fn scrub_if_suspect(&mut self, member_index: usize) {
        let member = &mut self.members[member_index];
        let (Some(running), Some(txid)) = (&member.running, member.suspect_since) else {
            return;
        };
        if !self.rng.per_mille(100) && (self.faults_ended_at.is_none() || member.is_repairing()) {
            return;
        }
        let (engine, mut scrub) = (
            running.stages.commit.engine.lock().clone(),
            Scrub::default(),
        );
        loop {
            match scrub.step(engine.db()) {
                Ok(false) => break,
                Err(error) if !error.is_damage() => return,
                _ => {}
            }
        }
        // Only a commit replaces a damaged meta page.
        if !member.is_repairing() && txid != engine.db().open_readers().current_txid {
            member.suspect_since = None;
            self.stats.count("scrubs that found nothing");
        }
    }

    /// Whether damage has left no sound quorum, and each member that it still affects says that it cannot be repaired. A damaged leader
    /// sends no snapshot, so a member may also wait for the log that a fetched database needs. Both waits advise a restore.
    pub(crate) fn is_beyond_repair(&self) -> bool {
        let is_affected = |member_index: &usize| {
            let member = &self.members[*member_index];
            member.flipped && !member.retired && (member.running.is_none() || member.is_repairing())
        };
        let voters = self
            .model
            .members()
            .iter()
            .filter(|(_, is_learner)| !**is_learner);
        let affected: Vec<usize> = voters
            .clone()
            .filter_map(|(id, _)| self.index_of(*id))
            .filter(is_affected)
            .collect();
        let has_no_source = |it: &usize| self.waits_for(*it, "no other member can repair it");
        2 * affected.len() >= voters.count()
            && affected.iter().any(has_no_source)
            && (affected.iter())
                .all(|it| has_no_source(it) || self.waits_for(*it, "has the log up to"))
    }
}
