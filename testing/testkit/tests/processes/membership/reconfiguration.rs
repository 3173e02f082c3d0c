//! Membership changes as operators make them: one at a time, in a running cluster, through any member.

use std::time::{Duration, Instant};

use ferrite_testkit::calls::{client_with_timeout, error_text};
use ferrite_testkit::{
    Client, Cluster, ServerKind, WAIT_TIMEOUT, Workload, calls, eventually, pb, requests,
    wait_until,
};
use tonic::Code;

use crate::durability::failpoints;
use crate::limits::fairness::patient;
use crate::replication::lagging_stages::with_failpoints;
use crate::support::wire;
use crate::{STABLE_ELECTION_MS, beside_others, http_get, put};

/// How long the members must have been connected before another may join.
const CONNECTED: Duration = Duration::from_secs(5);

/// A client of one member with a short timeout.
fn hasty(cluster: &Cluster, index: usize) -> Client {
    client_with_timeout(cluster.member(index).endpoint(), Duration::from_secs(2))
}

/// The member list as one member has it: a cluster of two whose second member has not started yet has no quorum.
async fn listed(client: &Client) -> Vec<pb::Member> {
    let request = pb::MemberListRequest {
        linearizable: false,
    };
    eventually("members are listed", WAIT_TIMEOUT, async || {
        let list = client.cluster().member_list(request).await.ok()?;
        Some(list.into_inner().members)
    })
    .await
}

async fn id_of(cluster: &Cluster, through: usize, index: usize) -> Option<u64> {
    let url = cluster.member(index).peer_url();
    let members = listed(&hasty(cluster, through)).await;
    let found = (members.iter()).find(|member| member.peer_urls.iter().any(|own| own == url));
    found.map(|member| member.id)
}

/// Starts a cluster with the first members only.
pub(super) async fn found(cluster: &Cluster, count: usize) -> Vec<usize> {
    let live: Vec<usize> = (0..count).collect();
    for index in &live {
        let founders = cluster.initial_cluster(&live);
        cluster.member(*index).start_once_with(&[founders]);
    }
    for index in &live {
        cluster.member(*index).ready(WAIT_TIMEOUT).await;
    }
    live
}

/// Adds a member through a running one, as soon as the cluster allows it; returns its ID.
pub(super) async fn add(cluster: &Cluster, live: &[usize], index: usize, is_learner: bool) -> u64 {
    let client = hasty(cluster, live[0]);
    let request = pb::MemberAddRequest {
        peer_urls: Vec::from([cluster.member(index).peer_url().to_owned()]),
        is_learner,
    };
    eventually("a member may come", WAIT_TIMEOUT, async || {
        match client.cluster().member_add(request.clone()).await {
            Ok(_) => Some(()),
            // An earlier attempt succeeded, but its answer was lost.
            Err(status) if error_text(&status).contains("already exists") => Some(()),
            Err(_) => None,
        }
    })
    .await;
    let id = id_of(cluster, live[0], index).await;
    id.expect("the new member is listed")
}

/// Starts an added member with an empty data directory.
async fn join(cluster: &Cluster, live: &mut Vec<usize>, index: usize) {
    add(cluster, live, index, false).await;
    // The new member takes the list of the first member that answers. A single member has lost its quorum.
    if live.len() > 1 {
        cluster.wait_healthy().await;
    }
    live.push(index);
    let member = cluster.member(index);
    if member.data_dir().exists() {
        std::fs::remove_dir_all(member.data_dir()).expect("the folder can be removed");
    }
    let all = cluster.initial_cluster(live);
    member.start_once_with(&[all, "--initial-cluster-state=existing".to_owned()]);
    member.ready(WAIT_TIMEOUT).await;
}

/// Removes a member through another one, and waits until its process has ended normally.
async fn leave(cluster: &Cluster, live: &mut Vec<usize>, index: usize) {
    live.retain(|other| *other != index);
    let id = id_of(cluster, live[0], index).await.expect("a member");
    let client = hasty(cluster, live[0]);
    let asked = Instant::now();
    eventually(
        "a member may go",
        WAIT_TIMEOUT,
        async || match calls::try_remove_member(&client, id).await {
            Ok(_) => Some(()),
            Err(status) if error_text(&status).contains("member not found") => Some(()),
            Err(_) => None,
        },
    )
    .await;
    let status = cluster.member(index).exit(WAIT_TIMEOUT).await;
    assert_eq!(status.code(), Some(0), "member {index}");
    assert!(
        asked.elapsed() >= Duration::from_secs(1),
        "{:?}",
        asked.elapsed()
    );
    let said = "the member has been permanently removed from the cluster";
    assert!(cluster.member(index).logs(said));
}

/// Grows a cluster from one to three to five members, shrinks it to three, replaces each of these, and shrinks it
/// to one. Clients write and read all the time.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_shrinks_and_is_replaced_under_load() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(5).build();
    let live = &mut found(&cluster, 1).await;
    let load = Workload::new()
        .writers(3)
        .readers(1)
        .pause(Duration::from_millis(5))
        .start(&cluster);
    load.wait_for(20).await;
    for index in 1..5 {
        join(&cluster, live, index).await;
        load.wait_for(20).await;
    }
    // Adding a member requires a quorum of the enlarged cluster, here four of six.
    let absent = (cluster.leader().await + 1) % 5;
    cluster.member(absent).kill9();
    let others: Vec<usize> = (live.iter().copied())
        .filter(|index| *index != absent)
        .collect();
    let request = requests::add_learner("http://127.0.0.1:1");
    let client = hasty(&cluster, others[0]);
    let added = eventually("another may come", WAIT_TIMEOUT, async || {
        client.cluster().member_add(request.clone()).await.ok()
    })
    .await;
    let id = added.into_inner().member.expect("a member").id;
    let removal = pb::MemberRemoveRequest { id };
    eventually("and go", WAIT_TIMEOUT, async || {
        client.cluster().member_remove(removal).await.ok()
    })
    .await;
    cluster.member(absent).start();
    cluster.member(absent).ready(WAIT_TIMEOUT).await;

    for index in [0, 1] {
        leave(&cluster, live, index).await;
        load.wait_for(20).await;
    }
    for (old, new) in [(2, 0), (3, 1), (4, 2)] {
        join(&cluster, live, new).await;
        leave(&cluster, live, old).await;
        load.wait_for(20).await;
    }
    assert_eq!(*live, [0, 1, 2]);
    let history = load.stop().await;
    history.check(&cluster).await;
    for index in [2, 1] {
        leave(&cluster, live, index).await;
    }
    history.check(&cluster).await;
    put(&cluster.client(0), "after", "v").await;
    assert_eq!(listed(&cluster.client(0)).await.len(), 1);
}

/// CL-03: a member counts as connected only after five seconds.
async fn five_seconds(kind: ServerKind) {
    let cluster = Cluster::builder().kinds(&[kind; 3]).start().await;
    let leader = cluster.leader().await;
    let back = (leader + 1) % 3;
    let client = hasty(&cluster, leader);
    let url = |port: u16| Vec::from([format!("http://127.0.0.1:{port}")]);
    let try_to_add = async |peer_urls: Vec<String>, is_learner| {
        let request = pb::MemberAddRequest {
            peer_urls,
            is_learner,
        };
        let answer = client.cluster().member_add(request).await;
        answer.map_err(|status| error_text(&status))
    };
    cluster.member(back).kill9();
    for is_learner in [false, true] {
        eventually(
            "the loss of a member is noticed",
            WAIT_TIMEOUT,
            async || match try_to_add(url(1), is_learner).await {
                Err(why) => (why == "etcdserver: unhealthy cluster").then_some(()),
                Ok(_) => panic!("{kind:?}: a member came to a cluster that had lost one"),
            },
        )
        .await;
    }
    let since = Instant::now();
    cluster.member(back).start();
    eventually("it may come", WAIT_TIMEOUT, async || {
        match try_to_add(url(1), false).await {
            Ok(_) => Some(()),
            Err(why) => {
                assert_eq!(why, "etcdserver: unhealthy cluster", "{kind:?}");
                None
            }
        }
    })
    .await;
    assert!(
        since.elapsed() >= CONNECTED,
        "{kind:?}: {:?}",
        since.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn adding_a_member_needs_peers_connected_for_five_seconds() {
    let _turn = beside_others().await;
    tokio::join!(
        five_seconds(ServerKind::Ferrite),
        five_seconds(ServerKind::Etcd)
    );
}

/// CL-05: any member can take the request; the leader decides.
async fn promoted(kinds: [ServerKind; 4], leader: usize, asked: usize) {
    let cluster = Cluster::builder()
        .election_ms(STABLE_ELECTION_MS)
        .kinds(&kinds)
        .build();
    let live = &mut found(&cluster, 3).await;
    cluster.move_leader(leader).await;
    let id = add(&cluster, &[leader], 3, true).await;
    let client = hasty(&cluster, asked);
    let promotion = pb::MemberPromoteRequest { id };
    let refused = client.cluster().member_promote(promotion).await;
    assert_eq!(
        refused
            .map_err(|status| error_text(&status))
            .err()
            .as_deref(),
        Some("etcdserver: can only promote a learner member which is in sync with leader")
    );
    let unknown = pb::MemberPromoteRequest { id: 404 };
    let refused = client.cluster().member_promote(unknown).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::NotFound, "etcdserver: member not found")
    );
    // The learner takes the list of the first member that answers.
    cluster.wait_healthy().await;
    live.push(3);
    let all = cluster.initial_cluster(live);
    let learner = cluster.member(3);
    learner.start_once_with(&[all, "--initial-cluster-state=existing".to_owned()]);
    learner.ready(WAIT_TIMEOUT).await;
    let answer = eventually(
        "the learner has caught up",
        WAIT_TIMEOUT,
        async || match client.cluster().member_promote(promotion).await {
            Ok(answer) => Some(answer.into_inner()),
            Err(status) => {
                assert!(error_text(&status).contains("in sync"), "{status:?}");
                None
            }
        },
    )
    .await;
    let header = answer.header.expect("a header");
    assert_eq!(header.revision, 0, "CL-08");
    let voters = answer.members.iter().filter(|member| !member.is_learner);
    assert_eq!(voters.count(), 4);
    assert_eq!(cluster.leader().await, leader);
    // The leader first checks the progress, also that of a voter.
    let again = eventually("the new voter is in sync", WAIT_TIMEOUT, async || {
        let again = client.cluster().member_promote(promotion).await;
        let text = error_text(&again.expect_err("it is a voter"));
        (!text.contains("in sync")).then_some(text)
    })
    .await;
    assert_eq!(again, "etcdserver: can only promote a learner member");
    cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_is_promoted_through_a_follower() {
    let _turn = beside_others().await;
    promoted([ServerKind::Ferrite; 4], 0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_learner_is_promoted_through_a_follower_in_a_mixed_cluster() {
    let _turn = beside_others().await;
    let [ferrite, etcd] = [ServerKind::Ferrite, ServerKind::Etcd];
    tokio::join!(
        promoted([ferrite, etcd, ferrite, ferrite], 0, 1),
        promoted([ferrite, etcd, ferrite, ferrite], 1, 0)
    );
}

/// The promotion is held until the learner has stored it. The learner answers heartbeats meanwhile, so the leader keeps its term.
#[tokio::test(flavor = "multi_thread")]
async fn beside_a_witness_a_leader_waits_for_the_slow_learner_that_it_promotes() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[
            ServerKind::Ferrite,
            ServerKind::Ferrite,
            ServerKind::Witness,
            ServerKind::Ferrite,
        ])
        .sync_time(Duration::ZERO)
        .extra_args(&["--strict-reconfig-check=false"])
        .build();
    found(&cluster, 3).await;
    cluster.move_leader(0).await;
    let id = add(&cluster, &[0], 3, true).await;
    let learner = cluster.member(3);
    learner.start_once_with(&["--initial-cluster-state=existing".into()]);
    learner.ready(WAIT_TIMEOUT).await;
    let client = patient(&cluster, 0);
    let term = async || client.status().await.expect("a status").raft_term;
    let before = term().await;
    learner.set_sync_time(Duration::from_secs(5));
    cluster.member(1).kill9();
    let promotion = pb::MemberPromoteRequest { id };
    let promoted = client.cluster().member_promote(promotion).await;
    promoted.expect("a promotion");
    assert_eq!(term().await, before);
}

/// The leader has committed a promotion, and has not applied it. It then hands over or is killed. A killed one was asked through a follower.
async fn promotion_outlives_its_leader(is_killed: bool) {
    let cluster = with_failpoints(3).election_ms(STABLE_ELECTION_MS).build();
    found(&cluster, 2).await;
    cluster.move_leader(0).await;
    let id = add(&cluster, &[0], 2, true).await;
    cluster
        .member(2)
        .start_once_with(&["--initial-cluster-state=existing".into()]);
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    let target_id = cluster.link(1, 1).await.from_id;
    let address = failpoints::address(cluster.member(0)).await;
    failpoints::set(&address, "beforeApplyOneConfChange", r#"1*sleep("3s")"#);

    let client = patient(&cluster, usize::from(is_killed));
    let promotion = eventually("the learner is in sync", WAIT_TIMEOUT, async || {
        let answer = client
            .cluster()
            .member_promote(pb::MemberPromoteRequest { id })
            .await;
        let is_early = (answer.as_ref()).is_err_and(|it| it.message().contains("in sync"));
        (!is_early).then_some(answer)
    });
    let handover = async {
        eventually("the follower has applied it", WAIT_TIMEOUT, async || {
            let members = calls::members(&cluster.client(1)).await;
            members.iter().all(|it| !it.is_learner).then_some(())
        })
        .await;
        if is_killed {
            return cluster.member(0).kill9();
        }
        let _maybe_late = client
            .maintenance()
            .move_leader(pb::MoveLeaderRequest { target_id })
            .await;
    };
    let (answer, ()) = tokio::join!(promotion, handover);
    answer.expect("the promotion");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_promotion_succeeds_although_its_leader_is_replaced_before_it_has_applied_it() {
    let _turn = beside_others().await;
    for is_killed in [false, true] {
        promotion_outlives_its_leader(is_killed).await;
    }
}

/// A follower of etcd repeats its request after a lost connection, and passes a refusal on to its client.
async fn repeat_forwarded_promotion(flags: &[&str]) {
    let builder = Cluster::builder().members(3).election_ms(5_000);
    let cluster = builder.extra_args(flags).build();
    found(&cluster, 2).await;
    cluster.move_leader(0).await;
    let id = add(&cluster, &[0], 2, true).await;
    let (leader, voter, learner) = (cluster.member(0), cluster.member(1), cluster.member(2));
    learner.start_once_with(&["--initial-cluster-state=existing".into()]);
    learner.ready(WAIT_TIMEOUT).await;
    voter.pause();

    let path = format!("/members/promote/{id}");
    let forward = async || {
        wire::asked(leader.peer_url(), "POST", &path, "")
            .await
            .status
    };
    let first = eventually("the promotion succeeds", WAIT_TIMEOUT, async || {
        forward().await.contains("200").then_some(())
    });
    let repetition = async {
        wait_until("the first attempt is in progress", async || {
            let page = http_get(leader.endpoint(), "/metrics").await;
            page.contains("\netcd_server_proposals_pending 1\n")
        })
        .await;
        let mut repeated = std::pin::pin!(forward());
        let early = tokio::time::timeout(Duration::from_secs(1), &mut repeated).await;
        assert!(early.is_err(), "an answer without a quorum: {early:?}");
        voter.resume();
        repeated.await
    };
    let ((), status) = tokio::join!(first, repetition);
    assert_eq!(status, "HTTP/1.1 200 OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repetition_of_a_forwarded_promotion_that_is_in_progress_succeeds() {
    let _turn = beside_others().await;
    tokio::join!(
        repeat_forwarded_promotion(&[]),
        repeat_forwarded_promotion(&["--hold-cluster-version=3.6"])
    );
}

/// Clients take `no leader` for proof that a write was not executed.
#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_without_a_response_from_the_leader_times_out() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).relayed(Duration::ZERO);
    let cluster = builder.start().await;
    cluster.move_leader(0).await;
    cluster.wait_healthy().await;
    cluster.relays().lose_responses_to(b"/members/promote");
    let mut follower = patient(&cluster, 1).cluster();
    let promotion = follower.member_promote(pb::MemberPromoteRequest { id: 7 });
    let leader_is_lost = async {
        wait_until("the leader has got the request", async || {
            let page = http_get(cluster.member(0).endpoint(), "/metrics").await;
            page.contains("etcd_server_learner_promote_failures{")
        })
        .await;
        cluster.member(0).kill9();
        cluster.member(2).kill9();
    };
    let (answer, ()) = tokio::join!(promotion, leader_is_lost);
    let error = answer.expect_err("no answer");
    assert_eq!(error.message(), "etcdserver: request timed out");
}

/// etcd 3.6 lists a learner as a voter after an update that states no role. It would refuse to apply the promotion, and count a
/// smaller quorum from then on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_36_DIR"]
async fn etcd_3_6_counts_a_learner_that_it_has_updated_before_the_promotion() {
    use ServerKind::{Etcd36, Ferrite};
    let _turn = beside_others().await;
    let builder = Cluster::builder().election_ms(STABLE_ELECTION_MS);
    let cluster = builder.kinds(&[Ferrite, Ferrite, Etcd36, Ferrite]).build();
    found(&cluster, 3).await;
    cluster.move_leader(0).await;
    let id = add(&cluster, &[0], 3, true).await;
    cluster.wait_healthy().await;
    let flags = [
        cluster.initial_cluster(&[0, 1, 2, 3]),
        "--initial-cluster-state=existing".to_owned(),
    ];
    cluster.member(3).start_once_with(&flags);
    cluster.member(3).ready(WAIT_TIMEOUT).await;

    let peer_urls = vec![cluster.member(3).peer_url().to_owned()];
    let update = pb::MemberUpdateRequest { id, peer_urls };
    let refused = cluster
        .client(1)
        .cluster()
        .member_update(update.clone())
        .await;
    assert!(error_text(&refused.unwrap_err()).contains("a learner cannot be updated"));
    let updated = cluster.client(2).cluster().member_update(update).await;
    updated.expect("an update");
    cluster.member(2).kill9();
    eventually("the learner is promoted", WAIT_TIMEOUT, async || {
        let promotion = pb::MemberPromoteRequest { id };
        cluster
            .client(0)
            .cluster()
            .member_promote(promotion)
            .await
            .ok()
    })
    .await;
    cluster.member(2).start();
    // Only a promotion that etcd accepts makes its raft log a configuration with four voters.
    let has_four_voters = |line: &str| {
        let voters = (line.split_once("switched to configuration voters=("))
            .and_then(|(_, rest)| rest.split_once(')'));
        voters.is_some_and(|(ids, _)| ids.split(' ').count() == 4)
    };
    eventually("etcd counts four voters", WAIT_TIMEOUT, async || {
        cluster
            .member(2)
            .log()
            .lines()
            .any(has_four_voters)
            .then_some(())
    })
    .await;
}

/// CL-06, CL-08.
async fn updated(kind: ServerKind) {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = cluster.client(0);
    put(&client, "k", "v").await;
    let update = async |id: u64, urls: &[&str]| {
        let request = pb::MemberUpdateRequest {
            id,
            peer_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
        };
        // etcd never answers a membership change that comes too soon after another (CL-11).
        let answer = eventually("an update is answered", WAIT_TIMEOUT, async || {
            let call = async { client.cluster().member_update(request.clone()).await };
            tokio::time::timeout(Duration::from_secs(4), call)
                .await
                .ok()
        })
        .await;
        let answer = answer.map_err(|status| error_text(&status))?.into_inner();
        assert_eq!(answer.header.expect("a header").revision, 0, "{kind:?}");
        Ok::<_, String>(answer.members)
    };
    let id = listed(&client).await[0].id;
    let urls = ["no URL at all", ":::", "ftp://x"];
    if kind == ServerKind::Ferrite {
        let refusal = "etcdserver: given member URLs are invalid";
        for urls in [&urls[..], &[], &["http://[127.0.0.1]:1"]] {
            assert_eq!(update(id, urls).await, Err(refusal.to_owned()), "{urls:?}");
        }
        let request = requests::add_learner("http://[127.0.0.1]:1");
        let added = client.cluster().member_add(request).await;
        assert_eq!(error_text(&added.expect_err("an invalid URL")), refusal);
        let members = update(id, &[" http://127.0.0.1:2 "]).await.expect("a URL");
        assert_eq!(members[0].peer_urls, ["http://127.0.0.1:2"]);
    } else {
        let members = update(id, &urls).await.expect("etcd checks no syntax");
        assert_eq!(members[0].peer_urls, urls);
    }
    let own = cluster.member(0).peer_url().to_owned();
    let members = update(id, &[&own]).await.expect("the old one again");
    assert_eq!(listed(&client).await, members, "{kind:?}");
    let unknown = update(404, &["http://127.0.0.1:1"]).await;
    assert_eq!(
        unknown,
        Err("etcdserver: member not found".to_owned()),
        "{kind:?}"
    );

    let header = |header: Option<pb::ResponseHeader>| header.expect("a header").revision;
    let request = requests::add_learner("http://127.0.0.1:1");
    let added = client
        .cluster()
        .member_add(request)
        .await
        .expect("a learner");
    let added = added.into_inner();
    let id = added.member.expect("the new one").id;
    let removal = pb::MemberRemoveRequest { id };
    let removed = eventually("it may go again", WAIT_TIMEOUT, async || {
        // etcd never answers a membership change that comes too soon after another (CL-11).
        let call = async { client.cluster().member_remove(removal).await };
        tokio::time::timeout(Duration::from_secs(4), call)
            .await
            .ok()?
            .ok()
    })
    .await;
    let list = calls::try_linearizable_members(&client)
        .await
        .expect("a list");
    assert_eq!(
        [
            header(added.header),
            header(removed.into_inner().header),
            header(list.into_inner().header)
        ],
        [0; 3],
        "{kind:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn member_update_returns_no_revision_and_only_etcd_accepts_invalid_urls() {
    let _turn = beside_others().await;
    updated(ServerKind::Ferrite).await;
    updated(ServerKind::Etcd).await;
}

/// When a member of etcd takes an invalid peer URL for itself, the other members of an etcd cluster end at once. Ferrite's
/// continue, and reach the member again after the URL is corrected.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn an_invalid_peer_url_affects_only_its_member() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .election_ms(STABLE_ELECTION_MS)
        .kinds(&[ServerKind::Ferrite, ServerKind::Ferrite, ServerKind::Etcd])
        .start()
        .await;
    let (leader, concerned) = (0, 2);
    cluster.move_leader(leader).await;
    let client = cluster.client(leader);
    let id = id_of(&cluster, leader, concerned).await.expect("a member");
    let update = async |at: usize, url: &str| {
        let peer_urls = Vec::from([url.to_owned()]);
        let request = pb::MemberUpdateRequest { id, peer_urls };
        cluster
            .client(at)
            .cluster()
            .member_update(request)
            .await
            .expect("an update");
    };
    update(concerned, "no URL at all").await;
    for n in 0..20 {
        put(&client, &format!("k{n}"), "v").await;
    }
    update(leader, cluster.member(concerned).peer_url()).await;
    cluster.wait_healthy().await;
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_gets_its_snapshot_although_the_leader_rarely_commits_its_database() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(2).extra_args(&[
        "--backend-batch-interval=1h",
        "--snapshot-count=10",
        "--snapshot-catchup-entries=1",
    ]);
    let cluster = builder.build();
    let live = &mut found(&cluster, 1).await;
    for number in 0..50 {
        put(&cluster.client(0), "key", &number.to_string()).await;
    }
    // A stop commits the database, so that the log can be shortened.
    cluster.member(0).terminate().await;
    found(&cluster, 1).await;
    join(&cluster, live, 1).await;
    put(&cluster.client(1), "key", "last").await;
    assert!(cluster.member(1).log().contains("applied snapshot"));
}
