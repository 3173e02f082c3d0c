//! How often a witness writes, and what it and the tools report about its disk and about copies.

use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Etcd, Etcd35, Ferrite};
use ferrite_testkit::{
    Cluster, Member, Workload, calls, pb, put_until_accepted, run_ferrite, wait_until,
};

use super::two_sites::{has_copies, third_voter, two_sites};
use crate::limits::fairness::{patient, sample};
use crate::support::wire;
use crate::{STABLE_ELECTION_MS, beside_others, http_get, put};

const WITNESS: usize = 2;
const STALL: &str = "the disk of the witness";

async fn settled(cluster: Cluster) -> Cluster {
    third_voter(&cluster, "m2+witness").await;
    cluster.move_leader(0).await;
    has_copies(&cluster, 2).await;
    cluster
}

/// Runs `etcdctl` with only the members with data among its endpoints.
fn etcdctl(cluster: &Cluster, command: &str) -> String {
    let [a, b] = [0, 1].map(|index| cluster.member(index).endpoint());
    let line = format!("{command} --endpoints={a},{b}");
    run_ferrite("etcdctl", &line.split(' ').collect::<Vec<_>>()).text()
}

async fn reaches(member: &Member, id: u64) -> bool {
    let (page, end) = (
        http_get(member.endpoint(), "/metrics").await,
        format!("Remote=\"{id:x}\"}} 1"),
    );
    page.lines()
        .any(|it| it.starts_with("etcd_network_active_peers") && it.ends_with(&end))
}

async fn a_hanging_disk_is_reported(kind: ServerKind) {
    let _turn = beside_others().await;
    let builder = two_sites(kind, kind).sync_time(Duration::ZERO);
    let cluster = settled(builder.start().await).await;
    let id = third_voter(&cluster, "m2+witness").await.id;
    let witness = cluster.member(WITNESS);
    // A write has two syncs, so it outlasts the request timeout.
    witness.set_sync_time(Duration::from_secs(8));
    let load = Workload::new().writers(1).pause(Duration::from_millis(100));
    let load = load.through(0).start(&cluster);
    witness.await_log(STALL).await;
    for path in ["/readyz", "/health"] {
        wait_until(path, async || {
            let page = wire::get(witness.endpoint(), path).await;
            page.status.contains("503") && page.body.contains(STALL)
        })
        .await;
    }
    assert_eq!(http_get(witness.endpoint(), "/livez").await, "ok\n");
    let busy = "ferrite_stage_busy_seconds{stage=\"wal\"}";
    wait_until(busy, async || sample(&cluster, WITNESS, busy).await > 0.5).await;
    for command in ["top --once --interval=100ms", "endpoint status --cluster"] {
        wait_until(command, async || etcdctl(&cluster, command).contains(STALL)).await;
    }
    // These do not depend on the client's access to the peer port of the witness.
    for at in [0, 1] {
        wait_until("the member reports the witness", async || {
            !reaches(cluster.member(at), id).await
                && (kind != Ferrite
                    || sample(&cluster, at, "ferrite_witness_disk_stalled").await > 0.0)
        })
        .await;
    }

    witness.set_sync_time(Duration::ZERO);
    load.stop().await;
    wait_until("the witness is back", async || {
        let is_ready = http_get(witness.endpoint(), "/readyz").await == "ok\n";
        is_ready && !etcdctl(&cluster, "endpoint status --cluster").contains("Note:")
    })
    .await;
    let leader = cluster.leader().await;
    cluster.member(1 - leader).kill9();
    put_until_accepted(&cluster.client(leader), "key").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_disk_of_the_witness_is_reported() {
    a_hanging_disk_is_reported(Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_hanging_disk_of_the_witness_is_reported_beside_etcd() {
    a_hanging_disk_is_reported(Etcd).await;
}

async fn the_witness_writes_rarely(kind: ServerKind) {
    // More appends than a leader sends without a response.
    const PUTS: usize = 600;
    let _turn = beside_others().await;
    let builder = two_sites(kind, kind).election_ms(STABLE_ELECTION_MS);
    let cluster = settled(builder.start().await).await;
    let file = cluster.member(WITNESS).data_dir().join("member/witness");
    let (client, mut versions) = (patient(&cluster, 0), Vec::new());
    for _ in 0..PUTS {
        put(&client, "key", "v").await;
        versions.push(std::fs::read_to_string(&file).expect("the file of the witness"));
    }
    // On a busy machine, the other member may fall behind.
    versions.retain(|it| it.contains("\"hasOneCopy\":false"));
    versions.dedup();
    assert!(
        (1..PUTS / 40).contains(&versions.len()),
        "{}",
        versions.len()
    );
    cluster.member(1).kill9();
    let revision = put(&client, "key", "alone").await;

    // What the witness has acknowledged outlasts its process.
    cluster.member(WITNESS).kill9();
    cluster.member(WITNESS).start();
    assert!(put_until_accepted(&client, "key").await > revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_writes_rarely_while_both_members_keep_up() {
    the_witness_writes_rarely(Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn the_witness_writes_rarely_beside_etcd() {
    the_witness_writes_rarely(Etcd).await;
    the_witness_writes_rarely(Etcd35).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_witness_with_unwritten_entries_passes_the_leadership_of_etcd_on() {
    let _turn = beside_others().await;
    let builder = two_sites(Etcd, Etcd).election_ms(STABLE_ELECTION_MS);
    let cluster = settled(builder.start().await).await;
    let target_id = third_voter(&cluster, "m2+witness").await.id;
    let client = cluster.client(0);
    wait_until("the other member leads", async || {
        put_until_accepted(&client, "key").await;
        let (mut maintenance, request) =
            (client.maintenance(), pb::MoveLeaderRequest { target_id });
        // etcd answers only when the witness leads, and gives the transfer up after an election timeout.
        let limit = Duration::from_millis(STABLE_ELECTION_MS / 2);
        let _never = tokio::time::timeout(limit, maintenance.move_leader(request)).await;
        cluster.leader().await == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_with_unwritten_entries_counts_as_healthy() {
    let _turn = beside_others().await;
    let cluster = two_sites(Ferrite, Ferrite)
        .election_ms(STABLE_ELECTION_MS)
        .build();
    let flags = ["--join", cluster.member(0).peer_url(), "--auto-init"];
    for member in cluster.members() {
        member.start_as_with(member.kind(), &flags);
    }
    let cluster = settled(cluster).await;
    let load = Workload::new().writers(1).pause(Duration::from_millis(200));
    let load = load.through(0).start(&cluster);
    load.wait_for(3).await;
    let output = etcdctl(&cluster, "member leave m1");
    assert_eq!(
        calls::members(&cluster.client(0)).await.len(),
        2,
        "{output}"
    );
    load.stop().await;
}

async fn rare_writes_with_one_copy_are_counted(kind: ServerKind) {
    let _turn = beside_others().await;
    let builder = two_sites(kind, kind).election_ms(1_000);
    let cluster = settled(builder.start().await).await;
    let periods = async || sample(&cluster, WITNESS, "ferrite_one_copy_periods").await;
    // An election on a busy machine begins the count again.
    for _ in 0..9 {
        if periods().await >= 3.0 {
            break;
        }
        let leader = cluster.leader().await;
        cluster.member(1 - leader).pause();
        put_until_accepted(&cluster.client(leader), "key").await;
        has_copies(&cluster, 1).await;
        cluster.member(1 - leader).resume();
        has_copies(&cluster, 2).await;
    }
    assert!(periods().await >= 3.0);
    wait_until("a write with two copies ends the count", async || {
        put_until_accepted(&cluster.client(0), "key").await;
        periods().await < 1.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_counts_rare_writes_with_one_copy() {
    rare_writes_with_one_copy_are_counted(Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_witness_counts_rare_writes_with_one_copy_beside_etcd() {
    rare_writes_with_one_copy_are_counted(Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_does_not_make_a_silent_member_current() {
    let _turn = beside_others().await;
    let builder = two_sites(Ferrite, Ferrite).election_ms(1_000);
    let cluster = settled(builder.start().await).await;
    let witness = cluster.member(WITNESS);
    let count = |text| witness.log().matches(text).count();
    // A leader would notice at once that a process has ended.
    cluster.member(1).pause();
    put_until_accepted(&cluster.client(0), "key").await;
    has_copies(&cluster, 1).await;
    wait_until("the log has it", async || {
        count("writes have one copy") > count("has caught up, and")
    })
    .await;
    let before = count("has caught up, and");
    cluster.member(0).kill9();
    cluster.member(0).start();
    put_until_accepted(&cluster.client(0), "key").await;
    assert_eq!(count("has caught up, and"), before);
}
