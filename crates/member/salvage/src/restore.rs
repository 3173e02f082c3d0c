//! `snapshot restore`: creates the data directory of a new cluster's member from a snapshot file.
//!
//! All checks run before anything is created. The directory `member` is built as `member.tmp`, synced, and renamed as
//! the last step. If the command fails, it deletes what it created, so that it can be repeated. After a crash there
//! is no incomplete `member`. The snapshot file is only read.

mod revision;
mod source_log;

use std::fs::{DirBuilder, DirEntry, File, OpenOptions, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{ErrorKind, Read, Seek, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt, DirEntryExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{Context, SHA256};
use ferrite_bolt::{Db, Opening, Options, WriteTx};
use ferrite_cli::progress::{Progress, Unit};
use ferrite_membership::bootstrap::{BOOTSTRAP_TERM, conf_change_for_bootstrap};
use ferrite_membership::initial::{check_url, same_urls, verify_bootstrap};
use ferrite_membership::{Cluster, bucket, parse_initial_cluster, v2store};
use ferrite_mvcc::schema::{self, Bucket, Revision};
use ferrite_proto::etcdserverpb::Metadata;
use ferrite_proto::raftpb::{ConfState, HardState, Snapshot, SnapshotMetadata};
use ferrite_proto::{LogIndex, MemberId, walpb};
use ferrite_wal::{FileUpkeep, Options as WalOptions, Wal, snap};
use rustix::fs::{AtFlags, CWD, linkat};

use crate::error::Error;
use crate::file;
use crate::log::{self, Field};
use crate::verify::{self, bad_revision};
pub use revision::{DEFAULT_BUMP, bump_to_clock, raised};
use source_log::SourceLog;

/// Length of the hash at the end of a snapshot file.
pub const HASH_BYTES: u64 = 32;
/// The size of a database is a multiple of this for every page size. With a hash appended it is not.
pub const SECTOR_BYTES: u64 = 512;
/// Size of the copy buffer in bytes.
const COPY_BYTES: usize = 1 << 20;
/// Lock timeout for the new files, which no other process uses.
const NO_WAIT: Duration = Duration::from_secs(1);

/// The parameters of a restore.
#[derive(Debug)]
pub struct Restore {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// The member's name.
    pub name: String,
    /// The data directory to create. It must be missing or empty.
    pub data_dir: PathBuf,
    /// The WAL directory to create. It must be missing.
    pub wal_dir: PathBuf,
    /// The new cluster's members.
    pub initial_cluster: String,
    /// The token from which the new cluster's ID is derived.
    pub token: String,
    /// This member's peer URLs.
    pub peer_urls: Vec<String>,
    /// Accept a snapshot whose hash is missing or wrong.
    pub skip_hash_check: bool,
    /// The snapshot is a database without a hash in the file of [`Restore::unnamed_file`]. It is changed in place, and
    /// gets its name last, so that an interrupted restore leaves no data.
    pub is_prepared: bool,
    /// Number of revisions to skip. The skipped ones are marked as compacted. 0 skips none.
    pub bump_revision: u64,
    /// The time, if the operator has named no amount. A cluster of one then gets its revision from the clock.
    pub now: Option<SystemTime>,
    /// How the files are written.
    pub output: Output,
}

/// How a restore writes. The default is that of `etcdutl`.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    /// The size of a segment of the log, in bytes.
    pub segment_bytes: u64,
    /// Whether the steps are logged to standard error.
    pub logs: bool,
}

impl Default for Output {
    fn default() -> Output {
        Output {
            segment_bytes: WalOptions::default().segment_bytes,
            logs: true,
        }
    }
}

/// Paths under which the member is built. They are deleted if the restore fails.
struct StagingPaths {
    /// `<data-dir>/member.tmp`.
    member: PathBuf,
    /// Temporary path of the WAL directory.
    wal: PathBuf,
    /// Whether the WAL directory is outside the data directory.
    wal_apart: bool,
    data_existed: bool,
}

impl Restore {
    /// Checks the flags and the target before any work.
    ///
    /// # Errors
    /// The flags are inconsistent, or a target already exists.
    pub fn check(&self) -> Result<(), Error> {
        self.cluster()?;
        self.refuse_existing(None).map(drop)
    }

    /// Creates a file without a name on the file system of the data directory. This needs no other permission than the
    /// restore itself, and the file becomes the member's database without a copy.
    ///
    /// # Errors
    /// The data directory cannot be created or written.
    pub fn unnamed_file(&self) -> Result<File, Error> {
        let dir = nearest_existing(&self.data_dir);
        let file = tempfile::tempfile_in(dir).map_err(Error::io("create a file in", dir))?;
        let private = file.set_permissions(Permissions::from_mode(0o600));
        private.map_err(Error::io("chmod a file in", dir))?;
        Ok(file)
    }

    /// Runs the restore.
    ///
    /// # Errors
    /// The flags are inconsistent, a target already exists, the snapshot is damaged or does not match its hash, or an
    /// I/O error occurred. The command then deletes everything that it created.
    pub fn run(&self) -> Result<(), Error> {
        self.restore(None)
    }

    /// Runs the restore of the database in the file of [`Restore::unnamed_file`]. A share cannot open that file again.
    ///
    /// # Errors
    /// The same as for [`Restore::run`].
    pub fn run_on(&self, unnamed: &File) -> Result<(), Error> {
        self.restore(Some(unnamed))
    }

    fn restore(&self, unnamed: Option<&File>) -> Result<(), Error> {
        let cluster = self.cluster()?;
        let data_existed = self.refuse_existing(unnamed)?;
        let snap_dir = self.member_dir().join("snap");
        let fields = [
            ("path", Field::Text(&self.snapshot.to_string_lossy())),
            ("wal-dir", Field::Text(&self.wal_dir.to_string_lossy())),
            ("data-dir", Field::Text(&self.data_dir.to_string_lossy())),
            ("snap-dir", Field::Text(&snap_dir.to_string_lossy())),
        ];
        self.log("restoring snapshot", &fields);
        let source = match unnamed {
            Some(file) => file.try_clone(),
            None => File::options()
                .read(true)
                .write(self.is_prepared)
                .open(&self.snapshot),
        };
        let source = source.map_err(Error::io("open", &self.snapshot))?;
        let site = self.site(data_existed);
        if let Err(error) = self.build(&site, source, &cluster) {
            self.undo(&site);
            return Err(error);
        }
        self.log("restored snapshot", &fields);
        Ok(())
    }

    #[track_caller]
    fn log(&self, message: &str, fields: &[(&str, Field<'_>)]) {
        if self.output.logs {
            log::info(message, fields);
        }
    }

    fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// Builds the cluster that the flags describe, which must include this member.
    pub fn cluster(&self) -> Result<Cluster, Error> {
        let advertised = self
            .peer_urls
            .iter()
            .map(|url| check_url(url))
            .collect::<Result<Vec<_>, _>>()?;
        let pairs = parse_initial_cluster(&self.initial_cluster)?;
        verify_bootstrap(&self.name, &pairs, &advertised, &mut same_urls)?;
        Ok(Cluster::from_initial_cluster(&self.token, &pairs)?)
    }

    /// Returns whether the data directory exists. A failed restore deletes what was missing, so an error is no absence.
    fn refuse_existing(&self, unnamed: Option<&File>) -> Result<bool, Error> {
        let present = |path: &Path| match path.symlink_metadata() {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(false)
            }
            found => found.map(|_| true).map_err(Error::io("stat", path)),
        };
        let data_existed = present(&self.data_dir)?;
        if data_existed {
            // A share lists a deleted file while it is open.
            let own = unnamed
                .and_then(|file| file.metadata().ok())
                .map(|file| file.ino());
            // The root of a new file system contains `lost+found`. `snapshot restore` refuses it, as etcd's does.
            let is_ignored = |entry: &DirEntry| {
                Some(entry.ino()) == own || self.is_prepared && entry.file_name() == "lost+found"
            };
            let empty = self.data_dir.read_dir().is_ok_and(|mut entries| {
                entries.all(|entry| entry.is_ok_and(|entry| is_ignored(&entry)))
            });
            if !empty {
                return Err(Error::DataDirExists(self.data_dir.clone()));
            }
        }
        if present(&self.wal_dir)? {
            return Err(Error::WalDirExists(self.wal_dir.clone()));
        }
        if self.data_dir.starts_with(&self.wal_dir) || self.wal_dir == self.member_dir() {
            return Err(Error::WalDirAbove {
                wal: self.wal_dir.clone(),
                data: self.data_dir.clone(),
            });
        }
        Ok(data_existed)
    }

    fn site(&self, data_existed: bool) -> StagingPaths {
        let member = self.data_dir.join("member.tmp");
        let inside = self.wal_dir.strip_prefix(self.member_dir()).ok();
        StagingPaths {
            wal: inside.map_or_else(|| self.wal_dir.clone(), |rest| member.join(rest)),
            wal_apart: inside.is_none(),
            member,
            data_existed,
        }
    }

    fn undo(&self, site: &StagingPaths) {
        // If this removal fails, the next attempt reports the path that still exists.
        if site.wal_apart {
            let _ = std::fs::remove_dir_all(&self.wal_dir);
        }
        if site.data_existed {
            let _ = std::fs::remove_dir_all(&site.member);
        } else {
            let _ = std::fs::remove_dir_all(&self.data_dir);
        }
    }

    fn build(&self, site: &StagingPaths, source: File, cluster: &Cluster) -> Result<(), Error> {
        let snap_dir = site.member.join("snap");
        let named = snap_dir.join("db");
        let log = match self.skip_hash_check && !self.is_prepared {
            true => SourceLog::beside(&self.snapshot)?,
            false => None,
        };
        let (database, db) = if self.is_prepared {
            let db = Db::open_file(&source, Options::default());
            (&self.snapshot, db.map_err(Error::database(&self.snapshot))?)
        } else {
            make_dir(&snap_dir)?;
            self.copy(&source, &named)?;
            (&named, self.open_copy(&named)?)
        };
        self.check_structure(&db)?;
        drop(db);
        if let Some(log) = log {
            let count = log.apply_to(&named, cluster.members.len())?;
            let count = Field::Number(i64::try_from(count).unwrap_or(i64::MAX));
            self.log("applied the log beside the database", &[("entries", count)]);
        }
        // The pages are compared with the file's stamp, and the commit below gets a new one. So later damage is noticed at the first start.
        let opening = match self.is_prepared {
            true => Opening::in_file(&source, Options::default()),
            false => Opening::at(&named, Options::default(), |_| false),
        };
        let db = (opening.and_then(|it| Db::with_checksums(it, None)))
            .map_err(Error::database(&self.snapshot))?;
        self.check_content(&db)?;

        let entries = conf_change_for_bootstrap(cluster.members.values());
        let conf_state = cluster.conf_state();
        let hard_state = HardState {
            term: BOOTSTRAP_TERM,
            vote: cluster.member_ids().first().copied().unwrap_or_default(),
            commit: LogIndex(entries.len() as u64),
        };
        self.rewrite_metadata(&db, database, cluster, &hard_state, &conf_state)?;
        drop(db);

        make_dir(&snap_dir)?;
        if let Some(parent) = site.wal.parent().filter(|p| !p.as_os_str().is_empty()) {
            make_dir(parent)?;
        }
        let own = cluster
            .member_by_name(&self.name)
            .map_or(MemberId::NONE, |m| m.id);
        let metadata = Metadata {
            node_id: own,
            cluster_id: cluster.id.0,
        };
        let options = WalOptions {
            upkeep: FileUpkeep::Inline,
            segment_bytes: self.output.segment_bytes,
            ..WalOptions::default()
        };
        let mut wal = Wal::create(&site.wal, &metadata, options)?;
        wal.save(Some(&hard_state), &entries, true)?;
        // Save the snapshot file before the WAL record that refers to it.
        snap::save(
            &snap_dir,
            &Snapshot {
                data: v2store::encode(cluster).into(),
                metadata: Some(SnapshotMetadata {
                    conf_state: Some(conf_state.clone()),
                    index: hard_state.commit,
                    term: hard_state.term,
                }),
            },
        )?;
        wal.save_snapshot(&walpb::Snapshot {
            index: hard_state.commit,
            term: hard_state.term,
            conf_state: Some(conf_state),
        })?;
        wal.close()?;
        if self.is_prepared {
            self.link(&source, &named)?;
        }

        let member = self.member_dir();
        sync_dir(&snap_dir)?;
        sync_dir(&site.member)?;
        std::fs::rename(&site.member, &member).map_err(Error::io("rename", &site.member))?;
        sync_dir(&self.data_dir)?;
        match self.data_dir.parent() {
            // The parent is unchanged, and its owner may not allow reading it.
            _ if site.data_existed => Ok(()),
            Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
            _ => sync_dir(Path::new(".")),
        }
    }

    /// Gives the prepared database its name. A file system that cannot do this, such as NFS, gets a copy.
    fn link(&self, mut source: &File, to: &Path) -> Result<(), Error> {
        match linkat(CWD, &self.snapshot, CWD, to, AtFlags::SYMLINK_FOLLOW) {
            // The number of links is a part of the file's metadata.
            Ok(()) => source.sync_all().map_err(Error::io("sync", to)),
            Err(_) => {
                source.rewind().map_err(Error::io("read", &self.snapshot))?;
                self.copy(source, to)
            }
        }
    }

    /// Copies the database from the snapshot file and checks the appended hash.
    fn copy(&self, mut source: &File, to: &Path) -> Result<(), Error> {
        let from = &self.snapshot;
        let length = source.metadata().map_err(Error::io("stat", from))?.len();
        let hashed = length % SECTOR_BYTES == HASH_BYTES;
        if !hashed && !self.skip_hash_check && !self.is_prepared {
            return Err(Error::HashMissing);
        }
        let body = if hashed { length - HASH_BYTES } else { length };
        let mut target = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(to)
            .map_err(Error::io("create", to))?;
        let mut hash = Context::new(&SHA256);
        let mut buffer = vec![0; COPY_BYTES];
        let mut left = body;
        let mut progress = Progress::new("copying", Unit::Bytes, Some(body));
        while left > 0 {
            let part = left.min(COPY_BYTES as u64) as usize;
            let chunk = &mut buffer[..part];
            source.read_exact(chunk).map_err(Error::io("read", from))?;
            if !self.skip_hash_check {
                hash.update(chunk);
            }
            target.write_all(chunk).map_err(Error::io("write", to))?;
            left -= part as u64;
            progress.set(body - left);
        }
        drop(progress);
        target.sync_all().map_err(Error::io("sync", to))?;
        if hashed && !self.skip_hash_check {
            let mut expected = [0; HASH_BYTES as usize];
            source
                .read_exact(&mut expected)
                .map_err(Error::io("read", from))?;
            let mut found = [0; HASH_BYTES as usize];
            found.copy_from_slice(hash.finish().as_ref());
            if expected != found {
                return Err(Error::HashMismatch { expected, found });
            }
        }
        Ok(())
    }

    fn open_copy(&self, database: &Path) -> Result<Db, Error> {
        let named = |error: Error| match error {
            // Report the path of the snapshot, not of the temporary copy.
            Error::Database { source, .. } => Error::Database {
                path: self.snapshot.clone(),
                source,
            },
            error => error,
        };
        file::open_to_write(database, NO_WAIT).map_err(named)
    }

    /// Verifies every page. The hash only proves that the file was transferred correctly.
    fn check_structure(&self, db: &Db) -> Result<(), Error> {
        let problems = db.check().map_err(Error::database(&self.snapshot))?;
        if !problems.is_empty() {
            return Err(Error::Integrity {
                problems: problems.iter().map(ToString::to_string).collect(),
            });
        }
        Ok(())
    }

    /// Verifies that the file is a database of etcd.
    fn check_content(&self, db: &Db) -> Result<(), Error> {
        let damage = Error::database(&self.snapshot);
        let tx = db.begin_read().map_err(&damage)?;
        let bucket = |bucket: Bucket| {
            let found = tx.bucket(bucket.name().as_bytes()).map_err(&damage)?;
            found.ok_or_else(|| Error::NotEtcd {
                path: self.snapshot.clone(),
                bucket: bucket.name(),
            })
        };
        bucket(Bucket::Meta)?;
        // Check every revision now: a server would not start with one that it cannot decode.
        let visited = bucket(Bucket::Key)?
            .try_scan(None, |key, value| verify::revision(key, value).map(drop));
        visited.map_err(&damage)?.map_err(|why| bad_revision(&why))
    }

    /// Replaces the metadata of the old cluster with that of the new member, in one commit.
    fn rewrite_metadata(
        &self,
        db: &Db,
        database: &Path,
        cluster: &Cluster,
        hard_state: &HardState,
        conf_state: &ConfState,
    ) -> Result<(), Error> {
        let latest = revision::latest(db, database)?;
        let bump = self.bump(latest, cluster);
        let bumped = (bump > 0).then(|| raised(latest, bump)).transpose()?;
        let damage = Error::database(database);
        let mut tx = db.begin_write().map_err(&damage)?;
        self.change(&mut tx, cluster, hard_state, conf_state, latest, bumped)
            .map_err(&damage)?;
        tx.commit().map(drop).map_err(&damage)
    }

    /// Returns the number of revisions to skip.
    fn bump(&self, latest: i64, cluster: &Cluster) -> u64 {
        match self
            .now
            .and_then(|now| revision::bump_to_clock(latest, now))
        {
            Some(bump) if cluster.members.len() == 1 => bump,
            Some(bump) => {
                let text = format!(
                    "if the cluster was restored or recovered after this snapshot was saved, restore every member with --bump-revision={bump}"
                );
                self.log(&text, &[]);
                self.bump_revision
            }
            None => self.bump_revision,
        }
    }

    fn change(
        &self,
        tx: &mut WriteTx,
        cluster: &Cluster,
        hard_state: &HardState,
        conf_state: &ConfState,
        latest: i64,
        bumped: Option<i64>,
    ) -> Result<(), ferrite_bolt::Error> {
        self.log("Trimming membership information from the backend...", &[]);
        for name in [bucket::MEMBERS, bucket::MEMBERS_REMOVED] {
            let mut members = tx.create_bucket_if_missing(name.as_bytes())?;
            let mut old = Vec::new();
            members.scan(&[], None, &mut |key, _| {
                old.push(key.to_vec());
                ControlFlow::Continue(())
            })?;
            for key in old {
                members.delete(&key)?;
            }
        }
        if let Some(bumped) = bumped {
            let amount = bumped - latest;
            self.log(
                "bumping latest revision",
                &[
                    ("latest-revision", Field::Number(latest)),
                    ("bump-amount", Field::Number(amount)),
                    ("new-latest-revision", Field::Number(bumped)),
                ],
            );
            let revision = Revision::new(bumped, 0).encode();
            tx.put(Bucket::Key.name().as_bytes(), &revision, &[])?;
            self.log(
                "marking revision compacted",
                &[("revision", Field::Number(bumped))],
            );
            let meta = Bucket::Meta.name().as_bytes();
            tx.put(meta, schema::SCHEDULED_COMPACT.as_bytes(), &revision)?;
        }
        tx.create_bucket_if_missing(bucket::CLUSTER.as_bytes())?;
        let mut members = tx.bucket_mut(bucket::MEMBERS.as_bytes())?;
        for member in cluster.members.values() {
            members.put(
                &bucket::member_key(member.id),
                &bucket::member_value(member),
            )?;
            self.log(
                "added member",
                &[
                    ("cluster-id", Field::Text(&format!("{:x}", cluster.id))),
                    ("local-member-id", Field::Text("0")),
                    ("added-peer-id", Field::Text(&format!("{:x}", member.id))),
                    ("added-peer-peer-urls", Field::List(&member.peer_urls)),
                    ("added-peer-is-learner", Field::Flag(member.is_learner)),
                ],
            );
        }
        let mut meta = tx.bucket_mut(Bucket::Meta.name().as_bytes())?;
        meta.put(
            schema::CONSISTENT_INDEX.as_bytes(),
            &hard_state.commit.0.to_be_bytes(),
        )?;
        meta.put(schema::TERM.as_bytes(), &hard_state.term.0.to_be_bytes())?;
        // etcd keeps the old cluster's ConfState here, but never reads it. Ferrite writes the new cluster's.
        meta.put(
            schema::CONF_STATE.as_bytes(),
            ferrite_apply::conf_state_json(conf_state).as_bytes(),
        )
    }
}

/// Returns a token that gives a cluster and its members random IDs.
pub fn random_token() -> String {
    format!("random-{:016x}", RandomState::new().hash_one(()))
}

/// Returns the path if it exists, or else the nearest of its ancestors that does.
pub fn nearest_existing(path: &Path) -> &Path {
    let found = path.ancestors().find(|dir| dir.exists());
    found.unwrap_or(Path::new("."))
}

/// Creates a directory and its parents, for their owner only.
pub fn make_dir(path: &Path) -> Result<(), Error> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(Error::io("mkdir", path))
}

/// Makes the names in a directory durable.
pub fn sync_dir(path: &Path) -> Result<(), Error> {
    File::open(path)
        .and_then(|dir| dir.sync_all())
        .map_err(Error::io("sync", path))
}
