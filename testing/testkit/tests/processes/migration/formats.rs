//! Ferrite and etcd write exactly what the examples in `docs/reference/formats/store.md` and `docs/reference/formats/entries.md` show.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::Path;

use ferrite_proto::LogIndex;
use ferrite_proto::{authpb, etcdserverpb, raftpb, walpb};
use ferrite_testkit::{Client, Cluster, ServerKind, calls, pb, requests};
use ferrite_wal::Wal;
use prost::Message as _;

use crate::support::open_read_only;
use crate::{beside_others, put};

/// The lines `bucket key value` of the blocks marked `store`; `''` is empty, everything else is hexadecimal.
fn examples(page: &str) -> BTreeSet<(String, Vec<u8>, Vec<u8>)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs/reference/formats")
        .join(page);
    let text = std::fs::read_to_string(path).expect("the page is there");
    let mut found = BTreeSet::new();
    let mut within = false;
    for line in text.lines() {
        if let Some(mark) = line.strip_prefix("```") {
            within = mark == "store";
        } else if within {
            let mut words = line.split_whitespace();
            let mut word = || {
                words
                    .next()
                    .unwrap_or_else(|| panic!("too short: {line:?}"))
            };
            let (bucket, key, value) = (word(), word(), word());
            found.insert((bucket.to_owned(), bytes(key), bytes(value)));
        }
    }
    found
}

fn bytes(hex: &str) -> Vec<u8> {
    let hex = hex.trim_matches('\'');
    let digits = |n: usize| u8::from_str_radix(&hex[n..n + 2], 16).expect("hexadecimal");
    (0..hex.len()).step_by(2).map(digits).collect()
}

fn hex(bytes: &[u8]) -> String {
    match bytes {
        [] => "''".to_owned(),
        bytes => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
    }
}

/// Makes the requests that the pages describe.
async fn script(client: &Client) {
    let op = |put| requests::op(pb::request_op::Request::RequestPut(put));
    let mut kv = client.kv();
    calls::grant(client, 300, 600).await;
    kv.put(requests::leased_put("k", "v", 300))
        .await
        .expect("a put");
    kv.put(requests::leased_put("k", "", 0))
        .await
        .expect("a put");
    let request = requests::delete("k");
    kv.delete_range(request).await.expect("a deletion");
    let request = requests::txn_of_ops(vec![
        op(requests::leased_put("a", "1", 0)),
        op(requests::leased_put("b", "2", 0)),
    ]);
    kv.txn(request).await.expect("a transaction");
    let request = requests::physical_compaction(2);
    kv.compact(request).await.expect("a compaction");
    let mut auth = client.auth();
    let request = pb::AuthRoleAddRequest {
        name: "reader".to_owned(),
    };
    auth.role_add(request).await.expect("a role");
    let request = pb::AuthRoleGrantPermissionRequest {
        name: "reader".to_owned(),
        perm: Some(authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite.into(),
            key: "k".into(),
            range_end: "l".into(),
        }),
    };
    auth.role_grant_permission(request)
        .await
        .expect("a permission");
    let request = requests::add_user_without_password("alice");
    auth.user_add(request).await.expect("a user");
    let request = requests::grant_role("alice", "reader");
    auth.user_grant_role(request).await.expect("a grant");
    let request = requests::alarm(
        pb::alarm_request::AlarmAction::Activate,
        7,
        pb::AlarmType::Nospace,
    );
    calls::alarm(client, request).await;
}

/// The contents of all buckets.
fn pairs(file: &Path) -> BTreeMap<(String, Vec<u8>), Vec<u8>> {
    let db = open_read_only(file);
    let tx = db.begin_read().expect("a view");
    let mut found = BTreeMap::new();
    for bucket in ferrite_mvcc::schema::Bucket::ALL {
        let Some(content) = tx.bucket(bucket.name().as_bytes()).expect("a bucket") else {
            continue;
        };
        content
            .scan(&[], None, &mut |key, value| {
                found.insert((bucket.name().to_owned(), key.to_vec()), value.to_vec());
                ControlFlow::Continue(())
            })
            .expect("readable pages");
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn ferrite_and_etcd_write_the_documented_store_examples() {
    let _turn = beside_others().await;
    let expected = examples("store.md");
    assert!(expected.len() >= 8, "{}", expected.len());
    for kind in [ServerKind::Ferrite, ServerKind::Etcd35] {
        let cluster = Cluster::builder()
            .kinds(&[kind])
            .extra_args_of(ServerKind::Ferrite, &["--hold-cluster-version=3.5"])
            .start()
            .await;
        script(&cluster.client(0)).await;
        cluster.member(0).terminate().await;
        let found = pairs(&cluster.member(0).data_dir().join("member/snap/db"));
        for (bucket, key, value) in &expected {
            let stored = found.get(&(bucket.clone(), key.clone()));
            assert_eq!(
                stored.map(|value| hex(value)),
                Some(hex(value)),
                "{kind:?}: {bucket} {}; there is {:#?}",
                hex(key),
                found
                    .iter()
                    .map(|((bucket, key), value)| format!("{bucket} {} {}", hex(key), hex(value)))
                    .collect::<Vec<_>>()
            );
        }
    }
}

/// The requests in a log, without their unique IDs.
fn requests(dir: &Path) -> Vec<Vec<u8>> {
    let log = Wal::read(dir, &walpb::Snapshot::default()).expect("a log");
    let normal = raftpb::EntryType::EntryNormal as i32;
    let entries = log
        .entries
        .iter()
        .filter(|entry| entry.entry_type == normal);
    entries
        .filter_map(|entry| {
            let mut request = etcdserverpb::InternalRaftRequest::decode(&entry.data[..]).ok()?;
            if let Some(header) = &mut request.header {
                header.id = 1;
            }
            Some(request.encode_to_vec())
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn ferrite_and_etcd_log_the_documented_entry_examples() {
    let _turn = beside_others().await;
    let expected = examples("entries.md");
    assert!(expected.len() >= 7, "{}", expected.len());
    for kind in [ServerKind::Ferrite, ServerKind::Etcd35] {
        let cluster = Cluster::builder()
            .kinds(&[kind])
            .extra_args_of(ServerKind::Ferrite, &["--hold-cluster-version=3.5"])
            .start()
            .await;
        script(&cluster.client(0)).await;
        cluster.member(0).terminate().await;
        let found = requests(&cluster.member(0).data_dir().join("member/wal"));
        for (what, _, data) in &expected {
            assert!(
                found.contains(data),
                "{kind:?}: {what}; there is {:#?}",
                found.iter().map(|data| hex(data)).collect::<Vec<_>>()
            );
        }
    }
}

/// Changes the membership between writes. Returns the index of each `.snap` file and whether it lists a learner, the newest first.
async fn snap_files_after_changes(kind: ServerKind) -> Vec<(LogIndex, bool)> {
    // All changes are in one batch of the database.
    let builder = Cluster::builder().extra_args(&["--backend-batch-interval=30s"]);
    let cluster = builder.kinds(&[kind]).snapshot_count(10).start().await;
    let client = cluster.client(0);
    let write_up_to = async |index| loop {
        let status = calls::status(&client).await;
        if status.raft_index >= index {
            break;
        }
        put(&client, "k", "v").await;
    };
    let mut ports = ferrite_testkit::Ports::default();
    let learner = requests::add_learner(format!("http://127.0.0.1:{}", ports.take()));
    write_up_to(35).await;
    let id = calls::add_member(&client, learner).await;
    write_up_to(57).await;
    calls::remove_member(&client, id).await;
    write_up_to(69).await;
    cluster.member(0).terminate().await;

    let dir = cluster.member(0).data_dir().join("member/snap");
    let names = ferrite_wal::snap::on_disk(&dir)
        .names()
        .expect("a directory");
    let describe = |name: &String| {
        let snapshot = ferrite_wal::snap::on_disk(&dir)
            .load(&dir.join(name))
            .expect("a snapshot");
        let members = String::from_utf8_lossy(&snapshot.data);
        let index = snapshot.metadata.expect("metadata").index;
        (index, members.contains("isLearner"))
    };
    names.iter().take(5).map(describe).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn snap_files_list_the_members_at_the_same_indexes_as_in_etcd() {
    let _turn = beside_others().await;
    let expected = [
        (66, false),
        (55, true),
        (44, true),
        (33, false),
        (22, false),
    ]
    .map(|(index, it)| (LogIndex(index), it));
    assert_eq!(
        snap_files_after_changes(ServerKind::Ferrite).await,
        expected
    );
    assert_eq!(snap_files_after_changes(ServerKind::Etcd).await, expected);
}
