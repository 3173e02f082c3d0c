//! `state.json`: which run writes to a backup, and what it has saved. It is the only file that is replaced.

use std::time::Duration;

use ferrite_proto::mvccpb::Event;
use ferrite_proto::mvccpb::event::EventType;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::moment::Moment;
use crate::names;
use crate::storage::{Content, Storage};

/// The version of the layout.
pub const VERSION: u32 = 1;

/// The content of `state.json`.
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
    /// Checksums of the changes of this revision, as the watch delivered them. `None` if the revision came with a
    /// snapshot.
    pub revision_sums: Option<Sums>,
    /// The last known time at which this revision was the latest one, in milliseconds since 1970.
    pub time_ms: i64,
    /// The auth revision of the last full snapshot.
    pub auth_revision: u64,
    /// Whether authentication is enabled in the last full snapshot.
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
    /// ID of the cluster.
    pub cluster_id: u64,
    /// The highest term of the cluster so far.
    pub raft_term: u64,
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
    /// Reads the file. Returns `None` if it does not exist or is damaged: everything that a restore needs is in the
    /// names of the other files.
    ///
    /// # Errors
    /// The store does not respond, or a newer version of the layout is in use.
    pub async fn read(storage: &Storage) -> Result<Option<Self>, Error> {
        let Some(bytes) = storage.get(names::STATE).await? else {
            return Ok(None);
        };
        // All fields but the version may have changed in a newer layout.
        #[derive(Deserialize)]
        struct Version {
            version: u32,
        }
        let Ok(Version { version }) = serde_json::from_slice(&bytes) else {
            return Ok(None);
        };
        if version > VERSION {
            return Err(Error::damaged(
                names::STATE,
                format!(
                    "the backup has layout {version}, and this etcdutl knows layouts up to {VERSION}"
                ),
            ));
        }
        Ok(serde_json::from_slice(&bytes).ok())
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// The store does not respond, refuses or is full.
    pub async fn write(&self, storage: &Storage) -> Result<(), Error> {
        let mut text = serde_json::to_string(self)
            .map_err(|error| Error::damaged(names::STATE, error.to_string()))?;
        text.push('\n');
        storage.put(names::STATE, Content::Bytes(text.into())).await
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
}
