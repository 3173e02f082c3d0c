//! What an operator sees when the disk or the quota is too small.

use std::cell::Cell;

use ferrite_testkit::{Cluster, calls, requests, wait_until};

use crate::healing::SmallDisk;
use crate::{beside_others, put};

#[tokio::test]
#[ignore = "needs root"]
async fn a_defragmentation_without_room_for_its_copy_fails_and_writes_go_on() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().build();
    let directory = cluster.member(0).data_dir();
    std::fs::create_dir_all(directory).expect("a data directory");
    let disk = SmallDisk(directory);
    disk.mount("size=200m,mode=700");
    cluster.start_all().await;
    let (client, value) = (cluster.client(0), "v".repeat(1_000_000));
    for key in 0..60 {
        put(&client, &key.to_string(), &value).await;
    }
    let is_done = Cell::new(false);
    let defragment = async {
        let refused = calls::try_defragment(&client).await.expect_err("no room");
        assert!(refused.message().contains("stay for writes"), "{refused}");
        is_done.set(true);
    };
    let write = async {
        for _ in (0..200).take_while(|_| !is_done.get()) {
            put(&client, "key", &value[..20_000]).await;
        }
    };
    tokio::join!(defragment, write);
    put(&client, "key", &value).await;
    disk.mount("remount,size=300m");
    calls::defragment(&client).await;
}

#[tokio::test]
async fn a_start_with_a_higher_quota_names_the_alarm_that_stays() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .extra_args(&["--quota-backend-bytes=200000"])
        .start()
        .await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    wait_until("the alarm is raised", async || {
        let _refused = client.kv().put(requests::put("key", [0; 100_000])).await;
        member.log_contains("alarm raised")
    })
    .await;
    member.terminate().await;
    member.start_once_with(&["--quota-backend-bytes=200000000".to_owned()]);
    member.await_log("then run etcdctl alarm disarm").await;
}
