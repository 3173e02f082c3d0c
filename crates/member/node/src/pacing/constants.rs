//! The delays and thresholds of a member, each with its reason.

use std::time::Duration;

/// Cost of a proposal beyond its bytes. An entry takes about as much work as a kilobyte of data.
pub const PROPOSAL_OVERHEAD_BYTES: u64 = 1 << 10;
/// The smallest window. It holds a batch of 100 small writes, beyond which a larger batch saves little.
pub const WINDOW_MIN_BYTES: u64 = 128 << 10;
/// What light writers may have in raft beside the window, in equal parts. Half of it is what an API server of 5,000 nodes writes in 100 ms.
pub const LIGHT_BYTES: u64 = 256 << 10;
/// The window grows until writes take this many times the shortest latency. A write that finds the log busy waits for two syncs, so
/// with 2 the window would not grow on a slow disk.
pub const LATENCY_FACTOR: u32 = 3;
/// It grows at least until they take this long. The shortest latency is that of a small write, and large ones must overlap too.
pub const LATENCY_TARGET_MIN: Duration = Duration::from_millis(10);
/// It grows at most until they take this long, which is well below the timeout of a request.
pub const LATENCY_TARGET_MAX: Duration = Duration::from_secs(3);
/// The smallest window holds this much for each second that its oldest write has been in raft. So the writes of 10,000 nodes do not
/// wait when a disk becomes slow, and a lost proposal does not hold the window.
pub const WINDOW_MIN_BYTES_PER_SECOND: u64 = 4 << 20;
/// When the shortest latency has doubled, the window begins with this much for each second of its target. Growing from the minimum
/// would take five round trips.
pub const WINDOW_START_BYTES_PER_SECOND: u64 = 16 << 20;
/// The shortest latency is measured again after at least this many of those times. A probe leaves raft empty for half of one.
pub const PROBE_EVERY_TARGETS: u32 = 16;
/// A turn costs a connection at most its part of this. Equal bytes for hundreds of connections would starve a large write.
pub const ROUND_BYTES_MAX: u64 = 8 << 20;
/// Interval in which a waiting write looks for room. The window also opens by time, while no write arrives or ends.
pub const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Most proposals of a member's clients in raft. It is below the backlog of 5,000 entries at which a member refuses
/// proposals, so that a flood of small writes waits too.
pub const WINDOW_PROPOSALS: usize = 4_096;
/// Period in which a connection's arrivals are compared with its applied writes. In an overload no write waits longer, and the queue holds
/// what is served in half of it.
pub const OVERLOAD_PERIOD: Duration = Duration::from_millis(500);
/// Periods in a row in which a queue must grow for an overload. The backlog of a pause or an election arrives in fewer.
pub const OVERLOAD_PERIODS: u32 = 4;
/// A period lasts for at least this many applied writes. With one, a queue that grows by half a write would not grow in each period.
pub const OVERLOAD_PERIOD_WRITES: u64 = 2;
/// Periods after which an overload must show itself again. Clients that send their next write at each refusal would never end it.
/// The test makes about one of these periods slow.
pub const OVERLOAD_PERIODS_MAX: u32 = 40;

/// Interval of a serving thread's idle timer. Tokio makes two system calls for a timer that expires before all others, and with this
/// one the timeout of a call rarely does.
pub const STANDING_TIMER: Duration = Duration::from_secs(1);

/// Time without progress after which a client has stopped, if other clients need its memory.
pub const STALL_TIME: Duration = Duration::from_secs(3);
/// The same while only slow clients need it. A client of 50 kB/s shows no progress while it works through a message of 1 MiB.
pub const STALL_TIME_LONG: Duration = Duration::from_secs(30);
/// Interval between two searches for clients that have stopped.
pub const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A client that takes longer for a large request or a large part of a response is slow. The part has 64 KiB to a few megabytes.
pub const SLOW_READ_TIME: Duration = Duration::from_secs(1);

/// Bytes of one message that a watch stream sends before other calls of its thread run. A watcher that is behind catches up only
/// if it sends more in a turn than the writers add. It equals the history that a stream reads in one turn.
pub const WATCH_TURN_BYTES: usize = 1 << 20;

/// Time after which a run of puts passes its answers on. Puts are slow if their user needs the rights for all keys of a large lease.
/// The limit adds at most 100 wake-ups a second.
pub const PUT_RUN_MAX: Duration = Duration::from_millis(10);

/// The default of `--backend-batch-interval`. The log has every write, so a member needs a commit of the database only to shorten its next start.
pub const BATCH_INTERVAL: Duration = Duration::from_secs(10);
/// Without that flag, a commit follows the last write after this time, because scripts copy the database file. A script that waits a
/// second gets every write. A shorter time would cost a commit for each write at a few writes a second.
pub const BATCH_PAUSE: Duration = Duration::from_millis(500);
/// A commit is due when its entries have taken this long to apply. A start applies at most two such batches again.
pub const REPLAY_TIME_MAX: Duration = Duration::from_millis(250);
/// Election timeouts for which the apply stage may wait for the database. A commit has two
/// syncs, and on a disk that does not count as stalled each may take one timeout.
pub const DATABASE_STALL_TIMEOUTS: usize = 2;
/// Election timeouts for which a change of the voters waits for their quorum. A voter of a new leader needs two syncs for its answer, and
/// the refusal must come before etcdctl gives up after 5 seconds.
pub const NEW_QUORUM_TIMEOUTS: usize = 4;

/// An operator's rate lets this much of itself pass at once, so that a client below the rate never waits.
pub const RATE_BURST: Duration = Duration::from_secs(1);
/// One request uses up at most this much of a rate, which keeps the arithmetic of times in range.
pub const RATE_DEBT_MAX: Duration = Duration::from_secs(86_400);

/// Interval over which the load of the log is averaged. It covers several commits on a slow disk.
pub const PERIOD: Duration = Duration::from_millis(250);
/// While the log writes all the time, background work pauses this many times as long as it worked. It keeps a quarter of
/// one thread, in which a compaction deletes what 100,000 nodes write.
pub const BACKGROUND_PAUSE_FACTOR: f64 = 3.0;
/// Shorter pauses of background work are added up, because waking a thread costs about a fiftieth of this.
pub const BACKGROUND_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Time for which a due batch of a compaction lets entries go first. It is etcd's pause between two batches.
pub const COMPACTION_DELAY_MAX: Duration = Duration::from_millis(10);
/// Time that a commit with the deletions of a compaction should take. It reads their pages, which takes seconds for 10,000 pairs that
/// are in no cache. A flood fills the buffer of changes in such a time, and then all writes wait.
pub const COMPACTION_COMMIT_TIME: Duration = Duration::from_millis(500);
/// Keys that compactions process for each changed key while they are behind. Removing a revision takes two, one in the index and
/// one in the database, so they remove twice as many revisions as the clients add.
pub const COMPACTION_KEYS_PER_CHANGE: usize = 4;
/// Pause after each 256 KiB of zeros ahead of the log. The zeros halve the time of a small sync. Above 25 MB/s they
/// would only double the writes, so none are written.
pub const ZEROING_PAUSE: Duration = Duration::from_millis(10);

/// Election timeouts for which a member must have kept up before its priority moves the leadership. It leads within five.
pub const TRANSFER_AFTER_TIMEOUTS: usize = 3;
/// Transfers to one member that need no interval. Maintenance restarts a member a few times.
pub const TRANSFER_BURST: usize = 3;
/// Election timeouts between further transfers to one member, so that a crash loop costs one election a minute.
pub const TRANSFER_INTERVAL_TIMEOUTS: usize = 60;
/// Most padding of one read with which a member tries its link before it asks for the leadership. Ten a second try 10 MB/s.
pub const PROBE_BYTES_MAX: usize = 1 << 20;
/// The padding is this multiple of what a leader sends. A link that is only just enough has no room for reads, retransmissions or a peak.
pub const PROBE_MARGIN: usize = 2;
/// Most padding of the first such read. It then doubles while the reads are quick, so that it delays the member's responses by less
/// than an election timeout. The leader may need them for its quorum.
pub const PROBE_BYTES_FIRST: usize = 1 << 10;

/// A thread for blocking work ends when it has been idle for this long. The allocator keeps the buffers that a thread has used until
/// that thread ends: 3 MiB after one transfer of the database. The check of the directories goes to the idle threads in turn each
/// second, so it keeps one thread alive for each whole second of this time.
pub const IDLE_THREAD_LIFETIME: Duration = Duration::from_millis(1_500);
