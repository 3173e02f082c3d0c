//! Publishes the progress of a database transfer, in the metrics and in the log.

use std::sync::Arc;
use std::time::Instant;

use ferrite_metrics::{Gauge, Metrics};
use ferrite_proto::MemberId;

/// A line is logged whenever this many more bytes are transferred.
const LINE_BYTES: u64 = 512 << 20;

/// One transfer. The gauges hold the sums of all transfers in progress.
pub struct Progress {
    metrics: Arc<Metrics>,
    is_sending: bool,
    peer: MemberId,
    started: Instant,
    done: u64,
    /// The size of the transfer in bytes; 0 if its sender has not announced it.
    size: u64,
}

impl Progress {
    /// Begins a transfer to a member.
    pub fn sending(metrics: &Arc<Metrics>, to: MemberId, size: u64) -> Self {
        Progress::begin(metrics, true, to, size)
    }

    /// Begins a transfer from a member.
    pub fn receiving(metrics: &Arc<Metrics>, from: MemberId, size: u64) -> Self {
        Progress::begin(metrics, false, from, size)
    }

    fn begin(metrics: &Arc<Metrics>, is_sending: bool, peer: MemberId, size: u64) -> Self {
        // No file has this size, and the sums cannot overflow.
        let size = size.min(1 << 56);
        let progress = Progress {
            metrics: Arc::clone(metrics),
            is_sending,
            peer,
            started: Instant::now(),
            done: 0,
            size,
        };
        progress.gauges()[1].add(size.cast_signed());
        progress
    }

    /// The gauges of the transferred bytes and of the size.
    fn gauges(&self) -> [&Gauge; 2] {
        match self.is_sending {
            true => [
                &self.metrics.transfer_sent,
                &self.metrics.transfer_send_size,
            ],
            false => [
                &self.metrics.transfer_received,
                &self.metrics.transfer_receive_size,
            ],
        }
    }

    /// Counts transferred bytes.
    pub fn add(&mut self, bytes: usize) {
        let lines = self.done / LINE_BYTES;
        self.done += bytes as u64;
        self.gauges()[0].add(bytes as i64);
        if self.done / LINE_BYTES > lines {
            let direction = if self.is_sending {
                "sending"
            } else {
                "receiving"
            };
            tracing::info!(
                "remote-peer-id" = format!("{:x}", self.peer),
                bytes = self.done,
                "total-bytes" = self.size,
                "still {direction} database snapshot"
            );
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_sending {
            self.metrics.snapshot.observe(self.started.elapsed());
        }
        for (gauge, bytes) in self.gauges().into_iter().zip([self.done, self.size]) {
            gauge.add(-bytes.cast_signed());
        }
    }
}
