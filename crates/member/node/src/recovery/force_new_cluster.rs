//! `--force-new-cluster`: makes one member of a lost cluster the only member of a new one.

use std::collections::BTreeSet;

use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use ferrite_proto::{MemberId, Term};
use prost::Message as _;

use super::error::StartError;

/// Marks the whole log as committed, then appends committed entries that remove
/// every other member. Changes only `recovered`, and returns the new entries, which the caller must save with the hard state.
///
/// Entries beyond the commit index may have been acknowledged, because the commit index is persisted later than the
/// entries. Keeping an unacknowledged entry breaks no promise; dropping an acknowledged one would.
pub(super) fn force_new_cluster(
    recovered: &mut ferrite_wal::Recovered,
    newest: &Cluster,
) -> Result<Vec<Entry>, StartError> {
    let member_id = recovered.metadata.node_id;
    let commit = recovered.hard_state.commit;
    let what = match newest.member(member_id) {
        Some(member) if member.is_learner => Some("a learner"),
        Some(_) => None,
        None => Some("no member of the cluster at the end of its log"),
    };
    if let Some(what) = what {
        return Err(StartError::CannotLead {
            id: member_id,
            what,
        });
    }
    // A torn write can keep entries without the term that came with them.
    let last_term = recovered.entries.last().map_or(Term(1), |entry| entry.term);
    let term = recovered.hard_state.term.max(last_term);
    let mut index = recovered.entries.last().map_or(commit, |entry| entry.index);
    let others: BTreeSet<MemberId> = newest
        .member_ids()
        .into_iter()
        .filter(|id| *id != member_id)
        .collect();
    let mut forged = Vec::new();
    for node_id in others {
        index += 1;
        tracing::warn!("removed-member-id" = %format!("{node_id:x}"), "force-new-cluster: removing a member");
        forged.push(Entry {
            entry_type: EntryType::EntryConfChange as i32,
            term,
            index,
            data: ConfChange {
                change_type: ConfChangeType::ConfChangeRemoveNode as i32,
                node_id,
                ..ConfChange::default()
            }
            .encode_to_vec()
            .into(),
        });
    }
    recovered.hard_state.commit = index;
    recovered.hard_state.term = term;
    recovered.entries.extend_from_slice(&forged);
    Ok(forged)
}

#[cfg(test)]
mod tests {
    use ferrite_lifecycle::history::History;

    use super::*;
    use crate::recovery::recover::recover_on;
    use ferrite_datadir::disk::Disk;

    #[test]
    fn a_repeated_force_keeps_its_parent_and_gets_another_mark() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut config = crate::config::tests::alone(directory.path());
        std::fs::create_dir_all(config.snap_dir()).expect("the directories");
        let mut first = recover_on(&Disk::real(), &config, None).expect("a new member");
        first.history.complete(History {
            mark: Some(7),
            ..History::default()
        });
        let entry = Entry {
            index: first.hard_state.commit + 1,
            term: Term(2),
            ..Default::default()
        };
        first
            .wal
            .save(None, &[entry], true)
            .expect("the entry of a leader");
        drop(first);
        config.force_new_cluster = true;
        let [one, other] = [(); 2].map(|()| {
            let forced = recover_on(&Disk::real(), &config, None).expect("a forced member");
            forced.history.identity().history
        });
        assert_eq!([one.parent_mark, other.parent_mark], [Some(7); 2]);
        assert_ne!(one.mark, other.mark);
    }
}
