//! The state of the membership, and the rules for changing it.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, ConfState};

use crate::error::Error;
use crate::id::{ClusterId, cluster_id, member_id};
use crate::initial;
use crate::member::{ConfChangeContext, Member};
use crate::version::{DowngradeInfo, Version};

/// Default limit of learners in a cluster.
pub const MAX_LEARNERS_DEFAULT: usize = 1;

/// The membership of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// ID of the cluster. It is set at bootstrap and never changes.
    pub id: ClusterId,
    /// Members by ID.
    pub members: BTreeMap<MemberId, Member>,
    /// IDs of removed members. They can never be used again.
    pub removed: BTreeSet<MemberId>,
    /// By removed ID: the successor that its removal has named, until a member has its peer URLs. A rejoin uses it.
    pub successors: BTreeMap<MemberId, Member>,
    /// The voters that were not added because a learner had their peer URL. See [`Cluster::note_refusal`].
    pub refused_voters: BTreeSet<MemberId>,
    /// The cluster version, which all members support; `None` until the first leader has set it.
    pub version: Option<Version>,
    /// The last downgrade that was enabled or cancelled.
    pub downgrade: Option<DowngradeInfo>,
    /// Most learners at once. It decides about an addition whose entry states no limit.
    pub max_learners: usize,
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            id: ClusterId(0),
            members: BTreeMap::new(),
            removed: BTreeSet::new(),
            successors: BTreeMap::new(),
            refused_voters: BTreeSet::new(),
            version: None,
            downgrade: None,
            max_learners: MAX_LEARNERS_DEFAULT,
        }
    }
}

/// The effect of an applied membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A voter or learner was added.
    Added(Member),
    /// A learner became a voter.
    Promoted(MemberId),
    /// A member was removed.
    Removed(MemberId),
    /// A member's peer URLs were changed.
    Updated(Member),
}

impl Cluster {
    /// Creates the members of a new cluster from `(name, url)` pairs, as in `--initial-cluster`. A name may occur
    /// several times. The IDs are computed from the URLs and the token.
    pub fn from_initial_cluster(token: &str, pairs: &[(String, String)]) -> Result<Cluster, Error> {
        let mut cluster = Cluster::default();
        for (name, peer_urls) in initial::group(pairs)? {
            let id = member_id(&peer_urls, token, None);
            if id == MemberId::NONE {
                return Err(Error::ZeroId);
            }
            let member = Member {
                id,
                peer_urls,
                name,
                ..Member::default()
            };
            if cluster.members.insert(id, member).is_some() {
                return Err(Error::IdenticalId(id));
            }
        }
        cluster.id = cluster_id(&cluster.member_ids());
        Ok(cluster)
    }

    /// Creates a cluster from the members of a running one, as returned by `/members`.
    pub fn from_members(id: ClusterId, members: impl IntoIterator<Item = Member>) -> Cluster {
        let members = members
            .into_iter()
            .map(|member| (member.id, member))
            .collect();
        Cluster {
            id,
            members,
            ..Cluster::default()
        }
    }

    fn unequal(&self, existing: &Cluster) -> Error {
        Error::MemberCountUnequal {
            configured: self.listed(),
            running: existing.listed(),
        }
    }

    /// The members in readable form. A member that has not started has no name yet.
    fn listed(&self) -> Vec<String> {
        self.members
            .values()
            .map(|member| {
                let name = match member.name.as_str() {
                    "" => "(not started)",
                    name => name,
                };
                format!("{name}={}", member.peer_urls.join(","))
            })
            .collect()
    }

    /// Copies the IDs of a running cluster to this configured one, by matching the members' peer URLs. `same`
    /// compares two lists of URLs, may resolve names, and returns how they differ. [`initial::same_urls`] compares
    /// only the text. Members whose URLs have the same text never reach `same`: a member that is down may have no name.
    pub fn validate_and_assign_ids(
        &mut self,
        existing: &Cluster,
        same: &mut initial::SameUrls<'_>,
    ) -> Result<(), Error> {
        if self.members.len() != existing.members.len() {
            return Err(self.unequal(existing));
        }
        let mut local: Vec<Member> = self.members.values().cloned().collect();
        let mut members = BTreeMap::new();
        let mut assign = |member: &Member, same: &mut initial::SameUrls<'_>| {
            let mut detail = "<nil>".to_owned();
            let position = local.iter().position(|configured| {
                let compared = same(&member.peer_urls, &configured.peer_urls);
                compared.map_err(|why| detail = why).is_ok()
            });
            let mut configured = local.remove(position.ok_or(detail)?);
            configured.id = member.id;
            members.insert(member.id, configured);
            Ok::<(), String>(())
        };
        let mut unmatched: Vec<&Member> = existing.members.values().collect();
        unmatched.retain(|member| assign(member, &mut initial::same_urls).is_err());
        for member in unmatched {
            assign(member, same).map_err(|detail| Error::NoMatch {
                id: member.id,
                peer_urls: member.peer_urls.clone(),
                detail,
            })?;
        }
        self.members = members;
        self.id = existing.id;
        Ok(())
    }

    /// Returns a member by ID.
    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns the member with this name. Names may repeat; then the member with the lowest ID is returned.
    pub fn member_by_name(&self, name: &str) -> Option<&Member> {
        self.members
            .values()
            .find(|member| member.plain_name() == name)
    }

    /// All member IDs in ascending order.
    pub fn member_ids(&self) -> Vec<MemberId> {
        self.members.keys().copied().collect()
    }

    /// The voting members, sorted by ID.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// The learners, sorted by ID.
    pub fn learners(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.is_learner)
    }

    /// The members that have published that they are witnesses.
    pub fn witnesses(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.is_witness())
    }

    /// Whether a member with this ID was removed.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// The initial configuration for raft.
    pub fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters().map(|member| member.id).collect(),
            learners: self.learners().map(|member| member.id).collect(),
            ..ConfState::default()
        }
    }

    /// Whether the started voters would still be a quorum after another voter is added. A cluster of one can always
    /// grow.
    pub fn is_ready_to_add_voter(&self) -> bool {
        let (voters, started) = self.count_voters(None);
        (started == 1 && voters == 1) || started > voters.div_ceil(2)
    }

    /// Whether the started voters would still be a quorum after this one is removed.
    pub fn is_ready_to_remove_voter(&self, id: MemberId) -> bool {
        let (voters, started) = self.count_voters(Some(id));
        started > voters / 2
    }

    /// Whether the started voters would still be a quorum after a learner, which counts as started, is promoted.
    pub fn is_ready_to_promote(&self) -> bool {
        let (voters, started) = self.count_voters(None);
        started + 1 > voters.div_ceil(2)
    }

    /// Number of voters, excluding `without`, and how many of them have started.
    fn count_voters(&self, without: Option<MemberId>) -> (usize, usize) {
        let counted = || self.voters().filter(|member| Some(member.id) != without);
        (
            counted().count(),
            counted().filter(|member| member.is_started()).count(),
        )
    }

    /// Whether this change is valid in the current state. This is checked when the change is applied, equally on all
    /// members.
    pub fn validate_conf_change(&self, change: &ConfChange) -> Result<(), Error> {
        self.plan(change).map(drop)
    }

    /// Applies a committed change. If it is refused, the state stays unchanged, and raft must get an empty change.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> Result<Change, Error> {
        let done = self.plan(change)?;
        match &done {
            Change::Added(member) | Change::Updated(member) => {
                self.members.insert(member.id, member.clone());
                self.successors.retain(|_, named| {
                    !named
                        .peer_urls
                        .iter()
                        .any(|url| member.peer_urls.contains(url))
                });
            }
            Change::Promoted(id) => {
                if let Some(member) = self.members.get_mut(id) {
                    member.is_learner = false;
                }
            }
            Change::Removed(id) => {
                self.members.remove(id);
                self.removed.insert(*id);
                if let Ok(successor) = Member::from_json(&change.context) {
                    self.successors.insert(*id, successor);
                }
            }
        }
        Ok(done)
    }

    /// Notes a refused change if it adds a voter at the peer URL of a learner. Returns whether it does.
    ///
    /// Members with a lower limit may lack that learner, and then they have added the voter.
    pub fn note_refusal(&mut self, change: &ConfChange) -> bool {
        let is_taken = |url: &String| self.learners().any(|it| it.peer_urls.contains(url));
        change.change_type == ConfChangeType::ConfChangeAddNode as i32
            && context(change).is_ok_and(|it| it.member.peer_urls.iter().any(is_taken))
            && self.refused_voters.insert(change.node_id)
    }

    /// Whether an entry that promotes this ID, or that publishes a refused voter, shows that other members have added it, and this one has not. That begins
    /// with different limits for learners, which exist from 3.6 on.
    pub fn has_missed(&self, id: MemberId) -> bool {
        self.version >= Some(Version::new(3, 6, 0))
            && self.member(id).is_none()
            && !self.is_removed(id)
    }

    fn plan(&self, change: &ConfChange) -> Result<Change, Error> {
        let id = change.node_id;
        if self.is_removed(id) {
            return Err(Error::IdRemoved);
        }
        let kind = ConfChangeType::try_from(change.change_type)
            .map_err(|_| Error::UnknownChange(change.change_type))?;
        let current = self.members.get(&id);
        match kind {
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                let context = context(change)?;
                if context.is_promote {
                    return match current {
                        None => Err(Error::IdNotFound),
                        Some(member) if !member.is_learner => Err(Error::MemberNotLearner),
                        Some(_) => Ok(Change::Promoted(id)),
                    };
                }
                if current.is_some() {
                    return Err(Error::IdExists);
                }
                self.check_urls(id, &context.member.peer_urls)?;
                if context.member.is_learner
                    && kind == ConfChangeType::ConfChangeAddLearnerNode
                    && self.learners().count() >= context.max_learners.unwrap_or(self.max_learners)
                {
                    return Err(Error::TooManyLearners);
                }
                Ok(Change::Added(context.member))
            }
            ConfChangeType::ConfChangeRemoveNode => match current {
                None => Err(Error::IdNotFound),
                // Two removals may be requested on members that do not know of each other's request. Applying both
                // would leave no voter.
                Some(member) if !member.is_learner && self.voters().count() == 1 => {
                    Err(Error::LastVoter)
                }
                Some(_) => Ok(Change::Removed(id)),
            },
            ConfChangeType::ConfChangeUpdateNode => {
                let Some(current) = current else {
                    return Err(Error::IdNotFound);
                };
                let context = context(change)?;
                self.check_urls(id, &context.member.peer_urls)?;
                // Change only the peer URLs. A learner stays a learner, and each member sets its own name and client
                // URLs.
                Ok(Change::Updated(Member {
                    peer_urls: context.member.peer_urls,
                    ..current.clone()
                }))
            }
        }
    }

    fn check_urls(&self, id: MemberId, urls: &[String]) -> Result<(), Error> {
        let taken = self
            .members
            .values()
            .filter(|member| member.id != id)
            .any(|member| member.peer_urls.iter().any(|url| urls.contains(url)));
        if taken {
            Err(Error::PeerUrlExists)
        } else {
            Ok(())
        }
    }

    /// Sets the attributes that a member has published. A late update from a removed member is ignored. An ID that
    /// never was a member returns `IdNotFound`.
    pub fn set_attributes(
        &mut self,
        id: MemberId,
        name: String,
        client_urls: Vec<String>,
    ) -> Result<(), Error> {
        match self.members.get_mut(&id) {
            Some(member) => {
                member.name = name;
                member.client_urls = client_urls;
                Ok(())
            }
            None if self.removed.contains(&id) => Ok(()),
            None => Err(Error::IdNotFound),
        }
    }

    /// Sets the cluster version.
    pub fn set_version(&mut self, version: Version) {
        self.version = Some(version);
    }

    /// Sets or cancels the downgrade.
    pub fn set_downgrade(&mut self, downgrade: DowngradeInfo) {
        self.downgrade = Some(downgrade);
    }
}

fn context(change: &ConfChange) -> Result<ConfChangeContext, Error> {
    let context =
        ConfChangeContext::from_json(&change.context).map_err(|error| Error::MalformedContext {
            kind: change.change_type,
            id: change.node_id,
            detail: error.to_string(),
        })?;
    if context.member.id != change.node_id {
        return Err(Error::DifferentId {
            id: change.node_id,
            other: context.member.id,
        });
    }
    Ok(context)
}
