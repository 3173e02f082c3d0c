//! A release beside drains, sidecars and policies.

use serde_json::json;

use super::namespace::Namespace;
use super::rollouts::PAUSE_MAX;
use super::writer::Writer;
use crate::node::{refusal, success};

#[test]
#[ignore = "long run, needs kubelet"]
fn pods_move_one_after_another_without_the_controller() {
    let namespace = Namespace::with_release("");
    success(namespace.kubectl("delete deployment etcd-controller --cascade=foreground"));
    let writer = Writer::start(&namespace);
    for pod in ["etcd-0", "etcd-1", "etcd-2", "etcd-0"] {
        success(namespace.kubectl(&format!("delete pod {pod}")));
        namespace.until(pod, "etcdctl endpoint health");
        namespace.wait_for_rollout(3);
    }
    let pause = writer.verify();
    assert!(pause < PAUSE_MAX, "writes have stopped for {pause:?}");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_release_with_a_sidecar_and_narrow_rights_is_upgraded() {
    let namespace = Namespace::with_release("--set=members=1,commonLabels.team=a");
    assert_eq!(
        namespace.get("configmap/etcd-state")["metadata"]["labels"]["team"],
        "a"
    );
    let account = format!("system:serviceaccount:{}:etcd-controller", namespace.name);
    refusal(
        namespace.kubectl(&format!("auth can-i create pods --as={account}")),
        "no",
    );

    let member = &namespace.get("pod/etcd-0")["spec"]["containers"][0];
    let sidecar = json!({
        "name": "agent", "image": member["image"], "securityContext": member["securityContext"],
        "command": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"],
    });
    let patch = json!({"spec": {"template": {"spec": {"containers": [sidecar]}}}});
    success(namespace.kubectl(&format!("patch statefulset etcd --patch='{patch}'")));
    namespace.upgrade("image.tag=next");
    success(namespace.kubectl("logs etcd-0 --container=agent"));
    namespace.assert_cluster(1, "red");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn pods_that_other_namespaces_reach_are_replaced_only_after_a_decision() {
    let namespace = Namespace::create();
    let apply = |values: &str, filter: &str| {
        success(namespace.helm(&format!(
            "template etcd CHART --set=members=1,{values} | {filter} | kubectl apply --filename=-"
        )))
    };
    apply(
        "networkPolicy.enabled=false",
        "grep -v ferrite/client-policy",
    );
    namespace.status("as the values describe");
    let pod = namespace.uids("etcd-0");
    refusal(
        namespace.helm("install etcd CHART --take-ownership --force-conflicts"),
        "networkPolicy.clients",
    );

    apply("image.tag=next", "cat");
    let line = namespace.status("would cut off the clients");
    assert_eq!(namespace.uids("etcd-0"), pod);
    let status = &namespace.get("statefulset/etcd")["status"];
    assert_ne!(status["currentRevision"], status["updateRevision"]);

    success(namespace.shell(line.split_once("run: ").expect("a command").1));
    namespace.status("as the values describe");
    assert_ne!(namespace.uids("etcd-0"), pod);
}
