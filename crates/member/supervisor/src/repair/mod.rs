//! The repair of the database: gathers the facts for [`ferrite_lifecycle::repair`], and executes its steps.
//!
//! [`Repairer::step`] and [`at_start`] block, and reach other members through [`Donors`]. Production calls them on a thread, and
//! the simulator between its events. [`Running`] answers their requests.

mod donor;
mod fetch;
mod kept_files;
mod leaves;
mod peers;
mod repairer;
mod start;
mod task;

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_datadir::engine::Engine;
use ferrite_membership::Cluster;
use ferrite_mvcc::Store;
use ferrite_node::state::repair::RepairStatus;
use ferrite_peer::{BoxError, RevisionsRequest, SnapshotOffer, SnapshotRequest};
use ferrite_proto::etcdserverpb::AlarmMember;
use ferrite_proto::raftpb::Message;
use ferrite_proto::{LogIndex, MemberId};
use parking_lot::Mutex;

pub use donor::{Refusal, open_database};
pub use peers::PeerDonors;
pub use repairer::{Repairer, Surroundings};
pub use start::{AtStart, at_start};
pub use task::run;

/// The other members, by their peer URLs. Each call blocks, and has a time limit.
pub trait Donors {
    /// Asks each member for its offer. `None` stands for a program that makes none.
    fn offers(&self, urls: &[String]) -> Vec<Result<Option<SnapshotOffer>, BoxError>>;

    /// Fetches the stored pairs of revisions, in the order of the request. One that the member lacks is empty.
    ///
    /// # Errors
    /// The member refuses or does not answer.
    fn revisions(&self, url: &str, request: &RevisionsRequest) -> Result<Vec<Bytes>, BoxError>;

    /// Begins to fetch a database. Returns the message that describes it, and the bytes after that.
    ///
    /// # Errors
    /// The member refuses or does not answer.
    fn database(
        &self,
        url: &str,
        request: SnapshotRequest,
    ) -> Result<(Message, Box<dyn Read>), BoxError>;
}

/// The state of a running member at one moment.
pub struct Running {
    /// Its ID.
    pub id: MemberId,
    /// Its membership, with the ID of the cluster.
    pub cluster: Arc<Cluster>,
    /// The raised `CORRUPT` alarms.
    pub alarms: Vec<AlarmMember>,
    /// Its applied index.
    pub applied: LogIndex,
    /// Its database file.
    pub engine: Engine,
    /// Its store.
    pub store: Arc<Store>,
    /// What its apply stage publishes.
    pub status: Arc<Mutex<RepairStatus>>,
}

fn is_alarmed(alarms: &[AlarmMember], member_id: MemberId) -> bool {
    ferrite_lifecycle::repair::is_alarmed(
        alarms.iter().map(|alarm| MemberId(alarm.member_id)),
        member_id,
    )
}
