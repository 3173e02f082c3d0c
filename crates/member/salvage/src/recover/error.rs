//! Why a recovery is refused or has failed.

use std::path::PathBuf;

use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_proto::{LogIndex, Term};

use crate::error::Error;
use crate::salvage::error::SalvageError;
use crate::salvage::swap::Purpose;

/// A refusal or a failure.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum RecoverError {
    #[error("{} holds no data of a member. Check the mount and --data-dir", .0.display())]
    Empty(PathBuf),
    #[error("a running member uses {}. Stop all members first", .0.display())]
    Running(PathBuf),
    #[error("{}: {}", .0.display(), .1.interruption())]
    Interrupted(PathBuf, Purpose),
    #[error("{} is damaged: {finding}. Its log ends at term {}, index {}. {} If this member is the newest, restore a recent backup, or salvage it with etcdutl verify --accept-damage; see docs/recover/README.md, \"The quorum is lost\"", path.display(), end.0, end.1, comparison(end.0))]
    Damaged {
        path: PathBuf,
        finding: String,
        end: (Term, LogIndex),
    },
    #[error("the log in {} cannot be applied: {reason}. If the member has --wal-dir, pass it. If the log is lost, see docs/recover/README.md, \"From a snapshot\"", dir.display())]
    Log { dir: PathBuf, reason: String },
    #[error(
        "the peer URLs of this member are not in its files. Pass --initial-advertise-peer-urls"
    )]
    UnknownUrls,
    #[error(
        "{0} and {1} have different cluster IDs or histories, so their terms and indexes cannot be compared"
    )]
    Incomparable(String, String),
    #[error("this member is already recovered, with other flags. Start it, or go back to the files in {} first; see docs/recover/README.md", .0.display())]
    OtherSettings(PathBuf),
    /// A step that a salvage takes too.
    #[error(transparent)]
    Step(SalvageError),
    #[error(transparent)]
    File(#[from] Error),
}

/// Tells the operator whether a log that ends in this term can be compared with the logs of other survivors.
fn comparison(term: Term) -> &'static str {
    match term == BOOTSTRAP_TERM {
        true => {
            "It has no entry of a leader, as after a restore, so these numbers cannot be compared with those of an earlier cluster."
        }
        false => "Compare these numbers with those of the other survivors.",
    }
}

impl From<SalvageError> for RecoverError {
    fn from(error: SalvageError) -> Self {
        match error {
            // The way out differs from that of a salvage.
            SalvageError::Log { dir, reason } => RecoverError::Log { dir, reason },
            other => RecoverError::Step(other),
        }
    }
}
