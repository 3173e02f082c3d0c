//! Corrects the members in a database of etcd 3.4 or 3.5.
//!
//! These versions take their members from the version-2 store, which is in the `.snap` files and in raft snapshots. Their buckets
//! can be empty, lack promotions and new URLs, or hold the members from before a restore. Raft would count a wrong quorum with them.

use ferrite_bolt::Error as BoltError;
use ferrite_membership::{Cluster, bucket, v2store};
use ferrite_mvcc::Backend;
use ferrite_mvcc::schema::Bucket;
use ferrite_proto::raftpb::Snapshot;

use super::engine::Engine;

/// Returns the membership in a raft snapshot. Raft's configuration says which members are learners: etcd lists a learner as a
/// voter after an update of its URLs.
///
/// # Errors
/// The version-2 store is malformed.
pub fn of_snapshot(snapshot: &Snapshot) -> Result<Cluster, ferrite_membership::Error> {
    let mut cluster = v2store::decode(&snapshot.data)?;
    if let Some(state) = (snapshot.metadata.as_ref()).and_then(|it| it.conf_state.as_ref()) {
        for member in cluster.members.values_mut() {
            member.is_learner |= state.learners.contains(&member.id);
        }
    }
    Ok(cluster)
}

/// Returns what a database has `stored`, with the members of the version-2 store at the same index.
pub fn corrected(stored: &Cluster, mut v2: Cluster) -> Cluster {
    for member in v2.members.values_mut() {
        // The version-2 store has no name for a member that has not published itself.
        if let Some(known) = stored
            .member(member.id)
            .filter(|_| member.client_urls.is_empty())
        {
            member.name.clone_from(&known.name);
            member.client_urls.clone_from(&known.client_urls);
        }
    }
    Cluster {
        members: v2.members,
        removed: v2.removed,
        version: stored.version.or(v2.version),
        downgrade: stored.downgrade.clone().or(v2.downgrade),
        ..stored.clone()
    }
}

/// Replaces the `stored` membership in the database, in one commit. Writes nothing if the two are equal.
///
/// # Errors
/// The database is damaged or cannot be written.
pub fn replace(engine: &Engine, stored: &Cluster, cluster: &Cluster) -> Result<(), BoltError> {
    if stored == cluster {
        return Ok(());
    }
    tracing::info!(
        "taking the members from the version-2 store, because the database has outdated ones"
    );
    let backend = Backend::new(engine.view()?);
    for id in stored.members.keys() {
        backend.delete(Bucket::Members, &bucket::member_key(*id));
    }
    for id in &stored.removed {
        backend.delete(Bucket::MembersRemoved, &bucket::member_key(*id));
    }
    for (id, member) in &cluster.members {
        backend.put(
            Bucket::Members,
            &bucket::member_key(*id),
            &bucket::member_value(member),
        );
    }
    for id in &cluster.removed {
        let value = bucket::removed_value(cluster.successors.get(id));
        backend.put(Bucket::MembersRemoved, &bucket::member_key(*id), &value);
    }
    if let Some(version) = cluster.version {
        let key = bucket::CLUSTER_VERSION_KEY.as_bytes();
        backend.put(Bucket::Cluster, key, &bucket::version_value(version));
    }
    if let Some(downgrade) = &cluster.downgrade {
        let key = bucket::DOWNGRADE_KEY.as_bytes();
        backend.put(Bucket::Cluster, key, &bucket::downgrade_value(downgrade));
    }
    backend
        .freeze()
        .map_or(Ok(()), |batch| engine.commit(&batch).map(drop))
}
