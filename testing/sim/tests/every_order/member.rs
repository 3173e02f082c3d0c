//! What the models with `--join` take from the production code of one member: its state machine, and its quorums.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::join::addresses::{Addresses, address_of};
use ferrite_lifecycle::machine::{Beginning, JoinSettings, Machine, Settings};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{ConfChange, HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::quorum::{JointConfig, MajorityConfig, Unconfirmed};

/// The peer URLs at an address.
pub fn urls(address: usize) -> Vec<String> {
    vec![format!("http://m{address}:1")]
}

/// A member with this membership, and without a leader or a connection.
pub fn observation(id: MemberId, cluster: Arc<Cluster>) -> Observation {
    Observation {
        identity: Identity {
            cluster_id: cluster.id,
            member_id: id,
            history: History::default(),
        },
        is_untouched: false,
        applied: Default::default(),
        cluster,
        leader: MemberId::NONE,
        term: Term::ZERO,
        committed: LogIndex::ZERO,
        log_end: Default::default(),
        matched: BTreeMap::new(),
        links: BTreeMap::new(),
        stored: LogIndex::MAX,
        is_corrupt: false,
        received: 0,
    }
}

/// Starts a member from its disk at the time zero.
pub fn start(seen: &Observation, urls: &[String], token: Option<u64>, record: Record) -> Machine {
    let mut machine = Machine::new(Settings {
        peer_urls: urls.to_vec(),
        election_timeout: Duration::from_secs(1),
        token,
        run: address_of(urls),
        join: Some(JoinSettings::default()),
        ..Settings::default()
    });
    machine.started(Beginning {
        identity: seen.identity,
        applied: (&seen.cluster, seen.applied.1),
        is_forced: false,
        record: Record {
            cluster_id: seen.cluster.id,
            ..record
        },
        now: Duration::ZERO,
    });
    machine
}

/// Whether a process takes a group for a quorum. Each is an ID and an address. `pending` are the changes that it has not applied.
pub fn is_quorum(
    cluster: &Cluster,
    pending: impl Iterator<Item = ConfChange>,
    (id, address): (MemberId, usize),
    group: &[(MemberId, usize)],
) -> bool {
    let mut addresses = Addresses::new(id, &urls(address), cluster);
    addresses.note_append(LogIndex(1), (1..).map(LogIndex).zip(pending));
    for &(from, address) in group {
        let mut response = Message {
            msg_type: MessageType::MsgAppResp as i32,
            from,
            ..Message::default()
        };
        Addresses::new(from, &urls(address), &Cluster::default()).stamp(&mut response);
        addresses.receive(&mut response, HardState::default(), true);
    }
    let voters = JointConfig {
        incoming: MajorityConfig(cluster.voters().map(|it| it.id).collect()),
        ..JointConfig::default()
    };
    let rule = Unconfirmed {
        ids: addresses.unconfirmed(),
        new_voters: addresses.new_voters(voters.ids().len()),
    };
    let reached = rule.committed_index(&voters, |id| {
        group.iter().any(|it| it.0 == id).then_some(1u64)
    });
    reached > 0 && voters.contains(id)
}
