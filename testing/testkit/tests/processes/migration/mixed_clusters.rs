//! Mixed clusters: members of Ferrite beside members of etcd 3.7.5, 3.6.8 or 3.5.1.

use std::time::Duration;

use ferrite_testkit::{
    Cluster, Ports, ServerKind, WAIT_TIMEOUT, Workload, calls, eventually, pb, requests,
};

use crate::support::killed_member::kill_under_load;
use crate::{beside_others, get, put};
use ServerKind::{Etcd, Etcd35, Etcd36, Ferrite};

/// Puts a key through every member and reads each key from every other member.
pub async fn speaks_everywhere(cluster: &Cluster, round: &str) {
    let members = cluster.members().len();
    for from in 0..members {
        let key = format!("{round}/{from}");
        put(&cluster.client(from), &key, "v").await;
        for to in 0..members {
            let seen = get(&cluster.client(to), &key).await;
            assert_eq!(
                seen.as_deref(),
                Some("v"),
                "put through {from}, read through {to}"
            );
        }
    }
}

/// Members of both kinds lead and are killed under load: leaders, followers, then all at once.
async fn both_kinds_lead_and_fall(kinds: &[ServerKind]) {
    let cluster = Cluster::builder().in_cloud().kinds(kinds).start().await;
    speaks_everywhere(&cluster, "founded").await;
    let load = Workload::new()
        .writers(3)
        .readers(2)
        .others(1)
        .pause(Duration::from_millis(2))
        .start(&cluster);
    let first = |is_ferrite: bool| {
        kinds
            .iter()
            .position(|kind| (*kind == Ferrite) == is_ferrite)
    };
    for chosen in [first(true), first(false)].map(|index| index.expect("both kinds")) {
        let kind = kinds[chosen];
        cluster.move_leader(chosen).await;
        speaks_everywhere(&cluster, &format!("{kind:?} leads")).await;
        load.wait_for(30).await;
        // Kills a follower of either kind, which then catches up from the log.
        for follower in (0..kinds.len()).filter(|index| *index != chosen) {
            kill_under_load(&cluster, follower);
            load.wait_for(30).await;
            cluster.start_all().await;
        }
        // Kills the leader, unless a busy machine has elected another one.
        kill_under_load(&cluster, chosen);
        load.wait_for(30).await;
        let next = cluster.leader().await;
        assert_ne!(next, chosen);
        cluster.start_all().await;
        speaks_everywhere(&cluster, &format!("{kind:?} fell")).await;
        eprintln!(
            "{kinds:?}: {kind:?} led and fell, member {next} ({:?}) took over",
            cluster.member(next).kind()
        );
    }
    // Kills all members.
    load.wait_for(30).await;
    for index in 0..kinds.len() {
        kill_under_load(&cluster, index);
    }
    cluster.start_all().await;
    load.wait_for(30).await;
    load.stop().await.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn two_etcd_members_and_one_ferrite_member_replicate_under_kills() {
    let _turn = beside_others().await;
    both_kinds_lead_and_fall(&[Etcd, Ferrite, Etcd]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn one_etcd_member_and_two_ferrite_members_replicate_under_kills() {
    let _turn = beside_others().await;
    both_kinds_lead_and_fall(&[Ferrite, Etcd35, Ferrite]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_36_DIR"]
async fn a_member_of_etcd_3_6_and_two_ferrite_members_replicate_under_kills() {
    let _turn = beside_others().await;
    both_kinds_lead_and_fall(&[Ferrite, Etcd36, Ferrite]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_36_DIR"]
async fn etcd_3_6_installs_a_snapshot_from_ferrite_and_is_taken_over() {
    let _turn = beside_others().await;
    snapshot_between(Ferrite, Etcd36).await;
    taken_over_member_by_member(Etcd36).await;
}

/// Moves leadership from member to member across kinds, and kills two members at a time under load.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_mixed_cluster_of_five_replicates_under_kills() {
    let _turn = beside_others().await;
    let kinds = [Etcd, Ferrite, Etcd, Ferrite, Ferrite];
    let cluster = Cluster::builder().in_cloud().kinds(&kinds).start().await;
    let load = Workload::new()
        .writers(3)
        .readers(2)
        .pause(Duration::from_millis(5))
        .start(&cluster);
    for next in [1, 0, 2, 3] {
        cluster.move_leader(next).await;
        load.wait_for(30).await;
    }
    speaks_everywhere(&cluster, "led by both").await;
    // One member of each kind, then two of the same; the leader is among them.
    for fallen in [[0, 1], [2, 3], [3, 4], [0, 2]] {
        cluster.move_leader(fallen[0]).await;
        for index in fallen {
            kill_under_load(&cluster, index);
        }
        load.wait_for(30).await;
        cluster.start_all().await;
    }
    load.wait_for(30).await;
    load.stop().await.check(&cluster).await;
}

/// Keeps a member of one kind down until a leader of the other kind has to send it a snapshot.
async fn snapshot_between(leader_kind: ServerKind, follower_kind: ServerKind) {
    let kinds = [leader_kind, follower_kind, leader_kind];
    let cluster = Cluster::builder()
        .in_cloud()
        .kinds(&kinds)
        .snapshot_count(200)
        .catchup_entries(20)
        .start()
        .await;
    let follower = cluster.member(1);
    let first = Workload::new().prefix("first").start(&cluster);
    first.wait_for(50).await;
    let mut history = first.stop().await;
    cluster.move_leader(0).await;
    // Without load, because of etcd 3.5.1's bug; see below.
    tokio::time::sleep(Duration::from_millis(400)).await;
    follower.kill9();
    // etcd keeps 5000 entries after a snapshot, whatever its flags say.
    let entries = if leader_kind == Ferrite { 600 } else { 5_800 };
    let load = Workload::new().writers(32).start(&cluster);
    load.wait_for(entries).await;
    history.merge(load.stop().await);
    // The member installs the snapshot while others write.
    let load = Workload::new()
        .prefix("meanwhile")
        .pause(Duration::from_millis(5))
        .start(&cluster);
    follower.start();
    follower.ready(WAIT_TIMEOUT).await;
    load.wait_for(50).await;
    history.merge(load.stop().await);
    history.check(&cluster).await;
    let received = if follower_kind == Ferrite {
        "receiving database snapshot"
    } else {
        "applied snapshot"
    };
    assert!(
        follower.log_contains(received)
            || follower.log_contains("received and saved database snapshot"),
        "it caught up without a snapshot"
    );
    // The installed snapshot is on disk. The member's log now begins with the snapshot, so the check for lost
    // writes of etcd 3.5.1 would not work after a kill under load. So the member is killed without load, after its
    // commit interval.
    tokio::time::sleep(Duration::from_millis(400)).await;
    follower.kill9();
    follower.start();
    follower.ready(WAIT_TIMEOUT).await;
    history.check(&cluster).await;
    eprintln!(
        "{follower_kind:?} caught up by a snapshot of {leader_kind:?} over {entries} entries"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn etcd_installs_a_snapshot_from_ferrite() {
    let _turn = beside_others().await;
    for etcd_kind in [Etcd, Etcd35] {
        snapshot_between(Ferrite, etcd_kind).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn ferrite_installs_a_snapshot_from_etcd() {
    let _turn = beside_others().await;
    for etcd_kind in [Etcd, Etcd35] {
        snapshot_between(etcd_kind, Ferrite).await;
    }
}

/// Replaces a running etcd cluster member by member, under load.
async fn taken_over_member_by_member(etcd_kind: ServerKind) {
    let cluster = Cluster::builder()
        .in_cloud()
        .kinds(&[etcd_kind; 3])
        .start()
        .await;
    let load = Workload::new()
        .writers(3)
        .readers(2)
        .pause(Duration::from_millis(2))
        .start(&cluster);
    for member in cluster.members() {
        load.wait_for(50).await;
        member.terminate().await;
        load.wait_for(20).await;
        member.start_as(Ferrite);
        member.ready(WAIT_TIMEOUT).await;
        cluster.wait_healthy().await;
    }
    load.wait_for(50).await;
    let history = load.stop().await;
    history.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn a_running_cluster_is_taken_over_member_by_member() {
    let _turn = beside_others().await;
    for etcd_kind in [Etcd, Etcd35] {
        taken_over_member_by_member(etcd_kind).await;
    }
}

/// Followers forward requests to a leader of the other kind.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn followers_forward_requests_to_the_leader_in_a_mixed_cluster() {
    let _turn = beside_others().await;
    let kinds = [Ferrite, Etcd, Ferrite, Etcd];
    let cluster = Cluster::builder().in_cloud().kinds(&kinds).start().await;
    let mut ports = Ports::default();
    for (leader, follower) in [(0, 1), (1, 0)] {
        cluster.move_leader(leader).await;
        let client = cluster.client(follower);
        let who = format!("{:?} asked, {:?} leads", kinds[follower], kinds[leader]);
        let id = 500 + i64::try_from(leader).unwrap();
        // Writes and linearizable reads.
        let request = pb::LeaseGrantRequest { ttl: 60, id };
        let granted = client.lease().lease_grant(request).await;
        granted.unwrap_or_else(|status| panic!("{who}: {status}"));
        let key = format!("handed on {leader}");
        let request = requests::leased_put(&key, "v", id);
        client.kv().put(request).await.expect("a put");
        assert_eq!(get(&client, &key).await.as_deref(), Some("v"), "{who}");
        // Leases: only the leader knows how long a lease still lives.
        let request = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
        let answers = client.lease().lease_keep_alive(request).await;
        let answer = answers.expect("a stream").into_inner().message().await;
        let answer = answer.unwrap_or_else(|status| panic!("{who}: {status}"));
        assert_eq!(
            answer.map(|answer| (answer.id, answer.ttl)),
            Some((id, 60)),
            "{who}"
        );
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let left = client.lease().lease_time_to_live(request).await;
        let left = left
            .unwrap_or_else(|status| panic!("{who}: {status}"))
            .into_inner();
        assert_eq!((left.granted_ttl, left.keys.len()), (60, 1), "{who}");
        assert!((50..=60).contains(&left.ttl), "{who}: {}", left.ttl);
        // Membership: only the leader can know that a learner is not in sync.
        let url = format!("http://127.0.0.1:{}", ports.take());
        let request = requests::add_learner(&url);
        let learner = eventually("a learner is added", WAIT_TIMEOUT, async || {
            match client.cluster().member_add(request.clone()).await {
                Ok(added) => added.into_inner().member.map(|member| member.id),
                // The members must have been connected for a while. A call without an answer may have succeeded.
                Err(_) => {
                    let list = calls::try_linearizable_members(&client)
                        .await
                        .ok()?
                        .into_inner();
                    let found = list
                        .members
                        .iter()
                        .find(|member| member.peer_urls[0] == url);
                    found.map(|member| member.id)
                }
            }
        })
        .await;
        let request = pb::MemberPromoteRequest { id: learner };
        let refused = client
            .cluster()
            .member_promote(request)
            .await
            .expect_err("too early");
        assert!(
            refused.message().contains("in sync with leader"),
            "{who}: {refused}"
        );
        eventually(
            "it is removed",
            WAIT_TIMEOUT,
            async || match calls::try_remove_member(&client, learner).await {
                Ok(_) => Some(()),
                Err(status) if status.message().contains("not found") => Some(()),
                Err(_) => None,
            },
        )
        .await;
    }
    cluster.hash_kv_all(0).await;
}
