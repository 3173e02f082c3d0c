//! Replaces a database that a start cannot open. The log stays, so the member keeps its ID and its promises.
//!
//! A crash at any point leaves either the repaired member, or one whose database is damaged or missing and is repaired again.

use ferrite_datadir::disk::Disk;
use ferrite_datadir::log_position::term_of;
use ferrite_lifecycle::{Topic, Wait, repair as rules};
use ferrite_membership::{Cluster, ClusterId};
use ferrite_node::pacing::constants::ZEROING_PAUSE;
use ferrite_node::recovery::error::io;
use ferrite_node::recovery::recover::{membership_from_log, with_wal_repair};
use ferrite_node::{Config, StartError};
use ferrite_peer::SnapshotRequest;
use ferrite_proto::raftpb::{HardState, Message};
use ferrite_proto::{LogIndex, MemberId, walpb};
use ferrite_wal::Wal;

use super::Donors;
use super::fetch::{Fetch, metadata_of, other_members};
use super::repairer::report_replacement;
use crate::Supervisor;

/// The result of one attempt.
#[derive(Debug)]
pub enum AtStart {
    /// Another database is in place.
    Repaired,
    /// A later attempt may succeed.
    Wait(Wait),
    /// No other member of Ferrite is known, or the repair is switched off.
    NoHelp(Wait),
}

/// Makes one attempt to repair the database of a member that is not running. This blocks.
///
/// # Errors
/// The log is damaged too, or a file cannot be written.
pub fn at_start(
    disk: &Disk,
    config: &Config,
    supervisor: &Supervisor,
    donors: &dyn Donors,
) -> Result<AtStart, StartError> {
    let (files, dir) = (config.files(), config.wal_dir());
    let replacement = disk.replacement_database(&files);
    let exists = |path| disk.exists(path).map_err(io("open", path));
    if !exists(&files.database)? && exists(&replacement)? {
        // A crash has interrupted `Disk::install_fetched`.
        disk.rename(&replacement, &files.database)
            .map_err(io("rename", &replacement))?;
        return Ok(AtStart::Repaired);
    }
    if !config.maintenance.auto_repair {
        return Ok(AtStart::NoHelp(rules::disabled()));
    }
    ferrite_node::recovery::recover::settle_log(disk, config)?;
    let newest = || Wal::newest_valid_snapshot_on(&**disk.fs(), &dir);
    let record = with_wal_repair(disk, &dir, newest)?.unwrap_or_default();
    let (request, cluster) = read_log(disk, config, &record)?;
    // The record has only the IDs of the members. Their URLs are in its `.snap` file, which may be lost too.
    let own_id = request.member_id;
    let mut ids = (record.conf_state.iter()).flat_map(|it| it.voters.iter().chain(&it.learners));
    if ids.any(|id| *id != own_id && cluster.member(*id).is_none() && !cluster.is_removed(*id))
        && other_members(supervisor, &cluster, own_id).is_empty()
    {
        return Ok(match config.join {
            Some(_) => AtStart::Wait(rules::failed("no other member answers at --join")),
            None => AtStart::NoHelp(rules::lacks_peer_urls()),
        });
    }
    let fetch = Fetch {
        disk,
        config,
        supervisor,
        donors,
        request,
        topic: Topic::Start,
        majority: Vec::new(),
    };
    let message = match fetch.run(&cluster, &[]) {
        Ok(message) => message,
        Err(none) if none.is_final => return Ok(AtStart::NoHelp(none.wait)),
        Err(none) => return Ok(AtStart::Wait(none.wait)),
    };
    extend_log(disk, config, &record, &message)?;
    disk.install_fetched(&files)
        .map_err(io("rename over the database", &files.fetched_database()))?;
    report_replacement(disk, config);
    Ok(AtStart::Repaired)
}

/// Returns the request for a database from which the log can continue, and the members that the log names.
fn read_log(
    disk: &Disk,
    config: &Config,
    record: &walpb::Snapshot,
) -> Result<(SnapshotRequest, Cluster), StartError> {
    let log = Wal::read_on(&**disk.fs(), &config.wal_dir(), record)?;
    let request = SnapshotRequest {
        cluster_id: ClusterId(log.metadata.cluster_id),
        member_id: log.metadata.node_id,
        index: record.index,
    };
    let empty = Cluster {
        max_learners: config.max_learners,
        ..Cluster::default()
    };
    Ok((
        request,
        membership_from_log(disk, config, record, &log.entries, LogIndex::MAX, &empty)?,
    ))
}

/// Makes the log cover the database that came with `message`, which has its sender's term.
fn extend_log(
    disk: &Disk,
    config: &Config,
    record: &walpb::Snapshot,
    message: &Message,
) -> Result<(), StartError> {
    let (metadata, dir) = (metadata_of(message), config.wal_dir());
    let options = disk.wal_options(&config.directory(), ZEROING_PAUSE);
    let (mut wal, log) = with_wal_repair(disk, &dir, || Wal::open(&dir, record, options.clone()))?;
    let mut state = log.hard_state;
    if message.term > state.term {
        // A leader of an earlier term may have other entries. It must not count this member's as copies of its own.
        state = HardState {
            term: message.term,
            vote: MemberId::NONE,
            ..state
        };
    }
    wal.save(Some(&state), &[], true)?;
    if metadata.index == record.index
        || term_of(&log.entries, metadata.index) == Some(metadata.term)
    {
        return Ok(());
    }
    // As after a snapshot from the leader, the log continues after the database.
    disk.snap_dir(&config.snap_dir())
        .save(&message.snapshot.clone().unwrap_or_default())?;
    wal.save_snapshot(&walpb::Snapshot {
        index: metadata.index,
        term: metadata.term,
        conf_state: metadata.conf_state,
    })?;
    Ok(wal.save(
        Some(&HardState {
            commit: metadata.index,
            ..state
        }),
        &[],
        true,
    )?)
}
