//! The parts of an attempt that only a member with `--join` has.

use ferrite_lifecycle::answer::{Answers, Plan, Starting};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::join::bootstrap::{self, Step};
use ferrite_lifecycle::join::moves::{closed_routes, first_routes};
use ferrite_lifecycle::join::replacement::{Replacement, rivals};
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;

use super::{Attempt, Start};
use crate::database::orders_file;
use crate::lifecycle::join::promise;
use crate::recovery::directories;
use crate::recovery::error::io;
use crate::recovery::recover;
use crate::{StartError, hex};

impl Start<'_> {
    /// States that the data directory has a log, with this identity if that is known.
    pub(super) fn state_log(&self, identity: Option<Identity>) {
        self.config.presence.set_starting(Starting {
            joiner: self.config.joiner(identity),
            ..Starting::default()
        });
    }

    /// Asks all members in reach.
    pub(super) fn search(&self, identity: Option<Identity>) -> Answers {
        let answers = self.members.search(self.config.search(identity));
        let presence = &self.config.presence;
        let mut state = presence.join.lock();
        let rival =
            rivals(&answers, state.sees_rivals).and_then(|(_, url)| answers.get(url)?.cluster_id());
        state.sees_rivals = rival.is_some();
        drop(state);
        // Members of the old cluster would follow this one to the recovered cluster, and stop at their next election.
        let mut published = answers.clone();
        published.retain(|_, it| rival.is_none() || it.cluster_id() != rival);
        presence.note_answers(&published, identity.map(|it| it.cluster_id));
        answers
    }

    /// Takes the step of an empty member towards a new cluster. Returns `None` if it must enter one that exists.
    pub(super) fn bootstrap(&self, answers: &Answers) -> Result<Option<Attempt>, StartError> {
        let (disk, config) = (self.disk, self.config);
        let Some(own) = config.joiner(None) else {
            return Ok(None);
        };
        let order = self.members.order_to_bootstrap();
        let mut state = config.presence.join.lock();
        state.has_seen_cluster |= answers.values().any(|it| it.running().is_some());
        let step = match bootstrap::decide(&own, order.filter(|_| !state.has_seen_cluster), answers)
        {
            Step::Wait(_) if state.has_seen_cluster && own.plan.is_none() => return Ok(None),
            step => step,
        };
        state.data_at = match &step {
            Step::Enter(url) if own.plan.is_none() => Some(url.clone()),
            _ => None,
        };
        drop(state);
        match step {
            Step::Enter(_) => return Ok(None),
            // The volume was mounted during the questions.
            _ if self.has_log()? => {}
            Step::Wait(wait) => return Ok(Some(Attempt::Waits(wait))),
            Step::Propose(plan) => {
                directories::check_writable(disk, config)?;
                config.presence.join.lock().plan = Some(plan);
            }
            Step::Promise(plan) => promise::give(disk, config, &plan)?,
            Step::Release => promise::release(disk, config)?,
            Step::Bootstrap(plan) => return self.follow_plan(&plan).map(Some),
        }
        Ok(Some(Attempt::Negotiated))
    }

    fn follow_plan(&self, plan: &Plan) -> Result<Attempt, StartError> {
        let members: Vec<&str> = plan.members.iter().map(|it| it.name.as_str()).collect();
        tracing::info!(
            "cluster-id" = hex(plan.cluster_id),
            ?members,
            "bootstrapping a new cluster"
        );
        self.create_directories()?;
        let cluster = Cluster::from_members(plan.cluster_id, plan.members.clone());
        let own = cluster.member_by_name(&self.config.name).ok_or_else(|| {
            StartError::Config(
                "the file member/promise in the data directory was written under another --name"
                    .into(),
            )
        })?;
        self.enter(&cluster, recover::identity(cluster.id, own.id), true)
    }

    /// Prepares the state of a member that is about to run.
    pub(super) fn prepare_rounds(&self, id: MemberId, cluster: &Cluster) -> Result<(), StartError> {
        let (disk, config, directory) = (self.disk, self.config, self.config.member_dir());
        promise::release(disk, config)?;
        let record = orders_file::read(disk, &directory, cluster.id)
            .map_err(io("read the orders file in", &directory))?;
        let mut state = config.presence.join.lock();
        state.record = record;
        (state.replacement, state.routes) = match state.record.replaced_at {
            Some(_) => (Replacement::Replaced, closed_routes(cluster)),
            None => (
                Replacement::Starting,
                first_routes(cluster, id, &config.peer_urls),
            ),
        };
        Ok(())
    }
}
