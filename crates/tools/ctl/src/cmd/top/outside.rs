//! The processes with `--join` that are no members. The members that they ask report them in their metrics.

use ferrite_diagnosis::{SPARE, page as metrics};

use crate::cmd::printable;
use crate::go_text::json_string;

/// A process outside the membership.
#[derive(Clone, Debug)]
pub struct Outside {
    name: String,
    peer_urls: String,
    state: String,
    reason: String,
}

impl Outside {
    /// Reads the processes on a page of metrics.
    pub fn all_on(page: &str) -> Vec<Outside> {
        let process = |(labels, _)| {
            let text = |name| printable(&metrics::label(labels, name).unwrap_or_default());
            Outside {
                name: text("name"),
                peer_urls: text("peer_urls"),
                state: text("state"),
                reason: text("reason"),
            }
        };
        metrics::lines(page, "ferrite_outside_member")
            .map(process)
            .collect()
    }

    /// Returns the first report of each process, sorted by name.
    pub fn distinct<'a>(reports: impl Iterator<Item = &'a Outside>) -> Vec<&'a Outside> {
        let key = |process: &'a Outside| (&process.name, &process.peer_urls);
        let mut all: Vec<_> = reports.collect();
        all.sort_by_key(|process| key(process));
        all.dedup_by_key(|process| key(process));
        all
    }

    /// Whether it is a spare, which needs no action.
    pub fn is_spare(&self) -> bool {
        self.state == SPARE
    }

    /// The first cells of a table row: name, ID and role.
    pub fn row(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            "-".to_owned(),
            format!("outside ({})", self.state),
        ]
    }

    /// Describes the process in one sentence.
    pub fn note(&self) -> String {
        format!(
            "{} ({}) waits outside the cluster ({}): {}",
            self.name, self.peer_urls, self.state, self.reason
        )
    }

    /// Formats the process as a JSON object.
    pub fn json(&self) -> String {
        format!(
            "{{\"name\":{},\"peerURLs\":{},\"state\":{},\"reason\":{}}}",
            json_string(&self.name),
            json_string(&self.peer_urls),
            json_string(&self.state),
            json_string(&self.reason),
        )
    }
}
