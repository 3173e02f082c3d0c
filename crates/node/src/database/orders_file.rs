//! The file `orders` of a member with `--join`. See `docs/reference/formats/join.md`.

use std::io::{self, ErrorKind};
use std::path::Path;

use super::disk::Disk;
use super::record_file;
use crate::config::Config;
use crate::files::ORDERS_FILE;
use crate::join_state::Record;

/// Returns what a member directory records for this cluster.
pub(crate) fn read(disk: &Disk, member_dir: &Path, cluster_id: u64) -> io::Result<Record> {
    let path = member_dir.join(ORDERS_FILE);
    let found: Option<Record> = match record_file::read(disk, &path) {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            tracing::warn!(path = %path.display(), "the orders file is damaged; the member takes the cluster's size from the others");
            None
        }
        found => found?,
    };
    Ok(found
        .filter(|it| it.cluster_id == cluster_id)
        .unwrap_or(Record {
            cluster_id,
            ..Record::default()
        }))
}

/// Changes the record of a running member, which states it once it is durable. This blocks.
///
/// # Errors
/// The I/O error.
pub fn update(disk: &Disk, config: &Config, change: impl FnOnce(&mut Record)) -> io::Result<()> {
    let _writing = config.presence.orders_file.lock();
    let before = config.presence.join.lock().record.clone();
    let mut record = before.clone();
    change(&mut record);
    if record != before {
        record_file::write(
            disk,
            &config.member_dir().join(ORDERS_FILE),
            &record,
            config.no_fsync,
        )?;
        config.presence.join.lock().record = record;
    }
    Ok(())
}

/// Writes the file of a member whose cluster replaces the old one.
///
/// # Errors
/// The I/O error.
pub fn write_recovered(
    disk: &Disk,
    old_member_dir: &Path,
    new_member_dir: &Path,
    old_cluster_id: u64,
    new_cluster_id: u64,
) -> io::Result<()> {
    let record = Record {
        cluster_id: new_cluster_id,
        orders: read(disk, old_member_dir, old_cluster_id)?
            .orders
            .after_recovery(old_cluster_id),
        ..Record::default()
    };
    record_file::write(disk, &new_member_dir.join(ORDERS_FILE), &record, false)
}
