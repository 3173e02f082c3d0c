//! Notifies systemd that the member serves: sends one datagram to the socket in `NOTIFY_SOCKET`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;

const READY: &[u8] = b"READY=1";

/// Sends the notification if systemd requests one, and logs the result with etcd's messages.
pub fn ready() {
    tracing::info!("notifying init daemon");
    match std::env::var_os("NOTIFY_SOCKET").map_or(Ok(()), |socket| send_to(&socket)) {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => {
            tracing::error!(error = %error, "failed to notify systemd for readiness");
        }
    }
}

fn send_to(socket: &OsStr) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.send_to_addr(READY, &ferrite_os::socket_address(socket)?)?;
    Ok(())
}
