//! A witness beside two members, and `--leader-priority`.

use std::time::{Duration, Instant};

use ferrite_testkit::ServerKind::{self, Etcd, Etcd35, Etcd36, Ferrite, Witness};
use ferrite_testkit::{
    Builder, Cluster, Link, Random, WAIT_TIMEOUT, Workload, calls, eventually, ferrite_program, pb,
    put_until_accepted, requests, run, soak, wait_until,
};

use crate::beside_others;
use crate::durability::failpoints;
use crate::membership::by_join::{new_url, start_at};
use crate::support::wire;

const WITNESS: usize = 2;

pub(super) fn two_sites(a: ServerKind, b: ServerKind) -> Builder {
    Cluster::builder()
        .kinds(&[a, b, Witness])
        .heartbeat_ms(50)
        .election_ms(500)
}

pub(super) async fn has_copies(cluster: &Cluster, copies: usize) {
    let lines = [
        format!("ferrite_writes_have_one_copy {}", 2 - copies),
        "etcd_server_has_leader 1".into(),
    ];
    wait_until(&lines[0], async || {
        let page = wire::get(cluster.member(WITNESS).endpoint(), "/metrics")
            .await
            .body;
        lines.iter().all(|line| page.lines().any(|it| it == line))
    })
    .await;
}

/// Waits until the third of three voters has this name, and returns it.
pub(super) async fn third_voter(cluster: &Cluster, name: &str) -> pb::Member {
    eventually(name, WAIT_TIMEOUT, async || {
        let list = calls::try_linearizable_members(&cluster.client(0)).await;
        let members = Some(list.ok()?.into_inner().members)
            .filter(|all| all.len() == 3 && all.iter().all(|it| !it.is_learner))?;
        members.into_iter().find(|it| it.name == name)
    })
    .await
}

/// `FERRITE_SOAK_SECONDS` adds random faults.
#[allow(clippy::print_stdout)] // a long run reports how many faults it has covered
async fn writes_survive_the_loss_of_any_machine(a: ServerKind, b: ServerKind) {
    let _shared = beside_others().await;
    let catch_up = ["--snapshot-catchup-entries=10", "--corrupt-check-time=1s"];
    let builder = two_sites(a, b)
        .partitionable()
        .snapshot_count(20)
        .extra_args_of(Ferrite, &catch_up)
        .extra_args_of(Etcd, &catch_up);
    let cluster = builder.start().await;
    assert_eq!(
        third_voter(&cluster, "m2+witness").await.client_urls,
        [""; 0]
    );
    let loads = [0, 1].map(|at| {
        Workload::new()
            .writers(1)
            .pause(Duration::from_millis(5))
            .through(at)
            .prefix(&format!("m{at}"))
            .start(&cluster)
    });
    let acknowledged = || loads[0].acknowledged() + loads[1].acknowledged();
    let (mut random, end, mut faults) =
        (Random::announced("two sites"), Instant::now() + soak(0), 0);
    while faults < 4 || Instant::now() < end {
        cluster.wait_healthy().await;
        has_copies(&cluster, 2).await;
        let leader = cluster.leader().await;
        match if faults < 4 { faults } else { random.below(4) } {
            0 => cluster.member(leader).kill9(),
            1 => cluster.member(1 - leader).kill9(),
            2 => cluster.cut_links(&[0], &[1]).await,
            _ => cluster.member(WITNESS).kill9(),
        }
        faults += 1;
        // On a busy machine, a stall may have left the only copy on the killed member.
        let before = acknowledged();
        let is_behind = async || {
            cluster.member(WITNESS).pid().is_some()
                && wire::get(cluster.member(WITNESS).endpoint(), "/readyz")
                    .await
                    .body
                    .contains("cannot be elected")
        };
        wait_until("writes go on", async || {
            acknowledged() > before + 40 || is_behind().await
        })
        .await;
        cluster.heal();
        cluster.start_all().await;
    }
    println!("{faults} faults");
    has_copies(&cluster, 2).await;
    let [first, second] = loads;
    let mut history = first.stop().await;
    history.merge(second.stop().await);
    history.check(&cluster).await;
    let file = std::fs::metadata(cluster.member(WITNESS).data_dir().join("member/witness"));
    assert!(file.expect("the file of the witness").len() < 4096);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_serves_two_members_of_ferrite() {
    writes_survive_the_loss_of_any_machine(Ferrite, Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_witness_serves_two_members_of_etcd() {
    writes_survive_the_loss_of_any_machine(Etcd, Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn a_witness_serves_one_member_of_each() {
    writes_survive_the_loss_of_any_machine(Ferrite, Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR, ETCD_36_DIR"]
async fn a_witness_serves_older_members() {
    let _shared = beside_others().await;
    let cluster = two_sites(Etcd35, Etcd36).start().await;
    third_voter(&cluster, "m2+witness").await;
    for leader in [0, 1] {
        cluster.move_leader(leader).await;
        cluster.member(1 - leader).terminate().await;
        put_until_accepted(&cluster.client(leader), "key").await;
        has_copies(&cluster, 1).await;
        cluster.start_all().await;
        has_copies(&cluster, 2).await;
    }
}

#[tokio::test]
async fn among_four_voters_the_witness_stores_only_what_it_helps_to_commit() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, Ferrite, Witness, Ferrite]);
    let cluster = builder.start().await;
    cluster.move_leader(0).await;
    let (leader, followers) = (cluster.client(0), [1, 3].map(|at| cluster.member(at)));
    followers[0].kill9();
    put_until_accepted(&leader, "with the witness").await;
    has_copies(&cluster, 1).await;

    followers[1].kill9();
    let alone = leader
        .kv()
        .put(requests::put("without a quorum", "v"))
        .await;
    assert!(alone.is_err());
    cluster.member(0).kill9();
    followers.iter().for_each(|it| it.start());
    put_until_accepted(&cluster.client(1), "after the failover").await;
    assert!(
        calls::get(&cluster.client(1), "with the witness")
            .await
            .is_some()
    );
}

#[tokio::test]
async fn among_five_voters_a_leader_that_cannot_commit_with_the_witness_gives_way() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, Ferrite, Witness, Ferrite, Ferrite]);
    let cluster = builder
        .sync_time(Duration::ZERO)
        .partitionable()
        .start()
        .await;
    cluster.move_leader(0).await;
    cluster.member(1).set_sync_time(4 * WAIT_TIMEOUT);
    put_until_accepted(&cluster.client(0), "before").await;
    cluster.cut_links(&[0, 1], &[3, 4]).await;
    let cut_off = cluster.client(0).kv().put(requests::put("key", "v")).await;
    assert!(cut_off.is_err());
    put_until_accepted(&cluster.client(3), "at the other site").await;
}

#[tokio::test]
async fn among_five_voters_a_leader_stays_while_the_witness_would_refuse_all_others() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, Ferrite, Witness, Ferrite, Ferrite]);
    let builder = builder.heartbeat_ms(50).election_ms(500);
    let cluster = builder.sync_time(Duration::ZERO).start().await;
    cluster.move_leader(0).await;
    let (near, far) = (&cluster.members()[..2], &cluster.members()[3..]);
    far.iter().for_each(|it| it.kill9());
    put_until_accepted(&cluster.client(0), "with the witness").await;
    near.iter()
        .for_each(|it| it.set_sync_time(4 * WAIT_TIMEOUT));
    // This call outlasts the leader's patience with a hanging disk.
    let hanging = cluster.client(0).kv().put(requests::put("key", "v")).await;
    assert!(hanging.is_err());
    far.iter().for_each(|it| it.start());
    put_until_accepted(&cluster.client(3), "at the other site").await;
}

/// Returns two sites with `--join`, in which the first member runs and has the only copy of a write.
async fn joined_with_one_copy() -> Cluster {
    let cluster = two_sites(Ferrite, Ferrite).build();
    let urls = Vec::from_iter(cluster.members().iter().map(|it| it.peer_url()));
    let join = format!("--join={}", urls.join(","));
    for member in cluster.members() {
        member.start_as_with(member.kind(), &[&join, "--auto-init"]);
    }
    third_voter(&cluster, "m2+witness").await;
    cluster.move_leader(0).await;
    put_until_accepted(&cluster.client(1), "two copies").await;
    cluster.member(1).terminate().await;
    put_until_accepted(&cluster.client(0), "one copy").await;
    cluster
}

#[tokio::test]
async fn the_member_with_the_only_copy_keeps_its_id_at_an_updated_address() {
    let _shared = beside_others().await;
    let cluster = joined_with_one_copy().await;
    let (id, url) = (third_voter(&cluster, "m0").await.id, new_url());
    wait_until("the member is updated", async || {
        let peer_urls = vec![url.clone()];
        let update = pb::MemberUpdateRequest { id, peer_urls };
        let mut members = cluster.client(0).cluster();
        members.member_update(update).await.is_ok()
    })
    .await;
    cluster.member(0).terminate().await;
    cluster.member(1).start();
    start_at(&cluster, 0, &url, &[]);
    put_until_accepted(&cluster.client(1), "after the update").await;
    assert!(calls::get(&cluster.client(1), "one copy").await.is_some());
    assert_eq!(third_voter(&cluster, "m0").await.id, id);
}

#[tokio::test]
async fn a_recovery_beside_the_witness_finds_the_only_copy_at_another_address() {
    let _shared = beside_others().await;
    let cluster = joined_with_one_copy().await;
    cluster.member(0).terminate().await;
    cluster.member(1).start();
    start_at(&cluster, 0, &new_url(), &[]);
    cluster.member(0).await_log("takes no part in raft").await;
    let dir = cluster.member(WITNESS).data_dir().display().to_string();
    let recover = |more: &str| {
        let words = ["recover", "--data-dir", &dir, more];
        run(&ferrite_program("etcdutl"), &words, 2 * WAIT_TIMEOUT)
    };
    wait_until("all three processes answer", async || {
        let shown = recover("--dry-run").stdout;
        shown.contains("m0 has the newest log. No acknowledged write") && shown.contains("\nm1 ")
    })
    .await;
    let outcome = recover("--timeout=30s");
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
    put_until_accepted(&cluster.client(1), "after the recovery").await;
    assert!(calls::get(&cluster.client(1), "one copy").await.is_some());
    third_voter(&cluster, "m2+witness").await;
}

#[tokio::test]
async fn the_only_copy_is_neither_removed_nor_passed_over() {
    let _shared = beside_others().await;
    let cluster = two_sites(Ferrite, Ferrite)
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let target_id = third_voter(&cluster, "m2+witness").await.id;
    cluster.move_leader(0).await;
    let moved = cluster
        .client(0)
        .maintenance()
        .move_leader(pb::MoveLeaderRequest { target_id })
        .await;
    assert!(moved.is_err());
    cluster.member(1).pause();
    let revision = put_until_accepted(&cluster.client(0), "key").await;
    has_copies(&cluster, 1).await;
    let id = third_voter(&cluster, "m0").await.id;
    let removed = calls::try_remove_member(&cluster.client(0), id).await;
    assert!(removed.is_err_and(|status| status.message().contains("unhealthy")));
    put_until_accepted(&cluster.client(0), "key").await;
    cluster.members().iter().for_each(|it| it.kill9());
    cluster.members()[1..].iter().for_each(|it| it.start());
    for member in &cluster.members()[1..] {
        member.await_log("etcdutl recover").await;
    }
    cluster.start_all().await;
    assert!(cluster.wait_healthy().await >= revision);
    has_copies(&cluster, 2).await;

    // Without its disk, the witness has forgotten its votes.
    let witness = cluster.member(WITNESS);
    witness.kill9();
    std::fs::remove_dir_all(witness.data_dir()).expect("a data directory");
    witness.start();
    assert!(
        !witness.exit(WAIT_TIMEOUT).await.success()
            && witness.log_contains("already been bootstrapped")
    );
}

#[tokio::test]
async fn a_witness_joins_and_turns_into_a_member_and_back() {
    let _shared = beside_others().await;
    let cluster = two_sites(Ferrite, Ferrite).build();
    for member in cluster.members() {
        member.start_as_with(
            member.kind(),
            &["--join", cluster.member(0).peer_url(), "--auto-init"],
        );
    }
    let (third, mut id) = (
        cluster.member(WITNESS),
        third_voter(&cluster, "m2+witness").await.id,
    );
    // The two other members must have their logs before the third loses its own.
    put_until_accepted(&cluster.client(1), "started").await;
    for (kind, name, refusal) in [
        (Ferrite, "m2", "directory of a witness"),
        (Witness, "m2+witness", "directory of a member with data"),
    ] {
        third.kill9();
        third.start_as(kind);
        assert!(!third.exit(WAIT_TIMEOUT).await.success() && third.log_contains(refusal));
        std::fs::remove_dir_all(third.data_dir()).expect("a data directory");
        third.start();
        assert_ne!(
            std::mem::replace(&mut id, third_voter(&cluster, name).await.id),
            id
        );
    }
    cluster.member(1).terminate().await;
    put_until_accepted(&cluster.client(0), "key").await;
}

#[tokio::test]
#[ignore = "needs ETCD_36_DIR"]
async fn a_witness_follows_a_downgrade_and_no_etcd_takes_its_id() {
    // `endpoint status` gives each member a second for its metrics.
    let _turn = crate::measuring().await;
    let cluster = two_sites(Ferrite, Ferrite).start().await;
    let (third, action) = (
        cluster.member(WITNESS),
        pb::downgrade_request::DowngradeAction::Enable,
    );
    third_voter(&cluster, "m2+witness").await;
    wait_until("the witness reports the target", async || {
        let _repeated = cluster
            .client(0)
            .maintenance()
            .downgrade(requests::downgrade(action, "3.6.0"))
            .await;
        wire::get(third.peer_url(), "/version")
            .await
            .body
            .matches("3.6.0")
            .count()
            == 2
    })
    .await;
    third.kill9();
    std::fs::remove_dir_all(third.data_dir()).expect("a data directory");
    let leader = 1 - cluster.leader().await;
    cluster.move_leader(leader).await;
    third.start_as(Etcd36);
    cluster
        .member(leader)
        .await_log("another program runs")
        .await;
    third_voter(&cluster, "m2+witness").await;
    for (program, command) in [
        ("etcdctl", "endpoint status --cluster"),
        ("etcdutl", "takeover check"),
    ] {
        tool_says(&cluster, program, command, "another program runs").await;
    }
    third.kill9();
    wait_until("the wait ends", async || {
        let page = wire::get(cluster.member(leader).endpoint(), "/readyz").await;
        !page.body.contains("another program")
    })
    .await;
}

async fn tool_says(cluster: &Cluster, program: &str, command: &str, text: &str) {
    let [a, b] = [0, 1].map(|index| cluster.member(index).endpoint());
    let line = format!("{command} --endpoints={a},{b}");
    let words: Vec<&str> = line.split(' ').collect();
    wait_until(&line, async || {
        let outcome = run(&ferrite_program(program), &words, WAIT_TIMEOUT);
        outcome.text().contains(text)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_member_may_stop_while_the_witness_hangs() {
    let _shared = beside_others().await;
    let cluster = two_sites(Ferrite, Ferrite).start().await;
    third_voter(&cluster, "m2+witness").await;
    let command = "check cluster --without=m1";
    tool_says(&cluster, "etcdctl", command, "m1 may stop now").await;
    cluster.member(WITNESS).pause();
    let endpoints = ["--endpoints", cluster.member(0).endpoint()];
    let words = Vec::from_iter(command.split(' ').chain(endpoints));
    let text = run(&ferrite_program("etcdctl"), &words, WAIT_TIMEOUT).text();
    assert!(text.contains("m1 may not stop now"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_takeover_names_the_missing_link_of_the_witness() {
    let _shared = beside_others().await;
    let cluster = two_sites(Etcd, Etcd).partitionable().start().await;
    let from_id = third_voter(&cluster, "m2+witness").await.id;
    let links = vec![cluster.link(0, WITNESS).await, Link { from_id, to: 0 }];
    cluster.relays().cut(links);
    tool_says(
        &cluster,
        "etcdutl",
        "takeover check --member=m1 --wait=1s",
        "is not connected to m0",
    )
    .await;
}

#[tokio::test]
async fn a_new_leader_beside_a_witness_can_be_removed() {
    let _shared = beside_others().await;
    let cluster = two_sites(Ferrite, Ferrite)
        .heartbeat_ms(300)
        .election_ms(3000)
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    third_voter(&cluster, "m2+witness").await;
    has_copies(&cluster, 2).await;
    let next = 1 - cluster.leader().await;
    let id = third_voter(&cluster, cluster.member(next).name()).await.id;
    cluster.move_leader(next).await;
    let client = cluster.client(next);
    put_until_accepted(&client, "key").await;
    let removed = calls::try_remove_member(&client, id).await;
    assert!(!removed.is_err_and(|status| status.message().contains("unhealthy")));
    cluster.member(next).exit(WAIT_TIMEOUT).await;
}

/// The leader cannot commit its removal, and no transfer crosses the link.
async fn remove_leader_behind_cut(leader: ServerKind) {
    let _shared = beside_others().await;
    let cluster = two_sites(leader, Ferrite)
        .partitionable()
        .heartbeat_ms(300)
        .election_ms(3000)
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    third_voter(&cluster, "m2+witness").await;
    let id = third_voter(&cluster, "m0").await.id;
    cluster.move_leader(0).await;
    let client = cluster.client(0);
    let before = put_until_accepted(&client, "before").await;
    has_copies(&cluster, 2).await;
    cluster.cut_links(&[0], &[1]).await;
    let removal = calls::try_remove_member(&client, id);
    assert!(
        removal
            .await
            .is_err_and(|it| !it.message().contains("unhealthy"))
    );
    assert!(put_until_accepted(&cluster.client(1), "after").await > before);
}

#[tokio::test]
async fn the_witness_elects_the_other_member_if_a_removed_leader_cannot_reach_it() {
    remove_leader_behind_cut(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_witness_elects_the_other_member_if_a_removed_leader_of_etcd_cannot_reach_it() {
    remove_leader_behind_cut(Etcd).await;
}

/// Returns two sites of two members each and a witness, whose first member leads. Also returns the ID of the second member.
async fn four_members_and_a_witness() -> (Cluster, u64) {
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Witness, Ferrite, Ferrite])
        .partitionable()
        .variable("GOFAIL_HTTP", "127.0.0.1:0")
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let id = cluster.link(1, 0).await.from_id;
    cluster.move_leader(0).await;
    put_until_accepted(&cluster.client(0), "before").await;
    has_copies(&cluster, 2).await;
    (cluster, id)
}

/// With the witness, the leader's site could commit the removal. It would then be too small, and the other site would lack the entry.
#[tokio::test]
async fn among_five_voters_the_other_site_takes_over_if_a_removal_would_leave_no_quorum() {
    let _shared = beside_others().await;
    let (cluster, id) = four_members_and_a_witness().await;
    cluster.cut_links(&[0, 1], &[3, 4]).await;
    assert!(
        calls::try_remove_member(&cluster.client(0), id)
            .await
            .is_err()
    );
    put_until_accepted(&cluster.client(3), "after").await;
}

#[tokio::test]
#[ignore = "needs failpoints"]
async fn among_five_voters_the_other_site_takes_over_if_the_leader_has_not_applied_a_removal() {
    let _shared = beside_others().await;
    let (cluster, id) = four_members_and_a_witness().await;
    for at in [0, 1] {
        let address = failpoints::address(cluster.member(at)).await;
        failpoints::set(&address, "beforeApplyOneConfChange", r#"sleep("600s")"#);
    }
    calls::remove_member(&cluster.client(3), id).await;
    cluster.cut_links(&[0, 1], &[3, 4]).await;
    // The old voters could commit this write with the witness.
    let cut_off = cluster.client(0).kv().put(requests::put("key", "v")).await;
    assert!(cut_off.is_err());
    put_until_accepted(&cluster.client(3), "after").await;
}

/// Only the second member reaches a quorum of the new voters, and it hears the leader. The last member is behind, and cannot win.
#[tokio::test]
async fn among_five_voters_a_leader_with_a_held_change_gives_way_to_its_neighbour() {
    let _shared = beside_others().await;
    let (cluster, _) = four_members_and_a_witness().await;
    let members = calls::members(&cluster.client(0)).await;
    let witness = members
        .iter()
        .find(|it| it.peer_urls == [cluster.member(WITNESS).peer_url()]);
    cluster.cut_links(&[0], &[4]).await;
    put_until_accepted(&cluster.client(0), "without the last member").await;
    cluster.member(3).pause();
    let client = cluster.client(0);
    let _any_outcome = calls::try_remove_member(&client, witness.expect("a witness").id).await;
    put_until_accepted(&cluster.client(1), "after").await;
}

async fn comes_to_lead(cluster: &Cluster, index: usize) {
    wait_until("the preferred member leads", async || {
        cluster.leader().await == index
    })
    .await;
}

async fn the_leadership_follows_the_priorities(second: ServerKind) {
    let _shared = beside_others().await;
    let builder = Cluster::builder()
        .kinds(&[Ferrite, second, Ferrite])
        .heartbeat_ms(50)
        .election_ms(500);
    let cluster = builder
        .extra_args_at(0, &["--leader-priority=5"])
        .extra_args_at(2, &["--leader-priority=0"])
        .start()
        .await;
    comes_to_lead(&cluster, 0).await;
    cluster.member(0).terminate().await;
    comes_to_lead(&cluster, 1).await;
    cluster.start_all().await;
    comes_to_lead(&cluster, 0).await;
    let count = cluster.member(0).data_dir().join("member/transfers");
    wait_until("the transfer is counted", async || count.exists()).await;

    // Only the member with the priority 0 has the whole log.
    cluster.member(1).kill9();
    let revision = put_until_accepted(&cluster.client(2), "key").await;
    cluster.member(0).kill9();
    cluster.member(1).start();
    comes_to_lead(&cluster, 1).await;
    assert!(cluster.wait_healthy().await >= revision);
}

#[tokio::test]
async fn the_member_with_the_highest_priority_leads() {
    the_leadership_follows_the_priorities(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_gives_and_takes_the_leadership_by_priority() {
    the_leadership_follows_the_priorities(Etcd).await;
}
