//! Resolves hostnames with the C library.
//!
//! A lookup cannot be cancelled, and takes many seconds if a name server does not answer. It therefore runs on a thread
//! that the process does not wait for, and all callers that need the name meanwhile share it.
//!
//! The C library takes a name that consists of digits for an address: `1` becomes `0.0.0.1`. Such names are looked up
//! here first, because containers and machines have them.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use domain::base::Rtype;
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use crate::dns::{QueryError, RecordData, Resolver};
use crate::hosts::{self, hosts_file};
use crate::split_host_port;

/// Time limit for the name servers. After that the number is used as an address.
const DNS_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a lookup. The addresses have port 0.
type Lookup = SetOnce<Result<Vec<SocketAddr>, String>>;

/// The lookups in progress, by hostname.
static LOOKUPS: Mutex<BTreeMap<String, Arc<Lookup>>> = Mutex::new(BTreeMap::new());

/// Returns the addresses of `host:port`, in the system's order of preference. An empty host is `0.0.0.0`, and an empty
/// port is 0.
///
/// # Errors
/// The address is malformed, or the host is unknown.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = parse(address)?;
    if let Some(found) = literal(host, port) {
        return Ok(found);
    }
    let mut found = Vec::new();
    if is_number(host) {
        let hosts = hosts_file();
        let named = named_by_number(&hosts, &Resolver::of_the_system(), host).await;
        found.extend(named.into_iter().map(|ip| SocketAddr::new(ip, 0)));
    }
    if found.is_empty() {
        let lookup = shared_lookup(host)?;
        found = lookup.wait().await.clone().map_err(io::Error::other)?;
    }
    for address in &mut found {
        address.set_port(port);
    }
    Ok(found)
}

/// Like [`resolve`], but asks the name server at `server` instead of the system's.
///
/// # Errors
/// The same as those of [`resolve`], for either address.
pub async fn resolve_at(server: &str, address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = parse(address)?;
    if let Some(found) = literal(host, port) {
        return Ok(found);
    }
    let resolver = Resolver::of_the_system().with_servers(resolve(server).await?);
    let found = addresses_of(&hosts_file(), &resolver, host).await;
    let found =
        found.map_err(|reason| io::Error::other(format!("lookup {host} on {server}: {reason}")))?;
    Ok(found.into_iter().map(|ip| (ip, port).into()).collect())
}

/// Like [`resolve`], for callers without a runtime.
///
/// # Errors
/// The same as those of [`resolve`], or the deadline has passed.
pub fn resolve_blocking(address: &str, deadline: Instant) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = parse(address)?;
    if let Some(found) = literal(host, port) {
        return Ok(found);
    }
    let (sender, receiver) = mpsc::channel();
    let address = address.to_owned();
    spawn(move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build();
        let _too_late =
            sender.send(runtime.and_then(|runtime| runtime.block_on(resolve(&address))));
    })?;
    receiver
        .recv_timeout(deadline.saturating_duration_since(Instant::now()))
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")))
}

/// Returns the first IPv4 address and then the first IPv6 address: the addresses that identify a host.
#[must_use]
pub fn first_of_each_family(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let first = |ipv4| addresses.iter().find(|address| address.is_ipv4() == ipv4);
    first(true)
        .into_iter()
        .chain(first(false))
        .copied()
        .collect()
}

fn parse(address: &str) -> io::Result<(&str, u16)> {
    let invalid = |text| io::Error::new(io::ErrorKind::InvalidInput, text);
    match split_host_port(address) {
        None => Err(invalid("invalid socket address")),
        Some((host, "")) => Ok((host, 0)),
        Some((host, port)) => Ok((
            host,
            port.parse().map_err(|_| invalid("invalid port value"))?,
        )),
    }
}

/// Returns the addresses of a host that needs no lookup.
fn literal(host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let any_ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    if host.is_empty() {
        return Some(vec![any_ipv4]);
    }
    let ip = host.parse::<IpAddr>().ok()?.to_canonical();
    let mut found = vec![SocketAddr::new(ip, port)];
    // A machine with IPv6 switched off can listen on `::`, but not connect to it.
    if ip == Ipv6Addr::UNSPECIFIED {
        found.push(any_ipv4);
    }
    Some(found)
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("resolve".into());
    thread.spawn(work).map(drop)
}

/// Returns the lookup of a host that is in progress, or starts one.
fn shared_lookup(host: &str) -> io::Result<Arc<Lookup>> {
    let mut lookups = LOOKUPS.lock();
    if let Some(lookup) = lookups.get(host) {
        return Ok(Arc::clone(lookup));
    }
    let lookup = Arc::new(Lookup::new());
    let (name, result) = (host.to_owned(), Arc::clone(&lookup));
    spawn(move || {
        let found = ask_system(&name).map_err(|error| error.to_string());
        LOOKUPS.lock().remove(&name);
        let _only_writer = result.set(found);
    })?;
    lookups.insert(host.to_owned(), Arc::clone(&lookup));
    Ok(lookup)
}

/// If a hostname with a trailing dot, as DNS returns it, is unknown, tries again without the dot, because hosts files
/// list names without it. In a URL, the interface of a link-local address follows `%25` instead of `%`.
fn ask_system(host: &str) -> io::Result<Vec<SocketAddr>> {
    // The C library does not end a line at CR, and would give every name in such a file its first address.
    let hosts = hosts_file();
    if hosts.lines().any(|line| line.contains('\r')) {
        let listed = hosts::addresses(&hosts, host);
        if !listed.is_empty() {
            return Ok(listed.into_iter().map(|ip| (ip, 0).into()).collect());
        }
    }
    let ask = |host: &str| (host, 0).to_socket_addrs().map(Iterator::collect);
    ask(host).or_else(|error| match host.strip_suffix('.') {
        Some(name) => ask(name),
        None if host.contains("%25") => ask(&host.replacen("%25", "%", 1)),
        None => Err(error),
    })
}

/// Whether the host is a decimal number.
fn is_number(host: &str) -> bool {
    !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_digit())
}

async fn named_by_number(hosts: &str, resolver: &Resolver, host: &str) -> Vec<IpAddr> {
    let found = tokio::time::timeout(DNS_TIMEOUT, addresses_of(hosts, resolver, host)).await;
    found.ok().and_then(Result::ok).unwrap_or_default()
}

/// Returns the addresses of a host in the hosts file or, if there are none, in DNS.
async fn addresses_of(
    hosts: &str,
    resolver: &Resolver,
    host: &str,
) -> Result<Vec<IpAddr>, QueryError> {
    let listed = hosts::addresses(hosts, host);
    if !listed.is_empty() {
        return Ok(listed);
    }
    let mut failure = QueryError::NotFound;
    for name in resolver.names(host) {
        for kind in [Rtype::A, Rtype::AAAA] {
            match resolver.query(&name, kind, address).await {
                Ok(found) => return Ok(found),
                Err((_, reason)) => failure = reason,
            }
        }
    }
    Err(failure)
}

fn address(data: &RecordData) -> Option<IpAddr> {
    match data {
        RecordData::A(a) => Some(IpAddr::V4(a.addr())),
        RecordData::Aaaa(aaaa) => Some(IpAddr::V6(aaaa.addr())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use domain::base::iana::Rcode;
    use domain::base::{Message, MessageBuilder};
    use domain::rdata::A;

    use super::*;

    /// Starts a name server without EDNS, for which every name has the address 10.0.0.7.
    async fn name_server() -> SocketAddr {
        let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = [0; 512];
            while let Ok((size, from)) = server.recv_from(&mut query).await {
                let query = Message::from_octets(query[..size].to_vec()).unwrap();
                let code = query.opt().map_or(Rcode::NOERROR, |_| Rcode::FORMERR);
                let mut reply = MessageBuilder::new_vec()
                    .start_answer(&query, code)
                    .unwrap();
                let name = query.sole_question().unwrap().into_qname();
                reply.push((name, 60, A::from_octets(10, 0, 0, 7))).unwrap();
                server.send_to(&reply.finish(), from).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn a_given_name_server_replaces_those_of_the_system() {
        let server = name_server().await.to_string();
        let found = resolve_at(&server, "collector.test:1").await.unwrap();
        assert_eq!(found, ["10.0.0.7:1".parse().unwrap()]);
    }

    #[tokio::test]
    async fn dns_may_name_a_host_by_a_number() {
        let address = name_server().await;
        let resolver = Resolver::parse(&format!("nameserver {address}"));
        let expected: IpAddr = "10.0.0.7".parse().unwrap();
        assert_eq!(named_by_number("", &resolver, "7").await, [expected]);
    }

    #[test]
    fn a_hosts_file_may_name_a_host_by_a_number() {
        let hosts = "127.0.0.1 localhost\n10.0.0.7 m7.example 7 # seven\n#10.0.0.8 7\nfd00::7 7\n";
        let addresses = hosts::addresses(hosts, "7");
        let expected: [IpAddr; 2] = ["10.0.0.7".parse().unwrap(), "fd00::7".parse().unwrap()];
        assert_eq!(addresses, expected);
        assert!(hosts::addresses(hosts, "8").is_empty());
        assert!(is_number("7") && !is_number("7a") && !is_number("127.1") && !is_number(""));
    }
}
