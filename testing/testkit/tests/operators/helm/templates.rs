//! Renders the chart without a cluster.

use std::path::Path;

use ferrite_testkit::{Outcome, run};

use super::chart;
use crate::kubernetes::{documents, text};
use crate::node::{LIMIT, refusal, success};

/// Runs Helm. `CHART` stands for the chart's directory.
fn helm(line: &str) -> Outcome {
    let program = std::env::var_os("FERRITE_HELM").expect("this test needs FERRITE_HELM");
    let words = line.split(' ').chain(["--kubeconfig=/dev/null"]);
    let words: Vec<String> = words.map(|word| word.replace("CHART", &chart())).collect();
    run(Path::new(&program), &words, LIMIT)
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
        ("tls.enabled=true", "either tls.existingSecret or"),
        (
            "tls.enabled=true,tls.existingSecret=a,tls.certManager.enabled=true",
            "either tls.existingSecret or",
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
    assert_eq!(
        groups[0]["rules"][0]["expr"],
        "up{job=\"etcd/shop/db\"} == 0"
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
