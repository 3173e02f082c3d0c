//! Single rounds of a member beside processes that it must not believe.

use ferrite_lifecycle::answer::Answers;
use ferrite_lifecycle::machine::{Event, Machine, Settings};
use ferrite_lifecycle::orders::Orders;
use ferrite_lifecycle::record::Record;
use ferrite_membership::{Cluster, ClusterId};
use ferrite_proto::{LogIndex, Term};

use crate::member::{self, id_at, urls};

fn three_voters() -> Cluster {
    Cluster::from_members(ClusterId(1), (0..3).map(member::voter))
}

/// The first of three voters, with the token 1, after a round with the members at these addresses.
fn after_round(addresses: &[usize], cluster: &Cluster, token: u64, record: &Record) -> Machine {
    let start = |address, cluster: &Cluster, token, record| {
        let place = member::place(id_at(address), cluster, (Term(2), LogIndex(9)));
        let mut machine = Machine::new(Settings {
            token: Some(token),
            ..member::joiner(address)
        });
        machine.started(member::restart(&place, record));
        (machine, member::observation(&place))
    };
    let answer = |address: &usize| {
        let (machine, seen) = start(*address, cluster, token, record.clone());
        (urls(*address).concat(), member::statement(&machine, &seen))
    };
    let answers = Answers::from_iter(addresses.iter().map(answer));
    let (mut machine, seen) = start(0, &three_voters(), 1, Record::default());
    member::handle(&mut machine, Event::Searched(answers.into()), &seen);
    machine
}

/// Whether a member without a leader stays out when it sees a recovered cluster at this address.
fn stays_out_beside_recovery(address: usize) -> bool {
    let record = Record {
        orders: Orders::default().after_recovery(ClusterId(1)),
        ..Record::default()
    };
    let cluster = Cluster::from_members(ClusterId(2), [member::voter(address)]);
    let machine = after_round(&[address], &cluster, 1, &record);
    machine.record().replaced_at.is_some()
}

/// Whether a member gives its log up when the other voters, with this token, state its removal.
fn believes_removal(token: u64) -> bool {
    let mut cluster = three_voters();
    cluster.members.remove(&id_at(0));
    cluster.removed.insert(id_at(0));
    after_round(&[1, 2], &cluster, token, &Record::default()).is_given_up()
}

#[test]
fn only_a_recovery_at_a_listed_address_stops_a_member() {
    assert!(stays_out_beside_recovery(2));
    assert!(!stays_out_beside_recovery(7));
}

#[test]
fn a_drill_with_another_token_removes_no_member() {
    assert!(believes_removal(1));
    assert!(!believes_removal(2));
}

#[cfg(feature = "mutations")]
#[test]
fn the_rounds_show_their_injected_bugs() {
    ferrite_injected_bugs::enable(Some("bystander-announces-recovery"));
    assert!(stays_out_beside_recovery(7));
    ferrite_injected_bugs::enable(Some("token-is-ignored"));
    assert!(believes_removal(2));
}
