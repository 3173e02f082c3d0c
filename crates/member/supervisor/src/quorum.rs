//! Tells the operator why a member has no leader, and when its disk is full or missing from the quorum.

use std::time::Duration;

use ferrite_lifecycle::{Reason, Topic, Wait};
use ferrite_node::state::free_space::Fullness;
use ferrite_node::state::status::DiskState;
use ferrite_node::{Node, hex};
use ferrite_proto::MemberId;

use crate::Supervisor;

/// Interval between two checks whether there is a leader.
const LEADERLESS_POLL: Duration = Duration::from_secs(1);
/// First log line about a missing leader after this time, or after two election timeouts if that is longer.
const LEADERLESS_FIRST: Duration = Duration::from_secs(5);
/// Interval between later log lines about a missing leader.
const LEADERLESS_LINES: Duration = Duration::from_secs(10);

/// Logs periodically why there is no leader. Ends with the runtime.
pub(crate) async fn report(supervisor: Supervisor, node: Node) {
    let first = LEADERLESS_FIRST.max(node.config().election_timeout() * 2);
    let mut since = tokio::time::Instant::now();
    let mut next = since + first;
    loop {
        tokio::time::sleep(LEADERLESS_POLL).await;
        let now = tokio::time::Instant::now();
        let wait = match node.status().leader() {
            MemberId::NONE if node.status().core().leadership.is_behind_witness => {
                Some(Reason::BehindWitness("this member".into()).wait())
            }
            MemberId::NONE if node.config().join.is_some() && now >= since + first => {
                VoterReachability::of(&node).wait()
            }
            _ => node
                .status()
                .core()
                .leadership
                .is_change_held
                .then(|| Reason::HeldChange.wait()),
        };
        let has_false_witness = node.status().core().leadership.has_false_witness;
        let wait = wait.or_else(|| has_false_witness.then(|| Reason::FalseWitness.wait()));
        supervisor.set_wait(Topic::Quorum, wait);
        supervisor.set_wait(Topic::Disk, disk_wait(&node));
        supervisor.set_wait(Topic::Space, space_wait(&node));
        if node.status().leader() != MemberId::NONE {
            since = now;
            next = now + first;
        } else if now >= next {
            next = now + LEADERLESS_LINES;
            VoterReachability::of(&node).log(since.elapsed());
        }
    }
}

fn space_wait(node: &Node) -> Option<Wait> {
    match node.free_space().fullness() {
        Fullness::Sufficient => None,
        Fullness::Low => Some(Reason::LowSpace.wait()),
        Fullness::Full => Some(Reason::FullDisk("a write waits for space".into()).wait()),
    }
}

fn disk_wait(node: &Node) -> Option<Wait> {
    let reason = match node.status().core().leadership.disk {
        DiskState::Working | DiskState::Stalled => return None,
        DiskState::Bypassed => Reason::DiskBypassed,
        DiskState::Behind => Reason::BehindDisk,
    };
    let VoterReachability {
        voters, reached, ..
    } = VoterReachability::of(node);
    let is_voter = (node.published().cluster().voters()).any(|it| it.id == node.member_id());
    Some(reason(reached.saturating_sub(voters / 2 + 1 + usize::from(is_voter))).wait())
}

/// Which voters a member can reach.
struct VoterReachability {
    voters: usize,
    reached: usize,
    lacking: Vec<String>,
}

impl VoterReachability {
    fn of(node: &Node) -> Self {
        let cluster = node.published().cluster();
        let transport = node.transport();
        let mut found = VoterReachability {
            voters: 0,
            reached: 0,
            lacking: Vec::new(),
        };
        for member in cluster.members.values().filter(|m| !m.is_learner) {
            found.voters += 1;
            if member.id == node.member_id() || transport.active_since(member.id).is_some() {
                found.reached += 1;
                continue;
            }
            let error = transport.last_error(member.id);
            found.lacking.push(format!(
                "{} {} {}: {}",
                hex(member.id),
                member.name,
                member.peer_urls.join(","),
                error.as_deref().unwrap_or("not tried yet")
            ));
        }
        found
    }

    fn wait(&self) -> Option<Wait> {
        (self.voters > 0 && self.reached < self.voters)
            .then(|| Reason::FewVoters(self.reached, self.voters).wait())
    }

    fn log(&self, waited: Duration) {
        let (voters, reached) = (self.voters, self.reached);
        let needed = voters / 2 + 1;
        let seconds = waited.as_secs();
        if reached < needed {
            tracing::warn!(
                "members-not-reached" = ?self.lacking,
                "no leader for {seconds}s: {reached} of {voters} members are reached, {needed} are needed"
            );
        } else {
            tracing::warn!(
                "members-not-reached" = ?self.lacking,
                "no leader for {seconds}s: {reached} of {voters} members are reached, which is a majority"
            );
        }
    }
}
