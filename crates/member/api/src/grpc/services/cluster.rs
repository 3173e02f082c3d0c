//! `etcdserverpb.Cluster`. Response headers have revision 0, as in etcd.

use std::io::ErrorKind;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use ferrite_membership::{Member as ClusterMember, Version, member_id};
use ferrite_net::url::check_peer_url;
use ferrite_node::{Error, Node};
use ferrite_peer::{FetchError, HttpReply, Purpose};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::cluster_server::Cluster;
use ferrite_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use tonic::{Request, Response, Status};

use super::LocalMember;
use crate::grpc::credentials::Caller;
use crate::grpc::status;
use ferrite_settings::urls::parse_url_list;
use ferrite_telemetry::call_record::CallRecord;

/// Implements `etcdserverpb.Cluster`.
#[derive(Clone)]
pub struct ClusterService {
    pub(crate) member: LocalMember,
}

/// Parses and sorts the peer URLs of a request.
fn peer_urls(given: &[String], version: Option<Version>) -> Result<Vec<String>, Status> {
    let urls = parse_url_list(given.iter().map(String::as_str)).map_err(|_| status::bad_urls())?;
    let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
    are_valid(&urls, version)
        .then_some(urls)
        .ok_or_else(status::bad_urls)
}

/// Whether a member of etcd can apply a change with these peer URLs, in a cluster of this version.
fn are_valid(urls: &[String], version: Option<Version>) -> bool {
    // etcd 3.5.1 wants `host:port` for a socket too.
    let is_old = version.is_some_and(|it| it < Version::new(3, 6, 0));
    let has_port = |url: &str| {
        let (_, rest) = url.split_once(':').unwrap_or_default();
        check_peer_url(&format!("http:{rest}")).is_ok()
    };
    // etcd's prober panics at a space around a URL, which its check ignores.
    let is_valid = |url: &String| {
        url.trim() == url && check_peer_url(url).is_ok() && (!is_old || has_port(url))
    };
    !urls.is_empty() && urls.iter().all(is_valid)
}

fn unix_seconds() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

fn refused(error: &Error) -> Status {
    status::status(error)
}

impl ClusterService {
    /// Promotes a learner on this member if it is the leader, otherwise asks the leader.
    ///
    /// An attempt without an answer may take effect at any time, and may be the reason for a later refusal. After one, the call
    /// therefore succeeds or times out.
    async fn promote(&self, id: u64, caller: &Caller) -> Result<Vec<Member>, Status> {
        let node = &self.member.node;
        let deadline = tokio::time::Instant::now() + node.config().request_timeout();
        let votes = || (node.published().cluster().voters()).any(|it| it.id == MemberId(id));
        let takes_effect = async || {
            while !votes() {
                tokio::time::sleep(node.config().tick).await;
            }
            let cluster = node.published().cluster();
            Ok(cluster.members.values().map(Member::from).collect())
        };
        let (has_voted_before, mut may_take_effect) = (votes(), false);
        while tokio::time::Instant::now() < deadline {
            let attempt = tokio::select! {
                biased;
                members = takes_effect(), if may_take_effect => return members,
                attempt = try_to_promote(node, id, caller) => attempt,
            };
            match attempt {
                Attempt::Answered(answer) if answer.is_ok() || !may_take_effect => return answer,
                Attempt::Unanswered => may_take_effect = !has_voted_before,
                Attempt::Answered(_) | Attempt::Unsent => {}
            }
            tokio::time::sleep(node.config().tick).await;
        }
        Err(refused(&match node.status().leader() {
            MemberId::NONE if !may_take_effect => Error::NoLeader,
            _ => Error::Timeout,
        }))
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        if request.get_ref().linearizable {
            self.member
                .node
                .linearizable()
                .await
                .map_err(|error| status::status(&error))?;
        }
        self.member.require_user(&Caller::of(&request)).await?;
        let cluster = self.member.node.published().cluster();
        Ok(Response::new(MemberListResponse {
            header: Some(self.member.header(0)),
            members: cluster.members.values().map(Member::from).collect(),
        }))
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        let request = request.into_inner();
        caller
            .record()
            .audit(|entry| entry.text("peerURLs", &request.peer_urls.join(",")));
        let version = self.member.node.published().cluster().version;
        let peer_urls = peer_urls(&request.peer_urls, version)?;
        self.member.require_admin(&caller).await?;
        let id = member_id(&peer_urls, "", Some(unix_seconds()));
        let member = ClusterMember {
            id,
            peer_urls,
            is_learner: request.is_learner,
            ..ClusterMember::default()
        };
        caller.record().audit(|entry| entry.id("member", id.0));
        let shown = Member::from(&member);
        let members = self
            .member
            .node
            .add_member(member)
            .await
            .map_err(|error| refused(&error))?;
        Ok(Response::new(MemberAddResponse {
            header: Some(self.member.header(0)),
            member: Some(shown),
            members,
        }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        CallRecord::of(&request).audit(|entry| entry.id("member", request.get_ref().id));
        self.member.admit(request.metadata(), false)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        let members = self
            .member
            .node
            .remove_member(MemberId(request.get_ref().id))
            .await
            .map_err(|error| refused(&error))?;
        Ok(Response::new(MemberRemoveResponse {
            header: Some(self.member.header(0)),
            members,
        }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        CallRecord::of(&request).audit(|entry| {
            entry.id("member", request.get_ref().id);
            entry.text("peerURLs", &request.get_ref().peer_urls.join(","));
        });
        self.member.admit(request.metadata(), false)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        let request = request.into_inner();
        let peer_urls = Vec::from_iter(request.peer_urls.iter().map(|it| it.trim().to_owned()));
        let cluster = self.member.node.published().cluster();
        if !are_valid(&peer_urls, cluster.version) {
            return Err(match cluster.member(MemberId(request.id)) {
                Some(_) => status::bad_urls(),
                None => refused(&membership(ferrite_membership::Error::IdNotFound)),
            });
        }
        let members = self
            .member
            .node
            .update_member(MemberId(request.id), peer_urls)
            .await
            .map_err(|error| refused(&error))?;
        Ok(Response::new(MemberUpdateResponse {
            header: Some(self.member.header(0)),
            members,
        }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        CallRecord::of(&request).audit(|entry| entry.id("member", request.get_ref().id));
        self.member.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        self.member.require_admin(&caller).await?;
        let members = self.promote(request.get_ref().id, &caller).await?;
        Ok(Response::new(MemberPromoteResponse {
            header: Some(self.member.header(0)),
            members,
        }))
    }
}

/// How one attempt to promote a learner has ended.
enum Attempt {
    Answered(Result<Vec<Member>, Status>),
    /// The leader may have got the request, and has sent no usable response.
    Unanswered,
    Unsent,
}

async fn try_to_promote(node: &Node, id: u64, caller: &Caller) -> Attempt {
    match node.promote_member(MemberId(id)).await {
        Err(Error::NotLeader) => {}
        answer => return Attempt::Answered(answer.map_err(|error| refused(&error))),
    }
    let leader = node.status().leader();
    if [MemberId::NONE, node.member_id()].contains(&leader) {
        return Attempt::Unsent;
    }
    let path = format!("/members/promote/{id}");
    let token = caller.token().and_then(|token| token.parse().ok());
    let cluster = format!("{:x}", node.cluster_id());
    let parse = move |reply: &HttpReply| answer_in(reply, &cluster);
    let answer = node.forward(leader, Purpose::Other, &path, Bytes::new(), token, parse);
    match answer.await {
        Ok(answer) => Attempt::Answered(answer),
        Err(FetchError::Dial(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            Attempt::Unsent
        }
        Err(_) => Attempt::Unanswered,
    }
}

/// The leader's answer to a promotion. Its responses name its `cluster`, unlike those of a proxy.
fn answer_in(reply: &HttpReply, cluster: &str) -> Option<Result<Vec<Member>, Status>> {
    if reply.headers.get("X-Etcd-Cluster-ID")? != cluster {
        return None;
    }
    let text = String::from_utf8_lossy(&reply.body);
    let error = match reply.status.as_u16() {
        200 => {
            let members: Vec<ClusterMember> = serde_json::from_slice(&reply.body).ok()?;
            return Some(Ok(members.iter().map(Member::from).collect()));
        }
        404 => membership(ferrite_membership::Error::IdNotFound),
        412 if text.contains("in sync") => Error::LearnerNotReady,
        412 => membership(ferrite_membership::Error::MemberNotLearner),
        408 => Error::Timeout,
        _ => return None,
    };
    Some(Err(refused(&error)))
}

fn membership(error: ferrite_membership::Error) -> Error {
    Error::Apply(ferrite_apply::ApplyError::Membership(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_url_is_validated_like_a_flag_value() {
        let read = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            peer_urls(&urls, None).ok()
        };
        let two = ["http://a:1".to_owned(), "http://b:2".to_owned()];
        assert_eq!(read(&["http://b:2", "HTTP://a:1"]), Some(two.to_vec()));
        for bad in [
            "http://a:1/",
            "http://a:1,http://b:2",
            "",
            "a:1",
            "unix://a:1 #b",
        ] {
            assert_eq!(read(&[bad]), None, "{bad}");
        }
        assert_eq!(read(&[]), None);
    }

    #[test]
    fn a_socket_needs_a_port_while_a_member_may_be_etcd_3_5() {
        let is_valid =
            |url: &str, minor| are_valid(&[url.to_owned()], Some(Version::new(3, minor, 0)));
        assert!(is_valid("unix:///run/m:1", 6) && is_valid("unix://m:1", 5));
        assert!(!is_valid("unix:///run/m:1", 5));
    }
}
