//! The steps that the tests of faults and mistakes share.

use serde_json::json;

use super::namespace::{Namespace, WAIT};
use crate::node::{retry, success};

impl Namespace {
    /// Installs a release with the key `colour`, whose value is `red`.
    #[track_caller]
    pub fn with_release(flags: &str) -> Self {
        let namespace = Self::create();
        success(namespace.helm(&format!("install etcd CHART {flags} {WAIT}")));
        namespace.until("etcd-0", "etcdctl put colour red");
        namespace
    }

    /// Changes values, and does not wait.
    #[track_caller]
    pub fn set(&self, values: &str) {
        success(self.helm(&format!(
            "upgrade etcd CHART --reuse-values --set='{values}'"
        )));
    }

    /// Changes values, and waits until the cluster is so.
    #[track_caller]
    pub fn upgrade(&self, values: &str) {
        success(self.helm(&format!(
            "upgrade etcd CHART --reuse-values --set='{values}' {WAIT}"
        )));
    }

    /// Waits until the status of the controller has a line with this pattern, and returns the line.
    #[track_caller]
    pub fn status(&self, pattern: &str) -> String {
        retry(|| {
            self.kubectl(&format!(
                "get configmap etcd-state --output=jsonpath={{.data.status}} | grep '{pattern}'"
            ))
        })
    }

    #[track_caller]
    pub fn uids(&self, pods: &str) -> String {
        success(self.kubectl(&format!(
            "get pods {pods} --output=custom-columns=UID:.metadata.uid"
        )))
    }

    /// Asserts that exactly the first pods are the voters, and that each has this value.
    #[track_caller]
    pub fn assert_cluster(&self, members: usize, colour: &str) {
        let pods: Vec<String> = (0..members).map(|at| format!("etcd-{at}")).collect();
        assert_eq!(Vec::from_iter(self.voters().into_keys()), pods);
        for pod in pods {
            assert_eq!(self.value(&pod, "colour"), colour, "{pod}");
        }
    }

    /// The directory of a claim's volume.
    #[track_caller]
    pub fn volume(&self, claim: &str) -> String {
        let name = success(self.kubectl(&format!(
            "get pvc {claim} --output=jsonpath={{.spec.volumeName}}"
        )));
        self.node
            .dir
            .join("volumes")
            .join(name)
            .display()
            .to_string()
    }

    /// Stops a member, and keeps its volume from being mounted until the result is called.
    #[track_caller]
    pub fn detach(&self, pod: &str) -> impl FnOnce() {
        let volume = self.volume(&format!("data-{pod}"));
        success(self.shell(&format!(
            "mv {volume} {volume}.away; kubectl delete pod {pod}"
        )));
        move || drop(success(self.shell(&format!("mv {volume}.away {volume}"))))
    }

    /// Starts a pod again, with the data directory of another volume.
    #[track_caller]
    pub fn replace_data(&self, pod: &str, volume: &str) {
        let (own, attach) = (self.volume(&format!("data-{pod}")), self.detach(pod));
        success(self.shell(&format!(
            "rm -r {own}.away/data; mv {volume}/data {own}.away"
        )));
        attach();
    }

    /// Creates a claim whose volume has the files of a new directory with the same name.
    pub fn create_claim(&self, name: &str) {
        let (path, volume) = (self.dir.join(name), format!("{}-{name}", self.name));
        std::fs::create_dir(&path).expect("a directory");
        let (size, modes) = (json!({"storage": "1Gi"}), ["ReadWriteOnce"]);
        self.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": volume},
             "spec": {"hostPath": {"path": path}, "capacity": size, "accessModes": modes}},
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
             "spec": {"storageClassName": "", "volumeName": volume, "accessModes": modes, "resources": {"requests": size}}},
        ]}));
    }
}
