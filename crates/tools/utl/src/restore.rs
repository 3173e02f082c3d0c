//! The flags of a restore. [`ferrite_salvage::restore`] does the work.

use std::path::PathBuf;

use ferrite_cli::flags::ParsedFlags;
use ferrite_salvage::restore::{Output, Restore};

/// Reads the flags that `snapshot restore` and `backup restore` share.
pub fn restore_of(values: &ParsedFlags, snapshot: PathBuf) -> Restore {
    let name = values.text("name");
    let data_dir = match values.text("data-dir") {
        given if given.is_empty() => PathBuf::from(format!("{name}.etcd")),
        given => PathBuf::from(given),
    };
    let wal_dir = match values.text("wal-dir") {
        given if given.is_empty() => data_dir.join("member").join("wal"),
        given => PathBuf::from(given),
    };
    Restore {
        snapshot,
        name,
        data_dir,
        wal_dir,
        initial_cluster: values.text("initial-cluster"),
        token: values.text("initial-cluster-token"),
        peer_urls: values
            .text("initial-advertise-peer-urls")
            .split(',')
            .map(str::to_owned)
            .collect(),
        skip_hash_check: false,
        is_prepared: false,
        output: Output::default(),
        bump_revision: values.uint("bump-revision"),
        now: None,
    }
}
