//! The executor: gathers the facts, stores the record, and checks and executes the steps.

use std::time::Duration;

use ferrite_controller::{Controller, Facts, Pod, Record, Settings, Step};
use ferrite_lifecycle::answer::{Answer, Joiner, Program, Request, Role, Running, Starting};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::join::recovery::{Holding, Log};
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::{MemberId, Term};

use crate::members::Data;
use crate::world::{LAG_TICKS, World};

fn peer_urls(at: usize) -> Vec<String> {
    vec![format!("http://etcd-{at}.etcd-peers.test.svc:2380")]
}

fn holding(data: &Data) -> Holding {
    Holding {
        identity: Identity {
            cluster_id: ClusterId(data.cluster.id),
            member_id: data.id,
            history: Default::default(),
        },
        log: Some(Log {
            end: (Term(1), data.cluster.log_end),
            voters: data.cluster.voters.values().copied().collect(),
            applied_voters: Default::default(),
            is_copy: false,
        }),
        promise: None,
        consent: None,
        failure: None,
    }
}

impl World {
    pub fn run_controller(&mut self) {
        let facts = Facts {
            settings: Settings {
                name: "etcd".into(),
                members: self.values.members,
                restores: self.values.template.restores,
                recovery: self.values.recovery,
            },
            replicas: self.values.members,
            template: format!("{:?}", self.values.template),
            is_template_released: self.released == self.values.template,
            pods: self
                .pods
                .keys()
                .map(|at| (*at, self.observe(*at)))
                .collect(),
            claims: self
                .claims
                .iter()
                .map(|(at, it)| (*at, it.to_string()))
                .collect(),
        };
        let mut decision = self.controller.decide(
            &facts,
            self.record.as_ref(),
            Duration::from_secs(3 * self.now),
        );
        decision
            .steps
            .sort_by_key(|it| !matches!(it, Step::Delete(_) | Step::Evict(_)));
        for step in decision.steps {
            if !self.fails(15) {
                self.note(format!("step {step:?}"));
                self.execute(step);
            }
        }
        let is_changed = self.record.as_ref() != Some(&decision.record);
        if self.fails(if is_changed { 20 } else { 2 }) {
            self.controller = Controller::default();
            return self.note("the controller restarts before its write");
        }
        if is_changed {
            self.note(format!("{:?}", decision.record));
        }
        self.check_survivor(&facts, &decision.record);
        (self.record, self.status) = (Some(decision.record), decision.waits);
    }

    /// A recovery must not pass over a longer log that the controller has heard of.
    fn check_survivor(&mut self, facts: &Facts, next: &Record) {
        if self.serving().is_some() || self.record.as_ref().is_some_and(|it| it.recovery.is_some())
        {
            return self.heard.clear();
        }
        let has_log = |pod: &Pod| pod.answer.as_ref().and_then(Answer::holding).is_some();
        let heard = facts.pods.iter().filter(|(_, it)| has_log(it));
        self.heard.extend(heard.map(|(at, _)| self.claims[at]));
        let Some(recovery) = &next.recovery else {
            return;
        };
        let survivor = &self.volumes[&recovery.order.survivor].cluster;
        for (at, data) in &self.volumes {
            let is_newer =
                data.cluster.id == survivor.id && data.cluster.log_end > survivor.log_end;
            assert!(
                !(is_newer && self.heard.contains(&self.claims[at])),
                "a recovery passes over etcd-{at}"
            );
        }
    }

    fn observe(&self, at: usize) -> Pod {
        let pod = &self.pods[&at];
        let reported = Pod {
            uid: pod.uid.to_string(),
            template: format!("{:?}", pod.template),
            is_current: pod.template == self.values.template,
            is_stand_in: pod.is_stand_in,
            is_terminating: pod.is_terminating,
            is_in_leader_zone: at == 1,
            stage: pod.reported_stage,
            has_crashed: pod.is_prepared && pod.template.is_broken,
            is_ready: pod.is_reported_ready,
            ..Pod::default()
        };
        if !self.runs(at) || self.now < pod.unreachable_until {
            return reported;
        }
        Pod {
            answer: Some(self.answer(at)),
            member_id: self.voter(at).map_or(MemberId::NONE, |it| it.id),
            has_leader: pod.leader.is_some(),
            is_leader: pod.leader == Some(at),
            serves: pod.leader.is_some(),
            links: self
                .pods
                .keys()
                .filter(|other| **other != at && self.voter(at).is_some())
                .filter_map(|at| Some(self.voter(*at)?.id))
                .collect(),
            ..reported
        }
    }

    fn answer(&self, at: usize) -> Answer {
        let data = self.volumes.get(&at);
        let orders = data.map(|it| it.cluster.orders.clone()).unwrap_or_default();
        let joiner = Some(Box::new(Joiner {
            peer_urls: peer_urls(at),
            size: self.pods[&at].size,
            orders,
            holding: (data.filter(|it| it.is_unlisted).or(self.voter(at))).map(holding),
            ..Joiner::default()
        }));
        let Some(data) = self.voter(at) else {
            // A member at an unlisted address asks for an ID only while it reaches the leader of its source.
            let asks = |it: &&Data| !it.is_unlisted || self.pods[&at].uid.is_multiple_of(2);
            let request = data.filter(asks).map(|it| Request {
                name: format!("etcd-{at}"),
                former_id: it.id,
                ..Request::default()
            });
            return Answer::Starting(Starting {
                is_empty: data.is_none(),
                request,
                joiner,
                ..Starting::default()
            });
        };
        let member = |at, id| Member {
            id,
            peer_urls: peer_urls(at),
            ..Member::default()
        };
        let members = data
            .cluster
            .voters
            .iter()
            .map(|(at, id)| (*id, member(*at, *id)))
            .collect();
        Answer::Running(Box::new(Running {
            cluster: Cluster {
                id: ClusterId(data.cluster.id),
                members,
                removed: data.cluster.left.clone(),
                ..Cluster::default()
            },
            history: Default::default(),
            is_untouched: false,
            program: Program::Ferrite(Role {
                id: data.id,
                log_end: (Term(1), data.cluster.log_end),
                ..Role::default()
            }),
            joiner,
        }))
    }

    fn execute(&mut self, step: Step) {
        match step {
            Step::ReleaseTemplate => self.released = self.values.template,
            // The invariants must hold without the disruption budget.
            Step::Delete(at) | Step::Evict(at) => {
                self.check_spread(at);
                self.check_stop(at);
                self.pods.get_mut(&at).unwrap().is_terminating = true;
            }
            Step::StandIn(at) => self.create_pod(at, self.values.template, true),
            Step::Init => self.init(),
            Step::Leave(id) => self.leave(id),
            Step::Resize(size) => self.order(|it| it.orders.resize(size, it.log_end)),
            Step::Admit(id) => self.order(|it| it.left.retain(|it| format!("{it:x}") != id)),
            Step::AdmitPod(at) => self
                .order(|it| (it.orders).admit_url(&peer_urls(at)[0], MemberId::NONE, it.log_end)),
            Step::MoveLeader(_, id) => self
                .order(|it| it.last_leader = *it.voters.iter().find(|it| *it.1 == id).unwrap().0),
        }
    }

    fn order(&mut self, change: impl FnOnce(&mut crate::members::Cluster)) {
        if let Some(mut cluster) = self.serving() {
            change(&mut cluster);
            self.commit(cluster);
        }
    }

    /// A broken template must not reach a second voter, whatever else has failed. A recovery stops all pods on an order.
    fn check_spread(&self, at: usize) {
        let Some(record) = self.record.as_ref().filter(|it| it.recovery.is_none()) else {
            return;
        };
        let has_it = |at: &usize| {
            self.pods
                .get(at)
                .is_some_and(|it| it.template == self.released)
        };
        let has_failed =
            self.released.is_broken && record.voters.range(..self.values.members).any(has_it);
        let own = self.pods[&at].template;
        let is_sound_voter = !own.is_broken
            && record.voters.contains(&at)
            && at < self.values.members
            && !record.unproven.contains(&format!("{own:?}"));
        assert!(
            !has_failed || !is_sound_voter,
            "a broken template spreads to etcd-{at}"
        );
    }

    fn check_stop(&mut self, at: usize) {
        // The controller cannot know of a quorum that neither a member nor a kubelet has reported yet.
        let is_known = self.pods.values().any(|it| {
            it.served_ticks > LAG_TICKS || (it.leader.is_some() && self.now >= it.unreachable_until)
        });
        let Some(cluster) = self
            .serving()
            .filter(|it| is_known && it.voters.len() >= 3 && self.values.members > 0)
        else {
            return;
        };
        let stays = |other| !self.pods[&other].is_terminating;
        assert!(
            !self.has_quorum(&cluster, stays)
                || self.has_quorum(&cluster, |it| stays(it) && it != at),
            "a step costs the quorum"
        );
        if self.released.is_broken
            && at < self.values.members
            && self.pods[&at].served_ticks > LAG_TICKS
        {
            self.note(format!("a broken template takes etcd-{at}"));
            let earlier = self.victim.replace(at);
            assert!(
                earlier.is_none(),
                "a broken template takes two healthy members"
            );
        }
    }
}
