//! The link from the leader to one member carries 25 kB/s, and clients write 50 kB/s.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Etcd, Ferrite};
use ferrite_testkit::{Builder, Cluster, Ports, wait_until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::lagging_stages::with_failpoints;
use super::two_sites::{has_copies, third_voter, two_sites};
use crate::durability::failpoints;
use crate::limits::fairness::patient;
use crate::support::wire;
use crate::{beside_others, put};

const ALL: u64 = u64::MAX;

/// Passes a connection on. If the member with the ID in `slow` has opened it, or that is [`ALL`], the responses flow at 25 kB/s.
async fn relay(mut near: TcpStream, port: u16, slow: Arc<AtomicU64>) -> std::io::Result<()> {
    let mut far = TcpStream::connect(("127.0.0.1", port)).await?;
    let ((mut requests, mut to_near), (mut responses, mut to_far)) = (near.split(), far.split());
    let mut chunk = [0; 2_500];
    let length = requests.read(&mut chunk).await?;
    to_far.write_all(&chunk[..length]).await?;
    let head = String::from_utf8_lossy(&chunk[..length]).to_lowercase();
    let respond = async {
        while let length @ 1.. = responses.read(&mut chunk).await? {
            let id = slow.load(Ordering::Relaxed);
            if id == ALL || head.contains(&format!("from: {id:x}\r")) {
                tokio::time::sleep(Duration::from_micros(40 * length as u64)).await;
            }
            to_near.write_all(&chunk[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = respond => ended,
        ended = tokio::io::copy(&mut requests, &mut to_far) => ended.map(drop),
    }
}

/// Starts a cluster whose first member leads, behind a relay that ends with the runtime. Returns the place for the ID of the slow member.
async fn start(builder: Builder, ports: &mut Ports) -> (Cluster, Arc<AtomicU64>) {
    let (cluster, slow) = (
        builder.election_ms(1_500).build(),
        Arc::<AtomicU64>::default(),
    );
    let (first, port, shared) = (cluster.member(0), ports.take(), Arc::clone(&slow));
    let listener = TcpListener::bind(wire::address(first.peer_url())).await;
    let listener = listener.expect("the peer port");
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(relay(near, port, Arc::clone(&shared)));
        }
    });
    let flag = format!("--listen-peer-urls=http://127.0.0.1:{port}");
    first.start_as_with(first.kind(), &[&flag]);
    cluster.start_all().await;
    cluster.move_leader(0).await;
    (cluster, slow)
}

/// Writes for 12 seconds, and fails if a write does. The last one reaches the slow member 12 seconds late, and would time out after 8.
async fn write_faster_than_the_link(cluster: &Cluster, through: usize) {
    write_in_bursts(cluster, through, 1).await;
}

async fn write_in_bursts(cluster: &Cluster, through: usize, burst: u64) {
    let (client, mut puts) = (patient(cluster, through), JoinSet::new());
    let mut pace = tokio::time::interval(Duration::from_millis(40 * burst));
    for number in 0..300 {
        if number % burst == 0 {
            pace.tick().await;
        }
        let client = client.clone();
        puts.spawn(async move { put(&client, "key", &"v".repeat(2_000)).await });
    }
    puts.join_all().await;
}

async fn the_witness_helps(kind: ServerKind) {
    let (_turn, mut ports) = (beside_others().await, Ports::default());
    let (cluster, slow) = start(two_sites(kind, kind), &mut ports).await;
    third_voter(&cluster, "m2+witness").await;
    slow.store(third_voter(&cluster, "m1").await.id, Ordering::Relaxed);
    write_faster_than_the_link(&cluster, 0).await;
    has_copies(&cluster, 1).await;
    slow.store(0, Ordering::Relaxed);
    has_copies(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_helps_ferrite_behind_a_link_that_is_too_slow() {
    the_witness_helps(Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_witness_helps_etcd_behind_a_link_that_is_too_slow() {
    the_witness_helps(Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_preferred_member_behind_a_slow_link_does_not_ask_for_the_leadership() {
    let (_turn, mut ports) = (beside_others().await, Ports::default());
    let builder = Cluster::builder().kinds(&[Etcd, Etcd, Ferrite]);
    let (cluster, slow) = start(builder, &mut ports).await;
    let (preferred, id) = (cluster.member(2), third_voter(&cluster, "m2").await.id);
    let transfers = || {
        let log = cluster.member(0).log();
        log.matches("starts to transfer leadership").count()
    };
    let before = transfers();
    preferred.terminate().await;
    slow.store(id, Ordering::Relaxed);
    // It is behind from its start on.
    put(&patient(&cluster, 0), "key", &"v".repeat(30_000)).await;
    preferred.start_as_with(Ferrite, &["--leader-priority=2"]);
    write_faster_than_the_link(&cluster, 0).await;
    assert_eq!(transfers(), before);
    slow.store(0, Ordering::Relaxed);
    wait_until("the preferred member leads", async || {
        cluster.leader().await == 2
    })
    .await;
}

async fn stays_a_follower(burst: u64) {
    let mut ports = Ports::default();
    let builder = with_failpoints(3).extra_args_at(0, &["--leader-priority=2"]);
    let (cluster, slow) = start(builder, &mut ports).await;
    slow.store(ALL, Ordering::Relaxed);
    cluster.move_leader(1).await;
    // The leader needs the preferred member for each commit, and the third member passes reads on.
    let third = failpoints::address(cluster.member(2)).await;
    failpoints::set(&third, "walBeforeSync", r#"sleep("10m")"#);
    write_in_bursts(&cluster, 1, burst).await;
    assert_eq!(cluster.leader().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_preferred_member_that_can_follow_but_not_lead_does_not_ask_for_the_leadership() {
    let _turn = beside_others().await;
    tokio::join!(stays_a_follower(1), stays_a_follower(25));
}

async fn waits_for_its_link_to_the_other_follower(kind: ServerKind) {
    let mut ports = Ports::default();
    let builder = Cluster::builder().kinds(&[Ferrite, kind, kind]);
    let (cluster, slow) = start(
        builder.extra_args_at(0, &["--leader-priority=2"]),
        &mut ports,
    )
    .await;
    slow.store(third_voter(&cluster, "m2").await.id, Ordering::Relaxed);
    cluster.move_leader(1).await;
    write_faster_than_the_link(&cluster, 2).await;
    assert_eq!(cluster.leader().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_preferred_member_with_a_slow_link_to_another_follower_does_not_ask_for_the_leadership() {
    let _turn = beside_others().await;
    tokio::join!(
        waits_for_its_link_to_the_other_follower(Ferrite),
        waits_for_its_link_to_the_other_follower(Etcd)
    );
}
