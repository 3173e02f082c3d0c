//! The state that the apply stage publishes for other threads: membership, alarms and the applied position.

use std::sync::Arc;

use ferrite_apply::{Alarms, AppliedPosition, Applier};
use ferrite_injected_bugs::invariant;
use ferrite_membership::Cluster;
use ferrite_proto::etcdserverpb::{AlarmMember, AlarmType};
use parking_lot::RwLock;
use tokio::sync::Notify;

/// Copies for readers. The apply thread owns the state itself.
pub struct AppliedState {
    cluster: RwLock<Arc<Cluster>>,
    alarms: RwLock<Arc<Alarms>>,
    position: RwLock<AppliedPosition>,
    /// Signalled when a database was installed. The requests that it contains get no answer.
    pub(crate) installed: Notify,
}

impl AppliedState {
    /// The state at the start of the member.
    pub fn new(applier: &Applier) -> Self {
        AppliedState {
            cluster: RwLock::new(Arc::new(applier.cluster().clone())),
            alarms: RwLock::new(Arc::new(applier.alarms().clone())),
            position: RwLock::new(applier.progress()),
            installed: Notify::new(),
        }
    }

    pub(crate) fn set_cluster(&self, cluster: Arc<Cluster>) {
        *self.cluster.write() = cluster;
    }

    pub(crate) fn set_alarms(&self, alarms: Alarms) {
        *self.alarms.write() = Arc::new(alarms);
    }

    pub(crate) fn set_position(&self, position: AppliedPosition) {
        let before = std::mem::replace(&mut *self.position.write(), position);
        invariant!(
            before.index <= position.index,
            "the applied position goes back from {before:?} to {position:?}"
        );
    }

    /// The membership.
    pub fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.cluster.read())
    }

    /// The alarms of one kind; of all kinds for `None`.
    pub fn alarms(&self, kind: AlarmType) -> Vec<AlarmMember> {
        self.alarms.read().list(kind)
    }

    /// The index and term of the last applied entry.
    pub fn position(&self) -> AppliedPosition {
        *self.position.read()
    }
}
