//! Splits a response that is too large for one message: into complete responses, or into fragments.

use ferrite_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use ferrite_proto::mvccpb::Event;
use prost::Message;

/// Most bytes of events in one message, unless they have the same revision: half of gRPC's default limit in clients.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// The bytes that an event adds to an encoded response.
fn field_len(event: &Event) -> usize {
    ferrite_mvcc::field_bytes(event.encoded_len())
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Splits a response into complete responses with at most `limit` bytes of events each. The events of one revision stay
/// together even if they exceed the limit, because a client resumes after the revision of the last event that it got.
pub fn split_between_revisions(
    mut response: WatchResponse,
    limit: usize,
) -> impl Iterator<Item = WatchResponse> {
    let mut earlier = Vec::new();
    // A live response has one revision, and is not measured.
    while response.events.first().map(revision) != response.events.last().map(revision) {
        let mut sizer = MessageSizer::new(limit, false);
        if (response.events.iter()).all(|event| sizer.add(revision(event), field_len(event))) {
            break;
        }
        let count = sizer.extent().events;
        // A client may resume after the revision of the header.
        let revision = revision(&response.events[count]) - 1;
        earlier.push(WatchResponse {
            header: response.header.map(|it| ResponseHeader { revision, ..it }),
            watch_id: response.watch_id,
            events: response.events.drain(..count).collect(),
            ..WatchResponse::default()
        });
    }
    earlier.into_iter().chain([response])
}

/// A number of events, and the bytes that they add to an encoded response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Number of events.
    pub events: usize,
    /// Their size in bytes.
    pub bytes: usize,
}

/// Finds the end of one message from the sizes of its events, before any of them is encoded.
#[derive(Debug)]
pub struct MessageSizer {
    limit: usize,
    splits_revisions: bool,
    revision: i64,
    /// The events before the last position at which the message may end.
    fitting: Extent,
    all: Extent,
}

impl MessageSizer {
    /// Begins a message with at most `limit` bytes of events. It takes at least one revision, or one event if `splits_revisions`
    /// is set, which only a fragment may do.
    pub fn new(limit: usize, splits_revisions: bool) -> Self {
        MessageSizer {
            limit,
            splits_revisions,
            revision: 0,
            fitting: Extent::default(),
            all: Extent::default(),
        }
    }

    /// Adds an event of this revision and size. Returns false if the message is full; no further event may be added then.
    pub fn add(&mut self, revision: i64, bytes: usize) -> bool {
        if std::mem::replace(&mut self.revision, revision) != revision || self.splits_revisions {
            self.fitting = self.all;
        }
        self.all.events += 1;
        self.all.bytes += bytes;
        let is_full = self.all.bytes > self.limit && self.fitting.events > 0;
        if is_full {
            self.all = self.fitting;
        }
        !is_full
    }

    /// The events of the message. In a full message, they are fewer than were added.
    pub fn extent(&self) -> Extent {
        self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::mvccpb::KeyValue;

    fn response(sizes: &[usize]) -> WatchResponse {
        let events = sizes.iter().map(|size| Event {
            kv: Some(KeyValue {
                key: "k".into(),
                value: vec![b'v'; *size].into(),
                ..KeyValue::default()
            }),
            ..Event::default()
        });
        WatchResponse {
            header: Some(ResponseHeader {
                revision: 9,
                ..Default::default()
            }),
            watch_id: 3,
            events: events.collect(),
            ..WatchResponse::default()
        }
    }

    #[test]
    fn responses_end_between_revisions_and_count_previous_values() {
        let mut whole = response(&[400, 400, 400, 400, 400, 400, 1, 1]);
        for (event, revision) in whole.events.iter_mut().zip([2, 3, 4, 4, 4, 5, 6, 7]) {
            event.kv.as_mut().unwrap().mod_revision = revision;
        }
        whole.events[6].prev_kv = response(&[900]).events.remove(0).kv;
        let pieces: Vec<_> = split_between_revisions(whole.clone(), 1000).collect();
        let revisions: Vec<Vec<i64>> = pieces
            .iter()
            .map(|piece| piece.events.iter().map(revision).collect())
            .collect();
        assert_eq!(revisions, [&[2, 3][..], &[4, 4, 4], &[5], &[6, 7]]);
        let headers = pieces.iter().map(|it| it.header.unwrap().revision);
        assert_eq!(Vec::from_iter(headers), [3, 4, 5, 9]);
        assert!(pieces.iter().all(|one| one.watch_id == 3 && !one.fragment));
        let events: Vec<Event> = pieces.into_iter().flat_map(|piece| piece.events).collect();
        assert_eq!(events, whole.events);
    }

    #[test]
    fn a_fragment_ends_within_a_revision_and_has_at_least_one_event() {
        let events = |sizes: &[usize]| {
            let mut sizer = MessageSizer::new(1000, true);
            let _ = sizes.iter().all(|bytes| sizer.add(2, *bytes));
            sizer.extent().events
        };
        assert_eq!(events(&[500, 500, 1]), 2);
        assert_eq!(events(&[10, 10]), 2);
        assert_eq!(events(&[5000, 1]), 1);
    }
}
