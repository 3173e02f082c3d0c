//! Finds a member with a sound database, and fetches it. [`crate::recovery::repair`] installs it.

use std::collections::BTreeSet;
use std::time::Duration;

use ferrite_membership::{Cluster, parse_initial_cluster};
use ferrite_peer::{SnapshotCheck, ask_snapshot_offer, fetch_snapshot};
use ferrite_proto::raftpb::Message;
use futures_util::future::join_all;

use super::kept_files;
use super::space::available_bytes;
use crate::database::disk::Disk;
use crate::database::incoming::Incoming;
use crate::recovery::repair::{self, Need};
use crate::{Config, StartError};

/// Pause before the other members are asked again.
pub const ASK_AGAIN: Duration = Duration::from_secs(1);
/// While a member waits for others, it logs the reason at every attempt with such a number.
pub const LOGGED_ATTEMPTS: u64 = 30;

/// What an operator does if no member can help.
pub const WAY_OUT: &str = "No other member can repair it: there is none, it runs etcd, or its database is damaged too. If the cluster has a quorum \
     without this member, replace it (etcdctl member remove, then add). Otherwise restore a snapshot or a backup, or stop the member and run \
     etcdutl verify, which names the damaged keys and can accept the file as it is";

/// Which of the other members can send a database.
#[derive(Debug, Default)]
pub struct Helpers {
    /// A peer URL and the size of the database of each member that can.
    pub ready: Vec<(String, u64)>,
    /// The errors of those that have not answered.
    pub silent: Vec<String>,
}

/// Asks the other members in `cluster`. If it names none, as the log of a new member, those of `--initial-cluster` are asked.
pub async fn find_helpers(
    config: &Config,
    cluster: &Cluster,
    cluster_id: u64,
    own_id: u64,
) -> Helpers {
    let others = cluster
        .members
        .values()
        .filter(|member| member.id != own_id);
    let mut urls: BTreeSet<String> = others.flat_map(|member| member.peer_urls.clone()).collect();
    if cluster.member(own_id).is_none() {
        let listed = parse_initial_cluster(&config.initial_cluster).unwrap_or_default();
        urls.extend(
            listed
                .into_iter()
                .filter(|(name, _)| *name != config.name)
                .map(|(_, url)| url),
        );
    }
    let offers = join_all(
        urls.iter()
            .map(|url| ask_snapshot_offer(&config.dialer, std::slice::from_ref(url))),
    )
    .await;
    let mut helpers = Helpers::default();
    for (url, offer) in urls.into_iter().zip(offers) {
        match offer {
            Ok(Some(offer)) if !offer.damaged && offer.cluster_id == cluster_id => {
                helpers.ready.push((url, offer.bytes))
            }
            Ok(_) => {}
            Err(error) => helpers.silent.push(format!("{url}: {error}")),
        }
    }
    helpers
}

/// Repairs the database of a member that is not running. With `waits`, it waits for members that do not answer. Returns false if
/// no member can help.
///
/// # Errors
/// The log is damaged too, or a file cannot be written.
pub async fn repair(config: &Config, waits: bool) -> Result<bool, StartError> {
    let disk = Disk::real();
    let need = repair::need(&disk, config)?;
    for attempt in 0.. {
        let Helpers {
            ready,
            silent: mut errors,
        } = find_helpers(
            config,
            &need.cluster,
            need.request.cluster_id,
            need.request.member_id,
        )
        .await;
        for (url, bytes) in ready {
            match fetch(config, &need, &url, bytes).await {
                Ok(message) => {
                    repair::install(&disk, config, &message)?;
                    super::scrub::set_to_now(&config.metrics.repaired_at);
                    tracing::info!(from = url, "kept-as" = %config.files().damaged_database().display(), "repaired the database with that of another member");
                    return Ok(true);
                }
                Err(error) => errors.push(format!("{url}: {error}")),
            }
        }
        if attempt % LOGGED_ATTEMPTS == 0 && !errors.is_empty() {
            tracing::warn!(?errors, "no member has sent a database for the repair");
        }
        if errors.is_empty() || !waits {
            break;
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
    Ok(false)
}

async fn fetch(
    config: &Config,
    need: &Need,
    url: &str,
    bytes: u64,
) -> Result<Message, ferrite_peer::BoxError> {
    kept_files::remove(config, bytes);
    let database = config.database();
    if let (Some(free), Ok(own)) = (available_bytes(&database), std::fs::metadata(&database))
        && (free + 1..free.saturating_add(own.len())).contains(&bytes)
    {
        tracing::warn!(path = %database.display(), "removing the damaged database, because the disk has no room for both");
        std::fs::remove_file(&database)?;
    }
    tracing::info!(from = url, bytes, "fetching the database of another member");
    let check = |message: &Message| -> Box<dyn SnapshotCheck> {
        Box::new(Incoming::new(
            &Disk::real(),
            config,
            need.request.member_id,
            message,
        ))
    };
    fetch_snapshot(
        (&config.dialer, url),
        need.request,
        &config.snap_dir(),
        check,
    )
    .await
}
