//! Collects the answers that the apply stage gives in the middle of a batch. They reach their clients before its other effects.

use std::sync::mpsc::{Receiver, Sender, channel};

use ferrite_apply::AppliedPosition;
use ferrite_node::stage::apply::{Effects, Outlet};
use ferrite_node::state::ProposalResult;
use ferrite_node::state::watch_hub::WatchHub;
use ferrite_proto::LogIndex;

/// The outlet for one step.
pub(crate) struct EarlyAnswers {
    hub: WatchHub,
    effects: Sender<Effects<u64>>,
}

impl EarlyAnswers {
    pub(crate) fn new(hub: WatchHub) -> (Self, Receiver<Effects<u64>>) {
        let (effects, receiver) = channel();
        (EarlyAnswers { hub, effects }, receiver)
    }
}

impl Outlet for EarlyAnswers {
    fn hub(&self) -> &WatchHub {
        &self.hub
    }

    fn answer(&self, answers: Vec<(u64, ProposalResult)>, index: LogIndex) {
        let effects = Effects {
            answers,
            progress: Some(AppliedPosition {
                index,
                ..AppliedPosition::default()
            }),
            ..Effects::default()
        };
        self.effects
            .send(effects)
            .expect("the step has its receiver");
    }
}
