//! The cluster version and downgrades: the leader's decision, and the storage version of every member's database. A
//! real member requests the versions of the others over HTTP. Here, the versions of all reachable members are
//! known. Everything else is the production code.

use ferrite_membership::{Version, version_policy};
use ferrite_node::background::versions::{
    detect_storage_version, downgrade_request, next_cluster_version_request, next_storage_version,
};
use ferrite_node::config::ETCD_VERSION;
use ferrite_node::stage::apply;
use ferrite_proto::{LogIndex, Term};

use crate::member::name;
use crate::world::{Event, World};

/// Interval between two checks. It is shorter than in production, because simulations are short.
const INTERVAL_US: u64 = 1_000_000;

/// Time after which the leader has usually applied its log.
const APPLY_US: u64 = 20_000;

/// The version of the simulated servers.
pub(crate) fn own() -> Version {
    ETCD_VERSION
        .parse()
        .unwrap_or(version_policy::INITIAL_CLUSTER_VERSION)
}

impl World {
    pub(crate) fn look_at_versions(&mut self, member_index: usize, life: u64) {
        if !self.is_current_run(member_index, life) {
            return;
        }
        let paused = self.members[member_index]
            .paused_until
            .saturating_sub(self.now);
        self.after(paused.max(INTERVAL_US), Event::Versions(member_index, life));
        let Some(running) = self.members[member_index]
            .running
            .as_ref()
            .filter(|_| paused == 0)
        else {
            return;
        };
        let applier = running.stages.apply.applier();
        let cluster = applier.cluster().clone();
        let stored = detect_storage_version(
            applier.store().backend(),
            applier.progress().term != Term::ZERO,
        );
        if running.status.is_leader() {
            let decide = Event::DecideVersion {
                member_index,
                life,
                term: running.status.term(),
                log_end: running.status.last_index(),
            };
            self.after(APPLY_US, decide);
        }
        if let Some(stored) = stored
            && let Ok(Some(next)) = next_storage_version(stored, &cluster)
        {
            self.stats.count("layouts of databases changed");
            self.push_apply(member_index, apply::Input::StorageVersion(next));
        }
    }

    pub(crate) fn decide_version(&mut self, member_index: usize, term: Term, log_end: LogIndex) {
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let applier = running.stages.apply.applier();
        let applied = applier.progress();
        if applied.term != term || applied.index < log_end {
            return;
        }
        let cluster = applier.cluster().clone();
        let versions: Vec<Option<Version>> = (cluster.members.keys())
            .map(|id| {
                let there = self.index_of(*id)?;
                let hears = !self.cut[member_index][there] && !self.cut[there][member_index];
                let runs = hears && self.members[there].running.is_some();
                (there == member_index || runs).then(own)
            })
            .collect();
        match next_cluster_version_request(&cluster, versions) {
            Ok(None) => {}
            Ok(Some((_, request))) => {
                self.stats.count("cluster versions decided");
                self.propose_in_term(member_index, term, request);
            }
            Err(stuck) => self.fail(format!("{}: {stuck}", name(member_index))),
        }
    }

    /// The operator starts a downgrade, or cancels the current one.
    pub(crate) fn downgrade(&mut self) {
        let Some(member_index) = self.some_running() else {
            return;
        };
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let cluster = running.stages.apply.applier().cluster();
        let target = own().downgrade_target();
        let begins = target.filter(|to| version_policy::check_downgrade(cluster, *to).is_ok());
        let what = match (begins, version_policy::active_downgrade(cluster)) {
            (Some(_), _) => "downgrades begun",
            (None, Some(_)) => "downgrades ended",
            (None, None) => return,
        };
        self.stats.count(what);
        self.asks(member_index, downgrade_request(begins));
    }

    /// The operator cancels a downgrade for which a member waits.
    pub(crate) fn cancel_obstructing_downgrade(&mut self) {
        let mut waits = (self.members.iter()).flat_map(|member| member.supervisor.view().waits);
        if waits.any(|wait| wait.reason.contains("downgrade"))
            && self.model.target_version(own()) != own()
            && let Some(member_index) = self.some_running()
        {
            self.stats.count("downgrades ended");
            self.asks(member_index, downgrade_request(None));
        }
    }

    /// Whether the cluster has reached its target version, and all databases the storage version for it.
    pub(crate) fn versions_are_settled(&self) -> bool {
        let to_be = self.model.target_version(own());
        self.model.version() == Some(to_be)
            && self.model.members().keys().all(|id| {
                let running = (self.index_of(*id)).and_then(|at| self.members[at].running.as_ref());
                running.is_some_and(|running| {
                    let applier = running.stages.apply.applier();
                    applier.cluster().version == Some(to_be)
                        && detect_storage_version(applier.store().backend(), true) == Some(to_be)
                })
            })
    }
}
