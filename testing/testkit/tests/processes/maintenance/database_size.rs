//! The sizes that a member reports for its database.

use std::time::Duration;

use ferrite_testkit::{Client, Cluster, calls, pb, requests, wait_until};
use tonic::Code;

use crate::{beside_others, put};

fn large(key: String) -> pb::PutRequest {
    requests::put(key, vec![7; 16 << 10])
}

async fn in_use(client: &Client) -> i64 {
    calls::status(client).await.db_size_in_use
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_pages_do_not_count_as_in_use() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    for _ in 0..200 {
        let request = large("k".to_owned());
        client.kv().put(request).await.expect("a put");
    }
    let revision = put(&client, "last", "v").await;
    wait_until("the writes reach the file", async || {
        in_use(&client).await > 3 << 20
    })
    .await;
    calls::compact(&client, revision).await;
    // This must happen without another write.
    wait_until("the file is mostly free", async || {
        in_use(&client).await < 1 << 20
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_database_raises_one_alarm() {
    let _turn = beside_others().await;
    let quota = format!("--quota-backend-bytes={}", 64 * 4096);
    let cluster = Cluster::builder().extra_args(&[&quota]).start().await;
    let client = cluster.client(0);
    let writers = (0..32).map(|writer| {
        let client = client.clone();
        tokio::spawn(async move {
            for n in 0.. {
                let request = large(format!("{writer}/{n}"));
                let mut kv = client.kv();
                let put = tokio::time::timeout(Duration::from_secs(10), kv.put(request));
                let refused = put.await.expect("an answer").err();
                if refused.is_some_and(|status| status.code() == Code::ResourceExhausted) {
                    return;
                }
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("a writer ends");
    }
    let raising = "message exceeded backend quota; raising alarm";
    cluster.member(0).await_log(raising).await;
    // The log lines are written asynchronously; after the process has ended, all of them are there.
    cluster.member(0).terminate().await;
    assert_eq!(cluster.member(0).log().matches(raising).count(), 1);
}
