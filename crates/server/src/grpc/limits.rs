//! Enforces the rules of `--limits-file` on the requests of this member's clients.
//!
//! It decides before a request is proposed, so the applied state does not depend on which members have the rules.

mod demand;
mod rule;

use std::path::PathBuf;
use std::sync::Arc;

use ferrite_node::Node;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;

use crate::config::limits_file::{self, LimitsFile, Rule};
pub use demand::Demand;
use rule::{ActiveRule, Share};

type Rules = Arc<[Arc<ActiveRule>]>;

/// The rules in force.
pub struct Limiter {
    node: Node,
    /// Locked during a reload.
    path: Mutex<PathBuf>,
    rules: watch::Sender<Rules>,
}

/// The bytes by which a request grows limited prefixes. They count as stored until this is dropped.
#[derive(Default)]
pub struct Reservation {
    _shares: Vec<Share>,
}

impl Limiter {
    /// Puts the rules of a file in force.
    pub fn new(node: &Node, file: &LimitsFile) -> Self {
        let limiter = Limiter {
            node: node.clone(),
            path: Mutex::new(file.path.clone()),
            rules: watch::Sender::new(Rules::default()),
        };
        limiter.install(file.rules.clone());
        limiter
    }

    /// Reads the file again. After a mistake the previous rules stay.
    pub fn reload(&self) {
        let path = self.path.lock();
        let file = path.display();
        let read = limits_file::read(&path).map(|rules| self.install(rules));
        let valid = &self.node.metrics().limits_file_valid;
        valid.set(&[], read.is_ok().into());
        match read {
            Ok(rules) => tracing::info!("limits-file" = %file, rules, "the limits are in force"),
            Err(error) => tracing::warn!(
                "limits-file" = %file,
                error = %error,
                "the limits file cannot be used; keeping the previous rules"
            ),
        }
    }

    /// Replaces the rules, and returns their number. An unchanged rule keeps its state.
    fn install(&self, rules: Vec<Rule>) -> usize {
        let limited = rules.iter().filter(|rule| rule.stored_bytes.is_some());
        let prefixes = limited.filter_map(|rule| rule.prefix.as_deref().map(str::as_bytes));
        (self.node.store()).track_prefixes(&prefixes.collect::<Vec<_>>());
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
    /// Returns the status for the client, which names the rule.
    pub async fn admit(&self, user: &str, demand: Demand<'_>) -> Result<Reservation, Status> {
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
    ) -> Result<Reservation, Status> {
        let node = &self.node;
        let applying = || rules.iter().filter(|rule| rule.applies(user, demand));
        let waiting_max = node.config().budget().waiting_bytes();
        for rule in rules.iter() {
            if rule.applies(user, demand) {
                rule.wait(node, demand, waiting_max / rules.len() as u64)
                    .await?;
            }
        }
        let shares = applying().filter_map(|rule| rule.reserve(node, demand).transpose());
        Ok(Reservation {
            _shares: shares.collect::<Result<_, _>>()?,
        })
    }
}
