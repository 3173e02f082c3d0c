//! Each kind of request for a short time. A compiler that optimises with a profile learns from this load which code runs often.

use std::time::Duration;

use crate::background_load::BackgroundLoad;
use crate::closed_loop::Measurement;
use crate::compare::{KEY_SPACE, fill};
use crate::error::Result;
use crate::kubernetes::{ApiServers, POD_WRITES, Size};
use crate::proxies;
use crate::report::say;
use crate::servers::{Cluster, Program};
use crate::workload::{Keys, Run, Workload};

/// One kind of request.
struct Load {
    workload: Workload,
    clients: usize,
    total: u64,
}

fn loads() -> Vec<Load> {
    let keys = || Keys::random(KEY_SPACE);
    let val_size = 256;
    let put = || Workload::Put {
        keys: keys(),
        val_size,
    };
    let get = |serializable| Workload::Get {
        keys: keys(),
        serializable,
    };
    let scan = |bounded| Workload::Scan {
        keys: keys(),
        serializable: true,
        limit: 1000,
        bounded,
    };
    let txn = Workload::TxnPut {
        keys: keys(),
        val_size,
        ops: 1,
    };
    let watch = Workload::Watch {
        watchers: 100,
        streams: 10,
        val_size,
        rate: 0.0,
    };
    let beside = |load| Workload::Beside {
        load,
        keys: keys(),
        val_size,
    };
    let load = |workload, clients, total| Load {
        workload,
        clients,
        total,
    };
    vec![
        load(put(), 1, 2_000),
        load(put(), 64, 50_000),
        load(put(), 1000, 20_000),
        load(txn, 64, 30_000),
        load(get(false), 1, 2_000),
        load(get(false), 64, 50_000),
        load(get(true), 64, 50_000),
        load(scan(true), 8, 300),
        load(scan(false), 8, 300),
        load(watch, 16, 1_000),
        load(Workload::KeepAlive { ttl: 3600 }, 64, 100_000),
        load(beside(BackgroundLoad::Leases), 64, 20_000),
        load(beside(BackgroundLoad::Compaction), 64, 20_000),
        load(beside(BackgroundLoad::Range), 64, 5_000),
        load(beside(BackgroundLoad::Value), 64, 10_000),
        load(beside(BackgroundLoad::Txn), 64, 10_000),
        load(Workload::Snapshot, 1, 1),
    ]
}

/// Sends every load to one member, to three members, and through the proxies.
///
/// # Errors
/// A server does not start, or ends.
pub async fn run(program: &Program) -> Result<()> {
    for members in [1, 3] {
        let mut cluster = Cluster::start(program, members).await?;
        fill(&cluster, KEY_SPACE).await?;
        for load in loads() {
            send(&cluster, &load).await?;
        }
        cluster.restart().await?;
    }
    send_kubernetes_load(program).await?;
    proxies::exercise(program).await
}

/// Sends the requests of API servers over TLS: values of kilobytes, at their own pace.
async fn send_kubernetes_load(program: &Program) -> Result<()> {
    let mut program = program.clone();
    program.conditions.tls = true;
    let cluster = Cluster::start(&program, 3).await?;
    let size = Size {
        nodes: 2_000,
        pods_per_node: 1,
        pod_writes: POD_WRITES,
    };
    let servers = ApiServers::start(&cluster.endpoints(), size).await?;
    servers.run(Duration::from_secs(10)).await;
    Ok(())
}

async fn send(cluster: &Cluster, load: &Load) -> Result<()> {
    let report = Run {
        workload: load.workload.clone(),
        endpoints: cluster.endpoints(),
        clients: load.clients,
        connections: load.clients.min(8),
        measurement: Measurement {
            pids: cluster.pids(),
            total: load.total,
            warmup: 0,
        },
        label: String::new(),
    }
    .measure()
    .await?;
    let members = cluster.pids().len();
    let name = load.workload.name();
    // On a slow machine some requests may fail. The others are load enough.
    let failed = match report.first_error {
        Some(error) => format!("; a request failed: {error}"),
        None => String::new(),
    };
    say(&format!("{members} member(s): {name}{failed}"));
    Ok(())
}
