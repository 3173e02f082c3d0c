//! Reads the state of members: their list, the status of one, its alarms, and whether it reaches a quorum.
//!
//! The callers choose the endpoints and the time limits, and judge the answers.

use ferrite_proto::WITNESS_SUFFIX;

use crate::error::ServerError;
use crate::{Client, Status, pb};

impl Client {
    /// Returns the status of the member that answers.
    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        let response = self.maintenance().status(pb::StatusRequest {}).await?;
        Ok(response.into_inner())
    }

    /// Returns the members, from a linearizable read.
    pub async fn members(&self) -> Result<Vec<pb::Member>, Status> {
        self.member_list(true).await
    }

    /// Returns the members that the answering member knows. This needs no quorum.
    pub async fn known_members(&self) -> Result<Vec<pb::Member>, Status> {
        self.member_list(false).await
    }

    async fn member_list(&self, linearizable: bool) -> Result<Vec<pb::Member>, Status> {
        let request = pb::MemberListRequest { linearizable };
        let response = self.cluster().member_list(request).await?;
        Ok(response.into_inner().members)
    }

    /// Returns the active alarms.
    pub async fn alarms(&self) -> Result<pb::AlarmResponse, Status> {
        let request = pb::AlarmRequest::default();
        Ok(self.maintenance().alarm(request).await?.into_inner())
    }

    /// Does a linearizable read, and returns the revision unless the read is denied. A denial also proves health, because it needs a
    /// quorum too.
    pub async fn read_health(&self) -> Result<Option<i64>, Status> {
        let request = pb::RangeRequest {
            key: "health".into(),
            ..Default::default()
        };
        match self.kv().range(request).await {
            Ok(response) => Ok(response.get_ref().header.map(|header| header.revision)),
            Err(status) if ServerError::PermissionDenied.is(&status) => Ok(None),
            Err(status) => Err(status),
        }
    }
}

/// The ID of the member that has sent this status; 0 if it names none.
pub fn member_id(status: &pb::StatusResponse) -> u64 {
    status.header.unwrap_or_default().member_id
}

/// Whether the member that has sent this status is the leader.
pub fn leads(status: &pb::StatusResponse) -> bool {
    status.leader != 0 && status.leader == member_id(status)
}

/// Whether this entry of the member list is a witness.
pub fn is_witness(member: &pb::Member) -> bool {
    ferrite_proto::is_witness(&member.name, &member.client_urls)
}

/// The member's `--name`.
pub fn plain_name(member: &pb::Member) -> &str {
    let plain = member.name.strip_suffix(WITNESS_SUFFIX);
    plain.filter(|_| is_witness(member)).unwrap_or(&member.name)
}
