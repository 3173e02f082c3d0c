//! Values that need a running cluster to show their effect.

use serde_json::json;

use super::namespace::{Namespace, WAIT};
use crate::node::{refusal, success, wait};

#[test]
#[ignore = "long run, needs kubelet"]
fn the_leader_moves_to_its_zone_and_larger_volumes_restart_no_member() {
    let namespace = Namespace::with_release(
        "--set=leaderZone=near,service.type=NodePort,networkPolicy.clients={10.0.0.0/8}",
    );
    let pods = namespace.uids("--selector=app=etcd");
    let leads = "etcdctl endpoint status --write-out=json";
    let is_leader = |pod: &str| {
        let status: serde_json::Value =
            serde_json::from_str(&namespace.until(pod, leads)).expect("JSON");
        status[0]["Status"]["leader"] == status[0]["Status"]["header"]["member_id"]
    };
    let follower = ["etcd-1", "etcd-2"]
        .into_iter()
        .find(|pod| !is_leader(pod))
        .expect("a follower");
    // One node has one zone, so the test writes the slice that Kubernetes would write for another.
    let pod = namespace.get(&format!("pod/{follower}"));
    namespace.apply(&json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "near", "labels": {"kubernetes.io/service-name": "etcd-peers"}},
        "endpoints": [{"addresses": [pod["status"]["podIP"]], "zone": "near", "targetRef": {"uid": pod["metadata"]["uid"]}}],
    }));
    wait("the leader is in its zone", || {
        is_leader(follower).then_some(())
    });

    refusal(
        namespace.helm("upgrade etcd CHART --reuse-values --set=storage.size=40Gi"),
        "--cascade=orphan",
    );
    success(namespace.kubectl("delete statefulset etcd --cascade=orphan"));
    namespace.upgrade("storage.size=40Gi");
    assert_eq!(namespace.uids("--selector=app=etcd"), pods);
}

#[test]
#[ignore = "long run, needs kubelet"]
fn an_administrator_of_a_namespace_installs_a_release_with_a_limits_file() {
    let namespace = Namespace::create();
    namespace.create_secret("limits", json!({"limits.yaml": "rules: []"}));
    let values = json!({
        "members": 1, "updateStrategy": "OnDelete", "nameOverride": "store", "leaderZone": "near",
        "extraEnv": [{"name": "ETCD_LIMITS_FILE", "value": "/etc/limits/limits.yaml"}],
        "extraVolumes": [{"name": "limits", "secret": {"secretName": "limits"}}],
        "extraVolumeMounts": [{"name": "limits", "mountPath": "/etc/limits"}],
    });
    std::fs::write(namespace.dir.join("own.json"), values.to_string()).expect("a file");
    success(namespace.kubectl("create rolebinding tenant --clusterrole=admin --user=tenant"));
    success(namespace.helm(&format!(
        "install shop CHART --values=own.json --kube-as-user=tenant {WAIT}"
    )));
    success(namespace.kubectl("logs shop-store-0 | grep /etc/limits/limits.yaml"));
}
