//! A member makes only the system calls that its unit for systemd allows.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use ferrite_testkit::calls::{compact, defragment, get, put};
use ferrite_testkit::{Cluster, ServerKind, TestProcess};

use crate::container::output;

const UNIT: &str = include_str!("../../../../deploy/systemd/etcd.service");

/// Returns the system calls that a word of `SystemCallFilter` stands for.
fn expand(word: &str) -> Vec<String> {
    if !word.starts_with('@') {
        return vec![word.to_owned()];
    }
    let listed = output(Command::new("systemd-analyze").args(["syscall-filter", word]));
    let members = listed.lines().skip(1).map(str::trim);
    let members = members.filter(|line| !line.starts_with('#'));
    members.flat_map(expand).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace, systemd-analyze"]
async fn the_unit_allows_every_system_call_of_a_member() {
    let cluster = Cluster::builder().start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    let value = "v".repeat(100_000);
    put(&client, "stored", &value).await;
    member.terminate().await;

    let [trace, log] = ["trace", "log"].map(|name| cluster.scratch().join(name));
    // With -D, the member is the process that gets the signals.
    let mut arguments = vec!["-Dfqq".to_owned(), format!("-o{}", trace.display())];
    arguments.extend(member.command(ServerKind::Ferrite));
    let ready = "ready to serve client requests";
    let traced = TestProcess::start(Path::new("strace"), &arguments, &[], &log, ready).await;
    let client = cluster.client(0);
    assert_eq!(get(&client, "stored").await, Some(value));
    compact(&client, put(&client, "k", "v").await).await;
    defragment(&client).await;
    traced.terminate().await;

    let trace = std::fs::read_to_string(trace).expect("a trace");
    let name = |line: &str| {
        Some(
            line.split_whitespace()
                .nth(1)?
                .split_once('(')?
                .0
                .to_owned(),
        )
    };
    let mut calls: BTreeSet<String> = trace.lines().filter_map(name).collect();
    assert!(calls.contains("mincore"), "{calls:?}");
    let filters = UNIT
        .lines()
        .filter_map(|line| line.strip_prefix("SystemCallFilter="));
    for allowed in filters.flat_map(str::split_whitespace).flat_map(expand) {
        calls.remove(&allowed);
    }
    assert!(calls.is_empty(), "the unit forbids {calls:?}");
}
