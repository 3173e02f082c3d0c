//! What is sent in pieces must equal the message that one read produces.

use ferrite_mvcc::{Backend, CompactionProgress, MemFile, NoLeases, RestoreOptions, kv};
use ferrite_node::memory::Budget;
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use http_body_util::BodyExt as _;

use super::*;
use crate::grpc::request_body::PREFIX_BYTES;
use crate::grpc::services::reads;
use crate::net::keepalive::Activity;
use crate::net::memory::ClientMemory;

const KEYS: usize = 1_200;

/// Creates a store in which every sort order differs from the key order, and some values are larger than a page.
fn store() -> Arc<Store> {
    let backend = Backend::new(Arc::new(MemFile::new()));
    let store = Store::restore(backend, &mut NoLeases, RestoreOptions::default());
    let store = store.expect("an empty file");
    for number in 0..KEYS {
        let mut txn = store.write();
        let key = format!("k{:05}", number * 7 % KEYS);
        let size = if number % 400 == 0 { 300 << 10 } else { 10 };
        let value = format!("{:05}{}", number * 11 % KEYS, "v".repeat(size));
        txn.put(key.as_bytes(), value.as_bytes(), 0, &mut NoLeases);
        txn.end();
    }
    Arc::new(store)
}

fn everything() -> RangeRequest {
    RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..RangeRequest::default()
    }
}

async fn select(store: &Arc<Store>, request: &RangeRequest) -> PartialResponse<RangeResponse> {
    let found = reads::range(store, request, &CallBudget::default(), None).await;
    found.expect("a range")
}

/// Returns the encoded message and the status code that a client receives.
async fn sent<M: Segmented>(store: &Arc<Store>, response: PartialResponse<M>) -> (Bytes, String) {
    let body = response.into_body(Arc::clone(store), CallBudget::default());
    let all = body.expect("a body").collect().await.expect("no error");
    let code = all.trailers().expect("trailers")["grpc-status"].clone();
    let code = code.to_str().expect("a number").to_owned();
    if code != "0" {
        return (Bytes::new(), code);
    }
    let mut prefix = all.to_bytes();
    let message = prefix.split_off(PREFIX_BYTES);
    let length = u32::try_from(message.len()).expect("a short message");
    assert_eq!(prefix[1..], length.to_be_bytes());
    (message, code)
}

#[tokio::test]
async fn the_pieces_of_a_range_equal_a_single_read() {
    let store = store();
    for limit in [0, 5, 1_000, 1_199, 1_200] {
        for (sort_order, sort_target) in [(0, 0), (1, 0), (2, 0), (0, 3), (1, 4), (2, 2)] {
            for (keys_only, min_mod_revision, revision) in [
                (false, 0, 0),
                (true, 0, 0),
                (false, 600, 0),
                (false, 0, 900),
            ] {
                let request = RangeRequest {
                    limit,
                    revision,
                    sort_order,
                    sort_target,
                    keys_only,
                    min_mod_revision,
                    ..everything()
                };
                let whole = kv::range(&store, &request).expect("one read");
                let (pieces, _) = sent(&store, select(&store, &request).await).await;
                assert!(pieces == whole.encode_to_vec(), "{request:?}");
                let filled = select(&store, &request).await.into_whole(&store).await;
                assert!(filled.expect("pairs") == whole, "{request:?}");
            }
        }
    }
}

#[tokio::test]
async fn each_range_of_a_partial_transaction_sees_the_state_at_its_step() {
    let store = store();
    let operations = |requests: Vec<Request>| TxnRequest {
        success: (requests.into_iter())
            .map(|request| RequestOp {
                request: Some(request),
            })
            .collect(),
        ..TxnRequest::default()
    };
    let delete = DeleteRangeRequest {
        key: "k".into(),
        range_end: "k00600".into(),
        prev_kv: true,
    };
    let put = PutRequest {
        key: "kz".into(),
        ..PutRequest::default()
    };
    let range = Request::RequestRange(everything());
    let inner = operations(vec![Request::RequestDeleteRange(delete), range.clone()]);
    let request = operations(vec![
        range.clone(),
        Request::RequestTxn(inner),
        Request::RequestPut(put),
        range,
    ]);
    let before = kv::range(&store, &everything()).expect("a range").kvs;
    let mut deferred = Deferred::default();
    let applied = kv::apply_txn(&store, &request, &mut NoLeases, Some(&mut deferred));
    let (message, _) = applied.expect("a transaction");
    assert!(message.encoded_len() < 1_000);
    let after = kv::range(&store, &everything()).expect("a range").kvs;
    let (pieces, _) = sent(&store, PartialResponse::new(message, deferred)).await;
    let received = TxnResponse::decode(pieces.clone()).expect("a message");
    assert!(received.encode_to_vec() == pieces);
    fn pairs_of(txn: TxnResponse) -> Vec<Vec<ferrite_proto::mvccpb::KeyValue>> {
        let each = txn
            .responses
            .into_iter()
            .map(|operation| match operation.response {
                Some(Operation::ResponseRange(range)) => vec![range.kvs],
                Some(Operation::ResponseDeleteRange(delete)) => vec![delete.prev_kvs],
                Some(Operation::ResponseTxn(txn)) => pairs_of(txn),
                _ => Vec::new(),
            });
        each.flatten().collect()
    }
    assert!(pairs_of(received) == [&before[..], &before[..600], &before[600..], &after[..]]);
}

fn compact_last_pair(store: &Store) {
    for _ in 0..2 {
        let mut txn = store.write();
        txn.put(b"k01199", b"new", 0, &mut NoLeases);
        txn.end();
    }
    store.compact(store.current_revision()).expect("compacted");
    while store.compaction_step(1_000) != CompactionProgress::Idle {}
    assert_eq!(store.stats().garbage, 1);
}

#[tokio::test]
async fn a_message_that_fails_after_its_first_piece_stays_incomplete() {
    let store = store();
    store.set_spill(ferrite_mvcc::Spill {
        bytes_max: 0,
        ..Default::default()
    });
    let whole = kv::range(&store, &everything()).expect("one read");
    let response = select(&store, &everything()).await;
    let body = response.into_body(Arc::clone(&store), CallBudget::default());
    let mut body = body.expect("a body");
    let first = body.frame().await.expect("a frame").expect("no error");
    compact_last_pair(&store);
    let rest = body.collect().await.expect("no error");
    assert_eq!(rest.trailers().expect("trailers")["grpc-status"], "11");
    let received = first.into_data().expect("data").len() + rest.to_bytes().len();
    assert!(received < PREFIX_BYTES + whole.encoded_len());
}

#[tokio::test]
async fn a_compaction_passes_a_partial_response_which_ends_only_if_space_is_short() {
    for bytes_max in [u64::MAX, 0] {
        let store = store();
        store.set_spill(ferrite_mvcc::Spill {
            bytes_max,
            ..Default::default()
        });
        let whole = kv::range(&store, &everything()).expect("one read");
        let response = select(&store, &everything()).await;
        compact_last_pair(&store);
        let (message, code) = sent(&store, response).await;
        match bytes_max {
            0 => assert_eq!(code, "11"),
            _ => assert!(message == whole.encode_to_vec()),
        }
    }
}

#[tokio::test]
async fn large_values_arrive_whole_while_other_clients_hold_the_budget() {
    let store = store();
    let memory = ClientMemory::new(Budget::of(Some(128 << 20)), Arc::default());
    let call = || {
        let activity = Arc::new(Activity::new(std::time::Instant::now()));
        memory.connection(&activity, "client".into()).call()
    };
    let _held = call().keep(1 << 30);
    let mut extensions = http::Extensions::new();
    extensions.insert(call());
    let response = select(&store, &everything()).await;
    let body = response.into_body(Arc::clone(&store), CallBudget::within(&extensions));
    let (mut body, mut received) = (body.expect("a body"), Vec::new());
    while let Ok(piece) = body
        .frame()
        .await
        .expect("a frame")
        .expect("no error")
        .into_data()
    {
        assert!(piece.len() < 70_000, "{}", piece.len());
        received.extend(piece);
    }
    let whole = kv::range(&store, &everything()).expect("one read");
    assert!(received[PREFIX_BYTES..] == whole.encode_to_vec());
}

#[tokio::test]
async fn pairs_that_are_read_ahead_equal_a_single_read_and_are_counted() {
    let store = store();
    let mut txn = store.write();
    for number in 0..20_000 {
        let key = format!("k{:05}/", number * 7 % 20_000);
        txn.put(key.as_bytes(), &vec![b'v'; number % 300], 0, &mut NoLeases);
    }
    txn.end();
    for (limit, share) in [(128 << 20, 16 << 20), (8 << 30, 1 << 30)] {
        let usage = Arc::<ferrite_node::memory::Usage>::default();
        let memory = ClientMemory::new(Budget::of(Some(limit)), Arc::clone(&usage));
        let activity = Arc::new(Activity::new(std::time::Instant::now()));
        let mut extensions = http::Extensions::new();
        extensions.insert(memory.connection(&activity, "client".into()).call());
        for (limit, sort_order, min_mod_revision) in [(0, 0, 0), (9_000, 2, 0), (0, 0, 600)] {
            let request = RangeRequest {
                limit,
                sort_order,
                min_mod_revision,
                ..everything()
            };
            let response = select(&store, &request).await;
            let body = response.into_body(Arc::clone(&store), CallBudget::within(&extensions));
            let (mut body, mut received, mut peak) = (body.expect("a body"), Vec::new(), 0);
            while let Some(frame) = body.frame().await {
                received.extend(frame.expect("no error").into_data().unwrap_or_default());
                peak = peak.max(usage.responses.get());
            }
            let whole = kv::range(&store, &request).expect("one read");
            assert!(
                received[PREFIX_BYTES..] == whole.encode_to_vec(),
                "{request:?}"
            );
            assert!((256 << 10..share / 4).contains(&peak), "{peak}");
            assert_eq!(usage.responses.get(), 0);
        }
    }
}

#[tokio::test]
async fn lists_that_begin_together_do_not_read_a_large_value_ahead() {
    let store = store();
    let mut txn = store.write();
    txn.put(b"k", &vec![0; 3 << 20], 0, &mut NoLeases);
    txn.end();
    let usage = Arc::<ferrite_node::memory::Usage>::default();
    let memory = ClientMemory::new(Budget::of(Some(128 << 20)), Arc::clone(&usage));
    let stopped_clients = (0..40).map(async |_| {
        let activity = Arc::new(Activity::new(std::time::Instant::now()));
        let mut extensions = http::Extensions::new();
        extensions.insert(memory.connection(&activity, "client".into()).call());
        let response = select(&store, &everything()).await;
        let body = response.into_body(Arc::clone(&store), CallBudget::within(&extensions));
        let mut body = body.expect("a body");
        // The first frame has only the header.
        for _ in 0..2 {
            body.frame().await.expect("a frame").expect("no error");
        }
        body
    });
    let _bodies = futures_util::future::join_all(stopped_clients).await;
    assert!(
        usage.responses.get() < 16 << 20,
        "{}",
        usage.responses.get()
    );
}

#[tokio::test]
async fn other_calls_run_between_the_pieces() {
    let store = store();
    let mut turns = 0;
    let others = async {
        loop {
            turns += 1;
            tokio::task::yield_now().await;
        }
    };
    let response = select(&store, &everything()).await;
    tokio::select! {
        biased;
        _ = sent(&store, response) => {}
        () = others => {}
    }
    assert!(turns >= 5, "{turns}");
}

#[test]
fn the_failure_of_an_executed_write_does_not_say_that_nothing_was_executed() {
    let compacted = || Status::out_of_range("required revision has been compacted");
    assert_eq!(
        Effect::None.failure(compacted()).code(),
        tonic::Code::OutOfRange
    );
    let written = Effect::Written.failure(compacted());
    assert_eq!(written.code(), tonic::Code::Unavailable);
    assert!(written.message().contains("was executed"));
}
