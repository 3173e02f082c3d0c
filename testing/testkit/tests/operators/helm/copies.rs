//! Backups of a namespace and of its volumes, as docs/recover/kubernetes.md describes them.

use serde_json::{Value, json};

use super::namespace::{Namespace, WAIT};
use crate::kubernetes::list;
use crate::node::{retry, success};

const KINDS: &str = "serviceaccounts,roles,rolebindings,secrets,configmaps,services,pdb,networkpolicies,statefulsets,deployments";

/// Creates the objects of one namespace in another, with the changes that a tool for backups makes.
fn copy_objects(from: &Namespace, to: &Namespace) {
    for object in list(&from.get(KINDS)["items"]) {
        let (mut copy, old) = (object.clone(), &object["metadata"]);
        if old["name"] == "default" || old["name"] == "kube-root-ca.crt" {
            continue;
        }
        copy["metadata"] = json!({"name": old["name"], "labels": old["labels"], "annotations": old["annotations"]});
        if copy["kind"] == "Service" && copy["spec"]["clusterIP"] != "None" {
            (copy["spec"]["clusterIP"], copy["spec"]["clusterIPs"]) = (Value::Null, Value::Null);
        }
        std::fs::write(to.dir.join("object.json"), copy.to_string()).expect("a file");
        success(to.kubectl("create --filename=object.json"));
    }
}

/// Copies the volume of a running member to a directory. The member pauses meanwhile, so the copy is like a snapshot.
fn save_volume(namespace: &Namespace, at: usize, to: &str) {
    let volume = namespace.volume(&format!("data-etcd-{at}"));
    let member = format!("-f '^etcd --name=etcd-{at} .*{}'", namespace.name);
    success(namespace.shell(&format!(
        "pkill -STOP {member}; cp -aT {volume} {to}; pkill -CONT {member}"
    )));
}

fn copy_volume(from: &Namespace, at: usize, to: &Namespace) {
    let claim = format!("data-etcd-{at}");
    to.create_claim(&claim);
    save_volume(from, at, &to.dir.join(claim).to_string_lossy());
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_restored_namespace_is_a_cluster_of_its_own() {
    let production = Namespace::with_release("");
    // The pods have no route to any bucket.
    production.create_secret("s3", json!({"AWS_ENDPOINT_URL": "http://127.0.0.1:9", "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "c"}));
    production.set("backup.enabled=true,backup.place=s3://bucket/etcd,backup.credentialsSecret=s3");
    let copy = production.sibling();
    // Only the volume that is saved last has this colour.
    for (at, colour) in [(0, "red"), (1, "red"), (2, "blue")] {
        production.until(
            &format!("etcd-{at}"),
            &format!("etcdctl put colour {colour}; etcdctl put other {at}"),
        );
        copy_volume(&production, at, &copy);
    }
    production.until("etcd-0", "etcdctl put colour red");
    copy.create_claim("etcd-backup-run");
    success(copy.shell("chmod a+w etcd-backup-run"));

    let attach = production.detach("etcd-1");
    copy_objects(&production, &copy);
    assert_eq!(copy.value("etcd-1", "colour"), "blue");
    copy.until("etcd-1", "etcdctl put colour green");
    retry(|| {
        copy.kubectl("logs deployment/etcd-backup-run --container=check-namespace | grep belongs")
    });
    attach();
    success(production.kubectl("delete pod etcd-1"));

    success(copy.helm("get values etcd --output=yaml >values.yaml"));
    success(copy.kubectl("delete secret --selector=owner=helm,name=etcd"));
    success(copy.kubectl("delete deployment etcd-backup-run"));
    success(copy.helm(&format!(
        "install etcd CHART --values=values.yaml --set=backup.enabled=false --take-ownership --force-conflicts {WAIT}"
    )));
    production.assert_cluster(3, "red");
    assert!(
        !production
            .until("etcd-0", "etcdctl member list")
            .contains(&copy.name)
    );
    success(production.helm("uninstall etcd"));
    success(copy.helm(&format!(
        "upgrade etcd CHART --reuse-values --set=image.tag=next --force-conflicts {WAIT}"
    )));
    copy.assert_cluster(3, "green");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_restored_namespace_that_lacks_a_volume_waits_for_the_operator() {
    let production = Namespace::with_release("");
    let copy = production.sibling();
    for at in [1, 0] {
        production.until(
            &format!("etcd-{at}"),
            &format!("etcdctl put colour {at}; etcdctl put other {at}"),
        );
        copy_volume(&production, at, &copy);
    }
    copy_objects(&production, &copy);
    copy.status("recovery.survivor=etcd-0,recovery.attempt=1");
    success(copy.kubectl("delete secret --selector=owner=helm,name=etcd"));
    success(copy.helm("install etcd CHART --take-ownership --force-conflicts"));
    success(copy.helm(&format!(
        "upgrade etcd CHART --reuse-values --set=recovery.survivor=etcd-0 --force-conflicts {WAIT}"
    )));
    copy.assert_cluster(3, "0");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn the_newest_of_three_restored_volumes_leads_although_it_starts_last() {
    let namespace = Namespace::with_release("");
    for at in 0..3 {
        namespace.until(
            &format!("etcd-{at}"),
            &format!("etcdctl put colour {at}; etcdctl put other {at}"),
        );
        save_volume(&namespace, at, &format!("saved-{at}"));
    }
    success(namespace.kubectl("scale statefulset etcd --replicas=0"));
    success(namespace.kubectl("wait --for=delete pods --selector=app=etcd --timeout=120s"));
    let volumes = [0, 1, 2].map(|at| namespace.volume(&format!("data-etcd-{at}")));
    success(namespace.shell(&format!(
        "rm -r {}; mv saved-0 {}; mv saved-1 {}",
        volumes.join(" "),
        volumes[0],
        volumes[1]
    )));
    success(namespace.kubectl("scale statefulset etcd --replicas=3"));
    namespace.status("etcd-0 is not ready: this volume was restored");
    namespace.status("etcd-1 is not ready: this volume was restored");
    success(namespace.shell(&format!(
        "mv saved-2 {}; kubectl delete pod etcd-2",
        volumes[2]
    )));
    namespace.assert_cluster(3, "2");
}
