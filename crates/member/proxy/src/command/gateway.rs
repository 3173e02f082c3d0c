//! `etcd gateway start`: a TCP proxy that forwards connections to members.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::tcp::{Proxy, Target};
use ferrite_cli::flags::ParsedFlags;
use ferrite_net::url::split_target;
use ferrite_net::{join_host_port, split_host_port};
use futures_util::future::join_all;

use super::discover::{SrvQuery, discover_members};
use super::{StartError, bind, start_log};
use ferrite_process::sd_notify;
use ferrite_process::signals::Signals;
use ferrite_settings::log::Severity;

/// Runs until a signal arrives.
pub(super) fn start(values: &ParsedFlags) -> Result<i32, StartError> {
    start_log(
        Severity::Info,
        &ferrite_settings::ineffective::of_gateway(values),
    );
    tracing::info!(args = ?ferrite_cli::environment::command_line(), "Running: ");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| StartError::Stderr(error.to_string()))?;
    runtime.block_on(run(values))
}

async fn run(values: &ParsedFlags) -> Result<i32, StartError> {
    let mut signals = Signals::new().map_err(|error| StartError::Stderr(error.to_string()))?;
    let listen = values.text("listen-addr");
    let checked = async {
        let targets = targets(values).await?;
        check(&listen, &targets).await.map(|()| targets)
    };
    let targets = tokio::select! {
        targets = checked => targets?,
        number = signals.recv() => return Ok(number),
    };
    if targets.is_empty() {
        return Err(StartError::Stdout("no endpoints found\n".into()));
    }
    let listener = bind(&listen)?;
    let proxy = Proxy::new(targets, values.duration("retry-delay"));
    sd_notify::ready();
    tokio::select! {
        () = proxy.run(listener) => Ok(0),
        number = signals.recv() => Ok(number),
    }
}

/// Returns the members to forward connections to.
async fn targets(values: &ParsedFlags) -> Result<Vec<Target>, StartError> {
    let asked = SrvQuery {
        domain: &values.text("discovery-srv"),
        suffix: &values.text("discovery-srv-name"),
        insecure: values.bool("insecure-discovery"),
        ca_file: &values.text("trusted-ca-file"),
    };
    let found = discover_members(&asked).await?;
    if !found.is_empty() {
        let targets = found.into_iter().map(|(_, record)| Target {
            address: format!("{}:{}", record.target, record.port),
            priority: record.priority,
            weight: record.weight,
        });
        return Ok(targets.collect());
    }
    values
        .list("endpoints")
        .iter()
        .map(|endpoint| {
            // A TCP proxy does not need the scheme.
            let (_, rest) = split_target(endpoint);
            let (address, _) = rest.split_once('/').unwrap_or((rest, ""));
            match split_host_port(address) {
                Some(_) => Ok(Target {
                    address: address.to_owned(),
                    priority: 0,
                    weight: 0,
                }),
                None => Err(StartError::Stdout(format!(
                    "error parsing endpoint {address:?}"
                ))),
            }
        })
        .collect()
}

/// Rejects an endpoint that is the gateway's own address, which would forward to itself forever.
async fn check(listen: &str, targets: &[Target]) -> Result<(), StartError> {
    let Some((host, listen_port)) = split_host_port(listen) else {
        return Err(StartError::Stdout(format!(
            "failed to validate listen address: {listen}\n"
        )));
    };
    let own = addresses(host)
        .await
        .ok_or_else(|| StartError::Stdout(format!("failed to resolve listen host: {host}\n")))?;
    let lookups = targets.iter().map(async |target| {
        let (host, port) = split_host_port(&target.address).unwrap_or((&target.address, ""));
        (host, port, addresses(host).await)
    });
    for (host, port, resolved) in join_all(lookups).await {
        let resolved = resolved.ok_or_else(|| {
            StartError::Stdout(format!("failed to resolve endpoint host: {host}\n"))
        })?;
        if port != listen_port {
            continue;
        }
        if let Some(same) = resolved.iter().find(|address| own.contains(*address)) {
            return Err(StartError::Stdout(format!(
                "SRV or endpoint ({host}:{port}->{same}:{port}) should not resolve to the gateway listen addr ({listen})\n"
            )));
        }
    }
    Ok(())
}

/// Returns the addresses of a host; `None` if it is unknown.
async fn addresses(host: &str) -> Option<BTreeSet<IpAddr>> {
    let found = ferrite_net::resolve(&join_host_port(host, 0)).await.ok()?;
    Some(found.iter().map(|address| address.ip()).collect())
}
