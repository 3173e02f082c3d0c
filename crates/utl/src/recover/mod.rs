//! `recover`: makes a cluster of one from a member that has survived the loss of its quorum. See `docs/recover/disaster-recovery.md`.
//!
//! 1. [`survivor`] checks the files, and applies the whole log in memory. A dry run ends with its [`comparison`].
//! 2. That state is compacted at a raised revision, copied to a draft, and restored like a snapshot with a random token.
//! 3. The files are [swapped](crate::salvage::swap) as by a salvage. The [`outcome`] is kept beside the old ones.

mod comparison;
mod error;
mod outcome;
mod survivor;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_mvcc::schema::Bucket;
use ferrite_node::database::disk::Disk;
use ferrite_node::database::orders_file::write_recovered;
use ferrite_proto::etcdserverpb::{AlarmMember, AlarmType};
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::error::{BAD_ARGS, BAD_FEATURE, ERROR, Error, Failure};
use crate::printer::OutputFormat;
use crate::restore::random_token;
use crate::salvage::draft::{Draft, end_history};
use crate::salvage::swap::{Purpose, Staging, Target};
use comparison::Comparison;
use error::RecoverError;
use outcome::Outcome;
use survivor::{Directories, Survivor};

/// The flags that shape the new cluster. An empty name or list keeps the member's own.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Settings {
    name: String,
    peer_urls: Vec<String>,
    bump_revision: u64,
}

/// Runs the command.
///
/// # Errors
/// The recovery is refused, or a file operation failed. The hint says if the command must be repeated.
pub fn run(values: &ParsedFlags, form: OutputFormat) -> Result<(), Failure> {
    if !matches!(form, OutputFormat::Simple | OutputFormat::Json) {
        return Err(Failure::new(
            BAD_FEATURE,
            "unsupported output format (--write-out can be json or simple)",
        ));
    }
    let (all, timeout) = (directories(values)?, values.duration("timeout"));
    if values.bool("dry-run") {
        let read = |dirs| Survivor::read(dirs, timeout).map(|survivor| survivor.facts);
        let comparison = Comparison::of(all.iter().map(read).collect::<Result<_, _>>()?);
        print(form, &comparison, &comparison.text())?;
        return Ok(comparison.check()?);
    }
    let [dirs] = &all[..] else {
        return Err(Failure::new(
            BAD_ARGS,
            "only one member is recovered; --dry-run names the best --data-dir",
        ));
    };
    let settings = Settings {
        name: values.text("name"),
        peer_urls: values.list("initial-advertise-peer-urls"),
        bump_revision: values.uint("bump-revision"),
    };
    if settings.bump_revision == 0 {
        return Err(Failure::new(BAD_ARGS, "--bump-revision must be at least 1"));
    }
    let target = dirs.target()?;
    let kept = recover(dirs, &target, &settings, timeout).map_err(|error| Failure {
        hint: (target.interrupted() == Some(Purpose::Recover)).then(|| {
            "The member cannot start until this command has succeeded: run it again.".to_owned()
        }),
        ..error.into()
    })?;
    let outcome = Outcome::load(&kept)?;
    if outcome.settings != settings {
        return Err(RecoverError::OtherSettings(kept).into());
    }
    print(form, &outcome, &outcome.text())
}

fn directories(values: &ParsedFlags) -> Result<Vec<Directories>, Failure> {
    let (data, wal) = (values.list("data-dir"), values.list("wal-dir"));
    if values.changed("wal-dir") && wal.len() != data.len() {
        return Err(Failure::new(
            BAD_ARGS,
            "pass one --wal-dir for each --data-dir; an empty one stands for the default",
        ));
    }
    let pair = |(n, data): (usize, &String)| Directories {
        data: data.into(),
        wal: wal.get(n).filter(|dir| !dir.is_empty()).map(PathBuf::from),
    };
    Ok(data.iter().enumerate().map(pair).collect())
}

fn print(form: OutputFormat, value: &impl Serialize, text: &str) -> Result<(), Failure> {
    if form == OutputFormat::Json {
        let json = serde_json::to_string(value);
        console::line(&json.map_err(|error| Failure::new(ERROR, error.to_string()))?);
    } else {
        console::line(text);
    }
    Ok(())
}

/// Returns the directory with the old files and the outcome.
fn recover(
    dirs: &Directories,
    target: &Target,
    settings: &Settings,
    timeout: Duration,
) -> Result<PathBuf, RecoverError> {
    let _alone = target.lock()?;
    if let Some(kept) = target.resume()? {
        return Ok(kept);
    }
    let survivor = Survivor::read(dirs, timeout)?;
    // The result of an earlier run stays as it is until it has had a leader.
    let is_origin = |kept: &PathBuf| {
        Outcome::load(kept).is_ok_and(|it| it.cluster_id == survivor.facts.cluster_id)
    };
    if survivor.facts.last_term == BOOTSTRAP_TERM
        && let Some(kept) = target.kept_dirs()?.into_iter().find(is_origin)
    {
        target.conclude(&kept)?;
        return Ok(kept);
    }
    let staging = Staging::create(target)?;
    build(&staging, &survivor, settings)?.save(staging.path())?;
    Ok(staging.install()?)
}

/// Builds the new data directory beside the old one.
fn build(
    staging: &Staging<'_>,
    survivor: &Survivor,
    settings: &Settings,
) -> Result<Outcome, RecoverError> {
    let old = &survivor.facts.member;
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
    let restore = staging.restore(name.clone(), urls.clone(), listed, random_token());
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
