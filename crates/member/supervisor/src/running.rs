//! A running member or witness on the real disk and network, and the tasks that look after it.

use std::sync::Arc;
use std::time::Duration;

use ferrite_apply::AppliedPosition;
use ferrite_datadir::disk::Disk;
use ferrite_datadir::history_file::HistoryFile;
use ferrite_lifecycle::Backoff;
use ferrite_lifecycle::answer::Answers;
use ferrite_lifecycle::gate::Gate;
use ferrite_lifecycle::join::search::{Found, Search};
use ferrite_lifecycle::machine::Failure;
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::rejoin::Step;
use ferrite_lifecycle::succession::succeeds_voter;
use ferrite_node::Node;
use ferrite_proto::LogIndex;
use tokio::task::spawn_blocking;

use crate::changes::{self, failure};
use crate::driver::Host;
use crate::observation::{await_witnesses, observe};
use crate::witness::WitnessNode;
use crate::{Supervisor, history, questions, quorum, scrub, search};

#[derive(Clone)]
enum Kind {
    Member(Node),
    Witness(WitnessNode),
}

/// The [`Host`] of a real process. Cheap to clone.
#[derive(Clone)]
pub struct Process {
    /// Its supervisor.
    pub supervisor: Supervisor,
    kind: Kind,
}

impl Process {
    /// The process of a member with data.
    pub fn of_member(supervisor: &Supervisor, node: &Node) -> Process {
        Process {
            supervisor: supervisor.clone(),
            kind: Kind::Member(node.clone()),
        }
    }

    /// The process of a witness.
    pub fn of_witness(witness: &WitnessNode) -> Process {
        Process {
            supervisor: witness.supervisor().clone(),
            kind: Kind::Witness(witness.clone()),
        }
    }

    /// Starts the tasks, which end with the runtime. `has_static_flags` tells whether `--initial-cluster` is the only source of
    /// members at a first start.
    pub fn spawn_tasks(&self, has_static_flags: bool) {
        tokio::spawn(self.clone().run_rounds());
        let supervisor = || self.supervisor.clone();
        match &self.kind {
            Kind::Member(node) => {
                tokio::spawn(history::report(
                    supervisor(),
                    node.clone(),
                    has_static_flags,
                ));
                tokio::spawn(quorum::report(supervisor(), node.clone()));
                tokio::spawn(scrub::run(supervisor(), node.clone()));
            }
            Kind::Witness(_) => self.adopt_history(),
        }
    }

    /// Takes the history from the other members if this one has not seen its beginning. Call it when the member has published itself.
    pub fn adopt_history(&self) {
        let (process, file) = (self.clone(), Arc::clone(self.history()));
        tokio::spawn(history::adopt(self.supervisor.clone(), file, move || {
            process.observe()
        }));
    }

    async fn run_rounds(self) {
        let votes = |seen: &Observation| seen.cluster.voters().any(|it| it.id == seen.id());
        let mut was_voter = votes(&self.observe());
        loop {
            let (pause, seen) = (self.supervisor.round(&self).await, self.observe());
            if votes(&seen)
                && !std::mem::replace(&mut was_voter, true)
                && succeeds_voter(&seen.cluster, seen.id())
            {
                tracing::info!("this member has rejoined the cluster, and votes again");
            }
            let shortest = pause.min(Backoff::FIRST);
            tokio::time::sleep(shortest).await;
            let news = self.supervisor.signals().news.notified();
            let _has_passed = tokio::time::timeout(pause - shortest, news).await;
        }
    }

    pub(crate) fn disk(&self) -> &Disk {
        match &self.kind {
            Kind::Member(node) => node.disk(),
            Kind::Witness(witness) => &witness.disk,
        }
    }

    pub(crate) fn history(&self) -> &Arc<HistoryFile> {
        match &self.kind {
            Kind::Member(node) => node.history().own(),
            Kind::Witness(witness) => witness.history(),
        }
    }

    fn node(&self) -> Result<&Node, Failure> {
        match &self.kind {
            Kind::Member(node) => Ok(node),
            Kind::Witness(_) => Err(failure("a witness does not lead")),
        }
    }

    async fn await_witnesses(&self, goal: LogIndex) {
        if let Kind::Member(node) = &self.kind {
            await_witnesses(node, goal).await;
        }
    }
}

impl Host for Process {
    fn observe(&self) -> Observation {
        match &self.kind {
            Kind::Member(node) => observe(node),
            Kind::Witness(witness) => witness.observe(),
        }
    }

    fn now(&self) -> Duration {
        self.supervisor.uptime()
    }

    fn follow(&self, gate: &Gate) {
        // A witness reads the gate at each message.
        if let Kind::Member(node) = &self.kind {
            node.follow_gate(gate);
        }
    }

    fn end(&self) {
        match &self.kind {
            Kind::Member(node) => node.report_removal(),
            Kind::Witness(witness) => witness.report_removal(),
        }
    }

    async fn search(&self, search: Search, goal: LogIndex) -> Found {
        self.await_witnesses(goal).await;
        search::run(self.supervisor.config(), search).await
    }

    async fn ask(&self, urls: &[String], goal: LogIndex) -> Answers {
        self.await_witnesses(goal).await;
        questions::ask(self.supervisor.config(), urls).await
    }

    async fn execute(
        &self,
        step: Step,
        seen: AppliedPosition,
        purpose: &str,
    ) -> Result<bool, Failure> {
        changes::execute(self.node()?, seen, step, purpose).await
    }

    async fn store(&self) -> Result<Box<Record>, String> {
        let process = self.clone();
        let written = spawn_blocking(move || process.supervisor.write_record(process.disk()));
        written.await.map_err(|stopping| stopping.to_string())?
    }

    async fn confirm_leadership(&self) -> Result<(), Failure> {
        self.node()?.linearizable().await.map(drop).map_err(failure)
    }

    async fn pause(&self) {
        tokio::time::sleep(self.supervisor.config().tick).await;
    }
}
