//! A TCP proxy that forwards connections without interpreting their content.
//!
//! Each connection goes to one endpoint. The candidates are the endpoints of the best priority that are not marked as
//! down. They are selected by weight, or round-robin if none has a weight. An endpoint that refuses a connection is
//! marked as down until a periodic connection attempt succeeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};

/// The interval if the flag is zero, as in etcd.
const INTERVAL_DEFAULT: Duration = Duration::from_mins(5);
/// Percentage of connections that go to endpoints without a weight while others have one.
const UNWEIGHTED_PERCENT: u64 = 1;
/// Timeout for connecting to an endpoint. etcd waits for the operating system's timeout of several minutes, although
/// another endpoint may be available.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept, which usually means that no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// An endpoint from DNS or a flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Host and port.
    pub address: String,
    /// A lower value is preferred.
    pub priority: u16,
    /// Relative share among endpoints of the same priority.
    pub weight: u16,
}

#[derive(Debug)]
struct Remote {
    target: Target,
    inactive: AtomicBool,
}

impl Remote {
    fn is_active(&self) -> bool {
        !self.inactive.load(Ordering::Relaxed)
    }
}

/// The endpoints and the round-robin position.
#[derive(Debug)]
struct Remotes {
    all: Vec<Arc<Remote>>,
    turn: AtomicUsize,
}

impl Remotes {
    fn new(targets: Vec<Target>) -> Self {
        let all = targets.into_iter().map(|target| {
            Arc::new(Remote {
                target,
                inactive: AtomicBool::new(false),
            })
        });
        Remotes {
            all: all.collect(),
            turn: AtomicUsize::new(0),
        }
    }

    /// Selects the endpoint for the next connection. `dice` is a random number.
    fn pick(&self, dice: u64) -> Option<Arc<Remote>> {
        let active: Vec<&Arc<Remote>> = self.all.iter().filter(|r| r.is_active()).collect();
        let best = active.iter().map(|remote| remote.target.priority).min()?;
        let (weighted, unweighted): (Vec<&Arc<Remote>>, Vec<&Arc<Remote>>) = active
            .into_iter()
            .filter(|remote| remote.target.priority == best)
            .partition(|remote| remote.target.weight > 0);
        let seldom = dice % 100 < UNWEIGHTED_PERCENT;
        if !weighted.is_empty() && (unweighted.is_empty() || !seldom) {
            let total: u64 = weighted.iter().map(|r| u64::from(r.target.weight)).sum();
            let mut left = (dice / 100) % total;
            for remote in &weighted {
                let weight = u64::from(remote.target.weight);
                if left < weight {
                    return Some(Arc::clone(remote));
                }
                left -= weight;
            }
        }
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let at = turn.checked_rem(unweighted.len())?;
        unweighted.get(at).map(|remote| Arc::clone(remote))
    }
}

/// Forwards connections.
#[derive(Debug)]
pub struct Proxy {
    remotes: Remotes,
    interval: Duration,
    /// Endpoints with a connection attempt in progress, so that each is tried only once at a time.
    trying: Mutex<Vec<usize>>,
}

impl Proxy {
    /// Creates a proxy for these endpoints. Endpoints that are down are tried again every `interval`.
    #[must_use]
    pub fn new(targets: Vec<Target>, interval: Duration) -> Arc<Self> {
        Arc::new(Proxy {
            remotes: Remotes::new(targets),
            interval: match interval {
                Duration::ZERO => INTERVAL_DEFAULT,
                interval => interval,
            },
            trying: Mutex::default(),
        })
    }

    /// Accepts connections until the future is dropped. Open connections then end with their tasks.
    pub async fn run(self: Arc<Self>, listener: TcpListener) {
        let endpoints: Vec<&str> = self
            .remotes
            .all
            .iter()
            .map(|remote| remote.target.address.as_str())
            .collect();
        tracing::info!(?endpoints, "ready to proxy client requests");
        let mut look = tokio::time::interval(self.interval);
        // The first tick completes immediately.
        look.tick().await;
        loop {
            tokio::select! {
                accepted = ferrite_net::accept(&listener) => match accepted {
                    Ok((client, _)) => {
                        tokio::spawn(Arc::clone(&self).serve(client));
                    }
                    Err(error) => {
                        tracing::warn!(error = %error, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
                _ = look.tick() => self.try_again(),
            }
        }
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream) {
        let Some(mut server) = self.dial().await else {
            return;
        };
        // Either side may close the connection at any time.
        let _ended = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    }

    /// Connects to an endpoint; returns `None` if all are down.
    async fn dial(&self) -> Option<TcpStream> {
        loop {
            // Without randomness, a fixed choice is good enough.
            let remote = self.remotes.pick(getrandom::u64().unwrap_or(0))?;
            let error = match dial(&remote.target.address).await {
                Ok(stream) => return Some(stream),
                Err(error) => error,
            };
            remote.inactive.store(true, Ordering::Relaxed);
            tracing::warn!(
                address = remote.target.address,
                interval = ?self.interval,
                error,
                "deactivated endpoint"
            );
        }
    }

    fn try_again(self: &Arc<Self>) {
        for (index, remote) in self.remotes.all.iter().enumerate() {
            let mut trying = self.trying.lock();
            if remote.is_active() || trying.contains(&index) {
                continue;
            }
            trying.push(index);
            drop(trying);
            let (proxy, remote) = (Arc::clone(self), Arc::clone(remote));
            tokio::spawn(async move {
                let address = remote.target.address.as_str();
                match dial(address).await {
                    Ok(_) => {
                        remote.inactive.store(false, Ordering::Relaxed);
                        tracing::info!(address, "activated");
                    }
                    Err(error) => tracing::warn!(
                        address,
                        interval = ?proxy.interval,
                        error,
                        "failed to activate endpoint (stay inactive for another interval)"
                    ),
                }
                proxy.trying.lock().retain(|one| *one != index);
            });
        }
    }
}

async fn dial(address: &str) -> Result<TcpStream, String> {
    match tokio::time::timeout(DIAL_TIMEOUT, ferrite_net::dial(address)).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(format!("dial tcp {address}: {error}")),
        Err(_) => Err(format!("dial tcp {address}: i/o timeout")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remotes(targets: &[(&str, u16, u16)]) -> Remotes {
        let targets = targets.iter().map(|(address, priority, weight)| Target {
            address: (*address).to_owned(),
            priority: *priority,
            weight: *weight,
        });
        Remotes::new(targets.collect())
    }

    /// Returns how often each endpoint is selected in a thousand calls with evenly distributed dice.
    fn picked(remotes: &Remotes) -> Vec<usize> {
        let mut counts = vec![0; remotes.all.len()];
        for turn in 0..10_000_u64 {
            let Some(remote) = remotes.pick(turn.wrapping_mul(7_919)) else {
                continue;
            };
            let at = remotes.all.iter().position(|one| Arc::ptr_eq(one, &remote));
            counts[at.expect("one of them")] += 1;
        }
        counts
    }

    #[test]
    fn unweighted_endpoints_rotate_and_skip_those_that_are_down() {
        let all = remotes(&[("a:1", 0, 0), ("b:1", 0, 0), ("c:1", 0, 0)]);
        let counts = picked(&all);
        assert!(
            counts.iter().all(|count| count.abs_diff(3_333) < 2),
            "{counts:?}"
        );
        all.all[1].inactive.store(true, Ordering::Relaxed);
        let counts = picked(&all);
        assert_eq!(counts, [5_000, 0, 5_000]);
        all.all[0].inactive.store(true, Ordering::Relaxed);
        all.all[2].inactive.store(true, Ordering::Relaxed);
        assert!(all.pick(0).is_none());
    }

    #[test]
    fn endpoints_are_chosen_by_priority_and_weight() {
        let all = remotes(&[
            ("a:1", 1, 30),
            ("b:1", 1, 10),
            ("c:1", 1, 0),
            ("d:1", 2, 99),
        ]);
        let counts = picked(&all);
        assert_eq!(counts[3], 0);
        assert_eq!(counts[2], 100, "a hundredth");
        assert!(counts[0].abs_diff(3 * counts[1]) < 500, "{counts:?}");
        for remote in &all.all[..3] {
            remote.inactive.store(true, Ordering::Relaxed);
        }
        assert_eq!(picked(&all), [0, 0, 0, 10_000]);
    }
}
