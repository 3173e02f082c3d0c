//! The first election of volumes that were saved one after another. A quorum of the older ones lacks entries that the newest has
//! committed. So the newest log of all voters must lead, and not that of any quorum.

use ferrite_proto::MemberId;

use super::sight::Sight;

impl Sight<'_> {
    /// A voter whose log may be newer than that of this member.
    pub(crate) fn voter_with_newer_log(&self) -> Option<MemberId> {
        let own_end = self.own.running.role().map(|it| it.log_end);
        let may_be_newer = |id: &MemberId| match self.peers().find(|it| it.id == *id) {
            Some(peer) => peer.running.role().map(|it| it.log_end) > own_end,
            None => !self.lacks_log(*id),
        };
        // A witness has no data, and so it cannot lead.
        let has_data = |id: &MemberId| self.own.running.cluster.witnesses().all(|it| it.id != *id);
        let voters = self.own.standing.listing.voters.iter().copied();
        voters
            .filter(|id| *id != self.own.id)
            .filter(has_data)
            .find(may_be_newer)
    }
}
