//! Removes the files that a repair or a rejoin has replaced and kept.

use ferrite_datadir::disk::Disk;
use ferrite_datadir::files::DAMAGED_SUFFIX;
use ferrite_lifecycle::repair::removes_kept_file;
use ferrite_node::Config;

/// Removes those whose time is over or whose space is needed. Call it only while the member is healthy.
pub(super) fn remove_expired(disk: &Disk, config: &Config, database_bytes: u64) {
    for dir in [config.member_dir(), config.snap_dir(), config.wal_dir()] {
        let names = disk.fs().list(&dir).unwrap_or_default();
        for name in names.iter().filter(|name| name.ends_with(DAMAGED_SUFFIX)) {
            let path = dir.join(name);
            let (age, available) = (
                disk.age(&path).unwrap_or_default(),
                disk.available_bytes(&dir).unwrap_or(u64::MAX),
            );
            let has_database = disk.shares_space(&dir, &config.snap_dir());
            let database_bytes = if has_database { database_bytes } else { 0 };
            if removes_kept_file(age, available, database_bytes, disk.segment_bytes())
                && disk.fs().remove_file(&path).is_ok()
            {
                tracing::info!(path = %path.display(), "removed a damaged file that was kept");
            }
        }
    }
}
