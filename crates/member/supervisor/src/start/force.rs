//! `--force-new-cluster`: what is checked before it changes a file, and the record by which it is executed once.

use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::files::FORCED_FILE;
use ferrite_datadir::history_file::read_identity;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_lifecycle::directory::Force;
use ferrite_lifecycle::force::{ForceRefusal, check_force};
use ferrite_lifecycle::succession::{same_urls, urls_of};
use ferrite_membership::ClusterId;
use ferrite_node::recovery::error::io;
use ferrite_node::recovery::recover;
use ferrite_node::{Config, StartError};
use ferrite_wal::Wal;

use super::{Start, survey};
use crate::supervisor::flags_of;

impl Start<'_> {
    /// Refuses the flag if it would take members with writes out of a cluster. Files that cannot be read are left to the recovery.
    pub(super) fn check_force(&self) -> Result<(), StartError> {
        let (disk, config) = (self.disk, self.config);
        let recorded = read_identity(disk, &config.directory()).ok().flatten();
        let view = (disk.open_read_only(&config.database())).and_then(|db| DatabaseView::open(&db));
        let Some(stored) = view.ok().and_then(|it| DatabaseMetadata::read(&it).ok()) else {
            return Ok(());
        };
        let (applied, cluster) = (stored.progress.index, stored.cluster(0));
        let members = cluster.members.len();
        // A restore applies one entry for each member.
        let is_restored =
            applied.0 == members as u64 && recorded.is_none_or(|it| it.history.is_new_restore());
        let refused = |refusal: ForceRefusal| StartError::Config(refusal.to_string());
        if is_restored && members > 1 {
            return Err(refused(ForceRefusal::Restored(members)));
        }
        let logged = || Wal::read_metadata(&config.wal_dir());
        let identity =
            || logged().map(|it| recover::identity(ClusterId(it.cluster_id), it.node_id));
        let Some(own) = recorded.or_else(identity) else {
            return Ok(());
        };
        if config.join.is_some() {
            let record = self.read_record(Some(own))?;
            let entry = cluster.member(own.member_id);
            let is_unlisted = entry.is_some_and(|it| !same_urls(&it.peer_urls, &config.peer_urls));
            if is_unlisted || record.promised.is_some() {
                return Err(refused(ForceRefusal::Outside));
            }
        }
        let others = cluster.members.values().filter(|it| it.id != own.member_id);
        let mut urls = urls_of(others);
        // The database may lack the last changes.
        urls.extend(flags_of(config).iter().flat_map(|it| it.other_urls()));
        urls.retain(|url| !config.peer_urls.contains(url));
        check_force(own, &survey(self.members, &config.peer_urls, &urls)).map_err(refused)
    }

    /// Records `--force-new-cluster` before there is a log, so that no restart applies it to the cluster that this member enters.
    pub(super) fn record_force(&self) -> Result<(), StartError> {
        match force_of(self.disk, self.config)? {
            (marker, Force::Ordered) => marker.write("").map_err(io("write", marker.path())),
            _ => Ok(()),
        }
    }
}

/// Returns the record of `--force-new-cluster` and the state of that flag. Without the flag, the record is removed.
pub(super) fn force_of(disk: &Disk, config: &Config) -> Result<(Marker, Force), StartError> {
    let marker = Marker::at(disk, config.member_dir().join(FORCED_FILE));
    let is_recorded = match disk.exists(marker.path()) {
        // The recovery names an unusable directory more precisely.
        Err(_) if !config.force_new_cluster => false,
        found => found.map_err(io("read", marker.path()))?,
    };
    if is_recorded && !config.force_new_cluster {
        marker
            .remove()
            .map_err(io("remove the file", marker.path()))?;
    }
    Ok((marker, Force::of(config.force_new_cluster, is_recorded)))
}
