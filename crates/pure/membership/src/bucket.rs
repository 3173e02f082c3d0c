//! Keys and values of the database buckets `members`, `members_removed` and `cluster`.

use ferrite_proto::MemberId;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::gojson;
use crate::id::parse_id;
use crate::member::Member;
use crate::version::{DowngradeInfo, Version};

/// Bucket of the members.
pub const MEMBERS: &str = "members";
/// Bucket of the removed member IDs.
pub const MEMBERS_REMOVED: &str = "members_removed";
/// Bucket of the cluster version and the downgrade.
pub const CLUSTER: &str = "cluster";
/// Key of the cluster version.
pub const CLUSTER_VERSION_KEY: &str = "clusterVersion";
/// Key of the downgrade.
pub const DOWNGRADE_KEY: &str = "downgrade";
/// Start of the key of a refused voter.
const REFUSED_PREFIX: &[u8] = b"refusedVoter/";
/// Value of a removed ID without a successor.
const REMOVED_VALUE: &str = "removed";

/// Key of a member, in `members` and in `members_removed`.
pub fn member_key(id: MemberId) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}

/// Key of a refused voter, in `cluster`. etcd does not read it.
pub fn refused_key(id: MemberId) -> Vec<u8> {
    [REFUSED_PREFIX, &member_key(id)].concat()
}

/// Value of a member.
pub fn member_value(member: &Member) -> Vec<u8> {
    member.to_json().into_bytes()
}

/// Value of a removed ID. etcd does not read it.
pub fn removed_value(successor: Option<&Member>) -> Vec<u8> {
    successor.map_or_else(|| REMOVED_VALUE.into(), member_value)
}

/// Value of the cluster version.
pub fn version_value(version: Version) -> Vec<u8> {
    version.to_string().into_bytes()
}

/// Value of the downgrade.
pub fn downgrade_value(downgrade: &DowngradeInfo) -> Vec<u8> {
    gojson::to_string(downgrade).into_bytes()
}

fn key_id(bucket: &'static str, key: &[u8]) -> Result<MemberId, Error> {
    std::str::from_utf8(key)
        .ok()
        .and_then(parse_id)
        .ok_or_else(|| Error::BadKey {
            bucket,
            key: String::from_utf8_lossy(key).into_owned(),
        })
}

fn malformed(bucket: &str, key: &[u8], detail: &dyn std::fmt::Display) -> Error {
    Error::Malformed {
        place: format!("bucket {bucket}, key {:?}", String::from_utf8_lossy(key)),
        detail: detail.to_string(),
    }
}

/// Decodes a key and value of `members`.
pub fn decode_member(key: &[u8], value: &[u8]) -> Result<Member, Error> {
    let id = key_id(MEMBERS, key)?;
    let member = Member::from_json(value).map_err(|error| malformed(MEMBERS, key, &error))?;
    // The key takes precedence. The IDs differ only in a damaged file.
    if member.id != id && member.id != MemberId::NONE {
        return Err(malformed(
            MEMBERS,
            key,
            &format!("the value describes member {:x}", member.id),
        ));
    }
    Ok(Member { id, ..member })
}

/// Decodes a key of `members_removed`.
pub fn decode_removed(key: &[u8]) -> Result<MemberId, Error> {
    key_id(MEMBERS_REMOVED, key)
}

/// Fills a cluster from scans of the three buckets. Its ID stays unchanged.
pub fn load<'a>(
    cluster: &mut Cluster,
    members: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    removed: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    attributes: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<(), Error> {
    let mut loaded = Cluster {
        id: cluster.id,
        max_learners: cluster.max_learners,
        ..Cluster::default()
    };
    for (key, value) in members {
        let member = decode_member(key, value)?;
        loaded.members.insert(member.id, member);
    }
    for (key, value) in removed {
        let id = decode_removed(key)?;
        loaded.removed.insert(id);
        if let Ok(successor) = Member::from_json(value) {
            loaded.successors.insert(id, successor);
        }
    }
    for (key, value) in attributes {
        if key == CLUSTER_VERSION_KEY.as_bytes() {
            let text =
                std::str::from_utf8(value).map_err(|error| malformed(CLUSTER, key, &error))?;
            loaded.version = Some(
                text.parse()
                    .map_err(|error| malformed(CLUSTER, key, &error))?,
            );
        } else if key == DOWNGRADE_KEY.as_bytes() {
            let downgrade: DowngradeInfo =
                serde_json::from_slice(value).map_err(|error| malformed(CLUSTER, key, &error))?;
            if downgrade.enabled {
                downgrade
                    .target_version
                    .parse::<Version>()
                    .map_err(|error| malformed(CLUSTER, key, &error))?;
            }
            loaded.downgrade = Some(downgrade);
        } else if let Some(id) = key.strip_prefix(REFUSED_PREFIX) {
            loaded.refused_voters.insert(key_id(CLUSTER, id)?);
        }
    }
    *cluster = loaded;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ClusterId;

    #[test]
    fn membership_buckets_have_etcds_bytes_and_round_trip() {
        let member = Member {
            id: MemberId(0xabc),
            peer_urls: vec!["http://a:1".into()],
            name: "a".into(),
            ..Member::default()
        };
        assert_eq!(member_key(MemberId(0xabc)), b"abc");
        let downgrade = DowngradeInfo {
            target_version: "3.6.0".into(),
            enabled: true,
        };
        assert_eq!(
            downgrade_value(&downgrade),
            br#"{"target-version":"3.6.0","enabled":true}"#
        );
        let mut cluster = Cluster {
            id: ClusterId(9),
            ..Cluster::default()
        };
        load(
            &mut cluster,
            [(&b"abc"[..], &member_value(&member)[..])],
            [(&b"def"[..], &b"removed"[..])],
            [
                (&b"clusterVersion"[..], &b"3.7.0"[..]),
                (&b"downgrade"[..], &downgrade_value(&downgrade)[..]),
            ],
        )
        .expect("loads");
        assert_eq!(cluster.id, ClusterId(9));
        assert_eq!(cluster.member(MemberId(0xabc)), Some(&member));
        assert!(cluster.is_removed(MemberId(0xdef)));
        assert_eq!(cluster.version, Some(Version::new(3, 7, 0)));
        assert_eq!(cluster.downgrade, Some(downgrade));
    }

    #[test]
    fn a_removed_id_is_loaded_with_its_successor() {
        let successor = Member {
            id: MemberId(0xabc),
            ..Member::default()
        };
        let values = [None, Some(&successor)].map(removed_value);
        let mut cluster = Cluster::default();
        let removed = [(&b"1"[..], &values[0][..]), (b"2", &values[1])];
        load(&mut cluster, [], removed, []).expect("loads");
        assert_eq!(cluster.removed, [1, 2].map(MemberId).into());
        assert_eq!(cluster.successors, [(MemberId(2), successor)].into());
    }

    #[test]
    fn damaged_membership_records_are_reported_and_change_nothing() {
        let mut cluster = Cluster {
            id: ClusterId(9),
            ..Cluster::default()
        };
        let before = cluster.clone();
        assert!(matches!(
            load(&mut cluster, [(&b"zz"[..], &b"{}"[..])], [], []),
            Err(Error::BadKey { .. })
        ));
        assert!(matches!(
            load(&mut cluster, [(&b"a"[..], &b"{"[..])], [], []),
            Err(Error::Malformed { .. })
        ));
        assert!(matches!(
            load(&mut cluster, [(&b"a"[..], &b"{\"id\":11}"[..])], [], []),
            Err(Error::Malformed { .. })
        ));
        assert!(load(&mut cluster, [], [], [(&b"clusterVersion"[..], &b"3"[..])]).is_err());
        assert_eq!(cluster, before);
    }
}
