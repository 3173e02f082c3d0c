//! What `etcdutl` asks of the running process beside it, and what that replies. See `docs/reference/formats/join.md`.

use ferrite_membership::ClusterId;
use serde::{Deserialize, Serialize};

use crate::join::recovery::{Consent, Proposal, Recovery};

/// A command. It stands while `etcdutl` runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Command {
    /// Believe the own data, or else give it up for the cluster at this URL.
    Trust(Option<String>),
    /// Say what a recovery would keep.
    Survey,
    /// Begin or continue this recovery.
    Recover(Recovery, Consent),
}

/// The state of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reply {
    /// The command cannot take effect, for this reason.
    Refused(String),
    /// The member believes its own data.
    Keeps,
    /// The member gives its data up.
    GivesUp,
    /// What a recovery would keep. During a recovery, the operator has not accepted that loss.
    Proposes(Box<Proposal>),
    /// The recovery waits for a process that reads or writes its files.
    Busy,
    /// It waits for the process at these URLs, which is silent or has not heard of it.
    Missing(String),
    /// The new cluster has this ID, and a leader.
    Recovered(ClusterId),
}
