//! Runs the production code of `etcdutl snapshot restore` and `etcdutl recover` for a simulated disk.
//!
//! That code uses links and locks of a real file system. So it runs in a temporary directory, and the files are copied both ways.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ferrite_datadir::disk::Disk;
use ferrite_membership::ClusterId;
use ferrite_mvcc::schema::{Bucket, Revision};
use ferrite_node::Config;
use ferrite_peer::BoxError;
use ferrite_proto::mvccpb::KeyValue;
use ferrite_salvage::recover::{Directories, Recovery, Settings};
use ferrite_salvage::restore::{Output, Restore};
use ferrite_wal::Wal;
use ferrite_wal::fs::{Fs as _, OpenMode};
use ferrite_wal::memfs::MemFs;
use prost::Message as _;
use tempfile::TempDir;

/// The revisions that a recovery skips.
pub(super) const BUMP_REVISION: u64 = 1_000;
/// The directories of a member.
pub(super) const PARTS: [&str; 3] = ["member", "member/snap", "member/wal"];

/// A directory in memory, where the system has one. Syncs take no time there.
fn scratch() -> std::io::Result<TempDir> {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())
}

fn output(disk: &Disk) -> Output {
    Output {
        segment_bytes: disk.segment_bytes(),
        logs: false,
    }
}

/// Copies a real data directory to an empty simulated disk.
fn import(from: &Path, disk: &Disk, config: &Config) -> std::io::Result<()> {
    for part in PARTS {
        let to = config.data_dir.join(part);
        disk.fs().create_dir_all(&to)?;
        let mut entries = from.join(part).read_dir()?.collect::<Result<Vec<_>, _>>()?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries.iter().filter(|it| it.path().is_file()) {
            let file = disk
                .fs()
                .open(&to.join(entry.file_name()), OpenMode::Create)?;
            file.write_at(0, &fs::read(entry.path())?)?;
            file.sync()?;
        }
        to.ancestors().try_for_each(|dir| disk.fs().sync_dir(dir))?;
    }
    Ok(())
}

/// Restores a snapshot whose only key is the number of its revision.
pub(super) fn restore(
    disk: &Disk,
    config: &Config,
    token: &str,
    revision: i64,
) -> Result<(), BoxError> {
    let scratch = scratch()?;
    let [snapshot, index, data_dir] =
        ["snapshot", "index", "data"].map(|it| scratch.path().join(it));
    let pair = KeyValue {
        key: revision.to_string().into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        ..KeyValue::default()
    };
    let engine = Disk::real().open_database(&snapshot, index, config.database_options())?;
    let mut tx = engine.db().begin_write()?;
    tx.put(
        Bucket::Key.name().as_bytes(),
        &Revision::new(revision, 0).encode(),
        &pair.encode_to_vec(),
    )?;
    tx.commit()?;
    let restore = Restore {
        snapshot,
        name: config.name.clone(),
        wal_dir: data_dir.join("member/wal"),
        data_dir,
        initial_cluster: config.initial_cluster.clone(),
        token: token.to_owned(),
        peer_urls: config.peer_urls.clone(),
        skip_hash_check: true,
        is_prepared: false,
        bump_revision: 0,
        now: None,
        output: output(disk),
    };
    restore.run()?;
    Ok(import(&restore.data_dir, disk, config)?)
}

/// Recovers the member on `old` to an empty disk. Returns the ID of the new cluster.
pub(super) fn recover(
    old: &MemFs,
    disk: &Disk,
    config: &Config,
    token: &str,
) -> Result<ClusterId, BoxError> {
    let scratch = scratch()?;
    for part in PARTS {
        let (from, to) = (config.data_dir.join(part), scratch.path().join(part));
        fs::create_dir(&to)?;
        for name in old.list(&from)? {
            old.content(&from.join(&name))
                .map_or(Ok(()), |bytes| fs::write(to.join(&name), bytes))?;
        }
    }
    let recovery = Recovery {
        settings: Settings {
            name: config.name.clone(),
            peer_urls: config.peer_urls.clone(),
            bump_revision: BUMP_REVISION,
        },
        token: token.to_owned(),
        output: output(disk),
        timeout: Duration::ZERO,
    };
    recovery.run(&Directories {
        data: scratch.path().to_owned(),
        wal: None,
    })?;
    import(scratch.path(), disk, config)?;
    let metadata = Wal::read_metadata(&scratch.path().join("member/wal"));
    Ok(ClusterId(
        metadata.ok_or("the new log has no metadata")?.cluster_id,
    ))
}
