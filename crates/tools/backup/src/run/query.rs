//! Reads the latest revision of the cluster, and the changes of single revisions.

use std::time::Duration;

use ferrite_client::{Client, Code, ServerError, Status, pb};
use ferrite_proto::mvccpb::Event;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use crate::history::revision;
use crate::state::Sums;

/// A stream that delivers nothing for this time is opened again, because it may be broken. Unless configured otherwise,
/// members send progress notifications less often. A new stream reads only one revision again.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Silence of a watch after which the keys are searched for a compacted revision, which may have no change left.
const EMPTY_REVISION_WAIT: Duration = Duration::from_secs(2);

/// The state of the cluster, from the header of a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Current {
    /// The latest revision.
    pub revision: i64,
    /// ID of the cluster.
    pub cluster_id: u64,
    /// The current term.
    pub raft_term: u64,
}

/// Reads the latest revision of the cluster. Without a quorum, the call fails.
pub async fn current(client: &Client) -> Result<Current, Status> {
    let request = pb::RangeRequest {
        key: "\0".into(),
        count_only: true,
        ..Default::default()
    };
    let response = at_voter(|| async { client.kv().range(request.clone()).await });
    let header = response.await?.into_inner().header;
    let header = header.unwrap_or_default();
    Ok(Current {
        revision: header.revision,
        cluster_id: header.cluster_id,
        raft_term: header.raft_term,
    })
}

/// Repeats a call that a proxy has passed to a learner.
pub async fn at_voter<T, F>(call: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    const REPETITIONS_MAX: usize = 8;
    for _ in 0..REPETITIONS_MAX {
        match call().await {
            Err(status) if status.message().ends_with("not supported for learner") => {}
            result => return result,
        }
    }
    call().await
}

/// Whether the cluster is compacted at exactly this revision, which it still has.
async fn is_compacted_at(client: &Client, revision: i64) -> Result<bool, Status> {
    let request = pb::RangeRequest {
        key: "\0".into(),
        count_only: true,
        revision: revision - 1,
        ..Default::default()
    };
    match client.kv().range(request).await {
        Ok(_) => Ok(false),
        // The revision before cannot be in the future, so that this code means a compaction. etcd's proxy keeps only the message.
        Err(status) if status.code() == Code::OutOfRange || ServerError::Compacted.is(&status) => {
            Ok(true)
        }
        Err(status) => Err(status),
    }
}

/// Whether a revision has put a key. The member walks all keys for this.
async fn has_puts(client: &Client, revision: i64) -> Result<bool, Status> {
    let request = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        min_mod_revision: revision,
        keys_only: true,
        limit: 1,
        ..Default::default()
    };
    Ok(!client
        .kv()
        .range(request)
        .await?
        .into_inner()
        .kvs
        .is_empty())
}

/// Watches all keys from a revision on.
pub async fn watch_from(
    client: &Client,
    start_revision: i64,
) -> Result<
    (
        mpsc::Sender<pb::WatchRequest>,
        tonic::Streaming<pb::WatchResponse>,
    ),
    Status,
> {
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision,
            fragment: true,
            ..Default::default()
        })),
    };
    // The request stream stays open until this sender is dropped.
    let (requests, receiver) = mpsc::channel(1);
    let mut request =
        tonic::Request::new(tokio_stream::once(create).chain(ReceiverStream::new(receiver)));
    let leader = tonic::metadata::MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", leader);
    Ok((requests, client.watch().watch(request).await?.into_inner()))
}

/// Reads the checksums of the changes of a revision that is not in the future; `None` for the first revision, and before a compaction.
pub async fn sums_of(client: &Client, wanted: i64) -> Result<Option<Sums>, Status> {
    if wanted <= 1 {
        return Ok(None);
    }
    // A watch does not say that a compaction has left no change of a revision.
    let mut may_be_empty = is_compacted_at(client, wanted).await?;
    let ((_open, mut responses), mut sums) = (watch_from(client, wanted).await?, Sums::default());
    loop {
        let patience = if may_be_empty {
            EMPTY_REVISION_WAIT
        } else {
            SILENCE_MAX
        };
        let response = match tokio::time::timeout(patience, responses.message()).await {
            Err(_) if std::mem::take(&mut may_be_empty) => match has_puts(client, wanted).await? {
                true => continue,
                false => return Ok(Some(Sums::default())),
            },
            Err(_) => None,
            Ok(response) => response?,
        };
        let response = response.ok_or_else(|| Status::unavailable("the watch delivers nothing"))?;
        if response.compact_revision != 0 {
            return Ok(None);
        }
        if response.canceled {
            return Err(Status::unavailable(response.cancel_reason));
        }
        for event in response
            .events
            .iter()
            .filter(|event| revision(event) == wanted)
        {
            sums.add(event);
        }
        if !response.events.is_empty() && !response.fragment {
            return Ok(Some(sums));
        }
    }
}

/// Whether the changes that the cluster has for a revision are the expected ones.
pub async fn are_same(
    client: &Client,
    revision: i64,
    found: Sums,
    expected: Sums,
) -> Result<bool, Status> {
    Ok(found == expected
        || found.all == found.puts
            && found.puts == expected.puts
            && is_compacted_at(client, revision).await?)
}

/// Whether a second watch delivers the revision `after` with these checksums, and then these changes. They must be whole revisions.
pub async fn delivers_again(
    client: &Client,
    (after, expected): (i64, Option<Sums>),
    mut events: &[&Event],
) -> Result<bool, Status> {
    let latest = current(client).await?.revision;
    if events.last().is_some_and(|it| revision(it) > latest) {
        return Ok(false);
    }
    let (mut watch, mut found) = (watch_from(client, after).await?, Sums::default());
    while !events.is_empty() {
        let response = tokio::time::timeout(SILENCE_MAX, watch.1.message())
            .await
            .unwrap_or(Ok(None))?;
        let response = response.ok_or_else(|| Status::unavailable("the watch delivers nothing"))?;
        let (earlier, later) = response
            .events
            .split_at(response.events.partition_point(|it| revision(it) <= after));
        earlier.iter().for_each(|event| found.add(event));
        if response.compact_revision != 0
            || later.iter().zip(events).any(|(found, held)| found != *held)
        {
            return Ok(false);
        }
        if response.canceled {
            return Err(Status::unavailable(response.cancel_reason));
        }
        events = events.get(later.len()..).unwrap_or_default();
        // etcd's proxy can skip the history up to the revision of the header, so a new watch reads that part.
        let last = response
            .events
            .last()
            .map(revision)
            .filter(|_| !response.fragment && !events.is_empty());
        if let Some(last) = last.filter(|it| *it < response.header.unwrap_or_default().revision) {
            watch = watch_from(client, last + 1).await?;
        }
    }
    drop(watch);
    are_same(client, after, found, expected.unwrap_or(found)).await
}
