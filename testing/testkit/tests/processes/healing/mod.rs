//! A member notices damage, passes on no wrong byte, and heals itself.

mod flips;
mod forced;
pub(crate) mod founders;
mod histories;
mod index_file;
mod mistakes;
pub mod rejoin;
mod rejoin_mixed;
mod repair;
mod repair_alone;
mod repair_sources;
mod restores;
mod unreadable_log;

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

pub(crate) use ferrite_testkit::SmallDisk;
use ferrite_testkit::{
    Client, Cluster, Member, Outcome, WAIT_TIMEOUT, calls, eventually, pb, requests, run_ferrite,
    sample_value,
};
use tonic::Status;

use crate::put;
use crate::support::wire;

/// Number of keys that [`fill`] writes.
const KEYS: usize = 40;

fn key(n: usize) -> String {
    format!("key-{n:03}")
}

/// The value of a key: up to 10 KB that begin with a text of their own.
fn value(n: usize) -> String {
    format!("value-{n:03}-{}", "x".repeat(n * 250))
}

async fn fill(client: &Client) {
    for n in 0..KEYS {
        put(client, &key(n), &value(n)).await;
    }
}

/// Reads a key from the member's own database. A wrong value fails the test.
async fn read(client: &Client, n: usize) -> Result<(), Status> {
    let request = requests::serializable_get(key(n));
    let kvs = client.kv().range(request).await?.into_inner().kvs;
    assert!(
        kvs.len() == 1 && kvs[0].value == value(n),
        "{} is wrong: {kvs:?}",
        key(n)
    );
    Ok(())
}

/// Whether the member refuses a range of all keys with `Unavailable`. The request uses the gateway, because a client would repeat it.
async fn refuses_range(member: &Member) -> bool {
    let body = r#"{"key":"a2V5","range_end":"a2V6","serializable":true}"#;
    let request = format!(
        "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = wire::told(member.endpoint(), request.as_bytes()).await;
    String::from_utf8_lossy(&response).contains(r#""code":14"#)
}

/// Waits until a member serves all keys.
async fn serves_all(cluster: &Cluster, index: usize) {
    for n in 0..KEYS {
        eventually("the member serves a key", WAIT_TIMEOUT, async || {
            read(&cluster.client(index), n).await.ok()
        })
        .await;
    }
}

fn database(member: &Member) -> PathBuf {
    member.data_dir().join("member/snap/db")
}

/// The last segment of the log.
fn segment(member: &Member) -> PathBuf {
    let entries = std::fs::read_dir(member.data_dir().join("member/wal")).expect("a log");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths
        .filter(|path| path.extension().is_some_and(|suffix| suffix == "wal"))
        .max()
        .expect("a segment")
}

/// Reads the first megabytes of a file. The rest of a log segment is zeros.
fn head_of(path: &Path) -> Vec<u8> {
    let mut bytes = vec![0; 2 << 20];
    let length = std::fs::File::open(path)
        .and_then(|file| file.read_at(&mut bytes, 0))
        .expect("a file");
    bytes.truncate(length);
    bytes
}

fn flip(path: &Path, offset: u64, bit: u64) {
    let file = std::fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("a file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("a byte");
    file.write_all_at(&[byte[0] ^ 1 << bit], offset)
        .expect("a write");
}

/// Flips two bits in every copy of a key's value in a file, which no checksum corrects.
fn damage_value(path: &Path, n: usize) {
    let (bytes, text) = (head_of(path), format!("value-{n:03}-"));
    let found = (0..)
        .zip(bytes.windows(text.len()))
        .filter(|(_, window)| *window == text.as_bytes());
    assert!(
        found
            .inspect(|(at, _)| (0..2).for_each(|bit| flip(path, *at, bit)))
            .count()
            > 0,
        "{} lacks {text}",
        path.display()
    );
}

/// Restarts a member, so that its database has all keys and its cache has none. Waits for the scrub of that start.
async fn restart(member: &Member) {
    member.terminate().await;
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    member.await_log("finished scrub").await;
}

/// The value of a metric without labels; `None` if the member does not answer.
async fn metric(member: &Member, name: &str) -> Option<f64> {
    let page = wire::get(member.endpoint(), "/metrics").await.body;
    sample_value(&page, name)
}

fn etcdutl(arguments: &[&str], path: &Path) -> Outcome {
    let path = path.to_str().expect("a path");
    run_ferrite("etcdutl", &[arguments, &[path]].concat())
}

/// The entry of a member in the list of the members, as the member at `asked` has it.
async fn listed(cluster: &Cluster, asked: usize, member: &Member) -> Option<pb::Member> {
    let list = calls::try_members(&cluster.client(asked)).await;
    list.ok()?
        .into_inner()
        .members
        .into_iter()
        .find(|listed| listed.peer_urls == [member.peer_url()])
}
