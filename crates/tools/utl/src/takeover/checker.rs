//! Decides whether a takeover step is safe, based only on a [`ClusterStatus`]. This module uses neither the clock nor
//! the network.

use ferrite_diagnosis::Topic;
use ferrite_membership::Version;

use super::blocker::Blocker;
use super::cluster_status::{ClusterStatus, MemberStatus};

/// The oldest etcd version that can be in a cluster with Ferrite. Older members stop when they read Ferrite's log
/// entries.
pub const OLDEST: Version = Version::new(3, 5, 0);
/// The highest cluster version that Ferrite sets.
const HIGHEST: Version = Version::new(3, 7, 0);
/// The first version that does not lose writes when it is killed (etcd issue 13766).
const KILL_SAFE_SINCE: Version = Version::new(3, 5, 3);

/// The findings that stand against every step. Versions differ during a takeover, and a learner or a full database does no harm.
const BLOCKING: [Topic; 7] = [
    Topic::Leader,
    Topic::Clusters,
    Topic::Link,
    Topic::Lag,
    Topic::Alarm,
    Topic::Disk,
    Topic::OneCopy,
];

/// Checks the conditions that must hold before and after every step.
pub fn health(observed: &ClusterStatus) -> Vec<Blocker> {
    let mut reasons = Vec::from_iter(observed.error.clone());
    reasons.extend(
        observed
            .foreign_endpoints
            .iter()
            .cloned()
            .map(Blocker::ForeignEndpoint),
    );
    for member in &observed.members {
        match &member.answer {
            Err(why) => reasons.push(Blocker::MemberUnreachable {
                who: member.title(),
                why: why.clone(),
            }),
            Ok(answer) => {
                if let Some(version) = answer.program().filter(|version| *version < OLDEST) {
                    reasons.push(Blocker::TooOld {
                        who: member.title(),
                        version,
                    });
                }
            }
        }
    }
    let false_witnesses = observed.witnesses.iter().filter(|it| it.links.is_none());
    reasons.extend(false_witnesses.map(|it| Blocker::FalseWitness(it.title())));
    let findings = ferrite_diagnosis::state(&observed.facts()).into_iter();
    reasons.extend(
        findings
            .filter(|it| BLOCKING.contains(&it.topic))
            .map(Blocker::Found),
    );
    reasons
}

/// Checks whether the cluster keeps its quorum while this member is down.
pub fn check_quorum_without(observed: &ClusterStatus, id: u64) -> Vec<Blocker> {
    let Some(finding) = ferrite_diagnosis::without(&observed.facts(), id) else {
        return Vec::new();
    };
    let witnesses = || observed.witnesses.iter().filter(|it| !it.listed.is_learner);
    let voters = observed.members.iter().filter(|it| !it.learner).count() + witnesses().count();
    let silent = witnesses().find_map(|witness| {
        Some(Blocker::PeerPort {
            what: "whether the witness keeps the quorum",
            who: witness.title(),
            why: witness.error.clone()?,
        })
    });
    vec![match voters {
        ..3 => Blocker::Quorum { voters },
        _ => silent.unwrap_or(Blocker::Found(finding)),
    }]
}

/// Checks whether Ferrite may replace etcd on this member. `rise` allows the cluster version to rise as a result.
pub fn check_takeover(observed: &ClusterStatus, member: &MemberStatus, rise: bool) -> Vec<Blocker> {
    let mut reasons = Vec::new();
    if let Ok(answer) = &member.answer
        && let Some(version) = answer.program()
        && answer.runs_ferrite()
    {
        reasons.push(Blocker::AlreadyReplaced {
            who: member.title(),
            version,
        });
    } else if let Ok(answer) = &member.answer
        && answer.program().is_some_and(|version| version >= HIGHEST)
        && let Err(why) = &answer.versions
    {
        reasons.push(Blocker::PeerPort {
            what: "whether the member runs Ferrite already",
            who: member.title(),
            why: why.clone(),
        });
    }
    reasons.extend(check_rise(observed, member, rise));
    reasons
}

/// Checks whether the cluster version stays the same when this member's program is replaced. After a rise, older
/// programs cannot run in the cluster. `rise` allows a rise.
pub fn check_rise(observed: &ClusterStatus, member: &MemberStatus, rise: bool) -> Vec<Blocker> {
    let mut reasons = Vec::new();
    let Some(cluster) = observed.cluster_version() else {
        reasons.extend(version_unknown(observed));
        return reasons;
    };
    // The cluster version cannot rise while another member reports a version that is not higher.
    let held = observed
        .answers()
        .filter(|(other, _)| other.id != member.id)
        .any(|(_, answer)| match &answer.versions {
            Ok(given) => given.own.without_patch() <= cluster,
            Err(_) => answer
                .program()
                .is_some_and(|own| own.without_patch() <= cluster),
        });
    if !held && !rise && cluster < HIGHEST {
        let silent = peer_port_blocker(
            observed,
            "whether a member holds the cluster's version",
            |other| other.id != member.id,
        );
        reasons.push(silent.unwrap_or(Blocker::WouldRise { cluster }));
    }
    reasons
}

/// Returns a blocker for the first of these members whose peer port does not respond.
fn peer_port_blocker(
    observed: &ClusterStatus,
    what: &'static str,
    among: impl Fn(&MemberStatus) -> bool,
) -> Option<Blocker> {
    observed
        .answers()
        .filter(|(member, _)| among(member))
        .find_map(|(member, answer)| {
            Some(Blocker::PeerPort {
                what,
                who: member.title(),
                why: answer.versions.as_ref().err()?.clone(),
            })
        })
}

/// Returns why the cluster version is unknown, or `None` if it is known.
pub fn version_unknown(observed: &ClusterStatus) -> Option<Blocker> {
    if observed.cluster_version().is_some() || observed.answers().next().is_none() {
        return None;
    }
    let silent = peer_port_blocker(observed, "the cluster's version", |_| true);
    Some(silent.unwrap_or(Blocker::Undecided))
}

/// Checks whether etcd of version `to` may replace Ferrite on this member.
pub fn check_return(observed: &ClusterStatus, member: &MemberStatus, to: Version) -> Vec<Blocker> {
    let mut reasons = Vec::new();
    if let Ok(answer) = &member.answer
        && let Some(version) = answer.program()
        && version.without_patch() <= to
    {
        reasons.push(Blocker::AlreadyReplaced {
            who: member.title(),
            version,
        });
    }
    match observed.cluster_version() {
        Some(cluster) if cluster > to => reasons.push(Blocker::ClusterTooNew { cluster, to }),
        Some(_) => {}
        None => reasons.extend(version_unknown(observed)),
    }
    reasons
}

/// Whether this version can lose a write when it is killed instead of stopped.
pub fn loses_when_killed(program: Option<Version>) -> bool {
    program.is_some_and(|version| (OLDEST..KILL_SAFE_SINCE).contains(&version))
}

#[cfg(test)]
mod tests {
    use super::super::cluster_status::Answer;
    use super::super::peers::{AdvertisedVersions, PeerPortError};
    use super::*;
    use ferrite_client::pb;
    use ferrite_diagnosis::{Finding, Report};

    const V351: Version = Version::new(3, 5, 1);
    const V374: Version = Version::new(3, 7, 4);

    fn member(id: u64, program: Version, given: Version) -> MemberStatus {
        MemberStatus {
            id,
            name: format!("m{id}"),
            learner: false,
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            endpoint: String::new(),
            answer: Ok(Answer {
                status: pb::StatusResponse {
                    header: Some(pb::ResponseHeader::default()),
                    version: program.to_string(),
                    leader: 1,
                    raft_term: 2,
                    raft_applied_index: 10,
                    ..Default::default()
                },
                versions: Ok(AdvertisedVersions {
                    own: given,
                    cluster: Some(OLDEST),
                    ferrite: program == V374,
                }),
                report: report(0..5),
                serves: Some(true),
            }),
        }
    }

    fn report(links: std::ops::Range<u64>) -> Option<Report> {
        let link = |id| format!("etcd_network_active_peers{{Remote=\"{id}\"}} 1\n");
        Report::on(&(String::from_iter(links.map(link)) + "etcd_server_has_leader 1"))
    }

    fn silent_peer_port(lasting: bool) -> PeerPortError {
        PeerPortError {
            why: "turned away".to_owned(),
            lasting,
        }
    }

    fn observed(members: Vec<MemberStatus>) -> ClusterStatus {
        ClusterStatus {
            members,
            ..ClusterStatus::default()
        }
    }

    fn answer(seen: &mut MemberStatus) -> &mut Answer {
        seen.answer.as_mut().expect("it answers")
    }

    #[test]
    fn a_healthy_cluster_has_no_blocker_and_each_fault_is_reported() {
        let sound = observed((1..4).map(|id| member(id, V351, V351)).collect());
        assert_eq!(health(&sound), []);
        assert_eq!(check_quorum_without(&sound, 2), []);
        assert_eq!(check_takeover(&sound, &sound.members[0], false), []);
        let other_cluster = pb::ResponseHeader {
            cluster_id: 8,
            ..Default::default()
        };
        let named = |change: &dyn Fn(&mut ClusterStatus)| {
            let mut changed = sound.clone();
            change(&mut changed);
            health(&changed)
        };
        assert!(matches!(
            named(&|p| p.members[1].answer = Err("gone".into()))[..],
            [Blocker::MemberUnreachable { .. }]
        ));
        assert!(matches!(
            named(&|p| answer(&mut p.members[0]).status.version = "3.4.23".into())[..],
            [Blocker::TooOld { .. }]
        ));
        let topic = |change: &dyn Fn(&mut Answer)| match named(&|p| {
            change(answer(&mut p.members[1]))
        })[..]
        {
            [Blocker::Found(Finding { topic, .. }), ..] => Some(topic),
            _ => None,
        };
        assert_eq!(topic(&|it| it.status.leader = 0), Some(Topic::Leader));
        assert_eq!(
            topic(&|it| it.status.header = Some(other_cluster)),
            Some(Topic::Clusters)
        );
        assert_eq!(
            topic(&|it| it.status.errors.push("NOSPACE".into())),
            Some(Topic::Alarm)
        );
        assert_eq!(
            topic(&|it| it.status.raft_applied_index = 9_000),
            Some(Topic::Lag)
        );
        assert_eq!(topic(&|it| it.report = report(0..3)), Some(Topic::Link));
    }

    #[test]
    fn a_takeover_needs_at_least_three_voters() {
        for (voters, spared) in [(1, false), (2, false), (3, true), (4, true), (5, true)] {
            let cluster = observed((0..voters).map(|id| member(id, V351, V351)).collect());
            assert_eq!(
                check_quorum_without(&cluster, 0).is_empty(),
                spared,
                "{voters}"
            );
        }
        let mut learner = observed((0..2).map(|id| member(id, V351, V351)).collect());
        learner.members[1].learner = true;
        answer(&mut learner.members[1]).status.is_learner = true;
        assert!(check_quorum_without(&learner, 1).is_empty());
    }

    #[test]
    fn the_last_takeover_needs_a_held_version_or_permission_to_raise_it() {
        let rising = observed(vec![
            member(1, V374, V374),
            member(2, V374, V374),
            member(3, V351, V351),
        ]);
        let last = &rising.members[2];
        assert_eq!(
            check_takeover(&rising, last, false),
            [Blocker::WouldRise { cluster: OLDEST }]
        );
        assert_eq!(check_takeover(&rising, last, true), []);
        let held = observed(vec![
            member(1, V374, OLDEST),
            member(2, V374, V374),
            member(3, V351, V351),
        ]);
        assert_eq!(check_takeover(&held, &held.members[2], false), []);
        assert!(matches!(
            check_takeover(&held, &held.members[0], false)[..],
            [Blocker::AlreadyReplaced { .. }]
        ));
    }

    #[test]
    fn a_member_of_etcd_3_7_can_be_replaced_like_an_older_one() {
        let mut cluster = observed((1..4).map(|id| member(id, V374, V374)).collect());
        for seen in &mut cluster.members {
            let versions = answer(seen).versions.as_mut().expect("it answers");
            versions.ferrite = false;
            versions.cluster = Some(HIGHEST);
        }
        assert_eq!(check_takeover(&cluster, &cluster.members[0], false), []);
        answer(&mut cluster.members[0]).versions = Err(silent_peer_port(false));
        assert!(matches!(
            check_takeover(&cluster, &cluster.members[0], false)[..],
            [Blocker::PeerPort { .. }]
        ));
    }

    #[test]
    fn a_raised_cluster_version_blocks_the_return_to_etcd() {
        let held = observed(vec![member(1, V374, OLDEST), member(2, V374, V374)]);
        assert_eq!(check_return(&held, &held.members[0], OLDEST), []);
        let mut risen = held.clone();
        for seen in &mut risen.members {
            answer(seen).versions = Ok(AdvertisedVersions {
                own: V374,
                cluster: Some(HIGHEST),
                ferrite: true,
            });
        }
        assert_eq!(
            check_return(&risen, &risen.members[0], OLDEST),
            [Blocker::ClusterTooNew {
                cluster: HIGHEST,
                to: OLDEST
            }]
        );
        // Without the peer port, the storage version of the database decides.
        for seen in &mut risen.members {
            answer(seen).versions = Err(silent_peer_port(true));
            answer(seen).status.storage_version = "3.6.0".into();
        }
        assert!(matches!(
            check_return(&risen, &risen.members[0], OLDEST)[..],
            [Blocker::ClusterTooNew { .. }]
        ));
    }

    #[test]
    fn an_unreachable_peer_port_is_a_blocker_where_it_is_needed() {
        let mut held = observed(vec![
            member(1, V374, OLDEST),
            member(2, V374, V374),
            member(3, V351, V351),
        ]);
        // The member that holds the version reports it only on its peer port. Another member may still report the
        // cluster version.
        answer(&mut held.members[0]).versions = Err(silent_peer_port(false));
        let reasons = check_takeover(&held, &held.members[2], false);
        assert!(
            matches!(&reasons[..], [Blocker::PeerPort { who, .. }] if who == "m1 (1)"),
            "{reasons:?}"
        );
        assert!(!reasons[0].is_permanent());
        assert_eq!(check_takeover(&held, &held.members[2], true), []);
        assert_eq!(version_unknown(&held), None);
        for seen in &mut held.members {
            answer(seen).versions = Err(silent_peer_port(true));
        }
        for reasons in [
            check_takeover(&held, &held.members[2], true),
            check_return(&held, &held.members[0], OLDEST),
        ] {
            assert!(
                matches!(&reasons[..], [reason @ Blocker::PeerPort { .. }] if reason.is_permanent()),
                "{reasons:?}"
            );
        }
        for seen in &mut held.members {
            answer(seen).versions = Ok(AdvertisedVersions {
                own: V351,
                cluster: None,
                ferrite: false,
            });
        }
        assert_eq!(version_unknown(&held), Some(Blocker::Undecided));
    }

    #[test]
    fn etcd_3_5_0_to_3_5_2_are_not_killed() {
        let loses = |patch| loses_when_killed(Some(Version::new(3, 5, patch)));
        assert!(loses(0) && loses(1) && loses(2));
        assert!(!loses(3) && !loses_when_killed(Some(V374)) && !loses_when_killed(None));
    }
}
