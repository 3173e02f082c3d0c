//! The address that a member with `--join` advertises, unless a flag names one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use ferrite_datadir::orders_file::last_urls;
use ferrite_net::{HostsFile, join_host_port};
use ferrite_peer::PeerUrl;
use tokio::task::JoinSet;

use super::join;
use super::urls::{self, Url};
use super::values::Values;

/// Time limit for the names in `--join`. The start waits for it only while the name server is down.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the first URL of a flag that other machines can reach, or else its first one.
pub(super) fn first_reachable(values: &Values, flag: &str) -> Option<Url> {
    let is_local = |url: &Url| {
        let is_loopback = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        url.is_socket() || url.host().is_some_and(is_loopback)
    };
    let written = values
        .text(flag)
        .split(',')
        .filter_map(|it| urls::parse(it).ok());
    written.min_by_key(is_local)
}

/// Returns the address that stands for `0.0.0.0`. That of the default route is only a guess, so it comes last:
///
/// 1. the address with which the data directory has last run, if the machine still has it;
/// 2. an address of the machine that `--join` names;
/// 3. the address from which the machine reaches those of `--join`.
pub(super) fn choose(
    values: &Values,
    data_dir: &Path,
    own_urls: &[Url],
    default: std::io::Result<IpAddr>,
) -> std::io::Result<IpAddr> {
    let member_dir = data_dir.join("member");
    let recorded = last_urls(&member_dir);
    let host = |url: &String| PeerUrl::parse(url).ok()?.host().parse::<IpAddr>().ok();
    // Ferrite 0.3.0 records no address, and has advertised that of the default route.
    if recorded.is_none() && member_dir.join("history").exists() && default.is_ok() {
        return default;
    }
    if let Some(ip) = recorded
        .iter()
        .flatten()
        .filter_map(host)
        .find(|ip| source_for(*ip) == Some(*ip))
    {
        return Ok(ip);
    }
    let routes = seed_addresses(values, own_urls)
        .into_iter()
        .filter_map(|to| Some((source_for(to)?, to)));
    let best =
        routes.max_by_key(|(from, to)| (from == to, default.as_ref().ok() == Some(from), *from));
    best.map_or(default, |(from, _)| Ok(from))
}

/// The IPv4 address from which this machine reaches another one, unless that is a loopback address. Nothing is sent.
fn source_for(to: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|it| !it.is_loopback())
}

fn seed_addresses(values: &Values, own_urls: &[Url]) -> Vec<IpAddr> {
    let (hosts, mut found) = (HostsFile::at(values.text("peer-hosts-file")), Vec::new());
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    else {
        return Vec::new();
    };
    runtime.block_on(async {
        let mut lookups = JoinSet::new();
        // The check of the flag reports invalid items.
        for seed in join::seeds(values, own_urls).unwrap_or_default() {
            if let Ok(url) = PeerUrl::parse(&seed.url) {
                found.extend(hosts.addresses(url.host(), url.port()));
                let name = join_host_port(url.host(), url.port());
                lookups.spawn(async move {
                    tokio::time::timeout(LOOKUP_TIMEOUT, ferrite_net::resolve(&name)).await
                });
            }
        }
        found.extend(
            lookups
                .join_all()
                .await
                .into_iter()
                .flatten()
                .flatten()
                .flatten(),
        );
    });
    runtime.shutdown_background();
    found.iter().map(SocketAddr::ip).collect()
}
