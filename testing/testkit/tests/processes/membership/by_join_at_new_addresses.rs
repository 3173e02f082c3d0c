//! With `--join`, an ID has one address. Data at another one never votes.

use ferrite_testkit::{Cluster, calls, put_until_accepted};

use super::by_join::{
    header, machines, members_until, new_url, order, says, start, start_at, steady_machines,
    survey, takes_no_write, three_voters, utl_succeeds, vote,
};
use super::by_join_beside_copies::{copy, kill, serve};
use crate::beside_others;

/// A process at an unlisted address logs this while its cluster has no leader.
pub(super) const UNLISTED: &str = "so it takes no part in raft";
/// A member logs this when it has a raft connection.
const CONNECTED: &str = "established TCP";

async fn update(cluster: &Cluster, at: usize, id: u64, url: &str) {
    let command = format!("member update {id:x} --peer-urls={url}");
    order(cluster, at, &command).await;
}

#[tokio::test]
async fn a_member_at_a_new_address_completes_no_quorum_and_returns_with_a_new_id() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    let (before, url) = (header(&cluster, 2).await, new_url());
    put_until_accepted(&cluster.client(2), "before").await;
    kill(&cluster, &[1, 2]);
    start_at(&cluster, 2, &url, &[]);
    says(&cluster, 2, UNLISTED).await;
    says(&cluster, 2, "run etcdutl recover on one machine").await;
    takes_no_write(&cluster, 0).await;
    assert!(!cluster.member(2).log_contains(CONNECTED));

    cluster.member(1).start();
    members_until(&cluster, 0, |all| {
        all.iter().all(|it| it.id != before.member_id)
    })
    .await;
    vote(&cluster, &[2, 0, 1]).await;
    assert_eq!(header(&cluster, 2).await.cluster_id, before.cluster_id);
    kill(&cluster, &[1]);
    put_until_accepted(&cluster.client(2), "after").await;
    assert!(calls::get(&cluster.client(2), "before").await.is_some());
}

#[tokio::test]
async fn a_member_at_a_new_address_returns_without_its_database() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    let id = header(&cluster, 2).await.member_id;
    put_until_accepted(&cluster.client(2), "before").await;
    cluster.member(2).terminate().await;
    std::fs::remove_file(cluster.member(2).data_dir().join("member/snap/db")).expect("a database");
    start_at(&cluster, 2, &new_url(), &[]);
    assert!(!vote(&cluster, &[2, 0, 1]).await.contains(&id));
    serve(&cluster, &[2], "before", "refused").await;
}

#[tokio::test]
async fn a_member_keeps_its_id_after_an_update_whether_it_has_seen_that_or_not() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(3)).await;
    let (ids, id) = (
        vote(&cluster, &[0, 1, 2]).await,
        header(&cluster, 2).await.member_id,
    );
    cluster.move_leader(0).await;
    for is_missed in [false, true] {
        let url = new_url();
        if is_missed {
            kill(&cluster, &[2]);
        }
        update(&cluster, 0, id, &url).await;
        if !is_missed {
            says(&cluster, 2, &format!("lists this member at {url}")).await;
            kill(&cluster, &[2]);
        }
        start_at(&cluster, 2, &url, &[]);
        assert_eq!(vote(&cluster, &[2, 0, 1]).await, ids);
    }
    // Its vote counts at the new address.
    kill(&cluster, &[1]);
    put_until_accepted(&cluster.client(2), "after").await;
}

#[tokio::test]
async fn a_clone_never_votes_with_its_data_and_is_at_worst_a_spare() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(5)).await;
    let (ids, id) = (
        vote(&cluster, &[0, 1, 2]).await,
        header(&cluster, 0).await.member_id,
    );
    kill(&cluster, &[0]);
    for at in [3, 4] {
        copy(cluster.member(0).data_dir(), cluster.member(at).data_dir());
    }
    cluster.member(0).start();
    put_until_accepted(&cluster.client(0), "production").await;
    start(&cluster, &[3], &[]);
    start(&cluster, &[4], &["--name=m0"]);
    says(&cluster, 3, "admits 3 voters").await;
    says(&cluster, 4, "has the same name").await;
    assert_eq!(vote(&cluster, &[0, 1, 2]).await, ids);

    kill(&cluster, &[0, 1]);
    for at in [3, 4] {
        says(&cluster, at, UNLISTED).await;
    }
    takes_no_write(&cluster, 2).await;
    for at in [3, 4] {
        assert!(!cluster.member(at).log_contains(CONNECTED));
    }

    // With a short election timeout, the cloned voter soon counts as dead.
    kill(&cluster, &[2, 4]);
    start(
        &cluster,
        &[1, 2],
        &["--heartbeat-interval=20", "--election-timeout=200"],
    );
    assert!(!vote(&cluster, &[1, 2, 3]).await.contains(&id));
    serve(&cluster, &[3], "production", "never").await;
}

#[tokio::test]
async fn copies_of_two_voters_give_the_third_one_no_quorum() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(5)).await;
    let ids = vote(&cluster, &[0, 1, 2]).await;
    kill(&cluster, &[0, 1, 2]);
    for at in [0, 1] {
        copy(
            cluster.member(at).data_dir(),
            cluster.member(at + 3).data_dir(),
        );
    }
    start(&cluster, &[0, 1], &[]);
    let revision = put_until_accepted(&cluster.client(0), "acknowledged").await;
    kill(&cluster, &[0, 1]);

    start(&cluster, &[2], &[]);
    start(&cluster, &[3], &["--name=m0"]);
    start(&cluster, &[4], &["--name=m1"]);
    says(&cluster, 2, "no leader for").await;
    for at in [3, 4] {
        says(&cluster, at, UNLISTED).await;
    }
    tokio::join!(
        takes_no_write(&cluster, 2),
        takes_no_write(&cluster, 3),
        takes_no_write(&cluster, 4)
    );

    start(&cluster, &[0, 1], &[]);
    serve(&cluster, &[0, 1, 2], "acknowledged", "never").await;
    assert_eq!(vote(&cluster, &[0, 1, 2]).await, ids);
    kill(&cluster, &[3, 4]);
    cluster.hash_kv_all(revision).await;
}

#[tokio::test]
async fn a_sole_voter_needs_an_update_or_a_recovery_for_a_new_address() {
    let _shared = beside_others().await;
    let cluster = machines(1).extra_args(&["--cluster-size=1"]).build();
    start(&cluster, &[0], &["--auto-init"]);
    let revision = put_until_accepted(&cluster.client(0), "before").await;
    let (before, url) = (header(&cluster, 0).await, new_url());
    update(&cluster, 0, before.member_id, &url).await;
    kill(&cluster, &[0]);
    start_at(&cluster, 0, &url, &[]);
    let updated = header(&cluster, 0).await;
    assert_eq!(
        (updated.cluster_id, updated.member_id),
        (before.cluster_id, before.member_id)
    );

    kill(&cluster, &[0]);
    start_at(&cluster, 0, &new_url(), &[]);
    says(&cluster, 0, UNLISTED).await;
    takes_no_write(&cluster, 0).await;
    survey(&cluster, 0, 1).await;
    utl_succeeds(&cluster, 0, "recover --bump-revision=100").await;
    assert_ne!(header(&cluster, 0).await.cluster_id, before.cluster_id);
    assert!(calls::get(&cluster.client(0), "before").await.is_some());
    assert_eq!(
        calls::put(&cluster.client(0), "after", "v").await,
        revision + 101
    );
}
