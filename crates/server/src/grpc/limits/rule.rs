//! Enforces one rule: its rates, and the bytes stored under its prefix.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_metrics::cells::MetricVec;
use ferrite_node::Node;
use ferrite_node::pacing::fair_queue;
use ferrite_node::pacing::rate::Rate;
use parking_lot::Mutex;
use tonic::Status;

use super::Demand;
use crate::config::limits_file::Rule;

/// Each rule logs at most one exceeded limit in this time. The metrics count all of them.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A rule with its state.
pub(super) struct ActiveRule {
    pub(super) rule: Rule,
    /// Requests a second and bytes a second.
    rates: Mutex<[Option<Rate>; 2]>,
    /// The requests that wait, in the order of their arrival. A caller that leaves has taken nothing from the rates.
    line: tokio::sync::Mutex<()>,
    /// Cost of the requests in `line`.
    waiting: Arc<AtomicU64>,
    /// Growth of the prefix by requests that have passed and are not answered yet.
    growing: Arc<AtomicU64>,
    logged: Mutex<Option<Instant>>,
}

/// A part of a sum, which is subtracted when this is dropped.
pub(super) struct Share(Arc<AtomicU64>, u64);

impl Share {
    /// Adds to a sum, and returns the new sum too.
    fn add(sum: &Arc<AtomicU64>, amount: u64) -> (Self, u64) {
        let before = sum.fetch_add(amount, Ordering::AcqRel);
        (Share(Arc::clone(sum), amount), before + amount)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::AcqRel);
    }
}

impl ActiveRule {
    pub(super) fn new(rule: Rule) -> Self {
        let now = Instant::now();
        let rates = [rule.requests_per_second, rule.bytes_per_second];
        ActiveRule {
            rates: Mutex::new(rates.map(|rate| Some(Rate::new(rate?, now)))),
            line: tokio::sync::Mutex::new(()),
            waiting: Arc::default(),
            growing: Arc::default(),
            logged: Mutex::new(None),
            rule,
        }
    }

    fn prefix(&self) -> &[u8] {
        self.rule.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// `user` is empty while authentication is disabled.
    pub(super) fn applies(&self, user: &str, demand: Demand<'_>) -> bool {
        (self.rule.user.as_ref()).is_none_or(|named| named == user)
            && (self.rule.prefix.is_none() || demand.touches(self.prefix()))
    }

    /// Waits until the rates allow the request. Refuses it if requests that cost `waiting_max` wait already.
    pub(super) async fn wait(
        &self,
        node: &Node,
        demand: Demand<'_>,
        waiting_max: u64,
    ) -> Result<(), Status> {
        let written =
            |prefix| demand.sum_puts(prefix, &|put| (put.key.len() + put.value.len()) as i64);
        let bytes = written(self.prefix()).unsigned_abs();
        if self.waiting.load(Ordering::Acquire) == 0 && self.take(bytes).is_ok() {
            return Ok(());
        }
        let metrics = node.metrics();
        self.report(&metrics.limit_waits, "rate");
        if self.rule.log_only {
            return Ok(());
        }
        let cost = fair_queue::cost(written(b"").unsigned_abs() as usize);
        let (_share, waiting) = Share::add(&self.waiting, cost);
        if waiting - cost >= waiting_max {
            self.report(&metrics.limit_refusals, "rate");
            return Err(self.refusal("too many requests wait for its rate"));
        }
        let _first = self.line.lock().await;
        while let Err(delay) = self.take(bytes) {
            tokio::time::sleep(delay).await;
        }
        Ok(())
    }

    /// Takes a request from both rates, or returns how long it has to wait.
    fn take(&self, bytes: u64) -> Result<(), Duration> {
        let now = Instant::now();
        let mut rates = self.rates.lock();
        let amounts = [1, bytes];
        let delays = rates.iter().zip(amounts).filter(|(_, amount)| *amount > 0);
        let delays = delays.filter_map(|(rate, amount)| Some(rate.as_ref()?.delay(amount, now)));
        if let Some(delay) = delays.max().filter(|delay| !delay.is_zero()) {
            return Err(delay);
        }
        for (rate, amount) in rates.iter_mut().zip(amounts) {
            if let Some(rate) = rate {
                rate.take(amount, now);
            }
        }
        Ok(())
    }

    /// Reserves the bytes by which the request grows the prefix, or refuses it.
    pub(super) fn reserve(&self, node: &Node, demand: Demand<'_>) -> Result<Option<Share>, Status> {
        let Some(limit) = self.rule.stored_bytes else {
            return Ok(None);
        };
        let growth = demand.sum_puts(self.prefix(), &|put| node.store().growth_by(put));
        if growth <= 0 {
            return Ok(None);
        }
        // A write is in the store before its share is dropped, so in this order none is missed.
        let (share, growing) = Share::add(&self.growing, growth.unsigned_abs());
        let wanted = node.store().prefix_size(self.prefix()) + growing;
        if wanted > limit {
            self.report(&node.metrics().limit_refusals, "stored-bytes");
            if !self.rule.log_only {
                let prefix = self.rule.prefix.as_deref().unwrap_or_default();
                return Err(self.refusal(&format!(
                    "the prefix {prefix:?} would hold {wanted} bytes, and may hold {limit}"
                )));
            }
        }
        Ok(Some(share))
    }

    fn refusal(&self, reason: &str) -> Status {
        let name = &self.rule.name;
        Status::resource_exhausted(format!("etcdserver: limit {name:?} exceeded: {reason}"))
    }

    fn report(&self, counter: &MetricVec, limit: &str) {
        let mode = if self.rule.log_only {
            "log-only"
        } else {
            "enforce"
        };
        counter.inc(&[&self.rule.name, mode]);
        let now = Instant::now();
        let mut logged = self.logged.lock();
        if logged.is_none_or(|at| now.duration_since(at) >= LOG_INTERVAL) {
            *logged = Some(now);
            tracing::warn!(
                rule = self.rule.name,
                limit,
                mode,
                "requests exceed a limit"
            );
        }
    }
}
