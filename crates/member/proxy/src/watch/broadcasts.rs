//! Groups the watchers that share one watch on a member.
//!
//! A range can have several such watches at different revisions. A watcher joins one that has not passed its start
//! revision. Two watches that reach the same revision are merged. Nothing here blocks: a watcher that does not accept
//! a response loses its stream.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_client::pb;
use ferrite_client::pb::watch_create_request::FilterType;
use ferrite_metrics::Metrics;
use ferrite_proto::mvccpb::Event;
use ferrite_proto::mvccpb::event::EventType;
use ferrite_watch::{MESSAGE_BYTES_MAX, split_between_revisions};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tonic::Status;

use super::output::ClientOutput;
use crate::call::Caller;

/// What the watchers of one shared watch have in common.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Range {
    /// The first key, as in the clients' requests.
    pub key: Bytes,
    /// The end of the range, as in the clients' requests.
    pub end: Bytes,
    /// Whether the watchers require a leader. Their watch then leaves a member that is cut off.
    pub requires_leader: bool,
    /// The auth token. The member ends a watch when its user loses the right, so each user needs its own watch.
    pub token: Vec<u8>,
}

/// A watcher of a client.
#[derive(Debug)]
pub struct Watcher {
    id: i64,
    /// The first revision to deliver; 0 until it is known.
    next: i64,
    progress: bool,
    prev_kv: bool,
    no_put: bool,
    no_delete: bool,
    caller: Caller,
    outlet: Arc<ClientOutput>,
    header: Option<pb::ResponseHeader>,
}

impl Watcher {
    /// Creates a watcher from a request.
    pub fn new(
        id: i64,
        create: &pb::WatchCreateRequest,
        caller: &Caller,
        outlet: &Arc<ClientOutput>,
    ) -> Self {
        let filters = |wanted: FilterType| create.filters.contains(&(wanted as i32));
        Watcher {
            id,
            next: create.start_revision,
            progress: create.progress_notify,
            prev_kv: create.prev_kv,
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            caller: caller.clone(),
            outlet: Arc::clone(outlet),
            header: None,
        }
    }

    fn is(&self, id: i64, outlet: &Arc<ClientOutput>) -> bool {
        self.id == id && Arc::ptr_eq(&self.outlet, outlet)
    }

    fn wants(&self, event: &Event) -> bool {
        let deleted = event.r#type == EventType::Delete as i32;
        !(deleted && self.no_delete || !deleted && self.no_put)
    }

    /// Sends the events that this watcher requested. Returns `false` if it cannot accept more.
    fn send(&mut self, response: &pb::WatchResponse) -> bool {
        let progress = is_progress(response);
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        // The member of the shared watch may lag behind the one that has created this watcher.
        let is_behind =
            revision + 1 < self.next || self.header.is_some_and(|it| revision < it.revision);
        if progress && (!self.progress || is_behind) {
            return true;
        }
        if self.next == 0 {
            // The watcher has no start revision: it begins after the revision at which the member created the watch.
            self.next = revision + 1;
        }
        let mut events = Vec::new();
        let mut last = 0;
        for event in &response.events {
            let modified = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
            if modified < self.next {
                continue;
            }
            last = modified;
            if self.wants(event) {
                let mut event = event.clone();
                if !self.prev_kv {
                    event.prev_kv = None;
                }
                events.push(event);
            }
        }
        // All events of a transaction have the same revision, so advance only after the whole response.
        self.next = self.next.max(last + 1);
        let says_something =
            progress || response.created || response.canceled || response.compact_revision != 0;
        if events.is_empty() && !says_something {
            return true;
        }
        self.header.clone_from(&response.header);
        let response = pb::WatchResponse {
            header: response.header,
            watch_id: self.id,
            created: response.created,
            canceled: response.canceled,
            compact_revision: response.compact_revision,
            cancel_reason: response.cancel_reason.clone(),
            fragment: false,
            events,
        };
        // A member that runs etcd sends responses of any size.
        split_between_revisions(response, MESSAGE_BYTES_MAX)
            .all(|piece| self.outlet.try_send(piece))
    }
}

/// Whether a response is only a progress notification.
pub fn is_progress(response: &pb::WatchResponse) -> bool {
    response.events.is_empty()
        && !response.created
        && !response.canceled
        && response.compact_revision == 0
}

/// A watch on a member, and the watchers that share it.
struct Broadcast {
    number: u64,
    /// The next expected revision; 0 until the current revision is known.
    next: i64,
    /// Whether the member has created the watch.
    started: bool,
    receivers: Vec<Watcher>,
    task: Option<AbortHandle>,
}

impl Drop for Broadcast {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// Identifies the broadcast that a task serves.
pub type BroadcastId = u64;

#[derive(Default)]
struct Table {
    ranges: HashMap<Range, Vec<Broadcast>>,
    numbers: BroadcastId,
}

impl Table {
    fn find(&mut self, range: &Range, number: BroadcastId) -> Option<&mut Broadcast> {
        let all = self.ranges.get_mut(range)?;
        all.iter_mut().find(|one| one.number == number)
    }

    fn drop_empty(&mut self, range: &Range) {
        if let Some(all) = self.ranges.get_mut(range) {
            all.retain(|one| !one.receivers.is_empty());
            if all.is_empty() {
                self.ranges.remove(range);
            }
        }
    }
}

/// All watchers of the proxy.
pub struct Broadcasts {
    table: Mutex<Table>,
    metrics: Arc<Metrics>,
}

impl Broadcasts {
    /// Creates an empty set.
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Broadcasts {
            table: Mutex::default(),
            metrics,
        }
    }

    /// Adds a watcher. `header` comes from a response that a member has just sent. `start` starts a new watch on a
    /// member if the watcher cannot join an existing one.
    pub fn add(
        &self,
        range: &Range,
        mut receiver: Watcher,
        header: &pb::ResponseHeader,
        start: impl FnOnce(BroadcastId) -> AbortHandle,
    ) {
        let mut table = self.table.lock();
        let all = table.ranges.entry(range.clone()).or_default();
        let fitting = all.iter_mut().filter(|one| match receiver.next {
            // A watcher without a start revision begins after that of the header.
            0 if one.started => one.next - 1 <= header.revision,
            0 => one.next == 0,
            next => one.next != 0 && one.next <= next,
        });
        if let Some(one) = fitting.max_by_key(|one| one.next) {
            if one.started {
                if receiver.next == 0 {
                    receiver.next = header.revision + 1;
                }
                receiver.header = Some(*header);
                let created = pb::WatchResponse {
                    header: Some(*header),
                    watch_id: receiver.id,
                    created: true,
                    ..Default::default()
                };
                if !receiver.outlet.try_send(created) {
                    return;
                }
            }
            one.receivers.push(receiver);
            self.metrics.watchers_coalescing.add(1);
            return;
        }
        let number = table.numbers;
        table.numbers += 1;
        let broadcast = Broadcast {
            number,
            next: receiver.next,
            started: false,
            receivers: vec![receiver],
            task: Some(start(number)),
        };
        if let Some(all) = table.ranges.get_mut(range) {
            all.push(broadcast);
        }
    }

    /// Removes a watcher and returns the last response header that it received.
    pub fn remove(
        &self,
        range: &Range,
        id: i64,
        outlet: &Arc<ClientOutput>,
    ) -> Option<pb::ResponseHeader> {
        let mut table = self.table.lock();
        let mut header = None;
        for one in table.ranges.get_mut(range)? {
            let before = one.receivers.len();
            one.receivers.retain_mut(|receiver| {
                let found = receiver.is(id, outlet);
                if found {
                    header = receiver.header;
                }
                !found
            });
            self.update_coalescing(before, one.receivers.len());
        }
        table.drop_empty(range);
        header
    }

    /// Updates the metric of coalesced watchers when the number of watchers of one watch changes. The first watcher
    /// of a watch does not count.
    fn update_coalescing(&self, before: usize, now: usize) {
        let sharing = |count: usize| i64::try_from(count.saturating_sub(1)).unwrap_or(i64::MAX);
        let change = sharing(now) - sharing(before);
        if change != 0 {
            self.metrics.watchers_coalescing.add(change);
        }
    }

    /// Returns the start revision for the watch on the member; 0 means the current revision.
    pub fn start(&self, range: &Range, number: BroadcastId) -> i64 {
        let mut table = self.table.lock();
        table.find(range, number).map_or(0, |one| one.next)
    }

    /// Returns the caller whose credentials the watch on the member uses.
    pub fn caller(&self, range: &Range, number: BroadcastId) -> Option<Caller> {
        let mut table = self.table.lock();
        let one = table.find(range, number)?;
        one.receivers.first().map(|first| first.caller.clone())
    }

    /// Delivers a member's response to all watchers of a watch. `next` is the revision expected after it.
    pub fn deliver(
        &self,
        range: &Range,
        number: BroadcastId,
        response: &pb::WatchResponse,
        next: i64,
    ) {
        let mut table = self.table.lock();
        let Some(one) = table.find(range, number) else {
            return;
        };
        one.started = true;
        one.next = next;
        let before = one.receivers.len();
        if let Some(more) = before.checked_sub(1) {
            self.metrics.events_coalescing.add(more as u64);
        }
        one.receivers.retain_mut(|receiver| receiver.send(response));
        self.update_coalescing(before, one.receivers.len());
        if response.canceled {
            self.update_coalescing(one.receivers.len(), 0);
            one.receivers.clear();
        }
        self.merge(&mut table, range, number);
        table.drop_empty(range);
    }

    /// Ends the watchers that need a compacted revision. The watch must be opened again for the others.
    pub fn compact(&self, range: &Range, number: BroadcastId, response: &pb::WatchResponse) {
        let mut table = self.table.lock();
        let Some(one) = table.find(range, number) else {
            return;
        };
        let before = one.receivers.len();
        for mut ended in one
            .receivers
            .extract_if(.., |it| it.next < response.compact_revision)
        {
            ended.send(response);
        }
        one.next = one.next.max(response.compact_revision);
        self.update_coalescing(before, one.receivers.len());
        table.drop_empty(range);
    }

    /// Delivers a member's rejection to the watchers with the same credentials as this caller.
    pub fn refuse(&self, range: &Range, number: BroadcastId, caller: &Caller, reason: &str) {
        let mut table = self.table.lock();
        let Some(one) = table.find(range, number) else {
            return;
        };
        let before = one.receivers.len();
        one.receivers.retain(|receiver| {
            if receiver.caller.token() != caller.token() {
                return true;
            }
            if one.started {
                // The token may have ended since. The client then logs in again, and resumes its watches.
                receiver.outlet.end(Status::unavailable(reason));
                return false;
            }
            receiver.outlet.try_send(pb::WatchResponse {
                header: Some(pb::ResponseHeader::default()),
                watch_id: receiver.id,
                created: true,
                canceled: true,
                cancel_reason: reason.to_owned(),
                ..Default::default()
            });
            false
        });
        self.update_coalescing(before, one.receivers.len());
        table.drop_empty(range);
    }

    /// Merges two watches of one range that expect the same revision.
    fn merge(&self, table: &mut Table, range: &Range, number: BroadcastId) {
        let Some(all) = table.ranges.get_mut(range) else {
            return;
        };
        let Some(at) = all.iter().position(|one| one.number == number) else {
            return;
        };
        let next = all[at].next;
        let twin = |(index, one): (usize, &Broadcast)| {
            (index != at && one.started && one.next == next).then_some(index)
        };
        let Some(other) = all.iter().enumerate().find_map(twin) else {
            return;
        };
        let moved = std::mem::take(&mut all[at].receivers);
        let (here, there) = (moved.len(), all[other].receivers.len());
        for mut receiver in moved {
            // All earlier revisions were already delivered.
            receiver.next = receiver.next.max(next);
            all[other].receivers.push(receiver);
        }
        self.update_coalescing(here, 0);
        self.update_coalescing(there, here + there);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;
    use ferrite_proto::mvccpb::KeyValue;

    struct Client {
        outlet: Arc<ClientOutput>,
        responses: tonic::codegen::BoxStream<pb::WatchResponse>,
    }

    impl Client {
        fn new() -> Self {
            // Room for four small responses.
            let (outlet, responses) = ClientOutput::new(2_500);
            Client { outlet, responses }
        }

        fn receiver(&self, id: i64, start_revision: i64) -> Watcher {
            let create = pb::WatchCreateRequest {
                start_revision,
                ..Default::default()
            };
            Watcher::new(id, &create, &Caller::default(), &self.outlet)
        }

        /// Formats each response as `created@revision` or as the revisions of its events.
        fn heard(&mut self) -> Vec<String> {
            let mut heard = Vec::new();
            let mut context = Context::from_waker(Waker::noop());
            while let Poll::Ready(Some(Ok(response))) =
                self.responses.as_mut().poll_next(&mut context)
            {
                let revision = response.header.expect("a header").revision;
                let events = response.events.iter();
                let events: Vec<String> = events
                    .map(|event| event.kv.as_ref().expect("a pair").mod_revision.to_string())
                    .collect();
                heard.push(match response.created {
                    true => format!("created@{revision}"),
                    false => events.join(","),
                });
            }
            heard
        }
    }

    fn header(revision: i64) -> pb::ResponseHeader {
        pb::ResponseHeader {
            revision,
            ..Default::default()
        }
    }

    fn created(revision: i64) -> pb::WatchResponse {
        pb::WatchResponse {
            header: Some(header(revision)),
            created: true,
            ..Default::default()
        }
    }

    fn events(revisions: &[i64]) -> pb::WatchResponse {
        let events = revisions.iter().map(|revision| Event {
            kv: Some(KeyValue {
                mod_revision: *revision,
                ..Default::default()
            }),
            ..Default::default()
        });
        pb::WatchResponse {
            header: Some(header(*revisions.last().expect("some"))),
            events: events.collect(),
            ..Default::default()
        }
    }

    fn range() -> Range {
        Range::default()
    }

    /// Creates the table and the runtime for adding watchers.
    fn table() -> (Broadcasts, tokio::runtime::Runtime) {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let metrics = Arc::new(Metrics::default());
        (Broadcasts::new(metrics), runtime.expect("a runtime"))
    }

    fn add(
        broadcasts: &Broadcasts,
        runtime: &tokio::runtime::Runtime,
        receiver: Watcher,
        revision: i64,
    ) -> bool {
        let mut begun = false;
        broadcasts.add(&range(), receiver, &header(revision), |_| {
            begun = true;
            runtime.spawn(async {}).abort_handle()
        });
        begun
    }

    fn sharing(broadcasts: &Broadcasts) -> i64 {
        broadcasts.metrics.watchers_coalescing.get()
    }

    #[test]
    fn watchers_of_the_current_revision_share_one_broadcast() {
        let (broadcasts, runtime) = table();
        let (mut a, mut b, mut c) = (Client::new(), Client::new(), Client::new());
        assert!(add(&broadcasts, &runtime, a.receiver(0, 0), 5));
        assert!(!add(&broadcasts, &runtime, b.receiver(0, 0), 5));
        broadcasts.deliver(&range(), 0, &created(7), 8);
        // This client has already seen revision 9 elsewhere, so revisions 8 and 9 are not delivered to it.
        assert!(!add(&broadcasts, &runtime, c.receiver(3, 0), 9));
        assert_eq!(sharing(&broadcasts), 2);
        for revision in [8, 9, 10] {
            broadcasts.deliver(&range(), 0, &events(&[revision]), revision + 1);
        }
        assert_eq!(a.heard(), ["created@7", "8", "9", "10"]);
        assert_eq!(b.heard(), ["created@7", "8", "9", "10"]);
        assert_eq!(c.heard(), ["created@9", "10"]);
        broadcasts.remove(&range(), 0, &a.outlet);
        broadcasts.remove(&range(), 3, &c.outlet);
        assert_eq!(sharing(&broadcasts), 0);
        broadcasts.remove(&range(), 0, &b.outlet);
        assert!(broadcasts.table.lock().ranges.is_empty());
    }

    #[test]
    fn a_new_watcher_begins_after_the_revision_that_it_is_told() {
        let (broadcasts, runtime) = table();
        let (old, mut new) = (Client::new(), Client::new());
        assert!(add(&broadcasts, &runtime, old.receiver(0, 1), 16));
        broadcasts.deliver(&range(), 0, &created(16), 1);
        // A lagging member has checked the new watcher's rights.
        assert!(!add(&broadcasts, &runtime, new.receiver(0, 0), 11));
        broadcasts.deliver(&range(), 0, &events(&[12, 16, 17]), 18);
        assert_eq!(new.heard(), ["created@11", "12,16,17"]);

        // After a restore, the shared watch is ahead of the cluster.
        assert!(add(&broadcasts, &runtime, new.receiver(1, 0), 2));

        // The start of a watch in the future is no revision of the store.
        let (broadcasts, runtime) = table();
        assert!(add(&broadcasts, &runtime, old.receiver(0, 50), 9));
        broadcasts.deliver(&range(), 0, &created(9), 50);
        assert!(!add(&broadcasts, &runtime, new.receiver(0, 60), 9));
        assert_eq!(new.heard(), ["created@9"]);
    }

    #[test]
    fn the_refusal_of_a_running_watch_lets_its_client_resume() {
        let (broadcasts, runtime) = table();
        let mut client = Client::new();
        add(&broadcasts, &runtime, client.receiver(0, 0), 9);
        broadcasts.deliver(&range(), 0, &created(9), 10);
        assert_eq!(client.heard(), ["created@9"]);
        broadcasts.refuse(&range(), 0, &Caller::default(), "invalid auth token");
        let end = runtime.block_on(tokio_stream::StreamExt::next(&mut client.responses));
        assert_eq!(end.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
    }

    #[test]
    fn a_lagging_member_reports_no_progress_below_an_earlier_header() {
        let mut client = Client::new();
        let mut watcher = Watcher {
            progress: true,
            ..client.receiver(0, 3)
        };
        watcher.send(&created(9));
        for revision in [8, 9] {
            watcher.send(&pb::WatchResponse {
                created: false,
                ..created(revision)
            });
        }
        assert_eq!(client.heard(), ["created@9", ""]);
    }

    #[test]
    fn a_compaction_ends_only_the_watchers_that_need_its_revisions() {
        let (broadcasts, runtime) = table();
        let (mut old, mut valid) = (Client::new(), Client::new());
        assert!(add(&broadcasts, &runtime, old.receiver(0, 2), 9));
        assert!(!add(&broadcasts, &runtime, valid.receiver(0, 6), 9));
        broadcasts.deliver(&range(), 0, &created(9), 2);
        let compacted = pb::WatchResponse {
            created: false,
            canceled: true,
            compact_revision: 5,
            ..created(0)
        };
        broadcasts.compact(&range(), 0, &compacted);
        assert_eq!(broadcasts.start(&range(), 0), 5);
        broadcasts.deliver(&range(), 0, &events(&[5, 6]), 7);
        assert_eq!(old.heard(), ["created@9", ""]);
        assert_eq!(valid.heard(), ["created@9", "6"]);
    }

    #[test]
    fn a_watcher_of_old_revisions_catches_up_and_then_shares_a_broadcast() {
        let (broadcasts, runtime) = table();
        let (mut live, mut late) = (Client::new(), Client::new());
        assert!(add(&broadcasts, &runtime, live.receiver(0, 0), 9));
        broadcasts.deliver(&range(), 0, &created(9), 10);
        assert!(add(&broadcasts, &runtime, late.receiver(0, 4), 9));
        broadcasts.deliver(&range(), 1, &created(9), 4);
        broadcasts.deliver(&range(), 1, &events(&[4, 6]), 7);
        assert_eq!(sharing(&broadcasts), 0);
        // Both watches have reached revision 12, so they are merged.
        broadcasts.deliver(&range(), 0, &events(&[12, 12]), 13);
        broadcasts.deliver(&range(), 1, &events(&[12, 12]), 13);
        assert_eq!(sharing(&broadcasts), 1);
        assert_eq!(broadcasts.table.lock().ranges[&range()].len(), 1);
        broadcasts.deliver(&range(), 1, &events(&[13]), 14);
        broadcasts.deliver(&range(), 0, &events(&[13]), 14);
        assert_eq!(live.heard(), ["created@9", "12,12", "13"]);
        assert_eq!(late.heard(), ["created@9", "4,6", "12,12", "13"]);
        // A watcher can join if the shared watch has not reached its start revision.
        let mut next = Client::new();
        assert!(!add(&broadcasts, &runtime, next.receiver(0, 15), 13));
        broadcasts.deliver(&range(), 0, &events(&[14]), 15);
        broadcasts.deliver(&range(), 0, &events(&[15]), 16);
        assert_eq!(next.heard(), ["created@13", "15"]);
    }

    #[test]
    fn a_watcher_of_the_current_revision_does_not_wait_for_the_future_revision_of_another() {
        let (broadcasts, runtime) = table();
        let (mut early, mut current) = (Client::new(), Client::new());
        assert!(add(&broadcasts, &runtime, early.receiver(0, 12), 9));
        broadcasts.deliver(&range(), 0, &created(9), 12);
        assert!(add(&broadcasts, &runtime, current.receiver(0, 0), 9));
        broadcasts.deliver(&range(), 1, &created(9), 10);
        for revision in [10, 11, 12] {
            // From revision 11 on, the two watches are one.
            let number = u64::from(revision < 12);
            broadcasts.deliver(&range(), number, &events(&[revision]), revision + 1);
        }
        assert_eq!(current.heard(), ["created@9", "10", "11", "12"]);
        assert_eq!(early.heard(), ["created@9", "12"]);
    }

    #[test]
    fn a_client_that_does_not_read_loses_its_stream_and_no_other_does() {
        let (broadcasts, runtime) = table();
        let (slow, mut quick) = (Client::new(), Client::new());
        add(&broadcasts, &runtime, slow.receiver(0, 0), 1);
        add(&broadcasts, &runtime, quick.receiver(0, 0), 1);
        broadcasts.deliver(&range(), 0, &created(1), 2);
        for revision in 2..20 {
            broadcasts.deliver(&range(), 0, &events(&[revision]), revision + 1);
            assert_eq!(quick.heard().last(), Some(&revision.to_string()));
        }
        assert!(runtime.block_on(is_ready(slow.outlet.slow.notified())));
        assert_eq!(sharing(&broadcasts), 0);
    }

    /// Whether a future completes immediately.
    async fn is_ready(future: impl Future<Output = ()>) -> bool {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| std::task::Poll::Ready(future.as_mut().poll(cx).is_ready())).await
    }
}
