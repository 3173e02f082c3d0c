//! Background tasks that keep the ownership valid: they renew the session's lease, watch the leasing keys, and delete
//! leasing keys that other proxies request.

use std::sync::Arc;
use std::time::Duration;

use ferrite_client::pb::request_op::Request;
use ferrite_client::pb::watch_request::RequestUnion;
use ferrite_client::{Client, Code, describe, pb};
use ferrite_proto::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::{Shared, created_before, operation, transaction};
use crate::call::{self, Caller, SharedKv};
use crate::namespace::Namespace;

/// TTL of the leasing keys' lease in seconds, as in etcd.
const TTL: i64 = 60;
/// Delay before the next attempt.
const RETRY: Duration = Duration::from_secs(1);
/// Timeout for requests that do not come from a client.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the watch of leasing keys requests a progress notification.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A watch without any response for this time counts as broken, even if its connection is open.
const WATCH_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum outage of the leasing-key watch before the session ends. Other proxies may wait this long for a key owned
/// here.
const WATCH_OUTAGE_MAX: Duration = Duration::from_secs(15);
/// Maximum number of leasing keys deleted in one transaction, far below the limit for operations.
const RELEASES: usize = 32;

/// Runs sessions, each with its own lease, as long as the proxy runs.
pub(super) async fn sessions(shared: Arc<Shared>, client: Client) {
    loop {
        match session(&shared, &client).await {
            Ok(lease) => {
                tracing::warn!(lease, "the session of leasing keys is over");
                shared.drop_ownership();
                revoke_session(&shared, &client, lease).await;
            }
            Err(status) => {
                let error = describe(&status);
                tracing::warn!(error, "cannot begin a session of leasing keys");
            }
        }
        sleep(RETRY).await;
    }
}

/// Grants a lease and renews it until the session ends. Returns the lease's ID.
async fn session(shared: &Shared, client: &Client) -> Result<i64, Status> {
    let mut asked = Instant::now();
    let grant = pb::LeaseGrantRequest { ttl: TTL, id: 0 };
    let granted = client.lease().lease_grant(grant).await?.into_inner();
    let lease = granted.id;
    let mut ttl = granted.ttl;
    tracing::info!(lease, ttl, "a session of leasing keys has begun");
    loop {
        // The member counts the TTL from a later time than `asked`, so this deadline is safe. The margin of a tenth
        // allows for clock drift.
        let lifetime = Duration::from_secs(u64::try_from(ttl).unwrap_or_default());
        let until = asked + lifetime - lifetime / 10;
        shared.table().extend_session(lease, until.into_std());
        shared.begun.send_replace(true);
        let mut pause = lifetime / 3;
        ttl = loop {
            tokio::select! {
                () = sleep(pause) => {}
                () = shared.session_ended.notified() => return Ok(lease),
            }
            asked = Instant::now();
            if asked >= until {
                return Ok(lease);
            }
            match timeout(REQUEST_TIMEOUT, keep_alive_once(client, lease)).await {
                Ok(Ok(0)) => return Ok(lease),
                Ok(Ok(ttl)) => break ttl,
                Ok(Err(_)) | Err(_) => pause = RETRY,
            }
        };
    }
}

/// Renews a lease once. Returns its TTL in seconds, or 0 if it has expired.
async fn keep_alive_once(client: &Client, id: i64) -> Result<i64, Status> {
    let asked = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut answers = client.lease().lease_keep_alive(asked).await?.into_inner();
    let answer = answers.message().await?;
    answer
        .map(|answer| answer.ttl.max(0))
        .ok_or_else(|| Status::unavailable("the member ended the stream"))
}

/// Tries to revoke a lease, which also deletes its leasing keys.
async fn revoke_session(shared: &Shared, client: &Client, id: i64) {
    let mut lease = client.lease();
    let revoked = timeout(
        REQUEST_TIMEOUT,
        lease.lease_revoke(pb::LeaseRevokeRequest { id }),
    )
    .await;
    let over = match revoked {
        Ok(Ok(_)) => true,
        Ok(Err(status)) => status.code() == Code::NotFound,
        Err(_) => false,
    };
    if over {
        shared.table().forget(id);
    }
}

/// Ends the session, so that other proxies need not wait for keys that this one owns.
pub(super) async fn release_all(shared: &Shared, client: &Client) {
    let lease = shared.table().session();
    shared.drop_ownership();
    if let Some(lease) = lease {
        revoke_session(shared, client, lease).await;
    }
}

/// Watches the leasing keys in this namespace as long as the proxy runs.
pub(super) async fn watch_leasing_keys(shared: Arc<Shared>, client: Client, names: Namespace) {
    let mut next = 0;
    let mut deaf_since = Instant::now();
    loop {
        let (connected, ended) = watch(&shared, &client, &names, &mut next).await;
        shared.table().set_watched(false);
        if connected {
            deaf_since = Instant::now();
        }
        let lost = match ended {
            // The events since the last response are lost.
            Ended::Refused => true,
            Ended::Broken => deaf_since.elapsed() > WATCH_OUTAGE_MAX,
        };
        if lost {
            next = 0;
            deaf_since = Instant::now();
            shared.end_session();
        }
        shared.wake_all();
        sleep(if connected && !lost {
            RETRY / 20
        } else {
            RETRY
        })
        .await;
    }
}

enum Ended {
    /// The member rejected or cancelled the watch.
    Refused,
    /// The connection or stream broke.
    Broken,
}

/// Runs one watch until it ends. Also returns whether the member had created it. `next` is the revision at which the
/// next watch continues.
async fn watch(
    shared: &Shared,
    client: &Client,
    names: &Namespace,
    next: &mut i64,
) -> (bool, Ended) {
    let create = pb::WatchCreateRequest {
        key: names.key(b""),
        range_end: names.range_end(b"\0"),
        start_revision: *next,
        ..Default::default()
    };
    let request = |union| pb::WatchRequest {
        request_union: Some(union),
    };
    let (requests, queued) = mpsc::channel(2);
    // Cannot fail: the new channel has capacity for two requests.
    let _sent = requests.try_send(request(RequestUnion::CreateRequest(create)));
    let mut asked = tonic::Request::new(ReceiverStream::new(queued));
    // A member without a leader gets no events. Requiring a leader ends the watch in this case.
    let value = MetadataValue::from_static("true");
    asked.metadata_mut().insert("hasleader", value);
    let mut stub = client.watch();
    let opened = stub.watch(asked);
    let mut answers = match timeout(REQUEST_TIMEOUT, opened).await {
        Ok(Ok(answers)) => answers.into_inner(),
        Ok(Err(_)) | Err(_) => return (false, Ended::Broken),
    };
    let mut connected = false;
    let mut last = Instant::now();
    loop {
        let response = tokio::select! {
            response = answers.message() => response,
            () = sleep(PROGRESS_INTERVAL) => {
                if last.elapsed() > WATCH_TIMEOUT {
                    return (connected, Ended::Broken);
                }
                let progress = pb::WatchProgressRequest {};
                let _full = requests.try_send(request(RequestUnion::ProgressRequest(progress)));
                continue;
            }
        };
        let Ok(Some(response)) = response else {
            return (connected, Ended::Broken);
        };
        last = Instant::now();
        if response.canceled {
            if !response.cancel_reason.is_empty() {
                let reason = &response.cancel_reason;
                tracing::warn!(reason, "the leasing keys cannot be watched");
            }
            return (connected, Ended::Refused);
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.created {
            connected = true;
            // Start at the current revision: nothing was acquired before.
            if *next == 0 {
                *next = revision + 1;
            }
            shared.table().set_watched(true);
        }
        let now = std::time::Instant::now();
        let mut table = shared.table();
        for event in &response.events {
            let Some(pair) = &event.kv else { continue };
            let key = names.strip(&pair.key);
            table.event(&key, event, now);
            *next = (*next).max(pair.mod_revision + 1);
            if event.r#type == EventType::Delete as i32 {
                shared.wake(&key);
            }
        }
        drop(table);
        if !response.events.is_empty() {
            shared.release.notify_one();
        }
    }
}

/// Whether an error means that the lease is gone, or that authentication is enabled and denies this proxy access.
pub(super) fn ends_session(status: &Status) -> bool {
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => true,
        Code::InvalidArgument => ferrite_client::ServerError::NoUser.is(status),
        Code::NotFound => status.message() == "etcdserver: requested lease not found",
        _ => false,
    }
}

/// Deletes leasing keys that this proxy no longer needs, as long as it runs.
pub(super) async fn release(shared: Arc<Shared>, kv: SharedKv) {
    loop {
        let all = shared.table().to_release(RELEASES);
        if all.is_empty() {
            shared.release.notified().await;
            continue;
        }
        let each = all.iter().map(|(key, created)| {
            let key = shared.leasing_key(key);
            let delete = pb::DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            };
            let only = pb::TxnRequest {
                compare: vec![created_before(key, Default::default(), created + 1)],
                success: vec![operation(Request::RequestDeleteRange(delete))],
                ..Default::default()
            };
            operation(Request::RequestTxn(only))
        });
        let txn = transaction(Vec::new(), each.collect());
        let caller = Caller::default();
        match timeout(REQUEST_TIMEOUT, call::txn(&*kv, &caller, txn)).await {
            Ok(Ok(_)) => shared.table().released(&all),
            Ok(Err(status)) if ends_session(&status) => {
                // The leasing keys are deleted when the lease expires.
                let error = describe(&status);
                tracing::warn!(error, "leasing keys cannot be given back");
                shared.table().released(&all);
                shared.end_session();
                sleep(RETRY).await;
            }
            Ok(Err(_)) | Err(_) => sleep(RETRY / 10).await,
        }
    }
}
