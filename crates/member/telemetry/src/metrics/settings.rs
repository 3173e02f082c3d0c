//! The settings that `etcdctl check cluster` judges. Anyone may read the metrics, so no value is a path, an address or a secret.

use std::collections::BTreeSet;

use ferrite_node::config::Retention;
use ferrite_settings::Config;
use ferrite_settings::urls::Url;

/// Returns the names of flags with their effects.
pub(super) fn of(config: &Config) -> Vec<(&'static str, String)> {
    let (node, tls) = (&config.node, &config.tls);
    let off = || "off".to_owned();
    let is_on = |flag| match config.values.text(flag).is_empty() {
        true => off(),
        false => "on".to_owned(),
    };
    let tick = node.tick.as_millis();
    let retention = node.maintenance.auto_compaction.map(|it| match it {
        Retention::Period(period) => format!("{}s", period.as_secs_f64()),
        Retention::Revisions(count) => count.to_string(),
    });
    let held = node.maintenance.hold_cluster_version;
    let all_clients = || config.listen_client.iter().chain(&config.listen.http);
    let checks_clients = tls.client.asks_for_certificates() && all_clients().all(Url::is_encrypted);
    let checks_peers =
        tls.peer.asks_for_certificates() && config.listen_peer.iter().all(Url::is_encrypted);
    let mut all = vec![
        ("unsafe-no-fsync", node.no_fsync.to_string()),
        ("force-new-cluster", node.force_new_cluster.to_string()),
        (
            "auto-init",
            node.join
                .as_ref()
                .is_some_and(|it| it.auto_init)
                .to_string(),
        ),
        ("heartbeat-interval", tick.to_string()),
        (
            "election-timeout",
            (tick * node.election_ticks as u128).to_string(),
        ),
        ("max-request-bytes", node.max_request_bytes.to_string()),
        ("max-txn-ops", node.max_txn_ops.to_string()),
        ("auto-compaction-retention", retention.unwrap_or_else(off)),
        (
            "hold-cluster-version",
            held.map_or_else(off, |it| format!("{}.{}", it.major, it.minor)),
        ),
        ("limits-file", is_on("limits-file")),
        ("audit-log", is_on("audit-log")),
        ("client-cert-auth", checks_clients.to_string()),
        ("peer-client-cert-auth", checks_peers.to_string()),
    ];
    if node.join.is_none() {
        let names = node
            .initial_cluster
            .split(',')
            .map(|it| it.split('=').next());
        all.push((
            "initial-cluster",
            BTreeSet::from_iter(names).len().to_string(),
        ));
    }
    all
}
