//! Stands for a kubelet: runs the pods of the namespace `default` as Docker containers, and reports their state.
//!
//! It follows a pod's commands, variables, volumes, user, memory limit and readiness probe. Scheduling, liveness probes and
//! network policies are left out. The name of a service resolves to all its pods, also to those that are not ready.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use ferrite_testkit::{ControlPlane, Outcome, ServerKind, run};
use serde_json::{Value, json};

use super::{CORE, LIMIT};
use crate::container::base_image;
use crate::kubernetes::text;

/// The time between two comparisons of the pods with the containers.
const PERIOD: Duration = Duration::from_millis(300);

fn docker<S: AsRef<std::ffi::OsStr>>(words: &[S]) -> Outcome {
    run(Path::new("docker"), words, LIMIT)
}

/// The elements of a list that may be missing.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The node. Dropping it removes its containers.
pub struct Node {
    /// The name of its network, and the beginning of the names of its containers.
    name: String,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Node {
    pub fn start(api: Arc<ControlPlane>, dir: &Path) -> Self {
        let name = format!("ferrite-node{}", dir.file_name().expect("a name").display());
        let mut kubelet = Kubelet {
            image: base_image(),
            name: name.clone(),
            dir: dir.to_owned(),
            pods: BTreeMap::new(),
            api,
        };
        let created = docker(&["network", "create", &name]);
        assert_eq!(created.code(), Some(0), "{}", created.text());
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                kubelet.synchronize();
            }
        });
        Self {
            name,
            stop: Some(stop),
            thread: Some(thread),
        }
    }

    /// Runs a shell command in a pod, as `kubectl exec` does.
    pub fn exec(&self, pod: &str, command: &str) -> Outcome {
        docker(&[
            "exec",
            &format!("{}-{pod}", self.name),
            "/bin/sh",
            "-ec",
            command,
        ])
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop = None;
        let _ = self.thread.take().map(JoinHandle::join);
        let filter = format!("--filter=name={}-", self.name);
        for container in docker(&["ps", "--all", "--format={{.Names}}", &filter])
            .stdout
            .lines()
        {
            if std::thread::panicking() {
                eprintln!(
                    "--- {container}\n{}",
                    docker(&["logs", "--tail=40", container]).text()
                );
            }
            docker(&["rm", "--force", container]);
        }
        docker(&["network", "rm", &self.name]);
    }
}

/// What the node knows of a pod.
#[derive(Default)]
struct Pod {
    /// The name of its Docker container.
    container: String,
    /// The index of the current container, counting the init containers first.
    step: usize,
    is_started: bool,
    reported: Value,
}

struct Kubelet {
    api: Arc<ControlPlane>,
    name: String,
    image: String,
    dir: PathBuf,
    /// By their UID.
    pods: BTreeMap<String, Pod>,
}

impl Kubelet {
    fn synchronize(&mut self) {
        let listed = self.api.ok("GET", &format!("{CORE}/pods"), None);
        let wanted =
            items(&listed["items"]).filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        let wanted: BTreeMap<&str, &Value> = wanted
            .map(|pod| (text(&pod["metadata"]["uid"]), pod))
            .collect();
        self.pods.retain(|uid, pod| {
            let stays = wanted.contains_key(uid.as_str());
            if !stays {
                docker(&["stop", "-t", "30", &pod.container]);
                docker(&["rm", &pod.container]);
            }
            stays
        });
        let format = "--format={{.Name}} {{.State.Status}} {{.State.ExitCode}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let mut inspect = vec!["container", "inspect", format];
        inspect.extend(self.pods.values().map(|pod| pod.container.as_str()));
        let states = docker(&inspect).stdout;
        for (uid, object) in wanted {
            let name = text(&object["metadata"]["name"]);
            let mut pod = self.pods.remove(uid).unwrap_or_default();
            pod.container = format!("{}-{name}", self.name);
            let start = format!("/{} ", pod.container);
            let state = states.lines().find_map(|line| line.strip_prefix(&start));
            let (phase, is_ready) = self.advance(&mut pod, object, state.unwrap_or_default());
            let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
            let status = json!({"metadata": {"uid": uid}, "status": {"phase": phase, "conditions": [ready]}});
            // The pod may just have been deleted.
            if status != pod.reported
                && self
                    .api
                    .attempt(
                        "PATCH",
                        &format!("{CORE}/pods/{name}/status"),
                        Some(&status),
                    )
                    .is_some()
            {
                pod.reported = status;
            }
            self.pods.insert(uid.to_owned(), pod);
        }
    }

    /// Starts what should run. Returns the pod's phase, and whether it is ready.
    fn advance(&self, pod: &mut Pod, object: &Value, state: &str) -> (&'static str, bool) {
        let spec = &object["spec"];
        let containers: Vec<&Value> = items(&spec["initContainers"])
            .chain(items(&spec["containers"]))
            .collect();
        let container = containers[pod.step];
        let is_init = pod.step + 1 < containers.len();
        let phase = if is_init { "Pending" } else { "Running" };
        match state.split(' ').collect::<Vec<_>>()[..] {
            _ if !pod.is_started => {
                pod.is_started = self.start(&pod.container, object, container).is_some()
            }
            ["running", _, address] => return (phase, !is_init && is_ready(container, address)),
            ["exited", "0", _] if is_init => {
                docker(&["rm", &pod.container]);
                (pod.step, pod.is_started) = (pod.step + 1, false);
            }
            ["exited", "0", _] if spec["restartPolicy"] != "Always" => return ("Succeeded", false),
            ["exited", ..] if spec["restartPolicy"] == "Never" => return ("Failed", false),
            ["exited", ..] => drop(docker(&["start", &pod.container])),
            _ => {}
        }
        (phase, false)
    }

    /// Returns `None` while a secret or claim is missing.
    fn start(&self, name: &str, pod: &Value, container: &Value) -> Option<()> {
        let (spec, app) = (&pod["spec"], text(&pod["metadata"]["labels"]["app"]));
        let security = &spec["securityContext"];
        let memory = text(&container["resources"]["limits"]["memory"]);
        let mut words: Vec<String> = vec![
            "run".into(),
            "--detach".into(),
            format!("--name={name}"),
            format!("--network={}", self.name),
            format!(
                "--user={}:{}",
                security["runAsUser"], security["runAsGroup"]
            ),
            format!(
                "--read-only={}",
                container["securityContext"]["readOnlyRootFilesystem"]
            ),
            format!("--memory={}", memory.trim_end_matches('i')),
            "--cap-drop=ALL".into(),
            // As in the image.
            "--env=ETCDCTL_API=2".into(),
        ];
        for service in items(&self.get("services")?["items"])
            .filter(|one| one["spec"]["selector"]["app"] == app)
        {
            let service = text(&service["metadata"]["name"]);
            words.push(format!("--network-alias={service}"));
            if spec["subdomain"] == service {
                words.push(format!(
                    "--network-alias={}.{service}.default.svc",
                    text(&spec["hostname"])
                ));
            }
        }
        for program in ["etcd", "etcdctl", "etcdutl"] {
            let file = match (program, text(&container["image"])) {
                ("etcd", "ferrite-etcd:0.1.0") => ServerKind::PreviousFerrite.server(),
                _ => crate::programs().join(program),
            };
            words.push(format!(
                "--volume={}:/usr/local/bin/{program}:ro",
                file.display()
            ));
        }
        for mount in items(&container["volumeMounts"]) {
            let volume = items(&spec["volumes"]).find(|volume| volume["name"] == mount["name"]);
            let dir = self.volume(pod, volume.expect("a volume"))?;
            let mode = if mount["readOnly"] == true {
                "ro"
            } else {
                "rw"
            };
            words.push(format!(
                "--volume={}:{}:{mode}",
                dir.display(),
                text(&mount["mountPath"])
            ));
        }
        let variables = self.variables(pod, container)?;
        words.extend(
            variables
                .iter()
                .map(|(name, value)| format!("--env={name}={value}")),
        );
        words.push(self.image.clone());
        words.extend(
            items(&container["command"])
                .chain(items(&container["args"]))
                .map(|word| {
                    let expand = |word: String, (name, value): &(String, String)| {
                        word.replace(&format!("$({name})"), value)
                    };
                    variables.iter().fold(text(word).to_owned(), expand)
                }),
        );
        let started = docker(&words);
        assert_eq!(started.code(), Some(0), "{}", started.text());
        Some(())
    }

    fn get(&self, path: &str) -> Option<Value> {
        self.api.attempt("GET", &format!("{CORE}/{path}"), None)
    }

    fn secret(&self, name: &Value, key: &Value) -> Option<String> {
        let secret = self.get(&format!("secrets/{}", text(name)))?;
        String::from_utf8(
            BASE64_STANDARD
                .decode(secret["data"][text(key)].as_str()?)
                .ok()?,
        )
        .ok()
    }

    fn variables(&self, pod: &Value, container: &Value) -> Option<Vec<(String, String)>> {
        let mut variables = Vec::new();
        for variable in items(&container["env"]) {
            let from = &variable["valueFrom"];
            let value = if let Some(field) = from["fieldRef"]["fieldPath"].as_str() {
                text(&pod["metadata"][field.trim_start_matches("metadata.")]).to_owned()
            } else if let Some(key) = from.get("secretKeyRef") {
                self.secret(&key["name"], &key["key"])?
            } else if let Some(key) = from.get("configMapKeyRef") {
                match self.get(&format!("configmaps/{}", text(&key["name"]))) {
                    None if key["optional"] == true => continue,
                    map => text(&map?["data"][text(&key["key"])]).to_owned(),
                }
            } else {
                text(&variable["value"]).to_owned()
            };
            variables.push((text(&variable["name"]).to_owned(), value));
        }
        Some(variables)
    }

    /// Returns the directory of a volume. Its files belong to root and to the pod's `fsGroup`.
    fn volume(&self, pod: &Value, volume: &Value) -> Option<PathBuf> {
        let group = pod["spec"]["securityContext"]["fsGroup"]
            .as_u64()
            .map(|group| group as u32);
        let share = |path: &Path, mode: u32| {
            chown(path, Some(0), group).expect("this test needs root");
            fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("a mode");
        };
        let mut owner = pod.clone();
        if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
            let bound = json!({"status": {"phase": "Bound"}});
            let status = format!("{CORE}/persistentvolumeclaims/{claim}/status");
            owner = self.api.attempt("PATCH", &status, Some(&bound))?;
        }
        let dir = self.dir.join(text(&owner["metadata"]["uid"]));
        fs::create_dir_all(&dir).expect("a directory");
        share(&dir, 0o2775);
        let projected = &volume["projected"];
        for secret in items(&projected["sources"]).map(|source| &source["secret"]) {
            for item in items(&secret["items"]) {
                let file = dir.join(text(&item["path"]));
                fs::write(&file, self.secret(&secret["name"], &item["key"])?).expect("a file");
                share(
                    &file,
                    projected["defaultMode"].as_u64().expect("a mode") as u32,
                );
            }
        }
        Some(dir)
    }
}

/// Calls the readiness probe, if the container has one.
fn is_ready(container: &Value, address: &str) -> bool {
    let Some(probe) = container["readinessProbe"].get("httpGet") else {
        return true;
    };
    let port = items(&container["ports"]).find(|port| port["name"] == probe["port"]);
    let address = format!("{address}:{}", port.expect("a port")["containerPort"]);
    let call = || {
        let mut stream =
            TcpStream::connect_timeout(&address.parse().ok()?, Duration::from_secs(1)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        write!(
            stream,
            "GET {} HTTP/1.0\r\nHost: {address}\r\n\r\n",
            text(&probe["path"])
        )
        .ok()?;
        let mut start = [0; 12];
        stream.read_exact(&mut start).ok()?;
        Some(start.ends_with(b" 200"))
    };
    call() == Some(true)
}
