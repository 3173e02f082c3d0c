//! A stage of one member lags or is killed at a change of the term or the membership.

use std::time::Duration;

use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{
    Builder, Cluster, Member, Ports, WAIT_TIMEOUT, calls, pb, put_until_accepted, requests,
    wait_until,
};

use crate::durability::failpoints;
use crate::healing::founders::trust;
use crate::maintenance::slow_disks::save_snapshot;
use crate::{STABLE_ELECTION_MS, beside_others, put};

pub fn with_failpoints(members: usize) -> Builder {
    (Cluster::builder().members(members)).variable("GOFAIL_HTTP", "127.0.0.1:0")
}

async fn id_of(cluster: &Cluster, index: usize) -> u64 {
    cluster.link(index, index).await.from_id
}

/// Kills a member, deletes its data, and lets the member `by` remove it and add its URL again.
pub async fn replace_by_empty(cluster: &Cluster, member: &Member, by: usize) {
    let (client, old_id) = (cluster.client(by), id_of(cluster, member.index()).await);
    member.kill9();
    std::fs::remove_dir_all(member.data_dir()).expect("a data directory");
    calls::remove_member(&client, old_id).await;
    let peer_urls = vec![member.peer_url().to_owned()];
    calls::add_member(
        &client,
        pb::MemberAddRequest {
            peer_urls,
            is_learner: false,
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_candidate_whose_disk_hangs_is_not_elected() {
    let _turn = beside_others().await;
    let cluster = with_failpoints(3).election_ms(2_000).start().await;
    let (leader, term) = cluster.leader_and_term().await;
    let candidate = cluster.member((leader + 1) % 3);
    let target_id = id_of(&cluster, candidate.index()).await;
    // After this write it has the whole log, so its next sync is that of its vote.
    let failpoints = failpoints::address(candidate).await;
    put(&cluster.client(candidate.index()), "before", "v").await;
    failpoints::set(&failpoints, "walBeforeSync", r#"sleep("10m")"#);

    let mut maintenance = cluster.client(leader).maintenance();
    let request = pb::MoveLeaderRequest { target_id };
    let transfer = tokio::spawn(async move { maintenance.move_leader(request).await });
    let in_next_term = |role| format!("became {role} at term {}", term + 1);
    wait_until(
        "it campaigns, or a late entry has made its disk hang",
        async || {
            candidate.log_contains(&in_next_term("candidate"))
                || candidate.log_contains("does not answer")
        },
    )
    .await;
    put_until_accepted(&cluster.client(leader), "after").await;
    transfer.abort();
    if candidate.log_contains(&in_next_term("candidate")) {
        let endings = ["sends its clients to the others", &in_next_term("leader")];
        wait_until("its campaign has ended", async || {
            endings.iter().any(|line| candidate.log_contains(line))
        })
        .await;
    }
    assert!(!candidate.log_contains(&in_next_term("leader")));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn the_last_of_two_members_leads_after_a_kill_that_follows_the_removal() {
    let _turn = beside_others().await;
    for does_survivor_lead in [true, false] {
        let builder = with_failpoints(2).extra_args(&["--strict-reconfig-check=false"]);
        let cluster = builder.start().await;
        let leader = cluster.leader().await;
        let survivor = if does_survivor_lead {
            leader
        } else {
            1 - leader
        };
        // The database does not get the removal.
        let failpoints = failpoints::address(cluster.member(survivor)).await;
        failpoints::set(&failpoints, "beforeCommit", r#"sleep("10m")"#);
        let removed = id_of(&cluster, 1 - survivor).await;
        calls::remove_member(&cluster.client(survivor), removed).await;
        cluster.member(survivor).kill9();
        cluster.member(1 - survivor).kill9();

        cluster.member(survivor).start();
        cluster.member(survivor).ready(WAIT_TIMEOUT).await;
        put_until_accepted(&cluster.client(survivor), "alone").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_queued_addition_of_a_learner_does_not_undo_its_promotion_in_a_snapshot() {
    let _turn = beside_others().await;
    let cluster = with_failpoints(4)
        .election_ms(STABLE_ELECTION_MS)
        .snapshot_count(10)
        .catchup_entries(5)
        .extra_args(&["--strict-reconfig-check=false"])
        .partitionable()
        .build();
    let [leader, lagging, other, learner] = [0, 1, 2, 3].map(|index| cluster.member(index));
    for member in [leader, lagging, other] {
        member.start_once_with(&[cluster.initial_cluster(&[0, 1, 2])]);
    }
    for member in [leader, lagging, other] {
        member.ready(WAIT_TIMEOUT).await;
    }
    cluster.move_leader(0).await;
    let (client, at_lagging) = (cluster.client(0), cluster.client(1));
    let failpoints = failpoints::address(lagging).await;
    failpoints::set(&failpoints, "beforeApplyOneConfChange", r#"1*sleep("6s")"#);
    let id = calls::add_member(&client, requests::add_learner(learner.peer_url())).await;
    let added = calls::status(&client).await.raft_index;
    wait_until("the addition is committed there", async || {
        calls::status(&at_lagging).await.raft_index >= added
    })
    .await;

    // The lagging member would tell the learner that it is not a member.
    cluster.refuse_peer_connections(1);
    learner.start_once_with(&["--initial-cluster-state=existing".into()]);
    trust(learner).await;
    learner.ready(WAIT_TIMEOUT).await;
    cluster.partition(&[1]).await;
    wait_until("the learner is promoted", async || {
        let request = pb::MemberPromoteRequest { id };
        client.cluster().member_promote(request).await.is_ok()
    })
    .await;
    for number in 0..20 {
        put(&client, &format!("k{number}"), "v").await;
    }
    save_snapshot(&client).await;
    cluster.heal();
    lagging.await_log("applied snapshot").await;

    cluster.move_leader(1).await;
    other.kill9();
    learner.kill9();
    let impatient = client_with_timeout(lagging.endpoint(), Duration::from_secs(1));
    let written = impatient.kv().put(requests::put("k", "v")).await;
    assert!(
        written.is_err(),
        "two of four voters have acknowledged a write"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_single_member_whose_syncs_outlast_two_election_timeouts_keeps_leading() {
    let _turn = beside_others().await;
    let cluster = with_failpoints(1).election_ms(1_000).start().await;
    let before = cluster.leader_and_term().await;
    let failpoints = failpoints::address(cluster.member(0)).await;
    failpoints::set(&failpoints, "walBeforeSync", r#"1*sleep("3s")"#);
    put_until_accepted(&cluster.client(0), "slow").await;
    assert_eq!(cluster.leader_and_term().await, before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_vote_that_takes_longer_than_two_election_timeouts_elects_a_leader() {
    let _turn = beside_others().await;
    let cluster = with_failpoints(3).election_ms(1_000).start().await;
    let leader = cluster.leader().await;
    let [slow, quick] = [1, 2].map(|offset| (leader + offset) % 3);
    for member in [slow, quick] {
        put(&cluster.client(member), "before", "v").await;
    }
    let failpoints = failpoints::address(cluster.member(slow)).await;
    failpoints::set(&failpoints, "walBeforeSync", r#"sleep("2500ms")"#);
    cluster.member(leader).kill9();
    put_until_accepted(&cluster.client(quick), "after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_follower_takes_the_next_change_at_once_although_the_leader_applies_slowly() {
    let _turn = beside_others().await;
    let cluster = with_failpoints(3)
        .election_ms(STABLE_ELECTION_MS)
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let failpoints = failpoints::address(cluster.member(leader)).await;
    failpoints::set(&failpoints, "beforeApplyOneConfChange", r#"sleep("500ms")"#);
    // The follower also answers before the leader has stored the commit index.
    failpoints::set(&failpoints, "walBeforeSync", r#"sleep("200ms")"#);
    let client = cluster.client((leader + 1) % 3);
    let mut ports = Ports::default();
    let url = format!("http://127.0.0.1:{}", ports.take());
    let id = calls::add_member(&client, requests::add_learner(url)).await;
    calls::remove_member(&client, id).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_leader_whose_disk_hangs_at_the_commit_of_a_change_is_replaced() {
    let _turn = beside_others().await;
    let builder = with_failpoints(3).extra_args(&["--strict-reconfig-check=false"]);
    let cluster = builder.start().await;
    let leader = cluster.leader().await;
    put(&cluster.client(leader), "before", "v").await;
    // The first sync is that of the entry, and the second that of its commit index.
    let failpoints = failpoints::address(cluster.member(leader)).await;
    failpoints::set(
        &failpoints,
        "walBeforeSync",
        r#"1*sleep("1ms")->sleep("10m")"#,
    );
    let mut ports = Ports::default();
    let url = format!("http://127.0.0.1:{}", ports.take());
    calls::add_member(
        &cluster.client((leader + 1) % 3),
        requests::add_learner(url),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_member_whose_publication_is_inside_its_snapshot_does_not_wait_for_an_answer() {
    let _turn = beside_others().await;
    let builder = with_failpoints(3).snapshot_count(10).catchup_entries(5);
    let cluster = builder.election_ms(crate::STABLE_ELECTION_MS).start().await;
    let leader = cluster.leader().await;
    let (client, member) = (cluster.client(leader), cluster.member((leader + 1) % 3));
    // The leader sends entries instead of a snapshot if it has not released its log in time.
    let mut snapshots = 0;
    for _ in 0..20 {
        member.kill9();
        for _ in 0..30 {
            put(&client, "k", "v").await;
        }
        calls::compact(&client, put(&client, "k", "v").await).await;
        let load = ferrite_testkit::Workload::new().start(&cluster);
        member.start();
        member.ready(ferrite_testkit::WAIT_TIMEOUT).await;
        drop(load.stop().await);
        assert!(!member.log_contains("failed to publish"));
        snapshots += usize::from(member.log_contains("applied snapshot"));
        if snapshots == 3 {
            break;
        }
    }
    assert!(snapshots > 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_new_member_does_not_take_the_list_of_a_stalled_one() {
    let _turn = beside_others().await;
    let builder = with_failpoints(4).election_ms(STABLE_ELECTION_MS);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let [stalled, sound, new] = [1, 2, 3].map(|it| cluster.member((leader + it) % 4));
    failpoints::set(
        &failpoints::address(stalled).await,
        "beforeApplyOneConfChange",
        r#"sleep("10m")"#,
    );
    replace_by_empty(&cluster, new, leader).await;

    let others = [cluster.member(leader), sound];
    others.iter().for_each(|it| it.pause());
    new.start_once_with(&["--initial-cluster-state=existing".to_owned()]);
    // The stalled member answers first. The others answer within the new member's limit of two seconds.
    tokio::time::sleep(Duration::from_millis(500)).await;
    others.iter().for_each(|it| it.resume());
    new.ready(WAIT_TIMEOUT).await;
    put_until_accepted(&cluster.client(new.index()), "joined").await;
}

/// The hash of that revision differs before and after its compaction, as in etcd.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_missed_the_compaction_of_an_emptied_store_passes_the_initial_check() {
    let _turn = beside_others().await;
    let builder = Cluster::builder()
        .members(3)
        .election_ms(STABLE_ELECTION_MS);
    let cluster = builder
        .extra_args(&["--feature-gates=InitialCorruptCheck=true"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let late = cluster.member((leader + 1) % 3);
    let client = cluster.client(late.index());
    let revision = put(&client, "only", "v").await;
    calls::compact(&client, revision).await;
    calls::delete(&client, "only").await;
    late.terminate().await;
    calls::compact(&cluster.client(leader), revision + 1).await;
    cluster.start_all().await;
    assert!(late.log_contains("initial corruption checking passed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_elected_during_its_removal_hands_over_beside_a_witness() {
    use ferrite_testkit::ServerKind::{Ferrite, Witness};
    let _turn = beside_others().await;
    let builder = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Ferrite, Witness])
        .election_ms(3_000);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let [removed, other] = [1, 2].map(|it| cluster.member((leader + it) % 3));
    let (client, id) = (
        cluster.client(leader),
        id_of(&cluster, removed.index()).await,
    );
    put(&cluster.client(removed.index()), "before", "v").await;
    let absent = [other, cluster.member(3)];
    absent.iter().for_each(|it| it.kill9());
    let removal = tokio::spawn(async move { calls::try_remove_member(&client, id).await });
    wait_until(
        "only the removed member and the leader have the entry",
        async || {
            let log =
                ferrite_wal::Wal::read(&removed.data_dir().join("member/wal"), &Default::default());
            log.is_ok_and(|log| log.entries.last().is_some_and(|it| it.entry_type != 0))
        },
    )
    .await;
    cluster.member(leader).kill9();
    removal.abort();
    absent.iter().for_each(|it| it.start());
    other.ready(WAIT_TIMEOUT * 2).await;
    put_until_accepted(&cluster.client(other.index()), "after").await;
}
