//! Keeps the rate of transfers to this member across its restarts. A leader of etcd obeys every request, so only this member can keep
//! its crash loop from making the leadership flap.

use std::time::{Duration, SystemTime};

use ferrite_datadir::record_file;

use crate::Node;

/// Restores the count of transfers, and records it whenever it has grown. Ends with the runtime.
pub async fn run(node: Node) {
    let (path, tick) = (
        node.config().member_dir().join("transfers"),
        node.config().tick,
    );
    // The file only delays transfers, so one that is damaged or cannot be written does no harm.
    let forgotten_at: Option<SystemTime> = record_file::read(node.disk(), &path).ok().flatten();
    if let Some(left) = forgotten_at.and_then(|time| time.duration_since(SystemTime::now()).ok()) {
        node.set_transfer_debt(left.div_duration_f64(tick) as usize);
    }
    let (mut leader, mut debt) = (node.status().watch_leader(), 0);
    loop {
        // A request that fails changes no leader.
        let _changed =
            tokio::time::timeout(node.config().election_timeout(), leader.changed()).await;
        let before = std::mem::replace(&mut debt, node.status().core().transfer_debt);
        if debt > before {
            let left: Duration = tick.mul_f64(debt as f64);
            let (disk, path) = (node.disk().clone(), path.clone());
            let _unwritten = tokio::task::spawn_blocking(move || {
                record_file::write(&disk, &path, &(SystemTime::now() + left), true)
            })
            .await;
        }
    }
}
