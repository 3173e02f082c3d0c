//! Opens TCP connections. An address that does not answer delays the other addresses of a name only briefly.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt};
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use crate::resolve::resolve;
use crate::stream;

/// Time after which the next address is tried beside those that have not answered; Go's delay for the other family.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// Connects to `host:port`. The caller limits the time.
///
/// # Errors
/// The error of [`resolve`] or of [`dial_addresses`].
pub async fn dial(address: &str) -> io::Result<TcpStream> {
    dial_addresses(&resolve(address).await?, None).await
}

/// Connects to `host:port` at the addresses that a hosts file has `listed` for it, or at those that it resolves to.
///
/// An outdated address may accept connections, so neither source is always the first. The choice is random, because turns
/// could give a periodic caller the same source each time.
///
/// # Errors
/// Both sources have failed, as in [`dial_addresses`].
pub async fn dial_listed(
    address: &str,
    listed: &[SocketAddr],
    from: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let resolved = async { dial_addresses(&resolve(address).await?, from).await };
    if listed.is_empty() {
        return resolved.await;
    }
    let mut sources = vec![
        dial_addresses(listed, from).left_future(),
        resolved.right_future(),
    ];
    if getrandom::u32().is_ok_and(|it| it.is_multiple_of(2)) {
        sources.reverse();
    }
    first_to_connect(sources, from).await
}

/// Connects to the first address that answers. With `from`, connects from this local address, and only to addresses of
/// its family. The caller limits the time.
///
/// # Errors
/// Every address has failed. A refusal takes precedence over other errors, because it comes from a host that was
/// reached.
pub async fn dial_addresses(
    addresses: &[SocketAddr],
    from: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let usable = addresses
        .iter()
        .filter(|to| from.is_none_or(|from| from.is_ipv4() == to.is_ipv4()));
    let local = from.map(|ip| SocketAddr::new(ip, 0));
    let ordered = alternate_families(usable.copied().collect());
    let attempts = ordered.into_iter().map(|to| connect(to, local)).collect();
    first_to_connect(attempts, from).await
}

/// Starts each attempt when an earlier one fails, or after [`FALLBACK_DELAY`].
async fn first_to_connect<F: Future<Output = io::Result<TcpStream>>>(
    untried: Vec<F>,
    from: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let mut untried = untried.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure: Option<io::Error> = None;
    loop {
        attempts.extend(untried.next());
        let ended = tokio::select! {
            ended = attempts.next() => ended,
            () = tokio::time::sleep(FALLBACK_DELAY), if untried.len() > 0 => continue,
        };
        match ended {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => {
                if failure.is_none() || error.kind() == io::ErrorKind::ConnectionRefused {
                    failure = Some(error);
                }
            }
            None => return Err(failure.unwrap_or_else(|| no_address(from))),
        }
    }
}

fn no_address(from: Option<IpAddr>) -> io::Error {
    let text = match from {
        Some(from) => format!("the host has no address that can be reached from {from}"),
        None => "the host has no address".to_owned(),
    };
    io::Error::new(io::ErrorKind::AddrNotAvailable, text)
}

/// Orders the addresses so that the families take turns. The resolver's first address stays first.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first = addresses.first().map(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| Some(address.is_ipv4()) == first);
    let mut others = others.into_iter();
    let mut ordered = Vec::new();
    for address in preferred {
        ordered.push(address);
        ordered.extend(others.next());
    }
    ordered.extend(others);
    ordered
}

async fn connect(to: SocketAddr, local: Option<SocketAddr>) -> io::Result<TcpStream> {
    let socket = match to {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(local) = local {
        socket.bind(local)?;
    }
    let stream = socket.connect(to).await?;
    // If no process listens on a local port, the system may choose that port as the source, and the socket connects to
    // itself. A reset frees the port at once for the server that it belongs to.
    if matches!((stream.local_addr(), stream.peer_addr()), (Ok(local), Ok(peer)) if local == peer) {
        SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    stream::configure(&stream);
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Socket, Type};
    use tokio::net::TcpListener;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    /// Binds a port on which nothing listens yet.
    fn bound() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        socket.bind(&any_port.into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next_one() {
        // The system drops connection attempts while the accept queue is full.
        let (full, silent) = bound();
        full.listen(0).unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent, listener.local_addr().unwrap()];
        let dialed = tokio::time::timeout(LIMIT, dial_addresses(&addresses, None));
        let stream = dialed.await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
        assert!(stream.nodelay().unwrap());
        assert!(SockRef::from(&stream).keepalive().unwrap());
    }

    #[tokio::test]
    async fn a_refusal_is_reported_before_other_errors() {
        let (_socket, refusing) = bound();
        // The system rejects a link-local address without an interface before it sends anything.
        let unusable = "[fe80::1]:1".parse().unwrap();
        for addresses in [[unusable, refusing], [refusing, unusable]] {
            let error = dial_addresses(&addresses, None).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        }
        let from = "::1".parse().ok();
        let error = dial_addresses(&[refusing], from).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
    }

    #[tokio::test]
    async fn a_socket_that_connects_to_itself_is_refused() {
        // No other test uses this loopback address, so the port stays free.
        let free = std::net::TcpListener::bind("127.0.39.1:0").unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        let error = connect(address, Some(address)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        TcpListener::bind(address).await.unwrap();
    }

    #[test]
    fn address_families_are_dialled_alternately() {
        let parse = |text: &str| -> Vec<SocketAddr> {
            text.split(' ').map(|one| one.parse().unwrap()).collect()
        };
        assert_eq!(
            alternate_families(parse("[::1]:1 [::2]:1 1.1.1.1:1 2.2.2.2:1 3.3.3.3:1")),
            parse("[::1]:1 1.1.1.1:1 [::2]:1 2.2.2.2:1 3.3.3.3:1")
        );
    }
}
