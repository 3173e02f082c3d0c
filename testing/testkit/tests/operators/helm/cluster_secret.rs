//! A release with TLS from the cluster secret.

use ferrite_testkit::Outcome;

use super::namespace::{Namespace, WAIT};
use crate::node::{refusal, retry, success};

const SECURE: &str = "--set=tls.enabled=true,auth.enabled=true";
const READ_SECRET: &str =
    "get secret etcd-cluster-secret --output=jsonpath={.data.secret} | base64 -d";

/// Runs `etcdctl` on the node, with the files of the user `app`. Only this command can resolve the name of the service.
fn as_app(namespace: &Namespace, command: &str) -> Outcome {
    namespace.shell(&format!(
        "address=$(kubectl get service etcd --output=jsonpath={{.spec.clusterIP}})
         echo $address etcd.{name}.svc >hosts
         unshare --mount sh -ec 'mount --bind hosts /etc/hosts
         $FERRITE_BIN_DIR/etcdctl --endpoints=https://etcd.{name}.svc:2379 --cacert=app/ca.crt --cert=app/tls.crt --key=app/tls.key {command}'",
        name = namespace.name
    ))
}

#[test]
#[ignore = "long run, needs kubelet"]
fn the_secret_is_created_once_and_serves_users_backups_and_a_restore() {
    let namespace = Namespace::create();
    let backup = "--set='backup.enabled=true,backup.extraArgs={--every=1s}'";
    success(namespace.helm(&format!("install etcd CHART {SECURE} {backup} {WAIT}")));
    let account = format!("system:serviceaccount:{}:etcd-secret", namespace.name);
    for verb in ["get", "patch", "delete"] {
        let question = format!("auth can-i {verb} secret/etcd-cluster-secret --as={account}");
        refusal(namespace.kubectl(&question), "no");
    }

    let secret = success(namespace.kubectl(&format!("{READ_SECRET} | tee cluster.secret")));
    success(
        namespace
            .shell("$FERRITE_BIN_DIR/etcdctl --cluster-secret-file=cluster.secret cert issue app"),
    );
    namespace.until(
        "etcd-0",
        "etcdctl user add app --no-password; etcdctl role add app
         etcdctl role grant-permission app readwrite colour; etcdctl user grant-role app app",
    );
    retry(|| as_app(&namespace, "put colour red"));
    refusal(as_app(&namespace, "put other red"), "permission denied");
    namespace.until(
        "deployment/etcd-backup-run",
        "etcdutl backup verify /var/lib/etcd-backup",
    );
    refusal(
        namespace.helm(
            "upgrade etcd CHART --reuse-values --set=tls.existingSecret=own,auth.enabled=false",
        ),
        "cannot switch between",
    );

    // The job does not replace a secret that was deleted under a cluster.
    success(namespace.kubectl("delete secret etcd-cluster-secret"));
    success(
        namespace
            .helm("upgrade etcd CHART --reuse-values --set=jobs.podLabels.run=again --no-hooks"),
    );
    retry(|| namespace.kubectl("logs --selector=app=etcd-secret,run=again | grep 'is missing'"));
    refusal(
        namespace.kubectl("get secret etcd-cluster-secret"),
        "not found",
    );
    success(namespace.kubectl(
        "exec etcd-0 -- cat /etc/etcd/pki/secret >rescued.secret
         kubectl create secret generic etcd-cluster-secret --from-file=secret=rescued.secret",
    ));

    // The volumes and the secret outlive the release.
    let uninstall = "kubectl wait --for=delete configmap/etcd-state pod/etcd-0 pod/etcd-1 pod/etcd-2 --timeout=120s";
    success(namespace.helm(&format!("uninstall etcd && {uninstall}")));
    success(namespace.helm(&format!(
        "install etcd CHART {SECURE} {WAIT} --wait-for-jobs"
    )));
    assert!(retry(|| as_app(&namespace, "get colour")).contains("red"));

    success(namespace.helm(&format!(
        "uninstall etcd && {uninstall} && kubectl delete pvc -l app=etcd"
    )));
    let restore = "--set=members=1,restore.enabled=true,restore.existingClaim=etcd-backup-run";
    success(namespace.helm(&format!(
        "template etcd CHART {SECURE} {restore} | kubectl apply --filename=-"
    )));
    assert!(retry(|| as_app(&namespace, "get colour")).contains("red"));
    assert_eq!(success(namespace.kubectl(READ_SECRET)), secret);
}
