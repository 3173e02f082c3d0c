//! What goes into the machine, and what comes out.

use std::time::Duration;

use ferrite_proto::{LogIndex, Term};

use crate::answer::{Answers, Request};
use crate::join::admission::Refusal;
use crate::join::permission::Token;
use crate::join::search::{Found, Search};
use crate::record::Record;
use crate::rejoin::Step;
use crate::wait::{State, Wait};

/// What the flags and the start of a process fix.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// `--name`.
    pub name: String,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The process runs as a witness.
    pub is_witness: bool,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// See [`token_digest`](crate::flags::token_digest).
    pub token: Option<u64>,
    /// The token itself, which this process never states.
    pub secret_token: Option<Token>,
    /// A random number.
    pub run: u64,
    /// The peer URLs of the other members in `--initial-cluster`.
    pub listed_urls: Vec<String>,
    /// The settings of `--join`.
    pub join: Option<JoinSettings>,
}

/// The flags that belong to `--join`.
#[derive(Debug, Clone, Default)]
pub struct JoinSettings {
    /// A digest of `--join`. An empty member trusts only callers with the same one, because addresses are reused.
    pub digest: String,
    /// `--cluster-size`.
    pub size: usize,
    /// `--max-learners`.
    pub max_learners: usize,
    /// Only `--auto-rejoin=false` turns this off.
    pub replaces_lost_id: bool,
    /// Each peer listener requires a certificate.
    pub has_peer_certificates: bool,
}

impl Settings {
    /// The longest pause between two rounds. A member counts as current if it is less than one pause behind.
    pub fn pause_max(&self) -> Duration {
        let second = Duration::from_secs(1);
        self.join
            .as_ref()
            .map_or(second, |_| self.election_timeout.min(second))
    }
}

/// A request of another process.
#[derive(Debug, Clone, Copy)]
pub enum Call<'a> {
    /// A question, with the digest of its sender's `--join` and the comma-separated peer URLs of that sender.
    Question(&'a str, &'a str),
    /// A request of raft that was not served, with the comma-separated peer URLs of its sender.
    Raft(&'a str),
}

/// A sequence of changes of the membership.
#[derive(Debug, Clone)]
pub struct Task {
    pub(super) work: Work,
    /// The proof of the token that has come with the request.
    pub(super) proof: Option<u64>,
    /// A member is current if it has the log up to this index.
    pub goal: LogIndex,
}

#[derive(Debug, Clone)]
pub(super) enum Work {
    /// Serve this request of a member with static flags, or complete the rejoins that the membership records.
    Rejoin(Option<Request>),
    /// Serve this request of a member with `--join`.
    Admit(Request),
    /// Complete the joins.
    Advance,
}

impl Task {
    /// What its changes are for, as the log says it.
    pub fn purpose(&self) -> &'static str {
        match self.work {
            Work::Rejoin(_) => "replacing a member that has lost its log",
            Work::Admit(_) | Work::Advance => "changing the membership for --join",
        }
    }
}

/// What happens to a running member. Each event comes with an [observation](crate::observation) that was made after it.
#[derive(Debug)]
pub enum Event {
    /// The pause between two rounds has ended.
    Tick,
    /// [`Action::Search`] has ended.
    Searched(Found),
    /// A member without a log asks for an ID.
    Requested(Request),
    /// [`Action::Ask`] has ended.
    Answered(Task, Answers),
    /// [`Action::Execute`] has ended. It has changed the membership, has left it as it was, or has failed.
    Executed(Task, Result<bool, Failure>),
    /// [`Action::Store`] has made this record durable, or has failed.
    Stored(Result<Box<Record>, String>),
}

/// Why a task has not advanced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The rules do not allow it.
    #[error(transparent)]
    Refused(Refusal),
    /// An action has failed.
    #[error("{0}")]
    Unavailable(String),
}

/// What the supervisor does for a running member, in the given order. It passes the [gate](crate::gate) on after each event.
#[derive(Debug)]
pub enum Action {
    /// Run this search, when the witnesses have had time to acknowledge this index.
    Search(Box<Search>, LogIndex),
    /// Ask at these URLs, when the witnesses have had time to acknowledge the goal.
    Ask(Task, Vec<String>),
    /// Have a quorum confirm that this member leads, or else end with a failure.
    ConfirmLeadership,
    /// Wait for one heartbeat interval.
    Pause,
    /// Take a step that was decided when the entry with this term and index was applied.
    Execute(Task, Step, (Term, LogIndex)),
    /// Write the record.
    Store,
    /// End raft, because the member is removed or is promised to a recovery.
    End,
    /// Refuse the request.
    Deny(Failure),
}

/// What probes and metrics show.
#[derive(Debug, Clone)]
pub struct View {
    /// What the process waits for.
    pub waits: Vec<Wait>,
    /// With `--join`: the number of voters that are admitted, as far as this member knows.
    pub size: Option<usize>,
    /// The processes outside the membership that ask this member for an ID.
    pub outsiders: Vec<Outsider>,
}

impl View {
    /// Whether the process waits outside a full cluster, which is its normal state.
    pub fn is_spare(&self) -> bool {
        self.waits.iter().any(|it| it.state == State::Spare)
    }
}

/// A process whose request for an ID was refused.
#[derive(Debug, Clone)]
pub struct Outsider {
    /// Its request.
    pub request: Request,
    /// Why it was refused.
    pub refusal: Refusal,
    pub(super) asked_at: Duration,
}

impl Outsider {
    /// What it waits as.
    pub fn state(&self) -> State {
        match self.refusal {
            Refusal::Full(_) => State::Spare,
            Refusal::Left(_) => State::Left,
            _ => State::Join,
        }
    }
}
