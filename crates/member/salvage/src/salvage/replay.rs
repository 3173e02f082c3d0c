//! Applies the end of the log to the draft as a member would, and deletes the keys whose state is unknown.
//!
//! A placeholder has the revisions and the lease of the lost put, so most requests have their original outcome. One that
//! orders a lost value is *undecided*: each key that any of its branches writes is lost, until a later put.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_apply::{Applier, Config, Lessor};
use ferrite_bolt::salvage::Place;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_mvcc::{
    Backend, EventKind, LeaseAttachments, NoLeases, RangeOptions, RestoreOptions, Store,
};
use ferrite_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use ferrite_proto::mvccpb::KeyValue;
use ferrite_proto::raftpb::Entry;
use ferrite_proto::{LogIndex, MemberId};

use super::draft::Draft;
use super::error::SalvageError;
use super::log::{Log, Parts, bounds};
use super::report::Report;

/// The TTL of a lease whose record is lost: a day, as in `backup restore`. Too short a TTL would end a lock that is held.
const LOST_LEASE_TTL_SECONDS: i64 = 86_400;
/// Bytes of keys and values that are read at a time.
const PAGE_BYTES: usize = 4 << 20;

const STORE_OPTIONS: RestoreOptions = RestoreOptions {
    resume_compaction: true,
    compaction_hash: false,
};

/// Returns the state of a sound database, ready for the next entry of the `log`. The `.snap` files lie beside the path `database`.
pub fn load(
    backend: Backend,
    metadata: DatabaseMetadata,
    log: &Log,
    database: &Path,
) -> Result<Applier, SalvageError> {
    metadata.check_versions()?;
    let mut lessor = Lessor::load(&backend, 0)?;
    let store = Store::restore(backend.clone(), &mut lessor, STORE_OPTIONS)?;
    applier(backend, store, lessor, metadata, Some(log), database)
}

/// The flags of the member are unknown, so no limit applies.
fn applier(
    backend: Backend,
    store: Store,
    lessor: Lessor,
    metadata: DatabaseMetadata,
    log: Option<&Log>,
    database: &Path,
) -> Result<Applier, SalvageError> {
    let config = Config {
        member_id: MemberId::NONE,
        quota_bytes: None,
        lease_ttl_min_seconds: 0,
        lease_checkpoint_persist: false,
    };
    let (progress, store) = (metadata.progress, Arc::new(store));
    let is_reliable = metadata.has_reliable_members();
    let mut cluster = metadata.cluster(0);
    cluster.max_learners = usize::MAX;
    if let Some(log) = log.filter(|_| !is_reliable && progress.index > LogIndex::ZERO) {
        cluster = log.members(database, &cluster, progress.index)?;
    }
    Ok(Applier::new(
        config, backend, store, cluster, lessor, progress,
    )?)
}

/// Returns the state after the last entry.
pub(super) fn run(
    draft: &Draft,
    log: Option<&Log>,
    database: &Path,
    lease_holes: &[Place],
    report: &mut Report,
) -> Result<Applier, SalvageError> {
    let metadata = DatabaseMetadata::read(&*draft.commit()?)?;
    metadata.check_versions()?;
    let progress = metadata.progress;
    let entries = log.map_or(Ok(&[][..]), |log| {
        log.continuing(progress, metadata.version())
    })?;
    if !lease_holes.is_empty() {
        report.note("the bucket of leases is damaged: leases without keys may be missing");
    }
    let mut leases = Leases {
        lessor: Lessor::load(&draft.backend, 0)?,
        holes: lease_holes,
        draft,
        report,
    };
    let store = Store::restore(draft.backend.clone(), &mut leases, STORE_OPTIONS)?;
    let assumed_leases = leases.assume_for(entries);
    let committed = store.current_revision();
    let applier = applier(
        draft.backend.clone(),
        store,
        leases.lessor,
        metadata,
        log,
        database,
    )?;
    let mut replay = Replay {
        applier,
        draft,
        report,
        committed,
        assumed_leases,
        undecided: BTreeMap::new(),
        shifted: BTreeSet::new(),
    };
    for entry in entries {
        replay.apply(entry)?;
        draft.commit_if_due()?;
    }
    replay.delete_lost()
}

/// The leases of the draft. One whose record lay in a hole is granted again, so that its keys still end with it.
struct Leases<'a> {
    lessor: Lessor,
    holes: &'a [Place],
    draft: &'a Draft,
    report: &'a mut Report,
}

impl Leases<'_> {
    fn grant_if_lost(&mut self, id: i64) -> bool {
        let is_lost = id != 0
            && !self.exists(id)
            && self
                .holes
                .iter()
                .any(|hole| hole.contains(&id.to_be_bytes()));
        if is_lost {
            self.lessor
                .grant(id, LOST_LEASE_TTL_SECONDS, &self.draft.backend);
            self.report.note(format!(
                "lease {id:016x} has lost its TTL, and gets {LOST_LEASE_TTL_SECONDS} seconds"
            ));
        }
        is_lost
    }

    /// Grants and returns the leases that only puts in the log name. They may have ended before those puts.
    fn assume_for(&mut self, entries: &[Entry]) -> BTreeSet<i64> {
        let (mut known, mut assumed) = (BTreeSet::new(), BTreeSet::new());
        for parts in entries.iter().map(Parts::of) {
            known.extend(parts.lease);
            let named = parts.puts.iter().map(|put| put.lease);
            assumed.extend(named.filter(|id| !known.contains(id) && self.grant_if_lost(*id)));
        }
        assumed
    }
}

impl LeaseAttachments for Leases<'_> {
    fn exists(&self, id: i64) -> bool {
        self.lessor.exists(id)
    }

    fn attach(&mut self, id: i64, key: Arc<[u8]>) {
        self.grant_if_lost(id);
        self.lessor.attach(id, key);
    }

    fn detach(&mut self, id: i64, key: Arc<[u8]>) {
        self.lessor.detach(id, key);
    }
}

struct Replay<'a> {
    applier: Applier,
    draft: &'a Draft,
    report: &'a mut Report,
    /// The revision before the first entry.
    committed: i64,
    assumed_leases: BTreeSet<i64>,
    /// The keys that an undecided entry may have written, with its index.
    undecided: BTreeMap<Bytes, u64>,
    /// The keys that may have been written since the first undecided entry. Their revisions may differ from the acknowledged ones.
    shifted: BTreeSet<Bytes>,
}

impl Replay<'_> {
    fn apply(&mut self, entry: &Entry) -> Result<(), SalvageError> {
        let parts = Parts::of(entry);
        let is_undecided = self.is_undecided(&parts)?;
        let reads_keys = !parts.compares.is_empty()
            || parts.names_revision
            || parts
                .puts
                .iter()
                .any(|put| put.ignore_value || put.ignore_lease);
        let is_doubtful = (reads_keys
            && (self.report.gaps_until.is_some() || !self.report.doubtful.is_empty()))
            || parts
                .puts
                .iter()
                .any(|put| self.assumed_leases.contains(&put.lease));
        let mut affected = Vec::new();
        if is_undecided || is_doubtful {
            affected.extend(parts.puts.iter().map(|put| put.key.clone()));
            for delete in &parts.deletes {
                scan(
                    self.applier.store(),
                    &delete.key,
                    &delete.range_end,
                    |pair| affected.push(Bytes::copy_from_slice(&pair.key)),
                )?;
            }
        }
        for event in self.applier.apply(entry, |_| false)?.changes.events.iter() {
            if event.kind() == EventKind::Put {
                self.undecided.remove(event.key);
                self.report.doubtful.remove(event.key);
            }
            if !self.shifted.is_empty() {
                self.shifted.insert(Bytes::copy_from_slice(event.key));
            }
        }
        for key in affected {
            if is_undecided {
                self.shifted.insert(key.clone());
                self.undecided.insert(key, entry.index.0);
            } else {
                self.report
                    .doubtful
                    .insert(key, "a request in the log may have had another outcome");
            }
        }
        Ok(())
    }

    fn is_undecided(&self, parts: &Parts) -> Result<bool, SalvageError> {
        let mut is_undecided = (parts.names_revision && !self.shifted.is_empty())
            || parts.puts.iter().any(|put| {
                (put.ignore_value || put.ignore_lease) && self.undecided.contains_key(&put.key)
            });
        for compare in &parts.compares {
            let keys = bounds(&compare.key, &compare.range_end);
            if compare.target != CompareTarget::Value as i32 {
                is_undecided |= self.shifted.range::<[u8], _>(keys).next().is_some();
                continue;
            }
            is_undecided |= self.undecided.range::<[u8], _>(keys).next().is_some();
            // The index file has proved that a lost value equals none in the log. There are gaps only without that file.
            let is_equality = [CompareResult::Equal as i32, CompareResult::NotEqual as i32]
                .contains(&compare.result);
            if !is_equality || self.report.gaps_until.is_some() {
                scan(
                    self.applier.store(),
                    &compare.key,
                    &compare.range_end,
                    |pair| is_undecided |= pair.value == self.draft.placeholder,
                )?;
            }
        }
        Ok(is_undecided)
    }

    fn delete_lost(self) -> Result<Applier, SalvageError> {
        self.report.last_revision = self.applier.store().current_revision();
        let Report {
            lost,
            doubtful,
            unverified,
            gaps_until,
            ..
        } = self.report;
        let (mut count, gaps_until) = (0, gaps_until.unwrap_or(0).min(self.committed));
        scan(self.applier.store(), &[0], &[0], |pair| {
            let (key, revision) = (Bytes::copy_from_slice(&pair.key), pair.mod_revision);
            if pair.value == self.draft.placeholder {
                lost.insert(key, format!("its value of revision {revision} is damaged"));
                return;
            }
            count += usize::from(!self.undecided.contains_key(&key));
            if unverified.contains(&revision) {
                doubtful.insert(
                    key,
                    "it lay in or below a damaged page, and may be wrong, outdated or deleted",
                );
            } else if revision <= gaps_until {
                doubtful.insert(key, "a later change or deletion may be missing");
            }
        })?;
        for (key, index) in self.undecided {
            lost.insert(
                key,
                format!(
                    "entry {index} of the log may have changed it, and depends on a lost value"
                ),
            );
        }
        let mut txn = self.applier.store().write();
        for key in lost.keys() {
            doubtful.remove(key);
            txn.delete_range(key, &[], &mut NoLeases);
        }
        txn.end();
        self.report.kept = count;
        Ok(self.applier)
    }
}

/// Visits the current pairs in a range.
fn scan(
    store: &Store,
    key: &[u8],
    range_end: &[u8],
    mut visit: impl FnMut(&KeyValue),
) -> Result<(), SalvageError> {
    let options = RangeOptions {
        skip_total: true,
        bytes_max: PAGE_BYTES,
        ..RangeOptions::default()
    };
    let mut from = key.to_vec();
    loop {
        let page = store.range(&from, range_end, options)?;
        page.kvs.iter().for_each(&mut visit);
        match page.kvs.last() {
            Some(last) if page.truncated && !range_end.is_empty() => {
                from = [&last.key[..], &[0]].concat()
            }
            _ => return Ok(()),
        }
    }
}
