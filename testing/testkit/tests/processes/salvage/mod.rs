//! `etcdutl verify --accept-damage`: the result has all that is sound, and nothing that is wrong without a warning.

mod faults;
mod members;
mod model;
mod recover;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use ferrite_proto::mvccpb::KeyValue;
use ferrite_testkit::{
    Builder, Cluster, Member, Outcome, WAIT_TIMEOUT, dump, ferrite_program, pb, requests, run,
    run_ferrite,
};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use prost::Message;

use crate::put;
use crate::support::open_read_only;

const SECTOR: usize = 512;
const PAGE: usize = 4096;
/// Number of keys that [`filled`] writes.
const KEYS: usize = 200;

type Pairs = BTreeMap<String, KeyValue>;

fn key(n: usize) -> String {
    format!("key-{n:03}")
}

fn value(n: usize) -> String {
    format!("value-{n:03}-{}", "x".repeat(200))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path")
}

fn database(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db")
}

fn read(path: &Path) -> Vec<u8> {
    std::fs::read(path).expect("a file")
}

fn etcdutl(arguments: &[&str]) -> Outcome {
    run_ferrite("etcdutl", arguments)
}

fn etcdctl(member: &Member, line: &str) -> Outcome {
    let arguments = Vec::from_iter(
        ["--endpoints", member.endpoint(), "--command-timeout=20s"]
            .into_iter()
            .chain(line.split(' ')),
    );
    run_ferrite("etcdctl", &arguments)
}

fn salvage(path: &Path) -> Outcome {
    etcdutl(&["verify", "--accept-damage", text(path)])
}

#[track_caller]
fn success(outcome: Outcome) -> String {
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
    outcome.stdout
}

#[track_caller]
fn refusal(outcome: &Outcome, reason: &str) {
    assert!(
        outcome.code() == Some(1) && outcome.text().contains(reason),
        "{reason}: {}",
        outcome.text()
    );
}

/// The keys that a report calls `lost` or `doubtful`.
fn named(report: &str, verdict: &str) -> BTreeSet<String> {
    let mark = format!(": {verdict} \"");
    report
        .lines()
        .filter_map(|line| Some(line.split_once(&mark)?.1.split_once('"')?.0.to_owned()))
        .collect()
}

async fn start(member: &Member, flags: &[&str]) {
    member.start_once_with(&Vec::from_iter(flags.iter().map(ToString::to_string)));
    member.ready(WAIT_TIMEOUT).await;
}

/// Starts a member whose writes reach only its log.
async fn start_without_commits(member: &Member) {
    start(member, &["--backend-batch-interval=1h"]).await;
}

fn restore(member: &Member, snapshot: &Path) {
    std::fs::remove_dir_all(member.data_dir()).expect("a data directory");
    let (name, url) = (member.name(), member.peer_url());
    let flags = format!(
        "--bump-revision=0 --name={name} --initial-cluster={name}={url} --initial-advertise-peer-urls={url}"
    );
    let command = [
        "snapshot",
        "restore",
        text(snapshot),
        "--data-dir",
        text(member.data_dir()),
    ];
    success(etcdutl(&Vec::from_iter(
        command.into_iter().chain(flags.split(' ')),
    )));
}

/// Leaves a single member stopped, with no copy of a value in its log or in a free page. Returns a snapshot of it.
async fn drop_copies(cluster: &Cluster) -> PathBuf {
    let (member, snapshot) = (cluster.member(0), cluster.scratch().join("saved.db"));
    success(etcdctl(member, "defrag"));
    success(etcdctl(
        member,
        &format!("snapshot save {}", text(&snapshot)),
    ));
    member.terminate().await;
    restore(member, &snapshot);
    start(member, &[]).await;
    member.terminate().await;
    snapshot
}

async fn filled(builder: Builder) -> Cluster {
    let cluster = builder.heartbeat_ms(20).election_ms(400).start().await;
    let client = cluster.client(0);
    for n in 0..KEYS {
        put(&client, &key(n), &value(n)).await;
    }
    cluster
}

fn offsets(bytes: &[u8], wanted: &[u8]) -> Vec<usize> {
    (0..bytes.len())
        .filter(|at| bytes[*at] == wanted[0] && bytes[*at..].starts_with(wanted))
        .collect()
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = read(path);
    change(&mut bytes);
    std::fs::write(path, bytes).expect("a file");
}

/// Damages each copy of a text, by more than one bit.
fn overwrite(path: &Path, wanted: &[u8]) {
    edit(path, |bytes| {
        let found = offsets(bytes, wanted);
        assert!(!found.is_empty(), "the file lacks {wanted:?}");
        found.into_iter().for_each(|at| bytes[at..][..4].fill(b'#'));
    });
}

/// Zeroes the sector with the header and the table of the leaf that holds a value.
fn zero_head_of_leaf(path: &Path, n: usize) {
    edit(path, |bytes| {
        for at in offsets(bytes, value(n).as_bytes()) {
            let leaf =
                (0..=at / PAGE).rfind(|page| bytes[page * PAGE..].starts_with(&page.to_le_bytes()));
            bytes[leaf.expect("a leaf") * PAGE..][..SECTOR].fill(0);
        }
    });
}

fn by_key(pairs: impl IntoIterator<Item = KeyValue>) -> Pairs {
    pairs
        .into_iter()
        .map(|pair| (String::from_utf8_lossy(&pair.key).into_owned(), pair))
        .collect()
}

async fn served(cluster: &Cluster) -> Pairs {
    by_key(
        dump(&cluster.client(0), 0, false, 10_000)
            .await
            .expect("all keys")
            .pairs,
    )
}

fn records(path: &Path, bucket: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let db = open_read_only(path);
    let bucket = db
        .begin_read()
        .and_then(|tx| tx.bucket(bucket.as_bytes()))
        .expect("a read")
        .expect("a bucket");
    let mut found = Vec::new();
    let scanned = bucket.scan(&[], None, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    });
    scanned.expect("a sound bucket");
    found
}

/// The keys that exist in a database file.
fn stored(path: &Path) -> Pairs {
    let mut pairs = by_key(
        records(path, "key")
            .iter()
            .map(|(_, pair)| KeyValue::decode(&pair[..]).expect("a pair")),
    );
    pairs.retain(|_, pair| pair.version > 0);
    pairs
}

fn compare(key: &str, result: CompareResult, with: TargetUnion) -> pb::Compare {
    let target = match with {
        TargetUnion::Value(_) => CompareTarget::Value,
        _ => CompareTarget::Mod,
    };
    pb::Compare {
        key: key.to_owned().into(),
        result: result as i32,
        target: target as i32,
        target_union: Some(with),
        ..Default::default()
    }
}

/// A transaction that writes only if its compare holds.
fn put_if(compare: pb::Compare, key: &str, value: &str) -> pb::TxnRequest {
    let put = requests::put(key, value);
    let request = Some(pb::request_op::Request::RequestPut(put));
    requests::txn_if(vec![compare], vec![pb::RequestOp { request }])
}

/// Copies a data directory. The log is linked, because it is large and a salvage does not write to it.
fn copy_member(from: &Path, to: &Path) {
    let _absent = std::fs::remove_dir_all(to);
    for part in ["member", "member/snap", "member/wal"] {
        std::fs::create_dir_all(to.join(part)).expect("a directory");
        for entry in from
            .join(part)
            .read_dir()
            .expect("a directory")
            .flatten()
            .filter(|entry| entry.path().is_file())
        {
            let copy = to.join(part).join(entry.file_name());
            let copied = match part {
                "member/wal" => std::fs::hard_link(entry.path(), copy),
                _ => std::fs::copy(entry.path(), copy).map(drop),
            };
            copied.expect("a copy");
        }
    }
}
