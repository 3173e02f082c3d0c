//! Installs the chart with Helm into a real API server, whose controllers create the pods. `node` runs them as containers.

mod node;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_testkit::{
    CertFiles, CertParams, Cluster, ControlPlane, Outcome, Pki, ServerKind, run,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::kubernetes::{documents, list, text};

use node::Node;

/// The time limit of each step, on a busy machine.
const LIMIT: Duration = Duration::from_secs(180);
const CORE: &str = "/api/v1/namespaces/default";
const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const WAIT: &str = "--wait --timeout=170s";

/// Runs Helm. `CHART` stands for the chart's directory.
fn helm(kubeconfig: &Path, line: &str) -> Outcome {
    let program = std::env::var_os("FERRITE_HELM").map(PathBuf::from);
    let chart = xtask::root()
        .join(xtask::manifests::CHART)
        .display()
        .to_string();
    let mut words: Vec<String> = line
        .split(' ')
        .map(|word| word.replace("CHART", &chart))
        .collect();
    words.push(format!("--kubeconfig={}", kubeconfig.display()));
    run(
        &program.expect("this test needs FERRITE_HELM"),
        &words,
        LIMIT,
    )
}

#[track_caller]
fn success(outcome: Outcome) -> String {
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
    outcome.stdout
}

#[track_caller]
fn refusal(outcome: Outcome, reason: &str) -> String {
    let said = outcome.text();
    assert!(
        outcome.code() != Some(0) && said.contains(reason),
        "{reason}: {said}"
    );
    said
}

#[track_caller]
fn wait<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(start.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// A cluster of Kubernetes for the release `etcd`.
struct Kubernetes {
    node: Node,
    api: Arc<ControlPlane>,
    _store: Cluster,
    dir: TempDir,
}

impl Kubernetes {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Cluster::builder().members(1).start().await;
        // These two would wait for controllers that do not run.
        let plugins = "--disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection";
        let mut api = ControlPlane::start_with(&store, &[plugins]).await;
        api.start_controllers("statefulset,deployment,replicaset,job,disruption,garbagecollector")
            .await;
        // Pods that break the strictest standard of pod security are refused.
        let restricted =
            json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
        wait("the namespace exists", || {
            api.attempt("PATCH", CORE, Some(&restricted))
        });
        let api = Arc::new(api);
        Self {
            node: Node::start(Arc::clone(&api), dir.path()),
            api,
            _store: store,
            dir,
        }
    }

    fn helm(&self, line: &str) -> Outcome {
        helm(&self.api.dir.join("kubeconfig"), line)
    }

    /// Repeats a command in a pod until it succeeds.
    #[track_caller]
    fn until(&self, pod: &str, command: &str) -> String {
        wait(command, || {
            Some(self.node.exec(pod, command)).filter(|outcome| outcome.code() == Some(0))
        })
        .stdout
    }

    fn value(&self, pod: &str, key: &str) -> String {
        self.until(pod, &format!("etcdctl get {key} --print-value-only"))
            .trim_end()
            .to_owned()
    }

    /// The ID of each voter that has started, in the order of their names.
    fn voters(&self) -> Vec<String> {
        let listed = self.until("etcd-0", "etcdctl member list");
        let mut members: Vec<Vec<&str>> = listed
            .lines()
            .map(|line| line.split(", ").collect())
            .collect();
        members.retain(|fields| fields[1] == "started" && fields[5] == "false");
        members.sort_by_key(|fields| fields[2]);
        members.iter().map(|fields| fields[0].to_owned()).collect()
    }

    /// Waits until this many members run the current pod template, and are ready.
    fn wait_for_rollout(&self, members: u64) {
        wait("the members are ready", || {
            let set = self.api.ok("GET", &format!("{STATEFUL_SETS}/etcd"), None);
            let status = &set["status"];
            let counts = ["replicas", "updatedReplicas", "readyReplicas"];
            (status["observedGeneration"] == set["metadata"]["generation"]
                && counts.iter().all(|count| status[count] == members))
            .then_some(())
        });
    }

    /// Deletes the volume of etcd-1, and waits until a new member has taken its place.
    fn lose_a_volume(&self) {
        let before = self.voters();
        for object in ["persistentvolumeclaims/data-etcd-1", "pods/etcd-1"] {
            self.api.ok("DELETE", &format!("{CORE}/{object}"), None);
        }
        let after = wait("etcd-1 votes with a new ID", || {
            Some(self.voters()).filter(|ids| ids.len() == 3 && ids[1] != before[1])
        });
        assert_eq!([&after[0], &after[2]], [&before[0], &before[2]]);
        self.wait_for_rollout(3);
    }

    fn create_secret(&self, name: &str, data: Value) {
        let secret = json!({"metadata": {"name": name}, "stringData": data});
        self.api
            .ok("POST", &format!("{CORE}/secrets"), Some(&secret));
    }

    /// Registers the kinds of cert-manager and of the Prometheus operator, without their schemas.
    fn define_kinds(&self) {
        let (certificates, monitoring) = ("cert-manager.io", "monitoring.coreos.com");
        for (group, kind) in [
            (certificates, "Issuer"),
            (certificates, "Certificate"),
            (monitoring, "PodMonitor"),
            (monitoring, "PrometheusRule"),
        ] {
            let plural = format!("{}s", kind.to_lowercase());
            let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
            let definition = json!({
                "metadata": {"name": format!("{plural}.{group}")},
                "spec": {
                    "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                    "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
                },
            });
            self.api.ok(
                "POST",
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                Some(&definition),
            );
            wait("the kind is served", || {
                self.api
                    .attempt("GET", &format!("/apis/{group}/v1/{plural}"), None)
            });
        }
    }
}

fn read(file: &str) -> String {
    std::fs::read_to_string(file).expect("a file")
}

/// Does the work of cert-manager for a certificate of the chart.
fn issue(kubernetes: &Kubernetes, pki: &Pki, name: &str) -> CertFiles {
    let path = format!("/apis/cert-manager.io/v1/namespaces/default/certificates/{name}");
    let wanted = &wait(name, || kubernetes.api.attempt("GET", &path, None))["spec"];
    let hosts: Vec<&str> = wanted["dnsNames"]
        .as_array()
        .into_iter()
        .flatten()
        .map(text)
        .collect();
    let files = pki.issue(
        name,
        &CertParams::hosts(&hosts).named(text(&wanted["commonName"])),
    );
    let data = json!({"ca.crt": read(&pki.ca()), "tls.crt": read(&files.cert), "tls.key": read(&files.key)});
    kubernetes.create_secret(text(&wanted["secretName"]), data);
    files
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
            "restore.enabled=true,restore.place=s3://a/b",
            "needs restore.revision",
        ),
        ("prometheus.rules=true", "needs prometheus.podMonitor"),
    ] {
        refusal(
            helm(
                Path::new("/dev/null"),
                &format!("template etcd CHART --set={values}"),
            ),
            reason,
        );
    }
}

#[test]
#[ignore = "needs FERRITE_HELM"]
fn the_rules_select_the_members_of_their_release() {
    let line = "template db CHART --namespace=shop --set=prometheus.rules=true,prometheus.podMonitor=true,backup.enabled=true";
    let all = documents(&success(helm(Path::new("/dev/null"), line)));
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_HELM, FERRITE_KUBERNETES_DIR, docker, curl, root"]
async fn a_release_replaces_a_lost_volume_and_changes_its_size_by_the_printed_steps() {
    let kubernetes = Kubernetes::start().await;
    success(kubernetes.helm(&format!("install etcd CHART {WAIT}")));
    assert_eq!(
        success(kubernetes.node.exec("etcd-0", "etcdctl put colour red")),
        "OK\n"
    );
    kubernetes.lose_a_volume();
    assert_eq!(kubernetes.value("etcd-1", "colour"), "red");

    let upgrade = |values: &str| kubernetes.helm(&format!("upgrade etcd CHART --set={values}"));
    refusal(
        upgrade("tls.enabled=true,tls.existingSecret=a"),
        "tls.enabled cannot change",
    );
    refusal(
        upgrade("restore.enabled=true,restore.place=s3://a/b,restore.revision=2"),
        "for a new installation",
    );
    refusal(upgrade("members=5,confirmMembers=5"), "one at a time");
    for (wanted, next) in [(5, 4), (3, 3)] {
        let steps = refusal(
            upgrade(&format!("members={wanted}")),
            &format!("To get {next}:"),
        );
        let mut id = kubernetes.voters().pop().expect("a member");
        for step in steps.lines().filter(|line| line.starts_with("  ")) {
            if let Some((_, command)) = step.split_once(" exec etcd-0 -- ") {
                let command = command.split("    (").next().expect("a command");
                let said = kubernetes.until("etcd-0", &command.replace("ID", &id));
                if command.contains("member add") {
                    id = said.split_whitespace().nth(1).expect("an ID").to_owned();
                }
            } else if let Some((_, values)) = step.split_once("--set ") {
                success(upgrade(values.split(", ").next().expect("values")));
            }
        }
        kubernetes.wait_for_rollout(next);
        assert_eq!(kubernetes.voters().len() as u64, next);
        assert_eq!(
            kubernetes.value(&format!("etcd-{}", next - 1), "colour"),
            "red"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_HELM, FERRITE_KUBERNETES_DIR, docker, curl, root"]
async fn a_release_with_tls_and_users_is_restored_from_its_backup_once() {
    let kubernetes = Kubernetes::start().await;
    let (api, node) = (&kubernetes.api, &kubernetes.node);
    kubernetes.define_kinds();
    kubernetes.create_secret("root", json!({"password": "a: 'b' $c\\d"}));
    let secure = "--set=tls.enabled=true,auth.enabled=true,auth.existingSecret=root";
    let pki = Pki::new(kubernetes.dir.path(), "etcd");
    let [member, root] = std::thread::scope(|scope| {
        let issuer =
            scope.spawn(|| ["etcd-member", "etcd-root"].map(|name| issue(&kubernetes, &pki, name)));
        let values = "tls.certManager.enabled=true,backup.enabled=true,backup.extraArgs={--every=1s},snapshots.enabled=true,\
                      prometheus.podMonitor=true,prometheus.rules=true";
        success(kubernetes.helm(&format!(
            "install etcd CHART {secure} --set={values} --timeout=170s"
        )));
        issuer.join().expect("the certificates are issued")
    });
    // The members' own certificate stands for no user.
    let as_member = "unset ETCDCTL_USER ETCDCTL_PASSWORD; ETCDCTL_CERT=/etc/etcd/pki/member.crt ETCDCTL_KEY=/etc/etcd/pki/member.key etcdctl get colour";
    kubernetes.wait_for_rollout(3);
    refusal(node.exec("etcd-0", as_member), "permission denied");
    let put = success(node.exec("etcd-0", "etcdctl put colour red --write-out=json"));
    let revision = serde_json::from_str::<Value>(&put).expect("JSON")["header"]["revision"].clone();
    success(node.exec("etcd-0", "etcdctl put colour green"));

    let pods = api.ok(
        "GET",
        &format!("{CORE}/pods?labelSelector=app=etcd-backup-run"),
        None,
    );
    let backup = text(&list(&pods["items"])[0]["metadata"]["name"]);
    kubernetes.until(backup, "etcdutl backup verify /var/lib/etcd-backup");
    let mut job = api.ok(
        "GET",
        "/apis/batch/v1/namespaces/default/cronjobs/etcd-backup",
        None,
    )["spec"]["jobTemplate"]
        .take();
    job["metadata"] = json!({"name": "snapshot"});
    api.ok("POST", JOBS, Some(&job));
    wait("a snapshot is saved", || {
        (api.ok("GET", &format!("{JOBS}/snapshot"), None)["status"]["succeeded"] == 1).then_some(())
    });

    // The claim of the backup outlives the release.
    success(kubernetes.helm("uninstall etcd"));
    wait("the members are gone", || {
        list(&api.ok("GET", &format!("{CORE}/pods?labelSelector=app=etcd"), None)["items"])
            .is_empty()
            .then_some(())
    });
    api.ok(
        "DELETE",
        &format!("{CORE}/persistentvolumeclaims?labelSelector=app=etcd"),
        None,
    );
    kubernetes.create_secret(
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
    success(kubernetes.helm(&format!(
        "install etcd CHART {secure} --set={values} {WAIT}"
    )));
    for pod in ["etcd-0", "etcd-1", "etcd-2"] {
        assert_eq!(kubernetes.value(pod, "colour"), "red");
    }
    refusal(node.exec("etcd-0", as_member), "permission denied");

    // With the restore still in the values, a lost volume gets the data of the other members.
    success(node.exec("etcd-0", "etcdctl put colour blue"));
    assert!(
        api.attempt("GET", &format!("{CORE}/configmaps/etcd-restore"), None)
            .is_none()
    );
    kubernetes.lose_a_volume();
    assert_eq!(kubernetes.value("etcd-1", "colour"), "blue");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_HELM, FERRITE_KUBERNETES_DIR, FERRITE_PREVIOUS, docker, curl, root"]
async fn the_chart_takes_over_the_manifest_of_the_previous_version_pod_by_pod() {
    let kubernetes = Kubernetes::start().await;
    let manifest = ServerKind::PreviousFerrite.server().with_extension("yaml");
    for object in read(&manifest.to_string_lossy()).split("\n---\n") {
        let path = match text(&documents(object)[0]["kind"]) {
            "PriorityClass" => "/apis/scheduling.k8s.io/v1/priorityclasses",
            "Service" => "/api/v1/namespaces/default/services",
            "PodDisruptionBudget" => "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
            _ => STATEFUL_SETS,
        };
        kubernetes.api.ok("POST", path, Some(&object.into()));
    }
    kubernetes.wait_for_rollout(3);
    let runs = |version: &str| {
        for pod in ["etcd-0", "etcd-1", "etcd-2"] {
            let printed = success(kubernetes.node.exec(pod, "etcd --version"));
            assert!(
                printed.contains(&format!("Ferrite Version: {version}")),
                "{printed}"
            );
        }
    };
    runs("0.1.0");
    let before = kubernetes.voters();
    success(kubernetes.node.exec("etcd-0", "etcdctl put colour red"));

    success(kubernetes.helm(&format!(
        "install etcd CHART --take-ownership --force-conflicts {WAIT}"
    )));
    kubernetes.wait_for_rollout(3);
    runs(env!("CARGO_PKG_VERSION"));
    assert_eq!(kubernetes.voters(), before);
    assert_eq!(kubernetes.value("etcd-2", "colour"), "red");
}
