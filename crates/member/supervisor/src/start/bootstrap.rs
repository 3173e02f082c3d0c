//! The steps of an empty member with `--join` towards a new cluster.

use ferrite_lifecycle::answer::Plan;
use ferrite_lifecycle::join::bootstrap::Step;
use ferrite_membership::Cluster;
use ferrite_node::recovery::{directories, recover};
use ferrite_node::{StartError, hex};

use super::{Attempt, Start, promise};

impl Start<'_> {
    pub(super) fn bootstrap(&self, step: Step) -> Result<Attempt, StartError> {
        let (disk, config) = (self.disk, self.config);
        match step {
            // The volume was mounted during the questions.
            _ if self.has_log()? => {}
            Step::Enter(_) => {}
            Step::Wait(reason) => return Ok(Attempt::Waits(reason.wait())),
            Step::Propose(plan) => {
                directories::check_writable(disk, config)?;
                self.supervisor.tell(|it| it.planned(Some(plan)));
            }
            Step::Promise(plan) => promise::give(disk, config, &plan)?,
            Step::Release => {
                self.supervisor.tell(|it| it.planned(None));
                promise::release(disk, config)?;
            }
            Step::Bootstrap(plan) => return self.follow_plan(&plan),
        }
        Ok(Attempt::Negotiated)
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
}
