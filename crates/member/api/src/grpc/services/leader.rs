//! Notifies the streams of clients that require a leader when this member has had none for too long, so that they
//! end. One task monitors the leader for all streams.

use ferrite_node::Node;
use ferrite_proto::MemberId;
use tokio::sync::watch;

/// Number of consecutive checks without a leader after which the streams end.
const LEADERLESS_CHECKS_MAX: u32 = 3;

/// Receives the notification that the leader was lost.
#[derive(Clone)]
pub struct LeaderLost(watch::Receiver<()>);

impl LeaderLost {
    /// Starts a task that checks for a leader once per election timeout, until all receivers are dropped.
    pub fn monitor(node: &Node) -> Self {
        let (sender, receiver) = watch::channel(());
        let node = node.clone();
        tokio::spawn(async move {
            let mut leaderless = 0;
            loop {
                tokio::select! {
                    () = tokio::time::sleep(node.config().election_timeout()) => {}
                    () = sender.closed() => return,
                }
                leaderless = match node.status().leader() {
                    MemberId::NONE => LEADERLESS_CHECKS_MAX.min(leaderless + 1),
                    _ => 0,
                };
                if leaderless == LEADERLESS_CHECKS_MAX {
                    sender.send_replace(());
                }
            }
        });
        LeaderLost(receiver)
    }

    /// Returns a receiver for a new stream, which ignores earlier notifications.
    #[must_use]
    pub fn subscribe(&self) -> Self {
        let mut receiver = self.0.clone();
        receiver.mark_unchanged();
        LeaderLost(receiver)
    }

    /// Waits until the stream has to end.
    pub async fn wait(&mut self) {
        if self.0.changed().await.is_err() {
            // The member is stopping, which ends the stream by itself.
            std::future::pending().await
        }
    }
}
