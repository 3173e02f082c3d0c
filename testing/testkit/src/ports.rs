//! Loopback ports that stay reserved for a member while it is down.
//!
//! An outgoing connection could take a port of the kernel's ephemeral range while a member restarts. So ports come
//! from below that range. A lock on a file reserves each of them among the tests that run at the same time.

use std::fs::{File, OpenOptions};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};

use ferrite_launch::MemberSpec;
use tokio::net::TcpSocket;

const FIRST: u32 = 14_000;
const COUNT: u32 = 16_000;
/// A prime number, so that stepping by it visits every port.
const STRIDE: u32 = 7_919;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// Reserved ports; dropping this releases them.
#[derive(Debug, Default)]
pub struct Ports {
    held: Vec<File>,
}

impl Ports {
    /// Reserves one more port that nothing listens on.
    ///
    /// # Panics
    /// If no port is free.
    pub fn take(&mut self) -> u16 {
        let dir = std::env::temp_dir().join("ferrite-testkit-ports");
        std::fs::create_dir_all(&dir).expect("the folder of port locks can be made");
        for _ in 0..COUNT {
            let step = NEXT.fetch_add(1, Ordering::Relaxed);
            let offset = std::process::id().wrapping_add(step).wrapping_mul(STRIDE);
            let port = u16::try_from(FIRST + offset % COUNT).expect("the range fits");
            let Ok(file) = OpenOptions::new()
                .create(true)
                .truncate(false)
                .write(true)
                .open(dir.join(port.to_string()))
            else {
                continue;
            };
            if file.try_lock().is_ok() && is_free(port) {
                self.held.push(file);
                return port;
            }
        }
        panic!("no free port between {FIRST} and {}", FIRST + COUNT);
    }

    /// Reserves the two ports of a member on loopback.
    pub fn member(&mut self, name: &str) -> MemberSpec {
        MemberSpec::loopback(name, self.take(), self.take())
    }

    /// Reserves a port until this process ends.
    ///
    /// # Panics
    /// If no port is free.
    #[must_use]
    pub fn take_until_exit() -> u16 {
        let mut ports = Self::default();
        let port = ports.take();
        std::mem::forget(ports);
        port
    }
}

/// Whether no socket listens on the port. The probe must not listen itself: a child that another thread has forked holds a copy
/// of it until its `exec`, and only a listening copy would block the port.
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())
    });
    probe.is_ok()
}
