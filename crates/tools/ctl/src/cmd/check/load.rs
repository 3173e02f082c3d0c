//! A load of many clients that put keys. Each client sends its next request when the last one is answered.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_client::{Client, describe, pb};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::stats::Stats;

/// Maximum delay behind the schedule that later puts make up for. Puts that are delayed longer are left out.
const LAG_MAX: Duration = Duration::from_millis(10);

/// The keys and values of a load.
pub struct KeyValueSpec {
    /// Prefix of every key.
    pub prefix: String,
    /// Length of a key after the prefix, in bytes.
    pub key_bytes: usize,
    /// Length of a value, in bytes.
    pub value_bytes: usize,
}

/// How fast and for how long puts are sent.
pub enum Pace {
    /// This number of puts per second, for this time.
    Limited { per_second: u32, time: Duration },
    /// This number of puts in total, as fast as they are answered.
    Count(u64),
}

/// A pseudorandom number generator.
struct Random(u64);

impl Random {
    fn new() -> Self {
        Self(RandomState::new().hash_one(0))
    }

    /// Returns the next number (SplitMix64).
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// Puts keys with all clients until the pace ends or `stop` completes. `answered` is called after each response.
pub async fn run(
    clients: Vec<Client>,
    shape: &KeyValueSpec,
    pace: Pace,
    stop: impl Future<Output = ()>,
    mut answered: impl FnMut(),
) -> Stats {
    let start = Instant::now();
    let (requests, queue) = mpsc::channel(clients.len().max(1));
    let queue = Arc::new(Mutex::new(queue));
    let (results, mut answers) = mpsc::channel(clients.len().max(1));
    let mut workers = JoinSet::new();
    for client in clients {
        let (queue, results) = (Arc::clone(&queue), results.clone());
        workers.spawn(async move {
            loop {
                let request: Option<pb::PutRequest> = queue.lock().await.recv().await;
                let Some(request) = request else { return };
                let start = Instant::now();
                let result = client.kv().put(request).await;
                let took = start.elapsed();
                let result = result.map(|_| took).map_err(|status| describe(&status));
                // Cannot fail: the receiver is dropped only after every worker has ended.
                let _ = results.send(result).await;
            }
        });
    }
    drop(results);
    let mut stats = Stats::default();
    let produce = async {
        tokio::select! {
            () = produce(requests, shape, pace) => {}
            () = stop => {}
        }
    };
    let consume = async {
        while let Some(result) = answers.recv().await {
            match result {
                Ok(took) => stats.succeeded(took),
                Err(error) => stats.failed(error),
            }
            answered();
        }
    };
    tokio::join!(produce, consume);
    stats.end(start.elapsed());
    stats
}

async fn produce(requests: mpsc::Sender<pb::PutRequest>, shape: &KeyValueSpec, pace: Pace) {
    let mut random = Random::new();
    let value = Bytes::from(vec![0; shape.value_bytes]);
    let mut key = shape.prefix.clone().into_bytes();
    let from = key.len();
    key.resize(from + shape.key_bytes.max(size_of::<u64>()), 0);
    let mut request = || {
        key[from..from + size_of::<u64>()].copy_from_slice(&random.next().to_be_bytes());
        pb::PutRequest {
            key: Bytes::copy_from_slice(&key),
            value: value.clone(),
            ..Default::default()
        }
    };
    match pace {
        Pace::Count(count) => {
            for _ in 0..count {
                if requests.send(request()).await.is_err() {
                    return;
                }
            }
        }
        Pace::Limited { per_second, time } => {
            let gap = Duration::from_secs(1) / per_second.max(1);
            let end = Instant::now() + time;
            let mut next = Instant::now();
            while next < end {
                tokio::time::sleep_until(next.into()).await;
                if requests.send(request()).await.is_err() {
                    return;
                }
                let now = Instant::now();
                next = (next + gap).max(now.checked_sub(LAG_MAX).unwrap_or(now));
            }
        }
    }
}
