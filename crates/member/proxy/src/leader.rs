//! Monitors whether the cluster has a leader, for streams that must end when it has none.
//!
//! A member that loses its leader ends every watch that requires one. A single watch on an unused key detects this
//! for all streams. It is opened when the first stream requires a leader.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ferrite_client::{Client, pb};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status};

/// The watched key. The watch only reports that the leader is lost; no client writes this key.
const KEY: &str = "__lostleader";
/// Start revision of the watch. It is never reached, so the watch delivers no events.
const REVISION: i64 = i64::MAX - 2;
/// Delay before the watch is opened again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the watch may fail to open before a known leader counts as lost. After a member dies, the proxy must find
/// another one, and that one may be in an election. With the default timeouts, a member waits as long before it ends streams.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Metadata key by which a stream requires a leader.
const REQUIRES: &str = "hasleader";

/// Monitors the leader of a cluster.
#[derive(Debug, Clone)]
pub struct LeaderMonitor {
    client: Client,
    known: Arc<OnceLock<watch::Receiver<Option<bool>>>>,
}

/// Notifies one stream when the leader is lost, if the stream requires one.
#[derive(Debug, Clone)]
pub struct LeaderRequirement(Option<watch::Receiver<Option<bool>>>);

impl LeaderMonitor {
    /// Creates a monitor. Its watch starts when a stream first requires a leader.
    #[must_use]
    pub fn new(client: Client) -> Self {
        LeaderMonitor {
            client,
            known: Arc::default(),
        }
    }

    /// Returns the notification for a stream with this metadata.
    ///
    /// # Errors
    /// The stream requires a leader, and the cluster has none.
    pub async fn require(&self, metadata: &MetadataMap) -> Result<LeaderRequirement, Status> {
        if metadata.get(REQUIRES).map(MetadataValue::as_bytes) != Some(b"true") {
            return Ok(LeaderRequirement(None));
        }
        let known = self.known.get_or_init(|| {
            let (sender, known) = watch::channel(None);
            tokio::spawn(follow(self.client.clone(), sender));
            known
        });
        let mut known = known.clone();
        let first = known.wait_for(Option::is_some).await.map(|has| *has);
        match first {
            Ok(Some(false)) | Err(_) => Err(no_leader()),
            Ok(_) => Ok(LeaderRequirement(Some(known))),
        }
    }
}

impl LeaderRequirement {
    /// Whether the stream requires a leader.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Waits until the leader is lost. Never completes if the stream does not require one.
    pub async fn lost(&mut self) {
        match &mut self.0 {
            None => std::future::pending().await,
            Some(known) => {
                let _ended = known.wait_for(|has| *has == Some(false)).await.map(drop);
            }
        }
    }
}

/// Makes a member refuse or end this call while it has no leader.
pub(crate) fn require_leader<T>(request: &mut Request<T>) {
    let value = MetadataValue::from_static("true");
    request.metadata_mut().insert(REQUIRES, value);
}

/// The error for streams that require a leader.
#[must_use]
pub fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

/// How a watch has ended.
enum WatchEnd {
    /// No member was reachable, or the member had no leader.
    NotOpened,
    /// The member ended the open watch because it had lost its leader.
    LeaderLost,
    /// The watch has shown that there was a leader. Its end says nothing about the leader.
    Other,
}

async fn follow(client: Client, sender: watch::Sender<Option<bool>>) {
    let mut leader_seen: Option<Instant> = None;
    loop {
        leader_seen = match watch_once(&client, &sender).await {
            WatchEnd::NotOpened => leader_seen.filter(|at| at.elapsed() < REOPEN_TIMEOUT),
            WatchEnd::LeaderLost => None,
            WatchEnd::Other => Some(Instant::now()),
        };
        if leader_seen.is_none() {
            sender.send_replace(Some(false));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Runs one watch until it ends. Tells `sender` as soon as the watch shows that there is a leader.
async fn watch_once(client: &Client, sender: &watch::Sender<Option<bool>>) -> WatchEnd {
    let create = pb::WatchCreateRequest {
        key: KEY.into(),
        start_revision: REVISION,
        ..Default::default()
    };
    let (_open, requests) = ferrite_client::single_watch(&create);
    let mut request = Request::new(requests);
    require_leader(&mut request);
    let Ok(opened) = client.watch().watch(request).await else {
        return WatchEnd::NotOpened;
    };
    let mut answers = opened.into_inner();
    let mut created = false;
    let leaderless = loop {
        match answers.message().await {
            Ok(Some(answer)) if answer.canceled => {
                if answer.cancel_reason.contains("no leader") {
                    break true;
                }
                // With authentication, the member rejects the watch. That still proves that there is a leader.
                sender.send_replace(Some(true));
                return WatchEnd::Other;
            }
            Ok(Some(answer)) if answer.created => {
                created = true;
                sender.send_replace(Some(true));
            }
            Ok(Some(_)) => {}
            Ok(None) => break false,
            Err(status) => break ferrite_client::ServerError::NoLeader.is(&status),
        }
    };
    match (created, leaderless) {
        (false, _) => WatchEnd::NotOpened,
        (true, true) => WatchEnd::LeaderLost,
        (true, false) => WatchEnd::Other,
    }
}
