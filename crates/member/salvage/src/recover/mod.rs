//! `recover`: makes a cluster of one from a member that has survived the loss of its quorum. See `docs/recover/README.md`.
//!
//! 1. `survivor` checks the files, and applies the whole log in memory. A dry run ends with its `comparison`.
//! 2. That state is compacted at a raised revision, copied to a draft, and restored like a snapshot with a random token.
//! 3. The files are [swapped](crate::salvage::swap) as by a salvage. The `outcome` is kept beside the old ones.

mod comparison;
mod error;
mod outcome;
mod survivor;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::orders_file::{self, write_recovered};
use ferrite_mvcc::schema::Bucket;
use ferrite_proto::etcdserverpb::{AlarmMember, AlarmType};
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::restore::{Output, Restore};
use crate::salvage::draft::{Draft, end_history};
use crate::salvage::swap::{Staging, Target};
pub use comparison::Comparison;
pub use error::RecoverError;
pub use outcome::Outcome;
pub use survivor::Directories;
use survivor::Survivor;

/// The flags that shape the new cluster. An empty name or list keeps the member's own.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The name of the member.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// The number of revisions to skip.
    pub bump_revision: u64,
}

/// Compares survivors. No file is changed.
///
/// # Errors
/// A member runs, or its files are not sound.
pub fn compare(all: &[Directories], timeout: Duration) -> Result<Comparison, RecoverError> {
    let read = |dirs| Survivor::read(dirs, timeout).map(|survivor| survivor.facts);
    Ok(Comparison::of(
        all.iter().map(read).collect::<Result<_, _>>()?,
    ))
}

/// One order to recover.
pub struct Recovery {
    /// What shapes the new cluster.
    pub settings: Settings,
    /// The token from which the new IDs are derived. No other cluster may have it.
    pub token: String,
    /// How the new files are written.
    pub output: Output,
    /// Longest wait for the lock of the database; zero waits for ever.
    pub timeout: Duration,
}

impl Recovery {
    /// Recovers a member, or finishes an interrupted recovery.
    ///
    /// # Errors
    /// The recovery is refused, or a file operation failed.
    pub fn run(&self, dirs: &Directories) -> Result<Outcome, RecoverError> {
        let kept = recover(dirs, &dirs.target()?, self)?;
        let outcome = Outcome::load(&kept)?;
        match outcome.settings == self.settings {
            true => Ok(outcome),
            false => Err(RecoverError::OtherSettings(kept)),
        }
    }
}

/// Returns the directory with the old files and the outcome.
fn recover(
    dirs: &Directories,
    target: &Target,
    recovery: &Recovery,
) -> Result<PathBuf, RecoverError> {
    let _alone = target.lock()?;
    if let Some(kept) = target.resume()? {
        return Ok(kept);
    }
    let survivor = Survivor::read(dirs, recovery.timeout)?;
    // The result of an earlier run stays as it is until it has had a leader, or is promised to a further recovery.
    let record = orders_file::peek(&dirs.data.join("member"));
    let is_promised = record.is_some_and(|it| it.promised.is_some());
    let has_made =
        |kept: &Path, id| Outcome::load(kept).is_ok_and(|it| it.cluster_id == format!("{id:x}"));
    if let Some(id) = survivor.bootstrap_cluster_id.filter(|_| !is_promised)
        && let Some(kept) = target.kept_dirs()?.into_iter().find(|it| has_made(it, id))
    {
        target.conclude(&kept)?;
        return Ok(kept);
    }
    let staging = Staging::create(target)?;
    build(&staging, &survivor, recovery)?.save(staging.path())?;
    Ok(staging.install()?)
}

/// Builds the new data directory beside the old one.
fn build(
    staging: &Staging<'_>,
    survivor: &Survivor,
    recovery: &Recovery,
) -> Result<Outcome, RecoverError> {
    let (old, settings) = (&survivor.facts.member, &recovery.settings);
    // A member publishes its name at each start, so its ID can stand for a missing one.
    let name = [&settings.name, &old.name]
        .into_iter()
        .find(|name| !name.is_empty())
        .unwrap_or(&old.id);
    let urls = [&settings.peer_urls, &old.peer_urls]
        .into_iter()
        .find(|urls| !urls.is_empty())
        .ok_or(RecoverError::UnknownUrls)?;
    let listed = Vec::from_iter(urls.iter().map(|url| format!("{name}={url}"))).join(",");
    let restore = Restore {
        output: recovery.output,
        ..staging.restore(name.clone(), urls.clone(), listed, recovery.token.clone())
    };
    let cluster = restore.cluster()?;
    let member = cluster
        .member_by_name(name)
        .ok_or(RecoverError::UnknownUrls)?;

    let revision = end_history(&survivor.state, settings.bump_revision, || Ok(()))?;
    let draft = Draft::create(&staging.draft(), &restore.token)?;
    draft.copy(survivor.state.backend())?;
    // A recovery does not make doubtful data sound. NOSPACE is raised again if the compacted database is still too large.
    if survivor.has_corrupt_alarm {
        let alarm = AlarmMember {
            member_id: member.id.0,
            alarm: AlarmType::Corrupt as i32,
        };
        draft.put(Bucket::Alarm, &alarm.encode_to_vec(), &[])?;
    }
    draft.close()?;
    restore.run()?;
    let (old_dir, new_dir) = (
        Path::new(&survivor.facts.data_dir).join("member"),
        staging.new_data_dir().join("member"),
    );
    write_recovered(
        &Disk::real(),
        &old_dir,
        &new_dir,
        survivor.cluster_id,
        cluster.id,
    )
    .map_err(Error::io("write in", &new_dir))?;
    Ok(Outcome {
        cluster_id: format!("{:x}", cluster.id),
        member: member.into(),
        revision,
        survivor: survivor.facts.clone(),
        settings: settings.clone(),
        old_files: String::new(),
    })
}
