//! The file `promise`, by which an empty member belongs to at most one new cluster. See `docs/reference/formats/join.md`.

use std::path::PathBuf;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::files::PROMISE_FILE;
use ferrite_datadir::record_file;
use ferrite_lifecycle::answer::Plan;
use ferrite_node::recovery::directories;
use ferrite_node::recovery::error::io;
use ferrite_node::{Config, StartError};

fn path(config: &Config) -> PathBuf {
    config.member_dir().join(PROMISE_FILE)
}

/// Reads the promise of the directory that is mounted.
pub(crate) fn load(disk: &Disk, config: &Config) -> Result<Option<Plan>, StartError> {
    record_file::read(disk, &path(config)).map_err(io("read", &path(config)))
}

/// Makes a promise durable. The next attempt states it.
pub(crate) fn give(disk: &Disk, config: &Config, plan: &Plan) -> Result<(), StartError> {
    directories::check_writable(disk, config)?;
    directories::create(disk, config)?;
    record_file::write(disk, &path(config), plan, config.no_fsync)
        .map_err(io("write", &path(config)))
}

/// Ends the promise.
pub(crate) fn release(disk: &Disk, config: &Config) -> Result<(), StartError> {
    Marker::at(disk, path(config))
        .remove()
        .map_err(io("remove the file", &path(config)))
}
