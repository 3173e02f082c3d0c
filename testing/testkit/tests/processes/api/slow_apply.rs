//! What clients see of a member whose apply stage is behind the others, or in the middle of a batch.

use std::time::Duration;

use ferrite_conditions::Link;
use ferrite_proto::authpb::permission::Type;
use ferrite_testkit::{Client, Cluster, WAIT_TIMEOUT, calls, eventually, pb, requests, wait_until};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::durability::failpoints;
use crate::security::auth::{
    CHEAP, add_role, add_user, change_password, grant_role, permit, revoke_role, switch_on, token,
    with_token,
};
use crate::{STABLE_ELECTION_MS, await_cluster_version, beside_others, get, put};

const TTL: i64 = 600;
const FOR_EVER: &str = r#"sleep("600s")"#;

/// Returns three members, the leader and a follower.
pub(super) async fn three_members() -> (Cluster, usize, usize) {
    let builder = Cluster::builder().members(3).partitionable();
    let builder = builder.election_ms(STABLE_ELECTION_MS).extra_args(&[CHEAP]);
    let cluster = builder.variable("GOFAIL_HTTP", "127.0.0.1:0").start().await;
    let leader = cluster.leader().await;
    (cluster, leader, (leader + 1) % 3)
}

/// Sets what a member does before each entry.
pub async fn before_entries(cluster: &Cluster, member: usize, terms: &str) {
    let address = failpoints::address(cluster.member(member)).await;
    failpoints::set(&address, "beforeApplyOneEntryNormal", terms);
}

/// Holds the leader's apply stage at a put through `follower`, until the next call of [`before_entries`]. The entries that are
/// committed meanwhile form one batch.
async fn hold_apply_stage(cluster: &Cluster, leader: usize, follower: &Client) {
    cluster
        .member(leader)
        .await_log("cluster version is updated")
        .await;
    put(&cluster.client(leader), "applied", "v").await;
    before_entries(cluster, leader, "pause").await;
    put(follower, "first", "v").await;
}

/// Returns the links of a member, which can be cut later when it answers no request for its ID.
async fn links_of(cluster: &Cluster, member: usize) -> Vec<Link> {
    let mut links = Vec::new();
    for other in [1, 2].map(|step| (member + step) % 3) {
        links.push(cluster.link(member, other).await);
        links.push(cluster.link(other, member).await);
    }
    links
}

pub async fn renew(client: &Client, id: i64) -> Result<i64, Status> {
    let request = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let mut responses = client.lease().lease_keep_alive(request).await?.into_inner();
    Ok(responses.message().await?.expect("a response").ttl)
}

async fn time_to_live(client: &Client, id: i64) -> Result<i64, Status> {
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    let response = client.lease().lease_time_to_live(request).await?;
    Ok(response.into_inner().ttl)
}

/// Returns the first answer to a renewal. A member that is far behind may fail before.
async fn renewed_ttl(client: &Client, id: i64) -> i64 {
    let answer = async || renew(client, id).await.ok();
    eventually("the renewal is answered", WAIT_TIMEOUT, answer).await
}

/// Waits until the store of a member has this key.
async fn wait_for_key(client: &Client, key: &str) {
    wait_until("the key is applied", async || {
        let found = calls::range(client, requests::serializable_get(key)).await;
        !found.kvs.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn renewals_follow_what_a_follower_has_acknowledged() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (slow, quick) = (cluster.client(leader), cluster.client(follower));
    before_entries(&cluster, leader, r#"sleep("300ms")"#).await;
    for (id, client) in [(1, &slow), (2, &quick)] {
        calls::grant(&quick, id, TTL).await;
        assert_eq!(renewed_ttl(client, id).await, TTL);
        calls::revoke(&quick, id).await;
        assert_eq!(renewed_ttl(client, id).await, 0);
    }
    // A lease that the leader knows waits for no entry.
    calls::grant(&slow, 3, TTL).await;
    before_entries(&cluster, leader, FOR_EVER).await;
    put(&quick, "k", "v").await;
    for client in [&slow, &quick] {
        assert_eq!(renew(client, 3).await.expect("a renewal"), TTL);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_lease_has_its_deadline_in_the_middle_of_a_batch() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (slow, quick) = (cluster.client(leader), cluster.client(follower));
    hold_apply_stage(&cluster, leader, &quick).await;
    calls::grant(&quick, 1, TTL).await;
    put(&quick, "granted", "v").await;
    put(&quick, "never applied", "v").await;
    before_entries(&cluster, leader, &format!("2*off->{FOR_EVER}")).await;
    wait_for_key(&slow, "granted").await;
    assert_eq!(renew(&slow, 1).await.expect("a renewal"), TTL);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn clients_are_answered_in_the_middle_of_a_batch() {
    let _turn = beside_others().await;
    // A quick grant is followed by a deletion, and a slow put by another put.
    for (is_grant, before_each) in [(true, "off"), (false, r#"sleep("20ms")"#)] {
        let (cluster, leader, follower) = three_members().await;
        let (slow, quick) = (cluster.client(leader), cluster.client(follower));
        hold_apply_stage(&cluster, leader, &quick).await;
        let before = calls::status(&quick).await.raft_index;
        let call = tokio::spawn(async move {
            match is_grant {
                true => calls::grant(&slow, 1, TTL).await,
                false => put(&slow, "second", "v").await,
            }
        });
        wait_until("it is committed", async || {
            calls::status(&quick).await.raft_index > before
        })
        .await;
        match is_grant {
            true => calls::delete(&quick, "never applied").await,
            false => _ = put(&quick, "never applied", "v").await,
        }
        before_entries(&cluster, leader, &format!("1*{before_each}->{FOR_EVER}")).await;
        call.await.expect("an answer");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn an_expiry_spares_a_new_lease_with_the_same_id() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3);
    let cluster = builder.variable("GOFAIL_HTTP", "127.0.0.1:0").start().await;
    let leader = cluster.leader().await;
    let (slow, quick) = (cluster.client(leader), cluster.client((leader + 1) % 3));
    calls::grant(&slow, 1, 2).await;
    let overdue = Instant::now() + Duration::from_millis(2_500);
    // The leader finds the lease expired after the first entry, and before the next ones.
    let terms = r#"1*sleep("3500ms")->1*sleep("500ms")"#;
    before_entries(&cluster, leader, terms).await;
    put(&quick, "first", "v").await;
    sleep_until(overdue).await;
    let revoke = pb::LeaseRevokeRequest { id: 1 };
    let _maybe_expired = quick.lease().lease_revoke(revoke).await;
    calls::grant(&quick, 1, TTL).await;
    put(&quick, "granted", "v").await;
    wait_for_key(&slow, "granted").await;
    assert!(time_to_live(&slow, 1).await.expect("an answer") > 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_replaced_during_a_pause_answers_nothing_about_leases() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).partitionable().start().await;
    let leader = cluster.leader().await;
    let (old, other) = (cluster.client(leader), cluster.client((leader + 1) % 3));
    calls::grant(&old, 1, TTL).await;
    let links = links_of(&cluster, leader).await;
    cluster.member(leader).pause();
    cluster.relays().cut(links);
    ferrite_testkit::put_until_accepted(&other, "k").await;
    calls::revoke(&other, 1).await;
    calls::grant(&other, 2, TTL).await;
    cluster.member(leader).resume();
    calls::status(&old).await;
    let asked = async {
        tokio::select! {
            Ok(ttl) = renew(&old, 1) => panic!("TTL {ttl} for a revoked lease"),
            Ok(ttl) = renew(&old, 2) => panic!("TTL {ttl} for an unknown lease"),
            Ok(ttl) = time_to_live(&old, 2) => panic!("{ttl} s remain of an unknown lease"),
            else => {}
        }
    };
    let steps_down = wait_until("the leader steps down", async || {
        calls::status(&old).await.leader == 0
    });
    tokio::select! {
        () = asked => {}
        () = steps_down => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_token_ends_with_its_password_in_the_middle_of_a_batch() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let anonymous = cluster.client(leader);
    let links = links_of(&cluster, follower).await;
    switch_on(&anonymous).await;
    let old = token(&anonymous, "root", "rootpw").await.expect("a token");
    let stale = with_token(&cluster, follower, &old);
    assert_eq!(get(&stale, "k").await, None);

    cluster.relays().cut(links);
    let changed = change_password(&with_token(&cluster, leader, &old), "root", "new").await;
    changed.expect("a new password");
    let new = token(&anonymous, "root", "new").await.expect("a token");
    let root = with_token(&cluster, leader, &new);
    put(&root, "k", "secret").await;
    put(&root, "never applied", "v").await;
    let terms = format!(r#"3*sleep("1ms")->{FOR_EVER}"#);
    before_entries(&cluster, follower, &terms).await;
    cluster.heal();

    let read = async || match stale.kv().range(requests::serializable_get("k")).await {
        Ok(found) => {
            assert_eq!(found.get_ref().kvs, [], "the old token reads a later write");
            false
        }
        Err(status) => status.code() == Code::Unauthenticated,
    };
    wait_until("the old token is refused", read).await;
    let written = stale.kv().put(requests::put("k", "stale")).await;
    assert_eq!(
        written.expect_err("a refusal").code(),
        Code::Unauthenticated
    );
    wait_for_key(&with_token(&cluster, follower, &new), "k").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn an_outdated_token_revokes_no_lease_through_a_follower_that_still_accepts_it() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    // Below version 3.6, a revocation states no auth revision.
    await_cluster_version(cluster.member(follower), "3.7").await;
    let anonymous = cluster.client(leader);
    let (root, _) = root_and_user(&anonymous).await;
    let root = with_token(&cluster, leader, &root);
    add_role(&root, "writer").await.expect("a role");
    permit(&root, "writer", Type::Write, "k", "")
        .await
        .expect("a permission");
    for role in ["writer", "root"] {
        grant_role(&root, "u", role).await.expect("a role");
    }
    let old = token(&anonymous, "u", "pw").await.expect("a token");
    let stale = with_token(&cluster, follower, &old);
    calls::grant(&stale, 1, TTL).await;
    attach(&stale, "k", 1).await;

    // The follower still takes the user for an administrator.
    before_entries(&cluster, follower, r#"1*sleep("2s")"#).await;
    revoke_role(&root, "u", "root").await.expect("a role fewer");
    change_password(&root, "u", "new")
        .await
        .expect("a new password");
    let revoked = stale
        .lease()
        .lease_revoke(pb::LeaseRevokeRequest { id: 1 })
        .await;
    revoked.expect_err("a refusal");
    assert!(get(&root, "k").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn the_status_follows_each_entry_of_a_batch() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (slow, quick) = (cluster.client(follower), cluster.client(leader));
    put(&slow, "first", "v").await;
    let before = calls::status(&slow).await.raft_applied_index;
    cluster.partition(&[follower]).await;
    put(&quick, "k", "v").await;
    let raise = pb::alarm_request::AlarmAction::Activate;
    calls::alarm(&quick, requests::alarm(raise, 1, pb::AlarmType::Nospace)).await;
    calls::delete(&quick, "k").await;
    calls::delete(&quick, "first").await;
    let terms = format!(r#"3*sleep("1ms")->{FOR_EVER}"#);
    before_entries(&cluster, follower, &terms).await;
    cluster.heal();
    wait_until("the status shows three more entries", async || {
        let status = calls::status(&slow).await;
        let has_alarm = status.errors.iter().any(|it| it.contains("NOSPACE"));
        has_alarm && status.raft_applied_index == before + 3
    })
    .await;
}

pub async fn next(responses: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    let response = timeout(WAIT_TIMEOUT, responses.message()).await;
    let response = response.expect("a response in time").expect("no error");
    response.expect("the stream goes on")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn progress_is_not_behind_the_events_that_a_watcher_has_read_from_history() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (slow, quick) = (cluster.client(follower), cluster.client(leader));
    let first = put(&slow, "k", "v").await;
    let (requests, queue) = mpsc::unbounded_channel();
    let send = |request| requests.send(request).expect("an open stream");
    send(requests::watch("other", 0));
    let opened = slow
        .watch()
        .watch(UnboundedReceiverStream::new(queue))
        .await;
    let mut responses = opened.expect("a stream").into_inner();
    assert!(next(&mut responses).await.created);
    let progress = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::ProgressRequest(
            pb::WatchProgressRequest {},
        )),
    };

    cluster.partition(&[follower]).await;
    for key in ["k", "early", "k", "late", "last"] {
        put(&quick, key, "v").await;
    }
    let pause = r#"2*sleep("1ms")->1*sleep("1s")->1*sleep("1ms")->1*sleep("1s")"#;
    before_entries(&cluster, follower, pause).await;
    cluster.heal();
    wait_for_key(&slow, "early").await;
    send(progress);
    wait_for_key(&slow, "late").await;
    send(requests::watch("k", first));
    wait_for_key(&slow, "last").await;

    let mut told = 0;
    loop {
        let response = next(&mut responses).await;
        let revision = response.header.expect("a header").revision;
        if response.events.is_empty() && !response.created {
            let is_behind = response.watch_id == -1 && revision < told;
            assert!(!is_behind, "progress {revision} follows revision {told}");
            return;
        }
        let last = response.events.last().and_then(|it| it.kv.as_ref());
        told = last.map_or(told, |pair| pair.mod_revision);
    }
}

/// Enables authentication. Returns the tokens of root and of a user without rights.
pub(super) async fn root_and_user(anonymous: &Client) -> (String, String) {
    add_user(anonymous, "u", "pw").await.expect("a user");
    switch_on(anonymous).await;
    let root = token(anonymous, "root", "rootpw").await.expect("a token");
    (root, token(anonymous, "u", "pw").await.expect("a token"))
}

pub async fn attach(client: &Client, key: &str, lease: i64) {
    let written = client.kv().put(requests::leased_put(key, "v", lease)).await;
    written.expect("a put");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn an_expiry_spares_a_new_lease_that_follows_a_refused_revocation() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).extra_args(&[CHEAP]);
    let cluster = builder.variable("GOFAIL_HTTP", "127.0.0.1:0").start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let (root, user) = root_and_user(&cluster.client(leader)).await;
    let [slow, quick] = [leader, follower].map(|member| with_token(&cluster, member, &root));
    calls::grant(&slow, 1, 3).await;
    let overdue = Instant::now() + Duration::from_millis(3_500);
    attach(&slow, "old", 1).await;
    // The leader finds the lease expired after the first entry. The refused revocation is the second one.
    let terms = r#"1*sleep("4s")->1*sleep("1s")->1*sleep("300ms")"#;
    before_entries(&cluster, leader, terms).await;
    put(&quick, "first", "v").await;
    sleep_until(overdue).await;
    let revoke = pb::LeaseRevokeRequest { id: 1 };
    let user = with_token(&cluster, follower, &user);
    let refused = user.lease().lease_revoke(revoke).await;
    refused.expect_err("a refusal");
    wait_for_key(&slow, "first").await;
    let _maybe_expired = quick.lease().lease_revoke(revoke).await;
    calls::grant(&quick, 1, TTL).await;
    attach(&quick, "new", 1).await;
    put(&quick, "last", "v").await;
    wait_for_key(&slow, "last").await;
    assert_eq!(get(&slow, "new").await.as_deref(), Some("v"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_watcher_gets_its_previous_value_before_the_batch_reaches_a_compaction() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (slow, quick) = (cluster.client(follower), cluster.client(leader));
    put(&slow, "k", "old").await;
    let create = requests::create_watch(pb::WatchCreateRequest {
        key: "k".into(),
        prev_kv: true,
        ..Default::default()
    });
    let opened = slow.watch().watch(tokio_stream::iter([create])).await;
    let mut responses = opened.expect("a stream").into_inner();
    assert!(next(&mut responses).await.created);
    cluster.partition(&[follower]).await;
    let revision = put(&quick, "k", "new").await;
    calls::delete(&quick, "other").await;
    calls::compact(&quick, revision).await;
    before_entries(
        &cluster,
        follower,
        &format!(r#"1*sleep("0ms")->{FOR_EVER}"#),
    )
    .await;
    cluster.heal();
    let previous = next(&mut responses).await.events.remove(0).prev_kv;
    assert_eq!(previous.expect("a previous value").value, "old");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn the_keys_of_a_lease_are_checked_as_they_are_returned() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (root, user) = root_and_user(&cluster.client(leader)).await;
    calls::grant(&with_token(&cluster, leader, &root), 1, TTL).await;
    before_entries(&cluster, leader, r#"1*sleep("500ms")"#).await;
    attach(&with_token(&cluster, follower, &root), "secret", 1).await;
    let user = with_token(&cluster, leader, &user);
    wait_until("the user is refused", async || {
        let request = pb::LeaseTimeToLiveRequest { id: 1, keys: true };
        let answer = user.lease().lease_time_to_live(request).await;
        answer.expect_err("no keys").code() == Code::PermissionDenied
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_slow_leader_has_the_rights_and_leases_that_a_follower_has_acknowledged() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let anonymous = cluster.client(leader);
    let (root, _) = root_and_user(&anonymous).await;
    let [slow, quick] = [leader, follower].map(|member| with_token(&cluster, member, &root));
    let pause = r#"1*sleep("500ms")"#;
    before_entries(&cluster, leader, pause).await;
    calls::grant(&quick, 1, TTL).await;
    let listed = slow.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
    let leases = listed.expect("a list").into_inner().leases.len();

    before_entries(&cluster, leader, pause).await;
    change_password(&quick, "root", "new")
        .await
        .expect("a new password");
    let watch = async {
        let create = tokio_stream::iter([requests::watch("k", 0)]);
        let opened = slow.watch().watch(create).await;
        next(&mut opened.expect("a stream").into_inner()).await
    };
    let (watched, added) = tokio::join!(watch, add_user(&slow, "other", "pw"));
    let refusal = added.err().map(|status| status.code());
    assert_eq!(
        (leases, watched.canceled, refusal),
        (1, true, Some(Code::Unauthenticated))
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_leader_has_the_rights_of_the_snapshot_that_it_is_installing() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).partitionable();
    let builder = builder.snapshot_count(10).catchup_entries(2);
    let builder = builder.election_ms(STABLE_ELECTION_MS).extra_args(&[CHEAP]);
    let cluster = builder.variable("GOFAIL_HTTP", "127.0.0.1:0").start().await;
    cluster.move_leader(0).await;
    let target_id = cluster.link(1, 1).await.from_id;
    let links = links_of(&cluster, 1).await;
    let address = failpoints::address(cluster.member(1)).await;
    failpoints::set(&address, "applyBeforeOpenSnapshot", r#"1*sleep("3s")"#);
    cluster.relays().cut(links);
    switch_on(&cluster.client(0)).await;
    let root = token(&cluster.client(0), "root", "rootpw").await;
    let root = with_token(&cluster, 0, &root.expect("a token"));
    for _ in 0..100 {
        put(&root, "key", "value").await;
    }
    cluster.heal();
    cluster.member(1).await_log("applying snapshot").await;
    let request = pb::MoveLeaderRequest { target_id };
    (root.maintenance().move_leader(request).await).expect("a transfer");
    let create = tokio_stream::iter([requests::watch("key", 0)]);
    let opened = cluster.client(1).watch().watch(create).await;
    assert!(
        next(&mut opened.expect("a stream").into_inner())
            .await
            .canceled
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_answers_no_renewal() {
    let _turn = beside_others().await;
    let (cluster, leader, _) = three_members().await;
    let client = cluster.client(leader);
    calls::grant(&client, 1, TTL).await;
    cluster.partition(&[leader]).await;
    let answer = timeout(Duration::from_millis(500), renew(&client, 1)).await;
    assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");
    cluster.heal();
    assert_eq!(renewed_ttl(&client, 1).await, TTL);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_slow_leader_refuses_an_anonymous_client_once_a_follower_has_enabled_authentication() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    before_entries(&cluster, leader, r#"sleep("300ms")"#).await;
    switch_on(&cluster.client(follower)).await;
    let anonymous = cluster.client(leader);
    let (mut maintenance, mut leases) = (anonymous.maintenance(), anonymous.lease());
    let (snapshot, granted) = tokio::join!(
        async {
            maintenance
                .snapshot(pb::SnapshotRequest {})
                .await?
                .into_inner()
                .message()
                .await
        },
        leases.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: TTL })
    );
    assert!(snapshot.is_err() && granted.is_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn refused_revocations_do_not_keep_a_lease_alive() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).extra_args(&[CHEAP]);
    let cluster = builder.variable("GOFAIL_HTTP", "127.0.0.1:0").start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let (root, user) = root_and_user(&cluster.client(leader)).await;
    let [root, user] = [root, user].map(|token| with_token(&cluster, follower, &token));
    calls::grant(&root, 1, 4).await;
    attach(&root, "key", 1).await;
    // The follower answers each revocation before the leader has applied it, so the leader always has one to apply.
    let address = failpoints::address(cluster.member(leader)).await;
    failpoints::set(&address, "walBeforeSync", r#"sleep("200ms")"#);
    let refused = tokio::spawn(async move {
        loop {
            let revoke = pb::LeaseRevokeRequest { id: 1 };
            let _refused = user.lease().lease_revoke(revoke).await;
        }
    });
    wait_until("the lease expires", async || {
        get(&root, "key").await.is_none()
    })
    .await;
    refused.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_slow_leader_renews_leases_during_a_change_of_roles_and_saves_what_is_acknowledged() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (slow, quick) = (cluster.client(leader), cluster.client(follower));
    calls::grant(&slow, 1, TTL).await;
    before_entries(&cluster, leader, r#"1*sleep("500ms")"#).await;
    put(&quick, "key", "an acknowledged value").await;
    let snapshot = crate::maintenance::slow_disks::save_snapshot(&slow).await;
    assert!(snapshot.windows(12).any(|it| it == b"acknowledged"));

    before_entries(&cluster, leader, r#"1*sleep("1500ms")"#).await;
    calls::grant(&quick, 2, TTL).await;
    assert_eq!(renew(&slow, 2).await.ok(), Some(TTL));

    before_entries(&cluster, leader, r#"1*sleep("10m")"#).await;
    add_user(&quick, "u", "pw").await.expect("a user");
    assert_eq!(renew(&slow, 1).await.ok(), Some(TTL));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_forwarded_renewal_gets_its_answer_from_a_leader_that_stays_two_seconds_behind() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let quick = cluster.client(follower);
    before_entries(&cluster, leader, r#"sleep("500ms")"#).await;
    for _ in 0..4 {
        put(&quick, "k", "v").await;
    }
    let keeps_it_behind = async {
        let mut pace = tokio::time::interval(Duration::from_millis(500));
        loop {
            pace.tick().await;
            put(&quick, "k", "v").await;
        }
    };
    tokio::select! {
        () = keeps_it_behind => {}
        answer = renew(&quick, 1) => assert_eq!(answer.ok(), Some(0)),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_renewal_at_a_slow_leader_waits_for_the_grant_and_not_for_later_entries() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (slow, quick) = (cluster.client(leader), cluster.client(follower));
    before_entries(&cluster, leader, r#"sleep("1s")"#).await;
    for _ in 0..3 {
        put(&quick, "k", "v").await;
    }
    calls::grant(&quick, 1, TTL).await;
    // The leader needs longer for these than a request may take.
    for _ in 0..30 {
        put(&quick, "k", "v").await;
    }
    // Each renewal of a missing lease occupies one of the follower's requests until the leader has applied everything.
    let mut blocked = JoinSet::new();
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..8 {
        pace.tick().await;
        let quick = quick.clone();
        blocked.spawn(async move { renew(&quick, 404).await });
    }
    let (local, forwarded) = tokio::join!(renew(&slow, 1), renew(&quick, 1));
    assert_eq!([local.ok(), forwarded.ok()], [Some(TTL); 2]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn each_lease_expires_once_while_its_leader_is_a_minute_behind() {
    const LEASES: i64 = 30;
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let quick = cluster.client(follower);
    let leader_id = calls::status(&quick).await.leader;
    // Two groups of leases expire together, and the last lease over a request timeout later.
    let mut grants = JoinSet::new();
    for id in 1..=LEASES {
        let (slow, ttl) = (cluster.client(leader), if id < LEASES { 6 } else { 21 });
        grants.spawn(async move { calls::grant(&slow, id, ttl).await });
    }
    grants.join_all().await;
    before_entries(&cluster, leader, r#"sleep("1s")"#).await;
    for _ in 0..70 {
        put(&quick, "k", "v").await;
    }
    let last_put = calls::status(&quick).await.raft_index;
    wait_until("all leases have ended", async || {
        let listed = quick.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
        listed.is_ok_and(|it| it.get_ref().leases.is_empty())
    })
    .await;
    let status = calls::status(&quick).await;
    assert_eq!(status.leader, leader_id);
    let revocations = status.raft_index - last_put;
    assert!(
        revocations <= LEASES.unsigned_abs(),
        "{revocations} entries"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_stream_goes_on_renewing_behind_a_renewal_that_waits() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let slow = cluster.client(leader);
    calls::grant(&slow, 1, TTL).await;
    before_entries(&cluster, leader, r#"1*sleep("10m")"#).await;
    put(&cluster.client(follower), "k", "v").await;
    let (requests, receiver) = tokio::sync::mpsc::channel(1);
    let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let mut leases = slow.lease();
    let _responses = tokio::spawn(async move { leases.lease_keep_alive(stream).await });
    let renewed = async || {
        let metrics = crate::http_get(cluster.member(leader).endpoint(), "/metrics").await;
        let mut values = metrics
            .lines()
            .filter_map(|it| it.strip_prefix("etcd_debugging_lease_renewed_total "));
        values.next().and_then(|it| it.parse::<usize>().ok())
    };
    // The first lease does not exist. A round trip on the same connection separates the later renewals.
    for id in [2].into_iter().chain([1; 40]) {
        let request = pb::LeaseKeepAliveRequest { id };
        requests.send(request).await.expect("an open stream");
        calls::range(&slow, requests::serializable_get("k")).await;
    }
    wait_until("each renewal has taken effect", async || {
        renewed().await == Some(40)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn renewals_that_wait_for_a_slow_leader_delay_no_others() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let quick = cluster.client(follower);
    calls::grant(&cluster.client(leader), 1, TTL).await;
    before_entries(&cluster, leader, r#"1*sleep("10m")"#).await;
    let mut waiting = tokio::task::JoinSet::new();
    for id in 2..10 {
        calls::grant(&quick, id, TTL).await;
        let client = quick.clone();
        waiting.spawn(async move { renew(&client, id).await });
    }
    // The others fail after the request timeout. Behind them, each of these would take a second.
    for _ in 0..30 {
        assert_eq!(renewed_ttl(&quick, 1).await, TTL);
    }
    assert!(waiting.try_join_next().is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_slow_follower_forwards_the_renewal_of_a_lease_that_it_has_not_applied() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let (root, _) = root_and_user(&cluster.client(follower)).await;
    let [quick, slow] = [leader, follower].map(|member| with_token(&cluster, member, &root));
    before_entries(&cluster, follower, r#"1*sleep("10m")"#).await;
    calls::grant(&quick, 1, TTL).await;
    put(&quick, "later", "v").await;
    assert_eq!(renew(&slow, 1).await.ok(), Some(TTL));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_cannot_check_a_new_token_does_not_deny_a_watcher() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).partitionable();
    let cluster = builder
        .election_ms(1_000)
        .extra_args(&[CHEAP])
        .start()
        .await;
    let leader = cluster.leader().await;
    let (client, follower) = (cluster.client(leader), (leader + 1) % 3);
    let links = links_of(&cluster, follower).await;
    root_and_user(&cluster.client(follower)).await;
    cluster.relays().cut(links);
    let login = async || token(&client, "root", "rootpw").await.ok();
    let root = eventually("a login", WAIT_TIMEOUT, login).await;
    let create = tokio_stream::iter([requests::watch("k", 0)]);
    let mut watches = with_token(&cluster, follower, &root).watch();
    let response = async { watches.watch(create).await?.into_inner().message().await };
    let ended = response.await.expect_err("the end of the stream");
    assert_eq!(ended.code(), Code::Unavailable, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_leader_that_hands_over_asks_its_successor_for_the_remaining_time() {
    let _turn = beside_others().await;
    let (cluster, leader, follower) = three_members().await;
    let client = cluster.client(leader);
    calls::grant(&client, 1, TTL).await;
    let address = failpoints::address(cluster.member(leader)).await;
    failpoints::set(&address, "beforeLookupWhenLeaseTimeToLive", "pause");
    let hand_over = async {
        put(&client, "after the call", "v").await;
        cluster.move_leader(follower).await;
    };
    let (remaining, ()) = tokio::join!(time_to_live(&client, 1), hand_over);
    assert!(remaining.expect("an answer") > TTL / 2);
}
