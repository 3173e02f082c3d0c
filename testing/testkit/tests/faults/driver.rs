//! One run: starts a cluster and its clients, injects faults in rounds, and collects the anomalies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ferrite_testkit::{Random, calls, requests};
use tokio::task::JoinHandle;

use crate::checker;
use crate::clients::{Session, Watcher};
use crate::cluster::{Cluster, Voter, shuffle};
use crate::fault::{Fault, prepare_change};
use crate::history::{Anomaly, Class, Event, LOCK_PREFIX, Transaction, Write};
use crate::kind::{ELECTION_MS, Kind};
use crate::recovery::{self, DataDir, UNLISTED};

/// The key of the last write.
const END: &str = "end";
/// How often in a row a fault may fail to happen.
const ATTEMPTS_MAX: u32 = 20;

/// Runs a cluster until each fault has happened once and the time is over. Returns the anomalies, and prints a report.
pub fn run(kind: &Kind, faults: &[&'static Fault], time: Duration, seed: u64) -> Vec<Anomaly> {
    let folder = tempfile::Builder::new().prefix("ferrite-faults-").tempdir();
    let mut folder = folder.expect("a temporary directory");
    let mut random = Random::of(seed);
    let cluster = Cluster::new(kind.clone(), folder.path(), Random::of(random.number()));
    let mut run = Run::start(cluster, random);
    let mut anomalies =
        (run.inject(faults, time).and_then(|()| run.check())).unwrap_or_else(|it| vec![it]);
    if anomalies.is_empty() && kind.join_size.is_some() {
        anomalies = run.change_all_addresses().unwrap_or_else(|it| vec![it]);
    }
    run.report(seed, &anomalies);
    if !anomalies.is_empty() && std::env::var_os("FERRITE_KEEP").is_some() {
        run.save(folder.path(), &anomalies);
        folder.disable_cleanup(true);
        eprintln!(
            "logs, images and the history are kept in {}",
            folder.path().display()
        );
    }
    anomalies
}

/// A cluster under faults.
pub struct Run {
    pub cluster: Cluster,
    /// Decides the order of the faults. The faults have their own numbers, so that the order does not depend on their course.
    random: Random,
    clients: Vec<JoinHandle<()>>,
    /// The watchers that run all the time, by machine.
    watchers: BTreeMap<usize, Watcher>,
    /// The events of each voter at the end, by machine.
    stores: BTreeMap<usize, Vec<Event>>,
    /// How often each fault has happened.
    counts: BTreeMap<&'static str, u32>,
}

impl Run {
    fn start(cluster: Cluster, mut random: Random) -> Self {
        let (mut clients, mut watchers) = (Vec::new(), BTreeMap::new());
        for (at, machine) in cluster.machines.iter().enumerate() {
            if machine.member.program.is_witness() {
                continue;
            }
            let mut session = || Session::new(&cluster.recorder, at, random.number());
            // Small clusters get as many writes as one of three members.
            for _ in 0..3_usize.div_ceil(cluster.kind.copies()) {
                clients.push(cluster.runtime.spawn(session().write()));
            }
            clients.push(cluster.runtime.spawn(session().read()));
            clients.push(cluster.runtime.spawn(session().lock()));
            let watcher = Watcher::default();
            cluster
                .runtime
                .spawn(watcher.clone().watch(cluster.kind.clone(), at));
            watchers.insert(at, watcher);
        }
        Self {
            clients,
            watchers,
            ..Self::without_clients(cluster, random)
        }
    }

    /// The caller starts at least one client that writes.
    pub fn without_clients(cluster: Cluster, random: Random) -> Self {
        Self {
            cluster,
            random,
            clients: Vec::new(),
            watchers: BTreeMap::new(),
            stores: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Runs one round with a random choice of these faults.
    pub fn random_round(&mut self, faults: &[&'static Fault]) -> Result<(), Anomaly> {
        let mut deck: VecDeque<_> = faults.iter().map(|fault| (*fault, 1)).collect();
        shuffle(deck.make_contiguous(), &mut self.random);
        self.round(&mut deck, false)
    }

    fn inject(&mut self, faults: &[&'static Fault], time: Duration) -> Result<(), Anomaly> {
        self.cluster.recover()?;
        self.wait_for_work()?;
        let (mut deck, origin) = (VecDeque::new(), self.cluster.recorder.origin);
        let mut is_first_pass = true;
        while is_first_pass || origin.elapsed() < time {
            if deck.is_empty() {
                deck.extend(faults.iter().map(|fault| (*fault, 1)));
                shuffle(deck.make_contiguous(), &mut self.random);
            }
            self.round(&mut deck, is_first_pass)?;
            is_first_pass &= !deck.is_empty();
        }
        self.cluster.recover()?;
        self.wait_for_work()
    }

    /// Lets one to three faults overlap, and repairs them.
    fn round(
        &mut self,
        deck: &mut VecDeque<(&'static Fault, u32)>,
        is_short: bool,
    ) -> Result<(), Anomaly> {
        for _ in 0..=self.random.below(3) {
            let Some((fault, attempt)) = deck.pop_front() else {
                break;
            };
            self.cluster.check_processes()?;
            self.cluster.note(fault.name);
            self.cluster.random = Random::of(self.random.number());
            if (fault.inject)(&mut self.cluster)? {
                *self.counts.entry(fault.name).or_default() += 1;
            } else if attempt < ATTEMPTS_MAX {
                self.cluster.note("  has not happened");
                deck.push_back((fault, attempt + 1));
            } else {
                return Err(Class::Unavailable.with(format!("{} never succeeds", fault.name)));
            }
            // Some faults outlast the timeouts of requests and of connections.
            let timeouts = if self.random.below(10) == 0 && !is_short {
                20
            } else {
                3
            };
            let millis = ELECTION_MS / 2 + self.random.below(timeouts * ELECTION_MS);
            std::thread::sleep(Duration::from_millis(millis));
        }
        // Some rounds meet the cluster while it recovers from the last one.
        match self.random.below(4) {
            0 => self.cluster.repair(),
            _ => self.cluster.recover(),
        }
    }

    /// Waits until each voter has acknowledged a write and answered a read, and a client has held the lock.
    fn wait_for_work(&mut self) -> Result<(), Anomaly> {
        let (calls, tenures) = {
            let records = self.cluster.recorder.records();
            (records.calls.len(), records.tenures.len())
        };
        self.cluster
            .wait_for("clients read, write and lock", |cluster| {
                let records = cluster.recorder.records();
                let works = |voter: &Voter| {
                    let mut calls = records.calls[calls..].iter().filter(|it| it.at == voter.at);
                    calls
                        .clone()
                        .any(|it| it.transaction.writes.is_empty() && it.response.is_some())
                        && calls.any(|it| it.has_written())
                };
                (records.tenures.len() > tenures && cluster.voters.iter().all(works)).then_some(())
            })
    }

    fn start_writers(&mut self) {
        let cluster = &self.cluster;
        cluster.recorder.stops.store(false, Ordering::Relaxed);
        for at in 0..cluster.machines.len() {
            let session = Session::new(&cluster.recorder, at, self.random.number());
            self.clients.push(cluster.runtime.spawn(session.write()));
        }
    }

    fn stop_clients(&mut self) {
        self.cluster.recorder.stops.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            (self.cluster.runtime.block_on(client)).expect("no client panics");
        }
    }

    /// All machines lose power under writes, and return at other addresses. One command at a voter that is behind must keep every
    /// acknowledged write. This comes after the other checks, because a recovery compacts the events that they need.
    fn change_all_addresses(&mut self) -> Result<Vec<Anomaly>, Anomaly> {
        self.cluster.note("all addresses change");
        self.start_writers();
        let cluster = &mut self.cluster;
        let behind = prepare_change(cluster)?.at;
        let is_cut = |from, to| from == behind || to == behind;
        cluster.switch.change_peers(is_cut, |it| it.is_cut = true);
        let writes = cluster.recorder.records().writes;
        cluster.wait_for("the other voters acknowledge writes", |it| {
            (it.recorder.records().writes >= writes + 20).then_some(())
        })?;
        let all = Vec::from_iter(0..cluster.machines.len());
        cluster.cut_power(&all);
        self.stop_clients();

        let cluster = &mut self.cluster;
        all.iter().for_each(|at| cluster.change_address(*at));
        let logged = cluster.machines[behind].times_logged(UNLISTED);
        cluster.repair()?;
        cluster.wait_for(UNLISTED, |it| {
            (it.machines[behind].times_logged(UNLISTED) > logged).then_some(())
        })?;
        let (path, mounts) = cluster.machines[behind].data_dir();
        let directory = DataDir::at(path, Some(mounts));
        recovery::recover(cluster, &directory)?;
        let found = self.read_written_keys()?;
        let anomalies = checker::check_last_writes(&self.cluster.recorder.records().calls, &found);
        self.start_writers();
        self.cluster.recover()?;
        self.stop_clients();
        Ok(anomalies)
    }

    /// Reads each key that a call has named in a write, at any machine that serves.
    fn read_written_keys(&mut self) -> Result<Vec<Option<Event>>, Anomaly> {
        let keys: BTreeSet<String> = (self.cluster.recorder.records().calls.iter())
            .flat_map(|it| &it.transaction.writes)
            .map(|(Write::Append(key) | Write::Restart(key))| key.clone())
            .collect();
        let read = Transaction {
            reads: keys.into_iter().collect(),
            ..Transaction::default()
        };
        self.cluster.wait_for("the new cluster serves", |cluster| {
            (0..cluster.machines.len()).find_map(|at| {
                let mut session = Session::new(&cluster.recorder, at, 0);
                Some(cluster.runtime.block_on(session.call(read.clone()))?.found)
            })
        })
    }

    /// Stops the clients, and waits until their leases have expired. Returns the ID of one more write.
    fn finish(&mut self) -> Result<u64, Anomaly> {
        self.stop_clients();
        let at = self.cluster.voters[0].at;
        self.cluster.wait_for("all leases expire", |cluster| {
            let request = requests::range(
                LOCK_PREFIX,
                ferrite_client::prefix_end(LOCK_PREFIX.as_bytes()),
            );
            let range = cluster.ask(at, async |it| it.kv().range(request).await.ok())?;
            range.into_inner().kvs.is_empty().then_some(())
        })?;
        self.cluster.wait_for("a last write", |cluster| {
            let writes = vec![Write::Restart(END.to_owned())];
            let mut session = Session::new(&cluster.recorder, at, 0);
            (cluster.runtime).block_on(session.call(Transaction {
                writes,
                ..Transaction::default()
            }))?;
            Some(cluster.recorder.records().calls.last()?.transaction.id)
        })
    }

    /// Waits until a watcher has the last write, and returns its events up to that.
    fn events(&mut self, watcher: &Watcher, at: usize, last: u64) -> Result<Vec<Event>, Anomaly> {
        let what = format!(
            "a watcher at {} gets the last write",
            self.cluster.machines[at]
        );
        self.cluster.wait_for(&what, |_| {
            let events = watcher.events();
            let end = events
                .iter()
                .rposition(|it| it.list.as_deref() == Some(&[last]))?;
            Some(events[..=end].to_vec())
        })
    }

    fn check(&mut self) -> Result<Vec<Anomaly>, Anomaly> {
        let last = self.finish()?;
        let mut hashes = BTreeMap::new();
        for Voter { at, .. } in self.cluster.voters.clone() {
            let watcher = Watcher::default();
            self.cluster
                .runtime
                .spawn(watcher.clone().watch(self.cluster.kind.clone(), at));
            let events = self.events(&watcher, at, last)?;
            let revision = events.last().map_or(0, |it| it.revision);
            let hash = self.cluster.wait_for("a hash", |cluster| {
                cluster.ask(at, async |it| calls::try_hash_kv(&it, revision).await.ok())
            })?;
            hashes.insert(at, hash.into_inner().hash);
            self.stores.insert(at, events);
        }
        let (mut anomalies, events) = self.compare_stores(&hashes);
        let (records, machines) = (self.cluster.recorder.records(), &self.cluster.machines);
        anomalies.extend(checker::check_calls(&records.calls, &events));
        for machine in machines.iter().filter(|it| it.has_differed()) {
            anomalies
                .push(Class::Diverged.with(format!("{machine} has logged that its data differs")));
        }
        // A deposed leader of etcd can revoke a lease that its successor has renewed: KB-18 in xtask/tests/known-bugs.md.
        if !machines.iter().any(|it| it.member.is_etcd()) {
            anomalies.extend(checker::check_leases(
                &records.tenures,
                &records.calls,
                &events,
            ));
        }
        drop(records);
        for (at, watcher) in self.watchers.clone() {
            // A watcher that has seen lost writes may wait for a revision that never comes. One at a spare stays behind.
            if anomalies.is_empty() && self.stores.contains_key(&at) {
                anomalies.extend(self.events(&watcher, at, last).err());
            }
            let (machine, told) = (&self.cluster.machines[at], watcher.events());
            let difference = checker::first_difference(&told, &events);
            anomalies
                .extend(difference.map(|it| Class::WrongWatch.with(format!("{machine}: {it}"))));
        }
        Ok(anomalies)
    }

    /// Returns the differences between the voters, and the events of the one that is most likely right.
    fn compare_stores(&self, hashes: &BTreeMap<usize, u32>) -> (Vec<Anomaly>, Vec<Event>) {
        let (calls, machines) = (
            &self.cluster.recorder.records().calls,
            &self.cluster.machines,
        );
        // Members that differ go on to acknowledge writes that the others refuse. So only the first loss shows which one is wrong.
        let first_loss = |events: &[Event]| checker::first_lost_write(calls, events);
        let best =
            (self.stores.iter()).max_by_key(|(_, events)| first_loss(events).unwrap_or(usize::MAX));
        let (best, expected) = best.expect("a voter");
        let compare = |(at, events): (&usize, &Vec<Event>)| {
            let hash = (hashes[at] != hashes[best]).then(|| "another hash".to_owned());
            let difference = checker::first_difference(events, expected).or(hash)?;
            let (machine, other) = (&machines[*at], &machines[*best]);
            Some(Class::Diverged.with(
                match first_loss(events).filter(|it| Some(*it) != first_loss(expected)) {
                    Some(lost) => format!(
                        "{machine} lacks a write that {other} has: {:?}",
                        calls[lost]
                    ),
                    None => format!("{machine} differs from {other}: {difference}"),
                },
            ))
        };
        (
            self.stores.iter().filter_map(compare).collect(),
            expected.clone(),
        )
    }

    /// Prints what has happened, and the logs if there is an anomaly.
    pub fn report(&self, seed: u64, anomalies: &[Anomaly]) {
        let (cluster, records) = (&self.cluster, self.cluster.recorder.records());
        let answered = records
            .calls
            .iter()
            .filter(|it| it.response.is_some())
            .count();
        eprintln!(
            "FERRITE_SEED={seed}: {:.0?}, {} calls, {answered} answered, {} writes, {} locks, {:?}\n  {:?}",
            cluster.recorder.origin.elapsed(),
            records.calls.len(),
            records.writes,
            records.tenures.len(),
            cluster.switch.packets(),
            self.counts,
        );
        for machine in &cluster.machines {
            eprintln!("  {machine}: {:?}", machine.sectors);
        }
        if anomalies.is_empty() {
            return;
        }
        let journal = &cluster.journal[cluster.journal.len().saturating_sub(100)..];
        eprintln!("--- the last faults:\n{}", journal.join("\n"));
        for machine in &cluster.machines {
            eprintln!("--- {machine}, end of its log:\n{}", machine.log_tail());
        }
        let mut by_class: BTreeMap<Class, Vec<&str>> = BTreeMap::new();
        for anomaly in anomalies {
            by_class
                .entry(anomaly.class)
                .or_default()
                .push(&anomaly.text);
        }
        for (class, texts) in by_class {
            eprintln!(
                "--- {} of {class:?}:\n{}",
                texts.len(),
                texts[..texts.len().min(3)].join("\n")
            );
        }
    }

    fn save(&self, folder: &Path, anomalies: &[Anomaly]) {
        fn write(file: &Path, items: &[impl Debug]) {
            let lines: Vec<String> = items.iter().map(|it| format!("{it:?}\n")).collect();
            std::fs::write(file, lines.concat()).expect("a file is written");
        }
        write(&folder.join("anomalies"), anomalies);
        write(&folder.join("faults"), &self.cluster.journal);
        write(
            &folder.join("calls"),
            &self.cluster.recorder.records().calls,
        );
        for (at, events) in &self.stores {
            write(&folder.join(format!("m{at}/events")), events);
        }
    }
}
