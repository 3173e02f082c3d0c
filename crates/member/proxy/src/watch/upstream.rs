//! A watch on a member, shared by several watchers. It outlives its stream (`upstream_streams`): if the stream
//! breaks, it continues on another one after the last delivered revision, so that no event is lost or repeated.

use std::sync::Arc;
use std::time::Duration;

use ferrite_client::{Code, describe, pb};
use tonic::Status;

use super::Shared;
use super::broadcasts::{BroadcastId, Range, is_progress};
use crate::call::Caller;

/// Delay before the first retry with a new stream. It grows up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Why a stream ended.
enum Ended {
    /// The member rejected or cancelled the watch.
    Canceled,
    /// The member rejected the watch for this caller.
    Refused(String),
    /// The connection or stream broke, or a compaction has ended some of the watchers.
    Broken,
}

/// Whether a retry on another stream would fail too.
fn is_final(status: &Status) -> bool {
    !matches!(status.code(), Code::Unavailable | Code::Internal)
}

/// Serves a broadcast until it has no watchers.
pub(super) async fn run(shared: Arc<Shared>, range: Range, number: BroadcastId) {
    let mut position = WatchPosition {
        shared: &shared,
        range: &range,
        number,
        next: None,
        created: false,
    };
    let mut pause = PAUSE_MIN;
    while let Some(caller) = shared.broadcasts.caller(&range, number) {
        match position.stream(&caller).await {
            Ended::Canceled => return,
            Ended::Refused(reason) => shared.broadcasts.refuse(&range, number, &caller, &reason),
            Ended::Broken => {
                tokio::time::sleep(pause).await;
                pause = match position.created {
                    true => PAUSE_MIN,
                    false => (pause * 2).min(PAUSE_MAX),
                };
            }
        }
    }
}

/// The progress of the watch.
struct WatchPosition<'a> {
    shared: &'a Shared,
    range: &'a Range,
    number: BroadcastId,
    /// The next expected revision, once it is known.
    next: Option<i64>,
    /// Whether the watchers were told that the watch is created.
    created: bool,
}

impl WatchPosition<'_> {
    async fn stream(&mut self, caller: &Caller) -> Ended {
        let names = &self.shared.namespace;
        let start = match self.next {
            Some(next) => next,
            None => self.shared.broadcasts.start(self.range, self.number),
        };
        let create = pb::WatchCreateRequest {
            key: names.key(&self.range.key),
            range_end: names.range_end(&self.range.end),
            start_revision: start,
            progress_notify: true,
            // At least one of the watchers may need it.
            prev_kv: true,
            ..Default::default()
        };
        let mut line =
            self.shared
                .upstream_streams
                .open_watch(caller, self.range.requires_leader, create);
        loop {
            match line.next().await {
                Ok(Some(response)) => {
                    if let Some(ended) = self.take(response, start) {
                        return ended;
                    }
                }
                Ok(None) => return Ended::Broken,
                Err(status) => return ended(&status),
            }
        }
    }

    fn take(&mut self, mut response: pb::WatchResponse, start: i64) -> Option<Ended> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.created && response.canceled {
            return Some(Ended::Refused(response.cancel_reason));
        }
        // Behind etcd's proxy, a watch can get the compaction of another one. Opening it again would repeat that.
        if response.compact_revision > start {
            self.shared
                .broadcasts
                .compact(self.range, self.number, &response);
            self.next = self.next.max(Some(response.compact_revision));
            return Some(Ended::Broken);
        }
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let next = match last {
            Some(pair) => pair.mod_revision + 1,
            // A watch with a past start revision has not delivered its events yet when it is created.
            None if response.created && start > 0 => start,
            None if response.created || is_progress(&response) => revision + 1,
            None => self.next.unwrap_or(start),
        };
        let next = next.max(self.next.unwrap_or(0));
        self.next = Some(next);
        for event in &mut response.events {
            self.shared.namespace.event(event);
        }
        // Do not report the creation again after a reconnect.
        if !(response.created && self.created) {
            let (broadcasts, range) = (&self.shared.broadcasts, self.range);
            broadcasts.deliver(range, self.number, &response, next);
        }
        self.created |= response.created;
        response.canceled.then_some(Ended::Canceled)
    }
}

fn ended(status: &Status) -> Ended {
    match is_final(status) {
        true => Ended::Refused(describe(status)),
        false => Ended::Broken,
    }
}
