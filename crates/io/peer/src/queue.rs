//! Queues of outgoing messages, limited in number and in bytes. Urgent messages go first.
//!
//! Raft tolerates loss and reordering. So the caller drops a message if its lane is full, and heartbeats, votes and
//! responses overtake appends.

use std::collections::VecDeque;

use ferrite_proto::raftpb::{Message, MessageType};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;

/// Most messages that wait for a POST request to one peer.
const PIPELINE_COUNT_MAX: usize = 64;
/// Most bytes that wait for a POST request to one peer.
const PIPELINE_BYTES_MAX: usize = 64 << 20;

/// A message with its encoded length, which is computed once.
pub(crate) struct Queued {
    pub(crate) msg: Box<Message>,
    pub(crate) len: usize,
}

impl Queued {
    pub(crate) fn new(msg: Message) -> Queued {
        let len = msg.encoded_len();
        Queued {
            msg: Box::new(msg),
            len,
        }
    }

    /// Whether the message carries data and may be large, as appends and proposals do. All others are small and
    /// useless if late.
    fn is_bulk(&self) -> bool {
        self.msg.msg_type == MessageType::MsgApp as i32
            || self.msg.msg_type == MessageType::MsgProp as i32
    }
}

/// Two FIFO lanes, each limited in number and in bytes.
pub(crate) struct Lanes {
    urgent: VecDeque<Queued>,
    bulk: VecDeque<Queued>,
    urgent_bytes: usize,
    bulk_bytes: usize,
    max_count: usize,
    max_bytes: usize,
}

impl Lanes {
    pub(crate) fn new(max_count: usize, max_bytes: usize) -> Lanes {
        Lanes {
            urgent: VecDeque::new(),
            bulk: VecDeque::new(),
            urgent_bytes: 0,
            bulk_bytes: 0,
            max_count,
            max_bytes,
        }
    }

    /// Adds the message, or returns it if its lane is full. An empty lane accepts one message of any size.
    pub(crate) fn push(&mut self, item: Queued) -> Result<(), Queued> {
        let (lane, bytes) = if item.is_bulk() {
            (&mut self.bulk, &mut self.bulk_bytes)
        } else {
            (&mut self.urgent, &mut self.urgent_bytes)
        };
        let fits = lane.len() < self.max_count && *bytes + item.len <= self.max_bytes;
        if !fits && !lane.is_empty() {
            return Err(item);
        }
        *bytes += item.len;
        lane.push_back(item);
        Ok(())
    }

    pub(crate) fn pop(&mut self, with_bulk: bool) -> Option<Queued> {
        if let Some(item) = self.urgent.pop_front() {
            self.urgent_bytes -= item.len;
            return Some(item);
        }
        if !with_bulk {
            return None;
        }
        self.pop_bulk()
    }

    fn pop_bulk(&mut self) -> Option<Queued> {
        let item = self.bulk.pop_front()?;
        self.bulk_bytes -= item.len;
        Some(item)
    }

    /// Moves messages to `out` until they have about `budget` bytes.
    pub(crate) fn drain_into(&mut self, out: &mut Vec<Queued>, budget: usize) {
        let mut bytes = 0;
        while bytes < budget {
            match self.pop(true) {
                Some(item) => {
                    bytes += item.len + 16;
                    out.push(item);
                }
                None => break,
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.urgent.len() + self.bulk.len()
    }

    /// Removes all messages and frees the memory of the lanes.
    pub(crate) fn take_all(&mut self) -> Vec<Queued> {
        let all = std::mem::replace(self, Lanes::new(self.max_count, self.max_bytes));
        all.urgent.into_iter().chain(all.bulk).collect()
    }
}

/// The messages that wait for a POST request.
pub(crate) struct PipelineQueue {
    lanes: Mutex<(Lanes, bool)>,
    any: Notify,
    urgent: Notify,
}

impl PipelineQueue {
    pub(crate) fn new() -> PipelineQueue {
        PipelineQueue {
            lanes: Mutex::new((Lanes::new(PIPELINE_COUNT_MAX, PIPELINE_BYTES_MAX), false)),
            any: Notify::new(),
            urgent: Notify::new(),
        }
    }

    pub(crate) fn push(&self, item: Queued) -> Result<(), Queued> {
        let bulk = item.msg.msg_type == MessageType::MsgApp as i32;
        {
            let mut guard = self.lanes.lock();
            if guard.1 {
                return Err(item);
            }
            guard.0.push(item)?;
        }
        self.any.notify_one();
        if !bulk {
            self.urgent.notify_one();
        }
        Ok(())
    }

    pub(crate) fn close(&self) {
        let mut guard = self.lanes.lock();
        guard.1 = true;
        guard.0.take_all();
    }

    pub(crate) fn len(&self) -> usize {
        self.lanes.lock().0.len()
    }

    /// Takes the next message for a worker. The first worker takes only urgent ones. The second one prefers the others: the
    /// heartbeats of reads alone can occupy all workers at a distant member.
    pub(crate) async fn pop(&self, worker: usize) -> Queued {
        let with_bulk = worker > 0;
        let take = |lanes: &mut Lanes| {
            (worker == 1)
                .then(|| lanes.pop_bulk())
                .flatten()
                .or_else(|| lanes.pop(with_bulk))
        };
        loop {
            if let Some(item) = take(&mut self.lanes.lock().0) {
                return item;
            }
            if with_bulk {
                self.any.notified().await
            } else {
                self.urgent.notified().await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(msg_type: MessageType, data: usize) -> Queued {
        Queued::new(Message {
            msg_type: msg_type as i32,
            context: vec![7; data].into(),
            ..Default::default()
        })
    }

    #[tokio::test]
    async fn heartbeats_do_not_starve_an_append() {
        let queue = PipelineQueue::new();
        for kind in [MessageType::MsgHeartbeat; 9]
            .into_iter()
            .chain([MessageType::MsgApp])
        {
            assert!(queue.push(message(kind, 0)).is_ok());
        }
        for (worker, is_bulk) in [(0, false), (2, false), (1, true), (1, false)] {
            assert_eq!(queue.pop(worker).await.is_bulk(), is_bulk);
        }
    }

    #[test]
    fn the_queue_limits_count_and_bytes_and_sends_heartbeats_first() {
        let mut lanes = Lanes::new(3, 1000);
        assert!(
            lanes.push(message(MessageType::MsgApp, 5000)).is_ok(),
            "alone it always fits"
        );
        assert!(
            lanes.push(message(MessageType::MsgApp, 1)).is_err(),
            "bytes are used up"
        );
        for _ in 0..3 {
            assert!(lanes.push(message(MessageType::MsgHeartbeat, 0)).is_ok());
        }
        assert!(
            lanes.push(message(MessageType::MsgHeartbeat, 0)).is_err(),
            "count is used up"
        );
        let mut out = Vec::new();
        lanes.drain_into(&mut out, usize::MAX);
        let types: Vec<i32> = out.iter().map(|q| q.msg.msg_type).collect();
        assert_eq!(types, [8, 8, 8, 3]);
        assert_eq!(
            (lanes.len(), lanes.urgent_bytes, lanes.bulk_bytes),
            (0, 0, 0)
        );
    }
}
