//! The proof that a request for data comes from this member.

use std::collections::BTreeSet;
use std::sync::Arc;

use ferrite_lifecycle::history::History;
use parking_lot::Mutex;

/// The header with the secret of one request. The receiver asks for it again at the sender's peer URL.
pub const SECRET_HEADER: &str = "x-ferrite-secret";
/// The header with the history of the sender, as JSON.
pub const HISTORY_HEADER: &str = "x-ferrite-history";

/// The secrets of the open requests.
#[derive(Clone, Default)]
pub struct Secrets(Arc<Mutex<BTreeSet<String>>>);

impl Secrets {
    pub fn contains(&self, secret: &str) -> bool {
        self.0.lock().contains(secret)
    }

    /// Returns the proof for one request of a member with this history.
    pub fn issue(&self, history: History) -> Credentials {
        let mut bytes = [0; 16];
        // Without randomness the secret is never confirmed, and the request fails.
        let is_random = getrandom::fill(&mut bytes).is_ok();
        let secret = format!("{:032x}", u128::from_le_bytes(bytes));
        if is_random {
            self.0.lock().insert(secret.clone());
        }
        Credentials {
            secrets: self.clone(),
            secret,
            history: serde_json::to_string(&history).unwrap_or_default(),
        }
    }
}

/// The proof for one request. It is valid until it is dropped.
pub struct Credentials {
    secrets: Secrets,
    secret: String,
    history: String,
}

impl Credentials {
    /// The headers of the request.
    pub fn headers(&self) -> Vec<(&'static str, &str)> {
        vec![
            (SECRET_HEADER, &self.secret),
            (HISTORY_HEADER, &self.history),
        ]
    }
}

impl Drop for Credentials {
    fn drop(&mut self) {
        self.secrets.0.lock().remove(&self.secret);
    }
}
