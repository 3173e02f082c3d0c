//! Checks where the calls to a proxy or a load balancer go. Each check grants a lease, which no copy of the cluster has.
//!
//! If the lease comes and goes, the endpoint is *mixed*: the run marks what it has saved, and saves nothing more. If the lease is
//! gone, the proxy has moved to another cluster, and the series ends.
//!
//! The series also ends if someone revokes the kept lease, as a run on a copy of the backup does. A copy of the cluster that has this
//! lease and every saved change is like the restarted cluster, and continues the series. With authentication, a copy refuses the
//! run's token, which can hide it from the calls of a check. The kept lease works all the same.

use std::sync::OnceLock;
use std::time::Duration;

use ferrite_client::{Client, Status, pb};
use futures_util::future::{join_all, select_ok};
use parking_lot::Mutex;

use super::{Context, leases, origin, query, series};
use crate::error::Error;
use crate::state::State;

/// Calls of one check. A proxy passes its calls to its endpoints in turn, or at random.
const CALLS: usize = 32;
/// Calls that look for the kept lease. One could reach the cluster while the watch is at a copy.
const KEPT_LEASE_CALLS: usize = 8;
/// Time for which the others of these calls are awaited after the first answer.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for the calls of one check.
const CALLS_TIMEOUT: Duration = Duration::from_secs(5);
/// Time before the calls are repeated. A leader of etcd that was cut off answers without the lease until it steps down.
const STEP_DOWN_TIME: Duration = Duration::from_secs(5);
/// Time to live of the lease that stays between two checks, beyond their interval. A longer time without a check ends the series.
const KEPT_LEASE_TIME: Duration = Duration::from_hours(24);
/// Is kept instead of a lease if an alarm refuses the first one. The cluster then counts as the same while it refuses leases.
const REFUSED: i64 = 0;
/// The ends of the messages with which an alarm or a full disk refuses a lease. etcd's proxy does not keep the codes.
const ALARMS: [&str; 3] = [
    "database space exceeded",
    "corrupt cluster",
    "the disk is almost full; free space on it, or enlarge it",
];

/// What the checks of a run have left.
#[derive(Default)]
pub struct Checks {
    mixed: OnceLock<String>,
    /// The leases of the last two checks behind a proxy, the later one first. The stored state or a running call may name the other.
    kept_leases: Mutex<[Option<i64>; 2]>,
    /// The later lease of the stored state. The next run looks for it, so it must not be revoked.
    stored_lease: Mutex<Option<i64>>,
}

impl Checks {
    /// The endpoint whose calls have reached two clusters.
    pub fn mixed_endpoint(&self) -> Option<String> {
        self.mixed.get().cloned()
    }

    /// Takes the leases of the last run.
    pub fn recall(&self, state: &State) {
        *self.kept_leases.lock() = [0, 1].map(|at| state.leases.get(at).copied());
        self.note_stored(state);
    }

    /// Records that a state is in the store.
    pub fn note_stored(&self, state: &State) {
        *self.stored_lease.lock() = state.leases.first().copied();
    }

    /// Writes the leases into a state.
    pub fn describe(&self, state: &mut State) {
        state.leases = self.kept_leases.lock().iter().flatten().copied().collect();
    }

    /// Checks that a new lease is in all clusters that the calls reach, and that these have the kept one.
    ///
    /// # Errors
    /// [`Error::MixedEndpoint`], or as for [`Checks::find_kept_lease`].
    pub async fn check(&self, client: &Client, lease: Option<i64>) -> Result<(), Error> {
        let seems_mixed = || tokio::time::timeout(CALLS_TIMEOUT, is_mixed(client, lease));
        if seems_mixed().await == Ok(true) {
            tokio::time::sleep(STEP_DOWN_TIME).await;
            if seems_mixed().await == Ok(true) {
                (self.mixed).get_or_init(|| client.channel().config().endpoints.join(","));
            } else {
                return Err(Status::unavailable("a new lease was missing in some answers").into());
            }
        }
        match self.mixed_endpoint() {
            Some(endpoint) => Err(Error::MixedEndpoint(endpoint)),
            None => self.find_kept_lease(client).await,
        }
    }

    /// Checks that a call reaches the cluster of the last check.
    ///
    /// # Errors
    /// [`Error::ClusterReplaced`], or the cluster does not respond.
    pub async fn find_kept_lease(&self, client: &Client) -> Result<(), Error> {
        let kept = self.kept_leases.lock()[0];
        match kept {
            Some(REFUSED) => match grant_lease(client, origin::PROOF_TTL).await? {
                None => Ok(()),
                Some(_) => Err(Error::ClusterReplaced("the alarm has ended, and no lease from before it shows that the cluster is the same".to_owned())),
            },
            Some(id) if is_found(client, id).await? => Ok(()),
            Some(_) if !self.kept_leases.lock().contains(&kept) => Err(Status::unavailable("a lease was read too slowly").into()),
            Some(_) => Err(Error::ClusterReplaced(
                "the cluster was restored, or the proxy leads to a copy: the lease of this run is gone".to_owned(),
            )),
            None => Ok(()),
        }
    }

    /// Runs a check, and keeps its lease instead of the last one, which a recent copy would have too.
    ///
    /// # Errors
    /// As for [`Checks::check`].
    pub async fn renew(&self, client: &Client, interval: Duration) -> Result<(), Error> {
        let mut lease = grant_lease(client, interval.saturating_add(KEPT_LEASE_TIME)).await?;
        let checked = self.check(client, lease).await;
        if checked.is_ok() {
            let mut kept = self.kept_leases.lock();
            if kept[0].is_none() || (lease.is_some() && kept[0] == *self.stored_lease.lock()) {
                (*kept, lease) = ([lease.or(Some(REFUSED)), kept[0]], kept[1]);
            }
        }
        revoke_lease(client, lease).await;
        checked
    }

    /// Leaves the kept leases to expire.
    pub fn forget(&self) {
        *self.kept_leases.lock() = [None; 2];
    }

    /// Revokes the kept leases.
    pub async fn release(&self, client: &Client) {
        let leases = std::mem::take(&mut *self.kept_leases.lock());
        for lease in leases {
            revoke_lease(client, lease).await;
        }
    }
}

/// Grants a lease that no copy of the cluster has. Returns `None` if an alarm refuses it wherever the calls go.
pub async fn grant_lease(client: &Client, ttl: Duration) -> Result<Option<i64>, Status> {
    for _ in 0..CALLS {
        match origin::grant_proof(client, ttl).await {
            Err(status) if ALARMS.iter().any(|it| status.message().ends_with(it)) => {}
            granted => return granted.map(Some),
        }
    }
    Ok(None)
}

/// Revokes that lease. If the call fails, the lease expires.
pub async fn revoke_lease(client: &Client, lease: Option<i64>) {
    if let Some(id) = lease {
        let request = pb::LeaseRevokeRequest { id };
        let _expires =
            query::at_voter(|| async { client.lease().lease_revoke(request).await }).await;
    }
}

/// Whether all answers to several calls have a lease. One member behind a proxy may be silent.
async fn is_found(client: &Client, id: i64) -> Result<bool, Status> {
    let calls = (0..KEPT_LEASE_CALLS).map(|_| leases::granted_ttl(client, id));
    let (first, rest) = select_ok(calls.map(Box::pin)).await?;
    let rest = rest
        .into_iter()
        .map(|it| tokio::time::timeout(LATE_ANSWER_TIMEOUT, it));
    Ok(first > 0
        && !join_all(rest)
            .await
            .iter()
            .any(|it| matches!(it, Ok(Ok(0)))))
}

/// Whether consecutive calls reach different clusters. They read the new lease, or without one the revision.
async fn is_mixed(client: &Client, lease: Option<i64>) -> bool {
    let mut answers = Vec::new();
    for _ in 0..CALLS {
        answers.extend(match lease {
            Some(id) => leases::granted_ttl(client, id).await,
            None => query::current(client).await.map(|it| it.revision),
        });
        if alternate(&answers) {
            return true;
        }
    }
    false
}

/// Whether the answers fall twice. In one cluster they can fall once: the lease expires, or the cluster is restored.
fn alternate(answers: &[i64]) -> bool {
    answers
        .array_windows()
        .filter(|[earlier, later]| later < earlier)
        .count()
        >= 2
}

/// Reports a mixed endpoint, and marks the latest series if it may have been read from there. Never returns.
pub async fn stop_saving(context: &Context, state: &State, endpoint: String) {
    let mut needs_mark = state.endpoints.is_empty() || state.endpoints.contains_key(&endpoint);
    let error = Error::MixedEndpoint(endpoint);
    loop {
        if needs_mark {
            let marked = series::mark_mixed(context).await;
            needs_mark = marked.inspect_err(|it| context.status.failed(it)).is_err();
        }
        context.status.stopped_saving(&error.to_string());
        tokio::time::sleep(context.settings.every).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_expiry_or_restore_is_no_second_cluster() {
        for answers in [[60, 60, 0, 0], [0, 60, 60, 0], [8, 9, 3, 4]] {
            assert!(!alternate(&answers), "{answers:?}");
        }
        assert!(alternate(&[60, 0, 0, 60, 0]) && alternate(&[8, 3, 9, 3]));
    }
}
