//! The options of every TCP connection, whether it was dialed or accepted.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Idle time before the first keepalive probe, and the interval between probes; the same as on etcd's listeners.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Sends small packets without delay, and enables keepalive probes, which detect a machine that has disappeared.
pub(crate) fn configure(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    // These calls only fail if the connection is already broken, which the first read or write reports.
    let _broken = stream
        .set_nodelay(true)
        .and_then(|()| SockRef::from(stream).set_tcp_keepalive(&keepalive));
}
