//! Statistics of a load: throughput, latency and errors.

use std::collections::BTreeMap;
use std::time::Duration;

/// The measurements of a load.
#[derive(Debug, Default)]
pub struct Stats {
    /// Latency of each successful request, in seconds.
    seconds: Vec<f64>,
    /// Time from the first request to the last response.
    total: Duration,
    /// Number of occurrences of each error text.
    pub errors: BTreeMap<String, u64>,
}

impl Stats {
    /// Records a successful request.
    pub fn succeeded(&mut self, took: Duration) {
        self.seconds.push(took.as_secs_f64());
    }

    /// Records a failed request.
    pub fn failed(&mut self, error: String) {
        *self.errors.entry(error).or_default() += 1;
    }

    /// Records the total time at the end of the load.
    pub fn end(&mut self, total: Duration) {
        self.total = total;
    }

    fn count(&self) -> f64 {
        self.seconds.len() as f64
    }

    /// Successful requests per second.
    pub fn per_second(&self) -> f64 {
        self.count() / self.total.as_secs_f64()
    }

    /// Highest latency, in seconds.
    pub fn slowest(&self) -> f64 {
        self.seconds.iter().copied().fold(0.0, f64::max)
    }

    /// Standard deviation of the latency, in seconds; NaN without successful requests.
    pub fn deviation(&self) -> f64 {
        let average = self.seconds.iter().sum::<f64>() / self.count();
        let squares: f64 = self.seconds.iter().map(|s| (s - average).powi(2)).sum();
        (squares / self.count()).sqrt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_and_latency_statistics_are_computed() {
        let mut stats = Stats::default();
        for millis in [1000, 2000, 3000, 4000] {
            stats.succeeded(Duration::from_millis(millis));
        }
        stats.failed("x".into());
        stats.end(Duration::from_secs(2));
        assert!((stats.per_second() - 2.0).abs() < 1e-9);
        assert!((stats.slowest() - 4.0).abs() < 1e-9);
        assert!((stats.deviation() - 1.25_f64.sqrt()).abs() < 1e-9);
        assert_eq!(stats.errors.get("x"), Some(&1));
    }
}
