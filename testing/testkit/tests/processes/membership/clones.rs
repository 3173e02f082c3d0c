//! A clone that finds the real member at its own peer URL does not disturb the cluster.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, Member, Ports, WAIT_TIMEOUT, put_until_accepted, wait_until};
use tokio::io::copy_bidirectional;

use super::by_join::{machines, new_url, start, steady_machines, three_voters, vote};
use super::by_join_beside_copies::copy;
use crate::beside_others;

const STREAM_LOST: &str = "lost TCP streaming connection";
const DATABASE_LOCKED: &str = "db file is flocked by another process";
const READY: &str = "ready to serve client requests";
const SERVES_PEERS: &str = "serving peer traffic";
const CLONE_WAITS: &str = "Do not remove its ID from the cluster";

/// Starts a copy of `real` that has all its flags, except the addresses on which it listens.
fn start_clone(machine: &Member, real: &Member, more: &[&str]) {
    let scheme = real.peer_url().split(':').next().expect("a scheme");
    let own = [
        format!("--data-dir={}", machine.data_dir().display()),
        format!("--listen-peer-urls={}", new_url().replace("http", scheme)),
        format!(
            "--listen-client-urls=http://127.0.0.1:{}",
            Ports::take_until_exit()
        ),
    ];
    let flags = real.command(Ferrite).into_iter().skip(1).chain(own);
    let flags: Vec<String> = flags.chain(more.iter().map(|it| (*it).into())).collect();
    machine.start_once_with(&flags);
}

async fn write(cluster: &Cluster, indexes: &[usize]) {
    for at in indexes.iter().cycle().take(30) {
        put_until_accepted(&cluster.client(*at), "key").await;
    }
}

/// Stops the first member, copies its disk to a further machine, and starts that member again.
async fn copy_first_member(cluster: &Cluster, machine: &Member) {
    let real = cluster.member(0);
    write(cluster, &[0]).await;
    real.kill9();
    copy(real.data_dir(), machine.data_dir());
    real.start();
    // The log of the clone lacks these writes.
    write(cluster, &[0, 1, 2]).await;
}

fn address_of(url: &str) -> &str {
    url.trim_start_matches("http://")
}

/// Forwards the connections that arrive at one URL to another. Returns their counter.
async fn forward(from: &str, to: &str) -> Arc<AtomicUsize> {
    let proxy = tokio::net::TcpListener::bind(address_of(from)).await;
    let (proxy, target) = (proxy.expect("a free port"), address_of(to).to_owned());
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut incoming, _)) = proxy.accept().await {
            counter.fetch_add(1, Ordering::Relaxed);
            if let Ok(mut outgoing) = tokio::net::TcpStream::connect(&target).await {
                tokio::spawn(async move { copy_bidirectional(&mut incoming, &mut outgoing).await });
            }
        }
    });
    connections
}

fn join_flag(cluster: &Cluster) -> String {
    let urls: Vec<&str> = cluster.members().iter().map(Member::peer_url).collect();
    format!("--join={}", urls.join(","))
}

/// Starts a clone of the leader with further flags, and checks that the clone waits, also while the leader restarts.
async fn assert_clone_stays_out(cluster: &Cluster, flags: &[&str]) {
    let others = machines(1).build();
    let (real, clone) = (cluster.member(0), others.member(0));
    let ids = vote(cluster, &[0, 1, 2]).await;
    copy_first_member(cluster, clone).await;
    cluster.move_leader(0).await;
    let leadership = cluster.leader_and_term().await;
    let lost_streams = real.log().matches(STREAM_LOST).count();

    start_clone(clone, real, flags);
    clone.await_log(CLONE_WAITS).await;
    write(cluster, &[0, 1, 2]).await;
    assert_eq!(real.log().matches(STREAM_LOST).count(), lost_streams);
    assert_eq!(cluster.leader_and_term().await, leadership);

    // If the clone acknowledged these writes, the real member would return without them, and lose its ID.
    real.kill9();
    write(cluster, &[1, 2]).await;
    real.start();
    write(cluster, &[0, 1, 2]).await;
    assert_eq!(vote(cluster, &[0, 1, 2]).await, ids);
    let log = clone.log();
    for text in ["established TCP", "member remove", "etcdutl recover"] {
        assert!(!log.contains(text), "{log}");
    }
}

#[tokio::test]
async fn a_clone_of_the_leader_waits_also_while_the_leader_restarts() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(3)).await;
    assert_clone_stays_out(&cluster, &[&join_flag(&cluster)]).await;
}

#[tokio::test]
async fn a_clone_with_static_flags_waits_whichever_url_it_advertises() {
    let _shared = beside_others().await;
    let machines = steady_machines(3).encrypted_peers();
    let cluster = machines.extra_args(&["--peer-auto-tls"]).start().await;
    assert_clone_stays_out(&cluster, &[]).await;
    let url = new_url().replace("http", "https");
    let advertised = format!("--initial-advertise-peer-urls={url}");
    let listed = format!("--initial-cluster=m0={url}");
    assert_clone_stays_out(&cluster, &[&advertised, &listed]).await;
}

/// The peers call a clone that has the address of a dead member, for example.
#[tokio::test]
async fn a_clone_waits_although_a_connection_has_arrived_before_its_call() {
    let _shared = beside_others().await;
    let (cluster, others) = (steady_machines(3).start().await, machines(1).build());
    let (real, clone) = (cluster.member(0), others.member(0));
    copy_first_member(&cluster, clone).await;
    let database = File::open(clone.data_dir().join("member/snap/db")).expect("a database");
    database.lock().expect("the database is locked");
    let listening = new_url();
    start_clone(clone, real, &[&format!("--listen-peer-urls={listening}")]);
    clone.await_log(DATABASE_LOCKED).await;
    let _queued = TcpStream::connect(address_of(&listening)).expect("the port of the clone");
    drop(database);
    clone.await_log(CLONE_WAITS).await;
}

#[tokio::test]
async fn a_clone_starts_once_its_listed_url_leads_to_it() {
    let _shared = beside_others().await;
    let (cluster, others) = (steady_machines(3).start().await, machines(1).build());
    let (real, clone) = (cluster.member(0), others.member(0));
    copy_first_member(&cluster, clone).await;
    let listening = new_url();
    start_clone(clone, real, &[&format!("--listen-peer-urls={listening}")]);
    clone.await_log(CLONE_WAITS).await;

    real.kill9();
    forward(real.peer_url(), &listening).await;
    clone.await_log(SERVES_PEERS).await;
}

/// A clone that started would give the replaced cluster a quorum, together with one old member.
#[tokio::test]
async fn a_clone_keeps_waiting_after_a_recovery_of_the_real_member() {
    let _shared = beside_others().await;
    let (cluster, others) = (steady_machines(3).start().await, machines(1).build());
    let (real, clone) = (cluster.member(0), others.member(0));
    copy_first_member(&cluster, clone).await;
    start_clone(clone, real, &[]);
    clone.await_log(CLONE_WAITS).await;

    cluster.members().iter().for_each(Member::kill9);
    let listening = new_url();
    real.start_once_with(&[
        format!("--listen-peer-urls={listening}"),
        "--force-new-cluster".to_owned(),
    ]);
    write(&cluster, &[0]).await;
    // Only the clone calls this URL, and only while it waits.
    let calls = forward(real.peer_url(), &listening).await;
    wait_until("the clone calls five times", || async {
        assert!(!clone.log_contains(SERVES_PEERS), "{}", clone.log());
        calls.load(Ordering::Relaxed) >= 5
    })
    .await;
}

#[tokio::test]
async fn a_copy_of_a_sole_member_with_static_flags_starts_beside_it() {
    let _shared = beside_others().await;
    let (cluster, others) = (machines(1).start().await, machines(1).build());
    let (real, clone) = (cluster.member(0), others.member(0));
    write(&cluster, &[0]).await;
    real.kill9();
    copy(real.data_dir(), clone.data_dir());
    real.start();
    write(&cluster, &[0]).await;
    start_clone(clone, real, &[]);
    clone.await_log(READY).await;
}

#[tokio::test]
async fn a_process_that_waits_for_the_directory_of_its_predecessor_is_no_clone() {
    let _shared = beside_others().await;
    let (cluster, others) = (three_voters(steady_machines(3)).await, machines(1).build());
    let (old, new) = (cluster.member(0), others.member(0));
    let directory = format!("--data-dir={}", old.data_dir().display());
    start_clone(new, old, &[&join_flag(&cluster), &directory]);
    new.await_log(DATABASE_LOCKED).await;
    // The peer URL never leads to the new process, like that of a proxy which waits until the member is ready.
    old.terminate().await;
    new.await_log(READY).await;
    assert!(!new.log_contains(CLONE_WAITS));
}

async fn assert_forced_clone_is_refused(cluster: &Cluster, flags: &[&str]) {
    let others = machines(1).build();
    let (real, clone) = (cluster.member(0), others.member(0));
    let ids = vote(cluster, &[0, 1, 2]).await;
    copy_first_member(cluster, clone).await;
    start_clone(clone, real, &[flags, &["--force-new-cluster"]].concat());
    assert!(!clone.exit(WAIT_TIMEOUT).await.success());
    let log = clone.log();
    assert!(log.contains("of a copy, use etcdutl recover"), "{log}");
    write(cluster, &[0, 1, 2]).await;
    assert_eq!(vote(cluster, &[0, 1, 2]).await, ids);
}

#[tokio::test]
async fn a_clone_cannot_be_forced_beside_its_cluster() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(3)).await;
    assert_forced_clone_is_refused(&cluster, &[&join_flag(&cluster)]).await;
}

#[tokio::test]
async fn a_clone_with_static_flags_cannot_be_forced_beside_its_cluster() {
    let _shared = beside_others().await;
    let cluster = steady_machines(3).start().await;
    assert_forced_clone_is_refused(&cluster, &[]).await;
}

#[tokio::test]
async fn a_member_whose_own_url_never_answers_starts() {
    let _shared = beside_others().await;
    let cluster = machines(1).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    let member = cluster.member(0);
    write(&cluster, &[0]).await;
    member.kill9();
    let address = address_of(member.peer_url());
    let _silent = TcpListener::bind(address).expect("the port of the member");
    member.start_once_with(&[format!("--listen-peer-urls={}", new_url())]);
    write(&cluster, &[0]).await;
}

/// A member that has lost its disk asks for this list, and bootstraps again under its old ID if it gets none.
#[tokio::test]
async fn a_member_with_static_flags_answers_a_request_that_arrives_during_its_restart() {
    let _shared = beside_others().await;
    let cluster = steady_machines(3).start().await;
    let member = cluster.member(0);
    write(&cluster, &[0]).await;
    member.kill9();
    member.start();
    let address = address_of(member.peer_url());
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut socket = loop {
        match TcpStream::connect(address) {
            Ok(socket) => break socket,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
    };
    let request = b"GET /members HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n";
    socket.write_all(request).expect("the request is sent");
    (socket.set_read_timeout(Some(WAIT_TIMEOUT))).expect("a time limit");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}
