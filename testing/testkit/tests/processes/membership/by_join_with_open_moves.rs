//! Members that were killed during a move of all voters or a change of the membership. Those moments are short, so the tests write the records that they leave.

use std::time::Instant;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::{orders_file, record_file};
use ferrite_lifecycle::record::{Record, Standing};
use ferrite_lifecycle::rejoin::Change;
use ferrite_proto::raftpb::{Entry, EntryType, HardState};
use ferrite_testkit::ServerKind::{self, Etcd, Ferrite, Witness};
use ferrite_testkit::{Cluster, calls, put_until_accepted, requests, wait_until};
use ferrite_wal::{Error as WalError, Wal};
use prost::Message as _;

use super::by_join::{
    machines, members_until, new_url, order, says, start, start_at, three_voters, vote,
};
use super::by_join_beside_copies::{copy_voters, kill};
use crate::beside_others;
use crate::support::wire;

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

fn open_log(cluster: &Cluster, at: usize) -> (Wal, Vec<Entry>) {
    let directory = cluster.member(at).data_dir().join("member/wal");
    let deadline = Instant::now() + ferrite_testkit::WAIT_TIMEOUT;
    loop {
        match Wal::open(&directory, &Default::default(), Default::default()) {
            Ok((log, read)) => return (log, read.entries),
            // A process that another test is starting shares the locks of this one until it executes its program.
            Err(WalError::Locked { .. }) if Instant::now() < deadline => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Gives two stopped members the newer one of their logs, and the higher one of their terms.
fn level_logs(cluster: &Cluster, members: [usize; 2]) {
    let mut logs = members.map(|at| open_log(cluster, at));
    logs.sort_by_key(|(_, entries)| entries.last().map(|it| (it.term, it.index)));
    let (newer, term) = (
        logs[1].1.clone(),
        logs[0].0.hard_state().term.max(logs[1].0.hard_state().term),
    );
    for (mut log, entries) in logs {
        let shared = entries
            .iter()
            .zip(&newer)
            .take_while(|(own, its)| own == its)
            .count();
        let state = HardState {
            term,
            ..*log.hard_state()
        };
        log.save(Some(&state), &newer[shared..], true)
            .expect("the entries are written");
        log.close().expect("the log is closed");
    }
}

/// Appends a change to the log of a stopped member, or else an empty entry.
fn append(cluster: &Cluster, at: usize, change: Option<Change>, is_committed: bool) {
    let (mut log, _) = open_log(cluster, at);
    let mut entry = Entry {
        term: log.hard_state().term,
        index: log.last_index() + 1,
        ..Entry::default()
    };
    if let Some(change) = change {
        entry.entry_type = EntryType::EntryConfChange as i32;
        entry.data = change.encode().encode_to_vec().into();
    }
    let committed = HardState {
        commit: entry.index,
        ..*log.hard_state()
    };
    log.save(is_committed.then_some(&committed), &[entry], true)
        .expect("the entry is written");
    log.close().expect("the log is closed");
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

/// These members have static flags, so they exchange no listings.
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
    cluster.member(2).exit(ferrite_testkit::WAIT_TIMEOUT).await;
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
    let removal = || Some(Change::Remove(ferrite_proto::MemberId(removed.id), None));
    append(cluster, 0, removal(), true);
    append(cluster, 0, None, false);
    append(cluster, 1, removal(), false);
    start(0);
    says(cluster, 0, "the voters have not confirmed the removal").await;
    start(1);
    put_until_accepted(&cluster.client(1), "after").await;
}

#[tokio::test]
async fn a_removed_member_runs_until_the_last_voter_knows_of_the_removal() {
    let _shared = beside_others().await;
    for flag in ["--auto-rejoin=true", "--auto-rejoin=false"] {
        let cluster = machines(2).extra_args(&[flag]).start().await;
        learn_removal_from_removed_member(&cluster, |at| cluster.member(at).start()).await;
        cluster.member(0).exit(ferrite_testkit::WAIT_TIMEOUT).await;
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
