//! Finds out at a start whether a crash may have come between the commit of a downgrade and its snapshot. Without that snapshot, an
//! older server reads the entry with the higher cluster version, and ends.

use ferrite_datadir::version::SERVER_VERSION;
use ferrite_membership::Cluster;
use ferrite_membership::version_policy::active_downgrade;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::raftpb::{Entry, EntryType};
use prost::Message as _;

/// Whether a downgrade is under way, or has begun or ended in the `entries` after the newest snapshot.
pub(super) fn needs_snapshot(cluster: &Cluster, entries: &[Entry]) -> bool {
    let is_about_downgrade = |entry: &Entry| {
        entry.entry_type == EntryType::EntryNormal as i32
            && InternalRaftRequest::decode(entry.data.clone())
                .is_ok_and(|request| request.downgrade_info_set.is_some())
    };
    let is_older = (cluster.version).is_some_and(|it| it < SERVER_VERSION.without_patch());
    is_older && (active_downgrade(cluster).is_some() || entries.iter().any(is_about_downgrade))
}

#[cfg(test)]
mod tests {
    use ferrite_membership::Version;

    use super::*;

    #[test]
    fn a_downgrade_that_has_ended_since_the_last_snapshot_needs_another_one() {
        let entry = |downgrade_info_set| {
            let request = InternalRaftRequest {
                downgrade_info_set,
                ..InternalRaftRequest::default()
            };
            Entry {
                data: request.encode_to_vec().into(),
                ..Entry::default()
            }
        };
        let cluster = Cluster {
            version: Some(Version::new(3, 6, 0)),
            ..Cluster::default()
        };
        assert!(!needs_snapshot(&cluster, &[entry(None)]));
        let end = entry(Some(Default::default()));
        assert!(needs_snapshot(&cluster, &[entry(None), end]));
    }
}
