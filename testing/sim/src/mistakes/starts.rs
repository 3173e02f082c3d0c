//! Runs the attempts of a start, and checks what each one has done.

use std::io::Read;

use bytes::Bytes;
use ferrite_datadir::history_file::read_identity;
use ferrite_lifecycle::start::Removal;
use ferrite_membership::Member;
use ferrite_node::StartError;
use ferrite_node::recovery::recover::Recovered;
use ferrite_node::stage::raft::Input;
use ferrite_peer::{BoxError, RevisionsRequest, SnapshotOffer, SnapshotRequest};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message};
use ferrite_supervisor::repair::Donors;
use ferrite_supervisor::start::{Attempt, Start, after_removal};
use prost::Message as _;

use super::{Contents, Outcome, Site, has_key};
use crate::member::name;
use crate::peer_ports::PeerPorts;

/// This simulation damages no database, so a member that asks for one waits for ever, and fails the run.
pub(crate) struct NoDonors;

impl Donors for NoDonors {
    fn offers(&self, urls: &[String]) -> Vec<Result<Option<SnapshotOffer>, BoxError>> {
        urls.iter().map(|_| Err("no donor".into())).collect()
    }

    fn revisions(&self, _: &str, _: &RevisionsRequest) -> Result<Vec<Bytes>, BoxError> {
        Err("no donor".into())
    }

    fn database(&self, _: &str, _: SnapshotRequest) -> Result<(Message, Box<dyn Read>), BoxError> {
        Err("no donor".into())
    }
}

impl Site {
    /// Runs `ask` with the peer ports as the member `at` reaches them, and passes on what their members propose.
    pub(super) fn with_ports<T>(
        &mut self,
        at: usize,
        ask: impl FnOnce(&Site, &PeerPorts<'_>) -> T,
    ) -> T {
        let reaches = |from, to| self.reaches(from, to);
        let mut ports = PeerPorts::new(&self.members, at, &reaches);
        ports.tick = self.tick;
        let result = ask(self, &ports);
        for (leader, proposal) in ports.into_proposals() {
            if let Input::ProposeConfChangeAt { change, .. } = &proposal {
                self.check_removal(leader, change);
            }
            self.push(leader, proposal);
        }
        result
    }

    /// Checks a leader's proposal if it removes a voter for a rejoin.
    fn check_removal(&mut self, leader: usize, change: &ConfChange) {
        let names_successor = change.change_type == ConfChangeType::ConfChangeRemoveNode as i32
            && Member::from_json(&change.context).is_ok_and(|it| it.id != MemberId::NONE);
        let Some(own) = self.running(leader).filter(|_| names_successor) else {
            return;
        };
        let voters = Vec::from_iter(own.cluster().voters().map(|it| it.id));
        if !voters.contains(&change.node_id) {
            return;
        }
        let committed = own.stages.raft.leadership().committed;
        let current = self.members.iter().filter(|it| {
            // A member that has just started has not reported its log yet.
            let log = it.running.as_ref().map(|it| it.stages.raft.core());
            voters.contains(&it.id) && log.is_some_and(|it| it.last_index() >= committed)
        });
        if current.count() <= voters.len() / 2 {
            self.violation = Some(format!(
                "{} removes a voter without a current quorum",
                name(leader)
            ));
        }
        self.stats.count("voters removed for a rejoin");
    }

    pub(super) fn make_attempt(&mut self, at: usize) -> Result<Attempt, StartError> {
        self.members[at].begin_start();
        self.with_ports(at, |site, members| {
            let member = &site.members[at];
            Start {
                supervisor: &member.supervisor,
                disk: &member.faulty_disk,
                config: &member.config,
                members,
                donors: &NoDonors,
            }
            .attempt()
        })
    }

    pub(super) fn attempt(&mut self, at: usize) -> Outcome {
        let attempt = self.make_attempt(at);
        self.machines[at].down_until = self.tick + self.rng.range(1, 6);
        match attempt {
            Ok(Attempt::Started(recovered)) => {
                self.check_start(at, &recovered)
                    .map_err(|harm| format!("{} {harm}", name(at)))?;
                let (seed, now) = (self.rng.draw(), self.now());
                self.members[at].wall_ms += self.tick;
                self.members[at]
                    .run(*recovered, seed, &self.plan, now)
                    .map_err(|error| error.to_string())?;
            }
            Ok(Attempt::Advanced | Attempt::Negotiated | Attempt::Witness(_)) => {}
            Ok(Attempt::Recovers(consent)) => self.recover_survivor(at, consent)?,
            Ok(Attempt::Waits(wait)) => self.machines[at].obstacle = wait.reason,
            Err(error) => {
                self.machines[at].obstacle = error.to_string();
                self.stop(at, 10);
            }
        }
        Ok(())
    }

    fn check_start(&mut self, at: usize, recovered: &Recovered) -> Result<(), &'static str> {
        let contents = self.machines[at].contents.clone();
        if contents.is_copy {
            return Err("runs with the directory of another member");
        }
        // Only `--force-new-cluster` writes a removal without a request ID.
        let is_forged = |entry: &Entry| {
            entry.entry_type == EntryType::EntryConfChange as i32
                && ConfChange::decode(entry.data.clone()).is_ok_and(|it| {
                    it.id == 0 && it.change_type == ConfChangeType::ConfChangeRemoveNode as i32
                })
        };
        let last = recovered.storage.log().iter().last();
        if self.members[at].config.force_new_cluster
            && self.forced != Some(at)
            && last.is_some_and(is_forged)
            && self.is_voter(at, recovered)
        {
            return Err("repeats --force-new-cluster");
        }
        let peer_urls = self.members[at].config.peer_urls.clone();
        if recovered.restarted {
            // A start that has failed may have left a new log.
            if contents.owner != Some(recovered.member_id) {
                let contents = &mut self.machines[at].contents;
                (contents.owner, contents.addresses) = (Some(recovered.member_id), vec![peer_urls]);
                return Ok(());
            }
            let is_listed = contents.addresses.contains(&peer_urls);
            return is_listed.then_some(()).ok_or("runs at an unlisted address");
        }
        if last.is_some()
            && self.members[at].config.maintenance.auto_rejoin
            && !self.joins()
            && self.machines[..self.founders]
                .iter()
                .any(|it| it.contents.has_data)
        {
            return Err("bootstraps beside data");
        }
        let mut running = (0..self.members.len()).filter_map(|at| self.running(at));
        if contents
            .last_key
            .is_some_and(|key| !running.any(|it| has_key(it, &key)))
        {
            return Err("has set the last copy of a write aside");
        }
        self.note(
            at,
            if last.is_some() {
                "bootstraps"
            } else {
                "joins"
            },
        );
        self.machines[at].contents = Contents {
            owner: Some(recovered.member_id),
            addresses: vec![peer_urls],
            ..Contents::default()
        };
        // Two directories that join under one ID before it is published are copies of one disk, which is a known limit.
        // The hidden one may be a founder's directory that has not reached the mark.
        let (config, own) = (&self.members[at].config, recovered.history.identity());
        let mut unmarked = own;
        unmarked.history.mark = None;
        self.machines[at].hidden.take_if(|(fs, _)| {
            let disk = ferrite_datadir::disk::Disk::with_fs(std::sync::Arc::new(fs.clone()), 0);
            read_identity(&disk, &config.directory())
                .is_ok_and(|it| it == Some(own) || it == Some(unmarked))
        });
        Ok(())
    }

    /// Whether the log is that of a voter, and not of a new member that has received the entries of an earlier order.
    fn is_voter(&self, at: usize, recovered: &Recovered) -> bool {
        self.machines[at].contents.has_data
            && recovered
                .applier
                .cluster()
                .voters()
                .any(|it| it.id == recovered.member_id)
    }

    /// A member that has learned of its removal ends, once it knows the cause.
    pub(super) fn end_removed(&mut self, at: usize) {
        let removal = self.with_ports(at, |site, ports| {
            let (member, running) = (&site.members[at], site.running(at)?);
            after_removal(
                &member.faulty_disk,
                &member.supervisor,
                ports,
                running.history.own(),
                running.cluster(),
            )
            .transpose()
        });
        if self.members[at].supervisor.has_promised() {
            self.note(at, "members that left raft for a recovery");
        } else if matches!(removal, Some(Ok(Removal::Replaced))) {
            self.note(at, "directories that returned after a rejoin");
        }
        if removal.is_some() {
            self.stop(at, 1);
        }
    }
}
