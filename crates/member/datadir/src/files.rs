//! The paths of the files that belong to a member's database.

use std::path::{Path, PathBuf};

/// The end of the name of a file that a repair or a rejoin has replaced, and keeps for a while.
pub const DAMAGED_SUFFIX: &str = ".damaged";
/// The file in the member's directory which records that `--force-new-cluster` was executed.
pub const FORCED_FILE: &str = "forced";
/// The file in the member's directory with the orders of operators for a cluster with `--join`.
pub const ORDERS_FILE: &str = "orders";
/// The file in the member's directory which names the new cluster that an empty member is promised to.
pub const PROMISE_FILE: &str = "promise";

/// The files of one data directory.
#[derive(Debug, Clone)]
pub struct DatabaseFiles {
    /// The database file.
    pub database: PathBuf,
    pub(crate) member_dir: PathBuf,
}

impl DatabaseFiles {
    /// Returns the files in a data directory.
    pub fn of(data_dir: &Path) -> Self {
        let member_dir = data_dir.join("member");
        DatabaseFiles {
            database: member_dir.join("snap").join("db"),
            member_dir,
        }
    }

    /// The index file. It lies outside the directory of the database, where etcd warns of unknown files.
    pub fn index(&self) -> PathBuf {
        self.member_dir.join("index")
    }

    /// The index file of a database that is arriving. A start removes it, because of its name.
    pub fn arriving_index(&self, transfer: u64) -> PathBuf {
        (self.database).with_file_name(format!("tmp-index-{transfer:016x}"))
    }

    /// The index file of the database that was received last.
    pub fn received_index(&self) -> PathBuf {
        self.member_dir.join("index.received")
    }

    /// A database that is being fetched for a repair. A start removes it, because of its name.
    pub fn fetched_database(&self) -> PathBuf {
        self.database.with_file_name("tmp-repair")
    }

    /// The index file of that database.
    pub fn fetched_index(&self) -> PathBuf {
        self.database.with_file_name("tmp-repair-index")
    }

    /// The marker that names a damaged page.
    pub fn damage_marker(&self) -> PathBuf {
        self.member_dir.join("database-fault")
    }
}
