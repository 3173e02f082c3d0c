//! A member that needs a whole database: where it takes one from, and what it keeps until then.

use ferrite_testkit::calls::compact;
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, pb, requests, wait_until};

use super::repair::{DAMAGED, REPLACED, SOUND, compare, stops_sound};
use super::{
    SmallDisk, damage_value, database, etcdutl, fill, key, listed, restart, serves_all, value,
};
use crate::api::slow_apply::{attach, before_entries, renew};
use crate::replication::lagging_stages::with_failpoints;
use crate::{beside_others, get, put};

/// The number of the value that is the name of a role. No revision can repair its page.
const ROLE: usize = 41;

/// Fills the database of member 0, also with that role.
async fn fill_with_role(cluster: &Cluster) {
    let client = cluster.client(0);
    fill(&client).await;
    client
        .auth()
        .role_add(pb::AuthRoleAddRequest { name: value(ROLE) })
        .await
        .expect("a role");
    restart(cluster.member(0)).await;
}

#[tokio::test]
async fn a_member_serves_writes_while_it_receives_a_database() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--scrub-interval=300ms"])
        .start()
        .await;
    fill_with_role(&cluster).await;
    cluster.move_leader(0).await;
    cluster.member(2).kill9();
    let (victim, client) = (cluster.member(0), cluster.client(0));
    damage_value(&database(victim), ROLE);
    let mut revision = put(&client, "meanwhile", "1").await;
    let writes = async {
        while !victim.log_contains(SOUND) {
            revision += 1;
            assert_eq!(put(&client, "meanwhile", "1").await, revision);
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, writes)
        .await
        .expect("the repair ends");
    assert!(victim.log_contains(REPLACED));
    assert_eq!(
        etcdutl(&["verify"], &victim.data_dir().join("member/db.damaged")).code(),
        Some(1)
    );
    stops_sound(victim).await;
    victim.start();
    cluster.member(2).start();
    serves_all(&cluster, 0).await;
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
}

#[tokio::test]
async fn a_member_that_needs_a_revision_which_the_others_have_compacted_takes_their_database() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let (victim, client) = (cluster.member(0), cluster.client(1));
    fill(&cluster.client(0)).await;
    cluster.move_leader(1).await;
    victim.terminate().await;
    damage_value(&database(victim), DAMAGED);
    compare(&client, &key(DAMAGED), &value(DAMAGED)).await;
    let id = listed(&cluster, 1, cluster.member(2))
        .await
        .expect("a member")
        .id;
    // Raft hands over at most 16 MiB of entries that are not applied.
    for _ in 0..20 {
        put(&client, "large", &"x".repeat(1 << 20)).await;
    }
    compact(&client, put(&client, &key(DAMAGED), &value(DAMAGED)).await).await;
    calls::remove_member(&client, id).await;
    cluster.member(2).kill9();
    victim.start();
    victim.await_log(REPLACED).await;
    victim.ready(WAIT_TIMEOUT).await;
    serves_all(&cluster, 0).await;
    assert_eq!(
        get(&cluster.client(0), "compared").await.as_deref(),
        Some("equal")
    );

    // The member is a quorum by itself only if its raft has learned of the skipped removal too.
    cluster.move_leader(0).await;
    let id = listed(&cluster, 0, cluster.member(1))
        .await
        .expect("a member")
        .id;
    calls::remove_member(&cluster.client(0), id).await;
    put(&cluster.client(0), "alone", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_leader_that_skips_grants_and_revocations_in_a_repair_begins_a_new_term() {
    let _shared = beside_others().await;
    let cluster = with_failpoints(3).start().await;
    let (leader, client) = (cluster.member(0), cluster.client(1));
    fill(&cluster.client(0)).await;
    restart(leader).await;
    cluster.move_leader(0).await;
    let revoked = calls::grant(&cluster.client(0), 0, 600).await;
    let term = calls::status(&client).await.raft_term;
    before_entries(&cluster, 0, "pause").await;
    compare(&client, &key(DAMAGED), &value(DAMAGED)).await;
    let revision = put(&client, &key(DAMAGED), "new").await;
    attach(&client, "leased", calls::grant(&client, 0, 3).await).await;
    calls::revoke(&client, revoked).await;
    compact(&client, revision).await;
    put(&cluster.client(2), "compacted", "there too").await;
    damage_value(&database(leader), DAMAGED);
    before_entries(&cluster, 0, "off").await;
    leader.await_log(REPLACED).await;
    wait_until("the skipped lease expires", async || {
        get(&client, "leased").await.is_none()
    })
    .await;
    assert!(calls::status(&client).await.raft_term > term);
    assert_eq!(renew(&client, revoked).await.ok(), Some(0));
}

#[tokio::test]
async fn a_member_that_the_corrupt_alarm_names_is_no_source() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    let [victim, alarmed, sound] = [0, 1, 2].map(|index| cluster.member(index));
    fill(&cluster.client(0)).await;
    let alarm = requests::alarm(
        pb::alarm_request::AlarmAction::Activate,
        listed(&cluster, 0, alarmed).await.expect("a member").id,
        pb::AlarmType::Corrupt,
    );
    calls::alarm(&cluster.client(1), alarm).await;
    victim.terminate().await;
    sound.terminate().await;
    // Without the index file, as after a power failure, the start cannot tell which page is damaged.
    damage_value(&database(victim), DAMAGED);
    std::fs::remove_file(victim.data_dir().join("member/index")).expect("an index file");
    victim.start();
    victim.await_log("is named by the CORRUPT alarm").await;
    sound.start();
    victim.await_log(REPLACED).await;
    victim.ready(WAIT_TIMEOUT).await;
    assert!(
        sound.log_contains("sending the database") && !alarmed.log_contains("sending the database")
    );
    stops_sound(victim).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_member_without_space_for_two_databases_keeps_its_own_and_waits() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(2)
        .extra_args(&["--scrub-interval=300ms"])
        .build();
    let victim = cluster.member(0);
    std::fs::create_dir_all(victim.data_dir()).expect("a data directory");
    let disk = SmallDisk(victim.data_dir());
    disk.mount("size=60m,mode=700");
    cluster.start_all().await;
    fill_with_role(&cluster).await;
    damage_value(&database(victim), ROLE);
    victim.await_log("the disk has no space").await;
    serves_all(&cluster, 0).await;

    victim.terminate().await;
    let before = std::fs::read(database(victim)).expect("a database");
    victim.start();
    victim.await_log("the disk has no space").await;
    assert!(std::fs::read(database(victim)).expect("a database") == before);
    disk.mount("remount,size=400m");
    victim.await_log(REPLACED).await;
    serves_all(&cluster, 0).await;
}
