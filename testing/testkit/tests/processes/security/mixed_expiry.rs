//! etcd up to 3.5.9 refuses root's revocation of a lease if the users or roles have changed since it was proposed.

use ferrite_testkit::{Cluster, ServerKind, calls, requests, wait_until};

use super::auth::{add_role, switch_on, token, with_token};
use crate::beside_others;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn leases_that_expire_while_roles_change_end_on_etcd_3_5_too() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[ServerKind::Ferrite, ServerKind::Ferrite, ServerKind::Etcd35])
        .election_ms(2_000)
        .extra_args(&["--bcrypt-cost=4"])
        .start()
        .await;
    cluster.move_leader(0).await;
    let client = cluster.client(0);
    switch_on(&client).await;
    let token = token(&client, "root", "rootpw").await.expect("a token");
    let [at_leader, at_etcd] = [0, 2].map(|member| with_token(&cluster, member, &token));
    for id in 1..=20 {
        calls::grant(&at_leader, id, 4 + id % 3).await;
        let put = requests::leased_put(format!("k{id}"), "v", id);
        at_leader.kv().put(put).await.expect("a put");
    }
    let writer = at_leader.clone();
    let changes = tokio::spawn(async move {
        for number in 0..u32::MAX {
            add_role(&writer, &format!("r{number}"))
                .await
                .expect("a role");
        }
    });
    let has_no_keys = async |client: &ferrite_testkit::Client| {
        let found = client.kv().range(requests::range("k", "l")).await;
        found.is_ok_and(|it| it.get_ref().count == 0)
    };
    wait_until("the leases expire", || has_no_keys(&at_leader)).await;
    changes.abort();
    wait_until("etcd deletes their keys", || has_no_keys(&at_etcd)).await;
}
