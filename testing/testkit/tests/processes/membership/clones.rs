//! A clone of a running member does not disturb the cluster.

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, Member, Ports, WAIT_TIMEOUT, put_until_accepted};

use super::by_join::{machines, new_url, start, steady_machines, three_voters, vote};
use super::by_join_beside_copies::copy;
use crate::beside_others;

const STREAM_LOST: &str = "lost TCP streaming connection";
const IS_CLONE: &str = "this data directory is a clone";

/// Starts a copy of `real` that has all its flags, except the addresses on which it listens.
fn start_clone(machine: &Member, real: &Member, more: &[String]) {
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

/// Starts a clone of the leader with `flags`, first beside the leader, and then while the leader is down.
async fn assert_clone_stays_out(cluster: &Cluster, flags: &[String]) {
    let others = machines(1).build();
    let (real, clone) = (cluster.member(0), others.member(0));
    let ids = vote(cluster, &[0, 1, 2]).await;
    copy_first_member(cluster, clone).await;
    cluster.move_leader(0).await;
    let leadership = cluster.leader_and_term().await;
    let lost_streams = real.log().matches(STREAM_LOST).count();

    start_clone(clone, real, flags);
    assert_refused(clone).await;
    write(cluster, &[0, 1, 2]).await;
    assert_eq!(real.log().matches(STREAM_LOST).count(), lost_streams);
    assert_eq!(cluster.leader_and_term().await, leadership);

    // If the clone acknowledged these writes, the real member would return without them, and lose its ID.
    real.kill9();
    start_clone(clone, real, flags);
    assert_refused(clone).await;
    write(cluster, &[1, 2]).await;
    real.start();
    write(cluster, &[0, 1, 2]).await;
    assert_eq!(vote(cluster, &[0, 1, 2]).await, ids);
}

#[tokio::test]
async fn a_clone_with_join_stays_out_also_after_the_real_member_has_stopped() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(3)).await;
    let urls: Vec<&str> = cluster.members().iter().map(Member::peer_url).collect();
    assert_clone_stays_out(&cluster, &[format!("--join={}", urls.join(","))]).await;
}

#[tokio::test]
async fn a_clone_with_static_flags_stays_out_whichever_url_it_advertises() {
    let _shared = beside_others().await;
    let machines = steady_machines(3).encrypted_peers();
    let cluster = machines.extra_args(&["--peer-auto-tls"]).start().await;
    assert_clone_stays_out(&cluster, &[]).await;
    let url = new_url().replace("http", "https");
    let flags = [
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster=m0={url}"),
    ];
    assert_clone_stays_out(&cluster, &flags).await;
}

#[tokio::test]
async fn a_refused_clone_can_be_forced_into_a_cluster_of_its_own() {
    let _shared = beside_others().await;
    let (cluster, others) = (steady_machines(3).start().await, machines(1).build());
    let (real, clone) = (cluster.member(0), others.member(0));
    copy_first_member(&cluster, clone).await;
    start_clone(clone, real, &[]);
    assert_refused(clone).await;

    start_clone(clone, real, &["--force-new-cluster".into()]);
    clone.await_log("ready to serve client requests").await;
    assert!(!clone.data_dir().join("member/clone").exists());
    write(&cluster, &[0, 1, 2]).await;
}

#[tokio::test]
async fn a_member_that_was_taken_for_a_clone_starts_when_its_url_leads_to_it() {
    let _shared = beside_others().await;
    let cluster = steady_machines(3).start().await;
    let member = cluster.member(0);
    write(&cluster, &[0]).await;
    member.kill9();
    let marker = member.data_dir().join("member/clone");
    std::fs::write(&marker, member.peer_url()).expect("the marker is written");
    member.start_once_with(&[format!("--listen-peer-urls={}", new_url())]);
    assert_refused(member).await;

    member.start();
    write(&cluster, &[0]).await;
    assert!(!marker.exists());
}

#[tokio::test]
async fn a_copy_of_a_sole_member_with_static_flags_starts_beside_it() {
    let _shared = beside_others().await;
    let (cluster, others) = (machines(1).start().await, machines(1).build());
    let (real, clone) = (cluster.member(0), others.member(0));
    write(&cluster, &[0]).await;
    real.terminate().await;
    copy(real.data_dir(), clone.data_dir());
    real.start();
    write(&cluster, &[0]).await;
    start_clone(clone, real, &[]);
    clone.await_log("ready to serve client requests").await;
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
    let _silent = std::net::TcpListener::bind(address).expect("the port of the member");
    member.start_once_with(&[format!("--listen-peer-urls={}", new_url())]);
    write(&cluster, &[0]).await;
}
