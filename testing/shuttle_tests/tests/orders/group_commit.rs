//! Group commit: clients, the raft stage, and the log thread with its disk. Acknowledged entries survive a power
//! failure at any time.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ferrite_node::OnFatal;
use ferrite_node::stage::log::{Input as LogInput, LogStage};
use ferrite_node::stage::pacer::Pacer;
use ferrite_node::stage::raft::{Input, Params, Proposal, RaftStage};
use ferrite_peer::{Handler, ReceiveError, SnapshotSource, Transport};
use ferrite_proto::raftpb::{ConfState, HardState, Message};
use ferrite_proto::{LogIndex, MemberId, etcdserverpb, walpb};
use ferrite_raft::{Config, MemStorage, RawNode};
use ferrite_shuttle_tests::channel::mailbox::ReplyBatch;
use ferrite_shuttle_tests::channel::queue::{Queue, QueueState};
use ferrite_shuttle_tests::state::wait::Waiters;
use ferrite_shuttle_tests::threads::wal::{LogThread, SyncTimer};
use ferrite_wal::memfs::MemFs;
use ferrite_wal::snap::SnapDir;
use ferrite_wal::{FileUpkeep, Options, Wal};
use shuttle::thread;

use crate::orders;

const DIR: &str = "/data/wal";

/// The transport handler of a member without peers.
struct Alone;

impl Handler for Alone {
    fn receive(&self, _: Message) -> Result<(), ReceiveError> {
        Err(ReceiveError::Stopped)
    }
    fn is_removed(&self, id: MemberId) -> bool {
        panic!("a message for {id}, in a cluster of one")
    }
    fn report_unreachable(&self, _: MemberId) {}
    fn report_snapshot(&self, _: MemberId, _: bool) {}
    fn removed_by_cluster(&self, _by: MemberId) {}
    fn open_snapshot(&self, _: &Message) -> Result<SnapshotSource, String> {
        Err("there is nobody to send it to".into())
    }
}

fn transport() -> Transport {
    static RUNTIME: OnceLock<tokio::runtime::Runtime> = OnceLock::new();
    let runtime = RUNTIME.get_or_init(|| {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime")
    });
    let config = ferrite_peer::Config {
        member_id: MemberId(1),
        cluster_id: Default::default(),
        local_peer_urls: Vec::new(),
        server_version: "3.7.5".into(),
        min_cluster_version: "3.0.0".into(),
        snap_dir: "/nowhere".into(),
        dial_timeout: std::time::Duration::from_secs(1),
        read_timeout: std::time::Duration::from_secs(5),
        write_timeout: std::time::Duration::from_secs(5),
        connections_max: 1,
    };
    Transport::start(
        config,
        Arc::new(Alone),
        &[runtime.handle().clone()],
        &Default::default(),
    )
}

fn options(fs: &MemFs) -> Options {
    Options {
        fs: Arc::new(fs.clone()),
        segment_bytes: 64 << 10,
        no_fsync: false,
        upkeep: FileUpkeep::Inline,
        zeroing_pause: Default::default(),
        metrics: Default::default(),
    }
}

fn stage() -> RaftStage<()> {
    let storage = MemStorage::with_conf_state(ConfState {
        voters: vec![MemberId(1)],
        ..ConfState::default()
    });
    let config = Config {
        id: MemberId(1),
        async_storage_writes: true,
        seed: 7,
        ..Config::default()
    };
    let core = RawNode::new(config, storage).expect("a core");
    let params = Params {
        id: MemberId(1),
        election_ticks: 10,
        read_retry_ticks: 5,
        hold_ticks: 70,
        strict_reconfig_check: true,
        catchup_entries: 100,
        log_bytes_max: 1 << 20,
        pre_vote: true,
        priority: 1,
        first_read_context: 1,
        catch_up: ferrite_node::stage::raft::CatchUpLimits {
            bytes: u64::MAX,
            idle_ticks: 300,
        },
    };
    RaftStage::new(core, HardState::default(), params)
}

/// The loop of the raft thread. Applying an entry only answers its client.
fn raft(queue: &Queue<Input<()>>, wal: &Queue<LogInput>, waiters: &Waiters<()>) {
    let mut stage = stage();
    let mut batch = VecDeque::new();
    let mut inputs: Vec<Input<()>> = vec![Input::AdvanceTicks(30), Input::Tick];
    loop {
        let effects = stage.step(inputs.drain(..));
        wal.push_all(effects.persist.into_iter().map(LogInput::Persist));
        let mut post = ReplyBatch::default();
        for job in effects.apply {
            let ids = job.entries.iter().filter_map(|entry| {
                let id: [u8; 8] = entry.data.get(..8)?.try_into().ok()?;
                Some((u64::from_be_bytes(id), ()))
            });
            for (waiter, answer) in waiters.take_all(ids) {
                waiter.send_in(&mut post, answer);
            }
            queue.push(Input::Applied(job.responses));
        }
        drop(post);
        if queue.recv_batch(&mut batch, None) == QueueState::Closed {
            return;
        }
        inputs.extend(batch.drain(..));
    }
}

fn run(cut: bool) {
    let fs = MemFs::new(3);
    fs.put(Path::new("/data/.keep"), b"");
    let metadata = etcdserverpb::Metadata {
        node_id: MemberId(1),
        cluster_id: 2,
    };
    let wal = Wal::create(Path::new(DIR), &metadata, options(&fs)).expect("a log");
    let snaps = SnapDir::new(Arc::new(fs.clone()), Path::new("/data/snap"));
    let raft_queue: Queue<Input<()>> = Queue::new(100);
    let log_queue: Queue<LogInput> = Queue::new(100);
    let waiters: Arc<Waiters<()>> = Arc::default();
    // If the disk fails, the process ends and waiting clients get no response.
    let (ending, raft_ending) = (Arc::clone(&waiters), raft_queue.clone());
    let log = LogThread {
        commit: Queue::new(100),
        stage: LogStage::new(wal, snaps, MemberId(1), 0, LogIndex::ZERO),
        pacer: Pacer::new(Default::default(), std::time::Instant::now()),
        queue: log_queue.clone(),
        raft: Box::new({
            let raft = raft_queue.clone();
            move |persisted| raft.push_all(persisted)
        }),
        apply: Queue::new(100),
        transport: transport(),
        watch: SyncTimer::new(std::time::Instant::now()),
        on_fatal: OnFatal::new(move |_| {
            raft_ending.close();
            ending.clear();
        }),
    };
    let log = thread::spawn(move || log.run());
    let (queue, log_in, answering) = (raft_queue.clone(), log_queue.clone(), Arc::clone(&waiters));
    let raft = thread::spawn(move || raft(&queue, &log_in, &answering));
    let clients: Vec<_> = (1..=3u64)
        .map(|client| {
            let (queue, waiters) = (raft_queue.clone(), Arc::clone(&waiters));
            thread::spawn(move || {
                let mut acknowledged = Vec::new();
                for round in 0..2 {
                    let id = client * 10 + round;
                    let receiver = waiters.register(id);
                    let data = Bytes::copy_from_slice(&id.to_be_bytes());
                    if !(queue.try_push_all([Input::Propose(Proposal { id, data })])).is_empty() {
                        break;
                    }
                    match shuttle::future::block_on(receiver) {
                        Ok(()) => acknowledged.push(id),
                        Err(_) => break,
                    }
                }
                acknowledged
            })
        })
        .collect();
    let after = cut.then(|| {
        let (fs, waiters, queue) = (fs.clone(), Arc::clone(&waiters), raft_queue.clone());
        thread::spawn(move || {
            fs.crash();
            queue.close();
            // After the power failure, waiting clients get no response.
            waiters.clear();
            Wal::read_on(&fs, Path::new(DIR), &walpb::Snapshot::default())
        })
    });
    if let Some(after) = after {
        // All requests that were acknowledged before the power failure are in the log. Later ones cannot be
        // acknowledged, because the log's file handle is invalid.
        let read = after.join().unwrap().expect("a whole log");
        let left: Vec<u64> = ids(&read.entries);
        for client in clients {
            for id in client.join().unwrap() {
                assert!(
                    left.contains(&id),
                    "{id} was acknowledged; left is {left:?}"
                );
            }
        }
    } else {
        let mut acknowledged: Vec<u64> = clients
            .into_iter()
            .flat_map(|client| client.join().unwrap())
            .collect();
        acknowledged.sort_unstable();
        assert_eq!(acknowledged, [10, 11, 20, 21, 30, 31]);
        raft_queue.close();
    }
    raft.join().unwrap();
    log_queue.close();
    log.join().unwrap();
    if !cut {
        fs.crash();
        let read = Wal::read_on(&fs, Path::new(DIR), &walpb::Snapshot::default());
        let mut left = ids(&read.expect("a whole log").entries);
        left.sort_unstable();
        assert_eq!(left, [10, 11, 20, 21, 30, 31]);
    }
}

fn ids(entries: &[ferrite_proto::raftpb::Entry]) -> Vec<u64> {
    entries
        .iter()
        .filter_map(|entry| Some(u64::from_be_bytes(entry.data.get(..8)?.try_into().ok()?)))
        .collect()
}

#[test]
fn every_client_is_answered_and_every_entry_is_synced() {
    orders(300, || run(false));
}

#[test]
fn acknowledged_entries_survive_a_power_failure_at_any_moment() {
    orders(300, || run(true));
}
