//! The API server and the controller manager of Kubernetes, on a cluster of the test.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use crate::{CertParams, Cluster, Pki, Ports, TestProcess, WAIT_TIMEOUT, eventually, run};

/// The variable that names the directory with `kube-apiserver` and `kube-controller-manager`.
const PROGRAMS: &str = "FERRITE_KUBERNETES_DIR";
/// Time limit for Kubernetes to reach a state, on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);
const TOKEN: &str = "test-token";
const MANIFEST: &str = "manifests/kube-controller-manager.yaml";

/// A control plane on loopback.
pub struct ControlPlane {
    programs: PathBuf,
    /// Stands for `/etc/kubernetes`.
    pub dir: PathBuf,
    url: String,
    ca: String,
    controller_manager: Option<TestProcess>,
    _api_server: TestProcess,
    _ports: Ports,
}

impl ControlPlane {
    /// Starts the API server, and waits until it is ready.
    pub async fn start(cluster: &Cluster) -> Self {
        let programs = std::env::var_os(PROGRAMS).map(PathBuf::from);
        let programs = programs
            .unwrap_or_else(|| panic!("this test needs {PROGRAMS}, the programs of Kubernetes"));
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
        let plane = Self {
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
        plane
    }

    /// Does the work of the kubelet: the controller manager runs while its manifest exists.
    pub async fn follow_manifests(&mut self) {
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
    pub fn call(&self, method: &str, path: &str, body: Option<&Value>) -> (u16, Value) {
        let (status, text) = self.request(method, path, body, "Accept: application/json");
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    /// Returns an object in YAML.
    pub fn yaml(&self, path: &str) -> String {
        self.request("GET", path, None, "Accept: application/yaml")
            .1
    }

    fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        accept: &str,
    ) -> (u16, String) {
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
            "--header",
            accept,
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
        (status.parse().unwrap_or(0), body.to_owned())
    }

    /// Returns the body of a response that must report success.
    #[track_caller]
    pub fn ok(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        let (status, response) = self.call(method, path, body);
        assert!(
            (200..300).contains(&status),
            "{method} {path}: {status} {response}"
        );
        response
    }

    /// Creates an object in the collection at `path`.
    #[track_caller]
    pub fn create(&self, path: &str, object: Value) -> Value {
        self.ok("POST", path, Some(&object))
    }

    /// Waits for a state of Kubernetes.
    pub async fn wait(&self, what: &str, is_reached: impl Fn() -> bool) {
        eventually(what, LIMIT, async || {
            // Each probe starts a process, and Kubernetes needs the processor.
            tokio::time::sleep(Duration::from_millis(200)).await;
            is_reached().then_some(())
        })
        .await;
    }
}
