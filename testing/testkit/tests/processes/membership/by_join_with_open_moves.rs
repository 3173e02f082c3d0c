//! Members that were killed during a move of all voters or a change of the membership. Those moments are short, so the tests write the records that they leave.

use ferrite_datadir::disk::Disk;
use ferrite_datadir::{orders_file, record_file};
use ferrite_lifecycle::record::{Record, Standing};
use ferrite_lifecycle::rejoin::Change;
use ferrite_testkit::{Cluster, calls, put_until_accepted, requests, wait_until};

use super::by_join::{
    machines, members_until, new_url, order, start, start_at, three_voters, vote,
};
use super::by_join_beside_copies::{copy_voters, kill};
use super::stopped_logs::{append, level_logs};
use crate::beside_others;

const MOVED: [usize; 3] = [3, 4, 5];

fn record(cluster: &Cluster, at: usize) -> Record {
    orders_file::peek(&cluster.member(at).data_dir().join("member")).expect("a record")
}

async fn await_standing(cluster: &Cluster, members: &[usize], holds: impl Fn(Standing) -> bool) {
    wait_until("the members have stored that", async || {
        (members.iter()).all(|at| holds(record(cluster, *at).standing))
    })
    .await;
}

/// Returns three stopped voters, with their disks on the machines [`MOVED`].
async fn moved_voters() -> Cluster {
    let cluster = three_voters(machines(6)).await;
    await_standing(&cluster, &[0, 1, 2], |it| it.listing.voters.len() == 3).await;
    copy_voters(&cluster);
    cluster
}

/// Records in a stopped member that it has agreed to the move, with this digest.
fn open_move(cluster: &Cluster, at: usize, digest: u64) {
    let places = MOVED.map(|at| {
        let id = record(cluster, at).owner.expect("an owner").member_id;
        (id, vec![cluster.member(at).peer_url().to_owned()])
    });
    let mut record = record(cluster, at);
    record.standing.agreed = places.into();
    record.standing.agreed_at = Some(Default::default());
    record.standing.moves = vec![digest];
    write_record(cluster, at, &record);
}

fn write_record(cluster: &Cluster, at: usize, record: &Record) {
    let path = cluster.member(at).data_dir().join("member/orders");
    record_file::write(&Disk::real(), &path, record, true).expect("the record is written");
}

#[tokio::test]
async fn voters_with_different_digests_take_the_largest_without_a_leader() {
    let _shared = beside_others().await;
    let cluster = moved_voters().await;
    (MOVED.into_iter()).for_each(|at| open_move(&cluster, at, at as u64));
    start(&cluster, &[3, 4], &[]);
    await_standing(&cluster, &[3], |it| it.moves.last() == Some(&4)).await;
    start(&cluster, &[5], &[]);
    put_until_accepted(&cluster.client(3), "key").await;
    kill(&cluster, &MOVED);
    let digests = MOVED.map(|at| record(&cluster, at).standing.moves.pop());
    assert_eq!(digests, [Some(5); 3]);
}

#[tokio::test]
async fn a_voter_that_has_missed_the_end_of_a_move_learns_the_membership_without_a_leader() {
    let _shared = beside_others().await;
    let cluster = moved_voters().await;
    let flags = ["--strict-reconfig-check=false"];
    start(&cluster, &MOVED, &flags);
    await_standing(&cluster, &MOVED, |it| {
        it.agreed.is_empty() && !it.moves.is_empty()
    })
    .await;
    kill(&cluster, &[5]);
    open_move(&cluster, 5, record(&cluster, 5).standing.moves[0]);
    put_until_accepted(&cluster.client(3), "key").await;
    calls::add_member(&cluster.client(3), requests::add_learner(new_url())).await;
    await_standing(&cluster, &[3], |it| it.listing.places.len() == 4).await;
    kill(&cluster, &[3, 4]);
    // The member with the newer membership has not recorded the end of the move either.
    open_move(&cluster, 3, record(&cluster, 3).standing.moves[0]);
    start_at(&cluster, 3, cluster.member(0).peer_url(), &[]);
    start_at(&cluster, 5, cluster.member(2).peer_url(), &[]);
    await_standing(&cluster, &[5], |it| it.listing.places.len() == 4).await;
    start_at(&cluster, 4, cluster.member(1).peer_url(), &[]);
    put_until_accepted(&cluster.client(5), "later").await;
}

/// All members move while a promotion is in the leader's log, and the learner starts last.
async fn move_during_promotion(learner: usize) {
    let _shared = beside_others().await;
    let (voters, all) = (Vec::from_iter(0..learner), Vec::from_iter(0..=learner));
    let cluster = machines(2 * all.len()).build();
    let size = format!("--cluster-size={learner}");
    start(&cluster, &voters, &["--auto-init", &size]);
    vote(&cluster, &voters).await;
    let member = cluster.member(learner);
    order(
        &cluster,
        0,
        &format!(
            "member add {} --learner --peer-urls={}",
            member.name(),
            member.peer_url()
        ),
    )
    .await;
    start(&cluster, &[learner], &[&size]);
    members_until(&cluster, 0, |it| {
        it.len() == all.len() && it.iter().all(|it| !it.name.is_empty())
    })
    .await;
    await_standing(&cluster, &all, |it| it.listing.places.len() == all.len()).await;
    let leader = cluster.leader().await;
    kill(&cluster, &all);
    let id = record(&cluster, learner).owner.expect("an owner").member_id;
    append(&cluster, leader, Some(Change::Promote(id)), false);
    let size = format!("--cluster-size={}", all.len());
    let move_member = |at| {
        start_at(
            &cluster,
            at,
            cluster.member(all.len() + at).peer_url(),
            &[&size],
        )
    };
    (0..learner).for_each(move_member);
    // Two voters need the learner to commit its promotion. More voters need it afterwards.
    wait_until("the voters need the learner", async || {
        let standing = record(&cluster, leader).standing;
        !standing.agreed.is_empty() && (learner == 2 || standing.listing.voters.len() == all.len())
    })
    .await;
    move_member(learner);
    put_until_accepted(&cluster.client(learner), "key").await;
    await_standing(&cluster, &all, |it| it.agreed.is_empty()).await;
}

#[tokio::test]
async fn two_voters_move_during_the_promotion_of_a_third() {
    move_during_promotion(2).await;
}

#[tokio::test]
async fn a_learner_enters_the_move_that_has_promoted_it() {
    move_during_promotion(3).await;
}

#[tokio::test]
async fn a_removed_voter_votes_for_members_that_have_only_heard_of_its_removal() {
    let _shared = beside_others().await;
    let (cluster, all) = (machines(4).build(), [0, 1, 2, 3]);
    start(&cluster, &all, &["--auto-init", "--cluster-size=4"]);
    vote(&cluster, &all).await;
    await_standing(&cluster, &all, |it| it.listing.voters.len() == 4).await;
    kill(&cluster, &all);
    let removed = record(&cluster, 3).owner.expect("an owner").member_id;
    for at in [1, 2] {
        let mut record = record(&cluster, at);
        let listing = &mut record.standing.listing;
        listing.index += 100;
        listing.places.remove(&removed);
        listing.voters.remove(&removed);
        listing.removed.insert(removed);
        write_record(&cluster, at, &record);
    }
    start(&cluster, &[1, 2, 3], &["--cluster-size=4"]);
    put_until_accepted(&cluster.client(1), "key").await;
}

#[tokio::test]
async fn voters_move_when_only_the_one_with_the_oldest_log_has_applied_a_removal() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(5)).await;
    await_standing(&cluster, &[0, 1, 2], |it| it.listing.voters.len() == 3).await;
    kill(&cluster, &[0, 1, 2]);
    let removed = record(&cluster, 2).owner.expect("an owner").member_id;
    level_logs(&cluster, [0, 1]);
    append(&cluster, 0, Some(Change::Remove(removed, None)), true);
    append(&cluster, 1, Some(Change::Remove(removed, None)), false);
    append(&cluster, 1, None, false);
    for at in [0, 1] {
        start_at(&cluster, at, cluster.member(3 + at).peer_url(), &[]);
    }
    put_until_accepted(&cluster.client(1), "after").await;
}
