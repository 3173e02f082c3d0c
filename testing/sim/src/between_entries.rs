//! Checks what clients can see of a member between any two entries of a batch: all of it belongs to the published position.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ferrite_apply::{AuthView, LeaseView};
use ferrite_mvcc::Store;
use ferrite_node::stage::apply::ApplyStage;
use ferrite_node::state::publisher::Publisher;
use ferrite_node::state::tokens::{TokenContext, TokenLookup};
use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::AlarmType;

use crate::model::{Model, Visible};
use crate::world::Token;

/// The handles through which the serving threads read while the apply stage runs.
pub(crate) struct ClientView {
    store: Arc<Store>,
    leases: LeaseView,
    auth: AuthView,
    published: Publisher,
}

impl ClientView {
    pub(crate) fn of(stage: &ApplyStage) -> Self {
        let applier = stage.applier();
        ClientView {
            store: Arc::clone(applier.store()),
            leases: applier.lessor().view(),
            auth: applier.auth().view().clone(),
            published: stage.publisher().clone(),
        }
    }

    /// The published index.
    pub(crate) fn index(&self) -> LogIndex {
        self.published.state.position().index
    }

    /// Checks that no token is accepted after the entry that ends it.
    pub(crate) fn check_tokens(
        &self,
        model: &Model,
        tokens: &[&Token],
        now: Instant,
    ) -> Result<(), String> {
        let (applied, auth) = (self.index(), self.auth.state());
        let here = TokenContext {
            applied,
            auth: &auth,
            committed: applied,
            quorum_confirmed: true,
        };
        let outlives = |token: &&&Token| {
            let lookup = || (self.published.tokens).lookup(&token.prefix, token.index, here, now);
            model
                .auth()
                .token_ended(&token.user, token.entry, applied.0)
                && lookup() != TokenLookup::Invalid
        };
        match tokens.iter().find(outlives) {
            Some(token) => Err(format!(
                "accepts {token:?} at index {applied}, after its end"
            )),
            None => Ok(()),
        }
    }

    /// Checks the revision, the leases, the alarms, the rights and the members.
    pub(crate) fn check(&self, model: &Model) -> Result<(), String> {
        let (index, state) = (self.index().0, &self.published.state);
        let Some(wanted) = model.visible_at(index) else {
            return Ok(());
        };
        let leases = self.leases.ids();
        let found = Visible {
            revision: self.store.current_revision(),
            leases: leases.len(),
            alarms: state.alarms(AlarmType::None).len(),
            auth: (self.auth.enabled(), self.auth.revision()),
        };
        if found != wanted {
            return Err(format!(
                "shows {found:?} at index {index}, must be {wanted:?}"
            ));
        }
        // The leader lists the leases that have a deadline.
        let mut listed = self.published.leases.ids();
        listed.sort_unstable();
        if listed != leases {
            return Err(format!(
                "has leases {leases:?} at index {index}, and deadlines for {listed:?}"
            ));
        }
        let cluster = state.cluster();
        let members = cluster.members.values().map(|it| (it.id, it.is_learner));
        let members: BTreeMap<_, _> = members.collect();
        match model.members_at(index) {
            Some(wanted) if *wanted != members => Err(format!(
                "shows members {members:x?} at index {index}, must be {wanted:x?}"
            )),
            _ => Ok(()),
        }
    }
}
