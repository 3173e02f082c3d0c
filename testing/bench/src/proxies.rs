//! Sends typical requests through each proxy, for the profile of a package.

use std::path::Path;

use ferrite_launch::{Process, kill_with_parent};

use crate::closed_loop::Measurement;
use crate::compare::{KEY_SPACE, fill};
use crate::error::{Error, Result};
use crate::report::{Report, say};
use crate::servers::{Cluster, Program, await_serving, free_ports, logging_command, temporary_dir};
use crate::workload::{Keys, Run, Workload};

/// The proxies.
const KINDS: [&str; 3] = ["gateway", "grpc-proxy", "leasing"];
/// Keys that fit into a proxy's cache.
const FEW_KEYS: u64 = 1_000;
/// Watchers of one prefix, and the streams that they share.
const WATCHERS: usize = 100;
const STREAMS: usize = 10;

/// A proxy of one program.
struct Proxy {
    name: &'static str,
    child: Process,
    endpoint: String,
}

impl Proxy {
    /// Call from the main thread: it ends with the thread that started it.
    async fn start(program: &Program, kind: &str, endpoint: &str, dir: &Path) -> Result<Self> {
        let port = free_ports(1)?.first().copied().unwrap_or_default();
        let own = format!("127.0.0.1:{port}");
        let path = dir.join(format!("{own}.log"));
        let mut started = logging_command(&program.path, &path)?;
        let command = match kind {
            "gateway" => "gateway",
            _ => "grpc-proxy",
        };
        started
            .args([command, "start"])
            .arg(format!("--listen-addr={own}"))
            .arg(format!("--endpoints={endpoint}"));
        if kind != "gateway" {
            started.arg(format!("--advertise-client-url={own}"));
        }
        if kind == "leasing" {
            // One of its own: what the other owns cannot be owned.
            let prefix = format!("--experimental-leasing-prefix=leasing-{}/", program.name);
            started.arg(prefix);
        }
        kill_with_parent(&mut started);
        let starting = format!("starting {}", program.path.display());
        let mut proxy = Proxy {
            name: program.name,
            child: started.spawn().map(Process).map_err(Error::io(starting))?,
            endpoint: own,
        };
        let name = format!("{} {kind}", program.name);
        await_serving(&name, &mut proxy.child, &proxy.endpoint, false, &path).await?;
        Ok(proxy)
    }
}

struct Cell {
    name: &'static str,
    workload: Workload,
    clients: usize,
    connections: usize,
    total: u64,
}

fn cells(cached: bool, leased: bool) -> Vec<Cell> {
    let put = || Workload::Put {
        keys: Keys::random(KEY_SPACE),
        val_size: 256,
    };
    let get = |keys, serializable| Workload::Get {
        keys: Keys::random(keys),
        serializable,
    };
    let watch = || Workload::Watch {
        watchers: WATCHERS,
        streams: STREAMS,
        val_size: 256,
        rate: 0.0,
    };
    let cell = |name, workload, clients, connections, total| Cell {
        name,
        workload,
        clients,
        connections,
        total,
    };
    let mut cells = vec![
        cell("put 256 B", put(), 1, 1, 6_000),
        cell("put 256 B", put(), 64, 8, 60_000),
        cell("get, linearizable", get(KEY_SPACE, false), 1, 1, 12_000),
        cell("get, linearizable", get(KEY_SPACE, false), 64, 8, 60_000),
        cell("get, serializable", get(KEY_SPACE, true), 64, 8, 60_000),
    ];
    if leased {
        // What is owned is read again and again.
        return vec![
            cell("put 256 B", put(), 64, 8, 30_000),
            cell(
                "get of 1000 keys, linearizable",
                get(FEW_KEYS, false),
                64,
                8,
                60_000,
            ),
        ];
    }
    if cached {
        cells.push(cell(
            "get of 1000 keys, serializable",
            get(FEW_KEYS, true),
            64,
            8,
            60_000,
        ));
    }
    // One who puts and 100 who are told: an operation is an event at a watcher.
    cells.push(cell("events at 100 watchers", watch(), 1, 8, 2_000));
    cells.push(cell("events at 100 watchers", watch(), 16, 16, 6_000));
    cells
}

/// Sends every workload through each of the program's proxies, a tenth of the operations.
///
/// # Errors
/// A program cannot be started or dies.
pub async fn exercise(program: &Program) -> Result<()> {
    let cluster = Cluster::start(program, 1).await?;
    fill(&cluster, KEY_SPACE).await?;
    let endpoint = cluster.endpoints().into_iter().next().unwrap_or_default();
    let dir = temporary_dir()?;
    for kind in KINDS {
        let proxy = Proxy::start(program, kind, &endpoint, dir.path()).await?;
        for cell in cells(kind == "grpc-proxy", kind == "leasing") {
            measure(&cell, &proxy).await?;
            say(&format!("{kind}: {}", cell.name));
        }
    }
    Ok(())
}

async fn measure(cell: &Cell, proxy: &Proxy) -> Result<Report> {
    let total = cell.total / 10;
    Run {
        workload: cell.workload.clone(),
        endpoints: vec![proxy.endpoint.clone()],
        clients: cell.clients,
        connections: cell.connections,
        measurement: Measurement {
            pids: vec![proxy.child.id()],
            total,
            warmup: total / 10,
        },
        label: proxy.name.to_owned(),
    }
    .measure()
    .await
}
