//! When a member begins to delete the revisions that a compaction removes.
//!
//! All members apply a compaction at the same moment. If they also deleted at the same moment, the disks of a quorum would be
//! busy with their databases, and every write of a client would wait for them. So the members take turns in the order of their
//! IDs. The member that receives a physical compaction deletes first, because its client waits for the deletion. What clients can
//! read does not depend on the order.

use std::time::Duration;

use crate::state::ids as idgen;

/// Roughly how long a batch of a compaction takes, without the pause after it.
const BATCH: Duration = Duration::from_millis(2);

/// The longest time that a member waits for its turn, so that large compactions free their space soon.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// How a member deletes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// Revisions in a batch.
    pub batch_limit: usize,
    /// Pause between two batches.
    pub pause: Duration,
    /// Longest time until the deletions are written to the file.
    pub commit_interval: Duration,
}

/// Returns how long the member with the ID `own` waits until the members before it are probably done. `physical_request_id` is `None`
/// unless the compaction is physical.
pub(crate) fn delay(
    members: &[u64],
    own: u64,
    physical_request_id: Option<u64>,
    revisions: usize,
    pace: Pace,
) -> Duration {
    let has_received = |id| physical_request_id.is_some_and(|request| idgen::is_from(request, id));
    let rank = |id| (!has_received(id), id);
    let before = members.iter().filter(|id| rank(**id) < rank(own)).count();
    let before = u32::try_from(before).unwrap_or(u32::MAX);
    // The index releases the revisions in as many batches as the file deletes them.
    let batches = 2 * revisions.div_ceil(pace.batch_limit.max(1));
    let batches = u32::try_from(batches).unwrap_or(u32::MAX);
    let turn = (pace.pause + BATCH).saturating_mul(batches) + pace.commit_interval;
    turn.saturating_mul(before).min(DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACE: Pace = Pace {
        batch_limit: 1_000,
        pause: Duration::from_millis(10),
        commit_interval: Duration::from_millis(100),
    };

    #[test]
    fn members_compact_in_the_order_of_their_ids() {
        let wait = |own| delay(&[30, 10, 20], own, None, 5_000, PACE).as_millis();
        assert_eq!([wait(10), wait(20), wait(30)], [0, 220, 440]);
        assert_eq!(delay(&[7], 7, None, 5_000, PACE), Duration::ZERO);
    }

    #[test]
    fn the_member_that_receives_a_physical_compaction_deletes_first() {
        let members = [0xa_0010, 0xb_0020, 0xc_0030];
        let waits = |receiver: u64| {
            let request = idgen::IdGenerator::new(receiver, 1_700_000_000_000, None, 0).next();
            members.map(|own| delay(&members, own, Some(request), 5_000, PACE).as_millis())
        };
        assert_eq!(waits(members[0]), [0, 220, 440]);
        assert_eq!(waits(members[1]), [220, 0, 440]);
        assert_eq!(waits(members[2]), [220, 440, 0]);
        // The member that received the request has left the cluster.
        assert_eq!(waits(0xd_0040), [0, 220, 440]);
    }

    #[test]
    fn no_member_waits_long_for_a_large_compaction() {
        assert_eq!(delay(&[1, 2], 2, None, usize::MAX, PACE), DELAY_MAX);
        assert_eq!(delay(&[1, 2], 1, None, usize::MAX, PACE), Duration::ZERO);
    }
}
