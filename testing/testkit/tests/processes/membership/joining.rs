//! Members that start together, join or are promoted: how long it takes, and what the log and errors say.

use std::net::TcpListener;
use std::time::Duration;

use ferrite_testkit::calls::{client_with_timeout, error_text};
use ferrite_testkit::{
    Builder, Client, Cluster, WAIT_TIMEOUT, Workload, calls, eventually, pb, wait_until,
};

use crate::maintenance::slow_disks::save_snapshot;
use crate::{beside_others, get, put};

/// A client of one member that soon gives up retrying.
fn client(cluster: &Cluster, index: usize) -> Client {
    client_with_timeout(cluster.member(index).endpoint(), Duration::from_secs(12))
}

/// A cluster of which only the first member runs.
async fn first_of(count: usize) -> Cluster {
    let cluster = Cluster::builder().members(count).build();
    let own = cluster.initial_cluster(&[0]);
    cluster.member(0).start_once_with(&[own]);
    cluster.member(0).ready(WAIT_TIMEOUT).await;
    cluster
}

async fn add(cluster: &Cluster, index: usize, is_learner: bool) -> u64 {
    let request = pb::MemberAddRequest {
        peer_urls: vec![cluster.member(index).peer_url().to_owned()],
        is_learner,
    };
    let added = client(cluster, 0).cluster().member_add(request).await;
    let member = added.expect("added").into_inner().member;
    member.expect("the new member").id
}

/// Starts an added member and waits until it serves clients.
async fn join(cluster: &Cluster, members: &[usize], index: usize) {
    let all = cluster.initial_cluster(members);
    let existing = "--initial-cluster-state=existing".to_owned();
    cluster.member(index).start_once_with(&[all, existing]);
    cluster.member(index).ready(WAIT_TIMEOUT).await;
}

/// The error of a promotion; empty if it succeeds.
async fn promote(cluster: &Cluster, through: usize, id: u64) -> String {
    let request = pb::MemberPromoteRequest { id };
    let client = client(cluster, through);
    match client.cluster().member_promote(request).await {
        Ok(_) => String::new(),
        Err(status) => error_text(&status),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_serves_clients_can_be_promoted() {
    let _turn = beside_others().await;
    let cluster = first_of(2).await;
    for n in 0..50 {
        put(&client(&cluster, 0), &format!("k{n}"), "v").await;
    }
    let id = add(&cluster, 1, true).await;
    let not_ready = "can only promote a learner member which is in sync with leader";
    let said = promote(&cluster, 0, id).await;
    assert!(said.contains(not_ready), "{said}");
    join(&cluster, &[0, 1], 1).await;
    // The leader commits alone, so the learner can serve before its acknowledgement has arrived.
    wait_until("it is promoted", async || {
        let said = promote(&cluster, 0, id).await;
        assert!(said.is_empty() || said.contains(not_ready), "{said}");
        said.is_empty()
    })
    .await;
    let unknown = promote(&cluster, 0, 7).await;
    assert!(unknown.contains("member not found"), "{unknown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_is_refused_for_a_voter_that_never_started_and_without_a_leader() {
    let _turn = beside_others().await;
    let cluster = first_of(2).await;
    let id = add(&cluster, 1, false).await;
    let said = promote(&cluster, 0, id).await;
    let not_ready = "can only promote a learner member which is in sync with leader";
    assert!(said.contains(not_ready), "{said}");
    // One member of two is no quorum, so the leader steps down.
    eventually("the leader steps down", WAIT_TIMEOUT, async || {
        let client = client(&cluster, 0);
        let status = calls::try_status(&client).await;
        let status = status.ok()?.into_inner();
        (status.leader == 0).then_some(())
    })
    .await;
    let said = promote(&cluster, 0, id).await;
    assert!(said.contains("etcdserver: no leader"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_member_publishes_itself_at_once() {
    let _turn = beside_others().await;
    let cluster = first_of(2).await;
    add(&cluster, 1, false).await;
    join(&cluster, &[0, 1], 1).await;
    let lost = "failed to publish local member to cluster through raft";
    assert!(!cluster.member(1).log_contains(lost));
}

/// Asking four members that do not answer yet one after another would take two seconds for each.
#[tokio::test(flavor = "multi_thread")]
async fn a_starting_member_asks_all_others_before_it_gives_up_on_one() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(5).build();
    let silent = [1, 2, 3, 4].map(|index| {
        let address = cluster
            .member(index)
            .peer_url()
            .trim_start_matches("http://");
        let listener = TcpListener::bind(address).expect("the port of the member");
        listener.set_nonblocking(true).expect("a socket");
        listener
    });
    cluster.member(0).start();
    let (first, (question, _)) = eventually("it asks one", WAIT_TIMEOUT, async || {
        (0..silent.len()).find_map(|at| Some((at, silent[at].accept().ok()?)))
    })
    .await;
    question.set_nonblocking(false).expect("a socket");
    question
        .set_read_timeout(Some(WAIT_TIMEOUT))
        .expect("a socket");
    std::io::read_to_string(question).expect("the member gives up");
    for (at, listener) in silent.iter().enumerate() {
        assert!(
            at == first || listener.accept().is_ok(),
            "{at} was not asked"
        );
    }
}

/// Configures three members whose peer URLs are Unix sockets.
fn on_sockets(dir: &std::path::Path, builder: Builder) -> Builder {
    let url = |index: usize| format!("unix://{}", dir.join(format!("m{index}:1")).display());
    let all: Vec<String> = (0..3)
        .map(|index| format!("m{index}={}", url(index)))
        .collect();
    let builder = builder
        .members(3)
        .extra_args(&[&format!("--initial-cluster={}", all.join(","))]);
    (0..3).fold(builder, |builder, index| {
        let url = url(index);
        builder.extra_args_at(
            index,
            &[
                &format!("--listen-peer-urls={url}"),
                &format!("--initial-advertise-peer-urls={url}"),
            ],
        )
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn members_talk_over_unix_sockets() {
    let _turn = beside_others().await;
    // The path of a socket is limited to about a hundred bytes.
    let dir = tempfile::Builder::new()
        .prefix("fu")
        .tempdir_in("/tmp")
        .expect("a directory");
    let builder = Cluster::builder().snapshot_count(100).catchup_entries(10);
    let cluster = on_sockets(dir.path(), builder).start().await;
    put(&cluster.client(1), "k", "v").await;
    assert_eq!(get(&cluster.client(2), "k").await.as_deref(), Some("v"));
    // A killed member leaves its socket file behind. It must reuse the socket and receive a snapshot over it.
    cluster.move_leader(0).await;
    let log_of_all = || -> String { cluster.members().iter().map(|m| m.log()).collect() };
    let before = log_of_all();
    cluster.member(2).kill9();
    let load = Workload::new().writers(8).through(0).start(&cluster);
    load.wait_for(400).await;
    let history = load.stop().await;
    // The leader shortens its log after a commit of the database.
    save_snapshot(&cluster.client(0)).await;
    cluster.member(2).start();
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    history.check(&cluster).await;
    // Operators search for these texts. On a busy machine there may have been more than one election.
    let logs = before + &log_of_all();
    for line in [
        "] sent snapshot[index: ",
        "is starting a new election at term ",
        "became pre-candidate at term ",
        "became candidate at term ",
        "became leader at term ",
    ] {
        assert!(logs.contains(line), "{line}");
    }
}
