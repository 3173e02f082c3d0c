//! Binds TCP addresses and accepts connections. A wildcard address stands for all addresses of both families.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;

use crate::resolve::{first_of_each_family, resolve_blocking};
use crate::split_host_port;
use crate::stream;

/// Length of the accept queue. The system reduces it to its own limit.
const BACKLOG: i32 = i32::MAX;
/// Time limit for looking up the name of a local address: longer than the resolver's default attempts.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// How an address is bound.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListenOptions {
    /// Other processes may listen on the same address.
    pub reuse_port: bool,
    /// A wildcard address stands for its own family only.
    pub single_family: bool,
}

/// Why an address could not be bound, in Go's wording.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The port is not a number up to 65535.
    #[error("listen tcp: address {0}: invalid port")]
    Port(String),
    /// The address is malformed, or its host is unknown.
    #[error("listen tcp {0}: {1}")]
    Resolve(String, io::Error),
    /// The system refuses the address.
    #[error("listen tcp {0}: bind: {reason}", reason = bind_reason(.1))]
    Bind(String, io::Error),
}

fn bind_reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "address already in use (another process listens there: stop it, or choose another port)"
                .into()
        }
        io::ErrorKind::PermissionDenied => "permission denied".into(),
        io::ErrorKind::AddrNotAvailable => "cannot assign requested address".into(),
        _ => error.to_string(),
    }
}

/// Binds `host:port`. An empty host is a wildcard, and an empty port lets the system choose. Of the addresses of a name,
/// the first IPv4 one is preferred. The listener does not block, so that a runtime can take it.
///
/// # Errors
/// [`ListenError`].
pub fn listen(address: &str, options: ListenOptions) -> Result<TcpListener, ListenError> {
    if let Some((_, port)) = split_host_port(address)
        && !port.is_empty()
        && port.parse::<u16>().is_err()
    {
        return Err(ListenError::Port(port.to_owned()));
    }
    let local = resolve_blocking(address, Instant::now() + RESOLVE_TIMEOUT)
        .and_then(|found| {
            let first = first_of_each_family(&found).first().copied();
            first.ok_or_else(|| io::Error::other("it has no address"))
        })
        .map_err(|error| ListenError::Resolve(address.to_owned(), error))?;
    bind(local, options, new_socket).map_err(|error| ListenError::Bind(address.to_owned(), error))
}

fn new_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM, Some(Protocol::TCP))
}

fn bind(
    local: SocketAddr,
    options: ListenOptions,
    new_socket: fn(Domain) -> io::Result<Socket>,
) -> io::Result<TcpListener> {
    let open = |local: SocketAddr| {
        let socket = new_socket(Domain::for_address(local))?;
        if local.is_ipv6() {
            // Without this option the system's setting would decide.
            socket.set_only_v6(options.single_family)?;
        }
        // A restart must not wait for old connections to time out.
        socket.set_reuse_address(true)?;
        if options.reuse_port {
            socket.set_reuse_port(true)?;
        }
        socket.bind(&local.into())?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        io::Result::Ok(socket.into())
    };
    if !local.ip().is_unspecified() || options.single_family {
        return open(local);
    }
    match open((Ipv6Addr::UNSPECIFIED, local.port()).into()) {
        // Systems without IPv6 report various errors. An error that has another cause occurs again.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            open((Ipv4Addr::UNSPECIFIED, local.port()).into())
        }
        opened => opened,
    }
}

/// Accepts a connection. A client that came over IPv4 has its IPv4 address, also on a listener for both families.
///
/// # Errors
/// The system's error. The listener remains usable.
pub async fn accept(listener: &tokio::net::TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, mut remote) = listener.accept().await?;
    stream::configure(&stream);
    remote.set_ip(remote.ip().to_canonical());
    Ok((stream, remote))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_is_bound_on_a_system_without_ipv6() {
        let only_ipv4 = |domain| match domain {
            Domain::IPV6 => Err(io::ErrorKind::Unsupported.into()),
            domain => new_socket(domain),
        };
        for wildcard in ["0.0.0.0:0", "[::]:0"] {
            let local = wildcard.parse().unwrap();
            let listener = bind(local, ListenOptions::default(), only_ipv4).unwrap();
            assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        }
    }

    #[tokio::test]
    async fn a_client_over_ipv4_has_its_ipv4_address() {
        let listener = listen(":", ListenOptions::default()).unwrap();
        let port = listener.local_addr().unwrap().port();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let client = crate::dial(&format!(":{port}")).await.unwrap();
        let (stream, remote) = accept(&listener).await.unwrap();
        assert_eq!(remote, client.local_addr().unwrap());
        assert!(socket2::SockRef::from(&stream).keepalive().unwrap());
    }
}
