//! The chart upgrades the clusters that earlier versions have installed.

use ferrite_testkit::ServerKind;

use super::namespace::{Namespace, WAIT};
use super::writer::Writer;
use crate::node::success;

/// Runs Helm under writes. The same members must then run the current program instead of that of the commit.
fn upgrades_in_place(namespace: &Namespace, commit: &str, helm: &str) {
    namespace.wait_for_rollout(3);
    let voters = namespace.voters();
    let is_old = |pod: &String| {
        namespace
            .until(pod, "etcd --version")
            .contains(&commit[..7])
    };
    assert!(voters.keys().all(is_old));
    let writer = Writer::start(namespace);
    success(namespace.helm(&format!("{helm} {WAIT}")));
    namespace.wait_for_rollout(3);
    writer.verify();
    assert!(!voters.keys().any(is_old));
    assert_eq!(namespace.voters(), voters);
}

#[test]
#[ignore = "long run, needs kubelet, FERRITE_PREVIOUS"]
fn the_chart_takes_over_the_manifest_of_0_1() {
    let namespace = Namespace::create();
    namespace
        .node
        .load_image("ferrite-etcd:0.1.0", ServerKind::PreviousFerrite);
    let manifest = ServerKind::PreviousFerrite.server().with_extension("yaml");
    // All members must fit on one small node.
    let manifest = std::fs::read_to_string(manifest)
        .expect("the manifest")
        .replace("kubernetes.io/hostname", "example.com/unset")
        .replace("cpu: 500m", "cpu: 10m");
    std::fs::write(namespace.dir.join("etcd.yaml"), manifest).expect("a file");
    success(namespace.kubectl("apply --filename=etcd.yaml"));
    let install = "install etcd CHART --take-ownership --force-conflicts";
    upgrades_in_place(&namespace, xtask::previous::V0_1.commit, install);
}

#[test]
#[ignore = "long run, needs kubelet, FERRITE_0_2"]
fn the_chart_upgrades_a_release_of_0_2_and_is_rolled_back() {
    upgrades_and_returns(
        "CHART_0_2",
        ServerKind::Ferrite02,
        xtask::previous::V0_2.commit,
    );
}

#[test]
#[ignore = "long run, needs kubelet, FERRITE_0_3"]
fn the_chart_upgrades_a_release_of_0_3_and_is_rolled_back() {
    upgrades_and_returns(
        "CHART_0_3",
        ServerKind::Ferrite03,
        xtask::previous::V0_3.commit,
    );
}

fn upgrades_and_returns(chart: &str, server: ServerKind, commit: &str) {
    let namespace = Namespace::create();
    namespace
        .node
        .load_image(&format!("ferrite-etcd:old-{commit}"), server);
    success(namespace.helm(&format!(
        "install etcd {chart} --set=image.tag=old-{commit}"
    )));
    let upgrade = "upgrade etcd CHART --reuse-values --set=image.tag=next";
    upgrades_in_place(&namespace, commit, upgrade);

    let voters = namespace.voters();
    success(namespace.helm(&format!("rollback etcd 1 {WAIT}")));
    namespace.wait_for_rollout(3);
    assert_eq!(namespace.voters(), voters);
}
