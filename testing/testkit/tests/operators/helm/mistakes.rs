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

#[test]
#[ignore = "long run, needs kubelet"]
fn a_wrong_flag_reaches_no_further_pod_while_a_second_member_hangs() {
    let namespace = Namespace::with_release("");
    namespace.set("extraArgs={--no-such-flag}");
    let line = namespace.status("CrashLoopBackOff");
    let good = Vec::from_iter(
        ["etcd-0", "etcd-1", "etcd-2"]
            .into_iter()
            .filter(|it| !line.contains(it)),
    );
    let uids = namespace.uids(&good.join(" "));
    let signal = |name: &str| {
        let pattern = format!("^etcd --name={} .*{}", good[0], namespace.name);
        success(namespace.shell(&format!("pkill -{name} -f '{pattern}'")))
    };
    signal("STOP");
    namespace.status("no further pod gets the new template");
    signal("CONT");
    namespace.until(good[1], "etcdctl put colour green");
    assert_eq!(namespace.uids(&good.join(" ")), uids);

    // The correction brings the quorum back, so the order to recover is dropped.
    let voters = namespace.until(good[1], "etcdctl member list");
    success(namespace.kubectl(&format!("delete pod {}", good[0])));
    namespace.set(&format!("recovery.survivor={}", good[1]));
    namespace.status("No recovery begins");
    namespace.upgrade("extraArgs={--log-level=info}");
    assert_eq!(namespace.until(good[1], "etcdctl member list"), voters);
    namespace.assert_cluster(3, "green");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_mistyped_image_in_a_manifest_stops_no_member_and_shows_in_the_status() {
    let namespace = Namespace::create();
    let apply = |tag: &str| {
        success(namespace.helm(&format!(
            "template etcd CHART --set=image.tag=next | sed s/etcd:next/etcd:{tag}/ | kubectl apply --filename=-"
        )))
    };
    apply("next");
    namespace.status("as the values describe");
    namespace.status("^checked at 20");
    let uids = namespace.uids("--selector=app=etcd");
    apply("nxet");
    namespace.status("the new controller does not run");
    apply("next");
    namespace.status("as the values describe");
    assert_eq!(namespace.uids("--selector=app=etcd"), uids);
}
