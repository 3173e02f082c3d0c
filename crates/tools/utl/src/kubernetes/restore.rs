//! `kubernetes restore`: the job that reads a backup. Only this pod needs its volume or its credentials.

use std::path::{Path, PathBuf};

use ferrite_cli::flags::ParsedFlags;
use ferrite_salvage::log;

use super::api::PODS;
use super::error::Result;
use super::release::{Release, address};
use super::{StatusLog, etcdutl, prepare, snapshots, transfer};

/// `arguments` go to `backup restore` or `snapshot restore`.
pub async fn run(release: &Release, values: &ParsedFlags, arguments: &[Vec<u8>]) -> Result<()> {
    let (work, mut log) = (
        PathBuf::from(values.text("volume")).join("restoring"),
        StatusLog::default(),
    );
    let mut is_read = false;
    loop {
        match release
            .state()
            .await
            .map(|it| it.record.unwrap_or_default())
        {
            Err(error) => log.wait(error).await,
            Ok(record) if record.cluster_id.is_some() => break,
            Ok(record) if record.permit.is_none() => {
                log.wait("waiting until all pods run and are empty").await
            }
            Ok(_) if !is_read => {
                read(values, arguments, &work).await?;
                is_read = true;
            }
            Ok(_) => match send(release, &work.join("data/member/snap/db")).await {
                Ok(()) => log.wait("the first pod has the database").await,
                Err(error) => {
                    log.wait(format!("waiting for the first pod: {error}"))
                        .await
                }
            },
        }
    }
    log::info(
        if is_read {
            "the cluster runs"
        } else {
            "this release has a cluster, so nothing is restored"
        },
        &[],
    );
    Ok(())
}

async fn read(values: &ParsedFlags, arguments: &[Vec<u8>], work: &Path) -> Result<()> {
    prepare::clear(work)?;
    let mut words = vec![
        "backup".to_owned(),
        "restore".to_owned(),
        format!("--data-dir={}", work.join("data").display()),
    ];
    let snapshot = values.text("snapshot");
    if !snapshot.is_empty() {
        words[0] = "snapshot".to_owned();
        words.push(
            snapshots::find(Path::new(&values.text("dir")), &snapshot)?
                .display()
                .to_string(),
        );
    }
    etcdutl(
        words
            .into_iter()
            .map(String::into_bytes)
            .chain(arguments.iter().cloned()),
    )
    .await
}

async fn send(release: &Release, database: &Path) -> Result<()> {
    let pod = release
        .api
        .get(PODS, &release.pod(0))
        .await?
        .unwrap_or_default();
    transfer::send(
        release,
        address(&pod).ok_or_else(|| std::io::Error::other("it has no address"))?,
        database,
    )
    .await
}
