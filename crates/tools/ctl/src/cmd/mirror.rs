//! `make-mirror`: copies the keys under a prefix to another cluster, and then every change, one revision at a time.
//! While the destination is unavailable, writes are retried. This is safe because repeated writes have the same
//! result.

mod surplus;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ferrite_cli::program::Invocation;
use ferrite_client::pb::{self, request_op::Request};
use ferrite_client::{Client, Code, ServerError, Status, Watcher, describe, prefix_end};
use ferrite_proto::mvccpb::{Event, event::EventType};

use super::{Words, text};
use crate::concurrency::next_events;
use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::quote;
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::progress::{Progress, Unit};
use surplus::{Keys, Surplus};

/// Interval at which the number of copied keys is printed.
const COUNT_EVERY: Duration = Duration::from_secs(30);
/// Interval at which progress is shown on a terminal.
const SHOW_EVERY: Duration = Duration::from_millis(250);
/// Number of keys per page.
const PAGE: i64 = 1000;
/// Shortest delay between retries while the destination is unavailable.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// Longest delay between these retries.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// What to copy, and the destination.
#[derive(Debug)]
pub struct Plan {
    destination: String,
    prefix: Bytes,
    new_prefix: Bytes,
    revision: i64,
    ops_max: usize,
    on_surplus: OnSurplus,
}

/// What the first copy does if the destination has keys that the source lacks. The source may have deleted them since an earlier
/// run, or another program may have written them. Only the operator knows which.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnSurplus {
    Refuse,
    Prune,
    Merge,
}

/// Parses the arguments.
fn plan(values: &ParsedFlags, words: &Words) -> Result<Plan, Failure> {
    let [destination] = words else {
        return Err(Failure::args("make-mirror takes one destination argument"));
    };
    let (prefix, dest) = (values.text("prefix"), values.text("dest-prefix"));
    let none = values.bool("no-dest-prefix");
    if none && !dest.is_empty() {
        return Err(Failure::args(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        ));
    }
    let new_prefix = if none {
        String::new()
    } else if dest.is_empty() {
        prefix.clone()
    } else {
        dest
    };
    let revision = values.int("rev");
    let on_surplus = match (values.bool("prune"), values.bool("merge")) {
        (true, true) => {
            return Err(Failure::args(
                "`--prune` and `--merge` cannot be set at the same time, choose one",
            ));
        }
        (true, false) if revision > 1 => {
            return Err(Failure::args(
                "`--prune` is part of the first copy, which `--rev` skips; choose one",
            ));
        }
        (true, false) => OnSurplus::Prune,
        (false, true) => OnSurplus::Merge,
        (false, false) => OnSurplus::Refuse,
    };
    let ops_max = usize::try_from(values.uint("max-txn-ops")).unwrap_or(usize::MAX);
    Ok(Plan {
        destination: text(destination),
        prefix: prefix.into(),
        new_prefix: new_prefix.into(),
        revision,
        on_surplus,
        ops_max: ops_max.max(1),
    })
}

/// `make-mirror`. Returns only on an error that a retry cannot solve.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let plan = plan(&call.values, &call.words)?;
    let session = &Session::open(call)?;
    let destination = session.destination(&plan.destination).await?;
    let source = session.client_without_timeout().await?;
    let mirror = Mirror {
        source,
        destination,
        plan,
        total: Arc::new(AtomicU64::new(0)),
    };
    let total = Arc::clone(&mirror.total);
    tokio::select! {
        result = mirror.run() => result,
        never = count(&total, COUNT_EVERY, |total| console::line(&total.to_string())) => match never {},
        never = show(&total) => match never {},
    }
}

async fn count(
    total: &AtomicU64,
    every: Duration,
    mut report: impl FnMut(u64),
) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(every).await;
        report(total.load(Ordering::Relaxed));
    }
}

/// Shows progress on a terminal between the printed counts.
async fn show(total: &AtomicU64) -> std::convert::Infallible {
    let mut progress = Progress::new("keys mirrored", Unit::Count, None);
    loop {
        progress.set(total.load(Ordering::Relaxed));
        tokio::time::sleep(SHOW_EVERY).await;
    }
}

struct Mirror {
    source: Client,
    destination: Client,
    plan: Plan,
    total: Arc<AtomicU64>,
}

impl Mirror {
    async fn run(&self) -> Result<(), Failure> {
        let mut revision = (self.plan.revision - 1).max(0);
        if revision == 0 {
            revision = self.settle_surplus().await?;
            self.copy_all(revision).await?;
        }
        let mut watcher = Watcher::new(self.source.clone(), false);
        let (key, range_end) = range_of(&self.plan.prefix);
        watcher.add(pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: revision + 1,
            ..Default::default()
        });
        loop {
            let response = next_events(&mut watcher).await?;
            for batch in batches(&response.events, self.plan.ops_max) {
                let ops = batch.iter().filter_map(|event| self.op(event)).collect();
                self.write(ops).await?;
            }
        }
    }

    /// Deals with the keys that only the destination has. Returns the revision of the source with which it was compared.
    async fn settle_surplus(&self) -> Result<i64, Failure> {
        let plan = &self.plan;
        let source = Keys::open(&self.source, &plan.prefix)
            .await?
            .at_first_revision();
        let revision = source.header.revision;
        if plan.on_surplus == OnSurplus::Merge {
            return Ok(revision);
        }
        let destination = Keys::open(&self.destination, &plan.new_prefix).await;
        let destination = destination.map_err(|status| Failure {
            cause: ServerError::PermissionDenied.is(&status).then(|| {
                "make-mirror reads the destination to find keys that the source lacks; --merge skips that".to_owned()
            }),
            ..status.into()
        })?;
        let objection = self.objection_to_pruning(&source, &destination);
        let mut surplus = Surplus {
            source,
            destination,
        };
        let Some(first) = surplus.next().await? else {
            return Ok(revision);
        };
        if plan.on_surplus == OnSurplus::Refuse {
            return Err(refusal(&first, surplus).await?);
        }
        if let Some(objection) = objection {
            return Err(Failure::new(exit::ERROR, objection));
        }
        let mut lacking = vec![first];
        while let Some(key) = surplus.next().await? {
            lacking.push(key);
        }
        let (count, all) = (lacking.len() as u64, surplus.destination.count);
        // A source that has lost its data must not take the mirror with it.
        if count > all / 2 {
            let text = format!(
                "--prune would delete {count} of {} at the destination, so the source may have lost its data; if you mean that, use etcdctl del there",
                keys(all)
            );
            return Err(Failure::new(exit::ERROR, text));
        }
        for batch in lacking.chunks(plan.ops_max) {
            self.write(batch.iter().cloned().map(delete).collect())
                .await?;
        }
        console::err(&format!("Deleted {} that the source lacks", keys(count)));
        Ok(revision)
    }

    /// Returns why `--prune` would delete keys that the operator hardly means.
    fn objection_to_pruning(
        &self,
        source: &Keys<'_>,
        destination: &Keys<'_>,
    ) -> Option<&'static str> {
        let (from, to) = (&self.plan.prefix, &self.plan.new_prefix);
        // With equal prefixes, a cluster has no keys that it lacks. A copy of it can have the same ID.
        let overlap = from != to && (from.starts_with(to) || to.starts_with(from));
        if overlap && source.header.cluster_id == destination.header.cluster_id {
            return Some(
                "--prune would delete keys of the source: the destination is the same cluster, and the prefixes overlap",
            );
        }
        source.is_at_end().then_some(
            "the source has no keys to mirror, so --prune would empty the destination; if you mean that, use etcdctl del there",
        )
    }

    /// Copies all keys that exist at this revision.
    async fn copy_all(&self, revision: i64) -> Result<(), Failure> {
        let (mut key, range_end) = range_of(&self.plan.prefix);
        loop {
            let request = pb::RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE,
                revision,
                ..Default::default()
            };
            let page = self.source.kv().range(request).await?.into_inner();
            for pair in &page.kvs {
                let op = put(self.renamed(&pair.key), pair.value.clone());
                self.write(vec![op]).await?;
            }
            match page.kvs.last() {
                Some(last) if page.more => key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(()),
            }
        }
    }

    fn renamed(&self, key: &Bytes) -> Bytes {
        match key.strip_prefix(&self.plan.prefix[..]) {
            Some(rest) => [&self.plan.new_prefix, rest].concat().into(),
            None => key.clone(),
        }
    }

    fn op(&self, event: &Event) -> Option<Request> {
        let pair = event.kv.as_ref()?;
        let key = self.renamed(&pair.key);
        Some(match event.r#type() {
            EventType::Put => put(key, pair.value.clone()),
            EventType::Delete => delete(key),
        })
    }

    /// Writes to the destination, and retries while it is unavailable.
    async fn write(&self, ops: Vec<Request>) -> Result<(), Failure> {
        let count = ops.len() as u64;
        let success = ops
            .into_iter()
            .map(|request| pb::RequestOp {
                request: Some(request),
            })
            .collect();
        let request = pb::TxnRequest {
            success,
            ..Default::default()
        };
        let mut pause = RETRY_MIN;
        while let Err(status) = self.destination.kv().txn(request.clone()).await {
            if !is_retryable(&status) {
                return Err(status.into());
            }
            console::log(
                "warn",
                "the destination refused a change; trying again",
                &[("error", &describe(&status))],
            );
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
        self.total.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }
}

fn put(key: Bytes, value: Bytes) -> Request {
    Request::RequestPut(pb::PutRequest {
        key,
        value,
        ..Default::default()
    })
}

fn delete(key: Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key,
        ..Default::default()
    })
}

/// Returns the key and the range end for all keys with this prefix.
fn range_of(prefix: &Bytes) -> (Bytes, Bytes) {
    if prefix.is_empty() {
        return (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    }
    (prefix.clone(), prefix_end(prefix))
}

fn keys(count: u64) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}

/// Counts the keys that only the destination has, and returns the failure that names the choices.
async fn refusal(first: &[u8], mut rest: Surplus<'_>) -> Result<Failure, Status> {
    let mut count = 1;
    while rest.next().await?.is_some() {
        count += 1;
    }
    let message = format!(
        "the destination has {} that the source lacks, such as {}",
        keys(count),
        quote(first)
    );
    Ok(Failure {
        hint: Some(
            "Nothing was written. Add --prune to delete such keys, or --merge to keep them."
                .to_owned(),
        ),
        ..Failure::new(exit::ERROR, message)
    })
}

fn is_retryable(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// Splits events into batches. Events of one revision stay in one batch if the limit for a transaction allows it.
fn batches(events: &[Event], ops_max: usize) -> impl Iterator<Item = &[Event]> {
    let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    events
        .chunk_by(move |a, b| revision(a) == revision(b))
        .flat_map(move |one| one.chunks(ops_max))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::mvccpb::KeyValue;

    #[test]
    fn a_mirror_transaction_holds_one_revision_and_respects_the_operation_limit() {
        let at = |mod_revision| Event {
            kv: Some(KeyValue {
                mod_revision,
                ..Default::default()
            }),
            ..Default::default()
        };
        let events = [at(2), at(2), at(2), at(3), at(4), at(4)];
        let sizes: Vec<usize> = batches(&events, 2).map(<[Event]>::len).collect();
        assert_eq!(sizes, [2, 1, 1, 2]);
    }

    #[tokio::test]
    async fn the_mirrored_count_is_reported_periodically() {
        let total = AtomicU64::new(5);
        let (sender, mut counts) = tokio::sync::mpsc::unbounded_channel();
        let counting = count(&total, Duration::from_millis(1), |n| {
            // The test may already have dropped the receiver.
            let _ = sender.send(n);
        });
        let looking = async {
            assert_eq!(counts.recv().await, Some(5));
            total.store(7, Ordering::Relaxed);
            while counts.recv().await != Some(7) {}
        };
        tokio::select! {
            never = counting => match never {},
            () = looking => {}
        }
    }
}
