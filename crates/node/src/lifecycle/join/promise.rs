//! The file `promise`, by which an empty member belongs to at most one new cluster. See `docs/reference/formats/join.md`.

use std::path::PathBuf;

use ferrite_lifecycle::answer::Plan;

use crate::database::disk::Disk;
use crate::database::fault_marker::Marker;
use crate::database::record_file;
use crate::files::PROMISE_FILE;
use crate::recovery::directories;
use crate::recovery::error::io;
use crate::{Config, StartError};

fn path(config: &Config) -> PathBuf {
    config.member_dir().join(PROMISE_FILE)
}

/// Takes the promise of the directory that is mounted. A plan that this process coordinates has no file.
pub(crate) fn load(disk: &Disk, config: &Config) -> Result<(), StartError> {
    let promised: Option<Plan> =
        record_file::read(disk, &path(config)).map_err(io("read", &path(config)))?;
    let plan = &mut config.presence.join.lock().plan;
    *plan = promised.or(plan.take().filter(|it| it.coordinator == config.name));
    Ok(())
}

/// Makes a promise durable. The next attempt states it.
pub(crate) fn give(disk: &Disk, config: &Config, plan: &Plan) -> Result<(), StartError> {
    directories::check_writable(disk, config)?;
    directories::create(disk, config)?;
    record_file::write(disk, &path(config), plan, config.no_fsync)
        .map_err(io("write", &path(config)))
}

/// Ends the promise or the plan.
pub(crate) fn release(disk: &Disk, config: &Config) -> Result<(), StartError> {
    config.presence.join.lock().plan = None;
    Marker::at(disk, path(config))
        .remove()
        .map_err(io("remove the file", &path(config)))
}
