//! What is known about a cluster at one time.

use ferrite_proto::etcdserverpb::{self as pb, StatusResponse};

use crate::{Report, Witness};

/// A member lags if it is more than this number of entries behind. Smaller differences are normal, because the members are not asked
/// at the same instant.
const LAG_MAX: u64 = 5000;

/// The facts of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The members with data. Without a member list, there is one for each endpoint.
    pub members: Vec<Member>,
    /// The members without data.
    pub witnesses: Vec<Witness>,
    /// Whether authentication is enabled, if a member has told it.
    pub has_authentication: Option<bool>,
    /// The time in seconds since 1970.
    pub unix_time: u64,
}

/// A member with data.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// Its name in findings.
    pub name: String,
    /// Its entry in the member list. The ID is 0 if only its endpoint is known.
    pub listed: pb::Member,
    /// Its status, if it has answered.
    pub status: Option<StatusResponse>,
    /// Why it has not answered; empty if the caller reports that itself.
    pub error: String,
    /// Its metrics, if it shows them.
    pub report: Option<Report>,
    /// Whether it has just served a linearizable read, if it was asked. That proves that it has every acknowledged write.
    pub serves: Option<bool>,
    /// The hash of its data or why there is none, if it was asked.
    pub hash: Option<Result<Hash, String>>,
}

/// The hash of the keys at a revision. Two are comparable if both revisions are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// The revision of the hash.
    pub revision: i64,
    /// The compacted revision.
    pub compacted: i64,
    /// The hash.
    pub value: u32,
}

impl Member {
    pub(crate) fn is_learner(&self) -> bool {
        (self.status.as_ref()).map_or(self.listed.is_learner, |it| it.is_learner)
    }

    /// Whether it was added, and has never served.
    pub(crate) fn is_unstarted(&self) -> bool {
        self.listed.id != 0 && self.listed.name.is_empty() && self.status.is_none()
    }

    pub(crate) fn knows_leader(&self) -> bool {
        self.status.as_ref().is_some_and(|it| it.leader != 0)
    }

    pub(crate) fn leads(&self) -> bool {
        let leads = |it: &StatusResponse| it.leader == it.header.unwrap_or_default().member_id;
        self.knows_leader() && self.status.as_ref().is_some_and(leads)
    }

    /// Whether it says that it has no connection to the member with this ID.
    pub(crate) fn lacks_link(&self, id: u64) -> bool {
        let report = self.report.as_ref().filter(|_| self.status.is_some());
        id != 0 && id != self.listed.id && report.is_some_and(|it| !it.reaches(id))
    }

    /// The value of a setting, if the member tells its settings.
    pub(crate) fn setting(&self, name: &str) -> Option<&str> {
        Some(self.report.as_ref()?.settings.get(name)?)
    }

    /// The quota in bytes. A member before 3.6 tells it only in its metrics.
    pub(crate) fn quota(&self) -> Option<i64> {
        let stated = self.status.as_ref()?.db_size_quota;
        (stated != 0)
            .then_some(stated)
            .or(self.report.as_ref()?.quota)
    }
}

impl Facts {
    /// The members that have answered, with their statuses.
    pub(crate) fn answers(&self) -> impl Iterator<Item = (&Member, &StatusResponse)> {
        (self.members.iter()).filter_map(|member| Some((member, member.status.as_ref()?)))
    }

    /// The members that show their metrics, with these.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (&Member, &Report)> {
        (self.members.iter()).filter_map(|member| Some((member, member.report.as_ref()?)))
    }

    pub(crate) fn voting_witnesses(&self) -> impl Iterator<Item = &Witness> {
        self.witnesses.iter().filter(|it| !it.is_learner)
    }

    /// The number of voters, with the witnesses.
    pub(crate) fn voters(&self) -> usize {
        let with_data = self.members.iter().filter(|it| !it.is_learner());
        with_data.count() + self.voting_witnesses().count()
    }

    /// The number of entries that a member is behind, if that is more than usual.
    pub(crate) fn lag(&self, status: &StatusResponse) -> Option<u64> {
        let indices = (self.answers()).map(|(_, it)| it.raft_index.max(it.raft_applied_index));
        let behind = indices.max()?.saturating_sub(status.raft_applied_index);
        (behind > LAG_MAX).then_some(behind)
    }

    /// Whether only the leader has the latest writes. A leader of etcd has no metric for this state, so it also follows from a leader
    /// that no other member names.
    pub(crate) fn has_one_copy(&self) -> bool {
        let led = || self.members.iter().filter(|it| it.knows_leader());
        let mut voters = led().filter(|it| !it.is_learner()).peekable();
        let leads_alone = led().count() < self.members.len()
            && voters.peek().is_some()
            && voters.all(Member::leads);
        self.reports().any(|(_, report)| report.has_one_copy)
            || (self.voting_witnesses()).any(|it| it.has_one_copy || (leads_alone && !it.is_away()))
    }

    /// The pairs of members that both answer, and of which the first has no connection to the second.
    pub fn missing_links(&self) -> impl Iterator<Item = (&Member, &Member)> {
        self.members.iter().flat_map(|from| {
            let others = self.answers().map(move |(to, _)| (from, to));
            others.filter(|(from, to)| from.lacks_link(to.listed.id))
        })
    }
}
