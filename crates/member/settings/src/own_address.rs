//! The address that a member with `--join` advertises, unless a flag names one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use ferrite_datadir::orders_file;
use ferrite_net::{HostsFile, join_host_port, srv};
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

/// Whether a member directory records no address, as one that Ferrite 0.3.0 has stored.
fn lacks_address(member_dir: &Path) -> bool {
    orders_file::peek(member_dir).is_some_and(|it| it.standing.addresses.is_empty())
        && member_dir.join("history").exists()
}

/// The peer URLs at which other members list the one in this directory.
fn listed_urls(member_dir: &Path) -> Option<Vec<String>> {
    let addresses = orders_file::peek(member_dir)?.standing.addresses;
    addresses.into_iter().next()
}

/// Returns the one of these sorted URLs that the data directory has last advertised. At another one, the member would lose its ID.
pub(super) fn last_advertised(data_dir: &Path, listened: &[Url]) -> Option<Url> {
    let member_dir = data_dir.join("member");
    if lacks_address(&member_dir) {
        return listened.first().cloned();
    }
    let last = listed_urls(&member_dir)?;
    listened
        .iter()
        .find(|it| last.contains(&it.to_string()))
        .cloned()
}

/// Returns the address that stands for `0.0.0.0`. That of the default route is only a guess, so it comes after these:
///
/// 1. the address in the member's own peer URL;
/// 2. the address at which other members have known the data directory;
/// 3. the address of the machine in the network to which `--join` leads.
pub(super) fn choose(
    values: &Values,
    data_dir: &Path,
    own_urls: &[Url],
    default: std::io::Result<IpAddr>,
) -> std::io::Result<IpAddr> {
    let member_dir = data_dir.join("member");
    let recorded = listed_urls(&member_dir).unwrap_or_default();
    let host = |url: String| PeerUrl::parse(&url).ok()?.host().parse::<IpAddr>().ok();
    let mut known = own_urls
        .iter()
        .map(Url::to_string)
        .chain(recorded)
        .filter_map(host);
    if let Some(ip) = known.find(|ip| source_for(*ip) == Some(*ip)) {
        return Ok(ip);
    }
    if lacks_address(&member_dir) && default.is_ok() {
        return default;
    }
    let routes = seed_addresses(values, own_urls)
        .into_iter()
        .filter_map(|to| Some((address_beside(to)?, to)));
    let best =
        routes.max_by_key(|(from, to)| (from == to, default.as_ref().ok() == Some(from), *from));
    best.map_or(default, |(from, _)| Ok(from))
}

/// The address of this machine in the network of another one. An address of its own may float between machines, so the route
/// to a neighbour decides.
fn address_beside(to: IpAddr) -> Option<IpAddr> {
    match (source_for(to)?, to) {
        (from, IpAddr::V4(own)) if from == to => {
            let mut neighbours = [1, 2]
                .into_iter()
                .map(|bit| Ipv4Addr::from_bits(own.to_bits() ^ bit));
            neighbours
                .find_map(|it| source_for(it.into()))
                .or(Some(from))
        }
        (from, _) => Some(from),
    }
}

/// The addresses of the first host in the SRV records of a name.
async fn resolve_service(url: PeerUrl) -> std::io::Result<Vec<SocketAddr>> {
    let records = srv::lookup(
        &srv::service_name("etcd-server", "", url.is_tls()),
        url.host(),
    )
    .await;
    match records.unwrap_or_default().first() {
        Some(it) => ferrite_net::resolve(&join_host_port(&it.target, it.port)).await,
        None => Ok(Vec::new()),
    }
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
                if seed.may_have_srv && url.host().parse::<IpAddr>().is_err() {
                    lookups.spawn(tokio::time::timeout(
                        LOOKUP_TIMEOUT,
                        resolve_service(url.clone()),
                    ));
                }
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
