//! One result of a diagnosis.

use std::fmt;

use serde::Serialize;

/// How urgent a finding is. The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Writes fail, or acknowledged writes are at risk.
    Critical,
    /// The cluster works, but needs an action.
    Warning,
    /// Something that may be intended, or that could not be checked.
    Info,
}

/// What a finding is about. Scripts rely on these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    /// Writes that only one member has.
    OneCopy,
    /// Members that are away, or too few voters.
    Quorum,
    /// Why a member does not answer.
    Silence,
    /// No leader, or several.
    Leader,
    /// Endpoints of different clusters.
    Clusters,
    /// A connection between two members.
    Link,
    /// A witness.
    Witness,
    /// A member that is behind.
    Lag,
    /// An alarm, or another error in a status.
    Alarm,
    /// A member that waits.
    Wait,
    /// A member without a vote.
    Learner,
    /// Damaged or differing data.
    Data,
    /// A slow or hanging disk.
    Disk,
    /// The quota, the free space or the memory.
    Space,
    /// Versions that differ.
    Version,
    /// A setting that is unsafe, or that differs.
    Setting,
    /// History that nothing compacts.
    History,
    /// Who may connect.
    Access,
    /// A certificate that ends.
    Certificate,
}

/// A problem with its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// What it is about.
    pub topic: Topic,
    /// What is wrong.
    pub cause: String,
    /// The command or the setting that mends it.
    pub remedy: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.cause.contains(": ") { ';' } else { ':' };
        write!(f, "{}{separator} {}", self.cause, self.remedy)
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Info => "info",
        })
    }
}

/// Collects findings.
#[derive(Default)]
pub(crate) struct Findings(Vec<Finding>);

impl Findings {
    pub(crate) fn add(
        &mut self,
        (severity, topic): (Severity, Topic),
        cause: impl AsRef<str>,
        remedy: impl AsRef<str>,
    ) {
        self.0.push(Finding {
            severity,
            topic,
            cause: crate::printable(cause.as_ref()),
            remedy: crate::printable(remedy.as_ref()),
        });
    }

    pub(crate) fn worst_first(mut self) -> Vec<Finding> {
        self.0.sort_by_key(|finding| finding.severity);
        self.0
    }
}
