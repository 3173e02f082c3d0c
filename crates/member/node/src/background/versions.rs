//! The cluster version, downgrades, and the storage version of the database that follows them.
//!
//! [`version_policy`] decides which versions are allowed. This module asks the members and makes the proposals.

use std::time::Duration;

use ferrite_datadir::version::{SERVER_VERSION, major_minor};
use ferrite_injected_bugs::injected_bug;
pub use ferrite_membership::version_policy::STORAGE_VERSION_SINCE;
use ferrite_membership::version_policy::{
    self, DowngradeError, StuckDowngrade, UnsupportedStorage,
};
use ferrite_membership::{Cluster, Member, Version};
use ferrite_mvcc::Backend;
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_peer::{Dialer, HttpClient, get_json};
use ferrite_proto::Term;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::membershippb::{ClusterVersionSetRequest, DowngradeInfoSetRequest};
use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::config::ETCD_VERSION;
use crate::{Error, Node, hex};

/// Interval at which the leader checks the members' versions, and every member its storage version.
pub const INTERVAL: Duration = Duration::from_secs(4);
/// Time limit of a request to another member about its state.
pub const MEMBER_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for the other members once one has answered.
const LAGGARD_TIMEOUT: Duration = Duration::from_millis(500);
/// HTTP path where a member reports whether a downgrade is in progress.
pub const DOWNGRADE_PATH: &str = "/downgrade/enabled";
/// Largest response to that request.
const ANSWER_BYTES_MAX: usize = 4 << 10;

/// On the leader, sets the cluster version to the lowest member version, or to the target of a downgrade.
pub(crate) async fn update_cluster_version(node: &Node) {
    let Some(term) = node.deciding_term().await else {
        return;
    };
    let versions = member_versions(node, &node.published().cluster()).await;
    // A downgrade may have begun while the members were asked.
    let cluster = node.published().cluster();
    let (next, request) = match next_cluster_version_request(&cluster, versions) {
        Ok(None) => return,
        Ok(Some(decided)) => decided,
        Err(error) => {
            tracing::error!(error = %error, "Failed to monitor cluster version");
            return;
        }
    };
    match cluster.version {
        None => tracing::info!(
            "cluster-version" = %major_minor(next),
            "setting up initial cluster version using v3 API"
        ),
        Some(now) => tracing::info!(
            from = %major_minor(now),
            to = %major_minor(next),
            "updating cluster version using v3 API"
        ),
    }
    match node.propose_in_term(term, request).await {
        Ok(_) => {
            tracing::info!("cluster-version" = %major_minor(next), "cluster version is updated")
        }
        Err(error) => tracing::warn!(error = %error, "failed to update cluster version"),
    }
}

/// The next cluster version and the request that sets it, given the members' versions. A version is `None` if the
/// member did not report one.
///
/// # Errors
/// [`StuckDowngrade`].
pub fn next_cluster_version_request(
    cluster: &Cluster,
    versions: impl IntoIterator<Item = Option<Version>>,
) -> Result<Option<(Version, InternalRaftRequest)>, StuckDowngrade> {
    let lowest = versions.into_iter().min().flatten();
    let next = version_policy::next_cluster_version(cluster, lowest)?;
    Ok(next.map(|next| {
        let request = InternalRaftRequest {
            cluster_version_set: Some(ClusterVersionSetRequest {
                ver: next.to_string(),
            }),
            ..InternalRaftRequest::default()
        };
        (next, request)
    }))
}

/// The request that starts a downgrade, or ends it if `target` is `None`.
pub fn downgrade_request(target: Option<Version>) -> InternalRaftRequest {
    InternalRaftRequest {
        downgrade_info_set: Some(DowngradeInfoSetRequest {
            enabled: target.is_some(),
            ver: target.map_or_else(String::new, |target| target.to_string()),
        }),
        ..InternalRaftRequest::default()
    }
}

/// The storage version of a database. A database without one has version 3.5 if it has `applied` entries.
pub fn detect_storage_version(backend: &Backend, applied: bool) -> Option<Version> {
    let read = |name: &str| backend.get(Bucket::Meta, name.as_bytes()).ok().flatten();
    if let Some(stored) = read(schema::STORAGE_VERSION) {
        return std::str::from_utf8(&stored).ok()?.parse().ok();
    }
    (applied || read(schema::TERM).is_some()).then_some(version_policy::STORAGE_VERSION_DEFAULT)
}

/// The storage version that the database must change to; `None` if it is current.
///
/// # Errors
/// [`UnsupportedStorage`].
pub fn next_storage_version(
    stored: Version,
    cluster: &Cluster,
) -> Result<Option<Version>, UnsupportedStorage> {
    let decided = |version: &Version| *version != version_policy::INITIAL_CLUSTER_VERSION;
    let Some(version) = cluster.version.filter(decided) else {
        return Ok(None);
    };
    if injected_bug!("layout-stays-above") && version < stored {
        return Ok(None);
    }
    version_policy::next_storage_version(SERVER_VERSION, stored, version)
}

/// The versions of all members, including this one. `None` means unknown and sorts first.
async fn member_versions(node: &Node, cluster: &Cluster) -> Vec<Option<Version>> {
    let mut requests = Vec::new();
    for member in cluster.members.values() {
        if member.id != node.member_id() {
            requests.push(server_version(node, member));
        }
    }
    let mut versions = vec![Some(node.advertised_version())];
    versions.extend(join_all(requests).await);
    versions
}

#[derive(serde::Deserialize)]
struct Versions {
    etcdserver: String,
    #[serde(default)]
    etcdcluster: String,
}

async fn server_version(node: &Node, member: &Member) -> Option<Version> {
    let cluster_id = hex(node.cluster_id());
    let headers = [("X-Etcd-Cluster-ID", cluster_id.as_str())];
    let dialer = &node.config().dialer;
    match get_json::<Versions>(
        dialer,
        &member.peer_urls,
        "/version",
        &headers,
        MEMBER_REQUEST_TIMEOUT,
    )
    .await
    {
        Ok((versions, _)) => versions.etcdserver.parse().ok(),
        Err(error) => {
            tracing::warn!(
                "remote-member-id" = %hex(member.id),
                error = %error,
                "failed to get version"
            );
            None
        }
    }
}

/// Changes the storage version of the database to match the cluster version.
pub(crate) fn update_storage_version(node: &Node) {
    let cluster = node.published().cluster();
    let Some(stored) = node.storage_version() else {
        return;
    };
    match next_storage_version(stored, &cluster) {
        Ok(None) => {}
        Ok(Some(next)) => {
            tracing::info!(
                "cluster-version" = %cluster.version.unwrap_or(next),
                "storage-version" = %stored,
                "cluster version differs from storage version."
            );
            node.set_storage_version(next);
            tracing::info!("new-storage-version" = %next, "updated storage version");
            if let Some(downgrade) = version_policy::active_downgrade(&cluster) {
                tracing::info!(
                    "target-version" = downgrade.target_version,
                    "server-version" = ETCD_VERSION,
                    "The server is ready to downgrade"
                );
            }
        }
        // The cluster has members older than any known storage version. The database stays unchanged.
        Err(error) => {
            tracing::debug!(error = %error, "the layout of the database stays as it is")
        }
    }
}

/// Ends a downgrade once every member runs the target version. Returns only if the check is switched off.
pub async fn monitor_downgrade(node: Node) {
    let interval = node.config().maintenance.downgrade_check_time;
    if interval.is_zero() {
        return;
    }
    loop {
        tokio::time::sleep(interval).await;
        let Some(term) = node.deciding_term().await else {
            continue;
        };
        let cluster = node.published().cluster();
        let Some(downgrade) = version_policy::active_downgrade(&cluster) else {
            continue;
        };
        if !version_policy::is_downgraded(
            &downgrade.target_version,
            member_versions(&node, &cluster).await,
        ) {
            continue;
        }
        tracing::info!(
            "cluster-version" = downgrade.target_version,
            "the cluster has been downgraded"
        );
        if let Err(error) = node.propose_in_term(term, downgrade_request(None)).await {
            tracing::warn!(error = %error, "failed to cancel downgrade");
        }
    }
}

/// The response of a member, by the kind of request.
enum MemberResponse {
    Version(Option<Version>),
    Downgrading(Option<bool>),
}

/// Whether this server is compatible with the cluster of these members. `own` lists the URLs not to ask. All members
/// are asked concurrently. After the first version arrives, the others get little more time: a member may be down,
/// and without a quorum no member knows whether a downgrade is in progress.
pub async fn is_compatible_with_cluster(
    cluster: &Cluster,
    own: &[String],
    dialer: &Dialer,
) -> bool {
    let mut asked = JoinSet::new();
    for member in cluster.members.values() {
        if member.peer_urls.iter().any(|url| own.contains(url)) {
            continue;
        }
        let (of, with) = (member.clone(), dialer.clone());
        asked.spawn(async move { MemberResponse::Downgrading(is_downgrading(&of, &with).await) });
        let (of, with) = (member.clone(), dialer.clone());
        asked.spawn(async move {
            let urls = &of.peer_urls;
            let answer =
                get_json::<Versions>(&with, urls, "/version", &[], MEMBER_REQUEST_TIMEOUT).await;
            MemberResponse::Version(
                answer
                    .ok()
                    .and_then(|(versions_reply, _)| versions_reply.etcdcluster.parse().ok()),
            )
        });
    }
    let (mut versions, mut downgrading) = (Vec::new(), None);
    // Every request has its own time limit. This one only has to be longer.
    let mut timeout = MEMBER_REQUEST_TIMEOUT * 2;
    while let Ok(Some(answered)) = tokio::time::timeout(timeout, asked.join_next()).await {
        match answered {
            Ok(MemberResponse::Version(Some(version))) => {
                versions.push(version);
                timeout = LAGGARD_TIMEOUT;
            }
            Ok(MemberResponse::Downgrading(answer)) => downgrading = downgrading.or(answer),
            Ok(MemberResponse::Version(None)) | Err(_) => {}
        }
    }
    version_policy::is_compatible_with_cluster(
        SERVER_VERSION,
        downgrading.unwrap_or(false),
        &versions,
    )
}

async fn is_downgrading(member: &Member, dialer: &Dialer) -> Option<bool> {
    let client = HttpClient::new(dialer, MEMBER_REQUEST_TIMEOUT, ANSWER_BYTES_MAX);
    for url in &member.peer_urls {
        let asked = client
            .request(
                url,
                http::Method::GET,
                DOWNGRADE_PATH,
                &[],
                bytes::Bytes::new(),
            )
            .await;
        match asked
            .ok()
            .filter(|reply| reply.status == http::StatusCode::OK)
        {
            Some(reply) if &reply.body[..] == b"true" => return Some(true),
            Some(reply) if &reply.body[..] == b"false" => return Some(false),
            _ => {}
        }
    }
    None
}

/// Parses `--hold-cluster-version`: a version `X.Y` that this server supports.
///
/// # Errors
/// A message that says what is wrong with the value.
pub fn parse_held_version(text: &str) -> Result<Version, String> {
    let known = version_policy::STORAGE_VERSION_DEFAULT..=SERVER_VERSION.without_patch();
    format!("{text}.0")
        .parse::<Version>()
        .ok()
        .filter(|held| known.contains(held))
        .ok_or_else(|| {
            format!(
                "--hold-cluster-version must be a version from {} to {}, as X.Y (set to {text:?})",
                major_minor(*known.start()),
                major_minor(*known.end())
            )
        })
}

impl Node {
    /// The version that this server reports to the leader; see [`version_policy::advertised_version`].
    pub fn advertised_version(&self) -> Version {
        let held = self.config().maintenance.hold_cluster_version;
        version_policy::advertised_version(SERVER_VERSION, held, self.published().cluster().version)
    }

    /// Logs the version that is held, and warns if the cluster is already above it.
    pub fn log_held_version(&self) {
        let Some(held) = self.config().maintenance.hold_cluster_version else {
            return;
        };
        match self.published().cluster().version {
            Some(cluster) if cluster > held => tracing::warn!(
                "cluster-version" = %major_minor(cluster),
                "held-version" = %major_minor(held),
                "the cluster's version is above the one to be held, and is not taken down by that: see etcdctl downgrade"
            ),
            _ => {
                tracing::info!("held-version" = %major_minor(held), "holding the cluster's version")
            }
        }
    }

    /// The storage version of the database. A database without one has version 3.5 if it has applied entries.
    pub fn storage_version(&self) -> Option<Version> {
        let applied = self.published().position().term != Term::ZERO;
        detect_storage_version(self.store().backend(), applied)
    }

    /// Checks whether the cluster can be downgraded to `target`. Returns the current cluster version.
    ///
    /// # Errors
    /// [`Error::Downgrade`], and those of [`Node::linearizable`].
    pub async fn check_downgrade(&self, target: &str) -> Result<Version, Error> {
        let target = version_policy::parse_target(target)?;
        let version = self.known_version()?;
        self.linearizable().await?;
        version_policy::check_downgrade(&self.published().cluster(), target)?;
        Ok(version)
    }

    /// Starts a downgrade. Returns the current cluster version.
    ///
    /// # Errors
    /// As [`Node::check_downgrade`] and [`Node::propose`].
    pub async fn enable_downgrade(&self, target: &str) -> Result<Version, Error> {
        self.check_downgrade(target).await?;
        self.set_downgrade(Some(version_policy::parse_target(target)?))
            .await?;
        self.known_version()
    }

    /// Ends a downgrade. Returns the current cluster version. If there is no downgrade, or if it cannot be ended now,
    /// that is only logged.
    ///
    /// # Errors
    /// [`DowngradeError::VersionUnknown`].
    pub async fn cancel_downgrade(&self) -> Result<Version, Error> {
        let cancel = async {
            self.linearizable().await?;
            if version_policy::active_downgrade(&self.published().cluster()).is_none() {
                return Err(DowngradeError::NotInProgress.into());
            }
            self.set_downgrade(None).await
        };
        if let Err(error) = cancel.await {
            tracing::warn!(error = %error, "failed to cancel downgrade");
        }
        self.known_version()
    }

    fn known_version(&self) -> Result<Version, Error> {
        let version = self.published().cluster().version;
        version.ok_or(DowngradeError::VersionUnknown.into())
    }

    async fn set_downgrade(&self, target: Option<Version>) -> Result<(), Error> {
        let request = downgrade_request(target);
        self.propose(request).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_the_server_version_agree() {
        assert_eq!(SERVER_VERSION.to_string(), ETCD_VERSION);
    }

    #[test]
    fn only_versions_3_5_to_3_7_can_be_held() {
        for (text, held) in [("3.5", 5), ("3.6", 6), ("3.7", 7)] {
            assert_eq!(parse_held_version(text), Ok(Version::new(3, held, 0)));
        }
        for bad in ["3.4", "3.8", "3", "3.5.1", "v3.5", "x"] {
            assert!(parse_held_version(bad).is_err(), "{bad}");
        }
    }
}
