//! Restores a backup into a temporary file and compares it with the running cluster: keys, leases, users, roles and the
//! auth switch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ferrite_bolt::ReadTx;
use ferrite_client::{Client, ServerError, Status, pb};
use ferrite_mvcc::schema::Bucket;
use ferrite_proto::authpb::{Role, User};
use tokio::time::Instant;

use crate::assemble::{self, Leases};
use crate::database;
use crate::error::Error;
use crate::history::{Chosen, History, Target};
use crate::moment::Moment;
use crate::run::{leases, probe, query};

/// Time limit for a member to hash its keys. It reads all of them: 8 GB from a slow disk take minutes.
const HASH_MAX: Duration = Duration::from_secs(3600);
/// Time limit for the answer about a lease.
const LEASE_MAX: Duration = Duration::from_secs(10);
/// Time beyond an interval in which a run must save a change.
const SAVE_MARGIN: Duration = Duration::from_secs(10);
/// Number of listings in an interval while a save is awaited.
const LISTINGS: u32 = 5;
/// The role that has all permissions, whatever is stored for it.
const ROOT: &str = "root";

/// What was compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// The revision of the hashes.
    pub revision: i64,
    /// The revision up to which the cluster is compacted.
    pub compacted: i64,
    /// The hash of the backup's keys.
    pub hash: u32,
    /// A line for each difference.
    pub differences: Vec<String>,
}

/// Restores the latest revision and compares it with the cluster. The backup must contain every change that the cluster
/// has at the start.
///
/// # Errors
/// The backup is behind the cluster, the revision cannot be restored, the cluster does not respond, or it has compacted
/// the revision.
pub async fn compare(
    history: &mut History,
    client: &Client,
    progress: impl FnMut(u64),
) -> Result<Compared, Error> {
    let chosen = catch_up(history, client).await?;
    // Request the hash first: the cluster may compact the revision while the backup is restored.
    let mut cluster = match hash_kv(client, chosen.revision).await {
        // etcd 3.4 also refuses the revision of the compaction itself.
        Err(status) if ServerError::Compacted.is(&status) => latest_hash(client, &chosen).await?,
        answer => answer?,
    };
    let replayed = assemble::replay(history, &chosen, progress).await?;
    let tx = replayed.db().begin_read()?;
    if database::compacted(&tx)? > cluster.compact_revision {
        // The restored database has had a later compaction than the member's hash. For a recently compacted revision,
        // members return a hash from before the compaction, which includes revisions that the database lacks.
        cluster = latest_hash(client, &chosen).await?;
    }
    let work = Some(history.work().path().to_owned());
    let compacted = cluster.compact_revision;
    let hash = database::hash_kv(replayed.db(), chosen.revision, compacted, work)?.hash;
    let mut differences = Vec::new();
    if hash != cluster.hash {
        differences.push(format!(
            "its hash is {hash}, and that of the cluster {}",
            cluster.hash
        ));
    }
    let leases = replayed.compact(history.work(), |_, _| Ok(()))?;
    differences.extend(lease_differences(&leases, client).await?);
    differences.extend(auth_differences(&tx, client).await?);
    Ok(Compared {
        revision: chosen.revision,
        compacted,
        hash,
        differences,
    })
}

async fn hash_kv(client: &Client, revision: i64) -> Result<pb::HashKvResponse, Status> {
    let mut request = tonic::Request::new(pb::HashKvRequest { revision });
    request.set_timeout(HASH_MAX);
    Ok(client.maintenance().hash_kv(request).await?.into_inner())
}

/// Asks for the hash of the latest revision, which members always compute anew. It must be the chosen one.
async fn latest_hash(client: &Client, chosen: &Chosen) -> Result<pb::HashKvResponse, Error> {
    let hash = hash_kv(client, 0).await?;
    if hash.header.unwrap_or_default().revision != chosen.revision {
        return Err(Error::NotCovered(format!(
            "the cluster has changed since revision {}, which it has compacted: try again when the backup has the change",
            chosen.revision
        )));
    }
    Ok(hash)
}

/// Waits until the backup has the revision at which the cluster is now, if a run is active.
async fn catch_up(history: &mut History, client: &Client) -> Result<Chosen, Error> {
    let now = query::current(client).await?;
    let begun = Instant::now();
    loop {
        let chosen = history.choose(Target::Latest).await?;
        if chosen.cluster_id != 0 && now.cluster_id != chosen.cluster_id {
            return Err(Error::NotCovered(format!(
                "the endpoints belong to the cluster {:x}, and the backup is of the cluster {:x}",
                now.cluster_id, chosen.cluster_id
            )));
        }
        if chosen.revision >= now.revision {
            return Ok(chosen);
        }
        let catalog = history.catalog();
        let active = catalog.state.as_ref().filter(|state| {
            let limit = state.every() + SAVE_MARGIN;
            !state.stopped && begun.elapsed() < limit && !state.is_old(Moment::now())
        });
        let Some(state) = active else {
            let time = catalog.latest().map(|(_, point)| point.time);
            return Err(Error::NotCovered(format!(
                "the backup is {} revision(s) behind the cluster: it ends at revision {} of {}",
                now.revision - chosen.revision,
                chosen.revision,
                time.unwrap_or_default()
            )));
        };
        tokio::time::sleep(state.every() / LISTINGS).await;
        history.list_again().await?;
    }
}

async fn lease_differences(restored: &Leases, client: &Client) -> Result<Vec<String>, Error> {
    let cluster_id = query::current(client).await?.cluster_id;
    let live = leases::read(client, cluster_id, restored.ttls.keys().copied(), LEASE_MAX).await;
    let mut found = Vec::new();
    for (id, ttl) in &restored.ttls {
        let granted = match live.get(id) {
            Some(granted) => *granted,
            None => leases::granted_ttl(client, *id).await?,
        };
        // A lease that has ended since the revision cannot be compared.
        if granted != 0 && granted != *ttl {
            found.push(format!(
                "lease {id:016x} has a time to live of {ttl} s, and of {granted} s in the cluster"
            ));
        }
    }
    Ok(found)
}

async fn auth_differences(tx: &ReadTx, client: &Client) -> Result<Vec<String>, Error> {
    let (mut saved_users, mut saved_roles) = (BTreeMap::new(), BTreeMap::new());
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    database::scan(tx, Bucket::AuthUsers, |name, value| {
        let user = User::decode_stored(value).map_err(|it| database::damaged(it.to_string()))?;
        saved_users.insert(
            text(name),
            Vec::from_iter(user.roles.iter().map(|it| text(it))),
        );
        Ok(())
    })?;
    database::scan(tx, Bucket::AuthRoles, |name, value| {
        saved_roles.insert(text(name), database::decode::<Role>(value)?.key_permission);
        Ok(())
    })?;
    // No request can name a user or a role whose name is not UTF-8. Only the auth revision shows their changes.
    let is_readable = |name: &String| !name.contains(char::REPLACEMENT_CHARACTER);
    saved_users.retain(|name, _| is_readable(name));
    saved_roles.retain(|name, _| is_readable(name));
    let (mut users, mut roles) = (BTreeMap::new(), BTreeMap::new());
    let listed = client.auth().user_list(pb::AuthUserListRequest {}).await?;
    for name in listed.into_inner().users.into_iter().filter(is_readable) {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let user = client.auth().user_get(request).await?;
        users.insert(name, user.into_inner().roles);
    }
    let listed = client.auth().role_list(pb::AuthRoleListRequest {}).await?;
    for name in listed.into_inner().roles.into_iter().filter(is_readable) {
        let request = pb::AuthRoleGetRequest { role: name.clone() };
        let role = client.auth().role_get(request).await?;
        roles.insert(name, role.into_inner().perm);
    }
    for roles in [&mut roles, &mut saved_roles] {
        roles.entry(ROOT.to_owned()).and_modify(Vec::clear);
    }
    let mut found = named_differences("user", &saved_users, &users);
    found.extend(named_differences("role", &saved_roles, &roles));
    let saved = database::auth(tx)?;
    match probe::auth(client).await? {
        Some(live) if live.is_enabled != saved.is_enabled => {
            let word = |is_enabled| if is_enabled { "enabled" } else { "disabled" };
            found.push(format!(
                "authentication is {}, and {} in the cluster",
                word(saved.is_enabled),
                word(live.is_enabled)
            ));
        }
        // Passwords cannot be read, but each change raises the auth revision.
        Some(live) if live.revision != saved.revision && found.is_empty() => found.push(format!(
            "a password may differ: the auth revision is {}, and {} in the cluster",
            saved.revision, live.revision
        )),
        _ => {}
    }
    Ok(found)
}

fn named_differences<T: PartialEq>(
    kind: &str,
    saved: &BTreeMap<String, T>,
    live: &BTreeMap<String, T>,
) -> Vec<String> {
    let names: BTreeSet<&String> = saved.keys().chain(live.keys()).collect();
    let differences = names.into_iter().filter_map(|name| {
        let what = match (saved.get(name), live.get(name)) {
            (None, _) => "is missing",
            (_, None) => "is deleted in the cluster",
            (saved, live) if saved != live => "has other rights in the cluster",
            _ => return None,
        };
        Some(format!("{kind} {name:?} {what}"))
    });
    differences.collect()
}
