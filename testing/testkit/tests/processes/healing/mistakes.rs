//! Volumes that are mounted late, flags that are left in place, and requests of strangers.

use ferrite_testkit::ServerKind::{Etcd, Ferrite};
use ferrite_testkit::{
    Cluster, Member, Process, WAIT_TIMEOUT, calls, eventually, ferrite_program, pb, requests,
    wait_until,
};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::rejoin::{filled_cluster, has_members, id_of, votes_again, wipe};
use super::{SmallDisk, damage_value, fill, listed, segment, serves_all};
use crate::support::wire;
use crate::{STABLE_ELECTION_MS, beside_others, put};

/// Kills a member, and takes its volume away.
pub(super) fn unmount(member: &Member) {
    member.kill9();
    std::fs::rename(
        member.data_dir(),
        member.data_dir().with_extension("volume"),
    )
    .expect("a directory");
}

fn put_volume_back(member: &Member) {
    wipe(member);
    std::fs::rename(
        member.data_dir().with_extension("volume"),
        member.data_dir(),
    )
    .expect("a volume");
}

/// Starts a member again with its volume.
pub(super) fn mount(member: &Member) {
    put_volume_back(member);
    member.start();
}

/// Has member 0 add a voter, and starts it.
pub(super) async fn add_voter(cluster: &Cluster, member: &Member) {
    eventually("the member is added", WAIT_TIMEOUT, async || {
        let request = requests::add_voter(member.peer_url());
        let _refused = cluster.client(0).cluster().member_add(request).await;
        listed(cluster, 0, member).await
    })
    .await;
    member.start();
    member.ready(WAIT_TIMEOUT).await;
}

#[tokio::test]
async fn a_volume_that_returns_after_a_rejoin_finds_its_way_back_also_without_its_program_file() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(Cluster::builder().members(3)).await;
    let (member, others) = (cluster.member(2), &cluster.members()[..2]);
    let lost = id_of(&cluster, 0, 2).await;
    unmount(member);
    member.start();
    votes_again(&cluster, 2, lost).await;
    let lost = id_of(&cluster, 0, 2).await;
    put_volume_back(member);

    let program = ferrite_program("etcd").with_extension(std::process::id().to_string());
    std::fs::hard_link(ferrite_program("etcd"), &program).expect("a link");
    others.iter().for_each(Member::pause);
    let mut command = std::process::Command::new(&program);
    let _running = Process(
        command
            .args(&member.command(Ferrite)[1..])
            .arg("--log-level=error")
            .spawn()
            .expect("a process"),
    );
    std::fs::remove_file(program).expect("the link");
    others.iter().for_each(Member::resume);
    votes_again(&cluster, 2, lost).await;
}

#[tokio::test]
#[ignore = "needs failpoints"]
async fn a_volume_that_returns_during_a_rejoin_continues_it() {
    let _shared = beside_others().await;
    let builder = Cluster::builder()
        .members(3)
        .election_ms(STABLE_ELECTION_MS);
    let cluster = filled_cluster(builder.snapshot_count(5).catchup_entries(2)).await;
    cluster.move_leader(0).await;
    let (member, lost) = (cluster.member(2), id_of(&cluster, 0, 2).await);
    unmount(member);
    member.start_once_in(
        &[("GOFAIL_FAILPOINTS", "raftBeforeSave=sleep(600000)")],
        &[],
    );
    member.await_log("serving peer traffic").await;
    cluster
        .member(0)
        .await_log("its successor has not caught up")
        .await;
    let members = calls::members(&cluster.client(0)).await;
    assert!(members.len() == 3 && members.iter().all(|it| it.id != lost));
    put(&cluster.client(0), "meanwhile", "1").await;
    mount(member);
    votes_again(&cluster, 2, lost).await;
}

#[tokio::test]
async fn neither_an_unusable_directory_nor_a_stranger_costs_a_member_its_id() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(
        Cluster::builder()
            .members(3)
            .election_ms(STABLE_ELECTION_MS),
    )
    .await;
    cluster.move_leader(0).await;
    let (member, id) = (cluster.member(2), id_of(&cluster, 0, 2).await);
    member.kill9();
    let dangling = cluster.scratch().join("dangling");
    std::os::unix::fs::symlink("absent", &dangling).expect("a link");
    member.start_once_with(&[format!("--data-dir={}/data", dangling.display())]);
    assert!(!member.exit(WAIT_TIMEOUT).await.success());

    let empty = format!("--data-dir={}/empty", cluster.scratch().display());
    member.start_once_with(&[empty, format!("--wal-dir={}", dangling.display())]);
    assert!(!member.exit(WAIT_TIMEOUT).await.success());

    strangers_get_nothing(&cluster, id, member.peer_url()).await;
    assert_eq!(id_of(&cluster, 0, 2).await, id);
}

/// A proxy or a load balancer in front of a stopped member responds like this.
#[tokio::test]
async fn an_empty_503_at_the_url_of_a_member_confirms_no_request() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().members(3);
    let cluster = filled_cluster(builder.election_ms(STABLE_ELECTION_MS)).await;
    cluster.move_leader(0).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", proxy.local_addr().expect("an address"));
    let proxy = tokio::spawn(async move {
        while let Ok((stream, _)) = proxy.accept().await {
            tokio::spawn(respond_with_503(stream));
        }
    });
    let id = id_of(&cluster, 0, 2).await;
    cluster.member(2).kill9();
    let update = pb::MemberUpdateRequest {
        id,
        peer_urls: vec![url.clone()],
    };
    let updated = cluster.client(0).cluster().member_update(update).await;
    updated.expect("an update");
    strangers_get_nothing(&cluster, id, &url).await;
    proxy.abort();
}

async fn respond_with_503(stream: TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    while lines.next_line().await?.is_some_and(|it| !it.is_empty()) {}
    let response =
        b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    lines.get_mut().write_all(response).await
}

/// Asks member 0 for a new ID and for its database, in the name of the stopped member 2 with this ID and peer URL.
async fn strangers_get_nothing(cluster: &Cluster, id: u64, url: &str) {
    let cluster_id = cluster.statuses().await[0]
        .1
        .header
        .as_ref()
        .expect("a header")
        .cluster_id;
    let rejoin = format!(r#"{{"name":"m2","peerURLs":["{url}"],"lostID":{id}}}"#);
    let fetch = |id| format!(r#"{{"clusterId":{cluster_id},"memberId":{id},"index":0}}"#);
    for (path, body) in [
        ("rejoin", rejoin),
        ("snapshot", fetch(id)),
        ("snapshot", fetch(id_of(cluster, 0, 1).await)),
    ] {
        let request = format!(
            "POST /ferrite/{path} HTTP/1.1\r\nHost: localhost\r\nX-Etcd-Cluster-ID: {cluster_id:x}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let answer =
            wire::Answer::of(&wire::told(cluster.member(0).peer_url(), request.as_bytes()).await);
        assert!(
            answer.body.contains("has not confirmed the request"),
            "{path}: {}",
            answer.status
        );
    }
}

#[tokio::test]
async fn force_new_cluster_is_executed_once() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(Cluster::builder().members(3)).await;
    let (member, others, force) = (
        cluster.member(0),
        &cluster.members()[1..],
        ["--force-new-cluster".to_owned()],
    );
    let restart_with = async |flags: &[String]| {
        member.kill9();
        member.start_once_with(flags);
        member.ready(WAIT_TIMEOUT).await;
        calls::members(&cluster.client(0)).await.len()
    };
    others.iter().for_each(wipe);
    assert_eq!(restart_with(&force).await, 1);
    for other in others {
        add_voter(&cluster, other).await;
    }
    assert_eq!(restart_with(&force).await, 3);
    assert!(member.log_contains("--force-new-cluster is ignored"));

    // The flag does not keep the member from healing either.
    let lost = id_of(&cluster, 0, 0).await;
    member.kill9();
    damage_value(&segment(member), 20);
    member.start_once_with(&force);
    votes_again(&cluster, 0, lost).await;
    assert_eq!(restart_with(&force).await, 3);

    // After a start without it, the flag is a new order.
    restart_with(&[]).await;
    others.iter().for_each(wipe);
    assert_eq!(restart_with(&force).await, 1);
    serves_all(&cluster, 0).await;
}

#[tokio::test]
async fn a_member_whose_volume_is_late_during_a_downgrade_keeps_its_id() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(Cluster::builder().members(3)).await;
    let (member, id) = (cluster.member(2), id_of(&cluster, 0, 2).await);
    let request = requests::downgrade(pb::downgrade_request::DowngradeAction::Enable, "3.6");
    eventually("the downgrade begins", WAIT_TIMEOUT, async || {
        cluster
            .client(0)
            .maintenance()
            .downgrade(request.clone())
            .await
            .ok()
    })
    .await;
    unmount(member);
    std::fs::create_dir(member.data_dir()).expect("a mount point");
    member.start();
    member.await_log("a downgrade is under way").await;
    mount(member);
    serves_all(&cluster, 2).await;
    assert_eq!(id_of(&cluster, 0, 2).await, id);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_member_without_space_beside_its_old_files_keeps_them_and_waits() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--auto-rejoin"])
        .build();
    let (member, dir) = (cluster.member(2), cluster.member(2).data_dir());
    std::fs::create_dir_all(dir).expect("a data directory");
    let disk = SmallDisk(dir);
    disk.mount("size=100m,mode=700");
    cluster.start_all().await;
    disk.mount("remount,size=60m");
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    let lost = id_of(&cluster, 0, 2).await;
    member.kill9();
    let damaged = segment(member);
    damage_value(&damaged, 20);
    // The error at the end leaves the disk full.
    let filler = dir.join("filler");
    std::fs::write(&filler, vec![1; 60 << 20]).expect_err("too much");
    let file = std::fs::File::options()
        .write(true)
        .open(&filler)
        .expect("a file");
    let length = file.metadata().expect("its length").len();
    file.set_len(length - (1 << 20))
        .expect("a megabyte is free");
    member.start();
    member.await_log("more for the leader's database").await;
    assert!(damaged.exists());
    assert_eq!(id_of(&cluster, 0, 2).await, lost);
    disk.mount("remount,size=400m");
    votes_again(&cluster, 2, lost).await;

    // The kept files give way before the log needs their space.
    let kept = damaged.with_extension("wal.damaged");
    assert!(kept.exists());
    disk.mount("remount,size=150m");
    wait_until("the kept log is removed", async || !kept.exists()).await;

    let lost = id_of(&cluster, 0, 2).await;
    member.kill9();
    std::fs::remove_dir_all(dir.join("member")).expect("a directory");
    disk.mount("remount,size=60m");
    member.start();
    member.await_log("more for the leader's database").await;
    assert_eq!(id_of(&cluster, 0, 2).await, lost);
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_removed_member_that_cannot_learn_why_sends_its_clients_away() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[Etcd, Etcd, Etcd, Etcd, Ferrite])
        .extra_args_of(Ferrite, &["--auto-rejoin"])
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let (member, id) = (cluster.member(4), id_of(&cluster, 0, 4).await);
    cluster.move_leader(0).await;
    cluster.member(3).kill9();
    has_members(&cluster, 4, async || {
        let _refused = calls::try_remove_member(&cluster.client(0), id).await;
    })
    .await;
    eventually("the client port is closed", WAIT_TIMEOUT, async || {
        tokio::net::TcpStream::connect(wire::address(member.endpoint()))
            .await
            .err()
    })
    .await;
    cluster.member(3).start();
    assert!(member.exit(WAIT_TIMEOUT).await.success());
}
