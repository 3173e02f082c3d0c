//! Polls the members' status in the background.

use std::time::Duration;

use ferrite_client::status::leads;
use ferrite_client::{Client, Config, status_reader};
use futures_util::future::join_all;
use tokio::sync::mpsc;

use ferrite_client::metrics;

/// Time between two polls.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for a member's answer.
const LIMIT: Duration = Duration::from_secs(1);

/// The status that a member reports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// Whether the member is the leader.
    pub leads: bool,
    /// Whether the member has no vote.
    pub is_learner: bool,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// The current revision of its store.
    pub revision: i64,
    /// Size of its database in bytes.
    pub size: u64,
    /// Whether the member is a witness.
    pub is_witness: bool,
    /// Whether the witness stands in for a member.
    pub has_one_copy: bool,
}

/// The status of each member; `None` for a member that does not answer.
pub type Answers = Vec<Option<MemberStatus>>;

/// Starts to poll the members. The receiver gets the result of each poll, and dropping it ends the polls.
pub fn poll(endpoints: Vec<String>, witness: Option<usize>) -> mpsc::Receiver<Answers> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let connect = |endpoint| Client::new(Config::new([endpoint])).ok();
        let clients: Vec<_> = endpoints.iter().map(connect).collect();
        loop {
            let calls = (0..clients.len()).map(async |index| match witness == Some(index) {
                true => fetch_witness(&endpoints[index]).await,
                false => fetch_status(clients[index].clone()?).await,
            });
            if sender.send(join_all(calls).await).await.is_err() {
                return;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    });
    receiver
}

async fn fetch_witness(endpoint: &str) -> Option<MemberStatus> {
    let report = metrics::report(endpoint, None).await?;
    Some(MemberStatus {
        is_witness: true,
        has_leader: report.has_leader,
        has_one_copy: report.has_one_copy,
        ..MemberStatus::default()
    })
}

async fn fetch_status(client: Client) -> Option<MemberStatus> {
    let status = status_reader::read(client, Some(LIMIT)).await.status.ok()?;
    Some(MemberStatus {
        leads: leads(&status),
        is_learner: status.is_learner,
        has_leader: status.leader != 0,
        revision: status.header.unwrap_or_default().revision,
        size: u64::try_from(status.db_size).unwrap_or_default(),
        ..MemberStatus::default()
    })
}
