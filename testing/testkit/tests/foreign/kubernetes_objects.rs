//! `etcdctl get --kubernetes` prints what Kubernetes itself prints.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use ferrite_kubernetes::Object;
use ferrite_testkit::{Cluster, ControlPlane, run_ferrite};
use serde_json::{Value, json};

const DEFAULT: &str = "/api/v1/namespaces/default";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

fn get(cluster: &Cluster, arguments: &[&str]) -> String {
    let endpoints = cluster.endpoints().join(",");
    let all = [
        &["--endpoints", &endpoints, "get", "--kubernetes"],
        arguments,
    ]
    .concat();
    let outcome = run_ferrite("etcdctl", &all);
    assert_eq!(outcome.code(), Some(0), "{outcome:?}");
    outcome.stdout
}

/// Adds objects to those that the API server creates itself. The Pod stays in the state Terminating.
async fn populate(plane: &ControlPlane) {
    let exists = |path| plane.call("GET", path, None).0 == 200;
    plane.wait("the namespace exists", || exists(DEFAULT)).await;
    let create = |collection: &str, name: &str, mut object: Value| {
        object["metadata"]["name"] = name.into();
        let path = match collection.rsplit_once('/') {
            Some((group, resource)) => format!("/apis/{group}/namespaces/default/{resource}"),
            None => format!("{DEFAULT}/{collection}"),
        };
        plane.create(&path, object)
    };
    let labels = json!({"app": "web", "tier": "1"});
    let spec = json!({
        "containers": [{
            "name": "web", "image": "web:1", "args": ["--port", "80", "a: b"],
            "resources": {"limits": {"cpu": "500m", "memory": "1Gi"}},
            "readinessProbe": {"httpGet": {"port": "http"}}, "livenessProbe": {"tcpSocket": {"port": 80}},
            "securityContext": {"runAsUser": 0, "privileged": false},
        }],
        "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "configMap": {"name": "files"}}],
    });
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let workload =
        json!({"spec": {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}});
    let owner = create("apps/v1/deployments", "web", workload.clone());
    create("apps/v1/statefulsets", "web", workload);
    create("serviceaccounts", "default", json!({}));
    let owners = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": owner["metadata"]["uid"]}]);
    create(
        "pods",
        "stuck",
        json!({"metadata": {"finalizers": ["example.com/hold"], "ownerReferences": owners}, "spec": spec}),
    );
    plane.ok("DELETE", &format!("{DEFAULT}/pods/stuck"), None);
    create(
        "services",
        "web",
        json!({"spec": {"selector": labels, "ports": [{"port": 80}]}}),
    );
    create(
        "configmaps",
        "files",
        json!({"data": {"a.conf": "größe 1\n  two\n", "on": "yes"}, "binaryData": {"b": "/wA="}}),
    );
    let applied = json!({"kubectl.kubernetes.io/last-applied-configuration": r#"{"stringData":{"password":"hunter2"}}"#});
    create(
        "secrets",
        "login",
        json!({"metadata": {"annotations": applied}, "stringData": {"password": "hunter2"}}),
    );
    create(
        "coordination.k8s.io/v1/leases",
        "web",
        json!({"spec": {"renewTime": "2026-01-02T03:04:05.000060Z"}}),
    );
    create(
        "apps/v1/controllerrevisions",
        "web",
        json!({"revision": 1, "data": {"spec": [1, 2.5, null]}}),
    );
    plane.create("/api/v1/nodes", json!({"metadata": {"name": "one"}}));
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    plane.create(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        json!({"metadata": {"name": "widgets.example.com"}, "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }}),
    );
    plane.wait("widgets exist", || exists(WIDGETS)).await;
    create(
        "example.com/v1/widgets",
        "one",
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "sizes": [[1], {"a": true}]}),
    );
}

/// Returns the path of the collection of each kind that the API server serves in a version.
fn collections(plane: &ControlPlane, version: &str) -> BTreeMap<String, String> {
    let root = if version == "v1" { "api" } else { "apis" };
    let (_, list) = plane.call("GET", &format!("/{root}/{version}"), None);
    let resources = list["resources"].as_array().into_iter().flatten();
    let resources =
        resources.filter_map(|one| Some((one["kind"].as_str()?, one["name"].as_str()?)));
    resources
        .filter(|(_, name)| !name.contains('/'))
        .map(|(kind, name)| {
            (
                kind.to_owned(),
                format!("/{root}/{version}/NAMESPACE{name}"),
            )
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_KUBERNETES_DIR"]
async fn stored_objects_are_printed_as_the_api_server_prints_them() {
    let cluster = Cluster::builder().start().await;
    let plane = ControlPlane::start(&cluster).await;
    populate(&plane).await;

    let all = get(&cluster, &["--prefix", "/registry/", "--show-secrets"]);
    let (mut served, mut compared) = (BTreeMap::new(), BTreeSet::new());
    for document in all.split("---\n# ").skip(1) {
        let (key, stored) = document.split_once('\n').expect("a key");
        let metadata = stored.split_once("\nmetadata:").expect("metadata").1;
        let find = |text: &str, name| {
            text.lines()
                .find_map(|line| Some(line.strip_prefix(name)?.to_owned()))
        };
        let version = find(stored, "apiVersion: ").expect("a version");
        let kind = find(stored, "kind: ").expect("a kind");
        let kinds = served
            .entry(version.clone())
            .or_insert_with(|| collections(&plane, &version));
        // Some objects are stored in a version that is not served, and some are internal.
        let (Some(collection), Some(name)) = (kinds.get(&kind), find(metadata, "  name: ")) else {
            continue;
        };
        let namespace = find(metadata, "  namespace: ").map(|name| format!("namespaces/{name}/"));
        let path = format!(
            "{}/{name}",
            collection.replace("NAMESPACE", &namespace.unwrap_or_default())
        );
        // The API server may still change its own objects, so both sides must show the same revision.
        let mut stored = stored.to_owned();
        let expected = plane.yaml(&path);
        let revision =
            find(&expected, "  resourceVersion: ").unwrap_or_else(|| panic!("{path}: {expected}"));
        if !stored.contains(&format!("  resourceVersion: {revision}\n")) {
            let revision = format!("--rev={}", revision.trim_matches('"'));
            let again = get(
                &cluster,
                &[
                    key.trim_matches('"'),
                    &revision,
                    "--show-secrets",
                    "--print-value-only",
                ],
            );
            stored = again.replacen("---\n", "", 1);
        }
        // Kubernetes folds long lines.
        let words = |text: &str| {
            text.split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        assert!(
            words(&stored) == words(&expected),
            "{key}:\n{stored}\nand not\n{expected}"
        );
        if kind == "Pod" {
            assert_eq!(stored, expected);
        }
        compared.insert(kind);
    }
    for kind in [
        "Pod",
        "Deployment",
        "Node",
        "Secret",
        "ConfigMap",
        "Lease",
        "FlowSchema",
        "Widget",
    ] {
        assert!(compared.contains(kind), "no {kind} among {compared:?}");
    }
    let pod = get(&cluster, &["/registry/pods/default/stuck"]);
    for name in ["deletionTimestamp", "finalizers", "ownerReferences"] {
        assert!(pod.contains(&format!("\n  {name}:")), "{pod}");
    }
    let secret = get(&cluster, &["--prefix", "/registry/secrets/"]);
    assert!(
        secret.contains("  password: (masked, length 7)\n"),
        "{secret}"
    );
    assert!(
        !secret.contains("hunter2") && !secret.contains("aHVudGVy"),
        "{secret}"
    );
}

/// Runs a command of Go on the generator of the table, and returns its output.
fn go(verb: &str, arguments: &[&str]) -> String {
    let go = xtask::setup::go().unwrap_or_else(|why| panic!("{why}"));
    let output = Command::new(go)
        .args([verb, "-trimpath", "./schema"])
        .args(arguments)
        .env("CGO_ENABLED", "0")
        .current_dir(xtask::root().join("testing/testkit/foreign/kubernetes"))
        .output()
        .expect("go can be run");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}

/// It is a long run because it compiles the types of Kubernetes.
#[test]
#[ignore = "long run, needs go"]
fn random_objects_of_every_kind_are_printed_as_the_libraries_of_kubectl_print_them() {
    let table = include_str!("../../../../crates/pure/kubernetes/src/schema.txt");
    go("vet", &[]);
    assert!(
        go("run", &["table"]) == table,
        "schema.txt is not up to date"
    );
    let samples = go("run", &["samples"]);
    assert!(samples.lines().count() > 400);
    for line in samples.lines() {
        let sample: Value = serde_json::from_str(line).expect("JSON");
        let digits = sample["protobuf"].as_str().expect("digits");
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("a byte");
        let stored: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
        let printed = Object::read(&stored).expect("an object").yaml();
        let expected = sample["yaml"].as_str().expect("text");
        assert!(printed == expected, "{printed}\nand not\n{expected}");
    }
}
