//! Brings a member's data directory into a state from which it can run: recovers it, creates it, repairs it, or rejoins.

use ferrite_node::background::{rejoin, repair, tasks, versions};
use ferrite_node::database::disk::Disk;
use ferrite_node::recovery::lost_log;
use ferrite_node::recovery::recover::{self, Recovered};
use ferrite_node::{RemoteCluster, StartError};
use tokio::sync::oneshot;

use super::error::RunError;
use super::peer_port::{self, PeerEndpoint};
use crate::bootstrap::discovery;
use crate::config::Config;
use crate::process::allocator;

/// Recovers or creates the member's data. A damaged database is repaired, and with `--auto-rejoin` a lost log is replaced.
pub(super) async fn recover_or_heal(
    config: &Config,
    node: &ferrite_node::Config,
    ports: &[PeerEndpoint],
) -> Result<Recovered, RunError> {
    let initialized = recover::is_initialized(node)?;
    let rejoins =
        node.maintenance.auto_rejoin && config.discovery.is_none() && !node.force_new_cluster;
    if rejoins && !initialized {
        recover::check_initial_cluster(node)?;
        let has_run = lost_log::has_remains(&Disk::real(), node)?;
        if let Some(recovered) = rejoin(config, node, ports, has_run).await? {
            return Ok(recovered);
        }
        if has_run {
            let text = "--auto-rejoin: this member has lost its log, and no member of --initial-cluster has the data. Restore a snapshot or a backup, or delete the data directory to begin again";
            return Err(StartError::Config(text.into()).into());
        }
    }
    let recovered = match bootstrap(config, node, ports, None).await {
        // The members that a new cluster leaves behind must not repair it.
        recovered if !initialized || node.force_new_cluster => return recovered,
        recovered => repair_if_damaged(config, node, ports, recovered).await,
    };
    match recovered {
        Err(RunError::Start(error)) if rejoins && error.is_lost_log() => {
            tracing::error!(%error, "the log of this member is lost; asking the cluster for a new ID");
            rejoin(config, node, ports, true).await?.ok_or(error.into())
        }
        recovered => recovered,
    }
}

/// Repairs the database if `recovered` shows damage. A member that can run without a repair waits for no other member.
async fn repair_if_damaged(
    config: &Config,
    node: &ferrite_node::Config,
    ports: &[PeerEndpoint],
    recovered: Result<Recovered, RunError>,
) -> Result<Recovered, RunError> {
    let failure = match recovered {
        Ok(recovered) if recovered.engine.db().damage().is_some() => None,
        Err(RunError::Start(error)) if error.is_damaged_database() => {
            tracing::error!(%error, "the database is damaged; looking for a member that can repair it");
            Some(error)
        }
        other => return other,
    };
    let is_repaired = tokio::select! {
        repaired = repair::repair(node, failure.is_some()) => repaired?,
        never = peer_port::answer_unready(ports, false) => match never {},
    };
    match failure {
        Some(error) if !is_repaired => {
            tracing::error!("the database is damaged. {}", repair::WAY_OUT);
            Err(error.into())
        }
        _ => bootstrap(config, node, ports, None).await,
    }
}

/// Joins the running cluster, with a new ID if the old one has been in use. Returns `None` if no cluster runs.
async fn rejoin(
    config: &Config,
    node: &ferrite_node::Config,
    ports: &[PeerEndpoint],
    has_run: bool,
) -> Result<Option<Recovered>, RunError> {
    let found = tokio::select! {
        found = rejoin::find_cluster(node, has_run) => found?,
        never = peer_port::answer_unready(ports, !has_run) => match never {},
    };
    (node.presence).set_wait(ferrite_node::presence::Topic::Start, None);
    let Some(remote) = found else {
        return Ok(None);
    };
    lost_log::set_aside(&Disk::real(), node)?;
    let joining = rejoin::joining(node, &remote.cluster);
    bootstrap(config, &joining, ports, Some(remote))
        .await
        .map(Some)
}

/// Recovers or creates the member's data. Recovery reads files and may wait for a lock, so it runs outside the
/// runtime, where a signal can still end the process. `known` is the running cluster, if its members were asked already.
async fn bootstrap(
    config: &Config,
    node_config: &ferrite_node::Config,
    peer_ports: &[PeerEndpoint],
    known: Option<RemoteCluster>,
) -> Result<Recovered, RunError> {
    let initialized = recover::is_initialized(node_config)?;
    if !initialized && config.discovery.is_none() {
        // Check the list of members before waiting for any of them.
        let node_config = node_config.clone();
        on_recovery_thread(move || recover::check_initial_cluster(&node_config)).await?;
    }
    let remote = if initialized || known.is_some() {
        known
    } else {
        // Log unreachable members only when joining a cluster: while a new one bootstraps, they are normal.
        let tell = !node_config.new_cluster;
        let others = other_peer_urls(node_config);
        // The other members may be sending this one the same request, and would wait for the response.
        tokio::select! {
            found = tasks::fetch_remote_cluster(&node_config.dialer, &others, tell) => found,
            never = peer_port::answer_unready(peer_ports, true) => match never {},
        }
    };
    let mut node_config = node_config.clone();
    match &config.discovery {
        Some(meeting) if initialized => tracing::warn!(
            "discovery-token" = meeting.token,
            "discovery-endpoints" = ?meeting.endpoints,
            "discovery token is ignored since cluster already initialized; valid logs are found"
        ),
        Some(meeting) if node_config.new_cluster => {
            tracing::info!("Bootstrapping cluster using v3 discovery.");
            node_config.initial_cluster =
                discovery::join(meeting, &node_config.initial_cluster).await?;
        }
        Some(_) | None => {}
    }
    // As in etcd, a wrong list of members is reported before an incompatible version.
    let (node_config, remote) = on_recovery_thread(move || {
        recover::check_join(&node_config, remote.as_ref())?;
        Ok((node_config, remote))
    })
    .await?;
    if let Some(found) = &remote
        && !node_config.new_cluster
        && !versions::is_compatible_with_cluster(
            &found.cluster,
            &config.node.peer_urls,
            &node_config.dialer,
        )
        .await
    {
        return Err(StartError::Config(
            "incompatible with current running cluster: its version is not one that this program can join, or a downgrade is under way (see etcdctl endpoint status)".into(),
        )
        .into());
    }
    on_recovery_thread(move || {
        recover::create_data_dirs(&node_config)?;
        recover::recover(&node_config, remote)
    })
    .await
}

/// Runs `work` on a thread of its own, because it reads files or resolves names.
async fn on_recovery_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, RunError> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("recover".into())
        .spawn(move || {
            // The receiver has been dropped if a signal arrived first.
            let _nobody = sender.send(work());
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

/// Returns the peer URLs of the other members in `--initial-cluster`.
fn other_peer_urls(config: &ferrite_node::Config) -> Vec<String> {
    config
        .initial_cluster
        .split(',')
        .filter_map(|pair| pair.split_once('='))
        .filter(|(name, _)| name.trim() != config.name)
        .map(|(_, url)| url.trim().to_owned())
        .collect()
}
