//! Restores a backup into a temporary file and compares its hash with the one of the running cluster.

use std::time::Duration;

use ferrite_bolt::{Db, Options};
use ferrite_client::{Client, pb};

use crate::error::Error;
use crate::history::{Chosen, History};
use crate::{assemble, database, temporary};

/// Time limit for a member to hash its keys. It reads all of them: 8 GB from a slow disk take minutes.
const HASH_MAX: Duration = Duration::from_secs(3600);

/// The hashes that were compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compared {
    /// The revision of the hashes.
    pub revision: i64,
    /// The revision up to which the cluster is compacted.
    pub compacted: i64,
    /// The hash of the backup.
    pub backup: u32,
    /// The hash of the cluster.
    pub cluster: u32,
}

/// Restores a revision and compares it with the cluster.
///
/// # Errors
/// The revision cannot be restored, the cluster does not respond, or it has compacted the revision.
pub async fn compare(
    history: &mut History,
    chosen: &Chosen,
    client: &Client,
    progress: impl FnMut(u64),
) -> Result<Compared, Error> {
    // Members respond to this request at once. An error or another cluster is therefore reported before the slow hash.
    let status = client.maintenance().status(pb::StatusRequest {}).await?;
    let id = status.into_inner().header.unwrap_or_default().cluster_id;
    if id != chosen.cluster_id {
        return Err(Error::NotCovered(format!(
            "the endpoints belong to the cluster {id:x}, and the backup is of the cluster {:x}",
            chosen.cluster_id
        )));
    }
    let ask = async |revision| {
        let mut request = tonic::Request::new(pb::HashKvRequest { revision });
        request.set_timeout(HASH_MAX);
        let response = client.maintenance().hash_kv(request).await?;
        Ok::<_, Error>(response.into_inner())
    };
    // Request the hash first: the cluster may compact the revision while the backup is restored.
    let mut cluster = ask(chosen.revision).await?;
    let file = history.work().file()?;
    let path = temporary::path_of(&file);
    assemble::database(history, chosen, &path, progress).await?;
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    let db = Db::open(&path, options)?;
    if database::compacted(&db.begin_read()?)? > cluster.compact_revision {
        // The restored database has had a later compaction than the member's hash. For a recently compacted revision,
        // members return a hash from before the compaction, which includes revisions that the database lacks.
        // For the latest revision (0), they compute a new hash.
        cluster = ask(0).await?;
        if cluster.header.unwrap_or_default().revision != chosen.revision {
            return Err(Error::NotCovered(format!(
                "the cluster has changed since revision {}, which it has compacted: try again when the backup has the change",
                chosen.revision
            )));
        }
    }
    let work = history.work().path().to_owned();
    let found = database::hash_kv(&db, chosen.revision, cluster.compact_revision, Some(work))?;
    Ok(Compared {
        revision: chosen.revision,
        compacted: cluster.compact_revision,
        backup: found.hash,
        cluster: cluster.hash,
    })
}
