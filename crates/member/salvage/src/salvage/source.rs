//! Chooses the commit to salvage, and copies its sound pages.

use std::collections::BTreeMap;
use std::path::Path;

use ferrite_bolt::salvage::{Commit, DamagedFile, Place, Subtree, TreeWalk, find_roots};
use ferrite_datadir::disk::Disk;
use ferrite_datadir::index_file::{Found, Section};
use ferrite_mvcc::schema::{self, Bucket, BucketKey};
use ferrite_proto::LogIndex;
use ferrite_proto::authpb::{Role, User};
use ferrite_proto::leasepb::Lease;
use ferrite_wal::fs::OpenMode;
use prost::Message;

use super::draft::Draft;
use super::error::SalvageError;
use super::log::Log;
use super::report::Report;
use super::{indexed, unindexed};

/// A commit whose users and roles are whole.
pub struct Source<'a> {
    file: &'a DamagedFile,
    walk: TreeWalk<'a>,
    /// Whether the checksums of its pages are known.
    has_checksums: bool,
    index: Option<Section>,
    revisions: Subtree,
    /// The content of all other buckets.
    records: BTreeMap<(Bucket, Vec<u8>), Vec<u8>>,
    lease_holes: Vec<Place>,
}

impl<'a> Source<'a> {
    /// Takes the last commit. With a log an earlier one gives the same result, so the best usable one is taken.
    pub fn choose(
        file: &'a DamagedFile,
        commits: &[Commit],
        index: &Path,
        log: Option<&Log>,
        report: &mut Report,
    ) -> Result<Self, SalvageError> {
        let index = Disk::real().index_at(index.to_owned());
        let search = |stamp| index.search(stamp, OpenMode::Read);
        let mut candidates: Vec<_> = commits
            .iter()
            .map(|commit| (*commit, search(commit.stamp)))
            .collect();
        if commits.is_empty() {
            let roots = find_roots(
                file,
                Bucket::Alarm.name().as_bytes(),
                Bucket::Meta.name().as_bytes(),
            )?;
            for &root in &roots {
                let computed = TreeWalk::new(file, None).derive_checksums(root, None)?;
                let found = search(computed.map(|computed| computed.stamp()));
                // The pages of an earlier commit may be reused. Only the index file proves that they are not.
                if roots.len() == 1 || (found.is_some() && log.is_some()) {
                    candidates.push((Commit { root, stamp: None }, found));
                }
            }
        }
        if log.is_none() {
            candidates.truncate(1);
            if commits.len() < 2 {
                report.note("a meta page is damaged: unless this file is a snapshot, its last commit may be missing");
            }
        }
        let newest_root = candidates.first().map(|(commit, _)| commit.root);
        candidates.sort_by_key(|(_, found)| found.is_none());
        let mut refusal = None;
        for (commit, found) in candidates {
            match Source::open(file, commit, found, log) {
                Ok(source) => {
                    if log.is_some() && (commits.len() < 2 || Some(commit.root) != newest_root) {
                        report.note("the last commit may be missing, and the log was used instead: if the log has lost its end, the last writes are missing");
                    }
                    return Ok(source);
                }
                // An earlier commit and this log would lack writes that this commit has.
                Err(error @ SalvageError::Log { .. }) => return Err(refusal.unwrap_or(error)),
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        Err(refusal.unwrap_or_else(|| SalvageError::Authentication("each meta page".to_owned())))
    }

    fn open(
        file: &'a DamagedFile,
        commit: Commit,
        found: Option<Found>,
        log: Option<&Log>,
    ) -> Result<Self, SalvageError> {
        let index = found.as_ref().map(Found::section);
        let checksums = match (found, commit.stamp) {
            (Some(found), _) => Some(found.checksums),
            (None, Some(_)) => {
                TreeWalk::new(file, None).derive_checksums(commit.root, commit.stamp)?
            }
            (None, None) => None,
        };
        let has_checksums = checksums.is_some();
        let mut walk = TreeWalk::new(file, checksums);
        let mut trees = walk.buckets(commit.root)?.unwrap_or_default();
        let mut take = |bucket: Bucket| {
            let tree = trees.remove(bucket.name().as_bytes());
            tree.ok_or_else(|| SalvageError::Authentication("the list of buckets".to_owned()))
        };
        let mut source = Source {
            file,
            walk,
            has_checksums,
            index,
            revisions: take(Bucket::Key)?,
            records: BTreeMap::new(),
            lease_holes: Vec::new(),
        };
        for bucket in Bucket::ALL
            .into_iter()
            .filter(|bucket| *bucket != Bucket::Key)
        {
            let holes = source.read_records(bucket, take(bucket)?)?;
            match bucket {
                _ if holes.is_empty() => {}
                Bucket::Lease => source.lease_holes = holes,
                Bucket::Members if log.is_some() => return Err(SalvageError::Membership),
                Bucket::Members | Bucket::MembersRemoved | Bucket::Alarm => {}
                _ => {
                    return Err(SalvageError::Authentication(format!(
                        "the bucket {}",
                        bucket.name()
                    )));
                }
            }
        }
        if let Some(log) = log {
            let applied = source.meta(schema::CONSISTENT_INDEX).try_into();
            log.after(applied.map_or(LogIndex::ZERO, |bytes| LogIndex(u64::from_be_bytes(bytes))))?;
        }
        Ok(source)
    }

    /// Reads a bucket into memory, and returns its holes.
    fn read_records(
        &mut self,
        bucket: Bucket,
        mut tree: Subtree,
    ) -> Result<Vec<Place>, SalvageError> {
        let mut holes = Vec::new();
        while let Some((place, leaf)) = self.walk.next_leaf(&mut tree)? {
            match leaf.filter(|leaf| {
                self.has_checksums
                    || leaf
                        .pairs()
                        .all(|(key, value)| is_plausible(bucket, key, value))
            }) {
                Some(leaf) => self.records.extend(
                    leaf.pairs()
                        .map(|(key, value)| ((bucket, key.to_vec()), value.to_vec())),
                ),
                None => holes.push(place),
            }
        }
        Ok(holes)
    }

    fn meta(&self, name: &str) -> &[u8] {
        self.records
            .get(&(Bucket::Meta, name.into()))
            .map_or(&[], Vec::as_slice)
    }

    /// Fills the draft with the state of the commit. Returns the holes in the bucket of leases.
    pub fn copy(
        mut self,
        draft: &Draft,
        log: Option<&Log>,
        report: &mut Report,
    ) -> Result<Vec<Place>, SalvageError> {
        for ((bucket, key), value) in &self.records {
            draft.put(*bucket, key, value)?;
        }
        let (mut holes, mut leaf_depth) = (Vec::new(), usize::MAX);
        while let Some((place, leaf)) = self.walk.next_leaf(&mut self.revisions)? {
            match leaf.filter(|leaf| self.has_checksums || unindexed::is_readable(leaf)) {
                Some(leaf) => {
                    leaf_depth = place.depth;
                    for (key, value) in leaf.pairs() {
                        draft.put(Bucket::Key, key, value)?;
                    }
                    if !self.has_checksums {
                        report
                            .unverified
                            .extend(unindexed::with_blank_sector(&leaf));
                    }
                }
                None => holes.push(place),
            }
        }
        for page in &self.walk.corrected {
            report.note(format!("page {page}: one flipped bit is corrected"));
        }
        if !self.has_checksums {
            report.note("the damage cannot be located without checksums, so all that is readable is kept: any value, user or role may be wrong");
        }
        if let Some(index) = self.index.take() {
            indexed::fill(&holes, index, self.file, log, draft)?;
        } else {
            let compacted = BucketKey::decode(self.meta(schema::FINISHED_COMPACT))
                .map_or(0, |mark| mark.revision.main);
            for hole in &holes {
                unindexed::report_gap(hole, compacted, report);
                unindexed::carve(hole, &self.walk.remains(hole)?, draft, report)?;
            }
            holes.retain(|hole| hole.depth < leaf_depth);
            if !holes.is_empty() {
                unindexed::adopt_orphans(&holes, self.file, &mut self.walk, draft, report)?;
            }
        }
        Ok(self.lease_holes)
    }
}

/// Whether a record without a checksum has the form that its bucket requires.
fn is_plausible(bucket: Bucket, key: &[u8], value: &[u8]) -> bool {
    match bucket {
        Bucket::Auth => {
            matches!(
                (key, value.len()),
                (b"authEnabled", 1) | (b"authRevision", 8)
            ) && value[0] <= 1
        }
        Bucket::AuthUsers => User::decode_stored(value)
            .is_ok_and(|user| user.name == key && !user.password.contains(&0)),
        Bucket::AuthRoles => Role::decode(value).is_ok_and(|role| role.name == key),
        Bucket::Lease => Lease::decode(value).is_ok_and(|lease| lease.id.to_be_bytes() == key),
        Bucket::Meta => key.iter().all(u8::is_ascii_graphic),
        _ => true,
    }
}
