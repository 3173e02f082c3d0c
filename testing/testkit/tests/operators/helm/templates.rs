//! Renders the chart without a cluster.

use std::path::Path;

use ferrite_testkit::{Outcome, run};
use serde_json::{Value, json};

use super::chart;
use crate::kubernetes::{documents, list, object, text};
use crate::node::{LIMIT, refusal, success};

/// Runs Helm. `CHART` stands for the chart's directory.
fn helm(line: &str) -> Outcome {
    let program = std::env::var_os("FERRITE_HELM").expect("this test needs FERRITE_HELM");
    let words = line.split(' ').chain(["--kubeconfig=/dev/null"]);
    let words: Vec<String> = words.map(|word| word.replace("CHART", &chart())).collect();
    run(Path::new(&program), &words, LIMIT)
}

fn render(values: &str) -> Vec<Value> {
    documents(&success(helm(&format!(
        "template etcd CHART --set={values}"
    ))))
}

/// `helm upgrade --reuse-values` passes all values of the installed release, also its defaults.
#[test]
#[ignore = "needs FERRITE_HELM"]
fn a_stored_value_without_effect_is_accepted() {
    success(helm("template etcd CHART --set=confirmMembers=0"));
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn wrong_values_are_refused_with_their_reason() {
    for (values, reason) in [
        ("replicaCount=3", "replicaCount"),
        ("members=0", "members"),
        ("storage.size=20GB", "size"),
        ("backup.place=/mnt/backup", "place"),
        ("fullnameOverride=3etcd", "a letter first"),
        (
            "tls.enabled=true,tls.clusterSecret=a,tls.existingSecret=a",
            "only one of",
        ),
        (
            "tls.enabled=true,tls.clientCertAuth=false",
            "every client needs a certificate",
        ),
        ("tls.clusterSecret=a", "TLS is off"),
        ("tls.extraNames={a}", "needs TLS from the cluster secret"),
        ("networkPolicy.clients={Shop}", "clients"),
        (
            "networkPolicy.clients={shop},networkPolicy.enabled=false",
            "every pod reaches",
        ),
        ("service.type=LoadBalancer", "Set networkPolicy.clients"),
        (
            "tls.enabled=true,tls.existingSecret=a,tls.certManager.enabled=true",
            "only one of",
        ),
        ("tls.existingSecret=a", "TLS is off"),
        ("auth.enabled=true", "auth.existingSecret"),
        ("auth.existingSecret=a", "auth.enabled"),
        (
            "restore.enabled=true,restore.revision=5",
            "either restore.place or",
        ),
        (
            "restore.enabled=true,restore.place=s3://a/b,restore.snapshot=a.db",
            "a file in restore.existingClaim",
        ),
        ("extraArgs={--force-new-cluster}", "set recovery.survivor"),
        (
            "extraEnv[0].name=ETCD_FORCE_NEW_CLUSTER,extraEnv[0].value=1",
            "set recovery.survivor",
        ),
        ("extraArgs={--cluster-size=5}", "the value `members`"),
        ("recovery.survivor=etcd-3", "etcd-0 to etcd-2"),
        ("prometheus.rules=true", "needs prometheus.podMonitor"),
    ] {
        refusal(helm(&format!("template etcd CHART --set={values}")), reason);
    }
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn the_rules_select_the_members_of_their_release() {
    let line = "template db CHART --namespace=shop --set=prometheus.rules=true,prometheus.podMonitor=true,backup.enabled=true";
    let all = documents(&success(helm(line)));
    let of_kind = |kind: &'static str| {
        all.iter()
            .filter(move |object| object["kind"] == kind)
            .map(|object| &object["spec"])
    };
    let jobs = of_kind("PodMonitor")
        .map(|spec| text(&spec["podMetricsEndpoints"][0]["relabelings"][0]["replacement"]));
    assert_eq!(
        jobs.collect::<Vec<_>>(),
        ["etcd/shop/db", "etcd/shop/db/backup"]
    );
    let groups = &of_kind("PrometheusRule").next().expect("rules")["groups"];
    let first = text(&groups[0]["rules"][0]["expr"]);
    assert!(
        first.starts_with("up{job=\"etcd/shop/db\"} == 0"),
        "{first}"
    );
    assert!(!groups.to_string().contains(".*etcd.*"));
    let cron_job = r#"{namespace=\"shop\", cronjob=\"db-backup\"}"#;
    assert!(groups.to_string().contains(cron_job));
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn doubtful_values_get_a_warning() {
    let notes = |values| {
        success(helm(&format!(
            "install etcd CHART --dry-run=client --set={values}"
        )))
    };
    assert!(!notes("extraArgs={--force-new-cluster=false}").contains("WARNING"));
    for (values, warning) in [
        ("backup.place=s3://a/b", "no backup is made"),
        ("restore.place=s3://a/b", "nothing is restored"),
        (
            "extraArgs={--initial-cluster-token=a}",
            "the cluster token lacks",
        ),
        (
            "image.repository=example.com/etcd",
            "the chart cannot read the pull secrets",
        ),
        ("storage.size=1Gi", "storage.size=1Gi is less than twice"),
    ] {
        assert!(
            notes(values).contains(&format!("\nWARNING: {warning}")),
            "{values}"
        );
    }
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn all_objects_have_the_labels_and_none_changes_a_selector() {
    let values = "commonLabels.team=a,podLabels.app=other,podLabels.tier=b,backup.enabled=true,snapshots.enabled=true,\
                  tls.enabled=true,tls.certManager.enabled=true,restore.enabled=true,restore.existingClaim=c,prometheus.podMonitor=true";
    for object in documents(&success(helm(&format!("template db CHART --set={values}")))) {
        let (labels, spec) = (&object["metadata"]["labels"], &object["spec"]);
        assert_eq!(
            [&labels["team"], &labels["app.kubernetes.io/instance"]],
            ["a", "db"],
            "{object}"
        );
        if let Some(pod) = spec.get("template").filter(|_| object["kind"] != "Job") {
            assert_eq!(pod["metadata"]["labels"]["tier"], "b");
            assert_eq!(
                pod["metadata"]["labels"]["app"],
                spec["selector"]["matchLabels"]["app"]
            );
        }
    }
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn only_jobs_get_their_settings_and_a_restore_runs_beside_the_holder_of_its_claim() {
    let values = "podLabels.mesh=on,jobs.podLabels.mesh=off,jobs.podAnnotations.inject=never,backup.enabled=true,snapshots.enabled=true,\
                  auth.enabled=true,auth.existingSecret=a,restore.enabled=true,restore.existingClaim=old-backup-run";
    let mut jobs = 0;
    for object in documents(&success(helm(&format!("template db CHART --set={values}")))) {
        let Some(pod) = object
            .pointer("/spec/template")
            .or(object.pointer("/spec/jobTemplate/spec/template"))
        else {
            continue;
        };
        let (metadata, is_job) = (&pod["metadata"], text(&object["kind"]).ends_with("Job"));
        assert_eq!(
            metadata["labels"]["mesh"],
            if is_job { "off" } else { "on" }
        );
        assert_eq!(metadata["annotations"]["inject"] == "never", is_job);
        assert_eq!(
            pod["spec"]["affinity"]
                .to_string()
                .contains("old-backup-run"),
            metadata["labels"]["app"] == "db-restore"
        );
        jobs += usize::from(is_job);
    }
    assert_eq!(jobs, 5);
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn other_namespaces_reach_the_client_port_with_a_certificate_or_a_value() {
    let own = json!({"podSelector": {}});
    let shop =
        json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}}});
    let range = json!({"ipBlock": {"cidr": "10.0.0.0/8"}});
    // A null stands for the stored values of a release, which lack the newer names.
    let stored = "networkPolicy.clients=null,tls.clusterSecret=null,tls.extraNames=null,rbac.createPods=null";
    let own_files = "tls.enabled=true,tls.existingSecret=a";
    for (values, sources) in [
        ("members=3", json!([own])),
        (stored, json!([own])),
        ("auth.enabled=true,auth.existingSecret=a", json!([own])),
        (
            &format!("{own_files},tls.clientCertAuth=false"),
            json!([own]),
        ),
        (
            "networkPolicy.clients={shop,10.0.0.0/8}",
            json!([own, shop, range]),
        ),
        (
            "tls.enabled=true,networkPolicy.clients={shop}",
            json!([own, shop]),
        ),
        ("networkPolicy.clients={*}", Value::Null),
        ("tls.enabled=true", Value::Null),
        (&format!("{own_files},{stored}"), Value::Null),
    ] {
        let all = render(values);
        let rules = list(&object(&all, "NetworkPolicy", "etcd")["spec"]["ingress"]).iter();
        let rules = rules.filter(|it| it["ports"].to_string().contains("2379"));
        assert_eq!(
            Vec::from_iter(rules.map(|it| &it["from"])),
            [&sources],
            "{values}"
        );

        // Only a policy that no value has chosen waits for a decision, and it leaves no new pod open.
        let is_default = sources == json!([own]);
        let has = |words: &str| all.iter().any(|it| it.to_string().contains(words));
        assert_eq!(
            [has("--keep-open-pods"), has("etcd-open-pods")],
            [is_default; 2],
            "{values}"
        );
        if is_default {
            let selector = |name| &object(&all, "NetworkPolicy", name)["spec"]["podSelector"];
            let pod = &object(&all, "StatefulSet", "etcd")["spec"]["template"]["metadata"];
            let label = "ferrite/client-policy";
            let others =
                json!([{"key": label, "operator": "NotIn", "values": [pod["labels"][label]]}]);
            assert_eq!(selector("etcd")["matchLabels"][label], pod["labels"][label]);
            assert_eq!(selector("etcd-open-pods")["matchExpressions"], others);
        }
    }
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn the_rights_on_pods_and_secrets_follow_from_the_values() {
    for (values, expected) in [
        ("members=3", &[][..]),
        // The stored default of a release.
        ("controller.createPods=true", &[]),
        ("rbac.createPods=true", &["etcd-controller create pods"]),
        ("tls.enabled=true", &["etcd-secret create secrets"]),
        ("tls.enabled=true,tls.clusterSecret=own", &[]),
        ("tls.enabled=true,tls.certManager.enabled=true", &[]),
    ] {
        let mut rights = Vec::new();
        for role in render(values).iter().filter(|it| it["kind"] == "Role") {
            for rule in list(&role["rules"]) {
                let resource = text(&rule["resources"][0]);
                if resource == "secrets" || (resource == "pods" && rule["resourceNames"].is_null())
                {
                    let name = text(&role["metadata"]["name"]);
                    let verbs = list(&rule["verbs"]).iter().map(text);
                    rights.extend(verbs.map(|verb| format!("{name} {verb} {resource}")));
                }
            }
        }
        assert_eq!(rights, expected, "{values}");
    }
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn no_template_makes_the_cluster_secret_and_no_pod_needs_another() {
    let values = "tls.enabled=true,auth.enabled=true,backup.enabled=true,snapshots.enabled=true,restore.enabled=true,restore.existingClaim=c";
    for (named, secret, has_job) in [("", "etcd-cluster-secret", true), ("own", "own", false)] {
        let values = format!("{values},tls.clusterSecret={named}");
        let all = render(&values);
        assert_eq!(all, render(&values), "a rendering has random parts");
        assert!(all.iter().all(|it| it["kind"] != "Secret"));
        let whole = Value::from(all).to_string();
        assert_eq!(whole.contains("create-secret"), has_job);
        assert!(!whole.contains(".crt") && !whole.contains("secretKeyRef"));
        // The members, the controller, both backups, and the jobs for the restore and for authentication.
        let mounts = whole.matches("\"projected\"").count();
        assert_eq!(mounts, 7);
        assert_eq!(
            whole.matches(&format!("\"name\":\"{secret}\"")).count(),
            mounts
        );
    }
}
