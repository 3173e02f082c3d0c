//! What compares survivors, and the choice of the best one.

use std::fmt;

use ferrite_cli::table;
use ferrite_lifecycle::history::History;
use ferrite_membership::Member;
use ferrite_proto::{LogIndex, Term};
use serde::{Deserialize, Serialize};

use super::error::RecoverError;

/// Raft's rule for elections. A longer log of an earlier term can lack committed entries.
const RULE: &str = "The best survivor of one cluster and history has the highest last term, and then the highest last index.";

/// The place of a member in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    Voter,
    Learner,
    /// It was removed, or its log ends before its addition.
    Unlisted,
}

/// A member as it is printed.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberFacts {
    /// The ID in hexadecimal digits.
    pub id: String,
    pub name: String,
    pub role: Role,
    pub peer_urls: Vec<String>,
}

impl From<&Member> for MemberFacts {
    fn from(member: &Member) -> Self {
        MemberFacts {
            id: format!("{:x}", member.id),
            name: member.name.clone(),
            role: match member.is_learner {
                true => Role::Learner,
                false => Role::Voter,
            },
            peer_urls: member.peer_urls.clone(),
        }
    }
}

impl fmt::Display for MemberFacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            Role::Voter => "voter",
            Role::Learner => "learner",
            Role::Unlisted => "unlisted",
        };
        let urls = self.peer_urls.join(",");
        write!(f, "{}, {}, {role}, {urls}", self.id, self.name)
    }
}

/// A survivor after its whole log.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Facts {
    pub data_dir: String,
    /// The ID in hexadecimal digits.
    pub cluster_id: String,
    pub history: History,
    pub member: MemberFacts,
    pub last_term: Term,
    pub last_index: LogIndex,
    pub commit_index: LogIndex,
    pub revision: i64,
    pub others: Vec<MemberFacts>,
    pub warnings: Vec<String>,
}

impl Facts {
    /// One line for each fact.
    pub fn text(&self) -> String {
        let row = |name: &str, value: &dyn fmt::Display| vec![name.to_owned(), value.to_string()];
        let mark = self.history.mark.filter(|mark| *mark != History::UNSEEN);
        let history = mark.map_or_else(|| "unknown".to_owned(), |mark| format!("{mark:x}"));
        let mut rows = vec![
            row("data directory", &self.data_dir),
            row("cluster ID", &self.cluster_id),
            row("history", &history),
            row("member", &self.member),
            row("last term", &self.last_term),
            row("last index", &self.last_index),
            row("commit index", &self.commit_index),
            row("revision", &self.revision),
        ];
        rows.extend(self.others.iter().map(|it| row("other member", it)));
        rows.extend(self.warnings.iter().map(|it| row("warning", it)));
        table::plain(&rows, |_| false)
    }
}

/// The result of a dry run.
#[derive(Serialize)]
pub struct Comparison {
    survivors: Vec<Facts>,
    rule: &'static str,
    /// The data directory of the best one, if there are several and they can be compared.
    best: Option<String>,
}

impl Comparison {
    pub(super) fn of(survivors: Vec<Facts>) -> Self {
        let mut comparison = Comparison {
            survivors,
            rule: RULE,
            best: None,
        };
        if comparison.survivors.len() > 1 && comparison.check().is_ok() {
            // Of equal logs, the first one without a warning is taken.
            let best = (comparison.survivors.iter().rev())
                .max_by_key(|it| (it.last_term, it.last_index, it.warnings.is_empty()));
            comparison.best = best.map(|it| it.data_dir.clone());
        }
        comparison
    }

    /// Refuses survivors of different clusters or histories. An unknown history fits any, so each pair is checked.
    pub fn check(&self) -> Result<(), RecoverError> {
        for one in &self.survivors {
            let differs = |other: &&Facts| {
                one.cluster_id != other.cluster_id || one.history.contradicts(other.history)
            };
            if let Some(other) = self.survivors.iter().find(differs) {
                return Err(RecoverError::Incomparable(
                    one.data_dir.clone(),
                    other.data_dir.clone(),
                ));
            }
        }
        Ok(())
    }

    /// The report for the operator.
    pub fn text(&self) -> String {
        let mut parts = Vec::from_iter(self.survivors.iter().map(Facts::text));
        parts.push(RULE.to_owned());
        parts.extend(
            self.best
                .iter()
                .map(|dir| format!("The best of these is {dir}")),
        );
        parts.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the last term, the last index and the mark of the history of each survivor.
    fn best(logs: &[(u64, u64, Option<u64>)]) -> Option<String> {
        let survivors = logs.iter().map(|&(last_term, last_index, mark)| Facts {
            data_dir: format!("{last_term}/{last_index}"),
            cluster_id: String::new(),
            history: History {
                mark,
                ..History::default()
            },
            member: (&Member::default()).into(),
            last_term: Term(last_term),
            last_index: LogIndex(last_index),
            commit_index: LogIndex::ZERO,
            revision: 0,
            others: Vec::new(),
            warnings: Vec::new(),
        });
        Comparison::of(survivors.collect()).best
    }

    #[test]
    fn the_term_outranks_the_index_within_one_history() {
        let ranked = best(&[(2, 90, None), (3, 8, Some(1)), (3, 7, Some(1))]);
        assert_eq!(ranked.as_deref(), Some("3/8"));
        assert_eq!(
            best(&[(2, 90, None), (3, 8, Some(1)), (3, 7, Some(5))]),
            None
        );
    }
}
