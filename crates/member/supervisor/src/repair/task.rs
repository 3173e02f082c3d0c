//! Runs the repair of a real member: a task watches for damage, and a thread lives for as long as there is some.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ferrite_lifecycle::repair::Handover;
use ferrite_node::Node;
use ferrite_node::stage::apply::Order;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::AlarmType;
use tokio::runtime::Handle;

use super::{PeerDonors, Repairer, Running, Surroundings, kept_files};
use crate::Supervisor;

/// Interval between two checks for damage, and between two steps of a repair.
const POLL: Duration = Duration::from_millis(100);
/// Interval between two checks of the kept files, and for a volume that was mounted over the data directory.
const DIRECTORIES_INTERVAL: Duration = Duration::from_secs(1);

impl Running {
    /// The current state of a real member.
    pub fn of(node: &Node) -> Running {
        Running {
            id: node.member_id(),
            cluster: node.published().cluster(),
            alarms: node.published().alarms(AlarmType::Corrupt),
            applied: node.applied_index(),
            engine: node.engine(),
            store: Arc::clone(node.store()),
            status: Arc::clone(node.repair_status()),
        }
    }
}

/// Checks regularly that the paths of the member lead to its own directories, and removes the kept files that are due.
/// Ends with the runtime.
async fn watch_directories(node: Node) {
    loop {
        tokio::time::sleep(DIRECTORIES_INTERVAL).await;
        let node = node.clone();
        // A disk that hangs must not stop the runtime, which sends heartbeats.
        let _stopping = tokio::task::spawn_blocking(move || {
            node.check_directories();
            if is_healthy(&node) {
                let database_bytes = node.store().backend().size();
                kept_files::remove_expired(node.disk(), node.config(), database_bytes);
            }
        })
        .await;
    }
}

/// Repairs the database whenever it is damaged. Ends with the runtime.
pub async fn run(supervisor: Supervisor, node: Node) {
    tokio::spawn(watch_directories(node.clone()));
    // The member has started with its own database, so a crash has interrupted the installation of this one.
    let replacement = node.disk().replacement_database(&node.config().files());
    let _absent = node.disk().fs().remove_file(&replacement);
    let (origin, mut handover) = (Instant::now(), Handover::default());
    let mut transfers = ferrite_lifecycle::repair::FailedTransfers::default();
    let mut thread = None::<JoinHandle<()>>;
    loop {
        tokio::time::sleep(POLL).await;
        let is_stalled =
            node.repair_status().lock().stall().is_some() || node.status().is_outvoted();
        let leads_others =
            node.status().is_leader() && node.published().cluster().voters().count() > 1;
        let keeps_member_out = leads_others && node.engine().db().damaged_pages() > 0 && {
            let members = node.transport().stats().members;
            transfers.is_handover_due(
                origin.elapsed(),
                members.iter().map(|it| it.snapshot_send_failures).sum(),
            )
        };
        if handover.is_due(origin.elapsed(), is_stalled, leads_others) || keeps_member_out {
            tracing::warn!("handing over the leadership, because the database is damaged");
            node.order_repair(Order::HandOver);
        }
        if thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            continue;
        }
        let node = node.clone();
        if Running::of(&node).is_damaged() {
            let supervisor = supervisor.clone();
            let donors = PeerDonors::new(&supervisor, Handle::current());
            // A blocking task of the runtime would delay the end of the process.
            let started = std::thread::Builder::new()
                .name("repair".into())
                .spawn(move || repair(&supervisor, &node, &donors));
            thread = started
                .inspect_err(|error| tracing::warn!(%error, "cannot start the repair"))
                .ok();
        }
    }
}

/// Whether the member is sound and has caught up with a leader, so that its files have replaced the kept ones.
fn is_healthy(node: &Node) -> bool {
    let cluster = node.published().cluster();
    let has_published = cluster
        .member(node.member_id())
        .is_some_and(|own| !own.client_urls.is_empty());
    has_published && node.status().leader() != MemberId::NONE && !Running::of(node).is_damaged()
}

/// Returns when the database is sound.
fn repair(supervisor: &Supervisor, node: &Node, donors: &PeerDonors) {
    let (origin, mut repairer) = (Instant::now(), Repairer::default());
    let around = Surroundings {
        disk: node.disk(),
        config: node.config(),
        supervisor,
        donors,
        is_connected: &|id| node.transport().active_since(id).is_some(),
        order: &|order| node.order_repair(order),
        clock: &|| origin.elapsed(),
    };
    loop {
        repairer.step(&Running::of(node), &around);
        if repairer.is_idle() {
            return;
        }
        std::thread::sleep(POLL);
    }
}
