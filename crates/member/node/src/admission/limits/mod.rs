//! Enforces the rules of `--limits-file` on the requests of this member's clients.
//!
//! It decides before a request is proposed, so the applied state does not depend on which members have the rules.

mod demand;
mod rate;
mod rule;

use std::sync::Arc;

use ferrite_metrics::Metrics;
use ferrite_mvcc::Store;
use tokio::sync::watch;

use crate::config::Config;
pub use demand::Demand;
use rule::{ActiveRule, Share};
pub use rule::{Exceeded, Rule};

type Rules = Arc<[Arc<ActiveRule>]>;

/// The rules in force.
pub struct Limiter {
    store: Arc<Store>,
    metrics: Arc<Metrics>,
    /// The cost of the requests that may wait for rates.
    waiting_max: u64,
    rules: watch::Sender<Rules>,
}

/// The bytes by which a request grows limited prefixes. They count as stored until this is dropped.
#[derive(Default)]
pub struct Reservation {
    _shares: Vec<Share>,
}

impl Limiter {
    /// Creates a limiter without rules.
    pub fn new(config: &Config, store: Arc<Store>) -> Self {
        Limiter {
            store,
            metrics: Arc::clone(&config.metrics),
            waiting_max: config.budget().waiting_bytes(),
            rules: watch::Sender::default(),
        }
    }

    /// Replaces the rules, and returns their number. An unchanged rule keeps its state.
    pub fn install(&self, rules: Vec<Rule>) -> usize {
        let limited = rules.iter().filter(|rule| rule.stored_bytes.is_some());
        let prefixes = limited.filter_map(|rule| rule.prefix.as_deref().map(str::as_bytes));
        self.store.track_prefixes(&prefixes.collect::<Vec<_>>());
        let previous = self.rules.borrow().clone();
        let count = rules.len();
        if !previous.iter().map(|active| &active.rule).eq(&rules) {
            let rules = rules.into_iter().map(|rule| {
                let same = previous.iter().find(|active| active.rule == rule);
                same.map_or_else(|| Arc::new(ActiveRule::new(rule)), Arc::clone)
            });
            self.rules.send_replace(rules.collect());
        }
        count
    }

    /// Waits until all rules allow a request. If the rules change meanwhile, the new ones decide.
    ///
    /// # Errors
    /// [`Exceeded`].
    pub async fn admit(&self, user: &str, demand: Demand<'_>) -> Result<Reservation, Exceeded> {
        let mut changes = self.rules.subscribe();
        loop {
            let rules = changes.borrow_and_update().clone();
            tokio::select! {
                biased;
                admitted = self.admit_by(&rules, user, demand) => return admitted,
                _changed = changes.changed() => {}
            }
        }
    }

    async fn admit_by(
        &self,
        rules: &Rules,
        user: &str,
        demand: Demand<'_>,
    ) -> Result<Reservation, Exceeded> {
        let Limiter {
            store,
            metrics,
            waiting_max,
            ..
        } = self;
        let applying = || rules.iter().filter(|rule| rule.applies(user, demand));
        for rule in rules.iter() {
            if rule.applies(user, demand) {
                rule.wait(store, metrics, demand, waiting_max / rules.len() as u64)
                    .await?;
            }
        }
        let shares = applying().filter_map(|rule| rule.reserve(store, metrics, demand).transpose());
        Ok(Reservation {
            _shares: shares.collect::<Result<_, _>>()?,
        })
    }
}
