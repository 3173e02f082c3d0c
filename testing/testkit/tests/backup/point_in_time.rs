//! Every moment returns exactly: random changes, compactions, kills of the tool, the store and the leader. Then every
//! tenth revision is restored, and its keys and leases are compared with those that the cluster had at the time. At the
//! end, three separate restores become a cluster, which must work.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use ferrite_proto::mvccpb::KeyValue;
use ferrite_testkit::calls::{compact, get, grant, put};
use ferrite_testkit::{
    Client, Cluster, Contents, Random, ServerKind, TestProcess, WAIT_TIMEOUT, calls, dump,
    eventually, pb, requests, wait_until,
};
use pb::request_op::Request;
use prost::Message;

use crate::bucket::Server;
use crate::restore_support::{
    AS_ROOT, CHEAP_PASSWORDS, ROOT, add_user, attach, enable_auth, restore_member, restored,
};
use crate::tool::Backup;

/// The flags of the old and the new cluster.
const FLAGS: [&str; 2] = ["--quota-backend-bytes=2097152", CHEAP_PASSWORDS];
/// Size of a value of which the quota holds few.
const LARGE_BYTES: usize = 100_000;
/// ID of a lease that ends in the restored cluster, and its time to live in seconds.
const SHORT: (i64, i64) = (7, 5);
/// Number of changes in a test.
const CHANGES: usize = 300;

/// Reads all keys at a revision.
pub async fn witness(client: &Client, revision: i64) -> Contents {
    eventually("the keys", WAIT_TIMEOUT, async || {
        dump(client, revision, false, 2000).await.ok()
    })
    .await
}

fn change(random: &mut Random, lease: i64) -> Request {
    let key = format!("key-{}", random.below(40));
    if random.below(4) == 0 {
        return Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            // Now and then all keys from this one up to `key-2`.
            range_end: if random.below(3) == 0 { "key-2" } else { "" }.into(),
            ..Default::default()
        });
    }
    Request::RequestPut(requests::leased_put(
        key,
        vec![b'v'; random.below(2000) as usize],
        if random.below(5) == 0 { lease } else { 0 },
    ))
}

async fn lease(client: &Client) -> i64 {
    calls::grant(client, 0, 600).await
}

/// A backup in a folder and one in a bucket, of the same cluster.
struct Backups<'a> {
    cluster: &'a Cluster,
    server: Server,
    folder: Backup,
    bucket: Backup,
    running: Vec<TestProcess>,
}

impl<'a> Backups<'a> {
    async fn start(cluster: &'a Cluster) -> Self {
        let server = Server::start(cluster).await;
        let variables = server.variables();
        let mut backups = Self {
            cluster,
            server,
            folder: Backup::of(cluster).with(&[AS_ROOT]),
            bucket: Backup::of(cluster)
                .at("s3://etcd/moments", variables)
                .with(&[AS_ROOT]),
            running: Vec::new(),
        };
        backups.run("saved a full snapshot").await;
        backups
    }

    async fn run(&mut self, ready: &str) {
        for backup in [&self.folder, &self.bucket] {
            self.running.push(backup.start_until(ready).await);
        }
    }

    /// Kills both runs with SIGKILL.
    fn kill(&mut self) {
        self.running.clear();
    }

    fn away(&self) -> PathBuf {
        self.cluster.scratch().join("away")
    }

    async fn stop_stores(&mut self) {
        self.server.stop().await;
        fs::rename(self.folder.folder(), self.away()).expect("the folder goes away");
    }

    async fn start_stores(&mut self) {
        self.server.run().await;
        fs::rename(self.away(), self.folder.folder()).expect("the folder returns");
    }

    async fn saved(&self, revision: i64) {
        self.folder.saved(revision).await;
        self.bucket.saved(revision).await;
    }
}

/// Restores a revision and compares its keys and leases with those that the cluster had.
pub fn compare(backup: &Backup, witness: &Contents) {
    let revision = format!("--revision={}", witness.revision);
    let buckets = restored(backup, &[&revision, "--bump-revision=0"]);
    let puts = buckets.0["key"].iter().filter(|(at, _)| at.len() == 17);
    let mut pairs: Vec<KeyValue> = puts
        .map(|(_, value)| KeyValue::decode(&value[..]).expect("a key-value"))
        .collect();
    pairs.sort_by(|a, b| a.key.cmp(&b.key));
    assert!(pairs == witness.pairs, "{} {revision}", backup.place);
    let attached = pairs.iter().map(|pair| pair.lease).filter(|id| *id != 0);
    let leases: BTreeSet<i64> = buckets.leases().into_keys().collect();
    assert_eq!(leases, attached.collect(), "{} {revision}", backup.place);
}

/// Writes more than the quota, enables authentication and grants a short lease. Returns the state after this.
async fn finish(backups: &Backups<'_>, client: &Client) -> Contents {
    for n in 0..24 {
        let revision = put(client, "large", &"v".repeat(LARGE_BYTES)).await;
        if n % 4 == 3 {
            backups.saved(revision).await;
            compact(client, revision).await;
        }
    }
    if backups.cluster.member(0).kind() != ServerKind::Etcd34 {
        enable_auth(client).await;
    }
    for backup in [&backups.folder, &backups.bucket] {
        let flags = ["--endpoints", &backup.endpoints, AS_ROOT];
        wait_until("the backup is equal", async || {
            // The auth switch is saved apart from the keys.
            let outcome = backup.outcome("verify", &flags);
            let is_equal = outcome.code() == Some(0);
            assert!(
                is_equal || outcome.stderr.contains("authentication is disabled"),
                "{outcome:?}"
            );
            is_equal
        })
        .await;
    }
    grant(client, SHORT.0, SHORT.1).await;
    let last = attach(client, "short", SHORT.0).await;
    backups.saved(last).await;
    witness(client, last).await
}

/// Starts three members from three restores, from both backups. They serve the last state, and go on from there.
async fn three_restores_work(backups: &Backups<'_>, last: &Contents) {
    let kinds = [ServerKind::Ferrite, ServerKind::Etcd, ServerKind::Ferrite];
    let new = Cluster::builder().kinds(&kinds).extra_args(&FLAGS).build();
    let revision = format!("--revision={}", last.revision);
    let flags = restore_member(&backups.folder, &new, 0, &[&revision]);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    restore_member(&backups.folder, &new, 1, &flags);
    restore_member(&backups.bucket, &new, 2, &[&revision]);
    let ttls = restored(&backups.bucket, &[&revision]).leases();
    assert!(
        ttls.iter()
            .all(|(id, ttl)| (*id, *ttl) == SHORT || *ttl == 600)
    );
    new.start_all().await;

    let mut hashes = BTreeSet::new();
    let clients: Vec<Client> = (0..kinds.len()).map(|index| new.client(index)).collect();
    for client in &clients {
        let anonymous = client.auth().user_list(pb::AuthUserListRequest {}).await;
        anonymous.expect_err("authentication is enabled");
        client.login(ROOT.0, ROOT.1).await.expect("a login");
        let found = witness(client, last.revision + 1_000_000_000).await;
        assert!(found.pairs == last.pairs, "the keys of a member");
        put(client, "large", &"w".repeat(LARGE_BYTES)).await;
    }
    wait_until("the short lease ends", async || {
        get(&clients[0], "short").await.is_none()
    })
    .await;
    let revision = put(&clients[0], "k", "v").await;
    for client in &clients {
        assert_eq!(get(client, "short").await, None);
        let hash = calls::try_hash_kv(client, revision).await;
        hashes.insert(hash.expect("a hash").into_inner().hash);
    }
    assert_eq!(hashes.len(), 1, "the members are equal");
}

async fn exact(kinds: &[ServerKind]) {
    let cluster = Cluster::builder()
        .kinds(kinds)
        .extra_args(&FLAGS)
        .start()
        .await;
    let client = cluster.client_all();
    add_user(&client, ROOT.0, "root").await;
    // etcd 3.4 does not report changes of the auth switch.
    if kinds == [ServerKind::Etcd34] {
        enable_auth(&client).await;
    }
    let mut backups = Backups::start(&cluster).await;
    let mut random = Random::announced("backup");
    let mut witnesses: Vec<Contents> = Vec::new();
    let mut last = 0;
    let mut owner = lease(&client).await;
    for n in 0..CHANGES {
        // One transaction with several changes of different keys, or a single change.
        let request = if random.below(3) == 0 {
            let puts = (0..1 + random.below(5))
                .map(|part| requests::put_op(format!("txn-{part}"), n.to_string()));
            puts.collect()
        } else {
            vec![requests::op(change(&mut random, owner))]
        };
        let request = requests::txn_of_ops(request);
        // While there is no leader, a change may fail or be made unseen. Both are fine here.
        if let Ok(response) = client.kv().txn(request).await {
            let revision = response.into_inner().header.expect("a header").revision;
            for tenth in last / 10 + 1..=revision / 10 {
                witnesses.push(witness(&client, tenth * 10).await);
            }
            last = revision;
        }
        match n {
            // The state of an empty cluster has no checksums by which the next run could recognize it.
            40 => backups.saved(last).await,
            80 => backups.kill(),
            100 => backups.run("continuing after revision").await,
            140 => backups.stop_stores().await,
            160 => backups.start_stores().await,
            180 => {
                backups.saved(last).await;
                compact(&client, last - 20).await;
            }
            220 => {
                let request = pb::LeaseRevokeRequest { id: owner };
                let revoked = client.lease().lease_revoke(request).await;
                revoked.expect("a revocation");
                owner = lease(&client).await;
            }
            260 if kinds.len() > 1 => {
                let leader = cluster.leader().await;
                cluster.member(leader).kill9();
                cluster.member(leader).start();
            }
            // Changes arrive in several batches, and in several files.
            _ => tokio::time::sleep(Duration::from_millis(2)).await,
        }
    }
    let last = finish(&backups, &client).await;
    backups.kill();

    three_restores_work(&backups, &last).await;
    for backup in [&backups.folder, &backups.bucket] {
        let spans = backup.list();
        assert_eq!(spans.len(), 1, "no gap: {spans:?}");
        let first = spans[0]["firstRevision"].as_i64().expect("a revision");
        let witnesses = witnesses.iter().filter(|one| one.revision >= first);
        let compared = witnesses.map(|one| compare(backup, one)).count();
        assert!(compared > 20, "only {compared} revisions were compared");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn every_revision_is_restored_after_kills_of_backup_store_and_leader() {
    exact(&[ServerKind::Ferrite; 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn every_revision_of_an_etcd_cluster_is_restored() {
    exact(&[ServerKind::Etcd]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_ORACLE_DIR, ETCD_34"]
async fn every_revision_of_an_etcd_3_4_cluster_is_restored() {
    exact(&[ServerKind::Etcd34]).await;
}
