//! Reacts to damage in a running member: reports it, and starts the program again if another member can help.
//!
//! The repair itself is a part of the start. So there is one way for it, whether a read, a scrub or a start has found the damage.

use std::os::unix::process::CommandExt as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ferrite_node::background::repair::{self, LOGGED_ATTEMPTS, WAY_OUT};
use ferrite_node::database::damage;
use ferrite_node::database::disk::Disk;
use ferrite_node::database::fault_marker::Marker;
use ferrite_node::{Node, OnFatal, StartError};
use tokio::sync::Notify;

use crate::telemetry::log;

/// Interval between two checks whether a read has met damage.
const POLL: Duration = Duration::from_millis(500);
/// Pause before the other members are asked for help again.
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// Connects the threads of a node, which may fail, with the task that heals it.
#[derive(Default)]
pub(super) struct Healer {
    node: OnceLock<Node>,
    /// Why a thread has ended at a damaged page.
    stopped: OnceLock<String>,
    wake: Notify,
}

impl Healer {
    /// Returns the hook for a thread that cannot continue. It ends the process, unless the member can heal.
    pub(super) fn on_fatal(self: &Arc<Self>) -> OnFatal {
        let healer = Arc::clone(self);
        OnFatal::new(move |reason| match healer.node.get() {
            Some(node) if can_rejoin(node) => {
                tracing::error!(error = reason, "the log of this member is lost");
                restart()
            }
            // The apply thread may replay the log before the node is known here.
            node if node.is_none_or(|node| node.damage().is_some()) => {
                healer.stopped.get_or_init(|| reason);
                healer.wake.notify_one();
            }
            _ => give_up(&reason),
        })
    }

    /// Waits for damage, and then for a member that can repair it. Until then, a member that can go on serves what is sound.
    pub(super) async fn run(self: Arc<Self>, node: Node) {
        self.node.get_or_init(|| node.clone());
        while node.damage().is_none() {
            if let Some(reason) = self.stopped.get() {
                give_up(reason);
            }
            let _elapsed = tokio::time::timeout(POLL, self.wake.notified()).await;
        }
        node.metrics().database_damaged.set(1);
        let reporting = node.clone();
        let described = tokio::task::spawn_blocking(move || report(&reporting))
            .await
            .unwrap_or_default();
        for attempt in 0.. {
            if node.status().is_leader() && attempt % LOGGED_ATTEMPTS == 0 {
                node.transfer_leadership_on_shutdown().await;
            }
            let cluster = node.published().cluster();
            let helpers =
                repair::find_helpers(node.config(), &cluster, node.cluster_id(), node.member_id())
                    .await;
            if !helpers.ready.is_empty() {
                restart();
            }
            match (self.stopped.get(), &helpers.silent[..]) {
                (Some(reason), []) => {
                    give_up(&format!("{reason}. Damaged is {described}. {WAY_OUT}"))
                }
                _ if attempt % LOGGED_ATTEMPTS != 0 => {}
                (_, []) => {
                    tracing::error!(damage = described, "the database is damaged. {WAY_OUT}")
                }
                (_, errors) => tracing::warn!(
                    ?errors,
                    "the repair of the database waits for another member"
                ),
            }
            let _elapsed = tokio::time::timeout(ASK_AGAIN, self.wake.notified()).await;
        }
    }
}

/// Whether the member has marked its log as lost, and a start would give it a new ID.
fn can_rejoin(node: &Node) -> bool {
    let marked = Marker::of(&Disk::real(), node.config())
        .read()
        .ok()
        .flatten();
    node.config().maintenance.auto_rejoin
        && marked.is_some_and(|reason| StartError::LogFault(reason).is_lost_log())
}

/// Logs what is damaged, and leaves the marker for the next start. Returns the description.
fn report(node: &Node) -> String {
    let (Some(found), files) = (node.damage(), node.config().files()) else {
        return String::new();
    };
    if let Err(error) = damage::remember(&Disk::real(), &files, &found) {
        give_up(&format!(
            "page {} of the database is damaged, and {} cannot be written: {error}",
            found.page,
            files.damage_marker().display()
        ));
    }
    let described = match node.engine().view() {
        Ok(view) => damage::describe(view.tx(), view.index(), &found),
        Err(_) => format!("page {}: {}", found.page, found.reason),
    };
    tracing::error!(path = %files.database.display(), damage = described, "found damage in the database");
    described
}

fn give_up(reason: &str) -> ! {
    log::fatal("the member cannot go on", &[("error", reason)])
}

/// Replaces the process by a new run of the program, under the same process ID. For the data, that is the same as a kill.
fn restart() -> ! {
    tracing::warn!("starting again to heal this member");
    log::flush();
    let mut arguments = std::env::args_os();
    let error = match (std::env::current_exe(), arguments.next()) {
        (Ok(program), name) => std::process::Command::new(program)
            .arg0(name.unwrap_or_default())
            .args(arguments)
            .exec(),
        (Err(error), _) => error,
    };
    give_up(&format!(
        "cannot start the program again ({error}); the next start heals this member"
    ))
}
