//! No call through `etcd grpc-proxy --namespace` reveals or changes a key outside the namespace.

use ferrite_proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use ferrite_proto::v3lockpb::{LockRequest, UnlockRequest};
use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, Ports, calls, pb, requests, run_ferrite};
use tonic::Code;

use super::grpc_proxy::Proxy;
use crate::{beside_others, get, http_get, put};

const FLAG: &str = "--namespace=a/";

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_reach_beyond_the_namespace_are_refused() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let limits = dir.path().join("limits.json");
    let rules = r#"{"rules": [{"name": "r", "prefix": "b/", "stored-bytes": 1000000}]}"#;
    std::fs::write(&limits, rules).expect("a file");
    let flag = format!("--limits-file={}", limits.display());
    let cluster = Cluster::builder().extra_args(&[&flag]).start().await;
    let (endpoint, direct) = (cluster.member(0).endpoint(), cluster.client(0));
    let proxy = Proxy::start(Ferrite, &dir, &[endpoint], &[FLAG]).await;
    calls::grant(&direct, 7, 600).await;
    direct
        .kv()
        .put(requests::leased_put("b/k", "v", 7))
        .await
        .expect("a put");
    let saved = dir.path().join("saved.db").display().to_string();
    let ctl = |arguments: &[&str]| {
        let first = ["--endpoints", &proxy.address, "--command-timeout=20s"];
        run_ferrite("etcdctl", &[&first, arguments].concat())
    };
    for arguments in [
        &["snapshot", "save", &saved][..],
        &["endpoint", "hashkv"],
        &["lease", "revoke", "7"],
        &["role", "get", "root"],
        &["user", "add", "root:p"],
    ] {
        let outcome = ctl(arguments);
        assert!(
            outcome.stderr.contains("beyond the --namespace"),
            "{arguments:?}: {outcome:?}"
        );
    }
    assert!(!std::path::Path::new(&saved).exists());
    let client = proxy.client();
    let mut ports = Ports::default();
    let learner = requests::add_learner(format!("http://127.0.0.1:{}", ports.take()));
    let added = client.cluster().member_add(learner).await;
    assert_eq!(added.expect_err("refused").code(), Code::PermissionDenied);
    assert_eq!(get(&direct, "b/k").await.as_deref(), Some("v"));
    let sample = r#"{prefix="b/"}"#;
    ferrite_testkit::wait_until("the member names the prefix", async || {
        http_get(endpoint, "/metrics").await.contains(sample)
    })
    .await;
    let page = http_get(&proxy.address, "/metrics").await;
    assert!(page.contains("etcd_server_has_leader") && !page.contains(sample));

    for arguments in [
        ["endpoint", "health"],
        ["endpoint", "status"],
        ["member", "list"],
    ] {
        assert_eq!(ctl(&arguments).code(), Some(0), "{arguments:?}");
    }
    calls::grant(&client, 8, 600).await;
    client
        .kv()
        .put(requests::leased_put("k", "v", 8))
        .await
        .expect("a put");
    let revoked = client
        .lease()
        .lease_revoke(pb::LeaseRevokeRequest { id: 8 })
        .await;
    revoked.expect("its keys are in the namespace");
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_elections_stay_in_the_namespace() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::builder().start().await;
    let proxy = Proxy::start(Ferrite, &dir, &[cluster.member(0).endpoint()], &[FLAG]).await;
    let (client, direct) = (proxy.client(), cluster.client(0));
    let (mut lock, mut election) = (client.lock(), client.election());
    put(&direct, "b/k", "of b").await;
    let leader_of = |name: &'static str| LeaderRequest { name: name.into() };
    assert!(election.leader(leader_of("b")).await.is_err());
    lock.unlock(UnlockRequest { key: "b/k".into() })
        .await
        .expect("nothing to unlock");
    assert_eq!(get(&direct, "b/k").await.as_deref(), Some("of b"));

    calls::grant(&client, 7, 600).await;
    let locked = lock
        .lock(LockRequest {
            name: "l".into(),
            lease: 7,
        })
        .await;
    let key = locked.expect("the lock").into_inner().key;
    assert_eq!(key, "l/7");
    assert!(get(&direct, "a/l/7").await.is_some());
    lock.unlock(UnlockRequest { key }).await.expect("unlocked");
    assert_eq!(get(&direct, "a/l/7").await, None);

    let campaign = CampaignRequest {
        name: "b".into(),
        lease: 7,
        value: "1".into(),
    };
    let leader = election
        .campaign(campaign)
        .await
        .expect("elected")
        .into_inner()
        .leader;
    let proclaim = ProclaimRequest {
        leader: leader.clone(),
        value: "2".into(),
    };
    election.proclaim(proclaim).await.expect("proclaimed");
    let asked = election
        .leader(leader_of("b"))
        .await
        .expect("a leader")
        .into_inner();
    let mut observed = election
        .observe(leader_of("b"))
        .await
        .expect("a stream")
        .into_inner();
    for answer in [Some(asked), observed.message().await.expect("a message")] {
        let pair = answer.and_then(|answer| answer.kv).expect("a pair");
        assert_eq!((pair.key, pair.value), ("b/7".into(), "2".into()));
    }
    election
        .resign(ResignRequest { leader })
        .await
        .expect("resigned");
    assert_eq!(get(&direct, "a/b/7").await, None);
}
