//! Each fault of a sound cluster gives its finding, and no other.

use ferrite_proto::etcdserverpb::{self as pb, ResponseHeader, StatusResponse};

use super::*;

/// The metrics of a member of Ferrite that is ready for production, without its links.
const PAGE: &str = r#"etcd_server_has_leader 1
etcd_debugging_mvcc_compact_revision 0
ferrite_setting{name="auto-compaction-retention",value="1h0m0s"} 1
ferrite_setting{name="client-cert-auth",value="true"} 1
ferrite_setting{name="peer-client-cert-auth",value="true"} 1
ferrite_setting{name="election-timeout",value="1000"} 1
"#;

fn report(links: impl IntoIterator<Item = u64>, more: &str) -> Option<Report> {
    let link = |id| format!("etcd_network_active_peers{{Local=\"0\",Remote=\"{id:x}\"}} 1\n");
    let links = String::from_iter(links.into_iter().map(link));
    Report::on(&[PAGE, &links, more].concat())
}

/// Members with the IDs from 1 on, of which the first leads.
fn cluster(size: u64) -> Facts {
    let member = |id| Member {
        name: format!("m{id}"),
        listed: pb::Member {
            id,
            name: format!("m{id}"),
            ..Default::default()
        },
        status: Some(StatusResponse {
            header: Some(ResponseHeader {
                member_id: id,
                ..Default::default()
            }),
            version: "3.7.5".to_owned(),
            leader: 1,
            raft_index: 10_000,
            raft_applied_index: 9_999,
            db_size: 10,
            db_size_quota: 1000,
            ..Default::default()
        }),
        report: report(1..=size, ""),
        serves: Some(true),
        ..Member::default()
    };
    Facts {
        members: (1..=size).map(member).collect(),
        has_authentication: Some(false),
        unix_time: 1_000_000,
        ..Facts::default()
    }
}

fn status(facts: &mut Facts) -> &mut StatusResponse {
    facts.members[1].status.as_mut().expect("an answer")
}

#[track_caller]
fn says(change: impl FnOnce(&mut Facts), words: &str) {
    let mut facts = cluster(3);
    change(&mut facts);
    let found = [state(&facts), setup(&facts)].concat();
    assert!(
        found.len() == 1 && found[0].to_string().contains(words),
        "{found:#?}"
    );
}

#[test]
fn a_sound_cluster_has_no_finding_and_any_member_may_stop() {
    let facts = cluster(3);
    assert_eq!([state(&facts), setup(&facts)].concat(), []);
    assert!((1..=3).all(|id| without(&facts, id).is_none()));
}

#[test]
fn each_fault_in_a_status_has_its_finding() {
    says(
        |it| it.members[1].status = None,
        "the next loss stops all writes",
    );
    says(
        |it| it.members[1..].iter_mut().for_each(|it| it.status = None),
        "the cluster has a leader",
    );
    says(
        |it| it.members.iter_mut().for_each(|it| it.status = None),
        "the cluster is unknown",
    );
    says(|it| status(it).leader = 0, "m2 knows no leader");
    says(|it| status(it).leader = 2, "different leaders (1, 2)");
    says(
        |it| status(it).header.get_or_insert_default().cluster_id = 8,
        "different clusters",
    );
    says(
        |it| status(it).raft_applied_index = 1,
        "m2 is 9999 entries behind",
    );
    says(
        |it| status(it).db_size = 900,
        "m2 holds 900 B of the 1.0 kB",
    );
    says(
        |it| status(it).db_size_quota = 2000,
        "differs: m1 1000, m2 2000, m3 1000",
    );
    says(|it| status(it).version = "3.6.0".into(), "(3.6.0, 3.7.5)");
    says(
        |it| status(it).errors.push("alarm:NOSPACE ".into()),
        "alarm disarm",
    );
    says(
        |it| it.members[1].report = None,
        "the metrics of m2 are not available",
    );
    says(
        |it| it.members[1].listed.client_urls.push("http://m2".into()),
        "m2 without TLS",
    );
    says(|it| *it = cluster(1), "1 of the 3 voters");
    says(
        |it| *it = cluster(4),
        "4 voters survive no more losses than 3",
    );
}

#[test]
fn each_fault_in_the_metrics_has_its_finding() {
    for (lines, words) in [
        (
            r#"ferrite_setting{name="unsafe-no-fsync",value="true"} 1"#,
            "--unsafe-no-fsync is set on m2",
        ),
        (
            r#"ferrite_setting{name="election-timeout",value="500"} 1"#,
            "m1 1000, m2 500",
        ),
        (
            r#"ferrite_setting{name="client-cert-auth",value="false"} 1"#,
            "client port of m2",
        ),
        (
            r#"ferrite_setting{name="peer-client-cert-auth",value="false"} 1"#,
            "peer port of m2",
        ),
        (
            r#"ferrite_setting{name="initial-cluster",value="2"} 1"#,
            "of m2 lacks members",
        ),
        (
            r#"ferrite_certificate_expiry_timestamp_seconds{file="a"} 1300000"#,
            "a of m2 ends in 3 days",
        ),
        (
            r#"ferrite_certificate_expiry_timestamp_seconds{file="a"} 7"#,
            "a of m2 has ended",
        ),
        (
            r#"ferrite_stage_busy_seconds{stage="wal"} 12"#,
            "has lasted 12 s",
        ),
        (
            r#"etcd_disk_wal_fsync_duration_seconds_bucket{le="0.256"} 9"#,
            "up to 256 ms",
        ),
        (
            r#"etcd_network_peer_round_trip_time_seconds_bucket{le="0.4"} 9"#,
            "--election-timeout",
        ),
        (
            "ferrite_memory_used_bytes{share=\"key_index\"} 6\nferrite_memory_limit_bytes 10",
            "60 %",
        ),
        ("ferrite_disk_free_bytes 9", "has 9 B to spare"),
        ("ferrite_data_differs 1", "the data of m2 differs"),
        ("ferrite_database_damaged 1", "m2 has a damaged database"),
        (
            "ferrite_scrub_last_damaged_files 2",
            "found 2 damaged files",
        ),
        (
            "ferrite_member_waiting{state=\"a\",reason=\"b\x1b\",way_out=\"c\"} 1",
            "m2 waits (a): b ; way out: c",
        ),
    ] {
        says(|it| it.members[1].report = report(1..=3, lines), words);
    }
    let off = r#"ferrite_setting{name="auto-compaction-retention",value="off"} 1"#;
    says(
        |it| {
            it.members
                .iter_mut()
                .for_each(|it| it.report = report(1..=3, off))
        },
        "nothing compacts",
    );
}

#[test]
fn a_member_that_knows_no_leader_explains_a_failed_login() {
    let member = Member {
        error: "context deadline exceeded".to_owned(),
        report: Report::on("etcd_server_has_leader 0"),
        ..Member::default()
    };
    let found = state(&Facts {
        members: vec![member],
        ..Facts::default()
    });
    assert!(
        found.len() == 2 && found[0].cause.ends_with("a login needs one"),
        "{found:#?}"
    );
}

#[test]
fn only_hashes_of_the_same_revisions_are_compared() {
    let with = |facts: &mut Facts, hashes: [(i64, u32); 3]| {
        for (member, (compacted, value)) in facts.members.iter_mut().zip(hashes) {
            member.hash = Some(Ok(Hash {
                revision: 9,
                compacted,
                value,
            }));
        }
    };
    says(
        |it| with(it, [(1, 5), (2, 6), (1, 7)]),
        "at revision 9: m1 5, m3 7",
    );
    let mut facts = cluster(3);
    with(&mut facts, [(1, 5), (2, 6), (1, 5)]);
    assert_eq!(state(&facts), []);
}

#[test]
fn a_dead_link_between_followers_keeps_the_leader_from_stopping() {
    let error = r#"ferrite_peer_unreachable{Remote="3",reason="unknown authority"} 1"#;
    let cut = |facts: &mut Facts| facts.members[1].report = report([1], error);
    says(
        cut,
        "m2 is not connected to m3, although both run: unknown authority",
    );
    let mut facts = cluster(3);
    cut(&mut facts);
    let refusal = without(&facts, 1).expect("a refusal").cause;
    assert!(
        refusal.ends_with("no quorum: m2 is not connected to m3"),
        "{refusal}"
    );
    assert_eq!([without(&facts, 2), without(&facts, 3)], [None, None]);
}

#[test]
fn a_stop_needs_a_quorum_that_is_known_to_be_sound() {
    let may_stop = |size, change: fn(&mut Facts)| {
        let mut facts = cluster(size);
        change(&mut facts);
        without(&facts, 1).is_none()
    };
    let faults: [fn(&mut Facts); 5] = [
        |it| it.members[1].status = None,
        |it| status(it).leader = 0,
        |it| it.members[1].serves = Some(false),
        |it| it.members[1].report = report(1..=5, "ferrite_database_damaged 1"),
        |it| it.members[1..3].iter_mut().for_each(|it| it.report = None),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        assert!(!may_stop(3, fault) && may_stop(5, fault), "{number}");
    }
    assert!(!may_stop(2, |_| {}) && !may_stop(3, |it| status(it).is_learner = true));
    assert!(may_stop(3, |it| it.members[0].status = None));
    const ENDED: &str = r#"ferrite_certificate_expiry_timestamp_seconds{file="a"} 7"#;
    assert!(!may_stop(5, |it| it.members[1].report = report(1..=5, ENDED)));
}

#[test]
fn the_leader_may_not_stop_while_it_has_the_only_copy() {
    let mut facts = cluster(2);
    for member in &mut facts.members {
        member.report = report(1..=3, "");
    }
    facts.witnesses.push(Witness {
        id: 3,
        ..Witness::default()
    });
    assert!(state(&facts).is_empty() && (1..=3).all(|id| without(&facts, id).is_none()));
    facts.witnesses[0].has_one_copy = true;
    assert!(without(&facts, 1).is_some() && without(&facts, 2).is_none());
    // A leader of etcd has no metric for this state.
    (facts.witnesses[0].has_one_copy, facts.members[1].status) = (false, None);
    let topics = Vec::from_iter(state(&facts).iter().map(|it| it.topic));
    assert_eq!(topics, [Topic::OneCopy, Topic::Quorum]);
}

#[test]
fn the_connected_voters_of_any_five_have_all_their_links() {
    for missing in 0..1_u32 << 10 {
        let lacks = |a: &u32, b: &u32| a < b && missing >> (b * (b - 1) / 2 + a) & 1 == 1;
        let found = connected(Vec::from_iter(0..5), lacks);
        assert!(found.iter().all(|a| found.iter().all(|b| !lacks(a, b))));
        assert!(found.len() >= 5_usize.saturating_sub(missing.count_ones() as usize).max(1));
    }
}
