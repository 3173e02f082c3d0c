//! A deadline that passes in the middle of a response.

use std::time::Duration;

use ferrite_testkit::{Cluster, ServerKind, requests, wait_until};
use prost::Message as _;

use crate::proxies::grpc_proxy::Proxy;
use crate::support::wire::{DATA, WINDOW_UPDATE, Wire, call, frame, message};
use crate::{beside_others, http_get, put};

/// The code of RST_STREAM that gRPC clients report as `DeadlineExceeded` after their deadline.
const CANCEL: &str = "8";

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_within_a_large_response_resets_its_stream() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let (client, member) = (cluster.client(0), cluster.member(0).endpoint());
    let dir = tempfile::tempdir().expect("a directory");
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &[member], &[]).await;
    let value = "v".repeat(1 << 20);
    for at in 0..24 {
        put(&client, &format!("k{at}"), &value).await;
    }
    let range = requests::range("k", "l").encode_to_vec();
    let snapshot = "/etcdserverpb.Maintenance/Snapshot";
    let proxy = format!("http://{}", proxy.address);
    let cut_off = async |endpoint: &str, path: &str, request: &[u8]| {
        let mut wire = Wire::open(endpoint).await;
        let headers = call(path, &[("grpc-timeout", "5S")]);
        wire.begin(1, &headers, &message(false, request)).await;
        wire.next_of(DATA).await.expect("the response begins");
        // The response waits for the window until the deadline has passed.
        tokio::time::sleep(Duration::from_secs(5)).await;
        for stream in [0, 1] {
            wire.send(&frame(
                WINDOW_UPDATE,
                0,
                stream,
                &(1_u32 << 30).to_be_bytes(),
            ))
            .await;
        }
        let (end, _) = wire.answer(1).await;
        assert_eq!(
            end.get("reset").map(String::as_str),
            Some(CANCEL),
            "{endpoint}{path}: {end:?}"
        );
    };
    tokio::join!(
        cut_off(member, "/etcdserverpb.KV/Range", &range),
        cut_off(member, snapshot, &[]),
        cut_off(&proxy, snapshot, &[]),
    );
    wait_until("the metrics name the deadline", async || {
        http_get(member, "/metrics").await.lines().any(|line| {
            line.contains("grpc_code=\"DeadlineExceeded\",grpc_method=\"Range\"")
                && line.ends_with(" 1")
        })
    })
    .await;
}
