//! What a process says about itself from its first moment on, also before it has a node: its state, its waits and its
//! open requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ferrite_lifecycle::Wait;
use ferrite_lifecycle::answer::{Answers, Request, Starting};
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::join::search::joiners;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::join_state::JoinState;

/// The header with the secret of one request. The receiver asks for it again at the sender's peer URL.
pub const SECRET_HEADER: &str = "x-ferrite-secret";
/// The header with the history of the sender, as JSON.
pub const HISTORY_HEADER: &str = "x-ferrite-history";
/// Most URLs of callers that are remembered. A request can name any URL.
const CALLERS_MAX: usize = 32;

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
    /// A member that joins or moves.
    Join,
    /// An election that cannot succeed.
    Quorum,
}

/// The state that all parts of one process share.
#[derive(Debug, Default)]
pub struct Presence {
    /// What it remembers for `--join`.
    pub join: Mutex<JoinState>,
    /// Notified when the member is about to leave.
    pub drain: Notify,
    /// Notified when it stays after all.
    pub stay: Notify,
    /// Held by a leader from the checks for a member that leaves until its removal.
    pub(crate) departure: Arc<tokio::sync::Mutex<()>>,
    /// Held while the orders file is written.
    pub(crate) orders_file: Mutex<()>,
    waits: Mutex<BTreeMap<Topic, Wait>>,
    secrets: Mutex<BTreeSet<String>>,
    history: Mutex<History>,
    starting: Mutex<Option<Starting>>,
    has_statement: Notify,
    callers: Mutex<BTreeSet<String>>,
}

impl Presence {
    /// Sets the statement of a start that needs other members.
    pub fn set_starting(&self, statement: Starting) {
        *self.starting.lock() = Some(statement);
        self.has_statement.notify_one();
    }

    /// Sets the request in the statement.
    pub(crate) fn set_request(&self, request: Option<Request>) {
        if let Some(statement) = &mut *self.starting.lock() {
            statement.request = request;
        }
    }

    /// Withdraws the emptiness and the request from the statement, if there is one.
    pub fn withdraw_emptiness(&self) {
        if let Some(statement) = &mut *self.starting.lock() {
            *statement = Starting::default();
        }
    }

    /// The statement of the start. An ordinary restart has none.
    pub fn starting(&self) -> Option<Starting> {
        self.starting.lock().clone()
    }

    /// Waits until the start has a statement.
    pub async fn stated(&self) {
        self.has_statement.notified().await;
    }

    /// Notes the comma-separated peer URLs of a member that has called.
    pub fn note_caller(&self, urls: &str) {
        let mut callers = self.callers.lock();
        for url in urls.split(',').take(CALLERS_MAX) {
            if callers.len() < CALLERS_MAX {
                callers.insert(url.to_owned());
            }
        }
    }

    /// Returns the URLs that were noted, and forgets them.
    pub(crate) fn take_callers(&self) -> Vec<String> {
        std::mem::take(&mut *self.callers.lock())
            .into_iter()
            .collect()
    }

    /// Remembers where members with `--join` have answered: those of this cluster, or without one all.
    pub(crate) fn note_answers(&self, answers: &Answers, cluster_id: Option<u64>) {
        let found = joiners(answers).filter(|(_, it)| {
            cluster_id.is_none() || it.identity.map(|it| it.cluster_id) == cluster_id
        });
        self.join.lock().sees = found.map(|(url, _)| url.clone()).collect();
    }

    /// The URLs that were noted.
    pub fn callers(&self) -> Vec<String> {
        self.callers.lock().iter().cloned().collect()
    }

    /// Sets the history that requests for data name.
    pub fn set_history(&self, history: History) {
        *self.history.lock() = history;
    }

    /// Whether an open request of this member has this secret.
    pub fn has_secret(&self, secret: &str) -> bool {
        self.secrets.lock().contains(secret)
    }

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
            history: serde_json::to_string(&*self.history.lock()).unwrap_or_default(),
        }
    }
}

/// The proof for one request. It is valid until it is dropped.
pub struct Credentials {
    presence: Arc<Presence>,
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
        self.presence.secrets.lock().remove(&self.secret);
    }
}
