//! `verify --accept-damage`: builds a new database from what is sound in a damaged one. See `docs/recover/damage.md`.
//!
//! 1. `source` chooses a commit whose users and roles are whole, and that the `log` continues.
//! 2. Its revisions are copied to a `draft`. `indexed` or `unindexed` fills the holes. A put whose value is lost stays as a
//!    placeholder, so that it still hides the older values of its key.
//! 3. `replay` applies the rest of the log, and deletes the keys whose value is unknown.
//! 4. The draft is compacted at a raised revision, and restored like a snapshot. `old_log` records where the replaced log ended.
//! 5. [`swap`] keeps the old files and installs the new ones. Until then no old file is changed.

pub(crate) mod draft;
pub mod error;
mod indexed;
pub(crate) mod log;
pub(crate) mod old_log;
pub(crate) mod replay;
mod report;
mod source;
pub mod swap;
mod unindexed;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use ferrite_bolt::{DiskFile, salvage};
use ferrite_membership::{Cluster, ClusterId};
use ferrite_proto::MemberId;
use ferrite_wal::Wal;
use ferrite_wal::names::snap_db_name;

use crate::error::Error;
use crate::restore::{HASH_BYTES, SECTOR_BYTES, random_token};
use draft::{Draft, end_history};
use error::SalvageError;
use log::Log;
use old_log::LogPosition;
use report::Report;
use source::Source;
use swap::{Staging, Target};

/// The revision is raised by this much, as by `backup restore`: more than any hole has held.
const REVISION_BUMP: u64 = 1_000_000_000;

/// Replaces a damaged database by what can be saved of it, or finishes an interrupted replacement. Returns the lines to print.
///
/// # Errors
/// The salvage is refused, or a file operation failed.
pub fn run(target: &Target, timeout: Duration) -> Result<Vec<String>, SalvageError> {
    let _alone = target.lock()?;
    if let Some(kept) = target.resume()? {
        return Ok(report::summary(&kept)?);
    }
    // This lock keeps a member from starting until the new files are installed.
    let locked = DiskFile::open(&target.database, true, |waited| {
        timeout.is_zero() || waited < timeout
    })?;
    let (file, commits) = salvage::open(Box::new(locked))?;
    let log = target.wal_dir.as_deref().map(Log::read).transpose()?;
    let mut report = Report::default();
    let source = Source::choose(&file, &commits, &target.index, log.as_ref(), &mut report)
        .map_err(|refusal| {
            uninstalled_database(target).map_or(refusal, SalvageError::Uninstalled)
        })?;

    let staging = Staging::create(target)?;
    let token = random_token();
    let draft = Draft::create(&staging.draft(), &token)?;
    let lease_holes = source.copy(&draft, log.as_ref(), &mut report)?;
    let applier = replay::run(
        &draft,
        log.as_ref(),
        &target.database,
        &lease_holes,
        &mut report,
    )?;
    let (cluster, applied) = (applier.cluster().clone(), applier.progress());
    let revision = end_history(&applier, REVISION_BUMP, || draft.commit_if_due())?;
    drop(applier);
    draft.close()?;
    report.note(format!("the new database begins at revision {revision}"));
    match &log {
        Some(log) => {
            let applied = (applied.term, applied.index);
            let old_log =
                LogPosition::of(&target.member_dir(), log, applied, report.last_revision)?;
            let cluster_id = restore(&staging, cluster, log.member_id, token, &mut report)?;
            old_log.write(&staging.new_data_dir().join("member"), cluster_id)?;
        }
        None => {
            if file.size() % SECTOR_BYTES == HASH_BYTES {
                append_hash(&staging.draft()).map_err(Error::io("write", &staging.draft()))?;
            }
            report.note("the data has a new origin: use it only by etcdutl snapshot restore, with a new --initial-cluster-token");
        }
    }
    report.save(staging.path())?;
    Ok(report::summary(&staging.install()?)?)
}

/// The database that the member has received with its last raft snapshot, if it stopped before it installed that.
fn uninstalled_database(target: &Target) -> Option<PathBuf> {
    let record = Wal::newest_valid_snapshot(target.wal_dir.as_deref()?).ok()??;
    Some(target.database.with_file_name(snap_db_name(record.index))).filter(|path| path.exists())
}

/// Makes a data directory of the draft. The other voters stay members: if they still run, this one must not serve beside them.
/// Returns the new cluster ID.
fn restore(
    staging: &Staging<'_>,
    cluster: Cluster,
    own: MemberId,
    token: String,
    report: &mut Report,
) -> Result<ClusterId, SalvageError> {
    let member = cluster.members.get(&own).ok_or(SalvageError::Membership)?;
    let peer_urls = member.peer_urls.clone();
    let (mut names, mut own_name, mut urls) = (BTreeSet::new(), String::new(), Vec::new());
    for member in cluster
        .members
        .values()
        .filter(|member| member.id == own || !(member.is_learner || member.is_witness()))
    {
        // A member publishes its name at each start, so its ID can stand for a missing or repeated one.
        let name = match member.name.is_empty() || names.contains(&member.name) {
            true => format!("{:x}", member.id),
            false => member.name.clone(),
        };
        urls.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
        if member.id == own {
            own_name.clone_from(&name);
        }
        names.insert(name);
    }
    report.note(match names.len() {
        1 => "the data has a new origin, so the cluster has a new ID. Start the member with its usual flags".to_owned(),
        voters => format!(
            "the data has a new origin, so the cluster has a new ID, and this member waits for a quorum of {voters} voters. If the \
             others are lost, run etcdutl recover; see docs/recover/README.md, \"The quorum is lost\""
        ),
    });
    let restore = staging.restore(own_name, peer_urls, urls.join(","), token);
    restore.run()?;
    Ok(restore.cluster()?.id)
}

/// Ends a file with its hash, as a snapshot does.
fn append_hash(path: &Path) -> std::io::Result<()> {
    let mut file = File::options().read(true).append(true).open(path)?;
    let (mut hash, mut input) = (Context::new(&SHA256), BufReader::new(&file));
    while !input.fill_buf()?.is_empty() {
        hash.update(input.buffer());
        input.consume(input.buffer().len());
    }
    file.write_all(hash.finish().as_ref())?;
    file.sync_all()
}
