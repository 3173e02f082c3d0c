//! Empty members with static flags: founders that start late, and wiped voters that look like them.

use ferrite_testkit::ServerKind::{self, Etcd, Ferrite, Witness};
use ferrite_testkit::{
    Builder, Cluster, Member, WAIT_TIMEOUT, calls, put_until_accepted, requests, wait_until,
};

use super::etcdutl;
use super::histories::{ANOTHER_HISTORY, waits_for};
use super::rejoin::wipe;
use crate::membership::by_join::order;
use crate::migration::outdated_members::recover;
use crate::{beside_others, get, put};

const WRITES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn founders(kinds: &[ServerKind]) -> Builder {
    Cluster::builder()
        .kinds(kinds)
        .heartbeat_ms(50)
        .election_ms(500)
}

/// Starts only these founders, and waits until each has published itself.
async fn start_only(cluster: &Cluster, indexes: &[usize]) {
    indexes.iter().for_each(|at| cluster.member(*at).start());
    for index in indexes {
        is_published(cluster, *index).await;
    }
}

/// Waits until a member serves, and member 0 knows that it has run.
async fn is_published(cluster: &Cluster, index: usize) {
    let member = cluster.member(index);
    member.ready(WAIT_TIMEOUT).await;
    wait_until("the member has published itself", async || {
        let list = calls::try_linearizable_members(&cluster.client(0)).await;
        let members = list.map(|it| it.into_inner().members).unwrap_or_default();
        let mut own = (members.iter()).filter(|it| it.peer_urls == [member.peer_url()]);
        own.any(|it| !it.client_urls.is_empty() || it.name.ends_with("+witness"))
    })
    .await;
}

async fn write_all(cluster: &Cluster) {
    for key in WRITES {
        put_until_accepted(&cluster.client(0), key).await;
    }
}

async fn has_all_writes(cluster: &Cluster, index: usize) {
    let client = cluster.client(index);
    put_until_accepted(&client, "later").await;
    for key in WRITES {
        assert!(get(&client, key).await.is_some(), "{key} is lost");
    }
}

/// Waits until a careful founder names the one voter that it has not heard.
async fn waits_for_voter(founder: &Member, voter: &Member) {
    let reason = format!("until it has an answer from {}", voter.peer_url());
    waits_for(founder, &reason).await;
}

/// Waits until a founder names `etcdutl trust`, and gives that command.
pub(crate) async fn trust(founder: &Member) {
    waits_for(founder, "run etcdutl trust").await;
    let outcome = etcdutl(
        &["trust", "--timeout=30s", "--data-dir"],
        founder.data_dir(),
    );
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
}

/// Waits for several further elections of a candidate, and asserts that it wins none.
async fn campaigns_in_vain(candidate: &Member) {
    let count = |text| candidate.log().matches(text).count();
    let (elections, wins) = ("is starting a new election", "became leader");
    let (enough, before) = (count(elections) + 3, count(wins));
    wait_until("the candidate campaigns", async || {
        count(elections) >= enough || count(wins) > before
    })
    .await;
    assert_eq!(count(wins), before, "the candidate was elected");
}

#[tokio::test]
async fn a_bare_quorum_of_founders_starts_a_cluster() {
    let _shared = beside_others().await;
    for (size, quorum) in [(3, &[0, 1][..]), (5, &[0, 2, 4])] {
        let cluster = Cluster::builder().members(size).build();
        start_only(&cluster, quorum).await;
        put_until_accepted(&cluster.client(0), "key").await;
    }
}

async fn a_late_founder_needs_no_command(kinds: &[ServerKind]) {
    let cluster = Cluster::builder().kinds(kinds).build();
    start_only(&cluster, &[0, 1]).await;
    start_only(&cluster, &[2]).await;
    cluster.move_leader(0).await;
    cluster.member(1).kill9();
    put_until_accepted(&cluster.client(0), "with-the-late-founder").await;
}

#[tokio::test]
async fn a_late_founder_starts_by_itself_while_all_others_run() {
    let _shared = beside_others().await;
    for late in [Ferrite, Witness] {
        a_late_founder_needs_no_command(&[Ferrite, Ferrite, late]).await;
    }
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_late_founder_starts_by_itself_while_all_others_run_etcd() {
    let _shared = beside_others().await;
    a_late_founder_needs_no_command(&[Etcd, Etcd, Ferrite]).await;
}

async fn a_late_founder_needs_trust_without_the_leader(other: ServerKind, late: ServerKind) {
    let cluster = founders(&[Ferrite, other, late]).build();
    let [leader, other, late] = [0, 1, 2].map(|index| cluster.member(index));
    start_only(&cluster, &[0, 1]).await;
    cluster.move_leader(0).await;
    write_all(&cluster).await;
    leader.kill9();
    late.start();
    waits_for_voter(late, leader).await;
    campaigns_in_vain(other).await;
    trust(late).await;
    has_all_writes(&cluster, 1).await;
}

#[tokio::test]
async fn a_late_founder_waits_while_the_leader_is_down_and_goes_on_after_trust() {
    let _shared = beside_others().await;
    a_late_founder_needs_trust_without_the_leader(Ferrite, Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_late_founder_votes_for_etcd_only_after_trust() {
    let _shared = beside_others().await;
    for late in [Ferrite, Witness] {
        a_late_founder_needs_trust_without_the_leader(Etcd, late).await;
    }
}

/// The stale member is stopped before the wiped one first starts, so it does not know that this ID has been in use.
async fn a_wiped_voter_elects_no_stale_member(stale: ServerKind, wiped: ServerKind) {
    let cluster = founders(&[Ferrite, stale, wiped]).build();
    let [holder, stale, wiped] = [0, 1, 2].map(|index| cluster.member(index));
    start_only(&cluster, &[0, 1]).await;
    cluster.move_leader(0).await;
    stale.terminate().await;
    wiped.start();
    trust(wiped).await;
    is_published(&cluster, 2).await;
    write_all(&cluster).await;
    holder.kill9();
    wipe(wiped);

    stale.start();
    // The second start finds the log that the first one has created.
    for _ in 0..2 {
        wiped.kill9();
        wiped.start();
        waits_for_voter(wiped, holder).await;
        campaigns_in_vain(stale).await;
    }
    holder.start();
    has_all_writes(&cluster, 1).await;
}

#[tokio::test]
async fn a_wiped_voter_elects_no_member_that_has_never_seen_it() {
    let _shared = beside_others().await;
    a_wiped_voter_elects_no_stale_member(Ferrite, Ferrite).await;
}

#[tokio::test]
async fn a_wiped_witness_elects_no_member_that_has_never_seen_it() {
    let _shared = beside_others().await;
    a_wiped_voter_elects_no_stale_member(Ferrite, Witness).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_wiped_voter_elects_no_member_of_etcd_that_has_never_seen_it() {
    let _shared = beside_others().await;
    a_wiped_voter_elects_no_stale_member(Etcd, Ferrite).await;
}

/// Returns a cluster whose first member has the only copy of the writes. The second has never run, and the third is wiped.
async fn with_one_copy() -> Cluster {
    let cluster = founders(&[Ferrite; 3]).build();
    start_only(&cluster, &[0, 2]).await;
    write_all(&cluster).await;
    wipe(cluster.member(2));
    cluster
}

#[tokio::test]
async fn a_founder_that_has_heard_of_a_leader_elects_no_wiped_voter() {
    let _shared = beside_others().await;
    let cluster = with_one_copy().await;
    let [holder, late, wiped] = [0, 1, 2].map(|index| cluster.member(index));
    late.start();
    waits_for_voter(late, wiped).await;
    let record = late.data_dir().join("member/orders");
    wait_until("the founder has stored that", async || record.exists()).await;

    // After this, no running member has a log that shows the earlier leader.
    holder.kill9();
    late.kill9();
    wiped.start();
    late.start();
    waits_for_voter(late, holder).await;
    campaigns_in_vain(wiped).await;
    wiped.kill9();
    holder.start();
    waits_for_voter(late, wiped).await;
    trust(late).await;
    has_all_writes(&cluster, 1).await;
}

/// Nothing tells this from a first start.
#[tokio::test]
async fn a_wiped_voter_and_a_founder_that_has_never_run_overwrite_no_writes() {
    let _shared = beside_others().await;
    let cluster = with_one_copy().await;
    let (holder, empty) = (cluster.member(0), &cluster.members()[1..]);
    holder.kill9();
    empty.iter().for_each(Member::start);
    put_until_accepted(&cluster.client(1), "second-cluster").await;
    holder.start();
    waits_for(holder, ANOTHER_HISTORY).await;
    put_until_accepted(&cluster.client(2), "second-cluster").await;

    cluster.members().iter().for_each(Member::kill9);
    recover(holder, &[]);
    holder.start();
    has_all_writes(&cluster, 0).await;
    assert_eq!(get(&cluster.client(0), "second-cluster").await, None);
}

/// kubeadm lists in the flags of each member only those that existed at its first start.
async fn a_wiped_first_member_never_serves(others: ServerKind) {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, others, others]);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .build();
    let first = cluster.member(0);
    first.start_as_with(Ferrite, &[&cluster.initial_cluster(&[0])]);
    first.ready(WAIT_TIMEOUT).await;
    for index in [1, 2] {
        let (new, client) = (cluster.member(index), cluster.client(0));
        put(&client, "key", "value").await;
        calls::add_member(&client, requests::add_voter(new.peer_url())).await;
        // A new member of etcd takes the list of the first member that answers.
        if index > 1 {
            cluster.wait_healthy().await;
        }
        let listed = cluster.initial_cluster(&Vec::from_iter(0..=index));
        new.start_as_with(others, &[&listed, "--initial-cluster-state=existing"]);
        is_published(&cluster, index).await;
    }
    wipe(first);
    put_until_accepted(&cluster.client(1), "without-the-first").await;
    for _ in 0..5 {
        first.start();
        assert!(!first.exit(WAIT_TIMEOUT).await.success());
        assert!(first.log_contains("has already been bootstrapped"));
        assert!(!first.log_contains("ready to serve client requests"));
        assert!(!first.data_dir().join("member/wal").exists());
    }
}

#[tokio::test]
async fn a_wiped_member_that_lists_only_itself_serves_no_empty_store() {
    a_wiped_first_member_never_serves(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_wiped_member_that_lists_only_itself_serves_no_empty_store_beside_etcd() {
    a_wiped_first_member_never_serves(Etcd).await;
}

/// Wipes and removes a member, and adds a new one at its peer URL. Returns the new ID once the member `informed` lists it.
async fn add_again(cluster: &Cluster, index: usize, flags: &str, informed: usize) -> String {
    let added = cluster.member(index);
    let id_at = async |at: usize| {
        let listed = calls::members(&cluster.client(at)).await;
        let entry = listed.iter().find(|it| it.peer_urls == [added.peer_url()]);
        entry.map(|it| format!("{:x}", it.id))
    };
    let old_id = id_at(0).await.expect("a member");
    wipe(added);
    order(cluster, 0, &format!("member remove {old_id}")).await;
    let (name, url) = (added.name(), added.peer_url());
    order(
        cluster,
        0,
        &format!("member add {name} --peer-urls={url}{flags}"),
    )
    .await;
    let id = id_at(0).await.expect("the new member");
    wait_until("the new member is known", async || {
        id_at(informed).await.as_ref() == Some(&id)
    })
    .await;
    id
}

fn start_existing(member: &Member) {
    member.start_as_with(Ferrite, &["--initial-cluster-state=existing"]);
}

#[tokio::test]
async fn a_wiped_voter_that_was_added_elects_no_member_that_has_never_seen_it() {
    let _shared = beside_others().await;
    let cluster = founders(&[Ferrite; 3]).start().await;
    let [leader, other, added] = [0, 1, 2].map(|index| cluster.member(index));
    cluster.move_leader(0).await;
    add_again(&cluster, 2, "", 1).await;
    other.kill9();
    start_existing(added);
    waits_for_voter(added, other).await;
    trust(added).await;
    write_all(&cluster).await;
    leader.kill9();
    wipe(added);

    other.start();
    campaigns_in_vain(other).await;
    start_existing(added);
    waits_for_voter(added, leader).await;
    campaigns_in_vain(other).await;
    leader.start();
    has_all_writes(&cluster, 1).await;
    has_all_writes(&cluster, 2).await;
}

#[tokio::test]
async fn a_learner_waits_for_every_voter_also_after_a_restart() {
    let _shared = beside_others().await;
    let cluster = founders(&[Ferrite; 4]).start().await;
    let [other, learner] = [1, 3].map(|index| cluster.member(index));
    cluster.move_leader(0).await;
    let id = add_again(&cluster, 3, " --learner", 2).await;
    // Only this voter might know that the learner was promoted, and has acknowledged writes.
    other.kill9();
    for _start in 0..2 {
        start_existing(learner);
        waits_for_voter(learner, other).await;
        learner.kill9();
    }
    start_existing(learner);
    other.start();
    order(&cluster, 0, &format!("member promote {id}")).await;
    put_until_accepted(&cluster.client(3), "key").await;
}

#[tokio::test]
async fn two_added_voters_do_not_wait_for_each_other() {
    let _shared = beside_others().await;
    let cluster = founders(&[Ferrite; 5])
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    cluster.move_leader(0).await;
    for index in [3, 4] {
        add_again(&cluster, index, "", 1).await;
    }
    start_existing(cluster.member(3));
    waits_for_voter(cluster.member(3), cluster.member(4)).await;
    start_existing(cluster.member(4));
    for index in [3, 4] {
        put_until_accepted(&cluster.client(index), "key").await;
    }
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn two_late_founders_with_auto_rejoin_do_not_wait_for_each_other_beside_etcd() {
    let _shared = beside_others().await;
    let cluster = founders(&[Etcd, Etcd, Etcd, Ferrite, Ferrite])
        .extra_args_of(Ferrite, &["--auto-rejoin"])
        .build();
    start_only(&cluster, &[0, 1, 2]).await;
    cluster.member(3).start();
    waits_for_voter(cluster.member(3), cluster.member(4)).await;
    start_only(&cluster, &[4]).await;
    is_published(&cluster, 3).await;
}
