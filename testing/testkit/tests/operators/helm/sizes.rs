//! The membership follows the value `members`.

use super::namespace::{Namespace, WAIT};
use super::writer::Writer;
use crate::node::success;

#[test]
#[ignore = "long run, needs kubelet"]
fn the_size_changes_by_upgrades_and_rollbacks_and_restarts_no_member() {
    let namespace = Namespace::with_release("");
    let (first, writer) = (namespace.uids("etcd-0"), Writer::start(&namespace));
    success(namespace.exec("etcd-0", "etcdctl cluster resize 2"));
    for members in [1, 3, 5] {
        namespace.upgrade(&format!("members={members}"));
        namespace.assert_cluster(members, "red");
    }
    success(namespace.helm(&format!("rollback etcd 2 {WAIT}")));
    namespace.assert_cluster(1, "red");
    writer.verify();
    assert_eq!(namespace.uids("etcd-0"), first);
}

#[test]
#[ignore = "long run, needs kubelet"]
fn rendered_manifests_shrink_a_cluster_even_without_a_controller() {
    let namespace = Namespace::create();
    let apply = |values: &str| {
        success(namespace.helm(&format!(
            "template etcd CHART --set={values} | kubectl apply --server-side --filename=-"
        )))
    };
    let settle = || success(namespace.kubectl("rollout status deployment/etcd-controller"));
    apply("members=3");
    settle();
    success(namespace.kubectl("rollout status statefulset/etcd"));
    success(namespace.exec("etcd-0", "etcdctl put colour red"));
    apply("members=1,image.tag=missing");
    success(namespace.kubectl("wait --for=delete pod/etcd-1 pod/etcd-2 --timeout=120s"));
    namespace.assert_cluster(1, "red");
    apply("members=3");
    settle();
    namespace.assert_cluster(3, "red");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn surplus_voters_that_could_not_leave_run_again_until_they_can() {
    let namespace = Namespace::with_release("");
    let attach = namespace.detach("etcd-0");
    namespace.until("etcd-1", "etcdctl put colour green");
    namespace.set("members=1");
    namespace.status("members=3.*rbac.createPods=true");
    namespace.set("rbac.createPods=true");
    namespace.status("etcd-2 runs until it has left");
    assert_eq!(namespace.value("etcd-2", "colour"), "green");
    attach();
    success(namespace.kubectl("delete pod etcd-0"));
    namespace.status("as the values describe");
    namespace.assert_cluster(1, "green");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn without_automatic_rejoins_a_cluster_grows_and_a_lost_volume_waits() {
    let namespace = Namespace::with_release("--set=members=1,autoRejoin=false");
    namespace.upgrade("members=3");
    let voters = namespace.voters();
    namespace.lose_volumes(&["etcd-2"]);
    namespace.status("etcd-2 is not ready.*auto-rejoin");
    assert_eq!(namespace.voters(), voters);
    namespace.until(
        "etcd-0",
        &format!("etcdctl member remove {}", voters["etcd-2"]),
    );
    namespace.status("as the values describe");
    namespace.assert_cluster(3, "red");
}
