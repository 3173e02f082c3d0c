//! Finds the moments at which the stages of a member depend most on each other: changes of the term, the role or the membership,
//! and received snapshots. It only compares a member before and after a step; `aimed_faults` decides what happens then.

use ferrite_node::stage::{apply, log};
use ferrite_proto::raftpb::{Entry, EntryType};
use ferrite_proto::{LogIndex, Term};
use ferrite_raft::StateRole;

use crate::member::Running;

/// What has just happened in a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Started,
    /// It follows in a higher term, or has lost its role.
    Follows,
    Campaigns,
    Leads,
    /// The log stage has a change of the membership in its queue.
    ChangeAppended,
    /// The apply stage has one in its queue.
    ChangeCommitted,
    ChangeApplied,
    /// The log stage has a received snapshot in its queue.
    SnapshotReceived,
    /// The apply stage has it in its queue.
    SnapshotStored,
    SnapshotInstalled,
}

impl Moment {
    pub(crate) const ALL: [Moment; 10] = [
        Moment::Started,
        Moment::Follows,
        Moment::Campaigns,
        Moment::Leads,
        Moment::ChangeAppended,
        Moment::ChangeCommitted,
        Moment::ChangeApplied,
        Moment::SnapshotReceived,
        Moment::SnapshotStored,
        Moment::SnapshotInstalled,
    ];

    /// The name under which a fault at this moment is counted.
    pub(crate) fn counter(self) -> &'static str {
        match self {
            Moment::Started => "faults aimed at a start",
            Moment::Follows => "faults aimed at a new follower",
            Moment::Campaigns => "faults aimed at a campaign",
            Moment::Leads => "faults aimed at a new leader",
            Moment::ChangeAppended => "faults aimed at an appended change",
            Moment::ChangeCommitted => "faults aimed at a committed change",
            Moment::ChangeApplied => "faults aimed at an applied change",
            Moment::SnapshotReceived => "faults aimed at a received snapshot",
            Moment::SnapshotStored => "faults aimed at a stored snapshot",
            Moment::SnapshotInstalled => "faults aimed at an installed snapshot",
        }
    }
}

/// The state of a member before a step.
pub(crate) struct Observation {
    term: Term,
    role: StateRole,
    /// The numbers of members, voters and removed members. Each change alters one of them.
    membership: [usize; 3],
    from_database: LogIndex,
    log_inputs: usize,
    apply_inputs: usize,
}

impl Observation {
    pub(crate) fn of(running: &Running) -> Observation {
        let status = running.stages.raft.core().basic_status();
        let cluster = running.stages.apply.applier().cluster();
        Observation {
            term: status.hard_state.term,
            role: match status.soft_state.state {
                // A pre-vote changes nothing that is stored.
                StateRole::PreCandidate => StateRole::Follower,
                role => role,
            },
            membership: [
                cluster.members.len(),
                cluster.voters().count(),
                cluster.removed.len(),
            ],
            from_database: running.from_database,
            log_inputs: running.log_in.len(),
            apply_inputs: running.apply_in.len(),
        }
    }

    /// Returns the moments of the step that has followed this observation.
    pub(crate) fn moments(&self, running: &Running) -> Vec<Moment> {
        let (after, mut moments) = (Observation::of(running), Vec::new());
        if (self.term, self.role) != (after.term, after.role) {
            moments.push(match after.role {
                StateRole::Candidate => Moment::Campaigns,
                StateRole::Leader => Moment::Leads,
                _ => Moment::Follows,
            });
        }
        for input in running.log_in.iter().skip(self.log_inputs) {
            if let log::Input::Persist(job) = input {
                moments.extend(job.snapshot.as_ref().map(|_| Moment::SnapshotReceived));
                moments.extend(has_change(&job.entries).then_some(Moment::ChangeAppended));
            }
        }
        for input in running.apply_in.iter().skip(self.apply_inputs) {
            moments.extend(match input {
                apply::Input::Apply(job) if has_change(&job.entries) => {
                    Some(Moment::ChangeCommitted)
                }
                apply::Input::Install(_) => Some(Moment::SnapshotStored),
                _ => None,
            });
        }
        if self.from_database != after.from_database {
            moments.push(Moment::SnapshotInstalled);
        }
        if self.membership != after.membership {
            moments.push(Moment::ChangeApplied);
        }
        moments
    }
}

fn has_change(entries: &[Entry]) -> bool {
    (entries.iter()).any(|entry| entry.entry_type != EntryType::EntryNormal as i32)
}
