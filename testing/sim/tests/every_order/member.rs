//! Starts the production state machine of one member, and passes it the answers of others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::join::place::Place;
use ferrite_lifecycle::machine::{
    Action, Beginning, Event, JoinSettings, Machine, Settings, StartAction, Survey,
};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::Directory;
use ferrite_membership::{Cluster, Member};
use ferrite_proto::{LogIndex, MemberId, Term};

/// The peer URLs at an address.
pub fn urls(address: usize) -> Vec<String> {
    vec![format!("http://m{address}:1")]
}

/// The ID of the member that begins at an address.
pub fn id_at(address: usize) -> MemberId {
    MemberId(address as u64 + 1)
}

/// That member as a voter which has not published itself.
pub fn voter(address: usize) -> Member {
    Member {
        id: id_at(address),
        peer_urls: urls(address),
        ..Member::default()
    }
}

/// The settings of a process with `--join`.
pub fn joiner(address: usize) -> Settings {
    Settings {
        name: format!("m{address}"),
        peer_urls: urls(address),
        election_timeout: Duration::from_secs(1),
        join: Some(JoinSettings {
            replaces_lost_id: true,
            ..JoinSettings::default()
        }),
        ..Settings::default()
    }
}

/// A log whose entries are all applied.
pub fn place(id: MemberId, cluster: &Cluster, log_end: (Term, LogIndex)) -> Place {
    Place {
        identity: Identity {
            cluster_id: cluster.id,
            member_id: id,
            history: History::default(),
        },
        applied: cluster.clone(),
        applied_index: log_end.1,
        newest: cluster.clone(),
        log_end,
    }
}

/// The member of a log, without a leader or a connection.
pub fn observation(place: &Place) -> Observation {
    Observation {
        identity: place.identity,
        is_untouched: false,
        applied: (place.log_end.0, place.applied_index),
        cluster: Arc::new(place.applied.clone()),
        leader: MemberId::NONE,
        term: place.log_end.0,
        committed: place.applied_index,
        log_end: place.log_end,
        matched: BTreeMap::new(),
        links: BTreeMap::new(),
        stored: LogIndex::MAX,
        is_corrupt: false,
        received: 0,
        has_authentication: false,
    }
}

/// The beginning of a member that has run before.
pub fn restart(place: &Place, record: Record) -> Beginning<'_> {
    Beginning {
        place,
        is_new: false,
        is_founder: false,
        is_forced: false,
        record: Record {
            cluster_id: place.identity.cluster_id,
            ..record
        },
        now: Duration::ZERO,
    }
}

/// Passes an event to a running member. Returns the record if the member has stored it.
pub fn handle(machine: &mut Machine, event: Event, seen: &Observation) -> Option<Record> {
    let actions = machine.handle(event, seen, Duration::ZERO);
    actions.iter().find(|it| matches!(it, Action::Store))?;
    let record = machine.record().clone();
    let stored = Event::Stored(Ok(Box::new(record.clone())));
    machine.handle(stored, seen, Duration::ZERO);
    Some(record)
}

/// Lets a starting process read its log. Returns whether it stays out of raft.
pub fn stays_outside(machine: &mut Machine, place: &Place, record: Record) -> bool {
    machine.found_log(Some(place.identity));
    let stays_outside = machine.found_place(place, restart(place, record).record);
    if stays_outside {
        machine.found_no_log(Directory::Used(Some(place.identity)), None);
    }
    stays_outside
}

/// Ends an attempt of a process that has no log to run with.
pub fn survey(
    machine: &mut Machine,
    flags: &Flags,
    directory: Directory,
    answers: Answers,
) -> StartAction {
    let survey = Survey {
        flags,
        directory,
        is_damaged: false,
        auto_init: false,
        random: None,
        now: Duration::ZERO,
    };
    machine.surveyed(&survey, answers.into())
}

/// What a running member answers.
pub fn statement(machine: &Machine, seen: &Observation) -> Answer {
    Answer::Running(Box::new(machine.statement(seen)))
}

/// What a process answers that stays out of raft.
pub fn statement_outside(machine: &Machine) -> Answer {
    Answer::Starting(machine.starting().expect("a statement"))
}
