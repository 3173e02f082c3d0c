//! The chart upgrades a cluster that the previous release has installed.

use ferrite_testkit::ServerKind;
use xtask::previous::COMMIT;

use super::namespace::{Namespace, WAIT};
use super::writer::Writer;
use crate::node::{refusal, success};

/// Runs Helm under writes. The same members must then run the current program instead of that of the previous release.
fn upgrades_in_place(namespace: &Namespace, helm: &str) {
    namespace.wait_for_rollout(3);
    let voters = namespace.voters();
    let is_old = |pod: &String| {
        namespace
            .until(pod, "etcd --version")
            .contains(&COMMIT[..7])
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
fn the_chart_upgrades_the_previous_release_and_is_rolled_back() {
    let namespace = Namespace::create();
    let image = format!("ferrite-etcd:old-{COMMIT}");
    namespace
        .node
        .load_image(&image, ServerKind::PreviousFerrite);
    success(namespace.helm(&format!(
        "install etcd PREVIOUS_CHART --set=image.tag=old-{COMMIT}"
    )));
    let upgrade = "upgrade etcd CHART --reuse-values --set=image.tag=next";
    refusal(namespace.helm(upgrade), "networkPolicy.clients");
    upgrades_in_place(
        &namespace,
        &format!("{upgrade},networkPolicy.clients={{shop}}"),
    );

    let voters = namespace.voters();
    success(namespace.helm(&format!("rollback etcd 1 {WAIT}")));
    namespace.wait_for_rollout(3);
    assert_eq!(namespace.voters(), voters);
}
