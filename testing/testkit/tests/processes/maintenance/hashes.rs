//! All members give the same hash at every revision, also at and between compactions.

use ferrite_testkit::{Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, requests};

use crate::{beside_others, put};
use ServerKind::{Etcd, Ferrite};

/// The hash and the compacted revision that it reports, or the error.
async fn hash(client: &Client, revision: i64) -> Result<(u32, i64), String> {
    let response = calls::try_hash_kv(client, revision).await;
    let response = response.map_err(|status| status.message().to_owned())?;
    Ok((response.get_ref().hash, response.get_ref().compact_revision))
}

async fn assert_equal_at_every_revision(cluster: &Cluster) {
    let newest = cluster.wait_healthy().await;
    let clients = [0, 1, 2].map(|member| cluster.client(member));
    for revision in 1..=newest {
        let expected = hash(&clients[0], revision).await;
        for (member, client) in clients.iter().enumerate() {
            let found = hash(client, revision).await;
            assert_eq!(found, expected, "member {member}, revision {revision}");
        }
    }
}

/// etcd gives the hash of a compaction only after it has deleted, and keeps none if the next compaction comes first.
async fn wait_for_etcd(cluster: &Cluster, compacted: i64) {
    for member in cluster
        .members()
        .iter()
        .filter(|member| member.kind() == Etcd)
    {
        let stored = format!(r#""revision":{compacted},"compact-revision""#);
        member.await_log(&stored).await;
        eventually("etcd has the hash", WAIT_TIMEOUT, async || {
            let found = hash(&cluster.client(member.index()), compacted).await.ok();
            found.filter(|(_, previous)| *previous < compacted)
        })
        .await;
    }
}

/// Puts a key three times and deletes it, again and again. Each member in turn receives a physical compaction at the delete.
async fn compact_at_each_delete(kinds: &[ServerKind]) {
    let cluster = Cluster::builder().kinds(kinds).in_cloud().start().await;
    for round in 0..6 {
        let client = cluster.client(round / 2);
        for value in ["1", "2", "3"] {
            put(&client, "k", value).await;
        }
        let delete = requests::delete("k");
        let deleted = client.kv().delete_range(delete).await.expect("a delete");
        let revision = deleted.into_inner().header.expect("a header").revision;
        calls::compact(&client, revision).await;
        wait_for_etcd(&cluster, revision).await;
        if round % 2 == 1 {
            put(&client, "k", "again").await;
            assert_equal_at_every_revision(&cluster).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hashes_do_not_depend_on_compaction_progress() {
    let _turn = beside_others().await;
    compact_at_each_delete(&[Ferrite; 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_mixed_cluster_has_equal_hashes_at_every_revision() {
    let _turn = beside_others().await;
    compact_at_each_delete(&[Etcd, Ferrite, Ferrite]).await;
}
