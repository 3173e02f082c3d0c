//! A member trusts neither the name of a file nor the error of a rename.

use ferrite_proto::LogIndex;
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, eventually, put_until_accepted, requests};
use ferrite_wal::names::snap_db_name;

use crate::maintenance::slow_disks::save_snapshot;
use crate::{beside_others, get, put};

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_lost_if_the_rename_of_a_defragmentation_takes_effect_and_fails() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(1).snapshot_count(5);
    let cluster = builder.faulty_reads().start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    put(&client, "before", "v").await;
    let dir = member.data_dir().join("member/snap");
    let armed = member
        .disk()
        .fail_rename(&dir.join("db.tmp.rewrite"), &dir.join("db"));
    armed.expect("a faulty disk");
    let failed = calls::try_defragment(&client).await;
    let error = failed.expect_err("the rename fails");
    assert!(!error.message().contains("as it was"), "{error}");

    let mut acknowledged = vec!["before".to_owned()];
    for key in (0..20).map(|number| format!("after{number}")) {
        if client
            .kv()
            .put(requests::put(key.clone(), "v"))
            .await
            .is_err()
        {
            break;
        }
        acknowledged.push(key);
    }
    assert_eq!(member.exit(WAIT_TIMEOUT).await.code(), Some(1));
    assert!(member.log_contains("renaming the defragmented copy"));
    cluster.start_all().await;
    for key in acknowledged {
        assert!(get(&client, &key).await.is_some(), "{key}");
    }
}

/// Writes a key until the log has reached an index. Returns the last index and the database.
async fn write_until(cluster: &Cluster, member: usize, key: &str, index: u64) -> (u64, Vec<u8>) {
    let client = cluster.client(member);
    let last = async || calls::status(&client).await.raft_index;
    put_until_accepted(&client, key).await;
    while last().await < index {
        put_until_accepted(&client, key).await;
    }
    eventually("a database at rest", WAIT_TIMEOUT, async || {
        let (before, database) = (last().await, save_snapshot(&client).await);
        (before == last().await).then_some((before, database))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_cluster_never_installs_a_database_that_its_old_leader_sent() {
    let _turn = beside_others().await;
    let builder = Cluster::builder()
        .members(3)
        .snapshot_count(10)
        .catchup_entries(5);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let (survivor, client) = (cluster.member(0), cluster.client(0));
    cluster.move_leader(1).await;
    survivor.terminate().await;
    let (index, database) = write_until(&cluster, 1, "old", 70).await;
    // A crash after the transfer leaves this file.
    let dir = survivor.data_dir().join("member/snap");
    std::fs::write(dir.join(snap_db_name(LogIndex(index))), database).expect("a file");
    for lost in &cluster.members()[1..] {
        lost.kill9();
        std::fs::remove_dir_all(lost.data_dir()).expect("a data directory");
    }

    survivor.start_once_with(&["--force-new-cluster".into()]);
    survivor.ready(WAIT_TIMEOUT).await;
    for new in &cluster.members()[1..] {
        calls::add_member(&client, requests::add_voter(new.peer_url())).await;
        new.start_once_with(&[
            cluster.initial_cluster(&Vec::from_iter(0..=new.index())),
            "--initial-cluster-state=existing".into(),
        ]);
        new.ready(WAIT_TIMEOUT).await;
    }
    cluster.move_leader(1).await;
    survivor.terminate().await;
    write_until(&cluster, 1, "new", index).await;
    survivor.start();
    survivor.await_log("applied snapshot").await;
    survivor.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&client, "old").await, None);
    assert!(get(&client, "new").await.is_some());
}
