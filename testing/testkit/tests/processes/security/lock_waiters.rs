//! A client that waits for a lock or in an election for longer than its credentials last.

use std::time::Duration;

use ferrite_proto::authpb::permission::Type;
use ferrite_proto::v3electionpb::CampaignRequest;
use ferrite_proto::v3lockpb::LockRequest;
use ferrite_testkit::{Client, Cluster, ServerKind, calls, pb, wait_until};
use tonic::Status;

use super::auth::{CHEAP, add_role, add_user, grant_role, login, permit, switch_on};
use crate::{beside_others, get};

/// Joins the queue `l`: with an odd lease for the lock, with an even one for the election.
async fn contend(client: &Client, lease: i64) -> Result<(), Status> {
    let name = "l".into();
    if lease % 2 == 1 {
        return client
            .lock()
            .lock(LockRequest { name, lease })
            .await
            .map(drop);
    }
    let request = CampaignRequest {
        name,
        lease,
        value: "v".into(),
    };
    client.election().campaign(request).await.map(drop)
}

async fn wait_for_keys(client: &Client, count: i64) {
    wait_until("the queue has its keys", async || {
        let queue = ferrite_testkit::requests::range("l/", "l0");
        calls::range(client, queue).await.count == count
    })
    .await;
}

/// Starts a cluster in which root holds the lock with lease 1, and the user `u` may read the queue. Returns a client of root.
async fn held_by_root(kinds: &[ServerKind], flags: &[&str]) -> (Cluster, Client) {
    let cluster = Cluster::builder()
        .kinds(kinds)
        .extra_args(flags)
        .start()
        .await;
    let root = cluster.client(0);
    add_role(&root, "r").await.expect("a role");
    permit(&root, "r", Type::Read, "l/", "l0")
        .await
        .expect("a permission");
    add_user(&root, "u", "pw").await.expect("a user");
    switch_on(&root).await;
    root.login("root", "rootpw").await.expect("a login");
    grant_role(&root, "u", "r").await.expect("a role");
    for lease in 1..=3 {
        calls::grant(&root, lease, 600).await;
    }
    contend(&root, 1).await.expect("the lock");
    (cluster, root)
}

async fn allow_writes(root: &Client) {
    permit(root, "r", Type::Readwrite, "l/", "l0")
        .await
        .expect("a permission");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_whose_token_expires_gets_its_turn() {
    let _turn = beside_others().await;
    let (cluster, root) =
        held_by_root(&[ServerKind::Ferrite], &[CHEAP, "--auth-token-ttl=2"]).await;
    allow_writes(&root).await;
    for lease in [2, 3] {
        let user = login(&cluster, 0, "u", "pw").await;
        let release = async {
            wait_for_keys(&root, 2).await;
            // Any check of the token would extend it.
            tokio::time::sleep(Duration::from_secs(3)).await;
            calls::revoke(&root, lease - 1).await;
        };
        tokio::join!(contend(&user, lease), release)
            .0
            .expect("its turn");
        let expired = contend(&user, lease)
            .await
            .expect_err("a new call needs a token");
        assert_eq!(expired.message(), "etcdserver: invalid auth token");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_waiter_that_gives_up_without_rights_leaves_no_key_at_any_member() {
    let _turn = beside_others().await;
    let (cluster, root) = held_by_root(&[ServerKind::Ferrite, ServerKind::Etcd], &[CHEAP]).await;
    // Joining the queue does need the rights, also with the key of another client.
    let user = login(&cluster, 0, "u", "pw").await;
    for lease in 1..=3 {
        let refused = contend(&user, lease)
            .await
            .expect_err("no permission to write");
        assert_eq!(refused.message(), "etcdserver: permission denied");
    }
    allow_writes(&root).await;
    let delete_user = async {
        wait_for_keys(&root, 3).await;
        let request = pb::AuthUserDeleteRequest { name: "u".into() };
        root.auth().user_delete(request).await.expect("a deletion");
    };
    tokio::select! {
        answer = contend(&user, 2) => panic!("the lock is held: {answer:?}"),
        answer = contend(&user, 3) => panic!("the lock is held: {answer:?}"),
        () = delete_user => {}
    }
    wait_for_keys(&root, 1).await;
    let at_etcd = login(&cluster, 1, "root", "rootpw").await;
    wait_for_keys(&at_etcd, 1).await;
    assert!(get(&at_etcd, "l/1").await.is_some());
}
