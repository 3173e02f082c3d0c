//! The operator: adds, promotes and removes members, transfers leadership, defragments databases, creates users,
//! switches authentication, and disarms alarms.

use bytes::Bytes;
use ferrite_lifecycle::history::has_published_finally;
use ferrite_membership::{ConfChangeContext, Member as ClusterMember, member_id};
use ferrite_node::ProposalResult;
use ferrite_node::handle::membership::is_ready;
use ferrite_node::stage::commit;
use ferrite_node::stage::raft::Input;
use ferrite_proto::authpb::{Permission, UserAddOptions, permission::Type};
use ferrite_proto::etcdserverpb::{
    self as pb, AlarmRequest, AlarmType, InternalRaftRequest, alarm_request::AlarmAction,
};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};
use ferrite_proto::{LogIndex, MemberId};

use crate::member;
use crate::world::{Event, MEMBERS_MAX, Owner, World};

/// Number of steps until there are users and authentication is enabled.
const AUTH_SETUP_STEPS: usize = 5;

impl World {
    pub(crate) fn operate(&mut self) {
        let pause = self.plan.operate_us.unwrap_or(1_000_000);
        let next = self.rng.range(pause / 2, pause * 3 / 2);
        self.after(next, Event::Operate);
        if self.operator.asked.is_some() {
            return;
        }

        // After the faults have ended, only do what is necessary for the final checks.
        if self.faults_ended_at.is_some() {
            self.lift_alarms();
            self.switch_off();
            if self.operator.asked.is_none() {
                self.cancel_obstructing_downgrade();
            }
            return;
        }
        // Tokens require users and authentication.
        if self.plan.auth && self.operator.step < AUTH_SETUP_STEPS {
            return self.change_users();
        }
        let reconfigures = self.plan.reconfigures && self.aim.provoke_us.is_none();
        match self.rng.below(16) {
            0 | 1 => self.hand_over(),
            2 => self.defragment(),
            3 | 4 if reconfigures => self.add(true),
            5 if reconfigures => self.add(false),
            6 | 7 if reconfigures => self.promote(),
            8 if reconfigures => self.remove_some(),
            9..=12 if self.plan.auth => self.change_users(),
            13 => self.lift_alarms(),
            14 | 15 if self.plan.downgrades => self.downgrade(),
            _ => {}
        }
    }

    /// A second operator causes the moments that faults are aimed at. It waits for no response, so its changes follow each
    /// other while a member is held.
    pub(crate) fn provoke(&mut self) {
        let (Some(pause_us), None) = (self.aim.provoke_us, self.faults_ended_at) else {
            return;
        };
        let next = self.rng.range(0, pause_us * 2);
        self.after(next, Event::Provoke);
        let members = self.model.members();
        let has_learner = members.values().any(|is_learner| *is_learner);
        // The cluster stays near its first size.
        let may_grow = members.len() <= self.plan.initial_members && !has_learner;
        let is_large = members.len() > self.plan.initial_members;
        let may_shrink = members.len() >= self.plan.initial_members;
        let reconfigures = self.plan.reconfigures && self.leader().is_some();
        match self.rng.below(8) {
            0 | 1 => self.hand_over(),
            _ if !reconfigures => {}
            2..=5 if may_grow => {
                let is_learner = self.rng.per_mille(750);
                self.add(is_learner);
            }
            2..=6 if has_learner => self.promote(),
            2..=6 if is_large => self.remove_some(),
            7 if may_shrink => self.remove_some(),
            _ => {}
        }
    }

    pub(crate) fn operator_heard(&mut self, id: u64, answer: Option<&ProposalResult>) {
        if self.operator.asked == Some(id) {
            self.operator.asked = None;
            if matches!(answer, Some(Ok(_))) {
                self.stats.count("acts of the operator");
            }
        }
    }

    pub(crate) fn asks(&mut self, member_index: usize, request: InternalRaftRequest) {
        let id = self.propose_as(member_index, Owner::Operator, request, None);
        self.operator.asked = Some(id);
    }

    fn hand_over(&mut self) {
        let Some(member_index) = self.leader() else {
            return;
        };
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let voters: Vec<MemberId> = running
            .stages
            .apply
            .applier()
            .cluster()
            .voters()
            .map(|voter| voter.id)
            .collect();
        if voters.is_empty() {
            return;
        }
        let to = voters[self.rng.below(voters.len())];
        self.stats.count("transfers of leadership");
        self.push_raft(member_index, Input::TransferLeader(to));
    }

    fn defragment(&mut self) {
        if let Some(member_index) = self.some_running() {
            self.push_commit(member_index, commit::Input::Defragment { ticket: 1 });
        }
    }

    pub(crate) fn change(
        &mut self,
        member_index: usize,
        kind: ConfChangeType,
        node_id: MemberId,
        context: String,
    ) {
        let id = self.expect(member_index, Owner::Operator, None, None);
        self.operator.asked = Some(id);
        if let Some(running) = &mut self.members[member_index].running {
            running.waiting.insert(id);
        }
        self.push_raft(
            member_index,
            Input::ProposeConfChange(ConfChange {
                id,
                change_type: kind as i32,
                node_id,
                context: context.into_bytes().into(),
            }),
        );
    }

    /// Adds a new member with a new disk and a new ID.
    fn add(&mut self, learner: bool) {
        let Some(member_index) = self.some_running() else {
            return;
        };
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let cluster = running.stages.apply.applier().cluster();
        let may = if learner {
            cluster.learners().count() == 0
        } else {
            cluster.is_ready_to_add_voter()
        };
        if !may || cluster.members.len() >= 5 || self.members.len() >= MEMBERS_MAX {
            return;
        }
        let new = self.members.len();
        let peer_urls = vec![member::peer_url(new)];
        let id = member_id(&peer_urls, "simulated", Some(self.now as i64));
        match self.make(id) {
            Ok(member) => self.members.push(member),
            Err(reason) => return self.fail(format!("a new member: {reason}")),
        }
        let joins = ClusterMember {
            id,
            peer_urls,
            is_learner: learner,
            ..ClusterMember::default()
        };
        let kind = if learner {
            ConfChangeType::ConfChangeAddLearnerNode
        } else {
            ConfChangeType::ConfChangeAddNode
        };
        self.change(
            member_index,
            kind,
            id,
            ConfChangeContext::for_member(&joins),
        );
    }

    /// Promotes a learner like the production code: only the leader knows whether it has caught up.
    pub(crate) fn promote(&mut self) {
        let Some(member_index) = self.leader() else {
            return;
        };
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let cluster = running.stages.apply.applier().cluster();
        let Some(learner) = cluster.learners().next().map(|learner| learner.id) else {
            return;
        };
        let core = running.stages.raft.core();
        let matched = |id| {
            core.progress()
                .find(|(of, _)| *of == id)
                .map(|(_, progress)| progress.matched)
        };
        let (learners, own) = (matched(learner), matched(core.id()));
        if !is_ready(learners.as_ref(), own.as_ref()) || !cluster.is_ready_to_promote() {
            self.stats.count("learners not ready");
            return;
        }
        self.operator.promoting = Some((
            learner,
            learners.unwrap_or(LogIndex::ZERO),
            own.unwrap_or(LogIndex::MAX),
        ));
        let context = ConfChangeContext::for_promotion(learner);
        self.change(
            member_index,
            ConfChangeType::ConfChangeAddNode,
            learner,
            context,
        );
    }

    /// A promotion was committed.
    pub(crate) fn learner_promoted(&mut self, id: MemberId) {
        self.stats.count("learners promoted");
        if let Some((learner, learners, leaders)) = self.operator.promoting
            && learner == id
            && learners.0 * 100 < leaders.0 * 90
        {
            self.fail(format!(
                "learner {id:x} was promoted with {learners} entries of {leaders}"
            ));
        }
    }

    fn remove_some(&mut self) {
        let Some(member_index) = self.some_running() else {
            return;
        };
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let cluster = running.stages.apply.applier().cluster();
        let ids = cluster.member_ids();
        if ids.len() < 2 {
            return;
        }
        let mut id = ids[self.rng.below(ids.len())];
        // Two changes of one member do not commute, so their order matters most.
        if self.aim.provoke_us.is_some() && self.rng.per_mille(500) {
            let mut newest = self.members.iter().rev().map(|member| member.id);
            id = newest.find(|id| ids.contains(id)).unwrap_or(id);
        }
        let learner = cluster.member(id).is_some_and(|found| found.is_learner);
        if !learner && (cluster.voters().count() < 2 || !cluster.is_ready_to_remove_voter(id)) {
            return;
        }
        self.remove(member_index, id);
    }

    fn remove(&mut self, member_index: usize, id: MemberId) {
        self.stats.count("removals asked for");
        let kind = ConfChangeType::ConfChangeRemoveNode;
        self.change(member_index, kind, id, String::new());
    }

    fn lift_alarms(&mut self) {
        let Some(&(kind, member)) = self.model.alarms().first() else {
            return;
        };
        let Some(member_index) = self.some_running() else {
            return;
        };
        self.stats.count("alarms lifted");
        self.asks(
            member_index,
            alarm(AlarmAction::Deactivate, MemberId(member), kind),
        );
    }

    fn switch_off(&mut self) {
        if !self.model.auth().enabled() || self.operator.asked.is_some() {
            return;
        }
        if let Some(member_index) = self.some_running() {
            self.asks(
                member_index,
                InternalRaftRequest {
                    auth_disable: Some(pb::AuthDisableRequest {}),
                    ..InternalRaftRequest::default()
                },
            );
        }
    }

    /// A member has exceeded its quota. It raises the alarm.
    pub(crate) fn raise_no_space(&mut self, member_index: usize) {
        self.stats.count("quotas used up");
        let id = self.members[member_index].id;
        let request = alarm(AlarmAction::Activate, id, AlarmType::Nospace as i32);
        self.propose_as(member_index, Owner::Member, request, None);
    }

    fn change_users(&mut self) {
        let Some(member_index) = self.some_running() else {
            return;
        };
        let user = format!("u{}", self.rng.below(2));
        let role = format!("r{}", self.rng.below(2));
        let keys = self.plan.keys;
        let from = self.rng.range(0, keys);
        let key = Bytes::from(format!("k{from}"));
        let end = match self.rng.below(3) {
            0 => Bytes::new(),
            _ => Bytes::from(format!("k{}", self.rng.range(from + 1, keys + 2))),
        };
        let mut request = InternalRaftRequest::default();
        let founding = self.operator.step;
        self.operator.step += 1;
        let kind = if founding < 4 {
            founding
        } else if founding + 1 == AUTH_SETUP_STEPS {
            12
        } else {
            4 + self.rng.below(17)
        };
        match kind {
            0 => request.auth_user_add = Some(self.user_add("root")),
            1 => {
                request.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest {
                    user: "root".into(),
                    role: "root".into(),
                });
            }
            2 | 4 => {
                request.auth_role_add = Some(pb::AuthRoleAddRequest { name: role });
            }
            3 | 5 => request.auth_user_add = Some(self.user_add(&user)),
            6 | 7 => {
                request.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user, role });
            }
            8..=11 => {
                request.auth_role_grant_permission = Some(pb::AuthRoleGrantPermissionRequest {
                    name: role,
                    perm: Some(Permission {
                        perm_type: [Type::Read, Type::Write, Type::Readwrite][self.rng.below(3)]
                            as i32,
                        key,
                        range_end: end,
                    }),
                });
            }
            12 | 13 => request.auth_enable = Some(pb::AuthEnableRequest {}),
            14 => request.auth_disable = Some(pb::AuthDisableRequest {}),
            15 => {
                request.auth_role_revoke_permission = Some(pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end: end,
                });
            }
            16 => {
                request.auth_user_revoke_role =
                    Some(pb::AuthUserRevokeRoleRequest { name: user, role });
            }
            17..=19 => {
                request.auth_user_change_password = Some(pb::AuthUserChangePasswordRequest {
                    name: user,
                    hashed_password: self.hash(),
                    ..pb::AuthUserChangePasswordRequest::default()
                });
            }
            _ if self.rng.per_mille(500) => {
                request.auth_user_delete = Some(pb::AuthUserDeleteRequest { name: user });
            }
            _ => request.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role }),
        }
        self.stats.count("changes of users asked for");
        self.asks(member_index, request);
    }

    fn user_add(&mut self, name: &str) -> pb::AuthUserAddRequest {
        let no_password = self.rng.per_mille(300);
        pb::AuthUserAddRequest {
            name: name.into(),
            hashed_password: if no_password {
                String::new()
            } else {
                self.hash()
            },
            options: Some(UserAddOptions { no_password }),
            ..pb::AuthUserAddRequest::default()
        }
    }

    /// Returns a unique password hash.
    fn hash(&mut self) -> String {
        format!("{:016x}", self.rng.draw())
    }

    /// A member publishes its name, as after every start.
    pub(crate) fn publish(&mut self, member_index: usize, life: u64) {
        if !self.is_current_run(member_index, life) {
            return;
        }
        let id = self.members[member_index].id;
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let cluster = running.stages.apply.applier().cluster();
        if cluster.member(id).is_some_and(has_published_finally) {
            return;
        }
        let may = running.status.leader() != MemberId::NONE
            && cluster.members.contains_key(&id)
            && !running.history.own().is_untouched();
        self.after(700_000, Event::Publish(member_index, life));
        if may {
            self.propose_attributes(member_index);
        }
    }

    pub(crate) fn propose_attributes(&mut self, member_index: usize) {
        if let Some(running) = &self.members[member_index].running {
            let (request, _) = running.publication(member_index);
            self.propose_as(member_index, Owner::Member, request, None);
        }
    }
}

fn alarm(action: AlarmAction, member_id: MemberId, alarm: i32) -> InternalRaftRequest {
    InternalRaftRequest {
        alarm: Some(AlarmRequest {
            action: action as i32,
            member_id: member_id.0,
            alarm,
        }),
        ..InternalRaftRequest::default()
    }
}
