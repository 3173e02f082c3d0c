//! Processes of the state machine, for the tests of single steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::join::place::Place;
use ferrite_lifecycle::machine::{Beginning, JoinSettings, Machine, Settings, StartAction, Survey};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::Directory;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::{LogIndex, MemberId, Term};

pub fn urls(address: u64) -> Vec<String> {
    vec![format!("http://m{address}:2380")]
}

/// The voters with the IDs from 1, at these addresses.
pub fn voters(addresses: &[u64]) -> Cluster {
    let members = addresses.iter().zip(1..).map(|(address, id)| Member {
        id: MemberId(id),
        peer_urls: urls(*address),
        ..Member::default()
    });
    Cluster::from_members(ClusterId(7), members)
}

/// A log that ends with this term and index, and is applied.
pub fn log(id: u64, cluster: &Cluster, (term, index): (u64, u64)) -> Place {
    Place {
        identity: Identity {
            cluster_id: cluster.id,
            member_id: MemberId(id),
            history: History::default(),
        },
        applied: cluster.clone(),
        applied_index: LogIndex(index),
        newest: cluster.clone(),
        log_end: (Term(term), LogIndex(index)),
    }
}

pub fn process(address: u64, joins: bool) -> Machine {
    Machine::new(Settings {
        name: format!("m{address}"),
        peer_urls: urls(address),
        join: joins.then(JoinSettings::default),
        ..Settings::default()
    })
}

/// Lets a process run with this log. It has no leader.
pub fn run(machine: &mut Machine, place: &Place, is_founder: bool, record: Record) -> Observation {
    machine.started(Beginning {
        place,
        is_new: false,
        is_founder,
        is_forced: false,
        record,
        now: Duration::ZERO,
    });
    Observation {
        identity: place.identity,
        is_untouched: place.log_end.0 == Term(1),
        applied: (place.log_end.0, place.applied_index),
        cluster: Arc::new(place.applied.clone()),
        leader: MemberId::NONE,
        term: place.log_end.0,
        committed: place.applied_index,
        stored: place.log_end.1,
        log_end: place.log_end,
        matched: BTreeMap::new(),
        links: BTreeMap::new(),
        is_corrupt: false,
        received: 0,
        has_authentication: false,
    }
}

/// The answer of the member that runs with this log at an address.
pub fn answer(address: u64, place: &Place) -> (String, Answer) {
    let mut machine = process(address, true);
    let seen = run(&mut machine, place, false, Record::default());
    let statement = Box::new(machine.statement(&seen));
    (urls(address).concat(), Answer::Running(statement))
}

/// Ends an attempt of a process that has no log to run with.
pub fn attempt(
    machine: &mut Machine,
    flags: &Flags,
    directory: Directory,
    answers: Answers,
) -> StartAction {
    machine.found_no_log(directory, None);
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
