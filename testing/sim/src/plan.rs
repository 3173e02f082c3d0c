//! The parameters of a simulation, drawn from the seed, so that different seeds test different conditions.

use std::collections::BTreeMap;

use crate::prng::Prng;

/// The parameters. Rates are per thousand, times in microseconds.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Duration of the phase with faults.
    pub fault_phase_us: u64,
    /// Minimum delay of a message.
    pub delay_min_us: u64,
    /// Maximum delay of a message.
    pub delay_max_us: u64,
    /// Rate of lost messages.
    pub loss: u64,
    /// Rate of duplicate messages.
    pub duplicate: u64,
    /// Rate of messages and databases that arrive, but whose response is lost.
    pub lost_responses: u64,
    /// Rate of sent databases with a flipped bit.
    pub damaged_transfers: u64,
    /// Rate of messages with ten times the delay.
    pub straggle: u64,
    /// Maximum duration of the transfer of a database.
    pub transfer_max_us: u64,
    /// Maximum duration of an fsync.
    pub sync_max_us: u64,
    /// Maximum time that a commit of the database takes in addition to its fsync.
    pub commit_max_us: u64,
    /// Rate of fsyncs that take seconds.
    pub stall: u64,
    /// Mean time between two faults.
    pub fault_every_us: u64,
    /// Weights of the kinds of fault.
    pub weights: [u64; FAULTS],
    /// Number of clients.
    pub clients: usize,
    /// Number of keys.
    pub keys: u64,
    /// Maximum pause of a client between two requests.
    pub think_us: u64,
    /// Entries between two `.snap` files.
    pub snapshot_count: u64,
    /// Entries kept for slow followers.
    pub catchup_entries: u64,
    /// Maximum time between two commits of the database.
    pub batch_interval_us: u64,
    /// Size of the changes in a commit. At twice this size, the apply stage waits.
    pub batch_bytes: usize,
    /// Size of the database's page cache. With a small one, reads access the disk.
    pub cache_bytes: usize,
    /// Size of a log segment.
    pub segment_bytes: u64,
    /// Rate of members that crash directly after a vote and restart immediately. A twentieth as many do so during a read.
    pub crash_after_vote: u64,
    /// Whether members run a pre-vote before an election.
    pub pre_vote: bool,
    /// Number of initial members.
    pub initial_members: usize,
    /// Pause between two actions of the operator; `None` for a cluster without one.
    pub operate_us: Option<u64>,
    /// Mean time between two calls of `snapshot save` or `defrag`; `None` for a cluster without them.
    pub maintain_us: Option<u64>,
    /// Whether the operator adds and removes members.
    pub reconfigures: bool,
    /// Whether the operator creates users and switches authentication.
    pub auth: bool,
    /// A token expires after this time without use.
    pub token_ttl_us: u64,
    /// Whether the operator starts and cancels downgrades.
    pub downgrades: bool,
    /// Database quota, if there is one.
    pub quota_bytes: Option<u64>,
    /// Maximum deviation of a clock, per thousand.
    pub drift: u64,
    /// Number of clients with leases.
    pub lease_clients: usize,
    /// Whether leaders checkpoint the remaining TTL of leases.
    pub checkpoints: bool,
    /// Number of watchers.
    pub watchers: usize,
    /// Maximum number of queued responses for a watcher.
    pub watch_queue: usize,
    /// Whether transactions compare revisions. The history cannot check these, because it only knows values.
    pub compares_revisions: bool,
    /// Number of keys in a compaction step.
    pub compaction_slice: usize,
}

/// Number of kinds of faults.
pub const FAULTS: usize = 19;

/// A fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the process. The disk keeps all writes.
    Kill,
    /// A power failure. Unsynced writes may be lost or torn.
    PowerCut,
    /// One of these two, after some more effects.
    CrashAtEffect,
    /// One of these two, during a file operation.
    CrashAtWrite,
    /// A power failure of all members.
    Blackout,
    /// Splits the network into two parts.
    Partition,
    /// Cuts a link in one direction.
    OneWay,
    /// Restores all links.
    Heal,
    /// Suspends a member for some time.
    Pause,
    /// Cuts random links in both directions.
    Partial,
    /// Slows a link down.
    SlowLink,
    /// A member's clock jumps forwards.
    ClockJump,
    /// A member's disk becomes full.
    FullDisk,
    /// Kills a member and flips a bit of its log.
    FlipLog,
    /// Flips a bit in a member's database, index file or `.snap` files.
    FlipDatabase,
    /// A few reads of a member's disk fail.
    BadReads,
    /// Copies a member's disk, or restores the copy.
    GoBack,
    /// Rejects connections to a member, or those in both directions.
    Reject,
    /// Kills a member and empties its disk.
    LoseDisk,
}

const KINDS: [Fault; FAULTS] = [
    Fault::Kill,
    Fault::PowerCut,
    Fault::CrashAtEffect,
    Fault::CrashAtWrite,
    Fault::Blackout,
    Fault::Partition,
    Fault::OneWay,
    Fault::Heal,
    Fault::Pause,
    Fault::Partial,
    Fault::SlowLink,
    Fault::ClockJump,
    Fault::FullDisk,
    Fault::FlipLog,
    Fault::FlipDatabase,
    Fault::BadReads,
    Fault::GoBack,
    Fault::Reject,
    Fault::LoseDisk,
];

/// Draws the weights of a random subset of the faults.
fn draw_weights(rng: &mut Prng) -> [u64; FAULTS] {
    let mut weights = [0; FAULTS];
    for weight in &mut weights {
        // Omit each kind of fault from some plans, because a fault can prevent others from having an effect.
        *weight = if rng.per_mille(300) {
            0
        } else {
            rng.range(1, 10)
        };
    }
    // Cut links must be restored at some time.
    weights[7] = weights[7].max(6);
    // An early election while the old leader still runs needs a quiet cluster. So a plan in which `Fault::Reject` has the
    // highest possible weight has no other fault.
    if weights[17] == 9 {
        for (weight, kind) in weights.iter_mut().zip(KINDS) {
            *weight *= u64::from(matches!(kind, Fault::Heal | Fault::Reject));
        }
    }
    weights
}

impl Plan {
    /// Draws the parameters.
    pub fn draw(rng: &mut Prng) -> Plan {
        let weights = draw_weights(rng);
        Plan {
            fault_phase_us: rng.range(6_000_000, 22_000_000),
            delay_min_us: rng.range(50, 1_000),
            delay_max_us: rng.range(1_000, 60_000),
            loss: if rng.per_mille(400) {
                0
            } else {
                rng.range(0, 120)
            },
            duplicate: if rng.per_mille(400) {
                0
            } else {
                rng.range(0, 80)
            },
            lost_responses: [0, 60][rng.below(2)],
            damaged_transfers: [0, 300][rng.below(2)],
            straggle: rng.range(0, 40),
            transfer_max_us: 1_500_000,
            sync_max_us: rng.range(500, 30_000),
            commit_max_us: [1, 1, 1, 150_000][rng.below(4)],
            stall: if rng.per_mille(600) {
                0
            } else {
                rng.range(1, 6)
            },
            fault_every_us: rng.range(150_000, 2_500_000),
            weights,
            clients: rng.range(2, 9) as usize,
            keys: rng.range(2, 9),
            think_us: rng.range(2_000, 100_000),
            snapshot_count: rng.range(5, 60),
            catchup_entries: rng.range(1, 20),
            batch_interval_us: rng.range(20_000, 400_000),
            batch_bytes: if rng.per_mille(500) {
                8 << 20
            } else {
                rng.range(200, 3_000) as usize
            },
            cache_bytes: if rng.per_mille(600) {
                8 << 20
            } else {
                rng.range(0, 200_000) as usize
            },
            segment_bytes: rng.range(3_000, 60_000),
            crash_after_vote: if rng.per_mille(500) {
                0
            } else {
                rng.range(20, 400)
            },
            pre_vote: rng.per_mille(600),
            initial_members: match rng.range(0, 10) {
                0 => 1,
                1 => 2,
                2 => 4,
                3 | 4 => 5,
                _ => 3,
            },
            operate_us: rng.per_mille(850).then(|| rng.range(200_000, 1_500_000)),
            maintain_us: rng.per_mille(700).then(|| rng.range(100_000, 1_000_000)),
            reconfigures: rng.per_mille(600),
            auth: rng.per_mille(300),
            token_ttl_us: rng.range(800_000, 10_000_000),
            downgrades: rng.per_mille(250),
            quota_bytes: rng.per_mille(150).then(|| rng.range(30_000, 120_000)),
            drift: if rng.per_mille(300) {
                0
            } else {
                rng.range(0, 80)
            },
            lease_clients: rng.range(0, 4) as usize,
            checkpoints: rng.per_mille(250),
            watchers: rng.range(0, 5) as usize,
            watch_queue: if rng.per_mille(500) {
                4_096
            } else {
                rng.range(1, 12) as usize
            },
            compares_revisions: rng.per_mille(200),
            compaction_slice: rng.range(3, 200) as usize,
        }
        .with_frequent_damage()
    }

    /// A repair meets other faults only if damage is frequent and no cache hides it. So that holds in the plans in which
    /// [`Fault::FlipDatabase`] has one of the two highest weights.
    fn with_frequent_damage(mut self) -> Plan {
        for (weight, kind) in self.weights.iter_mut().zip(KINDS) {
            if matches!(kind, Fault::FlipDatabase) && *weight >= 8 {
                (*weight, self.cache_bytes) = (100, 0);
                self.fault_every_us = self.fault_every_us.min(400_000);
            }
        }
        self
    }

    /// Keeps each kind of fault at this rate, and omits the others.
    pub(crate) fn keep_faults(&mut self, rng: &mut Prng, rate: u64) {
        let kinds = (self.weights.iter_mut().zip(KINDS))
            .filter_map(|(weight, kind)| (kind != Fault::Heal).then_some(weight));
        let rates = [
            &mut self.loss,
            &mut self.duplicate,
            &mut self.lost_responses,
            &mut self.damaged_transfers,
            &mut self.straggle,
            &mut self.stall,
            &mut self.crash_after_vote,
        ];
        for frequency in kinds.chain(rates) {
            *frequency *= u64::from(rng.per_mille(rate));
        }
    }

    /// Draws a kind of fault.
    pub fn fault(&self, rng: &mut Prng) -> Fault {
        let mut left = rng.range(0, self.weights.iter().sum());
        for (kind, weight) in KINDS.iter().zip(self.weights) {
            if left < weight {
                return *kind;
            }
            left -= weight;
        }
        Fault::Heal
    }
}

/// Number of events by kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats(pub BTreeMap<&'static str, u64>);

impl Stats {
    /// Counts one event.
    pub fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    /// Counts several events.
    pub fn add_to(&mut self, what: &'static str, n: u64) {
        *self.0.entry(what).or_default() += n;
    }

    /// Returns the number of events of a kind.
    pub fn get(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    /// Adds the numbers of another simulation.
    pub fn add(&mut self, other: &Stats) {
        for (what, n) in &other.0 {
            *self.0.entry(what).or_default() += n;
        }
    }
}

impl std::fmt::Display for Stats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut between = "";
        for (what, n) in &self.0 {
            write!(f, "{between}{what} {n}")?;
            between = ", ";
        }
        Ok(())
    }
}
