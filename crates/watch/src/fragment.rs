//! Splits a response that is too large for one message: into complete responses, or into fragments.

use ferrite_proto::etcdserverpb::WatchResponse;
use ferrite_proto::mvccpb::Event;
use prost::Message;

/// Most bytes of events in one message, unless they have the same revision: half of gRPC's default limit in clients.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// The bytes that an event adds to an encoded response.
fn field_len(event: &Event) -> usize {
    let len = event.encoded_len();
    1 + prost::length_delimiter_len(len) + len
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
    let mut counts = Vec::new();
    // A live response has one revision, and is not measured.
    if response.events.first().map(revision) != response.events.last().map(revision) {
        let (mut count, mut size) = (0, 0);
        for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
            let bytes: usize = events.iter().map(field_len).sum();
            if count > 0 && size + bytes > limit {
                counts.push(count);
                (count, size) = (0, 0);
            }
            count += events.len();
            size += bytes;
        }
    }
    let earlier: Vec<WatchResponse> = counts
        .into_iter()
        .map(|count| WatchResponse {
            header: response.header,
            watch_id: response.watch_id,
            events: response.events.drain(..count).collect(),
            ..WatchResponse::default()
        })
        .collect();
    earlier.into_iter().chain([response])
}

/// Splits a response of at least `limit` encoded bytes into smaller fragments. Every fragment except the last is
/// marked as incomplete. A fragment has at least one event, even if that exceeds the limit.
pub fn fragments(mut response: WatchResponse, limit: usize) -> Vec<WatchResponse> {
    if response.events.len() < 2 || response.encoded_len() < limit {
        return vec![response];
    }
    let events = std::mem::take(&mut response.events);
    response.fragment = true;
    let empty = response.encoded_len();
    let mut pieces = Vec::new();
    let mut piece = response.clone();
    let mut size = empty;
    for event in events {
        let field = field_len(&event);
        if !piece.events.is_empty() && size + field >= limit {
            pieces.push(std::mem::replace(&mut piece, response.clone()));
            size = empty;
        }
        size += field;
        piece.events.push(event);
    }
    piece.fragment = false;
    pieces.push(piece);
    pieces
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
            watch_id: 3,
            events: events.collect(),
            ..WatchResponse::default()
        }
    }

    #[test]
    fn fragments_stay_below_the_limit_and_keep_every_event() {
        let whole = response(&[400; 10]);
        let pieces = fragments(whole.clone(), 1000);
        assert_eq!(pieces.len(), 5);
        assert!(
            pieces
                .iter()
                .all(|piece| piece.encoded_len() < 1000 && piece.watch_id == 3)
        );
        let flags: Vec<bool> = pieces.iter().map(|piece| piece.fragment).collect();
        assert_eq!(flags, [true, true, true, true, false]);
        let events: Vec<Event> = pieces.into_iter().flat_map(|piece| piece.events).collect();
        assert_eq!(events, whole.events);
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
        assert!(pieces.iter().all(|one| one.watch_id == 3 && !one.fragment));
        let events: Vec<Event> = pieces.into_iter().flat_map(|piece| piece.events).collect();
        assert_eq!(events, whole.events);
    }

    #[test]
    fn small_responses_and_single_events_are_not_fragmented() {
        assert_eq!(fragments(response(&[10, 10]), 1000).len(), 1);
        assert_eq!(fragments(response(&[5000]), 1000).len(), 1);
        let pieces = fragments(response(&[5000, 5000, 1]), 1000);
        assert_eq!(
            pieces
                .iter()
                .map(|piece| piece.events.len())
                .collect::<Vec<_>>(),
            [1, 1, 1]
        );
    }
}
