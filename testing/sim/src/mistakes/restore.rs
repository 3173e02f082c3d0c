//! Writes what `etcdutl snapshot restore` leaves, on a simulated disk.

use std::time::Duration;

use ferrite_fixtures as fixtures;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_membership::{Cluster, bucket, conf_change_for_bootstrap, parse_initial_cluster};
use ferrite_mvcc::schema::{self, Bucket, Revision};
use ferrite_node::Config;
use ferrite_node::database::disk::Disk;
use ferrite_node::recovery::directories;
use ferrite_peer::BoxError;
use ferrite_proto::etcdserverpb::Metadata;
use ferrite_proto::mvccpb::KeyValue;
use ferrite_proto::walpb;
use ferrite_proto::{LogIndex, MemberId};
use ferrite_wal::Wal;
use prost::Message as _;

/// Restores a snapshot whose only key is the number of its revision. Returns the ID of the cluster.
pub(super) fn restore(
    disk: &Disk,
    config: &Config,
    token: &str,
    revision: i64,
) -> Result<u64, BoxError> {
    let cluster =
        Cluster::from_initial_cluster(token, &parse_initial_cluster(&config.initial_cluster)?)?;
    let entries = conf_change_for_bootstrap(cluster.members.values());
    let (index, term) = (entries.len() as u64, BOOTSTRAP_TERM);
    directories::create(disk, config)?;
    let engine = disk.open_database(
        &config.database(),
        config.files().index(),
        config.database_options(),
    )?;
    let mut tx = engine.db().begin_write()?;
    let mut put =
        |bucket: Bucket, key: &[u8], value: &[u8]| tx.put(bucket.name().as_bytes(), key, value);
    let pair = KeyValue {
        key: revision.to_string().into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        ..KeyValue::default()
    };
    put(
        Bucket::Key,
        &Revision::new(revision, 0).encode(),
        &pair.encode_to_vec(),
    )?;
    put(
        Bucket::Meta,
        schema::CONSISTENT_INDEX.as_bytes(),
        &index.to_be_bytes(),
    )?;
    put(Bucket::Meta, schema::TERM.as_bytes(), &term.0.to_be_bytes())?;
    for member in cluster.members.values() {
        put(
            Bucket::Members,
            &bucket::member_key(member.id),
            &bucket::member_value(member),
        )?;
    }
    tx.commit()?;
    let own = cluster
        .member_by_name(&config.name)
        .ok_or("no such member")?;
    let metadata = Metadata {
        node_id: own.id,
        cluster_id: cluster.id,
    };
    let (state, options) = (
        fixtures::hard_state(term, MemberId::NONE, LogIndex(index)),
        disk.wal_options(config, Duration::ZERO),
    );
    let mut wal =
        Wal::create_with_entries(&config.wal_dir(), &metadata, &state, &entries, options)?;
    wal.save_snapshot(&walpb::Snapshot {
        index: LogIndex(index),
        term,
        conf_state: Some(cluster.conf_state()),
    })?;
    wal.close()?;
    Ok(cluster.id)
}
