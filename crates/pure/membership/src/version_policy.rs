//! Rules for changes of the cluster version, and for the servers that may belong to a cluster.
//!
//! A cluster version has no patch number. It rises to the lowest version of the members. When a downgrade is enabled,
//! it falls by one minor version; then the members' servers are replaced one by one.

use crate::cluster::Cluster;
use crate::version::{DowngradeInfo, Version};

/// The cluster version until every member's version is known.
pub const INITIAL_CLUSTER_VERSION: Version = Version::new(3, 0, 0);
/// From this version on, the database contains its storage version.
pub const STORAGE_VERSION_SINCE: Version = Version::new(3, 6, 0);
/// The storage version of a database that does not contain one.
pub const STORAGE_VERSION_DEFAULT: Version = Version::new(3, 5, 0);

/// Why a downgrade is refused. The messages are etcd's, without its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DowngradeError {
    /// The target is not a version.
    #[error("wrong downgrade target version format")]
    WrongFormat,
    /// The target is not one minor version below the cluster version.
    #[error("invalid downgrade target version")]
    InvalidTarget,
    /// The cluster version is not set yet.
    #[error("cluster version not found during downgrade")]
    VersionUnknown,
    /// Another downgrade is in progress.
    #[error("cluster has a downgrade job in progress")]
    InProgress,
    /// No downgrade is in progress.
    #[error("no inflight downgrade job")]
    NotInProgress,
}

/// An enabled downgrade that cannot complete and must be cancelled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster cannot go down to {target:?}: it has version {cluster}, its members {lowest} or newer; cancel the downgrade"
)]
pub struct StuckDowngrade {
    /// The target, as requested.
    pub target: String,
    /// The cluster version.
    pub cluster: Version,
    /// The lowest version of a member.
    pub lowest: Version,
}

/// The server is older than the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid downgrade; server version is lower than determined cluster version: this is {own}, the cluster has {cluster}. Start this member with a program of at least that version, or downgrade the cluster first"
)]
pub struct ServerTooOld {
    /// The version of this server.
    pub own: Version,
    /// The cluster version.
    pub cluster: Version,
}

/// A storage version that this server does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("version \"{0}\" is not supported")]
pub struct UnsupportedStorage(pub Version);

/// Parses the target of a downgrade: `3.6` or `3.6.z`.
///
/// # Errors
/// [`DowngradeError::WrongFormat`].
pub fn parse_target(text: &str) -> Result<Version, DowngradeError> {
    text.parse::<Version>()
        .or_else(|_| format!("{text}.0").parse())
        .map(Version::without_patch)
        .map_err(|_| DowngradeError::WrongFormat)
}

/// Checks whether a downgrade to `target` may start.
///
/// # Errors
/// [`DowngradeError`]. An invalid target is reported before a downgrade in progress.
pub fn check_downgrade(cluster: &Cluster, target: Version) -> Result<(), DowngradeError> {
    let Some(version) = cluster.version else {
        return Err(DowngradeError::VersionUnknown);
    };
    if version.downgrade_target() != Some(target) {
        return Err(DowngradeError::InvalidTarget);
    }
    match active_downgrade(cluster) {
        Some(_) => Err(DowngradeError::InProgress),
        None => Ok(()),
    }
}

/// The downgrade in progress, if there is one.
pub fn active_downgrade(cluster: &Cluster) -> Option<&DowngradeInfo> {
    cluster.downgrade.as_ref().filter(|info| info.enabled)
}

/// The next cluster version; `None` if it stays unchanged. `lowest` is the lowest version of all members' servers, or
/// `None` if one is unknown.
///
/// # Errors
/// [`StuckDowngrade`].
pub fn next_cluster_version(
    cluster: &Cluster,
    lowest: Option<Version>,
) -> Result<Option<Version>, StuckDowngrade> {
    let lowest = lowest.map(Version::without_patch);
    let Some(now) = cluster.version else {
        return Ok(Some(lowest.unwrap_or(INITIAL_CLUSTER_VERSION)));
    };
    let Some(lowest) = lowest else {
        return Ok(None);
    };
    if let Some(info) = active_downgrade(cluster) {
        let target = info.target_version.parse::<Version>().ok();
        if target == Some(now) {
            return Ok(None);
        }
        if target.is_none()
            || now.downgrade_target() != target
            || lowest.downgrade_target() != target
        {
            return Err(StuckDowngrade {
                target: info.target_version.clone(),
                cluster: now,
                lowest,
            });
        }
        return Ok(target);
    }
    let rises = now < lowest && now.major == lowest.major;
    Ok(rises.then_some(lowest))
}

/// The version that this server reports to the leader: its own, or the version to hold, because the cluster version
/// never exceeds the lowest one reported. If the cluster is already above the held version, the cluster version is
/// reported.
pub fn advertised_version(
    own: Version,
    held: Option<Version>,
    cluster: Option<Version>,
) -> Version {
    match held {
        Some(held) if held < own.without_patch() => match cluster {
            Some(cluster) if cluster > held => cluster.min(own),
            _ => held,
        },
        _ => own,
    }
}

/// Whether the servers of all members have the target version of the downgrade. `None` stands for a member with an
/// unknown version.
pub fn is_downgraded(target: &str, members: impl IntoIterator<Item = Option<Version>>) -> bool {
    let Ok(target) = target.parse::<Version>() else {
        return false;
    };
    members
        .into_iter()
        .all(|version| version.map(Version::without_patch) == Some(target.without_patch()))
}

/// Checks whether a server of version `own` may belong to a cluster of this version.
///
/// # Errors
/// [`ServerTooOld`].
pub fn check_program(own: Version, cluster: Version) -> Result<(), ServerTooOld> {
    if own.without_patch() < cluster {
        Err(ServerTooOld { own, cluster })
    } else {
        Ok(())
    }
}

/// Whether a server of version `own` can join: at least one member reports a cluster version, and every reported one
/// is compatible. During a downgrade only servers of the target version are.
pub fn is_compatible_with_cluster(own: Version, downgrading: bool, clusters: &[Version]) -> bool {
    let own = own.without_patch();
    let (least, most) = if downgrading {
        let above = Version::new(own.major, own.minor + 1, 0);
        (above, above)
    } else {
        (INITIAL_CLUSTER_VERSION, own)
    };
    !clusters.is_empty()
        && clusters
            .iter()
            .all(|version| (least..=most).contains(version))
}

/// The storage version to which a database of version `stored` must change in a cluster of this version; `None` if it
/// is current.
///
/// # Errors
/// [`UnsupportedStorage`], also if the cluster is older than any known storage version.
pub fn next_storage_version(
    own: Version,
    stored: Version,
    cluster: Version,
) -> Result<Option<Version>, UnsupportedStorage> {
    let (stored, cluster) = (stored.without_patch(), cluster.without_patch());
    if stored == cluster {
        return Ok(None);
    }
    let known = STORAGE_VERSION_DEFAULT..=own.without_patch();
    for version in [stored, cluster] {
        if !known.contains(&version) {
            return Err(UnsupportedStorage(version));
        }
    }
    Ok(Some(cluster))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn v(minor: u64) -> Version {
        Version::new(3, minor, 0)
    }

    fn cluster(minor: u64, downgrade: Option<&str>) -> Cluster {
        Cluster {
            version: Some(v(minor)),
            downgrade: downgrade.map(|target| DowngradeInfo {
                target_version: target.into(),
                enabled: true,
            }),
            ..Cluster::default()
        }
    }

    #[test]
    fn downgrade_targets_are_parsed_as_in_etcd() {
        assert_eq!(parse_target("3.6"), Ok(v(6)));
        assert_eq!(parse_target("3.6.9"), Ok(v(6)));
        assert_eq!(parse_target("3.6.0-rc.1"), Ok(v(6)));
        for bad in ["", "3", "v3.6", "3.6.1.2", "3.x"] {
            assert_eq!(parse_target(bad), Err(DowngradeError::WrongFormat), "{bad}");
        }
    }

    #[test]
    fn a_downgrade_goes_one_minor_version_and_one_at_a_time() {
        let check = |cluster: &Cluster, minor| check_downgrade(cluster, v(minor));
        assert_eq!(check(&cluster(7, None), 6), Ok(()));
        for minor in [5, 7, 8] {
            let refused = Err(DowngradeError::InvalidTarget);
            assert_eq!(check(&cluster(7, None), minor), refused);
            assert_eq!(check(&cluster(7, Some("3.6.0")), minor), refused);
        }
        let running = Err(DowngradeError::InProgress);
        assert_eq!(check(&cluster(7, Some("3.6.0")), 6), running);
        let unknown = Err(DowngradeError::VersionUnknown);
        assert_eq!(check(&Cluster::default(), 6), unknown);
    }

    #[test]
    fn the_clusters_version_follows_its_members_and_a_downgrade() {
        let next = |cluster: &Cluster, lowest| next_cluster_version(cluster, lowest);
        assert_eq!(
            next(&Cluster::default(), None),
            Ok(Some(INITIAL_CLUSTER_VERSION))
        );
        let program = Version::new(3, 7, 4);
        assert_eq!(next(&Cluster::default(), Some(program)), Ok(Some(v(7))));
        assert_eq!(next(&cluster(0, None), Some(program)), Ok(Some(v(7))));
        assert_eq!(next(&cluster(7, None), Some(program)), Ok(None));
        assert_eq!(next(&cluster(7, None), Some(v(5))), Ok(None));
        assert_eq!(next(&cluster(6, None), None), Ok(None));
        // A downgrade lowers the cluster version while the members still run the newer server, and keeps it there.
        let down = Some("3.6.0");
        assert_eq!(next(&cluster(7, down), Some(program)), Ok(Some(v(6))));
        assert_eq!(next(&cluster(6, down), Some(program)), Ok(None));
        assert_eq!(next(&cluster(6, None), Some(program)), Ok(Some(v(7))));
        assert!(next(&cluster(8, down), Some(v(8))).is_err());
        assert!(next(&cluster(7, down), Some(v(8))).is_err());
        assert!(next(&cluster(7, Some("x")), Some(v(7))).is_err());
    }

    #[test]
    fn a_held_version_is_reported_until_the_cluster_is_above_it() {
        let own = Version::new(3, 7, 4);
        assert_eq!(advertised_version(own, None, Some(v(5))), own);
        assert_eq!(advertised_version(own, Some(v(5)), None), v(5));
        assert_eq!(advertised_version(own, Some(v(5)), Some(v(0))), v(5));
        assert_eq!(advertised_version(own, Some(v(5)), Some(v(5))), v(5));
        assert_eq!(advertised_version(own, Some(v(5)), Some(v(6))), v(6));
        assert_eq!(advertised_version(own, Some(v(5)), Some(v(7))), v(7));
        assert_eq!(advertised_version(own, Some(v(7)), Some(v(5))), own);
        // A downgrade lowers the version step by step, and it stays there because no member reports more.
        let down = cluster(7, Some("3.6.0"));
        let given = advertised_version(own, Some(v(5)), down.version);
        assert_eq!(next_cluster_version(&down, Some(given)), Ok(Some(v(6))));
        let given = advertised_version(own, Some(v(5)), Some(v(6)));
        assert!(is_downgraded("3.6.0", [Some(given)]));
        assert_eq!(
            next_cluster_version(&cluster(6, None), Some(given)),
            Ok(None)
        );
    }

    #[test]
    fn a_downgrade_is_over_when_every_member_has_the_target() {
        let old = Some(Version::new(3, 6, 4));
        assert!(is_downgraded("3.6.0", [old, Some(v(6))]));
        assert!(!is_downgraded("3.6.0", [old, Some(v(7))]));
        assert!(!is_downgraded("3.6.0", [old, None]));
    }

    #[test]
    fn a_server_joins_only_compatible_cluster_versions() {
        let own = Version::new(3, 7, 4);
        assert!(is_compatible_with_cluster(own, false, &[v(5), v(7)]));
        assert!(!is_compatible_with_cluster(own, false, &[v(7), v(8)]));
        assert!(!is_compatible_with_cluster(own, false, &[]));
        assert!(is_compatible_with_cluster(own, true, &[v(8)]));
        assert!(!is_compatible_with_cluster(own, true, &[v(7)]));
        assert_eq!(check_program(own, v(7)), Ok(()));
        assert!(check_program(own, v(8)).is_err());
    }

    #[test]
    fn the_storage_version_follows_the_cluster_version() {
        let next = |stored, cluster| next_storage_version(v(7), v(stored), v(cluster));
        assert_eq!(next(5, 7), Ok(Some(v(7))));
        assert_eq!(next(7, 7), Ok(None));
        assert_eq!(next(7, 6), Ok(Some(v(6))));
        assert_eq!(next(6, 5), Ok(Some(v(5))));
        assert_eq!(next(5, 4), Err(UnsupportedStorage(v(4))));
        assert_eq!(next(8, 7), Err(UnsupportedStorage(v(8))));
    }
}
