//! `import`: writes the keys of an export. It deletes nothing.

use std::io::Read as _;

use bytes::Bytes;
use ferrite_cli::key_text::shown;
use ferrite_cli::program::Invocation;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_client::pb::{self, request_op::Request, response_op::Response};
use ferrite_client::{Client, ServerError, Status, describe};

use super::{count, format};
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

/// Most keys in a transaction: the default of `--max-txn-ops`. A member with a lower limit gets fewer.
const BATCH_KEYS: usize = 128;
/// Most bytes in a transaction with several keys.
const BATCH_BYTES: usize = 1 << 20;

type Pair = (Bytes, Bytes);

fn size((key, value): &Pair) -> usize {
    key.len() + value.len()
}

fn operations(pairs: &[Pair], request: impl Fn(&Pair) -> Request) -> Vec<pb::RequestOp> {
    let requests = pairs.iter().map(|pair| Some(request(pair)));
    requests.map(|request| pb::RequestOp { request }).collect()
}

fn put((key, value): &Pair) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value: value.clone(),
        ..Default::default()
    })
}

/// The batch at which a pass has failed.
struct Stopped {
    /// Number of pairs before it.
    done: usize,
    status: Status,
}

/// Sends one transaction for each batch of pairs, in order, and passes each batch to `answered`. A refused batch is halved, down to the key that causes the refusal.
async fn in_batches(
    client: &Client,
    pairs: &[Pair],
    request: impl Fn(&[Pair]) -> pb::TxnRequest,
    mut answered: impl FnMut(&[Pair], pb::TxnResponse),
) -> Result<(), Stopped> {
    let (mut done, mut keys_max) = (0, BATCH_KEYS);
    while done < pairs.len() {
        let mut bytes = 0;
        let fitting = pairs[done..].iter().take(keys_max).take_while(|pair| {
            bytes += size(pair);
            bytes <= BATCH_BYTES
        });
        let batch = &pairs[done..][..fitting.count().max(1)];
        let is_too_large = |text: &str| {
            text.contains("too many operations")
                || text.contains("too large")
                || text.contains("larger than max")
        };
        match client.kv().txn(request(batch)).await {
            Ok(response) => {
                answered(batch, response.into_inner());
                done += batch.len();
            }
            Err(status)
                if batch.len() > 1
                    && (is_too_large(status.message())
                        || ServerError::PermissionDenied.is(&status)) =>
            {
                keys_max = batch.len() / 2
            }
            Err(status) => return Err(Stopped { done, status }),
        }
    }
    Ok(())
}

/// Lets the cluster check the permission for each key, and the size of the largest pair. The puts are in the branch that does not run.
async fn rehearse(client: &Client, pairs: &[Pair]) -> Result<(), Failure> {
    let unused = |pairs: &[Pair]| pb::TxnRequest {
        failure: operations(pairs, put),
        ..Default::default()
    };
    let keys = Vec::from_iter(pairs.iter().map(|(key, _)| (key.clone(), Bytes::new())));
    let largest = Vec::from_iter(pairs.iter().max_by_key(|pair| size(pair)).cloned());
    for (pairs, which) in [(keys, "the key"), (largest, "the value of")] {
        let refused = in_batches(client, &pairs, unused, |_, _| {}).await;
        refused.map_err(|Stopped { done, status }| {
            let (key, cause) = (shown(&pairs[done].0), describe(&status));
            let text = format!(
                "nothing was written, because the cluster does not take {which} {key}: {cause}"
            );
            Failure::of_call(exit::ERROR, text, &status)
        })?;
    }
    Ok(())
}

/// Prints the keys that an import would create or change.
async fn preview(client: &Client, pairs: &[Pair]) -> Result<(), Failure> {
    let get = |(key, _): &Pair| {
        Request::RequestRange(pb::RangeRequest {
            key: key.clone(),
            ..Default::default()
        })
    };
    let request = |batch: &[Pair]| pb::TxnRequest {
        success: operations(batch, get),
        ..Default::default()
    };
    let mut differing = 0;
    let compared = in_batches(client, pairs, request, |batch, answer| {
        for ((key, value), found) in batch.iter().zip(answer.responses) {
            let stored = match found.response {
                Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
                _ => None,
            };
            if stored
                .as_ref()
                .is_none_or(|it| it.value != *value || it.lease != 0)
            {
                differing += 1;
                console::line(&format!(
                    "{}  {}",
                    if stored.is_some() { "change" } else { "create" },
                    shown(key)
                ));
            }
        }
    });
    let result = match compared.await {
        Ok(()) => format!("of which {differing} would differ"),
        Err(it) if ServerError::PermissionDenied.is(&it.status) => {
            "which this user may not read".to_owned()
        }
        Err(it) => return Err(it.status.into()),
    };
    console::line(&format!(
        "Would write {}, {result}. Nothing was changed.",
        count(pairs.len() as u64)
    ));
    Ok(())
}

/// `import`.
pub async fn import(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let mut input = Vec::new();
    let read = console::stdin().read_to_end(&mut input);
    read.map_err(|error| {
        Failure::new(exit::ERROR, format!("cannot read standard input: {error}"))
    })?;
    let pairs = format::parse(&input);
    let pairs = pairs.map_err(|error| {
        Failure::new(exit::INVALID_INPUT, format!("nothing was written: {error}"))
    })?;
    drop(input);
    let client = session.client().await?;
    rehearse(&client, &pairs).await?;
    if call.values.bool("dry-run") {
        return preview(&client, &pairs).await;
    }
    let mut progress = Progress::new("importing", Unit::Count, Some(pairs.len() as u64));
    let request = |batch: &[Pair]| pb::TxnRequest {
        success: operations(batch, put),
        ..Default::default()
    };
    let written = in_batches(&client, &pairs, request, |batch, _| {
        progress.add(batch.len() as u64)
    })
    .await;
    drop(progress);
    written.map_err(|Stopped { done, status }| {
        let (cause, key) = (describe(&status), shown(&pairs[done].0));
        let text = format!(
            "{cause}. The {} before {key} are written. Repeating the import is safe",
            count(done as u64)
        );
        Failure::of_call(exit::ERROR, text, &status)
    })?;
    console::line(&format!("Imported {}.", count(pairs.len() as u64)));
    Ok(())
}
