//! With `--join`, a member is present only while it keeps up.

use std::time::Duration;

use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, put_until_accepted};

use super::by_join::{
    machines, members_until, order, says, start, steady_machines, three_voters, vote,
};
use crate::beside_others;

/// Kills a member whenever it has begun to serve, and starts it again.
async fn keep_crashing(cluster: &Cluster, at: usize) -> ! {
    loop {
        let member = cluster.member(at);
        if member.log_contains("ready to serve client requests") {
            member.kill9();
            member.start();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_spare_replaces_a_voter_that_crashes_at_each_start() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(4)).await;
    start(&cluster, &[3], &[]);
    tokio::select! {
        _ = keep_crashing(&cluster, 2) => {}
        _ = vote(&cluster, &[0, 1, 3]) => {}
    }
}

#[tokio::test]
async fn a_learner_that_crashes_at_each_start_gives_way_to_a_sound_newcomer() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(5)).await;
    order(&cluster, 0, "cluster resize 4").await;
    start(&cluster, &[3], &[]);
    let enters = async {
        members_until(&cluster, 0, |all| all.len() == 4).await;
        start(&cluster, &[4], &[]);
        vote(&cluster, &[0, 1, 2, 4]).await;
    };
    tokio::select! {
        _ = keep_crashing(&cluster, 3) => {}
        () = enters => {}
    }
}

#[tokio::test]
async fn a_spare_tells_systemd_that_it_is_ready() {
    let _shared = beside_others().await;
    let cluster = machines(2).extra_args(&["--cluster-size=1"]).build();
    start(&cluster, &[0], &["--auto-init"]);
    vote(&cluster, &[0]).await;
    let path = cluster.scratch().join("notify");
    let socket = tokio::net::UnixDatagram::bind(&path).expect("a socket");
    let join = format!("--join={}", cluster.member(0).peer_url());
    cluster
        .member(1)
        .start_once_in(&[("NOTIFY_SOCKET", path.to_str().expect("text"))], &[join]);
    let mut said = [0; 7];
    let received = tokio::time::timeout(WAIT_TIMEOUT, socket.recv(&mut said)).await;
    assert!(received.is_ok() && said == *b"READY=1");
    says(&cluster, 1, "admits 1 voters").await;
    assert_eq!(calls::members(&cluster.client(0)).await.len(), 1);
}

#[tokio::test]
async fn a_member_that_has_lost_the_urls_of_its_peers_waits_until_one_answers() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(3).snapshot_count(5)).await;
    for key in ["a", "b", "c", "d", "e", "f"] {
        put_until_accepted(&cluster.client(0), key).await;
    }
    says(&cluster, 0, "saved snapshot").await;
    for member in cluster.members() {
        member.terminate().await;
    }
    std::fs::remove_dir_all(cluster.member(0).data_dir().join("member/snap")).expect("a directory");
    start(&cluster, &[0], &[&cluster.initial_cluster(&[0])]);
    says(&cluster, 0, "no other member answers at --join").await;
    start(&cluster, &[1, 2], &[]);
    put_until_accepted(&cluster.client(0), "after").await;
}
