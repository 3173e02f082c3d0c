//! Compares the names in a member's certificate with the address of its connection.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;

use crate::x509::Names;

/// Most hostnames of one certificate that are looked up at the same time. Each lookup takes a thread.
const LOOKUPS_MAX: usize = 16;

/// A reverse DNS lookup: returns all names of an address or an error.
pub type ReverseLookup =
    fn(IpAddr) -> Pin<Box<dyn Future<Output = Result<Vec<String>, String>> + Send>>;

/// A reverse lookup that finds no names, for listeners without a resolver.
pub(crate) fn no_names(
    _address: IpAddr,
) -> Pin<Box<dyn Future<Output = Result<Vec<String>, String>> + Send>> {
    Box::pin(std::future::ready(Ok(Vec::new())))
}

/// Proves that the names of a certificate fit an address. The connection keeps it while it is open.
#[derive(Debug)]
pub(crate) struct Match;

/// The certificates and addresses of the open connections of a listener.
///
/// A further connection with the same ones gives its holder no further access, so it needs no lookup. A member whose raft
/// streams work can therefore forward requests while no name resolves.
#[derive(Debug, Default)]
pub(crate) struct Matches(Mutex<BTreeMap<Origin, Weak<Match>>>);

/// The address of a connection, and its encoded certificate.
type Origin = (IpAddr, Vec<u8>);

impl Matches {
    /// Awaits `check` unless a connection with this address and certificate is open.
    pub(crate) async fn check(
        &self,
        origin: Origin,
        check: impl Future<Output = Result<(), String>>,
    ) -> Result<Arc<Match>, String> {
        let all = || self.0.lock();
        let open = all().get(&origin).and_then(Weak::upgrade);
        if let Some(open) = open {
            return Ok(open);
        }
        check.await?;
        let mut all = all();
        all.retain(|_, open| open.strong_count() > 0);
        let open = all.get(&origin).and_then(Weak::upgrade);
        let open = open.unwrap_or_else(|| Arc::new(Match));
        all.insert(origin, Arc::downgrade(&open));
        Ok(open)
    }
}

/// Checks that a certificate contains the address, a name from its reverse lookup, or a hostname that resolves to it.
/// As in etcd, a certificate without any name is accepted from every address.
pub(crate) async fn check_cert_san(
    names: &Names,
    address: IpAddr,
    hosts_file: &ferrite_net::HostsFile,
    reverse_lookup: ReverseLookup,
) -> Result<(), String> {
    let address = address.to_canonical();
    let host = address.to_string();
    if !names.ip.is_empty() {
        if names.include(&host) {
            return Ok(());
        }
        if names.dns.is_empty() {
            return Err(names.lack(&host));
        }
    }
    if names.dns.is_empty() {
        return Ok(());
    }
    let (wildcards, hosts): (Vec<&String>, Vec<&String>) =
        names.dns.iter().partition(|name| name.starts_with("*."));
    // An address can have several names. One of them in the certificate is enough.
    let fits = |found: &String| {
        let found = found.strip_suffix('.').unwrap_or(found);
        let mut endings = wildcards.iter().filter_map(|name| name.strip_prefix('*'));
        hosts.iter().any(|name| *name == found) || endings.any(|ending| found.ends_with(ending))
    };
    let listed = hosts_file.names(address);
    if listed
        .iter()
        .any(|it| fits(it) || fits(&it.to_ascii_lowercase()))
    {
        return Ok(());
    }
    let mut why = String::new();
    match reverse_lookup(address).await {
        Ok(found) if found.iter().any(fits) => return Ok(()),
        Ok(_) => {}
        Err(error) => why = format!(" ({error})"),
    }
    // A name whose lookup is slow must not use up the time of the handshake.
    let lookups: Vec<_> = hosts.into_iter().map(|name| look_up(name)).collect();
    let mut lookups = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX);
    while let Some(found) = lookups.next().await {
        match found {
            Ok(found) if found.contains(&address) => return Ok(()),
            Ok(_) => {}
            Err(error) => why = format!(" ({error})"),
        }
    }
    let quoted: Vec<String> = names.dns.iter().map(|name| format!("{name:?}")).collect();
    Err(format!(
        "tls: {host:?} does not match any of DNSNames [{}]{why}",
        quoted.join(" ")
    ))
}

async fn look_up(name: &str) -> Result<Vec<IpAddr>, String> {
    match ferrite_net::resolve(&ferrite_net::join_host_port(name, 0)).await {
        Ok(found) => Ok(found.iter().map(|one| one.ip().to_canonical()).collect()),
        Err(_) => Err(format!("lookup {name}: no such host")),
    }
}
