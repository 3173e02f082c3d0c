//! `KV.RangeStream` through the real server: the same result as `Range`, in several messages.

use std::io::{Read, Write};
use std::time::Duration;

use ferrite_client::pb::range_request::{SortOrder, SortTarget};
use ferrite_client::pb::request_op::Request as Op;
use ferrite_client::pb::{
    CompactionRequest, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest,
};
use ferrite_client::{Client, Code, Config, Status, Streaming};
use ferrite_testkit::{
    Cluster, Ports, Process, WAIT_TIMEOUT, eventually, ferrite_program, launch, requests,
};

async fn put_all(client: &Client, puts: impl Iterator<Item = PutRequest>) {
    let mut txn = TxnRequest::default();
    let mut bytes = 0;
    for put in puts {
        bytes += put.value.len();
        txn.success.push(requests::op(Op::RequestPut(put)));
        // Stay below the limits for one request.
        if txn.success.len() == 100 || bytes > 1_000_000 {
            client.kv().txn(std::mem::take(&mut txn)).await.unwrap();
            bytes = 0;
        }
    }
    client.kv().txn(txn).await.unwrap();
}

fn everything() -> RangeRequest {
    requests::range([0], [0])
}

async fn open(client: &Client, request: RangeRequest) -> Streaming<RangeStreamResponse> {
    client
        .kv()
        .range_stream(request)
        .await
        .unwrap()
        .into_inner()
}

/// Returns the next message; `None` at the end.
async fn next(
    stream: &mut Streaming<RangeStreamResponse>,
) -> Result<Option<RangeResponse>, Status> {
    let message = tokio::time::timeout(WAIT_TIMEOUT, stream.message())
        .await
        .expect("a piece in time")?;
    Ok(message.map(|message| message.range_response.expect("a response in it")))
}

async fn pieces(client: &Client, request: RangeRequest) -> Result<Vec<RangeResponse>, Status> {
    let mut stream = client.kv().range_stream(request).await?.into_inner();
    let mut pieces = Vec::new();
    while let Some(piece) = next(&mut stream).await? {
        pieces.push(piece);
    }
    Ok(pieces)
}

/// Merges the messages like protobuf: lists are concatenated, and the last value of a field applies.
fn merged(pieces: Vec<RangeResponse>) -> RangeResponse {
    let mut all = RangeResponse::default();
    for piece in pieces {
        all.kvs.extend(piece.kvs);
        all.header = piece.header.or(all.header);
        all.more |= piece.more;
        all.count = all.count.max(piece.count);
    }
    all
}

async fn refused(client: &Client, request: RangeRequest) -> (Code, String) {
    let status = pieces(client, request).await.expect_err("a refusal");
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn the_chunks_together_equal_the_range() {
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    // Values of very different sizes. Some keys are then changed or deleted.
    let value = |n: usize| vec![b'v'; (n % 7) * 3 + usize::from(n.is_multiple_of(97)) * 40_000];
    put_all(
        &client,
        (0..2_500).map(|n| requests::put(format!("k/{n:05}"), value(n))),
    )
    .await;
    put_all(
        &client,
        (0..2_500)
            .step_by(3)
            .map(|n| requests::put(format!("k/{n:05}"), value(n + 1))),
    )
    .await;
    let old = client.kv().range(everything()).await.unwrap().into_inner();
    let old = old.header.unwrap().revision;
    let delete = requests::delete_range("k/00500", "k/00700");
    client.kv().delete_range(delete).await.unwrap();

    // `Range` also reads in pages. So compare the keys with those that were written.
    let alive: Vec<String> = (0..2_500)
        .filter(|n| !(500..700).contains(n))
        .map(|n| format!("k/{n:05}"))
        .collect();
    for limit in [0, 999, 1_000, 1_001, 1_999, 2_000, 2_299, 2_300, 2_301] {
        let request = RangeRequest {
            limit,
            ..everything()
        };
        let found = client.kv().range(request).await.unwrap().into_inner();
        let expected = match usize::try_from(limit).unwrap() {
            0 => &alive[..],
            limit => &alive[..limit.min(alive.len())],
        };
        let keys: Vec<_> = found.kvs.iter().map(|kv| kv.key.clone()).collect();
        assert!(keys == expected, "{limit}: {} keys", keys.len());
        assert_eq!(found.count, 2_300, "{limit}");
        assert_eq!(found.more, expected.len() < alive.len(), "{limit}");
    }

    let limited = |limit| RangeRequest {
        limit,
        ..everything()
    };
    for request in [
        everything(),
        limited(1),
        limited(9),
        limited(10),
        limited(11),
        limited(777),
        limited(2_300),
        limited(2_301),
        limited(i64::MAX),
        limited(-3),
        requests::range("k/00017", ""),
        requests::range("k/00017", "k/00018"),
        requests::range("k/00490", "k/00710"),
        requests::range("k/01000", "\0"),
        requests::range("x", ""),
        requests::range("x", "z"),
        requests::range("z", "a"),
        RangeRequest {
            count_only: true,
            ..everything()
        },
        RangeRequest {
            count_only: true,
            limit: 5,
            ..everything()
        },
        RangeRequest {
            keys_only: true,
            ..everything()
        },
        RangeRequest {
            keys_only: true,
            ..limited(1_500)
        },
        RangeRequest {
            serializable: true,
            ..everything()
        },
        RangeRequest {
            revision: old,
            ..everything()
        },
        RangeRequest {
            revision: old,
            ..limited(600)
        },
        RangeRequest {
            sort_order: SortOrder::Ascend as i32,
            ..limited(50)
        },
    ] {
        let whole = client
            .kv()
            .range(request.clone())
            .await
            .unwrap()
            .into_inner();
        let pieces = pieces(&client, request.clone()).await.unwrap();
        let (last, others) = pieces.split_last().expect("at least one piece");
        assert!(last.header.is_some(), "{request:?}");
        for piece in others {
            // Only the last message has a header and a count.
            assert!(piece.header.is_none() && !piece.more && piece.count == 0);
            assert!(!piece.kvs.is_empty());
        }
        assert!(pieces[0].kvs.len() <= 10, "{}", pieces[0].kvs.len());
        if request.count_only || whole.kvs.len() <= 10 {
            assert_eq!(pieces.len(), 1, "{request:?}");
        }
        assert!(merged(pieces) == whole, "{request:?}");
    }
}

#[tokio::test]
async fn all_chunks_have_the_same_revision() {
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    put_all(
        &client,
        (0..400).map(|n| requests::put(format!("k/{n:05}"), vec![1; 40_000])),
    )
    .await;
    let before = client.kv().range(everything()).await.unwrap().into_inner();
    let mut stream = open(&client, everything()).await;
    let mut got = vec![next(&mut stream).await.unwrap().unwrap()];
    put_all(
        &client,
        (0..90).map(|n| requests::put(format!("k/{:05}", n * 7 + 3), vec![2; 10])),
    )
    .await;
    let delete = requests::delete_range("k/00300", vec![0]);
    client.kv().delete_range(delete).await.unwrap();
    while let Some(piece) = next(&mut stream).await.unwrap() {
        got.push(piece);
    }
    assert!(merged(got) == before);
}

#[tokio::test]
async fn compacting_its_revision_ends_a_range_stream() {
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    // Much more than the buffers between the server and a client that does not read.
    put_all(
        &client,
        (0..600).map(|n| requests::put(format!("k/{n:05}"), vec![1; 64_000])),
    )
    .await;
    let mut stream = open(&client, everything()).await;
    let first = next(&mut stream).await.unwrap().unwrap();
    assert_eq!((first.kvs.len(), first.header), (10, None));
    let changed = client
        .kv()
        .put(requests::put("k/00000", vec![2]))
        .await
        .unwrap();
    let revision = changed.into_inner().header.unwrap().revision;
    let compact = CompactionRequest {
        revision,
        physical: false,
    };
    client.kv().compact(compact).await.unwrap();
    let ended = loop {
        match next(&mut stream).await {
            Ok(Some(piece)) => assert!(piece.header.is_none(), "it came to its end"),
            Ok(None) => panic!("it ended without an error"),
            Err(status) => break status,
        }
    };
    assert_eq!(
        (ended.code(), ended.message()),
        (
            Code::OutOfRange,
            "etcdserver: mvcc: required revision has been compacted"
        )
    );
}

#[tokio::test]
async fn unsupported_stream_options_are_refused() {
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    put_all(
        &client,
        (0..9).map(|n| requests::put(format!("k/{n}"), vec![b'9' - n])),
    )
    .await;
    let sort = "RangeStream does not support custom sort orders";
    let filter = "RangeStream does not support revision filters";
    for (request, code, text) in [
        (
            RangeRequest {
                key: "".into(),
                ..everything()
            },
            Code::InvalidArgument,
            "etcdserver: key is not provided",
        ),
        (
            RangeRequest {
                sort_order: 9,
                ..everything()
            },
            Code::InvalidArgument,
            "etcdserver: invalid sort option",
        ),
        (
            RangeRequest {
                sort_order: SortOrder::Descend as i32,
                ..everything()
            },
            Code::Unimplemented,
            sort,
        ),
        (
            RangeRequest {
                sort_order: SortOrder::Ascend as i32,
                sort_target: SortTarget::Mod as i32,
                ..everything()
            },
            Code::Unimplemented,
            sort,
        ),
        (
            RangeRequest {
                min_mod_revision: 1,
                ..everything()
            },
            Code::Unimplemented,
            filter,
        ),
        (
            RangeRequest {
                max_mod_revision: 1,
                ..everything()
            },
            Code::Unimplemented,
            filter,
        ),
        (
            RangeRequest {
                min_create_revision: 1,
                ..everything()
            },
            Code::Unimplemented,
            filter,
        ),
        (
            RangeRequest {
                max_create_revision: 1,
                ..everything()
            },
            Code::Unimplemented,
            filter,
        ),
        (
            RangeRequest {
                revision: 99,
                ..everything()
            },
            Code::OutOfRange,
            "etcdserver: mvcc: required revision is a future revision",
        ),
    ] {
        assert_eq!(refused(&client, request).await, (code, text.to_owned()));
    }
}

#[tokio::test]
async fn a_sort_target_without_an_order_is_accepted_for_one_message() {
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    let descending = (0..9).map(|n| requests::put(format!("k/{n}"), vec![b'9' - n]));
    put_all(&client, descending).await;
    let sort = "RangeStream does not support custom sort orders";
    let by_value = RangeRequest {
        sort_target: SortTarget::Value as i32,
        ..everything()
    };
    let got = merged(pieces(&client, by_value.clone()).await.unwrap());
    let keys: Vec<_> = got.kvs.iter().map(|kv| kv.key.clone()).collect();
    assert_eq!(keys.first().unwrap(), "k/8");
    assert_eq!(keys.last().unwrap(), "k/0");
    let limited = RangeRequest {
        limit: 5,
        ..by_value.clone()
    };
    let got = merged(pieces(&client, limited.clone()).await.unwrap());
    assert_eq!((got.count, &got.kvs[0].key[..]), (9, &b"k/8"[..]));
    put_all(
        &client,
        (9..30).map(|n| requests::put(format!("k/{n}"), "0")),
    )
    .await;
    assert_eq!(
        refused(&client, by_value).await,
        (Code::Unimplemented, sort.to_owned())
    );
    // A limit chooses among all keys, or the request is refused.
    let got = merged(pieces(&client, limited.clone()).await.unwrap());
    assert_eq!((got.count, &got.kvs[0].key[..]), (30, &b"k/10"[..]));
    let many = (30..1_001).map(|n| requests::put(format!("k/{n}"), "0"));
    put_all(&client, many).await;
    assert_eq!(
        refused(&client, limited).await,
        (Code::Unimplemented, sort.to_owned())
    );
}

/// A client that reads slowly must not make the server keep the whole range in memory.
#[tokio::test]
async fn a_slow_reader_of_a_large_range_costs_little_memory() {
    // Use a gigabyte in the long tests.
    let megabytes = match std::env::var_os("FERRITE_SOAK_SECONDS") {
        Some(_) => 1_024,
        None => 160,
    };
    const GROWTH_MAX: u64 = 48 << 20;
    let cluster = Cluster::builder()
        .extra_args(&["--quota-backend-bytes=4294967296"])
        .start()
        .await;
    let client = cluster.client(0);
    for n in 0..megabytes {
        let request = requests::put(format!("k/{n:05}"), vec![n as u8; 1 << 20]);
        client.kv().put(request).await.unwrap();
    }
    // Restart the member, so that memory used for the writes does not count.
    cluster.member(0).terminate().await;
    cluster.start_all().await;
    let client = cluster.client(0);
    let before = cluster.member(0).resident_bytes();
    let mut most = before;
    let mut stream = open(&client, everything()).await;
    let mut keys = 0;
    while let Some(piece) = next(&mut stream).await.unwrap() {
        keys += piece.kvs.len();
        // This delay makes the reader slow.
        tokio::time::sleep(Duration::from_millis(20)).await;
        most = most.max(cluster.member(0).resident_bytes());
    }
    assert_eq!(keys, megabytes);
    eprintln!(
        "{megabytes} MiB streamed, {} KiB before and {} KiB more at most",
        before >> 10,
        (most - before) >> 10
    );
    assert!(most - before < GROWTH_MAX, "{before} then {most}");
}

#[tokio::test]
async fn learners_and_the_json_gateway_refuse_range_streams() {
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    let mut ports = Ports::default();
    let new = ports.member("new");
    let add = requests::add_learner(&new.peer_url);
    client.cluster().member_add(add).await.unwrap();
    let member = cluster.member(0);
    let mut command = launch::command(ferrite_program("etcd"));
    let _learner = Process::silent(command.args(cluster.join_flags(&new))).unwrap();
    let learner = Client::new(Config::new([new.client_url])).unwrap();
    let status = eventually("the learner answers", WAIT_TIMEOUT, async || {
        let serializable = RangeRequest {
            serializable: true,
            ..everything()
        };
        match pieces(&learner, serializable).await {
            Err(status) if status.code() == Code::FailedPrecondition => Some(status),
            _ => None,
        }
    })
    .await;
    assert_eq!(
        status.message(),
        "etcdserver: rpc not supported for learner"
    );

    let address = member
        .endpoint()
        .strip_prefix("http://")
        .unwrap()
        .to_owned();
    let mut plain = std::net::TcpStream::connect(address).unwrap();
    let asked = "POST /v3/kv/rangestream HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}";
    plain.write_all(asked.as_bytes()).unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 404 "), "{answer}");
}
