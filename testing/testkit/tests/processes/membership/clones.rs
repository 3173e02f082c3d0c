//! A clone with `--join` that still advertises the peer URL of the real member does not disturb the cluster.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, Member, Ports, WAIT_TIMEOUT, put_until_accepted};

use super::by_join::{machines, new_url, start, steady_machines, three_voters, vote};
use super::by_join_beside_copies::copy;
use crate::beside_others;

const STREAM_LOST: &str = "lost TCP streaming connection";
const IS_CLONE: &str = "this data directory is a clone";

/// Starts a copy of `real` that has all its flags, except the addresses on which it listens.
fn start_clone(machine: &Member, real: &Member, more: &[String]) {
    let own = [
        format!("--data-dir={}", machine.data_dir().display()),
        format!("--listen-peer-urls={}", new_url()),
        format!(
            "--listen-client-urls=http://127.0.0.1:{}",
            Ports::take_until_exit()
        ),
    ];
    let flags = real.command(Ferrite).into_iter().skip(1).chain(own);
    let flags: Vec<String> = flags.chain(more.iter().cloned()).collect();
    machine.start_once_with(&flags);
}

async fn assert_refused(clone: &Member) {
    assert_eq!(clone.exit(WAIT_TIMEOUT).await.code(), Some(1));
    let log = clone.log();
    assert!(log.contains(IS_CLONE), "{log}");
    for text in ["established TCP", "member remove", "etcdutl recover"] {
        assert!(!log.contains(text), "{log}");
    }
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

fn join_flag(cluster: &Cluster) -> String {
    let urls: Vec<&str> = cluster.members().iter().map(Member::peer_url).collect();
    format!("--join={}", urls.join(","))
}

#[tokio::test]
async fn a_clone_of_the_leader_stays_out_also_after_the_leader_has_stopped() {
    let _shared = beside_others().await;
    let (cluster, others) = (three_voters(steady_machines(3)).await, machines(1).build());
    let (real, clone) = (cluster.member(0), others.member(0));
    let ids = vote(&cluster, &[0, 1, 2]).await;
    copy_first_member(&cluster, clone).await;
    cluster.move_leader(0).await;
    let leadership = cluster.leader_and_term().await;
    let lost_streams = real.log().matches(STREAM_LOST).count();

    start_clone(clone, real, &[join_flag(&cluster)]);
    assert_refused(clone).await;
    write(&cluster, &[0, 1, 2]).await;
    assert_eq!(real.log().matches(STREAM_LOST).count(), lost_streams);
    assert_eq!(cluster.leader_and_term().await, leadership);

    // If the clone acknowledged these writes, the real member would return without them, and lose its ID.
    real.kill9();
    let url = new_url();
    let own_address = ["listen", "initial-advertise"].map(|it| format!("--{it}-peer-urls={url}"));
    for more in [&[][..], &own_address, &["--force-new-cluster".into()]] {
        start_clone(clone, real, &[&[join_flag(&cluster)], more].concat());
        assert_refused(clone).await;
    }
    write(&cluster, &[1, 2]).await;
    real.start();
    write(&cluster, &[0, 1, 2]).await;
    assert_eq!(vote(&cluster, &[0, 1, 2]).await, ids);
}

#[tokio::test]
async fn a_second_process_on_the_real_directory_does_not_keep_the_member_out() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(3)).await;
    let (real, others) = (cluster.member(0), machines(1).build());
    let directory = format!("--data-dir={}", real.data_dir().display());
    start_clone(others.member(0), real, &[join_flag(&cluster), directory]);
    assert_refused(others.member(0)).await;
    let marker = real.data_dir().join("member/clone");
    assert!(marker.exists());

    real.kill9();
    real.start();
    write(&cluster, &[0]).await;
    assert!(!marker.exists());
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
    let address = member.peer_url().trim_start_matches("http://");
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

#[tokio::test]
async fn a_member_whose_own_url_never_answers_starts() {
    let _shared = beside_others().await;
    let cluster = machines(1).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    let member = cluster.member(0);
    write(&cluster, &[0]).await;
    member.kill9();
    let address = member.peer_url().trim_start_matches("http://");
    let _silent = TcpListener::bind(address).expect("the port of the member");
    member.start_once_with(&[format!("--listen-peer-urls={}", new_url())]);
    write(&cluster, &[0]).await;
}
