//! Something large that goes on beside the measured operations, from clients of its own.
//!
//! Its pace is fixed, so that both programs do the same additional work, and it has its own thread: while that
//! thread decodes a response of 30 MB, the measured clients go on.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::ValueEnum;
use ferrite_proto::etcdserverpb as pb;
use ferrite_proto::etcdserverpb::request_op;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tonic::Status;

use crate::client::Client;
use crate::closed_loop::{put_request, value};
use crate::error::{Error, Result};
use crate::streams::open_watchers;

/// Leases, and watchers.
const LEASE_OR_WATCHER_COUNT: usize = 10_000;
/// Clients that grant the leases.
const GRANTERS: usize = 64;
/// How long after the last grant the leases end.
const LEASES_END_IN: Duration = Duration::from_secs(3);
/// Streams that the watchers share.
const WATCH_STREAMS: usize = 20;
/// Between two changes of what the watchers watch.
const WATCHED_EVERY: Duration = Duration::from_millis(200);
/// Time between the starts of two ranges of all keys. Both programs answer one in less.
const RANGE_EVERY: Duration = Duration::from_millis(500);
/// Time between the starts of two writes of 1.5 MiB.
const LARGE_WRITE_EVERY: Duration = Duration::from_millis(100);
/// Time between the starts of two compactions.
const COMPACTION_EVERY: Duration = Duration::from_secs(1);
/// Time from the end of a defragmentation to the start of the next. etcd answers puts only in this pause.
const DEFRAGMENTATION_PAUSE: Duration = Duration::from_secs(1);
/// Operations of the largest transaction.
const TXN_OPS: usize = 128;
/// Bytes of the largest request, with room for its frame and keys.
const REQUEST_BYTES: usize = 1_572_864 - 16 * 1024;

/// What goes on.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackgroundLoad {
    /// Ten thousand leases that end in the same second.
    Leases,
    /// Ten thousand watchers of one prefix, which changes five times a second.
    Watchers,
    /// Two ranges of the whole key space a second.
    Range,
    /// Ten transactions a second, of 128 puts and 1.5 MiB each.
    Txn,
    /// Ten values of 1.5 MiB a second.
    Value,
    /// A compaction of all history every second.
    Compaction,
    /// One defragmentation after another, a second apart.
    Defragmentation,
}

impl BackgroundLoad {
    /// For reports.
    pub fn name(self) -> &'static str {
        match self {
            BackgroundLoad::Leases => "leases",
            BackgroundLoad::Watchers => "watchers",
            BackgroundLoad::Range => "range",
            BackgroundLoad::Txn => "txn",
            BackgroundLoad::Value => "value",
            BackgroundLoad::Compaction => "compaction",
            BackgroundLoad::Defragmentation => "defragmentation",
        }
    }

    /// Starts the load on a thread of its own, and returns when it goes on at its pace.
    pub(crate) async fn start(self, endpoint: &str) -> Result<RunningLoad> {
        let endpoint = endpoint.to_owned();
        let (begun, started) = oneshot::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let (ended, end) = mpsc::channel::<()>();
        std::thread::spawn(move || {
            let _ended = ended;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(Error::io("starting a runtime"));
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(why) => return drop(begun.send(Err(why))),
            };
            runtime.block_on(async {
                let tasks = self.spawn(&endpoint).await;
                let _tasks = match tasks {
                    Ok(tasks) => {
                        // Fails if the run was given up; `stopped` then ends at once.
                        let _ = begun.send(Ok(()));
                        tasks
                    }
                    Err(why) => return drop(begun.send(Err(why))),
                };
                let _ = stopped.await;
            });
        });
        let running = RunningLoad {
            stop: Some(stop),
            end,
        };
        let started = started.await;
        started.map_err(|_| Error::msg("the background load ended early"))??;
        Ok(running)
    }

    async fn spawn(self, endpoint: &str) -> Result<JoinSet<()>> {
        let mut tasks = JoinSet::new();
        match self {
            BackgroundLoad::Leases => grant_many(endpoint).await?,
            BackgroundLoad::Watchers => watch_many(endpoint, &mut tasks).await?,
            BackgroundLoad::Range => {
                let mut client = Client::connect(endpoint).await?;
                let everything = || pb::RangeRequest {
                    key: Bytes::from_static(b"\0"),
                    range_end: Bytes::from_static(b"\0"),
                    ..Default::default()
                };
                tasks.spawn(async move {
                    let mut pace = pace(RANGE_EVERY);
                    while client.range(everything()).await.is_ok() {
                        pace.tick().await;
                    }
                });
            }
            BackgroundLoad::Compaction => {
                let mut client = Client::connect(endpoint).await?;
                tasks.spawn(async move {
                    let mut pace = pace(COMPACTION_EVERY);
                    while compact(&mut client).await.is_ok() {
                        pace.tick().await;
                    }
                });
            }
            BackgroundLoad::Defragmentation => {
                let mut client = Client::connect(endpoint).await?;
                tasks.spawn(async move {
                    while client.defragment(pb::DefragmentRequest {}).await.is_ok() {
                        tokio::time::sleep(DEFRAGMENTATION_PAUSE).await;
                    }
                });
            }
            BackgroundLoad::Txn => {
                let mut client = Client::connect(endpoint).await?;
                let value = value(REQUEST_BYTES / TXN_OPS - 32);
                let ops = (0..TXN_OPS).map(|n| pb::RequestOp {
                    request: Some(request_op::Request::RequestPut(put_request(
                        format!("txn-beside/{n:03}").into(),
                        &value,
                    ))),
                });
                let txn = pb::TxnRequest {
                    success: ops.collect(),
                    ..Default::default()
                };
                tasks.spawn(async move {
                    let mut pace = pace(LARGE_WRITE_EVERY);
                    while client.txn(txn.clone()).await.is_ok() {
                        pace.tick().await;
                    }
                });
            }
            BackgroundLoad::Value => {
                let mut client = Client::connect(endpoint).await?;
                let put = put_request("value-beside".into(), &value(REQUEST_BYTES));
                tasks.spawn(async move {
                    let mut pace = pace(LARGE_WRITE_EVERY);
                    while client.put(put.clone()).await.is_ok() {
                        pace.tick().await;
                    }
                });
            }
        }
        Ok(tasks)
    }
}

/// A load that goes on until this is dropped.
pub(crate) struct RunningLoad {
    stop: Option<oneshot::Sender<()>>,
    /// Closed when the thread of the load has ended.
    end: mpsc::Receiver<()>,
}

impl Drop for RunningLoad {
    fn drop(&mut self) {
        drop(self.stop.take());
        // Its requests must not count in the next measurement.
        let _ = self.end.recv();
    }
}

fn pace(every: Duration) -> tokio::time::Interval {
    let mut pace = tokio::time::interval(every);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

/// Compacts the history up to the current revision, and waits until it is gone from the database.
async fn compact(client: &mut Client) -> std::result::Result<(), Status> {
    let status = client.status(pb::StatusRequest {}).await?;
    let request = pb::CompactionRequest {
        revision: status.header.map_or(0, |header| header.revision),
        physical: true,
    };
    client.compact(request).await.map(drop)
}

async fn grant_many(endpoint: &str) -> Result<()> {
    let mut client = Client::connect(endpoint).await?;
    // how long all of them will take, by some
    let begun = Instant::now();
    let some = LEASE_OR_WATCHER_COUNT / 100;
    for _ in 0..some {
        grant(&mut client, 10_000).await?;
    }
    let ends = Instant::now() + begun.elapsed() * 25 + LEASES_END_IN;
    let mut granters = JoinSet::new();
    for granter in 0..GRANTERS {
        let mut client = client.clone();
        granters.spawn(async move {
            for _ in (granter..LEASE_OR_WATCHER_COUNT).step_by(GRANTERS) {
                let left = ends.saturating_duration_since(Instant::now());
                grant(&mut client, left.as_secs().max(2)).await?;
            }
            Ok(())
        });
    }
    while let Some(granted) = granters.join_next().await {
        granted.map_err(|why| Error::msg(why.to_string()))??;
    }
    tokio::time::sleep_until(ends.into()).await;
    Ok(())
}

async fn grant(client: &mut Client, seconds: u64) -> Result<()> {
    let request = pb::LeaseGrantRequest {
        id: 0,
        ttl: i64::try_from(seconds).unwrap_or(i64::MAX),
    };
    let granted = client.grant(request).await;
    granted.map(drop).map_err(Error::call("granting a lease"))
}

async fn watch_many(endpoint: &str, tasks: &mut JoinSet<()>) -> Result<()> {
    const PREFIX: &str = "watch-beside/";
    for _ in 0..WATCH_STREAMS {
        let mut client = Client::connect(endpoint).await?;
        let (requests, mut responses) =
            open_watchers(&mut client, PREFIX, LEASE_OR_WATCHER_COUNT / WATCH_STREAMS).await?;
        tasks.spawn(async move {
            let _open = requests;
            while let Ok(Some(_)) = responses.message().await {}
        });
    }
    let mut client = Client::connect(endpoint).await?;
    let put = put_request(format!("{PREFIX}key").into(), &value(64));
    tasks.spawn(async move {
        while client.put(put.clone()).await.is_ok() {
            tokio::time::sleep(WATCHED_EVERY).await;
        }
    });
    Ok(())
}
