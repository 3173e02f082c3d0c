//! Tests which membership changes are allowed, and the errors for the others.

use ferrite_membership::{
    Change, Cluster, ClusterId, ConfChangeContext, DowngradeInfo, Error, Member, Version, initial,
    parse_initial_cluster,
};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::ConfChangeType::*;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};

fn member(id: u64) -> Member {
    Member {
        id: MemberId(id),
        peer_urls: vec![format!("http://m{id}:2380")],
        name: format!("m{id}"),
        ..Member::default()
    }
}

fn three() -> Cluster {
    Cluster::from_members(ClusterId(9), (1..=3).map(member))
}

fn change(kind: ConfChangeType, id: u64, context: &str) -> ConfChange {
    ConfChange {
        id: 5,
        change_type: kind as i32,
        node_id: MemberId(id),
        context: context.to_owned().into(),
    }
}

fn add(member: &Member) -> ConfChange {
    let kind = if member.is_learner {
        ConfChangeAddLearnerNode
    } else {
        ConfChangeAddNode
    };
    change(kind, member.id.0, &member.to_json())
}

fn remove(id: u64) -> ConfChange {
    change(ConfChangeRemoveNode, id, "")
}

fn promote(id: u64) -> ConfChange {
    change(
        ConfChangeAddNode,
        id,
        &ConfChangeContext::for_promotion(MemberId(id)),
    )
}

fn update(member: &Member) -> ConfChange {
    change(ConfChangeUpdateNode, member.id.0, &member.to_json())
}

#[test]
fn conf_changes_add_promote_update_and_remove_a_member() {
    let mut cluster = three();
    let learner = Member {
        is_learner: true,
        name: String::new(),
        ..member(4)
    };
    assert_eq!(
        cluster.apply_conf_change(&add(&learner)),
        Ok(Change::Added(learner))
    );
    assert_eq!(
        (cluster.conf_state().voters, cluster.conf_state().learners),
        (
            vec![MemberId(1), MemberId(2), MemberId(3)],
            vec![MemberId(4)]
        )
    );
    assert_eq!(
        cluster.apply_conf_change(&promote(4)),
        Ok(Change::Promoted(MemberId(4)))
    );
    assert_eq!(
        cluster.conf_state().voters,
        [MemberId(1), MemberId(2), MemberId(3), MemberId(4)]
    );
    cluster
        .set_attributes(MemberId(4), "four".into(), vec!["http://m4:2379".into()])
        .expect("a member");
    let moved = Member {
        peer_urls: vec!["http://elsewhere:1".into()],
        is_learner: true,
        name: "x".into(),
        ..member(4)
    };
    let updated = cluster.apply_conf_change(&update(&moved)).expect("updates");
    // Only the URLs change. Name and role stay the same.
    let expected = Member {
        id: MemberId(4),
        peer_urls: vec!["http://elsewhere:1".into()],
        is_learner: false,
        name: "four".into(),
        client_urls: vec!["http://m4:2379".into()],
    };
    assert_eq!(updated, Change::Updated(expected));
    assert_eq!(
        cluster.apply_conf_change(&remove(4)),
        Ok(Change::Removed(MemberId(4)))
    );
    assert!(cluster.is_removed(MemberId(4)));
    assert_eq!(
        cluster.apply_conf_change(&add(&member(4))),
        Err(Error::IdRemoved)
    );
    assert_eq!(cluster.apply_conf_change(&remove(4)), Err(Error::IdRemoved));
    // Late attributes of a removed member are ignored; those of an unknown member are an error.
    assert_eq!(
        cluster.set_attributes(MemberId(4), "late".into(), vec![]),
        Ok(())
    );
    assert_eq!(
        cluster.set_attributes(MemberId(5), "who".into(), vec![]),
        Err(Error::IdNotFound)
    );
}

#[test]
fn refused_conf_changes_change_nothing() {
    let mut cluster = three();
    let learner = |id| Member {
        is_learner: true,
        ..member(id)
    };
    cluster
        .apply_conf_change(&add(&learner(4)))
        .expect("the first learner");
    let taken = |id| Member {
        peer_urls: vec!["http://new:1".into(), "http://m2:2380".into()],
        ..member(id)
    };
    let before = cluster.clone();
    let damaged = change(ConfChangeAddNode, 9, "{");
    let other = change(ConfChangeAddNode, 9, &member(8).to_json());
    let unknown = ConfChange {
        change_type: 7,
        node_id: MemberId(1),
        ..ConfChange::default()
    };
    for (change, refusal) in [
        (add(&member(1)), Error::IdExists),
        (add(&taken(9)), Error::PeerUrlExists),
        (update(&taken(1)), Error::PeerUrlExists),
        (add(&learner(5)), Error::TooManyLearners),
        (promote(1), Error::MemberNotLearner),
        (promote(9), Error::IdNotFound),
        (remove(9), Error::IdNotFound),
        (update(&member(9)), Error::IdNotFound),
        (
            other,
            Error::DifferentId {
                id: MemberId(9),
                other: MemberId(8),
            },
        ),
        (unknown, Error::UnknownChange(7)),
    ] {
        assert_eq!(cluster.validate_conf_change(&change), Err(refusal.clone()));
        assert_eq!(cluster.apply_conf_change(&change), Err(refusal));
    }
    assert!(matches!(
        cluster.apply_conf_change(&damaged),
        Err(Error::MalformedContext { .. })
    ));
    assert_eq!(cluster, before);
    // A member may keep its own URLs.
    assert!(cluster.validate_conf_change(&update(&member(2))).is_ok());
    cluster.max_learners = 2;
    assert!(cluster.apply_conf_change(&add(&learner(5))).is_ok());
}

#[test]
fn strict_checks_count_started_voters() {
    let cluster = |started: &[bool]| {
        let members = (1..).zip(started).map(|(id, started)| match started {
            true => member(id),
            false => Member {
                name: String::new(),
                ..member(id)
            },
        });
        Cluster::from_members(ClusterId(1), members)
    };
    assert!(cluster(&[true]).is_ready_to_add_voter());
    assert!(!cluster(&[false]).is_ready_to_add_voter());
    assert!(!cluster(&[true, false]).is_ready_to_add_voter());
    assert!(cluster(&[true, true]).is_ready_to_add_voter());
    assert!(!cluster(&[true, true, false, false]).is_ready_to_add_voter());
    assert!(cluster(&[true, true, true, false]).is_ready_to_add_voter());
    assert!(!cluster(&[true]).is_ready_to_remove_voter(MemberId(1)));
    assert!(cluster(&[true, false]).is_ready_to_remove_voter(MemberId(2)));
    assert!(!cluster(&[true, false]).is_ready_to_remove_voter(MemberId(1)));
    assert!(cluster(&[true]).is_ready_to_promote());
    assert!(!cluster(&[true, false, false]).is_ready_to_promote());
    assert!(cluster(&[true, true, false]).is_ready_to_promote());
}

#[test]
fn initial_clusters_are_parsed_with_etcds_texts() {
    let pairs = |flag: &str| parse_initial_cluster(flag);
    let text = |flag: &str| pairs(flag).expect_err(flag).to_string();
    assert_eq!(
        text("a=http://x"),
        "URL address does not have the form \"host:port\": http://x"
    );
    assert_eq!(
        text("a=http://x:1/"),
        "URL must not contain a path: http://x:1/"
    );
    assert_eq!(
        text("a=ftp://x:1"),
        "URL scheme must be http, https, unix, or unixs: ftp://x:1"
    );
    assert_eq!(
        text("a"),
        "URL scheme must be http, https, unix, or unixs:  (\"a\" is no member: name=URL is wanted)"
    );
    let listed = pairs(",b=http://b:2,a= http://a:1 ,b=http://[::1]:3,").expect("parses");
    let cluster = Cluster::from_initial_cluster("t", &listed).expect("founds");
    assert_eq!(
        cluster.member_by_name("b").map(|b| b.peer_urls.clone()),
        Some(vec!["http://[::1]:3".to_owned(), "http://b:2".to_owned()])
    );
    assert_eq!(
        cluster.member_by_name("a").map(|a| a.peer_urls.clone()),
        Some(vec!["http://a:1".to_owned()])
    );
    let twice = pairs("a=http://a:1,b=http://a:1").expect("parses");
    assert!(matches!(
        Cluster::from_initial_cluster("t", &twice),
        Err(Error::IdenticalId(_))
    ));
}

#[test]
fn bootstrap_checks_the_local_member_against_the_initial_cluster() {
    let verify = |name: &str, flag: &str, advertised: &[&str]| {
        let pairs = parse_initial_cluster(flag).expect("parses");
        let advertised: Vec<String> = advertised.iter().map(|url| (*url).to_owned()).collect();
        initial::verify_bootstrap(name, &pairs, &advertised, &mut initial::same_urls)
            .map_err(|error| error.to_string())
    };
    let flag = "a=http://a:1,b=http://b:2";
    assert_eq!(verify("a", flag, &["http://a:1"]), Ok(()));
    assert_eq!(
        verify("x", flag, &["http://a:1"]),
        Err("couldn't find local name \"x\" in the initial cluster configuration".into())
    );
    let wrong = verify("a", flag, &["http://a:9"]).expect_err("not listed");
    assert!(wrong.starts_with("--initial-cluster has a=http://a:1 but missing from --initial-advertise-peer-urls=http://a:9 ("), "{wrong}");
    assert_eq!(
        verify("a", flag, &["http://a:1", "http://a:9"]),
        Err("--initial-advertise-peer-urls has http://a:9 but missing from --initial-cluster=a=http://a:1,a=http://a:9".into())
    );
    assert_eq!(
        verify("a", "a=http://a:1,b=http://a:1", &["http://a:1"]),
        Err("initial cluster a=http://a:1,b=http://a:1 has duplicate url".into())
    );
}

#[test]
fn a_joining_member_adopts_the_ids_of_the_running_cluster() {
    let running = three();
    let flag = "x=http://m3:2380,y=http://m1:2380,z=http://m2:2380";
    let mut local =
        Cluster::from_initial_cluster("other", &parse_initial_cluster(flag).expect("parses"))
            .expect("founds");
    local
        .validate_and_assign_ids(&running, &mut initial::same_urls)
        .expect("matches");
    assert_eq!(local.member_ids(), [MemberId(1), MemberId(2), MemberId(3)]);
    assert_eq!(local.member_by_name("y").map(|m| m.id), Some(MemberId(1)));
    assert_eq!(local.id, ClusterId(9));
    let mut small = Cluster::from_members(ClusterId(0), [member(1)]);
    let refusal = small
        .validate_and_assign_ids(&running, &mut initial::same_urls)
        .expect_err("three are not one")
        .to_string();
    assert!(
        refusal.starts_with("member count is unequal: the configuration lists 1 ["),
        "{refusal}"
    );
    for member in running.members.values() {
        assert!(refusal.contains(&member.peer_urls[0]), "{refusal}");
    }
    let mut wrong = Cluster::from_members(ClusterId(0), [member(1), member(2), member(7)]);
    let refusal = wrong
        .validate_and_assign_ids(&running, &mut initial::same_urls)
        .expect_err("no match")
        .to_string();
    assert!(refusal.starts_with("PeerURLs: no match found for existing member (3, [http://m3:2380]), last resolver error ("), "{refusal}");
}

#[test]
fn cluster_version_and_downgrade_state_are_stored() {
    let mut cluster = three();
    cluster.set_version(Version::new(3, 7, 0));
    let downgrade = DowngradeInfo {
        target_version: "3.6.0".into(),
        enabled: true,
    };
    cluster.set_downgrade(downgrade.clone());
    assert_eq!(
        (cluster.version, cluster.downgrade),
        (Some(Version::new(3, 7, 0)), Some(downgrade))
    );
}

/// Two removals may be requested on members that do not know of each other's request, and both may be committed. In
/// etcd, the members then panic at every start.
#[test]
fn the_last_voter_cannot_be_removed() {
    let mut cluster = three();
    let ids: Vec<MemberId> = cluster.members.keys().copied().collect();
    for id in &ids[..2] {
        cluster.apply_conf_change(&remove(id.0)).expect("removed");
    }
    let before = cluster.clone();
    let last = remove(ids[2].0);
    assert_eq!(cluster.apply_conf_change(&last), Err(Error::LastVoter));
    assert_eq!(cluster, before);
}

#[test]
fn the_limit_of_the_proposer_decides_about_a_learner() {
    for (own, stated, is_added) in [(0, 1, true), (1, 0, false)] {
        let (mut cluster, mut learner) = (three(), member(4));
        (cluster.max_learners, learner.is_learner) = (own, true);
        let context = ConfChangeContext::for_learner(&learner, stated);
        let added = cluster.apply_conf_change(&change(ConfChangeAddLearnerNode, 4, &context));
        assert_eq!(added.is_ok(), is_added);
    }
}

#[test]
fn only_an_unknown_id_is_a_missed_member() {
    let mut cluster = three();
    cluster.apply_conf_change(&remove(3)).expect("a removal");
    cluster.version = Some(Version::new(3, 6, 0));
    assert_eq!(
        [2, 3, 4].map(|it| cluster.has_missed(MemberId(it))),
        [false, false, true]
    );
    cluster.version = Some(Version::new(3, 5, 0));
    assert!(!cluster.has_missed(MemberId(4)));
}
