//! Long reads run on other threads, and only a few at a time.

use std::sync::mpsc;
use std::time::Duration;

use ferrite_mvcc::{Backend, MemFile, NoLeases, RestoreOptions};
use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::*;

const KEYS: usize = 20_000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a store whose values sort in the opposite order of their keys.
fn store(keys: usize) -> Arc<Store> {
    let backend = Backend::new(Arc::new(MemFile::new()));
    let store = Store::restore(backend, &mut NoLeases, RestoreOptions::default());
    let store = store.expect("an empty file");
    let mut txn = store.write();
    for number in 0..keys {
        let (key, value) = (format!("k{number:05}"), format!("{:05}", keys - number));
        txn.put(key.as_bytes(), value.as_bytes(), 0, &mut NoLeases);
    }
    txn.end();
    Arc::new(store)
}

#[tokio::test]
async fn at_most_four_long_reads_run_even_if_their_callers_are_gone() {
    let store = store(0);
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    // Each read runs until its sender is dropped.
    let begin = || {
        let (release, released) = mpsc::channel::<()>();
        let (store, started) = (Arc::clone(&store), started.clone());
        let read = move |_: &Store| {
            started.send(()).expect("the test runs");
            released.recv().expect_err("nothing is sent");
            Ok(())
        };
        let call = async move { on_own_thread(&store, read).await };
        (tokio::spawn(call), release)
    };
    let mut starts_within = async |limit| tokio::time::timeout(limit, starts.recv()).await.is_ok();
    let mut releases = Vec::new();
    for _ in 0..4 {
        let (call, release) = begin();
        assert!(starts_within(WAIT_TIMEOUT).await);
        call.abort();
        releases.push(release);
    }
    let _fifth = begin();
    assert!(!starts_within(Duration::from_millis(300)).await);
    releases.pop();
    assert!(starts_within(WAIT_TIMEOUT).await);
}

#[test]
fn the_serving_thread_answers_other_calls_instead_of_sorting() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(1)
        .build();
    runtime.expect("a runtime").block_on(async {
        let (store, budget) = (store(KEYS), CallBudget::default());
        // While the only other thread is busy, a sort can end only on the serving thread.
        let (release, released) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        let one_key = RangeRequest {
            key: "k00000".into(),
            ..RangeRequest::default()
        };
        let by_value = RangeRequest {
            range_end: "l".into(),
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Value.into(),
            limit: 1,
            ..one_key.clone()
        };
        let mut sort = std::pin::pin!(range(&store, &by_value, &budget, None));
        let other_calls = async {
            for _ in 0..1_000 {
                range(&store, &one_key, &budget, None)
                    .await
                    .expect("a range");
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            _ = &mut sort => panic!("the serving thread has sorted"),
            () = other_calls => {}
        }
        drop(release);
        let sorted = sort.await.expect("a range").into_whole(&store).await;
        assert_eq!(sorted.expect("pairs").kvs[0].key, "k19999");
    });
}

#[tokio::test]
async fn a_long_range_ends_at_its_deadline_with_etcds_message() {
    let request = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..RangeRequest::default()
    };
    let (store, budget) = (store(KEYS), CallBudget::default());
    let late = range(&store, &request, &budget, Some(Instant::now())).await;
    let status = late.err().expect("the deadline has passed");
    assert!(status.message().starts_with("rangeKeys: context cancelled"));
}
