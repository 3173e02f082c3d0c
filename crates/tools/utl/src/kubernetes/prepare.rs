//! `kubernetes prepare`: the init container of a member.

use std::fs;
use std::path::{Path, PathBuf};

use ferrite_cli::environment::variable;
use ferrite_cli::flags::ParsedFlags;
use ferrite_controller::Record;
use ferrite_controller::preparation::{self, Preparation, Volume};
use ferrite_datadir::orders_file;
use ferrite_membership::ClusterId;
use ferrite_salvage::log;
use ferrite_salvage::restore::random_token;
use ferrite_salvage::salvage::swap::{Purpose, Target};
use ferrite_wal::Wal;

use super::error::Result;
use super::release::{PEER_PORT, Release};
use super::transfer::Receiver;
use super::{StatusLog, addresses, etcdutl, restored_volume};
use crate::error::Error;

pub async fn run(release: &Release, values: &ParsedFlags) -> Result<()> {
    let (ordinal, data) = (
        release.own_ordinal()?,
        PathBuf::from(values.text("volume")).join("data"),
    );
    let ((), claim, outcome) = tokio::join!(
        addresses::announce(release, ordinal),
        restored_volume::claim_uid(release, ordinal),
        follow_record(release, values, ordinal, data.clone())
    );
    outcome?;
    // A member must start on a full volume too.
    if let Err(error) = restored_volume::check(&data, claim) {
        log::warn(
            &format!("cannot record the origin of this volume: {error}"),
            &[],
        );
    }
    Ok(())
}

async fn follow_record(
    release: &Release,
    values: &ParsedFlags,
    ordinal: usize,
    data: PathBuf,
) -> Result<()> {
    let (mut log, mut receiver) = (StatusLog::default(), None);
    // The kubelet has read the record too. So a pod that cannot reach the API server still starts.
    let mut copy =
        variable("RECORD").map_or(Some(Record::default()), |it| serde_json::from_str(&it).ok());
    loop {
        let first = copy.take();
        let record = release
            .state()
            .await
            .map(|it| it.record.unwrap_or_default())
            .or_else(|error| first.ok_or(error));
        let step = record.and_then(|record| {
            let volume = inspect(&data)?;
            Ok(preparation::decide(
                &record,
                ordinal,
                &values.text("pod-uid"),
                values.bool("restore"),
                volume,
            ))
        });
        match step {
            Err(error) => log.wait(error).await,
            Ok(Preparation::Wait(reason)) => log.wait(reason).await,
            Ok(Preparation::Start) => return Ok(()),
            Ok(Preparation::Recover) => {
                return etcdutl([
                    "recover".to_owned(),
                    format!("--data-dir={}", data.display()),
                    // The volume may be from another namespace.
                    format!(
                        "--initial-advertise-peer-urls={}",
                        release.url(ordinal, PEER_PORT)
                    ),
                ])
                .await;
            }
            Ok(Preparation::SetAside(id)) => {
                let kept =
                    data.with_file_name(format!("replaced-{id:x}-{}", values.text("pod-uid")));
                log::info(
                    &format!(
                        "a recovery has replaced this cluster; its files stay in {}",
                        kept.display()
                    ),
                    &[],
                );
                return rename(&data, &kept);
            }
            Ok(Preparation::Restore) => {
                log.set(vec![format!(
                    "waiting for the database: kubectl logs -l app={}-restore",
                    release.name
                )]);
                let listening = receiver
                    .take()
                    .map_or_else(|| Receiver::listen(release), Ok)?;
                let staging = data.with_file_name("restoring");
                clear(&staging)?;
                match listening.receive(&staging.join("db")).await {
                    Ok(true) => return install(release, &staging, &data).await,
                    Ok(false) => {}
                    Err(error) => log.wait(format!("the transfer has failed: {error}")).await,
                }
                receiver = Some(listening);
            }
        }
    }
}

fn inspect(data: &Path) -> Result<Volume> {
    if Target::of(data, None, Purpose::Recover)
        .is_ok_and(|it| it.interrupted() == Some(Purpose::Recover))
    {
        return Ok(Volume::Interrupted);
    }
    let (wal, database) = (data.join("member/wal"), data.join("member/snap/db"));
    if !wal.try_exists().map_err(Error::io("stat", &wal))?
        && !database
            .try_exists()
            .map_err(Error::io("stat", &database))?
    {
        return Ok(Volume::Empty);
    }
    // The beginning of the log may be damaged.
    let recorded = || Some(orders_file::peek(&data.join("member"))?.cluster_id);
    Ok(Volume::Used(
        Wal::read_metadata(&wal)
            .map(|it| ClusterId(it.cluster_id))
            .or_else(recorded),
    ))
}

/// Makes a cluster of one of the received snapshot. The other pods join it.
async fn install(release: &Release, staging: &Path, data: &Path) -> Result<()> {
    let (name, url, restored) = (
        release.pod(0),
        release.url(0, PEER_PORT),
        staging.join("data"),
    );
    etcdutl([
        "snapshot".to_owned(),
        "restore".to_owned(),
        staging.join("db").display().to_string(),
        format!("--data-dir={}", restored.display()),
        format!("--name={name}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster={name}={url}"),
        format!("--initial-cluster-token={}", random_token()),
        // The job has raised the revision.
        "--bump-revision=0".to_owned(),
    ])
    .await?;
    // A member that has waited on this volume may have left directories without data.
    if data.exists() {
        rename(data, &data.with_file_name("before-restore"))?;
    }
    rename(&restored, data)?;
    Ok(fs::remove_dir_all(staging).map_err(Error::io("remove", staging))?)
}

/// Creates an empty directory, and deletes what an earlier attempt has left there.
pub fn clear(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(Error::io("remove", dir))?;
    }
    Ok(fs::create_dir(dir).map_err(Error::io("create", dir))?)
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    let durably = || {
        fs::rename(from, to)?;
        fs::File::open(to.parent().unwrap_or(to))?.sync_all()
    };
    Ok(durably().map_err(Error::io("rename", from))?)
}
