//! The machines, the network and the clients of one run, with the operations that faults are made of.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_proto::ferritepb::AdmitRequest;
use ferrite_testkit::{Client, Random, calls, pb};
use tokio::runtime::Runtime;

use crate::bystanders::Bystanders;
use crate::clients::Recorder;
use crate::history::{Anomaly, Class};
use crate::kind::Kind;
use crate::machine::{FileSystem, Machine};
use crate::net::{self, CLIENTS, Switch};

/// How long a cluster without faults may take for anything. It only ends a run that hangs, so it is long enough for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(90);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A voter, and the index of its machine.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    pub at: usize,
    pub id: u64,
}

/// A cluster. The thread that creates it must use it, because only that thread is in the network of the clients.
pub struct Cluster {
    pub runtime: Runtime,
    pub switch: Switch,
    pub machines: Vec<Machine>,
    pub bystanders: Bystanders,
    pub kind: Kind,
    /// The number of voters that the cluster must have.
    pub size: usize,
    /// The voters with data at the last recovery.
    pub voters: Vec<Voter>,
    /// The IDs of the members that have left or were removed. The next recovery admits them again.
    pub dismissed: Vec<u64>,
    pub recorder: Arc<Recorder>,
    pub random: Random,
    /// What was done and when.
    pub journal: Vec<String>,
}

impl Cluster {
    /// Creates the machines in a directory. [`Cluster::repair`] starts them.
    pub fn new(mut kind: Kind, folder: &Path, mut random: Random) -> Self {
        net::isolate_thread();
        shuffle(&mut kind.members, &mut random);
        let mut tunnels = BTreeMap::from([(CLIENTS, net::tunnel(CLIENTS, None))]);
        let (mut machines, first) = (Vec::new(), random.below(2) as usize);
        for (at, member) in kind.members.iter().enumerate() {
            let file_system = [FileSystem::Ext4, FileSystem::Xfs][(first + at) % 2];
            let (machine, tunnel) =
                Machine::new(at, *member, file_system, folder, kind.arguments(at));
            machines.push(machine);
            tunnels.insert(at, tunnel);
        }
        let (bystanders, tunnel) = Bystanders::new(folder);
        tunnels.insert(net::BYSTANDERS, tunnel);
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        Self {
            runtime: runtime
                .worker_threads(1)
                .enable_all()
                .build()
                .expect("a runtime"),
            switch: Switch::start(tunnels, Random::of(random.number())),
            size: kind.join_size.unwrap_or(machines.len()),
            machines,
            bystanders,
            voters: Vec::new(),
            dismissed: Vec::new(),
            recorder: Recorder::new(kind.clone()),
            kind,
            random,
            journal: Vec::new(),
        }
    }

    /// Adds a line to the journal.
    pub fn note(&mut self, what: &str) {
        let seconds = self.recorder.origin.elapsed().as_secs_f64();
        self.journal.push(format!("{seconds:8.3} {what}"));
    }

    /// Sends a request to a machine, on a new connection.
    pub fn ask<T>(&self, at: usize, call: impl AsyncFnOnce(Client) -> T) -> T {
        let call = async { call(self.kind.client(at, CALL_TIMEOUT)).await };
        self.runtime.block_on(call)
    }

    /// A random time in a range of milliseconds.
    pub fn time(&mut self, least_ms: u64, most_ms: u64) -> Duration {
        Duration::from_millis(least_ms + self.random.below(most_ms - least_ms + 1))
    }

    /// The machine that claims to lead in the highest term.
    pub fn leader(&self) -> Option<usize> {
        self.runtime.block_on(async {
            let mut asked = tokio::task::JoinSet::new();
            for Voter { at, .. } in self.voters.iter().copied() {
                let client = self.kind.client(at, STATUS_TIMEOUT);
                asked.spawn(async move {
                    let status = calls::try_status(&client).await.ok()?.into_inner();
                    (status.header?.member_id == status.leader).then_some((status.raft_term, at))
                });
            }
            Some(asked.join_all().await.into_iter().flatten().max()?.1)
        })
    }

    /// Chooses a machine: in one of three cases the leader, and otherwise any.
    pub fn victim(&mut self) -> usize {
        let any = self.random.below(self.machines.len() as u64) as usize;
        let leader = (self.random.below(3) == 0).then(|| self.leader());
        self.chosen(leader.flatten().unwrap_or(any))
    }

    /// Chooses a machine besides this one.
    pub fn other(&mut self, than: usize) -> usize {
        let count = self.machines.len();
        let step = 1 + self.random.below(count as u64 - 1) as usize;
        self.chosen((than + step) % count)
    }

    /// Chooses a victim and any number of other machines.
    pub fn victims(&mut self) -> Vec<usize> {
        let (first, count) = (self.victim(), self.machines.len());
        let more = 1..=self.random.below(count as u64) as usize;
        let more = more.map(|step| self.chosen((first + step) % count));
        [first].into_iter().chain(more).collect()
    }

    /// Chooses a voter with data, besides the one on this machine.
    pub fn voter(&mut self, besides: Option<usize>) -> Voter {
        let mut voters = self.voters.clone();
        voters.retain(|it| Some(it.at) != besides);
        let voter = voters[self.random.below(voters.len() as u64) as usize];
        self.chosen(voter.at);
        voter
    }

    fn chosen(&mut self, at: usize) -> usize {
        self.note(&format!("  m{at}"));
        at
    }

    /// Cuts the power of these machines at one moment. They close no connection.
    pub fn cut_power(&mut self, victims: &[usize]) {
        let is_victim = |from, to| victims.contains(&from) || victims.contains(&to);
        self.switch.change(is_victim, |link| link.is_cut = true);
        for at in victims {
            self.machines[*at].stop_drive(&mut self.random);
        }
        for at in victims {
            self.machines[*at].lose_power(&mut self.random);
        }
    }

    /// The one of its two peer URLs that a machine does not use.
    pub fn unused_peer_url(&self, at: usize) -> String {
        match self.machines[at].peer_url() == self.kind.peer_url(at) {
            true => self.kind.second_peer_url(at),
            false => self.kind.peer_url(at),
        }
    }

    /// Kills the process of a machine. The next one has the other peer URL.
    pub fn change_address(&mut self, at: usize) {
        let url = self.unused_peer_url(at);
        self.machines[at].set_peer_url(&url);
    }

    /// Fails if a process has ended without a reason.
    pub fn check_processes(&mut self) -> Result<(), Anomaly> {
        for machine in &mut self.machines {
            if let Some(status) = machine.unexplained_end() {
                let log = machine.log_tail();
                let last_line = log.lines().next_back().unwrap_or_default();
                return Err(
                    Class::Crash.with(format!("{machine} has ended with {status}: {last_line}"))
                );
            }
        }
        Ok(())
    }

    /// Repeats a probe until it returns a value.
    pub fn wait_for<T>(
        &mut self,
        what: &str,
        mut probe: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<T, Anomaly> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            self.check_processes()?;
            if let Some(found) = probe(self) {
                return Ok(found);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Err(Class::Unavailable.with(format!("not within {PATIENCE:?}: {what}")))
    }

    /// Ends all faults, and starts the members that are down.
    pub fn repair(&mut self) -> Result<(), Anomaly> {
        self.check_processes()?;
        self.note("repair");
        self.restart();
        self.switch.repair();
        Ok(())
    }

    fn restart(&mut self) {
        for machine in &mut self.machines {
            machine.repair(&mut self.random);
        }
    }

    /// Repairs, and waits until the cluster has all its voters, each of them serves, and writes are acknowledged.
    pub fn recover(&mut self) -> Result<(), Anomaly> {
        self.repair()?;
        let writes = self.recorder.records().writes;
        self.voters = self.wait_for("all voters serve, and clients write", |cluster| {
            // A member can end some time after its disk was full.
            cluster.restart();
            let has_written = cluster.recorder.records().writes >= writes + 5;
            has_written.then(|| cluster.serving_voters())?
        })?;
        while let Some(id) = self.dismissed.pop() {
            self.wait_for("a member is admitted again", |cluster| {
                let request = AdmitRequest {
                    member: format!("{id:x}"),
                };
                cluster.ask(cluster.voters[0].at, async |it| {
                    it.lifecycle().admit(request).await.ok()
                })
            })?;
        }
        self.note("recovered");
        Ok(())
    }

    /// The membership, by a linearizable read at a machine, and the ID of that machine.
    pub fn members(&self, at: usize) -> Option<(Vec<pb::Member>, u64)> {
        let list = self.ask(at, async |it| calls::try_linearizable_members(&it).await);
        let list = list.ok()?.into_inner();
        Some((list.members, list.header?.member_id))
    }

    /// The voters with data, if the machines have all places in the cluster, and each of them serves.
    pub fn serving_voters(&self) -> Option<Vec<Voter>> {
        let has_data = |at: &usize| !self.machines[*at].member.program.is_witness();
        let last_writer = {
            let records = self.recorder.records();
            records.calls.iter().rfind(|it| it.has_written())?.at
        };
        let (members, _) = self.members(last_writer)?;
        let mut voters = Vec::new();
        for (at, machine) in self.machines.iter().enumerate() {
            let member = members
                .iter()
                .find(|it| it.peer_urls == [machine.peer_url()]);
            voters.extend(member.map(|it| Voter { at, id: it.id }));
        }
        let serves = |voter: &Voter| match has_data(&voter.at) {
            true => self.members(voter.at).is_some_and(|(_, id)| id == voter.id),
            false => is_ready(voter.at).unwrap_or(false),
        };
        let is_whole = members.len() == self.size
            && voters.len() == self.size
            && members.iter().all(|it| !it.is_learner)
            && voters.iter().all(serves);
        voters.retain(|it| has_data(&it.at));
        is_whole.then_some(voters)
    }
}

/// Asks `/readyz`, because a witness has no gRPC.
fn is_ready(at: usize) -> std::io::Result<bool> {
    let address = format!("{}:2379", net::address(at))
        .parse()
        .expect("an address");
    let mut stream = TcpStream::connect_timeout(&address, CALL_TIMEOUT)?;
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: witness\r\n\r\n")?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    Ok(status.ends_with(b"200"))
}

/// Puts items into a random order.
pub fn shuffle<T>(items: &mut [T], random: &mut Random) {
    for last in 1..items.len() {
        items.swap(last, random.below(last as u64 + 1) as usize);
    }
}
