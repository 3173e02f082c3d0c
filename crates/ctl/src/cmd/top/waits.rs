//! What members wait for. A member tells that in its metrics, even while it serves no client.

use crate::go_text::json_string;
use crate::metrics;

/// One thing that a member waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    state: String,
    reason: String,
    way_out: String,
}

impl Wait {
    /// Reads the waits on a page of metrics.
    pub fn all_on(page: &str) -> Vec<Wait> {
        let wait = |(labels, _)| {
            // The texts go to a terminal.
            let text = |name| Some(metrics::label(labels, name)?.replace(char::is_control, " "));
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
