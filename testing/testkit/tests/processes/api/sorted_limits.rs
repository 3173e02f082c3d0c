//! A range with a sort target and a limit, but without an order, chooses among all its keys.

use ferrite_testkit::pb::range_request::SortTarget;
use ferrite_testkit::pb::request_op::Request;
use ferrite_testkit::pb::response_op::Response;
use ferrite_testkit::{Cluster, calls, pb, requests};

use crate::{beside_others, put};

#[tokio::test]
async fn a_limit_applies_after_a_sort_without_an_order() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    // The last key is the first by every target. The range is short at first, and then too long to be read at once.
    put(&client, "job/z", "0").await;
    for (keys, value) in [(5, "1".to_owned()), (40, "1".repeat(50_000))] {
        for n in (0..keys).chain(0..keys) {
            put(&client, &format!("job/{n}"), &value).await;
        }
        use SortTarget::{Create, Mod, Value, Version};
        for target in [Create, Mod, Value, Version] {
            let range = pb::RangeRequest {
                sort_target: target.into(),
                limit: 1,
                ..requests::range("job/", "job0")
            };
            let mut responses = vec![calls::range(&client, range.clone()).await];
            let write = Request::RequestPut(requests::put("other", ""));
            for others in [None, Some(write)] {
                let ops = std::iter::once(Request::RequestRange(range.clone())).chain(others);
                let txn = pb::TxnRequest {
                    success: ops.map(requests::op).collect(),
                    ..pb::TxnRequest::default()
                };
                match calls::txn(&client, txn).await.responses.remove(0).response {
                    Some(Response::ResponseRange(response)) => responses.push(response),
                    other => panic!("{other:?}"),
                }
            }
            for response in responses {
                let found: Vec<_> = response.kvs.iter().map(|kv| &kv.key).collect();
                assert_eq!(found, ["job/z"], "{target:?}");
                assert_eq!((response.more, response.count), (true, keys + 1));
            }
        }
    }
}
