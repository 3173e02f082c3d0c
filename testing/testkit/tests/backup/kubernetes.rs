//! The manual's procedure for a deleted namespace, with the API server and the controller manager of Kubernetes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use ferrite_backup::Moment;
use ferrite_testkit::calls::put;
use ferrite_testkit::{ControlPlane, ferrite_program, run};
use serde_json::{Value, json};

use crate::tool::{Backup, one_member};

const MANUAL: &str = include_str!("../../../../docs/recover/undo.md");
/// Time limit for a step of the manual, on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);
/// With more objects than one transaction takes, their order matters.
const CONFIG_MAPS: usize = 120;
const TEAM_A: &str = "/api/v1/namespaces/team-a";
const TEAM_B: &str = "/api/v1/namespaces/team-b";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/team-a/widgets";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/team-a/deployments";

/// The objects of the namespace `team-a`, by their resource, name and UID.
fn objects(plane: &ControlPlane) -> BTreeSet<String> {
    let core = [
        "configmaps",
        "secrets",
        "services",
        "pods",
        "serviceaccounts",
    ];
    let others = [
        WIDGETS,
        DEPLOYMENTS,
        "/apis/apps/v1/namespaces/team-a/replicasets",
    ];
    let paths = core
        .iter()
        .map(|name| format!("{TEAM_A}/{name}"))
        .chain(others.map(str::to_owned));
    let mut found = BTreeSet::new();
    for path in paths {
        let list = plane.ok("GET", &path, None);
        for item in list["items"].as_array().expect("a list") {
            found.insert(format!(
                "{path} {} {}",
                item["metadata"]["name"], item["metadata"]["uid"]
            ));
        }
    }
    found
}

/// Fills `team-a` with objects whose keys sort before those of their owners.
async fn populate(plane: &ControlPlane) {
    for name in ["team-a", "team-b"] {
        plane.create("/api/v1/namespaces", json!({"metadata": {"name": name}}));
    }
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    plane.create(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        json!({
            "metadata": {"name": "widgets.example.com"},
            "spec": {
                "group": "example.com",
                "scope": "Namespaced",
                "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        }),
    );
    plane
        .wait("widgets exist", || {
            plane.call("GET", WIDGETS, None).0 == 200
        })
        .await;
    let labels = json!({"app": "web"});
    let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}});
    let owner = plane.create(
        DEPLOYMENTS,
        json!({
            "metadata": {"name": "web"},
            "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": pod},
        }),
    );
    plane.create(
        WIDGETS,
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "one"}}),
    );
    let service =
        json!({"metadata": {"name": "web"}, "spec": {"selector": labels, "ports": [{"port": 80}]}});
    plane.create(&format!("{TEAM_A}/services"), service);
    for namespace in [TEAM_A, TEAM_B] {
        plane.create(&format!("{namespace}/secrets"), secret("first-password"));
    }
    for number in 0..CONFIG_MAPS {
        let object = owned(&format!("settings-{number}"), &owner["metadata"]["uid"]);
        plane.create(&format!("{TEAM_A}/configmaps"), object);
    }
    let pods = || {
        plane.ok("GET", &format!("{TEAM_A}/pods"), None)["items"]
            .as_array()
            .map(Vec::len)
    };
    plane
        .wait("the deployment has its pods", || pods() == Some(2))
        .await;
}

fn secret(password: &str) -> Value {
    json!({"metadata": {"name": "database"}, "stringData": {"password": password}})
}

/// A ConfigMap that belongs to the deployment `web` with this UID.
fn owned(name: &str, uid: &Value) -> Value {
    let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid});
    json!({"metadata": {"name": name, "ownerReferences": [owner]}})
}

/// The `sh` blocks of the manual's section about Kubernetes.
fn procedure() -> Vec<&'static str> {
    let mut sections = MANUAL.split("\n## ");
    let section = sections.find(|text| text.starts_with("A deleted namespace of Kubernetes"));
    let blocks = section.expect("the section").split("```sh\n").skip(1);
    blocks
        .filter_map(|block| block.split("```").next())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_KUBERNETES_DIR"]
async fn the_manual_brings_a_deleted_namespace_back() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let _running = backup.start().await;
    let mut plane = ControlPlane::start(&cluster).await;
    plane.follow_manifests().await;
    populate(&plane).await;
    let before = objects(&plane);
    assert!(before.len() >= CONFIG_MAPS + 8, "{before:?}");
    // The time of a change is when the backup received it.
    backup.saved(put(&client, "marker", "").await).await;
    let moment = Moment::now().with_zone();
    backup.saved(put(&client, "marker", "").await).await;

    plane.ok("DELETE", TEAM_A, None);
    let rotated = plane.ok(
        "PUT",
        &format!("{TEAM_B}/secrets/database"),
        Some(&secret("second-password")),
    );
    let newer = plane.create(
        &format!("{TEAM_B}/configmaps"),
        json!({"metadata": {"name": "team-a"}}),
    );
    plane
        .wait("the namespace is gone", || {
            plane.call("GET", TEAM_A, None).0 == 404
        })
        .await;

    let mut printed = String::new();
    for block in procedure() {
        let block = block
            .replace("/etc/kubernetes", plane.dir.to_str().expect("UTF-8"))
            .replace("/var/lib/etcd-backup-run", &backup.place)
            .replace("2026-12-21 09:37 UTC", &moment)
            .replace(
                "etcdutl",
                ferrite_program("etcdutl").to_str().expect("UTF-8"),
            );
        let endpoints = format!("ETCDCTL_ENDPOINTS={}", backup.endpoints);
        let outcome = run(
            Path::new("/usr/bin/env"),
            &[&endpoints, "sh", "-ec", &block],
            LIMIT,
        );
        assert_eq!(outcome.code(), Some(0), "{block}: {outcome:?}");
        printed.push_str(&outcome.text());
        plane.follow_manifests().await;
    }
    assert!(
        printed.contains("\"/registry/secrets/team-a/database\""),
        "{printed}"
    );
    assert!(!printed.contains("first-password"), "{printed}");

    // When the garbage collector has deleted an orphan, it is at work again.
    plane.create(
        &format!("{TEAM_A}/configmaps"),
        owned("orphan", &json!("missing")),
    );
    let orphan = format!("{TEAM_A}/configmaps/orphan");
    plane
        .wait("the orphan is deleted", || {
            plane.call("GET", &orphan, None).0 == 404
        })
        .await;
    assert_eq!(objects(&plane), before);
    assert_eq!(plane.ok("GET", TEAM_A, None)["status"]["phase"], "Active");
    assert_eq!(
        plane.ok("GET", &format!("{TEAM_B}/secrets/database"), None),
        rotated
    );
    assert_eq!(
        plane.ok("GET", &format!("{TEAM_B}/configmaps/team-a"), None),
        newer
    );
}
