//! Installs and upgrades a release.

use std::time::Duration;

use super::namespace::{Namespace, WAIT};
use super::writer::Writer;
use crate::node::{refusal, success};

/// Allows for an election and a lost request, but not for members that wait for the DNS cache.
pub const PAUSE_MAX: Duration = Duration::from_secs(4);

#[test]
#[ignore = "needs kubelet"]
fn a_release_keeps_all_writes_through_an_upgrade_and_a_lost_volume() {
    let namespace = Namespace::create();
    success(namespace.helm(&format!("install etcd CHART {WAIT}")));
    let voters = namespace.voters();
    assert_eq!(voters.len(), 3);
    success(namespace.exec("etcd-0", "etcdctl put colour red"));
    refusal(
        namespace.helm("upgrade etcd CHART --set=tls.enabled=true,tls.existingSecret=a"),
        "tls.enabled cannot change",
    );
    refusal(
        namespace.helm("upgrade etcd CHART --set=restore.enabled=true,restore.existingClaim=a"),
        "for a new installation",
    );

    let writer = Writer::start(&namespace);
    success(namespace.helm(&format!("upgrade etcd CHART --set=image.tag=next {WAIT}")));
    for pod in voters.keys() {
        let pod = namespace.get(&format!("pod/{pod}"));
        assert_eq!(pod["spec"]["containers"][0]["image"], "ferrite-etcd:next");
    }
    let pause = writer.verify();
    assert_eq!(namespace.voters(), voters);

    let writer = Writer::start(&namespace);
    namespace.replace_volume("etcd-1");
    writer.verify();
    assert_eq!(namespace.value("etcd-1", "colour"), "red");
    assert!(
        pause < PAUSE_MAX,
        "the upgrade stopped writes for {pause:?}"
    );
}
