//! Enforces one rule: its rates, and the bytes stored under its prefix.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_metrics::Metrics;
use ferrite_metrics::cells::MetricVec;
use ferrite_mvcc::Store;
use parking_lot::Mutex;

use super::demand::{self, Demand};
use super::rate::Rate;
use crate::admission::queue;

/// Each rule logs at most one exceeded limit in this time. The metrics count all of them.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// One rule of `--limits-file`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Rule {
    /// Its name in errors, logs and metrics.
    pub name: String,
    /// It applies only to this user.
    pub user: Option<String>,
    /// It applies only to keys that begin with this.
    pub prefix: Option<String>,
    /// Requests a second.
    pub requests_per_second: Option<f64>,
    /// Bytes of written keys and values a second.
    pub bytes_per_second: Option<f64>,
    /// Bytes that the current keys under the prefix may take.
    pub stored_bytes: Option<u64>,
    /// Requests above the limits are counted and logged, but pass.
    pub log_only: bool,
}

/// A rule refuses a request.
#[derive(Debug, thiserror::Error)]
#[error("etcdserver: limit {rule:?} exceeded: {reason}")]
pub struct Exceeded {
    rule: String,
    reason: String,
}

/// A rule with its state.
pub(super) struct ActiveRule {
    pub(super) rule: Rule,
    requests: Option<Line>,
    bytes: Option<Line>,
    /// Growth of the prefix by requests that have passed and are not answered yet.
    growing: Arc<AtomicU64>,
    logged: Mutex<Option<Instant>>,
}

/// A rate, and the requests that wait for it. Each rate has its own, so that none waits for a rate that it does not use.
struct Line {
    rate: Mutex<Rate>,
    /// Held by the first request that waits; the others queue for it in the order of their arrival.
    first: tokio::sync::Mutex<()>,
    /// Cost of the requests that wait.
    waiting: Arc<AtomicU64>,
}

impl Line {
    fn new(per_second: f64) -> Self {
        Line {
            rate: Mutex::new(Rate::new(per_second, Instant::now())),
            first: tokio::sync::Mutex::new(()),
            waiting: Arc::default(),
        }
    }

    fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Acquire)
    }

    /// Takes an amount from the rate, or returns how long it has to wait.
    fn take(&self, amount: u64) -> Result<(), Duration> {
        let (now, mut rate) = (Instant::now(), self.rate.lock());
        match rate.delay(amount, now) {
            Duration::ZERO => {
                rate.take(amount, now);
                Ok(())
            }
            delay => Err(delay),
        }
    }

    /// Waits until `amount` is taken, which may change meanwhile. A caller that leaves has taken nothing.
    async fn wait(&self, cost: u64, amount: impl Fn() -> u64) {
        let _waiting = Share::add(&self.waiting, cost);
        let _first = self.first.lock().await;
        while let Err(delay) = self.take(amount()) {
            tokio::time::sleep(delay).await;
        }
    }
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
        ActiveRule {
            requests: rule.requests_per_second.map(Line::new),
            bytes: rule.bytes_per_second.map(Line::new),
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
        store: &Store,
        metrics: &Metrics,
        demand: Demand<'_>,
        waiting_max: u64,
    ) -> Result<(), Exceeded> {
        let sent = |prefix| demand.sum_puts(prefix, &demand::sent_by).unsigned_abs();
        let written = || {
            let measure = |put: &_| demand::written_by(store, put);
            demand.sum_puts(self.prefix(), &measure).unsigned_abs()
        };
        let bytes = self.bytes.as_ref().filter(|_| sent(self.prefix()) > 0);
        let amounts: [&(dyn Fn() -> u64 + Sync); 2] = [&|| 1, &written];
        let mut is_reported = false;
        for (line, amount) in [self.requests.as_ref(), bytes].into_iter().zip(amounts) {
            let Some(line) = line else { continue };
            if line.waiting() == 0 && line.take(amount()).is_ok() {
                continue;
            }
            if !std::mem::replace(&mut is_reported, true) {
                self.report(&metrics.limit_waits, "rate");
            }
            if self.rule.log_only {
                continue;
            }
            let lines = self.requests.iter().chain(&self.bytes);
            if lines.map(Line::waiting).sum::<u64>() >= waiting_max {
                self.report(&metrics.limit_refusals, "rate");
                return Err(self.refusal("too many requests wait for its rate"));
            }
            line.wait(queue::cost(sent(b"") as usize), amount).await;
        }
        Ok(())
    }

    /// Reserves the bytes by which the request grows the prefix, or refuses it.
    pub(super) fn reserve(
        &self,
        store: &Store,
        metrics: &Metrics,
        demand: Demand<'_>,
    ) -> Result<Option<Share>, Exceeded> {
        let Some(limit) = self.rule.stored_bytes else {
            return Ok(None);
        };
        let growth = demand.sum_puts(self.prefix(), &|put| store.growth_by(put));
        if growth <= 0 {
            return Ok(None);
        }
        // A write is in the store before its share is dropped, so in this order none is missed.
        let (share, growing) = Share::add(&self.growing, growth.unsigned_abs());
        let wanted = store.prefix_size(self.prefix()) + growing;
        if wanted > limit {
            self.report(&metrics.limit_refusals, "stored-bytes");
            if !self.rule.log_only {
                let prefix = self.rule.prefix.as_deref().unwrap_or_default();
                return Err(self.refusal(&format!(
                    "the prefix {prefix:?} would hold {wanted} bytes, and may hold {limit}"
                )));
            }
        }
        Ok(Some(share))
    }

    fn refusal(&self, reason: &str) -> Exceeded {
        Exceeded {
            rule: self.rule.name.clone(),
            reason: reason.to_owned(),
        }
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
