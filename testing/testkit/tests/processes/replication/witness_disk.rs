//! How often a witness writes, and what it and the tools report about its disk and about copies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Etcd, Etcd35, Etcd36, Ferrite};
use ferrite_testkit::{
    Cluster, Member, Ports, Workload, calls, pb, put_until_accepted, run_ferrite, wait_until,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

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
    // A write outlasts the request timeout.
    witness.set_sync_time(Duration::from_secs(12));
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

/// Passes a connection on. Its responses, which carry the streams, take 100 ms if the witness is at either end.
async fn relay(mut near: TcpStream, port: u16, witness: Arc<AtomicU64>) -> std::io::Result<()> {
    let mut far = TcpStream::connect(("127.0.0.1", port)).await?;
    near.set_nodelay(true)?;
    let ((mut requests, mut to_near), (mut responses, mut to_far)) = (near.split(), far.split());
    let mut chunk = [0; 4_096];
    let length = requests.read(&mut chunk).await?;
    to_far.write_all(&chunk[..length]).await?;
    let head = String::from_utf8_lossy(&chunk[..length]).to_lowercase();
    let (on_the_way, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
    let send = async move {
        while let Ok(length @ 1..) = responses.read(&mut chunk).await {
            let is_far = head.contains(&format!(": {:x}\r", witness.load(Ordering::Relaxed)));
            let arrival = Instant::now() + Duration::from_millis(100 * u64::from(is_far));
            let _closed = on_the_way.send((arrival, chunk[..length].to_vec()));
        }
    };
    let deliver = async {
        while let Some((arrival, bytes)) = arrivals.recv().await {
            sleep_until(arrival).await;
            to_near.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = async { tokio::join!(send, deliver).1 } => ended,
        ended = tokio::io::copy(&mut requests, &mut to_far) => ended.map(drop),
    }
}

async fn a_distant_witness_passes_the_leadership_on(kind: ServerKind) {
    let (_turn, mut ports) = (beside_others().await, Ports::default());
    let cluster = two_sites(kind, kind)
        .election_ms(STABLE_ELECTION_MS)
        .build();
    let witness = Arc::new(AtomicU64::new(u64::MAX));
    for member in cluster.members() {
        let (port, witness) = (ports.take(), Arc::clone(&witness));
        let listener = TcpListener::bind(wire::address(member.peer_url())).await;
        let listener = listener.expect("the peer port");
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(relay(near, port, Arc::clone(&witness)));
            }
        });
        let flag = format!("--listen-peer-urls=http://127.0.0.1:{port}");
        member.start_as_with(member.kind(), &[&flag]);
    }
    let cluster = settled(cluster).await;
    let target_id = third_voter(&cluster, "m2+witness").await.id;
    witness.store(target_id, Ordering::Relaxed);
    for _ in 0..4 {
        let leader = cluster.leader().await;
        let load = Workload::new().writers(1).pause(Duration::from_millis(50));
        let load = load.through(leader).start(&cluster);
        load.wait_for(20).await;
        load.stop().await;
        has_copies(&cluster, 2).await;
        let mut maintenance = cluster.client(leader).maintenance();
        // etcd answers only when the witness leads, and gives the transfer up after an election timeout.
        tokio::spawn(async move {
            let request = pb::MoveLeaderRequest { target_id };
            maintenance.move_leader(request).await.is_ok()
        });
        wait_until("the other member leads", async || {
            cluster.leader().await == 1 - leader
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_36_DIR, ETCD_35_DIR"]
async fn a_distant_witness_passes_each_transfer_of_etcd_on() {
    for kind in [Etcd, Etcd36, Etcd35] {
        a_distant_witness_passes_the_leadership_on(kind).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_leaves_only_while_the_disk_of_the_witness_answers() {
    let _turn = beside_others().await;
    let builder = two_sites(Ferrite, Ferrite).sync_time(Duration::ZERO);
    let cluster = builder.election_ms(STABLE_ELECTION_MS).build();
    let flags = ["--join", cluster.member(0).peer_url(), "--auto-init"];
    for member in cluster.members() {
        member.start_as_with(member.kind(), &flags);
    }
    let cluster = settled(cluster).await;
    let (client, witness) = (cluster.client(0), cluster.member(WITNESS));
    witness.set_sync_time(Duration::from_millis(3 * STABLE_ELECTION_MS));
    let load = Workload::new().writers(1).pause(Duration::from_millis(50));
    let load = load.through(0).start(&cluster);
    load.wait_for(3).await;
    let output = etcdctl(&cluster, "member leave m1");
    assert_eq!(calls::members(&client).await.len(), 3, "{output}");

    witness.set_sync_time(Duration::ZERO);
    wait_until("the member leaves", async || {
        etcdctl(&cluster, "member leave m1");
        calls::members(&client).await.len() == 2
    })
    .await;
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_does_not_report_a_lease_or_a_member_as_missing() {
    let _turn = beside_others().await;
    let cluster = settled(two_sites(Ferrite, Ferrite).start().await).await;
    for path in ["/leases", "/leases/internal", "/members/promote/7"] {
        let answer = wire::asked(cluster.member(WITNESS).peer_url(), "POST", path, "").await;
        assert_eq!(answer.status, "HTTP/1.1 421 Misdirected Request", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_slots_outlast_a_kill_and_a_clean_stop_needs_none() {
    let _turn = beside_others().await;
    let builder = two_sites(Ferrite, Ferrite).election_ms(STABLE_ELECTION_MS);
    let cluster = settled(builder.start().await).await;
    let (client, witness) = (cluster.client(0), cluster.member(WITNESS));
    let file = witness.data_dir().join("member/witness.commit");
    let slots = || std::fs::read(&file).expect("the slots");
    for is_clean in [false, true] {
        // A write begins after the acknowledgement of the one before.
        for _ in 0..3 {
            let before = slots();
            wait_until("a slot is written", async || {
                put_until_accepted(&client, "key").await;
                slots() != before
            })
            .await;
        }
        if is_clean {
            witness.terminate().await;
            // After a clean stop, the record alone is complete.
            std::fs::remove_file(&file).expect("the slots");
        } else {
            witness.kill9();
        }
        // A witness that has forgotten an acknowledgement ends at the first heartbeat.
        witness.start();
        let address = wire::address(witness.endpoint());
        wait_until("it listens", async || {
            TcpStream::connect(&address).await.is_ok()
        })
        .await;
        has_copies(&cluster, 2).await;
    }
    cluster.member(1).kill9();
    put_until_accepted(&client, "key").await;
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
