//! Keeps the rules of `--limits-file` in force, and reads the file again.

use std::path::PathBuf;

use ferrite_node::Node;
use ferrite_node::admission::limits::{Demand, Limiter, Reservation};
use parking_lot::Mutex;
use tonic::Status;

use ferrite_settings::limits_file::{self, LimitsFile};

/// A limiter whose rules come from a file.
pub struct FileLimiter {
    node: Node,
    /// Locked during a reload.
    path: Mutex<PathBuf>,
    limiter: Limiter,
}

impl FileLimiter {
    /// Puts the rules of a file in force.
    pub fn new(node: &Node, file: &LimitsFile) -> Self {
        let limiter = Limiter::new(node.config(), std::sync::Arc::clone(node.store()));
        limiter.install(file.rules.clone());
        FileLimiter {
            node: node.clone(),
            path: Mutex::new(file.path.clone()),
            limiter,
        }
    }

    /// Reads the file again. After a mistake the previous rules stay.
    pub fn reload(&self) {
        let path = self.path.lock();
        let file = path.display();
        let read = limits_file::read(&path).map(|rules| self.limiter.install(rules));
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

    /// Waits until all rules allow a request.
    ///
    /// # Errors
    /// Returns the status for the client, which names the rule.
    pub async fn admit(&self, user: &str, demand: Demand<'_>) -> Result<Reservation, Status> {
        let admitted = self.limiter.admit(user, demand).await;
        admitted.map_err(|error| Status::resource_exhausted(error.to_string()))
    }
}
