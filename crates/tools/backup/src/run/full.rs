//! Takes full snapshots. The database is first received into a temporary file, so that a slow store does not keep a
//! transaction open in the member. Its revision is read from the database itself.
//!
//! Like any write, the lease that precedes a snapshot can raise `NOSPACE` in a full database. During an alarm no lease is granted, and
//! the snapshot is not checked for one.

use std::fs::File;
use std::io::{Seek, Write};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use ferrite_client::{Client, pb};
use ferrite_mvcc::schema::Bucket;
use tokio::time::{Instant, timeout};

use super::origin::Position;
use super::watched::LastChanges;
use super::{Context, hanging, mixed, origin};
use crate::database::{self, Auth};
use crate::error::Error;
use crate::lineage::{Divergence, Lineage};
use crate::moment::Moment;
use crate::names::{FullName, Mark, SeriesMark};
use crate::seal;
use crate::storage::Content;
use crate::{temporary, users};

/// Length of the SHA-256 hash after the database.
const HASH_BYTES: usize = 32;
/// Time limit for the next piece of a snapshot. A member whose disk hangs still answers keepalive pings.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// What is stored of a snapshot.
#[derive(Debug)]
pub enum Extent {
    /// Everything. The first snapshot of a series is compared with this state of the series before.
    Full(Option<Lineage>),
    /// The users, the roles and the auth switch.
    Users,
}

/// A snapshot that is ready to be stored.
#[derive(Debug)]
pub struct Prepared {
    /// Its name.
    pub name: FullName,
    /// The state of users and roles in it.
    pub auth: Auth,
    /// A time at which the cluster had all of its revisions.
    pub received: Instant,
    /// Its latest revisions.
    pub changes: LastChanges,
    /// The state in it, if it is a full snapshot.
    pub lineage: Option<Lineage>,
    /// Why it does not descend from the series before, if it is the first snapshot of its series.
    pub divergence: Option<Divergence>,
    sealed: Arc<File>,
}

/// Receives a snapshot, and compresses and encrypts it. The caller compares its changes with the watch.
///
/// # Errors
/// The snapshot is damaged, older than `last` or of another cluster, the cluster does not respond or refuses, or the disk is full.
pub async fn prepare(
    context: Context,
    last: Position,
    extent: Extent,
    now: Moment,
) -> Result<Prepared, Error> {
    // A snapshot names no cluster, so it must have a new lease of the cluster, and its connection is asked before and after it.
    let (member, _) = context.source.choose().await?;
    let proof = mixed::grant_lease(member, origin::PROOF_TTL).await?;
    let snapshot = async {
        context.source.checks.check(member, proof).await?;
        origin::current_of(member, last.cluster_id).await?;
        receive(&context, member).await
    };
    let snapshot = snapshot.await;
    mixed::revoke_lease(member, proof).await;
    let mut snapshot = snapshot?;
    if origin::current_of(member, last.cluster_id).await?.raft_term < last.raft_term {
        return Err(Error::Snapshot("the cluster was replaced".to_owned()));
    }
    let (observer, bytes) = (
        context.clone(),
        snapshot.metadata().map_or(0, |it| it.len()),
    );
    let prepared = tokio::task::spawn_blocking(move || {
        let (lineage, divergence) = match &extent {
            Extent::Full(previous) => {
                let (lineage, divergence) = examine_keys(&snapshot, previous.as_ref())?;
                (Some(lineage), divergence)
            }
            Extent::Users => (None, None),
        };
        let (revision, changes, auth) = inspect(&snapshot, last, proof)?;
        let is_users_only = matches!(extent, Extent::Users);
        if is_users_only {
            snapshot = users::extract(&snapshot, &context.work)?;
        }
        let recipients = &context.settings.recipients;
        let mut sealed = context.work.file()?;
        let written = snapshot
            .rewind()
            .and_then(|()| seal::seal(&mut snapshot, &mut sealed, recipients));
        Ok(Prepared {
            name: FullName {
                is_users_only,
                revision,
                time: now,
                run: context.run.clone(),
                sum: written.map_err(Error::io("write to", context.work.path()))?,
                encrypted: recipients.encrypt(),
            },
            auth,
            changes,
            lineage,
            divergence,
            received: Instant::now(),
            sealed: Arc::new(sealed),
        })
    });
    let report = |text: &str| observer.status.full_failed(&text);
    let prepared =
        hanging::watched_on_disk(&observer, "a temporary file", bytes, prepared, report).await;
    prepared.map_err(|error| Error::Snapshot(error.to_string()))?
}

/// Stores a snapshot in a series. `revises` means that it changes the restore of its revision.
///
/// # Errors
/// The store does not respond, refuses or is full.
pub async fn store(
    context: Context,
    series: String,
    prepared: Arc<Prepared>,
    revises: bool,
) -> Result<Arc<Prepared>, Error> {
    let path = format!("{series}/{}", prepared.name);
    let stored = async {
        let marks = [
            revises.then(|| Mark::Revises.of(&path)),
            prepared
                .divergence
                .map(|_| SeriesMark::Diverged.of(&series)),
        ];
        // The snapshot must never exist without its marks.
        for mark in marks.into_iter().flatten() {
            context
                .storage
                .put(&mark, Content::Bytes(Bytes::new()))
                .await?;
        }
        let content = Content::File(Arc::clone(&prepared.sealed));
        context.storage.put(&path, content).await
    };
    let report = |text: &str| context.status.full_failed(&text);
    hanging::watched(&context, &path, prepared.name.sum.bytes, stored, report).await?;
    Ok(prepared)
}

/// Receives a database with its hash, and checks the hash.
async fn receive(context: &Context, member: &Client) -> Result<File, Error> {
    let mut file = context.work.file()?;
    let mut stream = member
        .maintenance()
        .snapshot(pb::SnapshotRequest {})
        .await?
        .into_inner();
    let mut hash = digest::Context::new(&SHA256);
    // Hold back the last bytes: they may be the appended hash, which does not cover itself.
    let mut tail: Vec<u8> = Vec::new();
    let silent = |_| Error::Snapshot("the member has stopped sending it".to_owned());
    while let Some(piece) = timeout(SILENCE_MAX, stream.message())
        .await
        .map_err(silent)??
    {
        file.write_all(&piece.blob)
            .map_err(Error::io("write to", context.work.path()))?;
        tail.extend_from_slice(&piece.blob);
        let hashed = tail.len().saturating_sub(HASH_BYTES);
        hash.update(&tail[..hashed]);
        tail.drain(..hashed);
    }
    if tail != hash.finish().as_ref() {
        return Err(Error::Snapshot(
            "its hash is missing or wrong: it was cut off or changed on its way".to_owned(),
        ));
    }
    Ok(file)
}

/// Checks that a database is of the cluster, and returns its latest revision, its latest changes, and the state of its users and roles.
fn inspect(
    snapshot: &File,
    last: Position,
    proof: Option<i64>,
) -> Result<(i64, LastChanges, Auth), Error> {
    let db = temporary::open_database(snapshot)?;
    let tx = db.begin_read()?;
    if tx.bucket(Bucket::Key.name().as_bytes())?.is_none() {
        return Err(Error::Snapshot("it is no database of etcd".to_owned()));
    }
    let revision = database::latest(&tx)?;
    if revision < last.revision {
        return Err(Error::Snapshot(format!(
            "the member is behind: it is at revision {revision} of {}",
            last.revision
        )));
    }
    if let (Some(id), Some(leases)) = (proof, tx.bucket(Bucket::Lease.name().as_bytes())?)
        && leases.get(&id.to_be_bytes())?.is_none()
    {
        return Err(Error::Snapshot(
            "it is from another cluster, or from a member that is behind; check --endpoints"
                .to_owned(),
        ));
    }
    Ok((
        revision,
        LastChanges::of(&tx, last.revision)?,
        database::auth(&tx)?,
    ))
}

/// Verifies every page of a database. Returns its state, and the reason if it does not descend from the previous one.
fn examine_keys(
    snapshot: &File,
    previous: Option<&Lineage>,
) -> Result<(Lineage, Option<Divergence>), Error> {
    let db = temporary::open_database(snapshot)?;
    if let Some(problem) = db.check()?.first() {
        return Err(Error::Snapshot(format!("it is damaged: {problem}")));
    }
    let tx = db.begin_read()?;
    let divergence = previous.map_or(Ok(None), |previous| previous.divergence_of(&tx))?;
    Ok((Lineage::of(&tx)?, divergence))
}

/// The error for a snapshot that does not continue the series.
pub fn foreign() -> Error {
    Error::Snapshot(
        "it is from another cluster than the saved changes; check --endpoints".to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use ferrite_bolt::{Db, Options};

    use super::*;

    #[test]
    fn a_snapshot_without_the_new_lease_is_refused() {
        let file = tempfile::tempfile().unwrap();
        let db = Db::open_file(&file, Options::default()).unwrap();
        let mut tx = db.begin_write().unwrap();
        for name in Bucket::ALL.map(|it| it.name()) {
            tx.create_bucket_if_missing(name.as_bytes()).unwrap();
        }
        let leases = Bucket::Lease.name().as_bytes();
        tx.put(leases, &7_i64.to_be_bytes(), b"lease").unwrap();
        tx.commit().unwrap();
        drop(db);
        let inspected = |proof| inspect(&file, Position::default(), proof);
        assert!(inspected(Some(7)).is_ok() && inspected(None).is_ok());
        let error = inspected(Some(8)).unwrap_err().to_string();
        assert!(error.contains("from another cluster"), "{error}");
    }
}
