//! Some voters have not learned that a change of the membership is committed, or have not applied it. A quorum must serve all the same.

use std::time::Duration;

use ferrite_lifecycle::rejoin::Change;
use ferrite_proto::MemberId;
use ferrite_testkit::ServerKind::{self, Etcd, Ferrite, Witness};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, pb, put_until_accepted, wait_until};

use super::by_join::{machines, members_until, says, start, steady_machines, vote};
use super::by_join_beside_copies::kill;
use super::reconfiguration::{add, found};
use super::stopped_logs::{append, level_logs, raise_term};
use crate::durability::failpoints;
use crate::support::wire;
use crate::{STABLE_ELECTION_MS, beside_others};

const UNCONFIRMED: &str = "the voters have not confirmed the removal";

async fn learn_removal_from_witness(survivor: ServerKind) {
    let _shared = beside_others().await;
    let builder = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Ferrite, Witness])
        .election_ms(1_000);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    members_until(&cluster, 0, |all| {
        all.iter().any(|it| it.name == "m3+witness")
    })
    .await;
    cluster.move_leader(0).await;
    kill(&cluster, &[1]);
    put_until_accepted(&cluster.client(0), "before").await;
    let members = calls::members(&cluster.client(0)).await;
    let removed = members.iter().find(|it| it.name == "m2").expect("a member");
    calls::remove_member(&cluster.client(0), removed.id).await;
    wait_until("the witness has applied the removal", async || {
        let list = wire::get(cluster.member(3).peer_url(), "/members")
            .await
            .body;
        list.contains(r#""m0""#) && !list.contains(r#""m2""#)
    })
    .await;
    cluster.member(2).exit(WAIT_TIMEOUT).await;
    kill(&cluster, &[0]);
    level_logs(&cluster, [0, 1]);
    cluster.member(1).start_as(survivor);
    put_until_accepted(&cluster.client(1), "after").await;
}

#[tokio::test]
async fn a_member_learns_from_the_witness_that_a_removal_is_committed() {
    learn_removal_from_witness(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_learns_from_the_witness_that_a_removal_is_committed() {
    learn_removal_from_witness(Etcd).await;
}

/// The removed member has the longer log, so it refuses the vote that the other one still needs.
async fn learn_removal_from_removed_member(cluster: &Cluster, start: impl Fn(usize)) {
    cluster.wait_healthy().await;
    let members = calls::members(&cluster.client(0)).await;
    let removed = members.iter().find(|it| it.name == "m0").expect("a member");
    kill(cluster, &[0, 1]);
    level_logs(cluster, [0, 1]);
    let removal = || Some(Change::Remove(MemberId(removed.id), None));
    append(cluster, 0, removal(), true);
    append(cluster, 0, None, false);
    append(cluster, 1, removal(), false);
    start(0);
    says(cluster, 0, UNCONFIRMED).await;
    start(1);
    put_until_accepted(&cluster.client(1), "after").await;
}

#[tokio::test]
async fn a_removed_member_runs_until_the_last_voter_knows_of_the_removal() {
    let _shared = beside_others().await;
    for flag in ["--auto-rejoin=true", "--auto-rejoin=false"] {
        let cluster = machines(2).extra_args(&[flag]).start().await;
        learn_removal_from_removed_member(&cluster, |at| cluster.member(at).start()).await;
        cluster.member(0).exit(WAIT_TIMEOUT).await;
    }
}

#[tokio::test]
async fn a_removed_member_keeps_its_log_until_the_last_voter_knows_of_the_removal() {
    let _shared = beside_others().await;
    let cluster = machines(2).build();
    let flags = ["--auto-init", "--cluster-size=2"];
    start(&cluster, &[0, 1], &flags);
    vote(&cluster, &[0, 1]).await;
    learn_removal_from_removed_member(&cluster, |at| start(&cluster, &[at], &flags)).await;
    says(&cluster, 0, "etcdctl member admit").await;
}

/// Starts members with `--join`, and returns them with the ID of the second one.
async fn joined(kinds: &[ServerKind]) -> (Cluster, MemberId) {
    let cluster = steady_machines(kinds.len()).kinds(kinds).build();
    let urls = Vec::from_iter(cluster.members().iter().map(|it| it.peer_url()));
    let join = format!("--join={}", urls.join(","));
    for member in cluster.members() {
        member.start_as_with(
            member.kind(),
            &[
                &join,
                "--auto-init",
                &format!("--cluster-size={}", kinds.len()),
            ],
        );
    }
    members_until(&cluster, 0, |all| {
        let runs = |it: &pb::Member| !it.client_urls.is_empty() || it.name.ends_with("+witness");
        all.len() == kinds.len() && all.iter().all(|it| !it.is_learner && runs(it))
    })
    .await;
    put_until_accepted(&cluster.client(1), "before").await;
    let second = id_of(&cluster, 1).await;
    (cluster, second)
}

#[tokio::test]
async fn a_removed_member_with_the_longest_log_hands_over_although_a_lost_member_has_refused_it() {
    let _shared = beside_others().await;
    let (cluster, removed) = joined(&[Ferrite, Ferrite, Ferrite, Witness]).await;
    kill(&cluster, &[0, 1, 2, 3]);
    for pair in [[0, 1], [1, 2], [0, 1]] {
        level_logs(&cluster, pair);
    }
    for at in 0..3 {
        append(&cluster, at, Some(Change::Remove(removed, None)), at == 0);
    }
    append(&cluster, 1, None, false);
    cluster.member(0).start();
    cluster.member(1).start();
    says(&cluster, 1, "a member says that this one was removed").await;
    kill(&cluster, &[0]);
    cluster.member(2).start();
    cluster.member(3).start();
    put_until_accepted(&cluster.client(2), "after").await;
}

#[tokio::test]
async fn a_removed_member_that_the_witness_has_elected_gives_way_to_the_remaining_one() {
    let _shared = beside_others().await;
    let (cluster, removed) = joined(&[Ferrite, Ferrite, Witness]).await;
    let witness_states = async |line: &str| {
        let metrics = async || {
            wire::get(cluster.member(2).endpoint(), "/metrics")
                .await
                .body
        };
        wait_until(line, async || metrics().await.contains(line)).await;
    };
    kill(&cluster, &[0, 1]);
    witness_states("etcd_server_has_leader 0").await;
    level_logs(&cluster, [0, 1]);
    append(&cluster, 0, Some(Change::Remove(removed, None)), true);
    append(&cluster, 1, Some(Change::Remove(removed, None)), false);
    cluster.member(1).start();
    witness_states("etcd_server_has_leader 1").await;
    cluster.member(0).start();
    put_until_accepted(&cluster.client(0), "after").await;
}

async fn id_of(cluster: &Cluster, at: usize) -> MemberId {
    let header = calls::status(&cluster.client(at)).await.header;
    MemberId(header.expect("a header").member_id)
}

/// The leader is gone. The third member alone knows that the change is committed, and the second one has the longer log.
async fn elect_the_longer_log(cluster: &Cluster, change: impl Fn() -> Change) {
    cluster.members().iter().for_each(|it| it.kill9());
    level_logs(cluster, [1, 2]);
    append(cluster, 1, Some(change()), false);
    append(cluster, 1, None, false);
    append(cluster, 2, Some(change()), true);
    cluster.member(1).start();
    cluster.member(2).start();
    put_until_accepted(&cluster.client(1), "after").await;
}

#[tokio::test]
async fn a_candidate_learns_from_a_voter_that_a_removal_is_committed() {
    let _shared = beside_others().await;
    let cluster = machines(4).start().await;
    cluster.wait_healthy().await;
    let removed = id_of(&cluster, 0).await;
    elect_the_longer_log(&cluster, || Change::Remove(removed, None)).await;
}

/// Returns two voters and a learner, with the ID of the learner.
async fn with_learner() -> (Cluster, MemberId) {
    let cluster = machines(3).build();
    found(&cluster, 2).await;
    let learner = MemberId(add(&cluster, &[0], 2, true).await);
    let existing = "--initial-cluster-state=existing".to_owned();
    cluster.member(2).start_once_with(&[existing]);
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    (cluster, learner)
}

#[tokio::test]
async fn a_voter_learns_from_a_candidate_that_its_promotion_is_committed() {
    let _shared = beside_others().await;
    let (cluster, learner) = with_learner().await;
    elect_the_longer_log(&cluster, || Change::Promote(learner)).await;
}

#[tokio::test]
async fn a_learner_whose_log_has_parted_from_the_candidates_learns_of_its_promotion() {
    let _shared = beside_others().await;
    let (cluster, learner) = with_learner().await;
    kill(&cluster, &[0, 1, 2]);
    level_logs(&cluster, [1, 2]);
    append(&cluster, 1, Some(Change::Promote(learner)), true);
    append(&cluster, 1, None, false);
    append(&cluster, 2, Some(Change::Promote(learner)), false);
    raise_term(&cluster, 2);
    append(&cluster, 2, None, false);
    cluster.member(1).start();
    cluster.member(2).start();
    put_until_accepted(&cluster.client(1), "after").await;
}

#[tokio::test]
async fn a_removed_member_whose_disk_hangs_tells_the_last_voter_of_the_removal() {
    let _shared = beside_others().await;
    let builder = machines(2).extra_args(&["--pre-vote=false"]);
    let cluster = builder.sync_time(Duration::ZERO).start().await;
    learn_removal_from_removed_member(&cluster, |at| {
        if at == 1 {
            // Without a pre-vote, the candidate gives the removed member a term to write.
            cluster.member(0).set_sync_time(Duration::MAX);
        }
        cluster.member(at).start();
    })
    .await;
}

#[tokio::test]
async fn a_removed_member_runs_until_two_of_three_voters_know_of_the_removal() {
    let _shared = beside_others().await;
    let cluster = machines(4).start().await;
    cluster.wait_healthy().await;
    let removed = id_of(&cluster, 0).await;
    kill(&cluster, &[0, 1, 2, 3]);
    for pair in [[0, 1], [1, 2], [0, 1]] {
        level_logs(&cluster, pair);
    }
    for at in [0, 1] {
        append(&cluster, at, Some(Change::Remove(removed, None)), true);
    }
    cluster.member(1).start();
    says(&cluster, 1, "removed member").await;
    cluster.member(0).start();
    says(&cluster, 0, UNCONFIRMED).await;
    cluster.member(2).start();
    assert!(cluster.member(0).exit(WAIT_TIMEOUT).await.success());
}

/// Returns four voters whose first one leads. The members `lagging` apply no further change of the membership.
async fn with_lagging_members(last: ServerKind, lagging: [usize; 2]) -> Cluster {
    let builder = Cluster::builder().kinds(&[Ferrite, Ferrite, Ferrite, last]);
    let builder = builder.extra_args(&["--strict-reconfig-check=false"]);
    let builder = builder.variable("GOFAIL_HTTP", "127.0.0.1:0");
    let cluster = builder.election_ms(STABLE_ELECTION_MS).start().await;
    members_until(&cluster, 0, |all| all.iter().all(|it| !it.name.is_empty())).await;
    cluster.move_leader(0).await;
    for at in lagging {
        let address = failpoints::address(cluster.member(at)).await;
        failpoints::set(&address, "beforeApplyOneConfChange", r#"sleep("600s")"#);
    }
    cluster
}

#[tokio::test]
#[ignore = "needs failpoints"]
async fn a_removed_leader_steps_down_although_two_voters_have_not_applied_its_removal() {
    let _shared = beside_others().await;
    let cluster = with_lagging_members(Ferrite, [2, 3]).await;
    calls::remove_member(&cluster.client(0), id_of(&cluster, 0).await.0).await;
    put_until_accepted(&cluster.client(1), "after").await;
    says(&cluster, 0, UNCONFIRMED).await;
}

#[tokio::test]
#[ignore = "needs failpoints"]
async fn a_removed_witness_runs_until_the_voters_have_applied_its_removal() {
    let _shared = beside_others().await;
    let cluster = with_lagging_members(Witness, [1, 2]).await;
    let members = members_until(&cluster, 0, |all| {
        all.iter().any(|it| it.name == "m3+witness")
    });
    let witness = (members.await.into_iter()).find(|it| it.name == "m3+witness");
    calls::remove_member(&cluster.client(0), witness.expect("the witness").id).await;
    says(&cluster, 3, UNCONFIRMED).await;
    let readiness = wire::get(cluster.member(3).endpoint(), "/readyz").await;
    assert!(readiness.body.contains(UNCONFIRMED), "{}", readiness.body);
    cluster.member(1).kill9();
    cluster.member(1).start();
    assert!(cluster.member(3).exit(WAIT_TIMEOUT).await.success());
}
