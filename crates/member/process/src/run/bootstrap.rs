//! Runs the start of a member on a thread, and answers on its peer ports meanwhile.

use ferrite_node::StartError;
use ferrite_node::recovery::recover;
use ferrite_supervisor::Supervisor;
use ferrite_supervisor::start_thread::{self, Started};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::error::RunError;
use super::peer_port::{self, PeerEndpoint};
use crate::bootstrap::discovery;
use crate::{allocator, sd_notify};
use ferrite_settings::Config;

/// Returns a member that can run.
pub(super) async fn start(
    config: &Config,
    supervisor: &Supervisor,
    ports: &[PeerEndpoint],
) -> Result<Started, RunError> {
    let (node_config, starting) = (supervisor.config(), supervisor.clone());
    let mut discovered = node_config.clone();
    match &config.discovery {
        Some(meeting) if recover::is_initialized(node_config)? => tracing::warn!(
            "discovery-token" = meeting.token,
            "discovery-endpoints" = ?meeting.endpoints,
            "discovery token is ignored since cluster already initialized; valid logs are found"
        ),
        Some(meeting) if node_config.new_cluster => {
            tracing::info!("Bootstrapping cluster using v3 discovery.");
            discovered.initial_cluster =
                discovery::join(meeting, &node_config.initial_cluster).await?;
        }
        Some(_) | None => {}
    }
    tokio::select! {
        started = on_recovery_thread(move |runtime| start_thread::start(&starting, &discovered, runtime)) => started,
        never = peer_port::answer_while_starting(ports, supervisor) => match never {},
        never = notify_as_spare(supervisor) => match never {},
    }
}

/// Waiting is the normal state of a spare, so its start is complete for systemd.
async fn notify_as_spare(supervisor: &Supervisor) -> std::convert::Infallible {
    supervisor.until_spare().await;
    sd_notify::ready();
    std::future::pending().await
}

/// Runs blocking `work` on a thread of its own, so that a signal can still end the process.
pub(super) async fn on_recovery_thread<T: Send + 'static>(
    work: impl FnOnce(Handle) -> Result<T, StartError> + Send + 'static,
) -> Result<T, RunError> {
    let (runtime, (sender, receiver)) = (Handle::current(), oneshot::channel());
    std::thread::Builder::new()
        .name("recover".into())
        .spawn(move || {
            // The receiver has been dropped if a signal arrived first.
            let _stopping = sender.send(work(runtime));
            allocator::purge();
        })
        .map_err(RunError::Runtime)?;
    match receiver.await {
        Ok(outcome) => Ok(outcome?),
        Err(_) => Err(RunError::Runtime(std::io::Error::other(
            "recovery ended without a result",
        ))),
    }
}
