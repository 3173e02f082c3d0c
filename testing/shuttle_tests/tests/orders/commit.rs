//! The commit thread: batches and defragmentations from several threads, on an in-memory disk.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use ferrite_datadir::DatabaseOptions;
use ferrite_datadir::disk::Disk;
use ferrite_mvcc::schema::Bucket;
use ferrite_node::OnFatal;
use ferrite_node::stage::apply::Input as ApplyInput;
use ferrite_node::stage::commit::{CommitJob, CommitStage, DefragQueue, Input as CommitInput};
use ferrite_node::stage::log::Input as LogInput;
use ferrite_node::stage::pacer::Pacer;
use ferrite_node::stage::raft::Input as RaftInput;
use ferrite_proto::{LogIndex, Term};
use ferrite_shuttle_tests::channel::queue::{Queue, QueueState};
use ferrite_shuttle_tests::state::wait::Waiters;
use ferrite_shuttle_tests::threads::commit::CommitThread;
use ferrite_wal::memfs::MemFs;
use shuttle::thread;

use crate::orders;

const OPTIONS: DatabaseOptions = DatabaseOptions {
    no_sync: false,
    cache_bytes: 1 << 20,
};

fn run() {
    let fs = MemFs::new(5);
    fs.put(Path::new("/member/snap/.keep"), b"");
    let disk = Disk::with_fs(Arc::new(fs.clone()), 64 << 10);
    let database = Path::new("/member/snap/db");
    let engine = disk
        .open_database(database, database.with_extension("index"), OPTIONS)
        .expect("a database");
    let backend = ferrite_mvcc::Backend::new(engine.view().expect("a view"));
    let stage = CommitStage {
        backend: backend.clone(),
        engine: Arc::new(parking_lot::Mutex::new(engine)),
        snaps: disk.snap_dir(Path::new("/member/snap")),
        disk,
        files: ferrite_datadir::files::DatabaseFiles::of(Path::new("/")),
        database_options: OPTIONS,
        max_snapshots: 1,
        last_snapshot: LogIndex::ZERO,
        defragmentation: DefragQueue::default(),
    };
    let queue: Queue<CommitInput> = Queue::new(100);
    let raft: Queue<RaftInput<()>> = Queue::new(100);
    let apply: Queue<ApplyInput> = Queue::new(100);
    let log: Queue<LogInput> = Queue::new(100);
    let defragmentations: Arc<Waiters<Result<(), String>>> = Arc::default();
    let commit = CommitThread {
        stage,
        queue: queue.clone(),
        raft: raft.clone(),
        apply: apply.clone(),
        wal: log.clone(),

        defragmentations: Arc::clone(&defragmentations),
        pacer: Pacer::new(Default::default(), std::time::Instant::now()),
        metrics: Default::default(),
        defragmenting: None,
        on_fatal: OnFatal::new(|reason| panic!("{reason}")),
    };
    let commit = thread::spawn(move || commit.run());
    let askers: Vec<_> = (1..=2u64)
        .map(|ticket| {
            let (queue, waiters) = (queue.clone(), Arc::clone(&defragmentations));
            thread::spawn(move || {
                let receiver = waiters.register(ticket);
                queue.push(CommitInput::Defragment { ticket });
                let done = shuttle::future::block_on(receiver);
                assert_eq!(done.expect("an answer"), Ok(()), "defragmentation {ticket}");
            })
        })
        .collect();
    // The apply thread sends the next batch when the previous one is committed.
    let mut batch = VecDeque::new();
    for index in 1..=4u64 {
        backend.put(Bucket::Key, &index.to_be_bytes(), &[index as u8; 50]);
        backend.put(Bucket::Meta, b"consistent_index", &index.to_be_bytes());
        let frozen = backend.freeze().expect("nothing else is being committed");
        queue.push(CommitInput::Commit(CommitJob {
            batch: frozen,
            progress: ferrite_apply::AppliedPosition {
                index: LogIndex(index),
                term: Term(1),
            },
            cluster: Arc::default(),
            force_snapshot: false,
            due_snapshots: Vec::new(),
        }));
        'committed: loop {
            assert_eq!(apply.recv_batch(&mut batch, None), QueueState::Open);
            for input in batch.drain(..) {
                if let ApplyInput::Committed(done) = input {
                    assert_eq!(done, LogIndex(index), "each batch is done once, in order");
                    break 'committed;
                }
            }
        }
    }
    for asker in askers {
        asker.join().unwrap();
    }
    queue.close();
    commit.join().unwrap();
    raft.close();
    let (mut durable, mut inputs) = (Vec::new(), VecDeque::new());
    while raft.recv_batch(&mut inputs, None) == QueueState::Open {
        for input in inputs.drain(..) {
            if let RaftInput::DatabaseDurable { index, .. } = input {
                durable.push(index);
            }
        }
    }
    assert_eq!(
        durable,
        [LogIndex(1), LogIndex(2), LogIndex(3), LogIndex(4)]
    );
    // Everything is durable.
    fs.crash();
    let disk = Disk::with_fs(Arc::new(fs), 64 << 10);
    let engine = disk
        .open_database(database, database.with_extension("index"), OPTIONS)
        .expect("the database");
    let view = engine.view().expect("a view");
    for index in 1..=4u64 {
        use ferrite_mvcc::FileView as _;
        let value = view
            .get(Bucket::Key, &index.to_be_bytes())
            .expect("it reads");
        assert_eq!(value.as_deref(), Some([index as u8; 50].as_slice()));
    }
}

#[test]
fn batches_and_defragmentations_complete_in_order() {
    orders(100, run);
}
