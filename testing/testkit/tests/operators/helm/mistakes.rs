//! Upgrades with wrong values, and beside a member that is down.

use super::namespace::{Namespace, WAIT};
use super::writer::Writer;
use crate::node::{retry, success};

#[test]
#[ignore = "long run, needs kubelet"]
fn a_wrong_image_or_flag_costs_at_most_one_member_and_is_corrected_by_an_upgrade() {
    let namespace = Namespace::create();
    let lacks_image = |app: &str| {
        retry(|| namespace.kubectl(&format!("get pods --selector=app={app} | grep Image")))
    };
    success(namespace.helm("install etcd CHART --set=image.tag=missing"));
    lacks_image("etcd");
    namespace.upgrade("image.tag=next");
    let writer = Writer::start(&namespace);

    namespace.set("image.tag=missing");
    lacks_image("etcd-controller");
    success(namespace.kubectl("delete pod etcd-1"));
    namespace.until("etcd-1", "etcdctl put colour red");

    namespace.set("image.tag=next,extraArgs={--no-such-flag}");
    namespace.status("CrashLoopBackOff");
    assert_eq!(
        namespace.get("statefulset/etcd")["status"]["readyReplicas"],
        2
    );
    success(namespace.helm(&format!("rollback etcd 2 {WAIT}")));
    writer.verify();
    namespace.assert_cluster(3, "red");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn an_upgrade_stops_no_second_member() {
    let namespace = Namespace::with_release("--set=updateStrategy=OnDelete");
    let (others, attach) = (namespace.uids("etcd-1 etcd-2"), namespace.detach("etcd-0"));
    let writer = Writer::start(&namespace);
    namespace.set("image.tag=next,updateStrategy=RollingUpdate");
    retry(|| namespace.kubectl("get pod etcd-0 --output=yaml | grep ferrite-etcd:next"));
    namespace.status("etcd-2 is replaced when the cluster can do without it");
    namespace.status("etcd-0 is not ready");
    assert_eq!(namespace.uids("etcd-1 etcd-2"), others);
    attach();
    namespace.wait_for_rollout(3);
    writer.verify();
}
