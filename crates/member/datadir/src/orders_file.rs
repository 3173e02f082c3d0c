//! The file `orders` of a member with `--join`, or of a late founder. See `docs/reference/formats/join.md`.

use std::io::{self, ErrorKind};
use std::path::Path;

use ferrite_lifecycle::record::Record;
use ferrite_membership::ClusterId;

use crate::disk::Disk;
use crate::files::ORDERS_FILE;
use crate::{DataDir, record_file};

/// Returns what a member directory records for this cluster.
///
/// # Errors
/// The I/O error.
pub fn read(disk: &Disk, member_dir: &Path, cluster_id: ClusterId) -> io::Result<Record> {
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

/// Replaces the file. This blocks.
///
/// # Errors
/// The I/O error.
pub fn write(disk: &Disk, data_dir: &DataDir, record: &Record) -> io::Result<()> {
    record_file::write(
        disk,
        &data_dir.member_dir().join(ORDERS_FILE),
        record,
        data_dir.no_fsync,
    )
}

/// Returns the record of a member directory on the real disk, whatever its cluster is, if it is readable.
pub fn peek(member_dir: &Path) -> Option<Record> {
    record_file::read(&Disk::real(), &member_dir.join(ORDERS_FILE)).ok()?
}

/// Records in the directory of a stopped member that its volume is from a backup. Without a readable file, this does nothing.
///
/// # Errors
/// The I/O error.
pub fn mark_restored(member_dir: &Path) -> io::Result<()> {
    let Some(mut record) = peek(member_dir) else {
        return Ok(());
    };
    record.is_restored = true;
    record_file::write(&Disk::real(), &member_dir.join(ORDERS_FILE), &record, false)
}

/// Writes the file of a member whose cluster replaces the old one.
///
/// # Errors
/// The I/O error.
pub fn write_recovered(
    disk: &Disk,
    old_member_dir: &Path,
    new_member_dir: &Path,
    old_cluster_id: ClusterId,
    new_cluster_id: ClusterId,
) -> io::Result<()> {
    let old = read(disk, old_member_dir, old_cluster_id)?;
    let mut record = Record {
        cluster_id: new_cluster_id,
        orders: old.orders.after_recovery(old_cluster_id),
        ..Record::default()
    };
    if let Some(recovery) = &old.promised {
        record.orders.note_recovery(recovery);
    }
    record_file::write(disk, &new_member_dir.join(ORDERS_FILE), &record, false)
}
