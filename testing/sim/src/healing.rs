//! What a damaged member does without an operator: it scrubs, repairs its database, or rejoins with a new ID. The decisions and
//! the file operations are those of production; this module stands for the requests between the members.

use std::io::Read as _;

use ferrite_membership::rejoin::{self, Health, Request, Step};
use ferrite_membership::{ConfChangeContext, Member as ClusterMember};
use ferrite_node::StartError;
use ferrite_node::database::damage::{self, Scrub};
use ferrite_node::database::snapshot::{prepare, source};
use ferrite_node::recovery::{lost_log, repair};
use ferrite_peer::SnapshotRequest;
use ferrite_proto::raftpb::{ConfChangeType, Message, Snapshot, SnapshotMetadata};

use crate::member::{self, name};
use crate::world::World;

/// Pause before a member that waits for others tries again, in microseconds.
const RETRY_US: u64 = 200_000;

impl World {
    /// Runs with each tick: scrubs a suspect database, restarts a member that has found damage, and promotes one that has rejoined.
    pub(crate) fn look_after(&mut self, member_index: usize) {
        let member = &self.members[member_index];
        let Some(running) = &member.running else {
            return;
        };
        let engine = running.stages.commit.engine.lock().clone();
        let (id, is_rejoining) = (member.id, member.is_rejoining);
        if member
            .suspect_since
            .is_some_and(|txid| txid != engine.db().open_readers().current_txid)
            && self.rng.per_mille(50)
        {
            let mut scrub = Scrub::default();
            if std::iter::repeat_with(|| scrub.step(engine.db()))
                .find(|step| !matches!(step, Ok(true)))
                .is_some_and(|last| last.is_ok())
            {
                self.members[member_index].suspect_since = None;
                self.stats.count("scrubs that found nothing");
            }
        }
        let is_damaged = engine.db().damage().is_some();
        drop(engine);
        if is_damaged {
            self.stats.count("damage found while running");
            self.remember_damage(member_index);
            self.crash_as(member_index, false);
        } else if is_rejoining && self.model.members().get(&id) == Some(&false) {
            self.members[member_index].is_rejoining = false;
            self.stats.count("members that rejoined");
        } else if is_rejoining && self.operator.asked.is_none() {
            self.promote();
        }
    }

    /// Writes the marker of a damaged page, if the member has found one.
    pub(crate) fn remember_damage(&mut self, member_index: usize) {
        let member = &self.members[member_index];
        let found = member
            .running
            .as_ref()
            .and_then(|running| running.stages.commit.engine.lock().db().damage().cloned());
        if let Some(found) = found {
            // Without the marker, the member finds the damage again.
            let _failed = damage::remember(&member.faulty_disk, &member.config.files(), &found);
        }
    }

    /// Heals a member whose start has found damage, and starts it again. `error` is `None` if it could run with the damage.
    pub(crate) fn heal_at_start(&mut self, member_index: usize, error: Option<StartError>) {
        self.stats.count("damage named at a start");
        self.members[member_index].crash(false);
        let error = match error {
            Some(error) if !error.is_damaged_database() => Some(error),
            _ => self.repair_database(member_index).err(),
        };
        match error {
            Some(error) if error.is_lost_log() => self.begin_rejoin(member_index),
            Some(error)
                if !self.members[member_index].armed.writes && !self.members[member_index].full =>
            {
                self.fail(format!("{} cannot heal: {error}", name(member_index)));
            }
            _ => {}
        }
        self.crash(member_index);
    }

    fn repair_database(&mut self, member_index: usize) -> Result<(), StartError> {
        let member = &self.members[member_index];
        let request = repair::need(&member.faulty_disk, &member.config)?.request;
        let helper = self.rng.below(self.members.len());
        let Some((message, bytes)) = self
            .database_of(helper, request)
            .filter(|_| !self.cut[helper][member_index])
        else {
            return Ok(());
        };
        if self.faults_ended_at.is_none() && self.rng.per_mille(300) {
            let operations = self.rng.range(0, 30);
            self.members[member_index].disk.fail_after(Some(operations));
            self.members[member_index].armed.writes = true;
        }
        let member = &mut self.members[member_index];
        if member.receive(&message, &bytes).is_ok() {
            repair::install(&member.faulty_disk, &member.config, &message)?;
            self.stats.count("databases repaired");
        }
        Ok(())
    }

    /// Returns what a running member sends for a repair.
    fn database_of(&self, helper: usize, request: SnapshotRequest) -> Option<(Message, Vec<u8>)> {
        let running = self.members[helper].running.as_ref()?;
        let metadata = Some(SnapshotMetadata {
            index: request.index,
            ..SnapshotMetadata::default()
        });
        let message = Message {
            term: running.stages.raft.leadership().term,
            snapshot: Some(Snapshot {
                metadata,
                ..Snapshot::default()
            }),
            ..Message::default()
        };
        let (message, view) = prepare(
            &running.stages.commit.engine.lock(),
            self.cluster_id,
            &message,
        )
        .ok()?;
        let (mut source, mut bytes) = (source(message, &view, true), Vec::new());
        source.read.read_to_end(&mut bytes).ok()?;
        Some((source.message, bytes))
    }

    pub(crate) fn begin_rejoin(&mut self, member_index: usize) {
        let member = &mut self.members[member_index];
        member.is_rejoining = true;
        member.rejoin = Some(Request {
            name: name(member_index),
            peer_urls: vec![member::peer_url(member_index)],
            lost_id: member.id,
        });
    }

    /// Has the leader take the next step for a member that asks for a new ID. Returns true while the member waits.
    pub(crate) fn waits_for_new_id(&mut self, member_index: usize) -> bool {
        let Some(request) = self.members[member_index].rejoin.clone() else {
            return false;
        };
        self.start_after(member_index, RETRY_US);
        let leader = self
            .leader()
            .filter(|leader| !self.cut[*leader][member_index] && self.operator.asked.is_none());
        let Some((leader, running)) =
            leader.and_then(|leader| Some((leader, self.members[leader].running.as_ref()?)))
        else {
            return true;
        };
        let health = |id| match self
            .index_of(id)
            .filter(|other| self.members[*other].running.is_some())
        {
            Some(other) if !self.cut[leader][other] => Health::Healthy,
            _ => Health::Disconnected,
        };
        let (kind, id, context) =
            match rejoin::next_step(running.stages.apply.applier().cluster(), &request, health) {
                Ok(Step::Add(new)) => (
                    ConfChangeType::ConfChangeAddLearnerNode,
                    new.id,
                    ConfChangeContext::for_member(&new),
                ),
                Ok(Step::Remove(id)) => (ConfChangeType::ConfChangeRemoveNode, id, String::new()),
                Ok(Step::SetUrls(id)) => {
                    let member = ClusterMember {
                        id,
                        peer_urls: request.peer_urls,
                        ..ClusterMember::default()
                    };
                    (ConfChangeType::ConfChangeUpdateNode, id, member.to_json())
                }
                // A leader that has not applied the latest changes may know an earlier ID. Production reads linearizably.
                Ok(Step::Done(id)) if !self.model.is_removed(id) => {
                    self.take_new_id(member_index, id);
                    return true;
                }
                _ => return true,
            };
        self.change(leader, kind, id, context);
        true
    }

    fn take_new_id(&mut self, member_index: usize, id: u64) {
        let member = &mut self.members[member_index];
        if lost_log::set_aside(&member.faulty_disk, &member.config).is_ok() {
            (member.id, member.rejoin, member.suspect_since, member.copy) = (id, None, None, None);
            (
                member.flipped,
                member.flipped_in_log,
                member.went_back,
                member.faulted,
            ) = (false, false, false, false);
        }
    }
}
