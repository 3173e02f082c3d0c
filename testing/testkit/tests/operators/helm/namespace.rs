//! What a test does with its release, which has the name `etcd` and a namespace of its own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use ferrite_testkit::Outcome;
use serde_json::{Value, json};

use super::chart;
use crate::node::{Node, retry, success, wait};

/// Makes Helm wait for the rollout, and give up before the time limit of a step.
pub const WAIT: &str = "--wait --timeout=230s";
/// Lets all members fit on one small node.
const VALUES: &str = "{antiAffinity: preferred, resources: {requests: {cpu: 10m, memory: 64Mi}}}";
/// The number of claims that a test can make. A volume is never used twice.
const VOLUMES: usize = 24;

/// A namespace that enforces the pod security standard `restricted`. A panic prints its state.
pub struct Namespace {
    pub node: Node,
    pub name: String,
    /// The working directory of all commands. It has the same path on the node.
    pub dir: PathBuf,
    start: Instant,
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

impl Namespace {
    pub fn create() -> Self {
        Self::on(Node::shared_or_new())
    }

    /// Creates a further namespace on the same node. It must be dropped first.
    pub fn sibling(&self) -> Self {
        Self::on(self.node.share())
    }

    fn on(node: Node) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let name = format!("test-{:x}", now.expect("a time").as_nanos());
        let dir = node.dir.join(&name);
        std::fs::create_dir(&dir).expect("the node's directory exists");
        std::fs::write(dir.join("one-node.yaml"), VALUES).expect("a file");
        let set_up = format!(
            "cp /etc/kubernetes/admin.conf kubeconfig
             kubectl config set-context --current --namespace={name}
             kubectl create namespace {name}
             kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted"
        );
        let namespace = Self {
            node,
            name,
            dir,
            start: Instant::now(),
        };
        success(namespace.shell(&set_up));
        namespace.add_volumes();
        retry(|| namespace.kubectl("get serviceaccount/default configmap/kube-root-ca.crt"));
        namespace
    }

    /// Adds volumes of the type `local`, which get the pod's `fsGroup`.
    fn add_volumes(&self) {
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "Exists"});
        let volume = |number| {
            let name = format!("{}-{number}", self.name);
            let path = self.node.dir.join("volumes").join(&name);
            std::fs::create_dir_all(&path).expect("a directory");
            json!({
                "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
                "spec": {
                    "storageClassName": "local", "local": {"path": path},
                    "capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"],
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
                },
            })
        };
        let volumes: Vec<Value> = (0..VOLUMES).map(volume).collect();
        self.apply(&json!({"apiVersion": "v1", "kind": "List", "items": volumes}));
    }

    fn log(&self, step: &str) {
        eprintln!(
            "{} {:>3} s: {step}",
            self.name,
            self.start.elapsed().as_secs()
        );
    }

    /// Runs shell commands on the node, with this namespace as the default.
    pub fn shell(&self, commands: &str) -> Outcome {
        let dir = quoted(&self.dir.to_string_lossy());
        self.node.shell(&format!(
            "cd {dir}; KUBECONFIG={dir}/kubeconfig; {commands}"
        ))
    }

    /// Runs Helm in a shell. `CHART` stands for the chart, and `PREVIOUS_CHART` for that of the previous release, with the values for one node.
    pub fn helm(&self, line: &str) -> Outcome {
        self.log(&format!("helm {line}"));
        let with_values = |chart: &str| format!("{} --values=one-node.yaml", quoted(chart));
        let words = line.split(' ').map(|word| match word {
            "CHART" => with_values(&chart()),
            "PREVIOUS_CHART" => with_values(&self.export_chart(xtask::previous::COMMIT)),
            _ => word.to_owned(),
        });
        self.shell(&format!("helm {}", words.collect::<Vec<_>>().join(" ")))
    }

    fn export_chart(&self, commit: &str) -> String {
        let mut git = std::process::Command::new("git");
        // The chart has a link to a file in `docs`.
        git.args(["archive", commit, "deploy", "docs", "--output"])
            .arg(self.dir.join("deploy.tar"));
        xtask::run::output(git.current_dir(xtask::root())).expect("the history of git");
        success(self.shell("tar -xf deploy.tar"));
        format!("./{}", xtask::manifests::CHART)
    }

    /// Runs `kubectl` in a shell.
    pub fn kubectl(&self, line: &str) -> Outcome {
        self.shell(&format!("kubectl {line}"))
    }

    /// Returns an object such as `pod/etcd-0`, or a list. Waits until it exists.
    #[track_caller]
    pub fn get(&self, object: &str) -> Value {
        let printed = retry(|| self.kubectl(&format!("get {object} --output=json")));
        serde_json::from_str(&printed).expect("JSON")
    }

    #[track_caller]
    pub fn apply(&self, object: &Value) {
        let object = quoted(&object.to_string());
        success(self.shell(&format!(
            "printf %s {object} | kubectl apply --server-side --validate=false --filename=-"
        )));
    }

    pub fn create_secret(&self, name: &str, data: Value) {
        self.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}));
    }

    /// Runs a shell command in a pod, or in one of `deployment/NAME`.
    pub fn exec(&self, pod: &str, command: &str) -> Outcome {
        self.kubectl(&format!("exec {pod} -- sh -ec {}", quoted(command)))
    }

    /// Repeats a command in a pod until it succeeds.
    #[track_caller]
    pub fn until(&self, pod: &str, command: &str) -> String {
        retry(|| self.exec(pod, command))
    }

    /// Reads a key from the member in a pod.
    #[track_caller]
    pub fn value(&self, pod: &str, key: &str) -> String {
        let printed = self.until(pod, &format!("etcdctl get {key} --print-value-only"));
        printed.trim_end().to_owned()
    }

    /// The ID of each voter that has started, by its name, as etcd-0 lists them.
    #[track_caller]
    pub fn voters(&self) -> BTreeMap<String, String> {
        let voter = |line: &str| match line.split(", ").collect::<Vec<_>>()[..] {
            [id, "started", name, _, _, "false", ..] => Some((name.to_owned(), id.to_owned())),
            _ => None,
        };
        let listed = self.until("etcd-0", "ETCDCTL_API=3 etcdctl member list");
        listed.lines().filter_map(voter).collect()
    }

    /// Waits until this many members run the current pod template, and are ready.
    #[track_caller]
    pub fn wait_for_rollout(&self, members: usize) {
        wait("the members are ready", || {
            let set = self.get("statefulset/etcd");
            let status = &set["status"];
            let counts = ["replicas", "updatedReplicas", "readyReplicas"];
            (status["observedGeneration"] == set["metadata"]["generation"]
                && counts.iter().all(|count| status[count] == members))
            .then_some(())
        });
        self.log(&format!("{members} members are ready"));
    }

    /// Deletes the pods and their volumes at once. Kubernetes then creates them again with empty volumes.
    #[track_caller]
    pub fn lose_volumes(&self, pods: &[&str]) {
        self.log(&format!("the volumes of {pods:?} are lost"));
        let claims = pods.join(" data-");
        success(self.kubectl(&format!(
            "delete persistentvolumeclaims data-{claims} --wait=false"
        )));
        success(self.kubectl(&format!("delete pods {} --now", pods.join(" "))));
    }

    /// Deletes the volume of a pod, and waits until a new member has taken its place.
    #[track_caller]
    pub fn replace_volume(&self, pod: &str) {
        let mut expected = self.voters();
        self.lose_volumes(&[pod]);
        let id = wait("the member votes with a new ID", || {
            self.voters().remove(pod).filter(|id| *id != expected[pod])
        });
        expected.insert(pod.to_owned(), id);
        self.wait_for_rollout(expected.len());
        assert_eq!(self.voters(), expected);
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.node.print_state(&self.name);
            if std::env::var_os("FERRITE_KEEP").is_some() {
                return;
            }
        }
        self.kubectl(&format!("delete namespace {} --wait=false", self.name));
    }
}
