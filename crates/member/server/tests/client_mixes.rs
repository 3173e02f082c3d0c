//! Random mixes of fast, slow and stopped clients against a member whose allocator counts every byte.
//!
//! The test starts its own program a second time as that member, so that the memory of the clients does not count.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use ferrite_client::pb::request_op::Request;
use ferrite_client::{Client, pb};
use ferrite_process::startup::default_host;
use ferrite_settings::values::Values;
use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{Ports, Process, WAIT_TIMEOUT, calls, requests, set_up};
use peak_alloc::PeakAlloc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const TEST: &str = "every_mix_stays_within_the_limit_and_fast_clients_are_served";
/// The variable with the flags of the member, one on each line.
const FLAGS: &str = "FERRITE_COUNTED_MEMBER";
const LIMIT_BYTES: usize = 64 << 20;
const CLIENTS: usize = 80;
const WRITES: u64 = 60;
/// The sizes of the values under `k/0/`, `k/1/` and `k/2/`, and their numbers.
const GROUPS: [(usize, u64); 3] = [(100, 5_000), (20_000, 300), (1_000_000, 8)];

/// Runs the member. Prints its peak of memory for each line of its input, and ends with the input.
fn serve(flags: &str) {
    std::thread::spawn(|| {
        for _ in std::io::stdin().lines() {
            // The test harness would capture `println!`.
            let line = format!("\npeak {}\n", ALLOCATOR.peak_usage());
            std::io::stdout().write_all(line.as_bytes()).unwrap();
        }
        std::process::exit(0);
    });
    let flags: Vec<String> = flags.lines().map(str::to_owned).collect();
    let values = Values::parse(&flags, std::iter::empty()).unwrap();
    let config = ferrite_settings::read(&values, Some(LIMIT_BYTES as u64), default_host);
    ferrite_process::run::run(&config.unwrap()).unwrap();
}

struct Member {
    process: Process,
    port: u16,
    _dir: tempfile::TempDir,
}

impl Member {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [port, peer_port] = [(); 2].map(|()| Ports::take_until_exit());
        let flags = format!(
            "--data-dir={}\n--listen-client-urls=http://127.0.0.1:{port}\n--advertise-client-urls=http://127.0.0.1:{port}\n\
             --listen-peer-urls=http://127.0.0.1:{peer_port}",
            dir.path().display()
        );
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", TEST]).env(FLAGS, flags);
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let process = Process(process.unwrap());
        let client = connect(port);
        set_up("the member serves", WAIT_TIMEOUT, async || {
            client.kv().range(range(0)).await.ok()
        })
        .await;
        Member {
            process,
            port,
            _dir: dir,
        }
    }

    fn peak_bytes(&mut self) -> usize {
        writeln!(self.process.stdin.as_mut().unwrap()).unwrap();
        let mut lines = BufReader::new(self.process.stdout.as_mut().unwrap()).lines();
        lines
            .find_map(|line| line.ok()?.strip_prefix("peak ")?.parse().ok())
            .unwrap()
    }
}

fn connect(port: u16) -> Client {
    client_with_timeout(format!("http://127.0.0.1:{port}"), 2 * WAIT_TIMEOUT)
}

/// Relays one connection. It passes 5 kB of the responses after each pause.
async fn relay(listener: TcpListener, port: u16, pause: Duration) -> std::io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(16 << 10)?;
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_member, mut to_member) = socket
        .connect(([127, 0, 0, 1], port).into())
        .await?
        .into_split();
    let responses = async {
        let mut buffer = vec![0; 5_000];
        while let length @ 1.. = from_member.read(&mut buffer).await? {
            to_client.write_all(&buffer[..length]).await?;
            // The settings and the first headers are short.
            if length == buffer.len() {
                tokio::time::sleep(pause).await;
            }
        }
        Ok(())
    };
    tokio::try_join!(responses, tokio::io::copy(&mut from_client, &mut to_member)).map(drop)
}

fn range(group: u64) -> pb::RangeRequest {
    requests::range(format!("k/{group}/"), format!("k/{group}0"))
}

/// Puts the keys of a group from `first` on that fit into one transaction. Returns the next number, and the revision.
async fn write(client: &Client, group: u64, first: u64) -> (u64, i64) {
    let (bytes, keys) = GROUPS[group as usize];
    let end = keys.min(first + (1_000_000 / bytes as u64).min(128));
    let puts = (first..end).map(|number| {
        Request::RequestPut(requests::put(
            format!("k/{group}/{number:05}"),
            vec![b'v'; bytes],
        ))
    });
    let response = client
        .kv()
        .txn(requests::txn(puts))
        .await
        .expect("a fast client writes");
    (end, response.get_ref().header.unwrap().revision)
}

/// Makes one call, which `choice` selects, and reads its response.
async fn call(client: Client, choice: u64) -> Result<(), tonic::Status> {
    let (kind, keys, is_odd) = (choice % 6, range(choice / 6 % 3), choice / 18 % 2 == 1);
    let sorted = pb::RangeRequest {
        sort_order: 2 * i32::from(is_odd),
        ..keys.clone()
    };
    match kind {
        0 => drop(client.kv().range(sorted).await?),
        1 => drop(
            client
                .kv()
                .txn(requests::txn(std::iter::repeat_n(
                    Request::RequestRange(sorted),
                    20,
                )))
                .await?,
        ),
        2 => {
            let mut chunks = client.kv().range_stream(keys).await?.into_inner();
            while chunks.message().await?.is_some() {}
        }
        _ => {
            let create = pb::WatchCreateRequest {
                key: keys.key,
                range_end: keys.range_end,
                start_revision: i64::from(kind > 3),
                prev_kv: is_odd,
                ..Default::default()
            };
            let request = requests::create_watch(create);
            let requests = tokio_stream::iter(vec![request; 10]).chain(tokio_stream::pending());
            let mut responses = client.watch().watch(requests).await?.into_inner();
            while responses.message().await?.is_some() {}
        }
    }
    Ok(())
}

async fn run_mix(seed: u64) {
    let mut state = seed;
    let mut below = |bound: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % bound
    };
    let mut member = Member::start().await;
    let fast = connect(member.port);
    for (group, (_, keys)) in (0..).zip(GROUPS) {
        let mut next = 0;
        while next < keys {
            next = write(&fast, group, next).await.0;
        }
    }
    let (mut relays, mut calls) = (JoinSet::new(), JoinSet::new());
    for _ in 0..CLIENTS {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = connect(listener.local_addr().unwrap().port());
        // 500 kB/s, 50 kB/s, or stopped.
        let pause = Duration::from_millis([10, 100, 3_600_000][below(3) as usize]);
        relays.spawn(relay(listener, member.port, pause));
        for _ in 0..=below(3) {
            calls.spawn(call(client.clone(), below(36)));
        }
    }
    for round in 1..=WRITES {
        let group = below(3);
        let keys = GROUPS[group as usize].1;
        let (_, revision) = write(&fast, group, below(keys)).await;
        if round % 10 == 0 {
            let found = fast
                .kv()
                .range(range(group))
                .await
                .expect("a fast client reads");
            assert_eq!(found.get_ref().kvs.len() as u64, keys);
        }
        if round % 30 == 0 {
            calls::compact(&fast, revision).await;
        }
    }
    let peak = member.peak_bytes();
    eprintln!("FERRITE_SEED={seed}: {} MiB at most", peak >> 20);
    assert!(peak < LIMIT_BYTES, "{peak} bytes");
}

#[test]
fn every_mix_stays_within_the_limit_and_fast_clients_are_served() {
    if let Ok(flags) = std::env::var(FLAGS) {
        return serve(&flags);
    }
    let seed = std::env::var("FERRITE_SEED").or(std::env::var("FERRITE_FIRST_SEED"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(run_mix(seed.map_or(1, |seed| seed.parse().unwrap())));
}
