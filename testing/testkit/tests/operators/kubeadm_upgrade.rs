//! Follows `docs/start/from-etcd.md` on a running control plane of kubeadm.

use ferrite_testkit::{ServerKind, run};
use serde_json::json;
use xtask::package::oci::kubeadm_tag;

use crate::node::{LIMIT, Node, retry, success};

const REPOSITORY: &str = "registry.example.com/ferrite";
const UPGRADE_NODE: &str = "kubeadm upgrade node phase control-plane";
const VERSION: &str = "kubectl -n kube-system exec etcd-$(hostname) -- etcd --version";
const HOLD: &str = r#"extraArgs: [{name: hold-cluster-version, value: "3.6"}]"#;

fn version_of(server: ServerKind) -> String {
    success(run(&server.server(), &["--version"], LIMIT))
}

/// Replaces the settings in `etcd.local` of the `ClusterConfiguration`, as with `kubectl edit`.
fn configure(node: &Node, settings: &str) {
    let config_map = "-n kube-system configmap kubeadm-config";
    let old = retry(|| {
        node.shell(&format!(
            "kubectl get {config_map} -o jsonpath={{.data.ClusterConfiguration}}"
        ))
    });
    let (before, rest) = old.split_once("\netcd:\n").expect("a section for etcd");
    let after: String = rest
        .split_inclusive('\n')
        .skip_while(|line| line.starts_with(' '))
        .collect();
    let new = format!("{before}\netcd:\n  local: {{dataDir: /var/lib/etcd, {settings}}}\n{after}");
    let patch = json!({"data": {"ClusterConfiguration": new}});
    success(node.shell(&format!("kubectl patch {config_map} --patch '{patch}'")));
}

/// Runs a command. After it, the store must be this server, with the earlier objects, and accept a new one.
#[track_caller]
fn step(node: &Node, command: &str, server: ServerKind) {
    let printed = success(node.shell(command));
    eprintln!("$ {command}\n{printed}");
    assert!(!printed.contains("Skipping etcd upgrade"));
    let expected = version_of(server);
    retry(|| {
        node.shell(&format!(
            "test \"$({VERSION})\" = '{}'",
            expected.trim_end()
        ))
    });
    retry(|| node.shell("kubectl annotate configmap/before --overwrite written=$(date +%s%N)"));
}

#[test]
#[ignore = "long run, needs kubelet, ETCD_36_DIR, FERRITE_PREVIOUS"]
fn a_control_plane_changes_from_etcd_to_ferrite_and_keeps_it() {
    let version = version_of(ServerKind::Ferrite);
    let etcd_version = version.split_whitespace().nth(2).expect("etcd's version");
    let guide =
        std::fs::read_to_string(xtask::root().join("docs/start/from-etcd.md")).expect("the guide");
    let released_tag = kubeadm_tag(etcd_version, env!("CARGO_PKG_VERSION"));
    for text in [UPGRADE_NODE, VERSION, HOLD, &released_tag] {
        assert!(guide.contains(text), "the guide lacks {text}");
    }

    let node = Node::start(ServerKind::Etcd36);
    let publish = |version: &str, server| {
        let tag = kubeadm_tag(etcd_version, version);
        node.load_image(&format!("{REPOSITORY}/etcd:{tag}"), server);
        format!("imageRepository: {REPOSITORY}, imageTag: {tag}")
    };
    step(&node, "kubectl create configmap before", ServerKind::Etcd36);

    // To Ferrite, and back while the version is held.
    success(node.shell("cp /etc/kubernetes/manifests/etcd.yaml ~"));
    let first = publish("0.4.0", ServerKind::PreviousFerrite);
    configure(&node, &format!("{first}, {HOLD}"));
    step(&node, UPGRADE_NODE, ServerKind::PreviousFerrite);
    configure(&node, "");
    step(
        &node,
        "cp ~/etcd.yaml /etc/kubernetes/manifests",
        ServerKind::Etcd36,
    );

    configure(&node, &first);
    step(&node, UPGRADE_NODE, ServerKind::PreviousFerrite);

    // Compared as text, this version would be the lower one.
    configure(&node, &publish("0.10.0", ServerKind::Ferrite));
    step(&node, UPGRADE_NODE, ServerKind::Ferrite);

    // kubeadm may not support the kernel of this machine, and has not installed the CoreDNS of the node.
    let apply = "kubeadm upgrade apply $(kubeadm version -o short) --yes \
                 --ignore-preflight-errors=SystemVerification,CoreDNSUnsupportedPlugins,CoreDNSMigration";
    step(&node, apply, ServerKind::Ferrite);
}
