//! Backups and restores of a release with TLS and users.

use ferrite_testkit::{CertFiles, CertParams, Pki};
use serde_json::{Value, json};

use super::namespace::{Namespace, WAIT};
use crate::kubernetes::text;
use crate::node::{refusal, retry, success};

const SECURE: &str = "--set=tls.enabled=true,auth.enabled=true,auth.existingSecret=root";

fn read(file: &str) -> String {
    std::fs::read_to_string(file).expect("a file")
}

/// Registers the kinds of cert-manager and of the Prometheus operator, without their schemas.
fn define_kinds(namespace: &Namespace) {
    let (certificates, monitoring) = ("cert-manager.io", "monitoring.coreos.com");
    for (group, kind) in [
        (certificates, "Issuer"),
        (certificates, "Certificate"),
        (monitoring, "PodMonitor"),
        (monitoring, "PrometheusRule"),
    ] {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        namespace.apply(&json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{group}")},
            "spec": {
                "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        }));
        retry(|| namespace.kubectl(&format!("get {plural}.{group}")));
    }
}

/// Does the work of cert-manager for a certificate of the chart.
fn issue(namespace: &Namespace, pki: &Pki, name: &str) -> CertFiles {
    let wanted = &namespace.get(&format!("certificate/{name}"))["spec"];
    let hosts = wanted["dnsNames"].as_array().into_iter().flatten();
    let hosts: Vec<&str> = hosts.map(text).collect();
    let files = pki.issue(
        name,
        &CertParams::hosts(&hosts).named(text(&wanted["commonName"])),
    );
    let data = json!({"ca.crt": read(&pki.ca()), "tls.crt": read(&files.cert), "tls.key": read(&files.key)});
    namespace.create_secret(text(&wanted["secretName"]), data);
    files
}

/// The members' own certificate stands for no user.
fn assert_authentication_is_enabled(namespace: &Namespace) {
    let as_member = "unset ETCDCTL_USER ETCDCTL_PASSWORD
        ETCDCTL_CERT=/etc/etcd/pki/member.crt ETCDCTL_KEY=/etc/etcd/pki/member.key etcdctl get colour";
    refusal(namespace.exec("etcd-0", as_member), "permission denied");
}

#[test]
#[ignore = "long run, needs kubelet"]
fn a_release_with_tls_and_users_is_restored_from_its_backup_once() {
    let namespace = Namespace::create();
    define_kinds(&namespace);
    namespace.create_secret("root", json!({"password": "a: 'b' $c\\d"}));
    let pki = Pki::new(&namespace.dir, "etcd");
    let [member, root] = std::thread::scope(|scope| {
        let issuer =
            scope.spawn(|| ["etcd-member", "etcd-root"].map(|name| issue(&namespace, &pki, name)));
        let values = "tls.certManager.enabled=true,backup.enabled=true,backup.extraArgs={--every=1s},snapshots.enabled=true,\
                      prometheus.podMonitor=true,prometheus.rules=true";
        success(namespace.helm(&format!("install etcd CHART {SECURE} --set={values}")));
        issuer.join().expect("the certificates are issued")
    });
    namespace.wait_for_rollout(3);
    retry(|| namespace.kubectl("exec etcd-0 -- etcdctl auth status | grep true"));
    assert_authentication_is_enabled(&namespace);

    // A backup cannot restore a revision from before its start.
    let wait_for_backup = || {
        namespace.until(
            "deployment/etcd-backup-run",
            "etcdutl backup verify /var/lib/etcd-backup",
        )
    };
    wait_for_backup();
    let put = success(namespace.exec("etcd-0", "etcdctl put colour red --write-out=json"));
    let revision = &serde_json::from_str::<Value>(&put).expect("JSON")["header"]["revision"];
    success(namespace.exec("etcd-0", "etcdctl put colour green"));
    success(namespace.kubectl("create job snapshot --from=cronjob/etcd-backup"));
    success(namespace.kubectl("wait job/snapshot --for=condition=Complete --timeout=120s"));
    wait_for_backup();

    // The claim of the backup outlives the release.
    success(namespace.helm("uninstall etcd && kubectl delete pvc -l app=etcd"));
    namespace.create_secret(
        "own",
        json!({
            "ca.crt": read(&pki.ca()),
            "member.crt": read(&member.cert), "member.key": read(&member.key),
            "root.crt": read(&root.cert), "root.key": read(&root.key),
        }),
    );
    let values = format!(
        "tls.existingSecret=own,restore.enabled=true,restore.existingClaim=etcd-backup-run,restore.revision={revision}"
    );
    success(namespace.helm(&format!(
        "install etcd CHART {SECURE} --set={values} {WAIT}"
    )));
    for pod in ["etcd-0", "etcd-1", "etcd-2"] {
        assert_eq!(namespace.value(pod, "colour"), "red");
    }
    assert_authentication_is_enabled(&namespace);

    // With the restore still in the values, a lost volume gets the data of the other members.
    success(namespace.exec("etcd-0", "etcdctl put colour blue"));
    namespace.replace_volume("etcd-1");
    assert_eq!(namespace.value("etcd-1", "colour"), "blue");
}
