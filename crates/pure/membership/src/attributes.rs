//! The normal entries of the log that change the membership: a member's name and client URLs, the version, and a downgrade.

use ferrite_proto::membershippb::{
    ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use prost::Message;

use crate::cluster::Cluster;
use crate::v2request::{V2Request, decode_v2_request};
use crate::version::DowngradeInfo;

/// The fields of an `InternalRaftRequest` that matter here. Decoding skips the others without a copy.
#[derive(PartialEq, Message)]
struct Request {
    #[prost(message, optional, tag = "1300")]
    version: Option<ClusterVersionSetRequest>,
    #[prost(message, optional, tag = "1301")]
    member: Option<ClusterMemberAttrSetRequest>,
    #[prost(message, optional, tag = "1302")]
    downgrade: Option<DowngradeInfoSetRequest>,
}

/// Whether a normal entry with this data changes the membership.
pub fn are_set_by(data: &[u8]) -> bool {
    Request::decode(data).is_ok_and(|it| it != Request::default())
        || matches!(
            decode_v2_request(data),
            Some(V2Request::SetAttributes { .. } | V2Request::SetVersion(_))
        )
}

/// Applies the data of a normal entry to a membership that has no database.
pub fn apply(cluster: &mut Cluster, data: &[u8]) {
    let request = Request::decode(data).unwrap_or_default();
    if let Some(set) = request.member {
        let attributes = set.member_attributes.unwrap_or_default();
        let _unknown =
            cluster.set_attributes(set.member_id, attributes.name, attributes.client_urls);
    } else if let Some(set) = request.version {
        cluster.version = set.ver.parse().ok().or(cluster.version);
    } else if let Some(set) = request.downgrade {
        cluster.set_downgrade(DowngradeInfo {
            enabled: set.enabled,
            target_version: set.ver,
        });
    } else {
        match decode_v2_request(data) {
            Some(V2Request::SetAttributes {
                id,
                name,
                client_urls,
            }) => {
                let _unknown = cluster.set_attributes(id, name, client_urls);
            }
            Some(V2Request::SetVersion(version)) => cluster.set_version(version),
            _ => {}
        }
    }
}
