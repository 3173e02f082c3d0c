//! The manual's procedure for a deleted namespace, with the API server and the controller manager of Kubernetes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_backup::Moment;
use ferrite_testkit::{
    CertParams, Cluster, Pki, Ports, TestProcess, WAIT_TIMEOUT, eventually, ferrite_program, run,
};
use serde_json::{Value, json};

use crate::tool::{Backup, one_member, put};

const MANUAL: &str = include_str!("../../../../docs/undo.md");
/// The variable that names the directory with `kube-apiserver` and `kube-controller-manager`.
const PROGRAMS: &str = "FERRITE_KUBERNETES_DIR";
/// Time limit for Kubernetes to reach a state, on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);
const TOKEN: &str = "test-token";
const MANIFEST: &str = "manifests/kube-controller-manager.yaml";
/// With more objects than one transaction takes, their order matters.
const CONFIG_MAPS: usize = 120;
const TEAM_A: &str = "/api/v1/namespaces/team-a";
const TEAM_B: &str = "/api/v1/namespaces/team-b";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/team-a/widgets";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/team-a/deployments";

/// A control plane on loopback.
struct ControlPlane {
    programs: PathBuf,
    /// Stands for `/etc/kubernetes`.
    dir: PathBuf,
    url: String,
    ca: String,
    controller_manager: Option<TestProcess>,
    _api_server: TestProcess,
    _ports: Ports,
}

impl ControlPlane {
    async fn start(programs: PathBuf, cluster: &Cluster) -> Self {
        let dir = cluster.scratch().join("kubernetes");
        fs::create_dir_all(dir.join("manifests")).expect("a folder");
        let pki = Pki::new(&dir, "kubernetes");
        let serving = pki.issue("api", &CertParams::hosts(&["127.0.0.1"]));
        let mut ports = Ports::default();
        let port = ports.take();
        let url = format!("https://127.0.0.1:{port}");
        let config = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": pki.ca()}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
        });
        fs::write(dir.join("kubeconfig"), config.to_string()).expect("a file");
        fs::write(
            dir.join("tokens"),
            format!("{TOKEN},admin,1,system:masters\n"),
        )
        .expect("a file");
        fs::write(dir.join(MANIFEST), "").expect("a file");
        let arguments = [
            &format!("--etcd-servers={}", cluster.endpoints().join(",")),
            &format!("--secure-port={port}"),
            &format!("--tls-cert-file={}", serving.cert),
            &format!("--tls-private-key-file={}", serving.key),
            &format!("--service-account-key-file={}", serving.cert),
            &format!("--service-account-signing-key-file={}", serving.key),
            &format!("--service-account-issuer={url}"),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--token-auth-file=tokens",
        ];
        let (program, log) = (programs.join("kube-apiserver"), dir.join("api-server.log"));
        let mut plane = Self {
            _api_server: TestProcess::start(&program, &arguments, &[], &log, "").await,
            controller_manager: None,
            ca: pki.ca(),
            _ports: ports,
            programs,
            dir,
            url,
        };
        plane
            .wait("the API server is ready", || {
                plane.call("GET", "/readyz", None).0 == 200
            })
            .await;
        plane.follow_manifests().await;
        plane
    }

    /// Does the work of the kubelet: the controller manager runs while its manifest exists.
    async fn follow_manifests(&mut self) {
        if !self.dir.join(MANIFEST).exists() {
            self.controller_manager = None;
        } else if self.controller_manager.is_none() {
            let arguments = [
                "--kubeconfig=kubeconfig",
                "--leader-elect=false",
                "--secure-port=0",
                "--flex-volume-plugin-dir=plugins",
                "--kube-api-qps=200",
            ];
            let program = self.programs.join("kube-controller-manager");
            let log = self.dir.join("controller-manager.log");
            self.controller_manager =
                Some(TestProcess::start(&program, &arguments, &[], &log, "").await);
        }
    }

    /// Returns the status and the body of a response.
    fn call(&self, method: &str, path: &str, body: Option<&Value>) -> (u16, Value) {
        let (url, token) = (
            format!("{}{path}", self.url),
            format!("Authorization: Bearer {TOKEN}"),
        );
        let mut arguments = vec![
            "--silent",
            "--noproxy",
            "*",
            "--cacert",
            &self.ca,
            "--header",
            &token,
        ];
        arguments.extend(["--write-out", "\n%{http_code}", "--request", method, &url]);
        let body = body.map(Value::to_string);
        if let Some(body) = &body {
            arguments.extend([
                "--header",
                "Content-Type: application/json",
                "--data-binary",
                body,
            ]);
        }
        let outcome = run(Path::new("curl"), &arguments, WAIT_TIMEOUT);
        let (body, status) = outcome.stdout.rsplit_once('\n').unwrap_or_default();
        (
            status.parse().unwrap_or(0),
            serde_json::from_str(body).unwrap_or_default(),
        )
    }

    #[track_caller]
    fn ok(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        let (status, response) = self.call(method, path, body);
        assert!(
            (200..300).contains(&status),
            "{method} {path}: {status} {response}"
        );
        response
    }

    #[track_caller]
    fn create(&self, path: &str, object: Value) -> Value {
        self.ok("POST", path, Some(&object))
    }

    async fn wait(&self, what: &str, is_reached: impl Fn() -> bool) {
        eventually(what, LIMIT, async || {
            // Each probe starts a process, and Kubernetes needs the processor.
            tokio::time::sleep(Duration::from_millis(200)).await;
            is_reached().then_some(())
        })
        .await;
    }

    /// The objects of the namespace `team-a`, by their resource, name and UID.
    fn objects(&self) -> BTreeSet<String> {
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
            let list = self.ok("GET", &path, None);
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
    async fn populate(&self) {
        for name in ["team-a", "team-b"] {
            self.create("/api/v1/namespaces", json!({"metadata": {"name": name}}));
        }
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        self.create(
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
        self.wait("widgets exist", || self.call("GET", WIDGETS, None).0 == 200)
            .await;
        let labels = json!({"app": "web"});
        let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}});
        let owner = self.create(
            DEPLOYMENTS,
            json!({
                "metadata": {"name": "web"},
                "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": pod},
            }),
        );
        self.create(
            WIDGETS,
            json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "one"}}),
        );
        let service = json!({"metadata": {"name": "web"}, "spec": {"selector": labels, "ports": [{"port": 80}]}});
        self.create(&format!("{TEAM_A}/services"), service);
        for namespace in [TEAM_A, TEAM_B] {
            self.create(&format!("{namespace}/secrets"), secret("first-password"));
        }
        for number in 0..CONFIG_MAPS {
            let object = owned(&format!("settings-{number}"), &owner["metadata"]["uid"]);
            self.create(&format!("{TEAM_A}/configmaps"), object);
        }
        let pods = || {
            self.ok("GET", &format!("{TEAM_A}/pods"), None)["items"]
                .as_array()
                .map(Vec::len)
        };
        self.wait("the deployment has its pods", || pods() == Some(2))
            .await;
    }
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
    let programs = std::env::var_os(PROGRAMS)
        .unwrap_or_else(|| panic!("this test needs {PROGRAMS}, the programs of Kubernetes"));
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let _running = backup.start().await;
    let mut plane = ControlPlane::start(programs.into(), &cluster).await;
    plane.populate().await;
    let before = plane.objects();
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
    assert_eq!(plane.objects(), before);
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
