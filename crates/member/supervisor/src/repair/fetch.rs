//! Fetches and verifies a whole database. It lies beside the member's own, which is not touched here.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use ferrite_apply::Alarms;
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::incoming::Incoming;
use ferrite_lifecycle::Topic;
use ferrite_lifecycle::repair::{self as rules, NoSource, Offer, Unfit};
use ferrite_membership::{Cluster, parse_initial_cluster};
use ferrite_mvcc::Backend;
use ferrite_node::Config;
use ferrite_peer::{BoxError, SnapshotCheck as _, SnapshotOffer, SnapshotRequest};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::{AlarmMember, AlarmType};
use ferrite_proto::raftpb::{Message, SnapshotMetadata};
use ferrite_wal::fs::OpenMode;

use super::{Donors, is_alarmed};
use crate::Supervisor;

/// Size of one read from the connection, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The file is synced after this many bytes, so that a sync of the log never waits behind more.
const SYNC_BYTES: u64 = 16 << 20;

/// Returns the peer URLs of the other members, with their IDs. If `cluster` lacks this member, as the log of a new one does, those
/// of `--initial-cluster` are added with ID 0. So are the members that `--join` has found.
pub(super) fn other_members(
    supervisor: &Supervisor,
    cluster: &Cluster,
    own_id: MemberId,
) -> BTreeMap<String, MemberId> {
    let (config, found) = (
        supervisor.config(),
        supervisor.read(|it| it.donors().to_vec()),
    );
    let mut others: BTreeMap<String, MemberId> =
        found.into_iter().map(|url| (url, MemberId::NONE)).collect();
    if cluster.member(own_id).is_none() {
        let listed = parse_initial_cluster(&config.initial_cluster).unwrap_or_default();
        others.extend(listed.into_iter().map(|(_, url)| (url, MemberId::NONE)));
    }
    for member in cluster
        .members
        .values()
        .filter(|member| member.id != own_id && !member.is_witness())
    {
        others.extend(member.peer_urls.iter().map(|url| (url.clone(), member.id)));
    }
    others.retain(|url, _| !config.peer_urls.contains(url));
    others
}

/// The position and the membership of the database that follows a message.
pub(super) fn metadata_of(message: &Message) -> SnapshotMetadata {
    message
        .snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.metadata.clone())
        .unwrap_or_default()
}

/// Removes a fetched database that is not installed.
pub(super) fn discard(disk: &Disk, config: &Config) {
    for path in [
        config.files().fetched_database(),
        config.files().fetched_index(),
    ] {
        let _absent = disk.fs().remove_file(&path);
    }
}

/// One attempt to get a database.
pub(super) struct Fetch<'a> {
    pub(super) disk: &'a Disk,
    pub(super) config: &'a Config,
    pub(super) supervisor: &'a Supervisor,
    pub(super) donors: &'a dyn Donors,
    pub(super) request: SnapshotRequest,
    /// The wait that is shown during the transfer.
    pub(super) topic: Topic,
    /// The members that have outvoted this one. If there are any, no other member is a source.
    pub(super) majority: Vec<MemberId>,
}

impl Fetch<'_> {
    /// Tries the members that qualify. `alarms` are those that this member knows. On success the fetched files are durable.
    pub(super) fn run(
        &self,
        cluster: &Cluster,
        alarms: &[AlarmMember],
    ) -> Result<Message, NoSource> {
        discard(self.disk, self.config);
        let others = other_members(self.supervisor, cluster, self.request.member_id);
        let offers = self
            .donors
            .offers(&others.keys().cloned().collect::<Vec<_>>());
        let answers = others.into_iter().zip(offers).map(|((url, id), offer)| {
            match self.majority.is_empty() || self.majority.contains(&id) {
                true => (url, self.read_offer(offer, is_alarmed(alarms, id))),
                false => (url, Err(Unfit::OutsideMajority)),
            }
        });
        let available = self
            .disk
            .available_bytes(&self.config.snap_dir())
            .unwrap_or(u64::MAX);
        // A member whose log cannot grow ends.
        let space = available.saturating_sub(self.disk.segment_bytes());
        let mut errors = Vec::new();
        for url in rules::choose_sources(answers.collect(), self.request.index, space)? {
            match self.transfer(&url, space) {
                Ok(message) => return Ok(message),
                Err(error) => errors.push(format!("{url}: {error}")),
            }
            discard(self.disk, self.config);
        }
        Err(NoSource {
            wait: rules::failed(errors.join("; ")),
            is_final: false,
        })
    }

    fn read_offer(
        &self,
        answer: Result<Option<SnapshotOffer>, BoxError>,
        is_alarmed: bool,
    ) -> Result<Offer, Unfit> {
        match answer {
            Err(error) => Err(Unfit::Silent(error.to_string())),
            Ok(None) => Err(Unfit::OtherProgram),
            Ok(Some(offer)) if offer.cluster_id != self.request.cluster_id => {
                Err(Unfit::OtherCluster)
            }
            Ok(Some(offer)) => Ok(Offer {
                is_damaged: offer.damaged,
                is_alarmed: is_alarmed || offer.alarmed,
                index: offer.index,
                bytes: offer.bytes,
            }),
        }
    }

    fn transfer(&self, url: &str, space_bytes: u64) -> Result<Message, BoxError> {
        let (message, body) = self.donors.database(url, self.request)?;
        self.supervisor
            .set_wait(self.topic, Some(rules::receiving(url)));
        self.save(&message, body, space_bytes)?;
        // The database may have changed since the offer.
        let db = self
            .disk
            .open_read_only(&self.config.files().fetched_database())?;
        let alarms = Alarms::load(&Backend::new(Arc::new(DatabaseView::open(&db)?)))?;
        let received = Offer {
            is_alarmed: is_alarmed(&alarms.list(AlarmType::Corrupt), message.from),
            index: metadata_of(&message).index,
            ..Offer::default()
        };
        received.check(self.request.index)?;
        Ok(message)
    }

    fn save(
        &self,
        message: &Message,
        mut body: impl Read,
        mut space_bytes: u64,
    ) -> Result<(), BoxError> {
        let files = self.config.files();
        let check = Incoming::new(
            self.disk,
            &self.config.directory(),
            self.request.member_id,
            message,
        );
        let mut check = Box::new(check.with_index_at(files.fetched_index()));
        let file = self
            .disk
            .fs()
            .open(&files.fetched_database(), OpenMode::Create)?;
        let (mut chunk, mut written) = (vec![0; CHUNK_BYTES], 0);
        while let length @ 1.. = body.read(&mut chunk)? {
            space_bytes = space_bytes
                .checked_sub(length as u64)
                .ok_or("the database is larger than the free space")?;
            let pages = &chunk[check.inspect(&chunk[..length])?..length];
            file.write_at(written, pages)?;
            let syncs = written / SYNC_BYTES;
            written += pages.len() as u64;
            if written / SYNC_BYTES > syncs {
                file.sync()?;
            }
        }
        check.finish(&files.fetched_database())?;
        Ok(file.sync()?)
    }
}
