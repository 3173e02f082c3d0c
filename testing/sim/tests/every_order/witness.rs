//! Two members and the production witness, beside a leader of etcd or with the production gate of a leader of Ferrite.
//!
//! The members have entries that are not synced, and lose them with their power. Any response may be lost. Elections, entries and
//! stalls count as faults, so that the logs stay finite.

use std::hash::{Hash, Hasher};

use ferrite_lifecycle::rejoin::Change;
use ferrite_membership::{Cluster, ClusterId, Member, witness_name};
use ferrite_proto::raftpb::{Entry, EntryType, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_witness::{Gate, Help, Indexes, Record, Witness, Write, wire};
use prost::Message as _;

use crate::search::{Successors, System, require};

const WITNESS: usize = 2;
/// The entries of the bootstrap. Each entry is a term, and whether it removes the leader of that term.
const FIRST: [(Term, bool); 3] = [(Term(1), false); 3];

#[derive(Debug, Clone, Default)]
struct Machine {
    term: Term,
    log: Vec<(Term, bool)>,
    synced: usize,
    committed: usize,
    /// For a leader: what the other member and the witness have acknowledged, and its gate.
    lead: Option<(usize, usize, Gate)>,
}

impl Machine {
    fn durable_end(&self) -> (Term, LogIndex) {
        (self.log[self.synced - 1].0, LogIndex(self.synced as u64))
    }

    fn indexes(&self) -> Indexes {
        Indexes {
            is_stopping: false,
            last: LogIndex(self.log.len() as u64),
            synced: LogIndex(self.synced as u64),
            committed: LogIndex(self.committed as u64),
            copied: LogIndex(self.lead.as_ref().map_or(0, |it| it.0.min(self.synced)) as u64),
            committable: LogIndex(self.synced as u64),
            committable_after_change: (self.log.iter().position(|it| it.1))
                .filter(|at| *at >= self.committed)
                .map(|_| LogIndex::ZERO),
        }
    }
}

#[derive(Debug, Clone)]
struct World {
    machines: [Machine; 2],
    witness: Witness,
    on_disk: Record,
    committed: Vec<(Term, bool)>,
    has_stalled: bool,
}

/// A world, compared by a digest of its text, because the production types have no hash.
pub struct State(u64, World);

impl From<World> for State {
    fn from(world: World) -> State {
        let mut hasher = std::hash::DefaultHasher::new();
        let text = format!("{world:?}");
        // The reports about the disk change only messages that this model drops.
        let (before, rest) = text
            .split_once("reporter: ")
            .expect("a field of the witness");
        let (_, after) = rest.split_once("lease_ticks: ").expect("its next field");
        (before, after).hash(&mut hasher);
        State(hasher.finish(), world)
    }
}

impl PartialEq for State {
    fn eq(&self, other: &State) -> bool {
        self.0 == other.0
    }
}

impl Eq for State {}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.hash(hasher);
    }
}

impl World {
    /// Returns the responses of the witness after its sync.
    fn tell(
        &mut self,
        at: usize,
        kind: MessageType,
        message: Message,
        help: Option<Help>,
    ) -> Result<Vec<Message>, String> {
        let mut message = Message {
            msg_type: kind as i32,
            from: MemberId(at as u64 + 1),
            term: self.machines[at].term,
            ..message
        };
        let extra = help.map_or(wire::Extra::None, |help| match kind {
            MessageType::MsgHeartbeat => wire::Extra::Heartbeat(wire::Heartbeat {
                reads_reports: true,
                is_spare: false,
                receiver: wire::Receiver::Witness(help),
            }),
            MessageType::MsgSnap => wire::Extra::WithoutDatabase,
            _ => wire::Extra::Emptied,
        });
        extra.write(&mut message);
        self.witness
            .step(message)
            .map_err(|fault| fault.to_string())?;
        self.witness.take_messages();
        self.witness.take_applied();
        let responses = self.write();
        let is_unwritten = |it: &Message| {
            it.msg_type() == MessageType::MsgAppResp
                && !it.reject
                && it.index > self.on_disk.last().1
        };
        require(
            !responses.iter().any(is_unwritten),
            WITNESS,
            "acknowledges an entry that is not on its disk",
        )?;
        Ok(responses)
    }

    /// Completes the witness's write. Returns the messages that have waited for it.
    fn write(&mut self) -> Vec<Message> {
        let (write, messages) = self.witness.take_write();
        match write {
            Some(Write::Record(record)) => self.on_disk = *record,
            Some(Write::Commit(term, index)) => self.on_disk.commit(term, index),
            None => {}
        }
        messages
    }

    /// The leader sends a heartbeat and its log after the index `after`. Returns what the witness acknowledges.
    fn feed(&mut self, at: usize, has_gate: bool, after: usize) -> Result<usize, String> {
        let (own, log) = (self.machines[at].clone(), self.machines[at].indexes());
        let (_, matched, gate) = self.machines[at].lead.as_mut().ok_or("no leader")?;
        let (end, decision) = if has_gate {
            (gate.limit(log, false), Some(gate.help(log)))
        } else {
            (log.last, None)
        };
        let heartbeat = Message {
            commit: LogIndex(own.committed.min(*matched) as u64),
            ..Message::default()
        };
        let entry = |(index, (term, removes)): (LogIndex, &(Term, bool))| Entry {
            index,
            term: *term,
            entry_type: if *removes {
                EntryType::EntryConfChange
            } else {
                EntryType::EntryNormal
            } as i32,
            data: if *removes {
                Change::Remove(MemberId(1), None).encode().encode_to_vec()
            } else {
                Vec::new()
            }
            .into(),
        };
        let append = Message {
            index: LogIndex(after as u64),
            log_term: own.log[..after].last().map_or(Term::ZERO, |it| it.0),
            entries: ((1..=end.0).map(LogIndex).zip(&own.log))
                .skip(after)
                .map(entry)
                .collect(),
            commit: log.committed,
            ..Message::default()
        };
        self.tell(at, MessageType::MsgHeartbeat, heartbeat, decision)?;
        let responses = self.tell(at, MessageType::MsgApp, append, decision)?;
        Ok(responses
            .iter()
            .find(|it| it.term == own.term && !it.reject)
            .map_or(0, |it| it.index.0 as usize))
    }

    /// Notes acknowledgements at the leader.
    fn count(mut self, at: usize, by_other: usize, by_witness: usize) -> Result<State, String> {
        let own = &mut self.machines[at];
        let (other, witness, _) = own.lead.as_mut().ok_or("no leader")?;
        (*other, *witness) = (by_other.max(*other), by_witness.max(*witness));
        let mut ends = [own.synced, *other, *witness];
        ends.sort_unstable();
        if ends[1] > own.committed && own.log[ends[1] - 1].0 == own.term {
            let log = &own.log[..ends[1]];
            require(
                log.starts_with(&self.committed) || self.committed.starts_with(log),
                at,
                "overwrites a committed entry",
            )?;
            self.committed.extend(log.iter().skip(self.committed.len()));
            own.committed = ends[1];
        }
        Ok(self.into())
    }

    fn elect(mut self, at: usize, voter: usize) -> Result<Option<State>, String> {
        let term = self.machines[at].term.max(
            self.machines
                .get(voter)
                .map_or(self.on_disk.term, |it| it.term),
        ) + 1;
        let own = &mut self.machines[at];
        (own.term, own.synced) = (term, own.log.len());
        let (log_term, index) = own.durable_end();
        let is_granted = match self.machines.get_mut(voter) {
            Some(other) => {
                (other.term, other.lead, other.synced) = (term, None, other.log.len());
                other.durable_end() <= (log_term, index)
            }
            None => {
                let request = Message {
                    log_term,
                    index,
                    context: "CampaignTransfer".into(),
                    ..Message::default()
                };
                self.tell(at, MessageType::MsgVote, request, None)?
                    .iter()
                    .any(|it| it.msg_type() == MessageType::MsgVoteResp && !it.reject)
            }
        };
        let own = &mut self.machines[at];
        require(
            !is_granted || own.log.starts_with(&self.committed),
            at,
            "leads without a committed entry",
        )?;
        own.log.push((term, false));
        own.lead = Some((0, 0, Gate::default()));
        Ok(is_granted.then(|| self.into()))
    }

    fn tick(&mut self, at: usize, has_gate: bool) {
        let (own, connected) = (&mut self.machines[at], [1, 2].map(MemberId).into());
        let log = own.indexes();
        own.lead
            .iter_mut()
            .filter(|_| has_gate)
            .for_each(|it| it.2.tick(log, TICKS));
        self.witness.tick(connected);
        self.witness.take_messages();
        let messages = self.write();
        let proposals = (messages.iter()).filter(|it| it.msg_type() == MessageType::MsgProp);
        let own = &mut self.machines[at];
        own.log.extend(proposals.map(|_| (own.term, false)));
    }
}

/// The election timeout.
const TICKS: usize = 2;

pub struct TwoMachines {
    /// The members run Ferrite.
    pub has_gate: bool,
}

impl TwoMachines {
    fn check(&self, world: &World) -> Result<(), String> {
        let is_electable = |it: &Machine| it.durable_end() >= world.on_disk.last();
        let has_all = |it: &Machine| it.log[..it.synced].starts_with(&world.committed);
        for (at, own) in world.machines.iter().enumerate() {
            require(
                world.has_stalled || has_all(own),
                at,
                "lacks a write although no commit has stalled",
            )?;
            require(
                world.has_stalled || is_electable(own),
                at,
                "cannot go on alone although no commit has stalled",
            )?;
            require(
                !self.has_gate
                    || own.lead.is_none()
                    || own.term < world.on_disk.term
                    || is_electable(own),
                at,
                "could not be elected after a power failure",
            )?;
        }
        require(
            world.machines.iter().any(has_all),
            WITNESS,
            "has the only trace of a write",
        )?;
        // A leader of etcd may not have synced its own entries, which is a known limit.
        let is_kept = has_all(&world.machines[1])
            || (!self.has_gate && world.machines[1].log.starts_with(&world.committed));
        require(
            world.committed.iter().all(|it| !it.1) || is_kept,
            0,
            "is removed with the only copy",
        )
    }

    fn lead(&self, world: &World, at: usize, out: &mut Successors<State>) -> Result<(), String> {
        let (own, with) = (&world.machines[at], |change: &dyn Fn(&mut World)| {
            let mut next = world.clone();
            change(&mut next);
            next
        });
        out.automatic.push((
            (at, "syncs"),
            with(&|it| it.machines[at].synced = own.log.len()).count(at, 0, 0)?,
        ));
        if world.machines[1 - at].term <= own.term {
            let next = with(&|it| {
                it.machines[1 - at] = Machine {
                    synced: own.log.len(),
                    lead: None,
                    ..own.clone()
                }
            });
            out.automatic
                .push(((at, "replicates"), next.count(at, own.log.len(), 0)?));
        }
        let mut fed = world.clone();
        let acknowledged = fed.feed(at, self.has_gate, 0)?;
        out.automatic.push((
            (at, "tells the witness, whose response is lost"),
            fed.clone().into(),
        ));
        out.automatic.push((
            (at, "tells the witness"),
            fed.clone().count(at, 0, acknowledged)?,
        ));
        let matched = own.lead.as_ref().map_or(0, |it| it.1);
        if 0 < matched && matched < own.committed {
            let mut next = world.clone();
            let acknowledged = next.feed(at, self.has_gate, matched)?;
            out.automatic.push((
                (at, "sends the witness its next entries"),
                next.count(at, 0, acknowledged)?,
            ));
        }
        if own.log.iter().all(|it| !it.1) {
            if own.indexes().copied == LogIndex(own.log.len() as u64)
                && acknowledged.max(own.committed) == own.log.len()
                && own.term == fed.on_disk.term
            {
                fed.tick(at, self.has_gate);
                out.automatic.push(((at, "is idle for a tick"), fed.into()));
            }
            out.faults.push((
                (at, "appends a write"),
                with(&|it| it.machines[at].log.push((own.term, false))).into(),
            ));
            out.faults.extend((at == 0).then(|| {
                (
                    (at, "appends its removal"),
                    with(&|it| it.machines[at].log.push((own.term, true))).into(),
                )
            }));
        }
        let mut stalled = World {
            has_stalled: true,
            ..world.clone()
        };
        (0..3).for_each(|_| stalled.tick(at, self.has_gate));
        out.faults.push(((at, "stalls"), stalled.into()));
        Ok(())
    }
}

impl System for TwoMachines {
    type State = State;

    fn first_state(&mut self) -> State {
        let on_disk = Record::new(
            MemberId(3),
            Cluster::from_members(
                ClusterId(1),
                (1..=3).map(|id| Member {
                    id: MemberId(id),
                    name: if id == 3 {
                        witness_name("w")
                    } else {
                        String::new()
                    },
                    ..Member::default()
                }),
            ),
        );
        let machine = Machine {
            term: Term(1),
            log: FIRST.into(),
            synced: FIRST.len(),
            committed: FIRST.len(),
            lead: None,
        };
        let witness = Witness::new(on_disk.clone(), "w", TICKS);
        let world = World {
            machines: [machine.clone(), machine],
            witness,
            on_disk,
            committed: FIRST.into(),
            has_stalled: false,
        };
        world.elect(0, 1).ok().flatten().expect("a leader")
    }

    fn successors(&mut self, State(_, world): &State) -> Result<Successors<State>, String> {
        self.check(world)?;
        let mut out = Successors::default();
        // The model has no smaller quorums.
        if world.committed.iter().any(|it| it.1) {
            return Ok(out);
        }
        let witness = Witness::new(world.on_disk.clone(), "w", TICKS);
        out.faults.push((
            (WITNESS, "loses power"),
            World {
                witness,
                ..world.clone()
            }
            .into(),
        ));
        for (at, own) in world.machines.iter().enumerate() {
            if own.lead.is_none() {
                for voter in [1 - at, WITNESS] {
                    out.faults.extend(
                        world
                            .clone()
                            .elect(at, voter)?
                            .map(|next| ((at, "is elected"), next)),
                    );
                }
                continue;
            }
            self.lead(world, at, &mut out)?;
            let mut next = world.clone();
            next.machines[at] = Machine {
                log: own.log[..own.synced].into(),
                committed: FIRST.len(),
                lead: None,
                ..own.clone()
            };
            out.faults.push(((at, "loses power"), next.into()));
        }
        Ok(out)
    }

    fn is_whole(&self, State(_, world): &State) -> bool {
        !world.on_disk.has_one_copy && world.machines.iter().all(|it| it.log == world.committed)
    }

    fn must_heal(&self, State(_, world): &State) -> bool {
        world.machines.iter().any(|own| {
            own.lead.is_some()
                && own.log.iter().all(|it| !it.1)
                && world.machines.iter().all(|it| it.term <= own.term)
        })
    }
}
