//! Checks whether the leader sends its heartbeats on time.
//!
//! It only records when the last heartbeat to each member was sent. What a delay means is for the operator to judge.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};

/// A heartbeat is late if more than this many intervals have passed since the previous one.
const INTERVALS: u32 = 2;

/// When the last heartbeat to each member was sent.
#[derive(Debug)]
pub struct HeartbeatMonitor {
    interval: Duration,
    sent: BTreeMap<MemberId, Instant>,
}

impl HeartbeatMonitor {
    /// Creates a monitor for heartbeats that are due once per `interval`.
    pub fn new(interval: Duration) -> Self {
        HeartbeatMonitor {
            interval,
            sent: BTreeMap::new(),
        }
    }

    /// Forgets the recorded heartbeats after a change of leader.
    pub fn reset(&mut self) {
        self.sent.clear();
    }

    /// Records the messages that are sent now. Logs late heartbeats and returns their number.
    pub fn observe(&mut self, messages: &[Message], now: Instant) -> u64 {
        let expected = self.interval * INTERVALS;
        let mut late = 0;
        for message in messages {
            if message.msg_type != MessageType::MsgHeartbeat as i32 {
                continue;
            }
            let before = self.sent.insert(message.to, now);
            let exceeded = before
                .and_then(|before| now.saturating_duration_since(before).checked_sub(expected));
            if let Some(exceeded) = exceeded.filter(|exceeded| !exceeded.is_zero()) {
                late += 1;
                tracing::warn!(
                    to = %format!("{:x}", message.to),
                    "heartbeat-interval" = ?self.interval,
                    "expected-duration" = ?expected,
                    "exceeded-duration" = ?exceeded,
                    "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
                );
            }
        }
        late
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_heartbeats_are_detected_per_member_after_two_intervals() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let to = |to| Message {
            to,
            msg_type: MessageType::MsgHeartbeat as i32,
            ..Message::default()
        };
        let append = Message {
            to: MemberId(3),
            msg_type: MessageType::MsgApp as i32,
            ..Message::default()
        };
        let mut beats = HeartbeatMonitor::new(Duration::from_millis(100));
        assert_eq!(beats.observe(&[to(MemberId(2)), to(MemberId(3))], at(0)), 0);
        assert_eq!(beats.observe(&[to(MemberId(2)), append], at(200)), 0);
        assert_eq!(
            beats.observe(&[to(MemberId(2)), to(MemberId(3))], at(201)),
            1
        );
        beats.reset();
        assert_eq!(
            beats.observe(&[to(MemberId(2)), to(MemberId(3))], at(5_000)),
            0
        );
    }
}
