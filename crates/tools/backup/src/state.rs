//! The state of a backup: which run writes to it, and what it has saved.
//!
//! A folder has it in `state.json`. A bucket may keep every version of an object, and refuse more than some thousands.
//! The state therefore moves through numbered files there. A bucket that Ferrite 0.2.0 has written has `state.json` too, and a backup
//! can be copied to another kind of store, so readers look at both.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_proto::mvccpb::Event;
use ferrite_proto::mvccpb::event::EventType;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::lineage::Lineage;
use crate::moment::Moment;
use crate::names;
use crate::storage::{Content, Storage};

/// The version of the layout.
pub const VERSION: u32 = 2;
/// Number of writes to one numbered file. Some releases of MinIO refuse more than 10,000 versions of an object.
const WRITES_PER_FILE: u64 = 1000;

/// The content of a state file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Version of the layout of the whole backup.
    pub version: u32,
    /// The run that writes to this backup.
    pub run: String,
    /// Increases with every write. Waiting runs see from it that this run is active, without comparing clocks.
    pub counter: u64,
    /// Longest time between two writes, in milliseconds.
    pub every_ms: u64,
    /// Whether the run was stopped. Another run can then take over at once.
    pub stopped: bool,
    /// The series that the run writes.
    pub series: String,
    /// The last saved revision.
    pub revision: i64,
    /// Checksums of the changes of this revision, as the watch delivered them. `None` if they are unknown.
    pub revision_sums: Option<Sums>,
    /// The latest state of the last series that has a snapshot. The first snapshot of a new series is compared with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// The last known time at which this revision was the latest one, in milliseconds since 1970.
    pub time_ms: i64,
    /// The auth revision of the last snapshot, full or of the users.
    pub auth_revision: u64,
    /// Whether authentication is enabled in that snapshot.
    #[serde(default)]
    pub auth_enabled: bool,
    /// A change of users, roles or the auth switch that is in no snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsaved_auth: Option<UnsavedAuth>,
    /// Whether the time to live of a lease could not be read, and is in no snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown_lease: bool,
    /// Fingerprint of the keys to which the run encrypts; empty without keys.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub recipients: String,
    /// Time of the last full snapshot, if it is encrypted to these keys.
    #[serde(default)]
    pub full_ms: Option<i64>,
    /// Time of the last snapshot of the users, if it is later than the last full one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users_ms: Option<i64>,
    /// ID of the cluster.
    pub cluster_id: u64,
    /// The highest term of the cluster so far.
    pub raft_term: u64,
    /// For each endpoint that was compared, whether it led to the cluster of the backup.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub endpoints: BTreeMap<String, bool>,
    /// The IDs of the members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<u64>,
    /// Leases by which a run recognizes its cluster behind a proxy, the latest one first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leases: Vec<i64>,
    /// Two endpoints that have led to different clusters. A run moves them to `endpoints`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<[String; 2]>,
    /// CRC-32C of the `state.json` that this state supersedes. With another content, that file is the newer one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub supersedes: Option<u32>,
}

/// A change of users, roles or the auth switch that waits for a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedAuth {
    /// The last revision that was saved before the change was noticed.
    pub after: i64,
    /// When the last such change was noticed, in milliseconds since 1970. A snapshot that began later contains it.
    pub noticed_ms: i64,
    /// Whether authentication was enabled.
    pub enables: bool,
}

/// Age of the last saved state above which a backup is out of date: three missed intervals, and 30 seconds for a slow
/// store.
pub fn age_max(every: Duration) -> Duration {
    every
        .saturating_mul(3)
        .saturating_add(Duration::from_secs(30))
}

impl State {
    /// A warning for readers, if the run has seen two clusters.
    pub(crate) fn two_clusters_warning(&self) -> Option<String> {
        let [own, other] =
            [true, false].map(|is_own| self.endpoints.iter().find(|it| *it.1 == is_own));
        let (other, _) = other?;
        Some(match own {
            Some((own, _)) => format!(
                "this backup follows the cluster at {own}, and {other} leads to another one"
            ),
            None => "the endpoints of this backup lead to two clusters".to_owned(),
        })
    }

    /// Whether an endpoint led to the cluster of the backup; `None` if that is unknown.
    pub(crate) fn is_own_endpoint(&self, name: &String) -> Option<bool> {
        let has_conflict = self.conflict.as_ref().is_some_and(|it| it.contains(name));
        self.endpoints
            .get(name)
            .copied()
            .or(has_conflict.then_some(false))
    }

    /// Reads the latest state. Returns `None` if it is absent, damaged or archived: everything that a restore needs is in
    /// the names of the other files.
    ///
    /// # Errors
    /// The store does not respond, or a newer version of the layout is in use.
    pub async fn read(storage: &Storage) -> Result<Option<Self>, Error> {
        let files = storage.list(Some(names::STATES)).await?;
        let mut paths: Vec<String> = files.into_iter().map(|file| file.name).collect();
        paths.retain(|path| names::is_numbered_state(path));
        let numbered = Self::read_numbered(storage, &paths).await?;
        Self::unless_superseded(storage, numbered).await
    }

    /// Reads the state that this one is about to replace, without a listing while its file exists. A run that takes over
    /// continues the counter, so its first write is at most one ahead of this state.
    ///
    /// # Errors
    /// The same as for [`State::read`].
    pub async fn read_previous(&self, storage: &Storage) -> Result<Option<Self>, Error> {
        if storage.folder().is_some() {
            return Self::unless_superseded(storage, None).await;
        }
        let [first, last] = [
            self.counter.saturating_sub(1),
            self.counter.saturating_add(1),
        ]
        .map(|counter| counter / WRITES_PER_FILE);
        let paths: Vec<String> = (first..=last).map(names::numbered_state).collect();
        let latest = match Self::read_numbered(storage, &paths).await {
            Ok(None) => return Self::read(storage).await,
            Ok(numbered) => Self::unless_superseded(storage, numbered).await,
            Err(error) => Err(error),
        };
        match latest {
            // S3 refuses to read an absent file without the permission to list. The file of the last write exists.
            Err(error @ Error::Store { .. }) => {
                let written = Self::read_numbered(storage, &paths[..1]).await?;
                written.ok_or(error).map(Some)
            }
            latest => latest,
        }
    }

    /// Returns a numbered state, or the content of `state.json` if that is newer.
    async fn unless_superseded(
        storage: &Storage,
        numbered: Option<Self>,
    ) -> Result<Option<Self>, Error> {
        let single = storage
            .get_optional(names::STATE)
            .await
            .map_err(|error| match error {
                Error::Store {
                    action,
                    name,
                    source,
                } if storage.folder().is_some() => Error::store(action, &name)(format!(
                    "{source}; if only this file is unreadable, move it away"
                )),
                error => error,
            })?;
        let supersedes = single.as_deref().map(crc32c::crc32c);
        let single = Self::parse(names::STATE, &single.unwrap_or_default())?;
        Ok(match (single, numbered) {
            (Some(single), None) => Some(Self {
                supersedes,
                ..single
            }),
            (Some(single), Some(numbered)) if numbered.supersedes != supersedes => Some(Self {
                // The next write must go to the highest number.
                counter: single.counter.max(numbered.counter),
                supersedes,
                ..single
            }),
            (_, numbered) => numbered,
        })
    }

    /// Reads the last valid one of these files.
    async fn read_numbered(storage: &Storage, paths: &[String]) -> Result<Option<Self>, Error> {
        for path in paths.iter().rev() {
            let content = storage.get_optional(path).await?.unwrap_or_default();
            if let Some(state) = Self::parse(path, &content)? {
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    fn parse(path: &str, bytes: &[u8]) -> Result<Option<Self>, Error> {
        // All fields but the version may have changed in a newer layout.
        #[derive(Deserialize)]
        struct Version {
            version: u32,
        }
        let Ok(Version { version }) = serde_json::from_slice(bytes) else {
            return Ok(None);
        };
        if version > VERSION {
            return Err(Error::damaged(
                path,
                format!(
                    "the backup has layout {version}, and this etcdutl knows layouts up to {VERSION}"
                ),
            ));
        }
        Ok(serde_json::from_slice(bytes).ok())
    }

    /// Stores the state.
    ///
    /// # Errors
    /// The store does not respond, refuses or is full.
    pub async fn write(&self, storage: &Storage) -> Result<(), Error> {
        let mut text = serde_json::to_string(self)
            .map_err(|error| Error::damaged(names::STATE, error.to_string()))?;
        text.push('\n');
        let path = match storage.folder() {
            Some(_) => names::STATE.to_owned(),
            None => self.numbered_file(),
        };
        storage.put(&path, Content::Bytes(text.into())).await
    }

    /// The file of this state in a bucket.
    pub fn numbered_file(&self) -> String {
        names::numbered_state(self.counter / WRITES_PER_FILE)
    }

    /// The first numbered file to keep. It is the one before that of this state, which a reader may just have listed.
    pub fn first_kept(&self) -> String {
        names::numbered_state((self.counter / WRITES_PER_FILE).saturating_sub(1))
    }

    /// The last known time at which the last saved revision was the latest one.
    pub fn time(&self) -> Moment {
        Moment(self.time_ms)
    }

    /// Whether an active run would have saved a later state by this time.
    pub fn is_old(&self, now: Moment) -> bool {
        now.since(self.time()) > age_max(self.every())
    }

    /// Longest time between two writes.
    pub fn every(&self) -> Duration {
        Duration::from_millis(self.every_ms)
    }
}

/// CRC-32C checksums of the changes of a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sums {
    /// Of all changes.
    pub all: u32,
    /// Of the puts. A compaction at exactly this revision keeps them, and can remove the deletions.
    pub puts: u32,
}

impl Sums {
    /// Adds a change of the revision. The order matters.
    pub fn add(&mut self, event: &Event) {
        let bytes = event.encode_to_vec();
        self.all = crc32c::crc32c_append(self.all, &bytes);
        if event.r#type() == EventType::Put {
            self.puts = crc32c::crc32c_append(self.puts, &bytes);
        }
    }
}

/// The content of `series.json`: why a series began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesInfo {
    /// Version of the layout.
    pub version: u32,
    /// ID of the cluster.
    pub cluster_id: u64,
    /// Why the series was started.
    pub reason: String,
    /// At most half of the endpoints have led to the cluster, so it may be a copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// An endpoint has passed its calls to two clusters, so this series and the earlier ones may have data of both.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mixed: bool,
}
