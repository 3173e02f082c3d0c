//! The memory use of an idle member, of one after unsent responses, and of one whose database is several times larger than its memory limit.

use ferrite_testkit::{Cluster, Member, WAIT_TIMEOUT, requests, wait_until};
use tokio::io::AsyncWriteExt as _;

use crate::support::wire::{END_HEADERS, HEADERS, Wire, call, frame};
use crate::{beside_others, get, measuring};

const LIMIT_BYTES: u64 = 128 << 20;
const VALUE_BYTES: usize = 64 << 10;
const WRITERS: usize = 8;
const PUTS_EACH: usize = 1_050;

/// A value from `/proc/<pid>/status`.
pub fn status(member: &Member, name: &str) -> u64 {
    let pid = member.pid().expect("it runs");
    let status =
        std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is there");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        .unwrap_or_else(|| panic!("the kernel says nothing of {name}"));
    let number = line.trim().trim_end_matches(" kB");
    number.parse().expect("a number")
}

/// The private memory of the process in bytes, without the program text that several processes share.
fn own_bytes(member: &Member) -> u64 {
    status(member, "RssAnon") << 10
}

/// A few huge pages are more than an idle member needs.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_member_is_small_and_has_no_huge_pages() {
    const SMALL_BYTES: u64 = 10 << 20;
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    cluster.leader().await;
    for index in 0..3 {
        let own = own_bytes(cluster.member(index));
        assert!(own < SMALL_BYTES, "{own} bytes");
        assert_eq!(status(cluster.member(index), "THP_enabled"), 0);
    }
}

/// The member resets a call that it answers before the end of the request. It must remember only a few of them.
#[tokio::test(flavor = "multi_thread")]
async fn calls_that_are_refused_early_leave_no_memory_behind() {
    const BATCHES: usize = 200;
    const CALLS_EACH: usize = 200;
    const GROWTH_BYTES_MAX: u64 = 8 << 20;
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    let before = own_bytes(member);
    let mut wire = Wire::open(member.endpoint()).await;
    let (unknown, mut streams) = (call("/no.Such/Call", &[]), (1..).step_by(2));
    for _ in 0..BATCHES {
        let calls = streams.by_ref().take(CALLS_EACH);
        let calls = calls.flat_map(|stream| frame(HEADERS, END_HEADERS, stream, &unknown));
        wire.send(&calls.collect::<Vec<u8>>()).await;
        for _ in 0..CALLS_EACH {
            wire.next_of(HEADERS).await.expect("an answer");
        }
    }
    let growth = own_bytes(member).saturating_sub(before);
    assert!(growth < GROWTH_BYTES_MAX, "{growth} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_member_returns_the_memory_of_unsent_responses() {
    const VALUES: u64 = 96;
    const LARGE_VALUE_BYTES: usize = 1 << 20;
    // The cache of pages may keep up to 32 MiB.
    const KEPT_BYTES_MAX: u64 = 48 << 20;
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    for n in 0..VALUES {
        let request = requests::put(format!("key/{n}"), vec![b'v'; LARGE_VALUE_BYTES]);
        cluster.client(0).kv().put(request).await.expect("a put");
    }
    // After a restart, the process has no free memory that the responses could use.
    let member = cluster.member(0);
    member.terminate().await;
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    let before = own_bytes(member);

    // Each client asks for all values in JSON and reads nothing, so the member holds a piece for it.
    let body = r#"{"key":"a2V5Lw==","range_end":"a2V5MA=="}"#;
    let length = body.len();
    let request = format!("POST /v3/kv/range HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
    let mut clients = Vec::new();
    for _ in 0..VALUES {
        let mut stream = crate::support::wire::connect(member.endpoint()).await;
        stream.write_all(request.as_bytes()).await.expect("sent");
        clients.push(stream);
    }
    wait_until("the pieces take memory", || async {
        own_bytes(member) > before + 2 * KEPT_BYTES_MAX
    })
    .await;
    drop(clients);
    wait_until("the memory is returned", || async {
        own_bytes(member) < before + KEPT_BYTES_MAX
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_four_times_the_memory_limit_is_served_under_it() {
    let _turn = measuring().await;
    let limit = LIMIT_BYTES.to_string();
    let cluster = Cluster::builder()
        .extra_args(&["--memory-limit-bytes", limit.as_str()])
        .start()
        .await;
    let value = |key: &str| key.repeat(VALUE_BYTES / key.len() + 1).into_bytes();
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let client = cluster.client(0);
            tokio::spawn(async move {
                for n in 0..PUTS_EACH {
                    let key = format!("{writer:02}/{n:06}");
                    let request = requests::put(&key, value(&key));
                    client.kv().put(request).await.expect("a put");
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.expect("a writer");
    }
    let member = cluster.member(0);
    for restarted in [false, true] {
        if restarted {
            member.terminate().await;
            member.start();
            member.ready(WAIT_TIMEOUT).await;
        }
        let client = cluster.client(0);
        for writer in 0..WRITERS {
            for n in (0..PUTS_EACH).step_by(7) {
                let key = format!("{writer:02}/{n:06}");
                let found = get(&client, &key).await.expect("every key is there");
                assert!(
                    found.as_bytes() == value(&key),
                    "{key} (restarted: {restarted})"
                );
            }
        }
        let database = member.data_dir().join("member/snap/db");
        let size = std::fs::metadata(&database).expect("a database").len();
        let peak = member.peak_bytes();
        eprintln!(
            "{size} bytes of database, {peak} bytes of memory at most (restarted: {restarted})"
        );
        assert!(size >= 4 * LIMIT_BYTES, "{size}");
        assert!(peak <= LIMIT_BYTES, "{peak} (restarted: {restarted})");
    }
}
