//! The text that the user sees: the members, how to use them, and the keys.

use std::path::Path;

use super::members::Members;
use super::names::NAMES;
use super::status::MemberStatus;
use crate::go_text;

const KEYS: &str = "keys: 1 2 3 stop or start a member · k1 k2 k3 kill it · l log · q ends all";
const RESIZE_KEYS: &str = "      + adds a member · - removes the last one";
const COUNTS: [&str; NAMES.len()] = [
    "one", "two", "three", "four", "five", "six", "seven", "eight", "nine",
];

/// The parts of the text that change only with the number of members.
#[derive(Debug)]
pub struct View {
    place: String,
    usage: String,
    keys: String,
}

impl View {
    /// Describes the cluster.
    pub fn new(members: &Members, data_dir: &Path, temporary: bool) -> Self {
        let endpoints: Vec<String> = members
            .serving_endpoints(members.count())
            .iter()
            .map(|url| url.trim_start_matches("http://").to_owned())
            .collect();
        let end = if temporary {
            ", deleted at the end"
        } else {
            ""
        };
        let witness = match members.witness.filter(|index| *index < members.count()) {
            Some(index) => format!(", {} as a witness", members.name(index)),
            None => String::new(),
        };
        Self {
            keys: match members.program.has_join {
                true => format!("{KEYS}\n{RESIZE_KEYS}"),
                false => KEYS.to_owned(),
            },
            place: format!(
                "{} member{} on this machine{witness}; data in {}{end}",
                COUNTS[members.count() - 1],
                if members.count() == 1 { "" } else { "s" },
                data_dir.display()
            ),
            usage: format!(
                "In another terminal:\n  export ETCDCTL_ENDPOINTS={}\n  {} put foo bar",
                endpoints.join(","),
                own_name()
            ),
        }
    }

    /// The text that is printed once if standard output is not a terminal.
    pub fn greeting(&self) -> String {
        format!("{}\n{}\n{}", self.place, self.usage, self.keys)
    }

    /// The whole text, with the current state.
    pub fn text(&self, members: &Members, status: &[Option<MemberStatus>], note: &str) -> String {
        let mut lines = vec![self.place.clone(), String::new()];
        for (index, url) in members.endpoints().iter().enumerate() {
            lines.push(format!(
                "  {}  {}  {url:<24}  {}",
                index + 1,
                members.name(index),
                state(
                    members.is_running(index),
                    status.get(index).copied().flatten()
                )
            ));
        }
        lines.push(String::new());
        lines.extend(self.usage.lines().map(str::to_owned));
        lines.extend([String::new(), self.keys.clone(), note.to_owned()]);
        lines.join("\n")
    }
}

fn state(running: bool, status: Option<MemberStatus>) -> String {
    match (running, status) {
        (false, _) => "stopped".to_owned(),
        (true, None) => "starting".to_owned(),
        (true, Some(status)) if status.is_witness => {
            let detail = match (status.has_leader, status.has_one_copy) {
                (false, _) => "no leader",
                (true, true) => "writes have ONE COPY",
                (true, false) => "no data",
            };
            format!("witness    {detail}")
        }
        (true, Some(status)) => {
            let role = match status {
                MemberStatus { leads: true, .. } => "leader",
                MemberStatus {
                    is_learner: true, ..
                } => "learner",
                MemberStatus {
                    has_leader: true, ..
                } => "follower",
                _ => "no leader",
            };
            format!(
                "{role:<9}  revision {}, {}",
                status.revision,
                go_text::size(status.size)
            )
        }
    }
}

/// Returns the command that starts this program: its name if `$PATH` leads to this program, otherwise its path.
fn own_name() -> String {
    const NAME: &str = "etcdctl";
    let Ok(own) = std::env::current_exe().and_then(|path| path.canonicalize()) else {
        return NAME.to_owned();
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join(NAME))
        .find(|program| program.is_file());
    match found.and_then(|program| program.canonicalize().ok()) {
        Some(program) if program == own => NAME.to_owned(),
        _ => own.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_state_combines_process_state_and_status() {
        let status = MemberStatus {
            leads: false,
            is_learner: false,
            has_leader: true,
            revision: 7,
            size: 20_480,
            ..MemberStatus::default()
        };
        assert_eq!(state(true, Some(status)), "follower   revision 7, 20 kB");
        assert_eq!(state(false, Some(status)), "stopped");
        assert_eq!(state(true, None), "starting");
    }
}
