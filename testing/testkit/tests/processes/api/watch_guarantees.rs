//! The guarantees of a watch: a client receives every event once and in order, and each revision completely. A
//! watch can resume where it stopped, on any member. A progress notice means that all events up to its revision
//! were sent.
//!
//! Consumers rebuild the store from their events, while members are killed and paused, connections end and the
//! history is compacted. Then the test compares the result with the data of the members.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ferrite_testkit::{
    Client, Cluster, Random, WAIT_TIMEOUT, eventually, pb, requests, soak, wait_until,
};
use pb::watch_request::RequestUnion;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::beside_others;

type KeyValue = ferrite_proto::mvccpb::KeyValue;

/// The number of keys, `g/000` to `g/149`.
const KEYS: u64 = 150;
/// A stream that is silent for longer is abandoned, because progress notices are due: its member may be dead.
const SILENCE: Duration = Duration::from_secs(3);

/// A range of keys, rebuilt from the events of one watcher.
#[derive(Default)]
struct Mirror {
    key: Vec<u8>,
    range_end: Vec<u8>,
    /// All events up to this revision have arrived.
    through: i64,
    pairs: BTreeMap<Vec<u8>, KeyValue>,
    /// All changes: the revision, the key and its new state.
    log: Vec<(i64, Vec<u8>, Option<KeyValue>)>,
    notices: u64,
}

impl Mirror {
    fn of(key: &str, range_end: &str) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Mirror {
            key: key.into(),
            range_end: range_end.into(),
            ..Mirror::default()
        }))
    }

    fn create(&self, watch_id: i64, prev_kv: bool) -> pb::WatchCreateRequest {
        pb::WatchCreateRequest {
            key: self.key.clone().into(),
            range_end: self.range_end.clone().into(),
            start_revision: self.through + 1,
            progress_notify: true,
            prev_kv,
            watch_id,
            ..Default::default()
        }
    }

    /// Handles a progress notice.
    fn notice(&mut self, revision: i64) {
        assert!(revision >= self.through, "a notice goes back");
        self.through = revision;
        self.notices += 1;
    }

    fn events(&mut self, response: &pb::WatchResponse, prev_kv: bool) {
        let revision = response.header.as_ref().expect("a header").revision;
        let mut last = 0;
        for event in &response.events {
            let kv = event.kv.clone().expect("what happened to which key");
            let at = kv.mod_revision;
            // An event at or below `through` is a duplicate, contradicts a progress notice, or belongs to a
            // revision that was split.
            assert!(at > self.through, "{at} after {}", self.through);
            assert!(at >= last, "{at} after {last}");
            assert!(at <= revision, "{at} under a header of {revision}");
            last = at;
            let key = kv.key.to_vec();
            let before = self.pairs.remove(&key);
            if prev_kv {
                assert_eq!(event.prev_kv, before, "what it was before {at}");
            }
            if event.r#type() == ferrite_proto::mvccpb::event::EventType::Delete {
                assert!(before.is_some(), "{key:?} was not there at {at}");
                self.log.push((at, key, None));
                continue;
            }
            // A key's version counts its changes, so it reveals a missing event.
            let expected = match &before {
                Some(before) => (before.create_revision, before.version + 1),
                None => (at, 1),
            };
            assert_eq!(
                (kv.create_revision, kv.version),
                expected,
                "{key:?} at {at}"
            );
            self.log.push((at, key.clone(), Some(kv.clone())));
            self.pairs.insert(key, kv);
        }
        self.through = last;
    }

    /// The pairs at a revision.
    fn at(&self, revision: i64) -> Vec<KeyValue> {
        let mut pairs = BTreeMap::new();
        for (at, key, became) in &self.log {
            if *at > revision {
                break;
            }
            match became {
                Some(kv) => pairs.insert(key, kv),
                None => pairs.remove(key),
            };
        }
        pairs.into_values().cloned().collect()
    }
}

type Shared = Arc<Mutex<Mirror>>;

fn locked(mirror: &Shared) -> MutexGuard<'_, Mirror> {
    mirror.lock().unwrap_or_else(PoisonError::into_inner)
}

fn asks(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(union),
    }
}

/// A stream with several watchers, which is opened again on any member that answers.
struct Follower {
    clients: Vec<Client>,
    mirrors: Vec<Shared>,
    random: Random,
    stop: Arc<AtomicBool>,
    streams: Arc<AtomicU64>,
}

impl Follower {
    async fn run(mut self) {
        while !self.stop.load(Ordering::Relaxed) {
            let member = usize::try_from(self.random.below(3)).unwrap();
            self.once(member).await;
            // Prevents a busy loop while no member answers.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Follows the stream until the connection ends or the test closes it.
    async fn once(&mut self, member: usize) {
        let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
        // Every second watcher asks for previous values.
        let prev_kv = |index: usize| index.is_multiple_of(2);
        for (index, mirror) in self.mirrors.iter().enumerate() {
            let id = i64::try_from(index).unwrap() + 1;
            let create = locked(mirror).create(id, prev_kv(index));
            let _ = requests.send(asks(RequestUnion::CreateRequest(create)));
        }
        let mut watch = self.clients[member].watch();
        let opening = watch.watch(UnboundedReceiverStream::new(receiver));
        let Ok(Ok(stream)) = tokio::time::timeout(SILENCE, opening).await else {
            return;
        };
        self.streams.fetch_add(1, Ordering::Relaxed);
        let mut stream = stream.into_inner();
        for _ in 0..20 + self.random.below(600) {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let Ok(Ok(Some(response))) = tokio::time::timeout(SILENCE, stream.message()).await
            else {
                return;
            };
            assert!(!response.canceled, "{response:?}");
            if response.created {
                continue;
            }
            let revision = response.header.as_ref().expect("a header").revision;
            match usize::try_from(response.watch_id - 1) {
                Err(_) => {
                    assert!(response.events.is_empty());
                    for mirror in &self.mirrors {
                        locked(mirror).notice(revision);
                    }
                }
                Ok(index) if response.events.is_empty() => {
                    locked(&self.mirrors[index]).notice(revision);
                }
                Ok(index) => locked(&self.mirrors[index]).events(&response, prev_kv(index)),
            }
            if self.random.below(30) == 0 {
                let progress = pb::WatchProgressRequest {};
                let _ = requests.send(asks(RequestUnion::ProgressRequest(progress)));
            }
        }
    }
}

fn key(n: u64) -> String {
    format!("g/{:03}", n % KEYS)
}

fn put_op(n: u64, value: &str) -> pb::RequestOp {
    requests::put_op(key(n), value)
}

fn delete_op(from: u64, to: Option<u64>) -> pb::RequestOp {
    requests::op(pb::request_op::Request::RequestDeleteRange(
        requests::delete_range(
            key(from),
            to.map_or_else(Vec::new, |to| key(to).into_bytes()),
        ),
    ))
}

/// Changes one or several keys per revision. Failed calls do not matter, because in the end the test reads the data
/// from the members.
async fn write(client: Client, writer: u64, mut random: Random, stop: Arc<AtomicBool>) {
    let mut n = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        n += 1;
        let value = format!("{writer}/{n}");
        let first = random.below(KEYS);
        let success = match random.below(10) {
            0 => vec![delete_op(first, None)],
            1 => vec![delete_op(
                first,
                Some((first + 1 + random.below(8)).min(KEYS - 1)),
            )],
            2 | 3 => {
                let puts = 2 + random.below(40);
                let mut ops: Vec<_> = (0..puts).map(|n| put_op(first + n, &value)).collect();
                ops.push(delete_op((first + puts) % KEYS, None));
                ops
            }
            _ => vec![put_op(first, &value)],
        };
        let txn = requests::txn_of_ops(success);
        let _ = client.kv().txn(txn).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Compares the rebuilt data with that of the members at a revision.
async fn compare(cluster: &Cluster, mirrors: &[Shared], revision: i64) {
    let client = cluster.client_all();
    for mirror in mirrors {
        let (key, range_end, rebuilt) = {
            let mirror = locked(mirror);
            (
                mirror.key.clone(),
                mirror.range_end.clone(),
                mirror.at(revision),
            )
        };
        let request = pb::RangeRequest {
            key: key.clone().into(),
            range_end: range_end.into(),
            revision,
            ..Default::default()
        };
        let served = eventually("a range is answered", WAIT_TIMEOUT, async || {
            client.kv().range(request.clone()).await.ok()
        })
        .await
        .into_inner()
        .kvs;
        assert!(
            served == rebuilt,
            "{:?} at {revision}: served {served:?}, rebuilt {rebuilt:?}",
            String::from_utf8_lossy(&key)
        );
    }
}

fn told_by_all(mirrors: &[Shared]) -> i64 {
    let through = mirrors.iter().map(|mirror| locked(mirror).through);
    through.min().expect("there are mirrors")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_rebuilt_from_watch_events_equals_the_real_store() {
    let _turn = beside_others().await;
    let mut random = Random::announced("watch guarantees");
    let cluster = Cluster::builder()
        .members(3)
        .snapshot_count(1_000)
        .catchup_entries(200)
        .extra_args(&["--watch-progress-notify-interval=300ms"])
        .start()
        .await;
    let streams = [
        vec![Mirror::of("g/", "g0")],
        vec![
            Mirror::of("g/", "g0"),
            Mirror::of("g/05", "g/09"),
            Mirror::of("g/042", ""),
            Mirror::of("g/12", "\0"),
        ],
        vec![Mirror::of("g/042", ""), Mirror::of("g/0", "g/1")],
    ];
    let mirrors: Vec<Shared> = streams.iter().flatten().map(Arc::clone).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let opened = Arc::new(AtomicU64::new(0));
    let followers: Vec<_> = streams
        .into_iter()
        .map(|mirrors| {
            let follower = Follower {
                clients: (0..3).map(|member| cluster.client(member)).collect(),
                mirrors,
                random: random.clone(),
                stop: Arc::clone(&stop),
                streams: Arc::clone(&opened),
            };
            random.number();
            tokio::spawn(follower.run())
        })
        .collect();
    let still = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..6)
        .map(|writer| {
            random.number();
            let (random, still) = (random.clone(), Arc::clone(&still));
            tokio::spawn(write(cluster.client_all(), writer, random, still))
        })
        .collect();

    let (start, mut compacted, mut kills, mut checks) = (Instant::now(), 0_i64, 0, 0);
    while start.elapsed() < soak(12) || kills < 2 {
        tokio::time::sleep(Duration::from_millis(random.below(400))).await;
        assert!(followers.iter().all(|follower| !follower.is_finished()));
        let member = cluster.member(usize::try_from(random.below(3)).unwrap());
        match random.below(4) {
            0 => {
                member.kill9();
                tokio::time::sleep(Duration::from_millis(random.below(600))).await;
                member.start();
                member.ready(WAIT_TIMEOUT).await;
                kills += 1;
            }
            1 => {
                member.pause();
                tokio::time::sleep(Duration::from_millis(random.below(600))).await;
                member.resume();
            }
            2 => {
                // Compacts only revisions that every consumer has received; otherwise it would rightly miss events.
                let revision = told_by_all(&mirrors) - i64::try_from(random.below(50)).unwrap();
                if revision > compacted {
                    compacted = revision;
                    let request = requests::compaction(revision);
                    let _ = cluster.client_all().kv().compact(request).await;
                }
            }
            _ => {
                let through = told_by_all(&mirrors);
                if through > compacted {
                    let span = u64::try_from(through - compacted).unwrap();
                    let ago = i64::try_from(random.below(span)).unwrap();
                    compare(&cluster, &mirrors, through - ago).await;
                    checks += 1;
                }
            }
        }
    }
    still.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("a writer");
    }
    let last = cluster.wait_healthy().await;
    wait_until("everybody is told everything", async || {
        assert!(followers.iter().all(|follower| !follower.is_finished()));
        told_by_all(&mirrors) >= last
    })
    .await;
    for _ in 0..5 {
        let span = u64::try_from(last - compacted + 1).unwrap();
        let ago = i64::try_from(random.below(span)).unwrap();
        compare(&cluster, &mirrors, last - ago).await;
    }
    compare(&cluster, &mirrors, last).await;
    stop.store(true, Ordering::Relaxed);
    for follower in followers {
        follower.await.expect("a follower");
    }
    // Two consumers of the same range received exactly the same events.
    assert!(locked(&mirrors[0]).log == locked(&mirrors[1]).log);
    assert!(locked(&mirrors[3]).log == locked(&mirrors[5]).log);
    let notices: u64 = mirrors.iter().map(|mirror| locked(mirror).notices).sum();
    eprintln!(
        "{last} revisions, compacted through {compacted}; {kills} kills, {} streams, {notices} notices, \
         {checks} comparisons on the way",
        opened.load(Ordering::Relaxed)
    );
    assert!(notices > 0, "nobody was ever told how far it is");
}
