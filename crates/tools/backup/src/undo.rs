//! Restores keys of a running cluster to an earlier state. Every transaction compares the revisions that were read when
//! the changes were planned, so that no later write is overwritten.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use ferrite_client::{Client, Code, Status, describe, pb};
use ferrite_proto::mvccpb::KeyValue;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;

use crate::error::Error;
use crate::history::Chosen;
use crate::scope::Scope;
use crate::view::{self, Difference, Keys, Selection};

/// Maximum number of keys in one response.
const PAGE: i64 = 1000;
/// Maximum number of changes in one transaction. etcd allows 128 by default.
const OPS_MAX: usize = 100;
/// Maximum size of the changes in one transaction, in bytes. etcd allows requests of 1.5 MB by default.
const BYTES_MAX: usize = 1 << 20;

/// The selected keys of a running cluster.
#[derive(Clone, Debug)]
pub struct Present {
    /// The keys.
    pub keys: Keys,
    /// ID of the cluster.
    pub cluster_id: u64,
    /// The revision at which they were read.
    pub revision: i64,
}

/// One change in the running cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Puts back a key that was deleted.
    Create(KeyValue),
    /// Replaces the present key-value, which is the second, by the earlier one.
    Replace(KeyValue, KeyValue),
    /// Deletes a key that did not exist in the earlier state.
    Delete(KeyValue),
}

impl Step {
    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Create(kv) | Self::Replace(kv, _) | Self::Delete(kv) => &kv.key,
        }
    }

    /// The key-value that the step puts.
    fn earlier(&self) -> Option<&KeyValue> {
        match self {
            Self::Create(kv) | Self::Replace(kv, _) => Some(kv),
            Self::Delete(_) => None,
        }
    }

    /// The last change of the key when the step was planned; 0 if the key was missing.
    fn seen_revision(&self) -> i64 {
        match self {
            Self::Create(_) => 0,
            Self::Replace(_, kv) | Self::Delete(kv) => kv.mod_revision,
        }
    }

    fn bytes(&self) -> usize {
        self.key().len() * 2 + self.earlier().map_or(0, |kv| kv.value.len())
    }
}

/// The changes that an undo would make.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The changes in their order.
    pub steps: Vec<Step>,
    /// Keys that are left out because their lease has ended. Without a lease they would never expire.
    pub expired: Vec<Bytes>,
}

/// The result of an undo.
#[derive(Debug, Default)]
pub struct Outcome<'a> {
    /// The steps that were made.
    pub done: Vec<&'a Step>,
    /// Keys that were written after the plan was made. They are unchanged.
    pub conflicts: Vec<Bytes>,
    /// Keys whose change the cluster refused, with its reason.
    pub refused: Vec<(Bytes, String)>,
    /// The error that ended the undo early. Earlier transactions stay committed, and another undo continues.
    pub interrupted: Option<Error>,
}

/// What other clients did to the keys of an undo after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drift {
    /// Keys that were put back and are missing again, although their lease has not ended.
    pub deleted: Vec<Bytes>,
    /// Keys that have a new value.
    pub written: Vec<Bytes>,
}

/// Reads the selected keys at a revision, or at the latest one if it is 0. Returns the header of the first response.
async fn scan(
    client: &Client,
    scope: &Scope,
    mut revision: i64,
    mut visit: impl FnMut(KeyValue),
) -> Result<pb::ResponseHeader, Status> {
    let mut first = None;
    let mut limit = PAGE;
    for prefix in scope.prefixes() {
        let (mut key, range_end) = Selection::Prefix(prefix).range();
        loop {
            let request = pb::RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit,
                revision,
                ..Default::default()
            };
            let page = match client.kv().range(request).await {
                Ok(page) => page.into_inner(),
                // A page of large values can exceed the size of a message.
                Err(status) if status.code() == Code::ResourceExhausted && limit > 1 => {
                    limit /= 10;
                    continue;
                }
                Err(status) => return Err(status),
            };
            let header = first.get_or_insert(page.header.unwrap_or_default());
            if revision == 0 {
                revision = header.revision;
            }
            let last = page.kvs.last().map(|kv| kv.key.clone());
            let selected = page.kvs.into_iter().filter(|kv| scope.has(&kv.key));
            selected.for_each(&mut visit);
            match last {
                Some(last) if page.more => key = [&last[..], b"\0"].concat().into(),
                _ => break,
            }
        }
    }
    Ok(first.unwrap_or_default())
}

/// Reads the selected keys of the cluster at one revision.
///
/// # Errors
/// A call failed.
pub async fn present(client: &Client, scope: &Scope) -> Result<Present, Error> {
    let mut keys = Keys::new();
    let header = scan(client, scope, 0, |mut kv| {
        // The decoded bytes share the buffer of their page, which also holds the keys that are not selected.
        kv.key = Bytes::copy_from_slice(&kv.key);
        kv.value = Bytes::copy_from_slice(&kv.value);
        keys.insert(kv.key.clone(), kv);
    })
    .await?;
    Ok(Present {
        keys,
        cluster_id: header.cluster_id,
        revision: header.revision,
    })
}

/// Returns the evidence that the cluster never had the earlier state, if there is any. Equal IDs prove nothing: all clusters
/// that were bootstrapped with the same flags have the same ID.
///
/// # Errors
/// A call failed.
pub async fn mismatch(
    client: &Client,
    scope: &Scope,
    chosen: &Chosen,
    earlier: &Keys,
    present: &Present,
) -> Result<Option<String>, Error> {
    let revision = chosen.revision;
    // The ID is 0 if the description of the series is lost.
    if chosen.cluster_id != 0 && chosen.cluster_id != present.cluster_id {
        return Ok(Some(format!(
            "its ID is {:x}, and the backup is of the cluster {:x}",
            present.cluster_id, chosen.cluster_id
        )));
    }
    if present.revision < revision {
        return Ok(Some(format!(
            "it is at revision {}, and has never reached revision {revision}",
            present.revision
        )));
    }
    // A key that is older than the revision was in the earlier state. This holds after a compaction too.
    let is_consistent = |kv: &KeyValue| match earlier.get(&kv.key) {
        _ if kv.create_revision > revision => true,
        Some(then) if kv.mod_revision > revision => then.create_revision == kv.create_revision,
        then => then == Some(kv),
    };
    let mut is_equal = present.keys.values().all(is_consistent);
    let mut count = 0;
    let compared = scan(client, scope, revision, |kv| {
        count += 1;
        is_equal &= earlier.get(&kv.key) == Some(&kv);
    });
    match compared.await {
        Ok(_) => is_equal &= count == earlier.len(),
        // The cluster has compacted the revision.
        Err(status) if status.code() == Code::OutOfRange => {}
        Err(status) => return Err(status.into()),
    }
    Ok((!is_equal).then(|| format!("at revision {revision} it had other keys than the backup")))
}

/// Remembers which leases exist.
struct Leases<'a> {
    client: &'a Client,
    alive: BTreeMap<i64, bool>,
}

impl<'a> Leases<'a> {
    fn new(client: &'a Client) -> Self {
        // The ID 0 stands for no lease.
        let alive = BTreeMap::from([(0, true)]);
        Self { client, alive }
    }

    async fn is_alive(&mut self, id: i64) -> Result<bool, Error> {
        if let Some(is_alive) = self.alive.get(&id) {
            return Ok(*is_alive);
        }
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let lease = self.client.lease().lease_time_to_live(request).await?;
        let is_alive = lease.into_inner().ttl > 0;
        self.alive.insert(id, is_alive);
        Ok(is_alive)
    }
}

/// Plans the steps from the present to the earlier state; with `only_missing`, only those that create keys.
///
/// Keys return in the order of their creation, because a later key may refer to an earlier one: the garbage collector of
/// Kubernetes deletes an object whose owner is missing. Deletions come last, the newest key first.
///
/// # Errors
/// A call failed.
pub async fn plan(
    client: &Client,
    earlier: &Keys,
    present: &Keys,
    only_missing: bool,
) -> Result<Plan, Error> {
    let mut leases = Leases::new(client);
    let mut plan = Plan::default();
    let mut deletions = Vec::new();
    for difference in view::differences(earlier, present) {
        let step = match difference {
            Difference::Deleted(then) => Step::Create(then),
            _ if only_missing => continue,
            Difference::Changed(then, now) => Step::Replace(then, now),
            Difference::Created(now) => {
                deletions.push(now);
                continue;
            }
        };
        let lease = step.earlier().map_or(0, |kv| kv.lease);
        match leases.is_alive(lease).await? {
            true => plan.steps.push(step),
            false => plan.expired.push(step.key().clone()),
        }
    }
    let created = |step: &Step| step.earlier().map(|kv| kv.create_revision);
    plan.steps.sort_by_key(created);
    deletions.sort_by_key(|kv| Reverse(kv.create_revision));
    plan.steps.extend(deletions.into_iter().map(Step::Delete));
    Ok(plan)
}

/// Applies the steps in batches, each in one transaction. A step that fails does not stop the others.
pub async fn apply<'a>(client: &Client, steps: &'a [Step]) -> Outcome<'a> {
    let mut outcome = Outcome::default();
    let mut rest = steps;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting = rest.iter().take(OPS_MAX).take_while(|step| {
            bytes += step.bytes();
            bytes <= BYTES_MAX
        });
        let (batch, later) = rest.split_at(fitting.count().max(1));
        rest = later;
        if let Err(status) = apply_batch(client, batch, &mut outcome).await {
            outcome.interrupted = Some(status.into());
            break;
        }
    }
    outcome
}

/// Halves a batch that fails until the steps that cause the failure are alone.
async fn apply_batch<'a>(
    client: &Client,
    batch: &'a [Step],
    outcome: &mut Outcome<'a>,
) -> Result<(), Status> {
    let mut pending = vec![batch];
    while let Some(steps) = pending.pop() {
        match (commit(client, steps).await, steps) {
            (Ok(true), _) => outcome.done.extend(steps),
            (Err(status), _) if !is_about_request(&status) => return Err(status),
            (Ok(false), [step]) => outcome.conflicts.push(step.key().clone()),
            (Err(status), [step]) => {
                let reason = describe(&status).to_string();
                outcome.refused.push((step.key().clone(), reason));
            }
            _ => {
                let (first, second) = steps.split_at(steps.len() / 2);
                pending.extend([second, first]);
            }
        }
    }
    Ok(())
}

/// Whether the cluster refused a transaction for its content: its size, its number of operations, a lease that has ended,
/// or a key that the user may not write.
fn is_about_request(status: &Status) -> bool {
    match status.code() {
        Code::InvalidArgument | Code::NotFound | Code::PermissionDenied => true,
        // A full database has the same code.
        Code::ResourceExhausted => status.message().contains("larger than max"),
        _ => false,
    }
}

/// Applies steps in one transaction. Returns `false` if one of the keys was written after it was read.
async fn commit(client: &Client, steps: &[Step]) -> Result<bool, Status> {
    let unchanged = |step: &Step| pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: step.key().clone(),
        target_union: Some(TargetUnion::ModRevision(step.seen_revision())),
        ..Default::default()
    };
    let change = |step: &Step| pb::RequestOp {
        request: Some(match step.earlier() {
            Some(kv) => Request::RequestPut(pb::PutRequest {
                key: kv.key.clone(),
                value: kv.value.clone(),
                lease: kv.lease,
                ..Default::default()
            }),
            None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: step.key().clone(),
                ..Default::default()
            }),
        }),
    };
    let request = pb::TxnRequest {
        compare: steps.iter().map(unchanged).collect(),
        success: steps.iter().map(change).collect(),
        failure: Vec::new(),
    };
    Ok(client.kv().txn(request).await?.into_inner().succeeded)
}

/// Reads the keys again, and compares them with the steps that were made.
///
/// # Errors
/// A call failed.
pub async fn drift(client: &Client, scope: &Scope, done: &[&Step]) -> Result<Drift, Error> {
    let now = present(client, scope).await?.keys;
    let mut leases = Leases::new(client);
    let mut drift = Drift::default();
    for step in done {
        let key = step.key().clone();
        match (step.earlier(), now.get(&key)) {
            (Some(put), None) if leases.is_alive(put.lease).await? => drift.deleted.push(key),
            (Some(put), Some(found)) if put.value == found.value => {}
            (_, Some(_)) => drift.written.push(key),
            (_, None) => {}
        }
    }
    Ok(drift)
}
