//! Corrects the members in a database of etcd 3.4 or 3.5.
//!
//! These versions take their members from the version-2 store, which is in the `.snap` files and in raft snapshots. Their buckets
//! can be empty, lack promotions and new URLs, or hold the members from before a restore. Raft would count a wrong quorum with them.

use ferrite_bolt::Error as BoltError;
use ferrite_membership::{Cluster, bucket, v2store};
use ferrite_mvcc::Backend;
use ferrite_mvcc::schema::Bucket;
use ferrite_proto::raftpb::{ConfChange, ConfState, Entry, EntryType, Snapshot};
use ferrite_proto::{LogIndex, MemberId, walpb};
use prost::Message;

use super::engine::Engine;

/// Why the membership cannot be computed.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// The version-2 store is malformed.
    #[error(transparent)]
    Snapshot(#[from] ferrite_membership::Error),
    /// A change of the membership is malformed.
    #[error("log entry {0}: {1}")]
    Entry(LogIndex, prost::DecodeError),
}

/// Returns the membership in a raft snapshot. etcd counts its quorum by raft's configuration, so that says who is a member and who
/// is a learner. The version-2 store lists a learner as a voter after an update of its URLs, and etcd 3.6 fills it from the buckets.
///
/// # Errors
/// The version-2 store is malformed.
pub fn of_snapshot(snapshot: &Snapshot) -> Result<Cluster, ferrite_membership::Error> {
    let mut cluster = v2store::decode(&snapshot.data)?;
    let state = (snapshot.metadata.as_ref()).and_then(|it| it.conf_state.as_ref());
    if let Some(state) = state.filter(|it| !it.voters.is_empty()) {
        cluster.members.retain(|id, member| {
            member.is_learner = state.learners.contains(id);
            state.voters.contains(id) || state.learners.contains(id)
        });
    }
    Ok(cluster)
}

/// Returns the `stored` membership with the roles that raft's configuration has at the same index. etcd 3.6 counts by that. Its database
/// keeps the outdated learners of one that it has received from 3.5, and lists a learner as a voter after an update of its URLs.
pub fn with_roles(stored: &Cluster, state: Option<&ConfState>) -> Cluster {
    let mut cluster = stored.clone();
    for (id, member) in &mut cluster.members {
        member.is_learner &= state.is_none_or(|state| !state.voters.contains(id));
        member.is_learner |= state.is_some_and(|state| state.learners.contains(id));
    }
    cluster
}

/// Returns the membership that etcd 3.5 has at the `applied` index: that of the `snapshot` of the `record`, changed by the `entries`
/// after it. Without that snapshot, the `stored` one stays.
///
/// # Errors
/// [`Malformed`].
pub fn of_log(
    record: &walpb::Snapshot,
    snapshot: Option<&Snapshot>,
    entries: &[Entry],
    applied: LogIndex,
    stored: &Cluster,
) -> Result<Cluster, Malformed> {
    let mut cluster = match snapshot.filter(|it| !it.data.is_empty()) {
        Some(snapshot) => of_snapshot(snapshot)?,
        None if record.index > LogIndex::ZERO && !stored.members.is_empty() => {
            return Ok(stored.clone());
        }
        None => Cluster::default(),
    };
    for entry in entries.iter().take_while(|entry| entry.index <= applied) {
        match EntryType::try_from(entry.entry_type) {
            Ok(EntryType::EntryConfChange) => {
                let change = ConfChange::decode(entry.data.clone())
                    .map_err(|error| Malformed::Entry(entry.index, error))?;
                // A change that was refused when it was applied is refused again, also if `--max-learners` has changed since.
                let id = change.node_id;
                cluster.max_learners = match stored.member(id).is_some() || stored.is_removed(id) {
                    true => usize::MAX,
                    false if stored.members.is_empty() => stored.max_learners,
                    false => 0,
                };
                let _refused = cluster.apply_conf_change(&change);
            }
            Ok(EntryType::EntryNormal) => {
                ferrite_membership::attributes::apply(&mut cluster, &entry.data);
            }
            _ => {}
        }
    }
    Ok(corrected(stored, cluster))
}

/// Warns of each voter that neither the `record` nor the `entries` after it name. etcd 3.6 keeps the outdated members of a database,
/// and does not count them. From that version on the database decides, so only an operator may remove a voter. The same holds for a promotion that
/// the database lacks.
pub fn warn_of_unknown_voters(cluster: &Cluster, record: &walpb::Snapshot, entries: &[Entry]) {
    let Some(state) = (record.conf_state.as_ref()).filter(|it| !it.voters.is_empty()) else {
        return;
    };
    let known: Vec<MemberId> = (entries.iter())
        .filter(|entry| entry.entry_type == EntryType::EntryConfChange as i32)
        .filter_map(|entry| ConfChange::decode(entry.data.clone()).ok())
        .map(|change| change.node_id)
        .chain(state.voters.iter().chain(&state.learners).copied())
        .collect();
    let learners = cluster.members.values().filter(|it| it.is_learner);
    for learner in learners.filter(|it| state.voters.contains(&it.id)) {
        tracing::warn!(
            "member-id" = %format!("{:x}", learner.id),
            "the database lists a learner that the log knows as a voter, and it does not count for the quorum. Promote it with \
             etcdctl member promote"
        );
    }
    for voter in cluster.voters().filter(|it| !known.contains(&it.id)) {
        tracing::warn!(
            "member-id" = %format!("{:x}", voter.id),
            "the database lists a voter that the log does not know, and it counts for the quorum. If it is left from before a \
             restore, remove it with etcdctl member remove. Without a quorum, see etcdutl recover"
        );
    }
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

#[cfg(test)]
mod tests {
    use ferrite_membership::ClusterId;
    use ferrite_membership::Member;

    use super::*;

    #[test]
    fn the_roles_in_a_snapshot_are_those_of_raft() {
        let member = |(id, is_learner)| Member {
            id: MemberId(id),
            is_learner,
            ..Member::default()
        };
        let cluster = |roles: [_; 3]| Cluster::from_members(ClusterId(1), roles.map(member));
        let state = ConfState {
            voters: vec![MemberId(1), MemberId(2)],
            learners: vec![MemberId(3)],
            ..ConfState::default()
        };
        let stored = cluster([(1, false), (2, true), (3, false)]);
        let expected = cluster([(1, false), (2, false), (3, true)]);
        assert_eq!(with_roles(&stored, Some(&state)), expected);
        assert_eq!(with_roles(&stored, None), stored);
    }
}
