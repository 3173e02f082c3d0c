//! A network in the test process. Each machine has a network namespace whose only link is a tunnel device. A switch in this
//! process connects the tunnels, and can lose, delay, duplicate and cut the packets between any two.
//!
//! The kernel makes the packets, from real TCP connections. The switch replaces the kernel's queueing disciplines,
//! which not every kernel has.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use ferrite_testkit::Random;

use crate::namespace::{Namespace, run, shell};

/// The port of the switch that the clients use. Those of the machines are their indexes.
pub const CLIENTS: usize = 9;
/// The port of the machine whose processes do not belong to the cluster.
pub const BYSTANDERS: usize = 8;
/// The last number of the address at port 0.
const FIRST_HOST: usize = 10;
/// The longest packet of a tunnel.
const PACKET_BYTES: usize = 1 << 16;
/// The most packets in transit; the switch drops further ones, like any router.
const UNDER_WAY_MAX: usize = 20_000;
/// A link with a limited rate drops the packets that would wait longer.
const QUEUE_MAX: Duration = Duration::from_secs(1);

/// What happens to packets from one port to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Drops every packet.
    pub is_cut: bool,
    /// How many of a thousand packets are lost.
    pub lost: u64,
    /// How many of a thousand packets arrive twice.
    pub doubled: u64,
    /// The shortest delay of a packet.
    pub delay: Duration,
    /// The longest additional delay, which lets packets overtake each other.
    pub jitter: Duration,
    /// The most bytes in a second.
    pub rate: Option<u32>,
    /// How many of a thousand packets are held for [`Link::hold`]. The rest of their connection waits, and other connections do not.
    pub held: u64,
    /// How long such a packet is held.
    pub hold: Duration,
}

/// The address at a port. 198.18.0.0/15 is reserved for tests of networks.
pub fn address(port: usize) -> String {
    format!("198.18.0.{}", FIRST_HOST + port)
}

/// Moves this thread, and the threads that it starts, into a new network namespace. The machine's own network stays as it is.
pub fn isolate_thread() {
    // SAFETY: the call takes an integer, and accesses no memory of this process.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNET) };
    assert_eq!(result, 0, "this test needs root");
}

/// Creates the tunnel of a port in a namespace, or in that of this thread. Returns the end for the switch.
pub fn tunnel(port: usize, namespace: Option<&Namespace>) -> File {
    /// `struct ifreq`: a name of 16 bytes, then a union of 24.
    #[repr(C, align(8))]
    struct Request([u8; 16], i16, [u8; 22]);
    let mut options = File::options();
    options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK);
    let file = options.open("/dev/net/tun");
    let file = file.expect("this test needs /dev/net/tun");
    let name = format!("port{port}");
    let mut request = Request([0; 16], (libc::IFF_TUN | libc::IFF_NO_PI) as i16, [0; 22]);
    request.0[..name.len()].copy_from_slice(name.as_bytes());
    // SAFETY: the descriptor is open, and the request has the size and layout that this call reads and writes.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &mut request) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    if let Some(namespace) = namespace {
        let script = format!("ip link set {name} netns {}", namespace.id());
        run(&mut shell(&[], &script));
    }
    let address = address(port);
    let script = format!(
        "ip link set lo up && ip addr add {address}/24 dev {name} && ip link set {name} up"
    );
    run(&mut shell(namespace.as_slice(), &script));
    file
}

/// The packets that the switch has seen.
#[derive(Clone, Copy, Debug, Default)]
pub struct Packets {
    pub passed: u64,
    pub lost: u64,
}

#[derive(Default)]
struct State {
    /// The links by sender and receiver. One that is missing has no fault.
    links: BTreeMap<(usize, usize), Link>,
    /// When each link with a rate has sent its queue.
    busy_until: BTreeMap<(usize, usize), Instant>,
    /// The held connections, by the addresses and TCP ports in their packets.
    held_until: BTreeMap<[u8; 12], Instant>,
    /// The receivers and the packets, by their time of arrival and their number.
    under_way: BTreeMap<(Instant, u64), (usize, Vec<u8>)>,
    packets: Packets,
}

impl State {
    fn accept(&mut self, from: usize, packet: &[u8], random: &mut Random) {
        // Only IPv4 passes. The addresses are in bytes 12 to 19, and the TCP ports follow.
        let connection = packet.get(12..).and_then(<[u8]>::first_chunk::<12>);
        let Some(connection) = connection.filter(|_| packet[0] >> 4 == 4) else {
            return;
        };
        let to = usize::from(connection[7]).wrapping_sub(FIRST_HOST);
        let link = self.links.get(&(from, to)).copied().unwrap_or_default();
        let now = Instant::now();
        let mut sent = (self.busy_until.get(&(from, to))).map_or(now, |it| now.max(*it));
        let is_full = sent > now + QUEUE_MAX || self.under_way.len() >= UNDER_WAY_MAX;
        if link.is_cut || is_full || random.below(1_000) < link.lost {
            self.packets.lost += 1;
            return;
        }
        if let Some(rate) = link.rate {
            sent += Duration::from_secs(packet.len() as u64) / rate;
            self.busy_until.insert((from, to), sent);
        }
        self.held_until.retain(|_, until| *until > now);
        if random.below(1_000) < link.held {
            (self.held_until.entry(*connection)).or_insert(now + link.hold);
        }
        let sent = (self.held_until.get(connection)).map_or(sent, |until| sent.max(*until));
        for _ in 0..=u64::from(random.below(1_000) < link.doubled) {
            let due = sent + link.delay + link.jitter * random.below(1_000) as u32 / 1_000;
            self.packets.passed += 1;
            (self.under_way).insert((due, self.packets.passed), (to, packet.to_vec()));
        }
    }

    /// Delivers the packets that are due, and returns the milliseconds until the next one.
    fn deliver(&mut self, tunnels: &BTreeMap<usize, File>) -> i32 {
        while let Some(first) = self.under_way.first_entry() {
            if let Some(wait) = first.key().0.checked_duration_since(Instant::now()) {
                return 1 + wait.as_millis().min(100) as i32;
            }
            let (to, packet) = first.remove();
            // A device that is gone loses packets like any other.
            let _ = tunnels.get(&to).map(|mut tunnel| tunnel.write(&packet));
        }
        100
    }
}

/// The switch. It stops when dropped.
pub struct Switch(Arc<Mutex<State>>);

impl Switch {
    /// Connects the tunnels of these ports.
    pub fn start(tunnels: BTreeMap<usize, File>, random: Random) -> Self {
        let state = Arc::default();
        let weak = Arc::downgrade(&state);
        std::thread::spawn(move || forward(&weak, &tunnels, random));
        Self(state)
    }

    /// Changes the links whose sender and receiver are selected.
    pub fn change(&self, selects: impl Fn(usize, usize) -> bool, change: impl Fn(&mut Link)) {
        let links = &mut lock(&self.0).links;
        for from in 0..=CLIENTS {
            for to in (0..=CLIENTS).filter(|to| *to != from && selects(from, *to)) {
                change(links.entry((from, to)).or_default());
            }
        }
    }

    /// Like [`Switch::change`], but leaves the links of the clients as they are.
    pub fn change_peers(&self, selects: impl Fn(usize, usize) -> bool, change: impl Fn(&mut Link)) {
        self.change(
            |from, to| from.max(to) < CLIENTS && selects(from, to),
            change,
        );
    }

    /// Ends all faults. Packets that are under way keep their delays.
    pub fn repair(&self) {
        lock(&self.0).links.clear();
    }

    /// Counts the packets.
    pub fn packets(&self) -> Packets {
        lock(&self.0).packets
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn forward(state: &Weak<Mutex<State>>, tunnels: &BTreeMap<usize, File>, mut random: Random) {
    let interest = |tunnel: &File| libc::pollfd {
        fd: tunnel.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    let mut polled: Vec<libc::pollfd> = tunnels.values().map(interest).collect();
    let (mut buffer, mut wait_ms) = (vec![0; PACKET_BYTES], 0);
    while let Some(state) = state.upgrade() {
        // SAFETY: the pointer and the length are those of one vector, which nothing else uses during the call.
        unsafe { libc::poll(polled.as_mut_ptr(), polled.len() as libc::nfds_t, wait_ms) };
        let mut state = lock(&state);
        for ((from, mut tunnel), polled) in tunnels.iter().zip(&polled) {
            while polled.revents != 0
                && let Ok(bytes) = tunnel.read(&mut buffer)
            {
                state.accept(*from, &buffer[..bytes], &mut random);
            }
        }
        wait_ms = state.deliver(tunnels);
    }
}
