//! Bootstraps, recoveries and restores happen once.

use ferrite_testkit::{Cluster, ServerKind, ferrite_program, run};

use super::namespace::{Namespace, WAIT};
use crate::node::{LIMIT, retry, success};

/// Returns the values that the controller advises after the quorum is lost.
fn advice(namespace: &Namespace) -> String {
    let line = namespace.status("the cluster has no quorum");
    line.trim_end()
        .rsplit(' ')
        .next()
        .expect("values")
        .to_owned()
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_lost_quorum_is_recovered_once_and_an_old_volume_returns() {
    let namespace = Namespace::with_release("");
    let attach = namespace.detach("etcd-2");
    // Without the beginning of its log, another file must name the cluster of this volume.
    let log = namespace.volume("data-etcd-2") + ".away/data/member/wal";
    success(namespace.shell(&format!("shred --size=16K {log}/*.wal")));
    namespace.lose_volumes(&["etcd-0"]);
    assert_eq!(
        advice(&namespace),
        "recovery.survivor=etcd-1,recovery.attempt=1"
    );
    namespace.set("recovery.survivor=etcd-1");
    assert_eq!(namespace.value("etcd-1", "colour"), "red");
    success(namespace.exec("etcd-1", "etcdctl put colour green"));
    namespace.set("recovery.survivor=");
    attach();
    namespace.wait_for_rollout(3);
    namespace.assert_cluster(3, "green");
    success(namespace.exec("etcd-2", "ls /var/lib/etcd/replaced-*/member/snap/db"));

    namespace.lose_volumes(&["etcd-0", "etcd-2"]);
    success(namespace.helm("rollback etcd 2"));
    let values = advice(&namespace);
    assert_eq!(values, "recovery.survivor=etcd-1,recovery.attempt=2");
    namespace.upgrade(&values);
    namespace.assert_cluster(3, "green");

    namespace.lose_volumes(&["etcd-0", "etcd-1", "etcd-2"]);
    namespace.status("has begun a cluster before");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_smaller_installation_finds_the_last_claim_and_a_new_record_learns_the_recovery() {
    let namespace = Namespace::with_release("--set=members=4");
    assert_eq!(namespace.value("etcd-3", "colour"), "red");
    let old = namespace.volume("data-etcd-0");
    success(
        namespace.helm("uninstall etcd && kubectl delete pvc data-etcd-0 data-etcd-1 data-etcd-2"),
    );
    success(namespace.helm("install etcd CHART --set=members=1"));
    namespace.status("data-etcd-3 may hold one");
    namespace.set("members=4");
    namespace.upgrade(&advice(&namespace));
    namespace.assert_cluster(4, "red");

    success(namespace.kubectl("delete configmap etcd-state"));
    namespace.status("as the values describe it");
    namespace.replace_data("etcd-0", &old);
    namespace.until("etcd-0", "ls /var/lib/etcd/replaced-*/member/snap/db");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn no_pod_starts_on_the_volume_of_another_cluster() {
    let namespace = Namespace::with_release("--set=members=1");
    let foreign = namespace.volume("data-etcd-0");
    // The record must get an owner again, or it would outlive the release.
    success(namespace.kubectl(r#"patch configmap etcd-state --type=merge --patch='{"metadata":{"ownerReferences":null}}'"#));
    retry(|| namespace.kubectl("get configmap etcd-state --output=yaml | grep ownerReferences"));
    success(namespace.helm("uninstall etcd && kubectl delete pvc -l app=etcd"));
    success(namespace.helm(&format!("install etcd CHART {WAIT}")));
    namespace.until("etcd-0", "etcdctl put colour green");

    // The empty pod keeps its smaller `--cluster-size`.
    success(namespace.helm("uninstall etcd && kubectl delete pvc data-etcd-0"));
    success(namespace.helm("install etcd CHART --set=members=1"));
    namespace.status("data-etcd-2 may hold one");
    namespace.upgrade("members=3");
    namespace.assert_cluster(3, "green");

    namespace.replace_data("etcd-0", &foreign);
    retry(|| namespace.kubectl("logs etcd-0 -c prepare | grep 'holds another cluster'"));
    namespace.status("logs etcd-0 -c prepare");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs kubelet, ETCD_ORACLE_DIR"]
async fn a_snapshot_of_etcd_is_restored_once_although_helm_has_given_up() {
    let namespace = Namespace::create();
    namespace.create_claim("files");
    let install = "install etcd CHART --set=restore.enabled=true,restore.existingClaim=files,restore.snapshot=etcd.db --timeout=5s";
    assert_ne!(namespace.helm(install).code(), Some(0));
    retry(|| namespace.kubectl("logs --selector=app=etcd-restore | grep 'there is no snapshot'"));

    let etcd = Cluster::builder().kinds(&[ServerKind::Etcd]).start().await;
    let (endpoint, file) = (etcd.member(0).endpoint(), namespace.dir.join("etcd.db"));
    for [command, first, second] in [
        ["put", "colour", "red"],
        ["snapshot", "save", &file.to_string_lossy()],
    ] {
        success(run(
            &ferrite_program("etcdctl"),
            &["--endpoints", endpoint, command, first, second],
            LIMIT,
        ));
    }
    success(namespace.shell("chmod a+r etcd.db; mv etcd.db files"));
    namespace.wait_for_rollout(3);
    namespace.assert_cluster(3, "red");

    success(namespace.exec("etcd-2", "etcdctl put colour green"));
    namespace.lose_volumes(&["etcd-0", "etcd-1"]);
    namespace.upgrade(&advice(&namespace));
    namespace.assert_cluster(3, "green");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_full_volume_of_snapshots_is_pruned_and_its_latest_is_restored() {
    let namespace = Namespace::with_release("--set=members=1,snapshots.enabled=true");
    let volume = namespace.volume("etcd-backup");
    success(namespace.shell(&format!(
        "mount -t tmpfs -o size=3m,mode=755 small {volume}
         for day in 1 2 3; do head -c 1048576 /dev/zero > {volume}/2020010${{day}}T000000Z.db; done
         kubectl create job snapshot --from=cronjob/etcd-backup
         kubectl wait job/snapshot --for=condition=Complete --timeout=120s"
    )));
    let names = success(namespace.shell(&format!("ls {volume}")));
    assert!(
        names.starts_with("20200102T") && names.lines().count() == 3,
        "{names}"
    );

    success(namespace.helm("uninstall etcd && kubectl delete pvc -l app=etcd"));
    let restore = "restore.enabled=true,restore.existingClaim=etcd-backup,restore.snapshot=latest";
    success(namespace.helm(&format!(
        "install etcd CHART --set=snapshots.enabled=true,{restore} {WAIT}"
    )));
    namespace.assert_cluster(3, "red");
}
