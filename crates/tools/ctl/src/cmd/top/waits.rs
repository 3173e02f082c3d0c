//! What members wait for. A member tells that in its metrics, even while it serves no client.

use crate::cmd::printable;
use crate::go_text::json_string;
use crate::metrics;

/// The state of a process that waits beside a full cluster.
pub const SPARE: &str = "spare";

/// One thing that a member waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The name of the state.
    pub state: String,
    reason: String,
    way_out: String,
}

impl Wait {
    /// Reads the waits on a page of metrics.
    pub fn all_on(page: &str) -> Vec<Wait> {
        let wait = |(labels, _)| {
            let text = |name| Some(printable(&metrics::label(labels, name)?));
            Some(Wait {
                state: text("state")?,
                reason: text("reason")?,
                way_out: text("way_out")?,
            })
        };
        metrics::lines(page, "ferrite_member_waiting")
            .filter_map(wait)
            .collect()
    }

    /// Whether it is the wait of a spare, which needs no action.
    pub fn is_spare(&self) -> bool {
        self.state == SPARE
    }

    /// Describes the wait in one sentence.
    pub fn note(&self, member: &str) -> String {
        format!(
            "{member} waits ({}): {}; way out: {}",
            self.state, self.reason, self.way_out
        )
    }

    /// Formats the wait as a JSON object.
    pub fn json(&self, member: &str) -> String {
        format!(
            "{{\"member\":{},\"state\":{},\"reason\":{},\"wayOut\":{}}}",
            json_string(member),
            json_string(&self.state),
            json_string(&self.reason),
            json_string(&self.way_out),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_may_contain_any_character() {
        let page =
            r#"ferrite_member_waiting{reason="a,state=\"b\"} \\\nc",state="repair",way_out="d"} 1"#;
        let notes: Vec<_> = Wait::all_on(page)
            .iter()
            .map(|wait| wait.note("m"))
            .collect();
        assert_eq!(notes, [r#"m waits (repair): a,state="b"} \ c; way out: d"#]);
    }
}
