//! What a process says about itself from its first moment on, also before it has a node: its waits and its open requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ferrite_lifecycle::Wait;
use parking_lot::Mutex;

/// The header with the secret of one request. The receiver asks for it again at the sender's peer URL.
pub const SECRET_HEADER: &str = "x-ferrite-secret";

/// The part of a member that waits. Each has at most one wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The start of the member.
    Start,
    /// The repair of its database.
    Repair,
    /// The replacement of a damaged log segment.
    Log,
    /// The replacement of a member that has lost its log.
    Rejoin,
    /// A member with another history.
    History,
    /// Flags that would do harm at a later start.
    Flags,
}

/// The state that all parts of one process share.
#[derive(Debug, Default)]
pub struct Presence {
    waits: Mutex<BTreeMap<Topic, Wait>>,
    secrets: Mutex<BTreeSet<String>>,
}

impl Presence {
    /// Publishes a wait, or its end. A wait is logged when it begins or changes.
    pub fn set_wait(&self, topic: Topic, wait: Option<Wait>) {
        let mut waits = self.waits.lock();
        match wait {
            Some(wait) if waits.get(&topic) != Some(&wait) => {
                tracing::warn!(
                    state = wait.state,
                    reason = wait.reason,
                    "way-out" = wait.way_out,
                    "this member waits"
                );
                waits.insert(topic, wait);
            }
            Some(_) => {}
            None => {
                if let Some(ended) = waits.remove(&topic) {
                    tracing::info!(state = ended.state, "the wait has ended");
                }
            }
        }
    }

    /// The current waits.
    pub fn waits(&self) -> Vec<Wait> {
        self.waits.lock().values().cloned().collect()
    }

    /// Returns the proof that a request for data comes from this member.
    pub fn credentials(self: &Arc<Self>) -> Credentials {
        let mut bytes = [0; 16];
        // Without randomness the secret is never confirmed, and the request fails.
        let is_random = getrandom::fill(&mut bytes).is_ok();
        let secret = format!("{:032x}", u128::from_le_bytes(bytes));
        if is_random {
            self.secrets.lock().insert(secret.clone());
        }
        Credentials {
            presence: Arc::clone(self),
            secret,
        }
    }
}

/// The proof for one request. It is valid until it is dropped.
pub struct Credentials {
    presence: Arc<Presence>,
    secret: String,
}

impl Credentials {
    /// The headers of the request.
    pub fn headers(&self) -> Vec<(&'static str, &str)> {
        vec![(SECRET_HEADER, &self.secret)]
    }
}

impl Drop for Credentials {
    fn drop(&mut self) {
        self.presence.secrets.lock().remove(&self.secret);
    }
}
