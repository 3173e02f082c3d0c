//! The steps of a sequence.

use std::fmt;

use ferrite_client::pb;
use ferrite_proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest};
use ferrite_proto::v3lockpb::{LockRequest, UnlockRequest};

use crate::revision::{RevisionAnchors, words};

/// Number of clients. With authentication, the last one is the user root.
pub(crate) const CLIENTS: usize = 4;

/// The client that is root if authentication is enabled.
pub(crate) const ROOT: usize = CLIENTS - 1;

/// Root's password, in every sequence.
pub(crate) const ROOT_PASSWORD: &str = "r00t";

/// The port in the peer URLs of members that are never started. No process listens on it.
pub(crate) const UNUSED_PORT: &str = ":9";

/// A request of one client.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// The client that sends it.
    pub client: usize,
    /// The request.
    pub call: Call,
}

/// The token that a client sends with its next calls.
#[derive(Debug, Clone, PartialEq)]
pub enum Token {
    /// No token.
    None,
    /// The last token that the client received.
    Own,
    /// The last token that another client received.
    Of(usize),
    /// This text.
    Text(String),
}

/// A reference to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberRef {
    /// The server itself.
    Own,
    /// The member with this peer URL, if there is one.
    At(String),
    /// The member with this ID.
    Id(u64),
}

/// The leader key that a candidate sends.
#[derive(Debug, Clone, PartialEq)]
pub enum LeaderKeyChoice {
    /// No leader key.
    None,
    /// The key from the client's last campaign. Without one, nothing is sent.
    Own,
    /// The same with another revision.
    Stale,
    /// A key that no client received.
    Forged(LeaderKey),
}

/// A request, or an action of a client between requests.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)] // the names are those of the calls
pub enum Call {
    Range(pb::RangeRequest),
    /// A streamed range. Versions of etcd without `RangeStream` return a plain range (KV-12).
    Streamed(pb::RangeRequest),
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),

    Grant(pb::LeaseGrantRequest),
    /// A lease with a short TTL or an unusual ID. It is revoked at once.
    GrantForAMoment(pb::LeaseGrantRequest),
    Revoke(pb::LeaseRevokeRequest),
    TimeToLive(pb::LeaseTimeToLiveRequest),
    Leases,
    KeepAlive(pb::LeaseKeepAliveRequest),

    /// Creates a watcher. The first one on a stream opens it.
    Watch {
        stream: usize,
        create: pb::WatchCreateRequest,
    },
    CancelWatch {
        stream: usize,
        watch_id: i64,
    },
    /// Requests progress on a stream, if both versions respond.
    Progress {
        stream: usize,
    },
    CloseStream {
        stream: usize,
    },
    /// Waits for the output of all watchers and compares it.
    Sync,

    /// A lock that may have to wait. The sequence continues meanwhile.
    Lock(LockRequest),
    Unlock(UnlockRequest),
    Campaign(CampaignRequest),
    Proclaim {
        claim: LeaderKeyChoice,
        value: bytes::Bytes,
    },
    Resign(LeaderKeyChoice),
    Leader(LeaderRequest),
    /// The first response for an observer, if there is a leader.
    Observe(LeaderRequest),
    /// Aborts the call that has waited longest.
    GiveUp,

    Members(pb::MemberListRequest),
    MemberAdd(pb::MemberAddRequest),
    MemberRemove(MemberRef),
    MemberUpdate {
        whom: MemberRef,
        peer_urls: Vec<String>,
    },
    MemberPromote(MemberRef),
    MoveLeader(MemberRef),
    Defragment,
    Status,
    HashKv(pb::HashKvRequest),
    Alarm(pb::AlarmRequest),

    Token(Token),
    /// A range with a token that has not been issued yet. Both servers wait until the client's time limit.
    RangeWithFutureToken(pb::RangeRequest),
    AuthEnable,
    AuthDisable,
    AuthStatus,
    Authenticate(pb::AuthenticateRequest),
    UserAdd(pb::AuthUserAddRequest),
    UserGet(pb::AuthUserGetRequest),
    UserList,
    UserDelete(pb::AuthUserDeleteRequest),
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    RoleAdd(pb::AuthRoleAddRequest),
    RoleGet(pb::AuthRoleGetRequest),
    RoleList,
    RoleDelete(pb::AuthRoleDeleteRequest),
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
}

impl Call {
    /// Returns the call with its placeholders replaced.
    pub(crate) fn resolve(&self, anchors: &RevisionAnchors) -> Call {
        let mut call = self.clone();
        match &mut call {
            Call::Range(request) | Call::Streamed(request) => anchors.range(request),
            Call::Txn(request) => anchors.txn(request),
            Call::Compact(request) => anchors.plain(&mut request.revision),
            Call::HashKv(request) => anchors.plain(&mut request.revision),
            Call::Watch { create, .. } => anchors.plain(&mut create.start_revision),
            _ => {}
        }
        call
    }

    /// Whether a waiting call may be granted after this one. A campaign that fails can delete a key that was there before it.
    pub(crate) fn may_end_a_wait(&self) -> bool {
        !matches!(
            self,
            Self::Lock(_)
                | Self::Proclaim { .. }
                | Self::Leader(_)
                | Self::Observe(_)
                | Self::Grant(_)
                | Self::Put(_)
        )
    }

    /// Whether the call may leave users, roles or tokens.
    pub(crate) fn is_about_users(&self) -> bool {
        matches!(
            self,
            Self::Token(_)
                | Self::AuthEnable
                | Self::AuthDisable
                | Self::Authenticate(_)
                | Self::UserAdd(_)
                | Self::RoleAdd(_)
        )
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = anchored(&short(&terse(&format!("{:?}", self.call))));
        write!(f, "client {}: {shown}", self.client)
    }
}

/// Shortens long repetitions in the text.
fn short(text: &str) -> String {
    const REPEATED_MAX: usize = 20;
    let mut shown = String::new();
    for run in text
        .replace("\\xff", "\u{ff}")
        .chars()
        .collect::<Vec<_>>()
        .chunk_by(|a, b| a == b)
    {
        let Some(&one) = run.first() else { continue };
        let one = match one {
            '\u{ff}' => "\\xff".to_owned(),
            other => other.to_string(),
        };
        if run.len() > REPEATED_MAX {
            shown.push_str(&format!("{one}…({} times)", run.len()));
        } else {
            shown.push_str(&one.repeat(run.len()));
        }
    }
    shown
}

/// Describes placeholders for revisions in the text.
fn anchored(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for piece in text.split_inclusive(|c: char| !c.is_ascii_digit()) {
        let digits = piece.trim_end_matches(|c: char| !c.is_ascii_digit());
        match digits.parse().ok().and_then(words) {
            Some(words) => {
                shown.push_str(&words);
                shown.push_str(&piece[digits.len()..]);
            }
            None => shown.push_str(piece),
        }
    }
    shown
}

/// The debug format without fields that have their default value.
pub(crate) fn terse(debug: &str) -> String {
    const DEFAULTS: [&str; 7] = ["0", "b\"\"", "\"\"", "false", "None", "[]", "None(None)"];
    let mut shown = String::with_capacity(debug.len());
    let mut rest = debug;
    while let Some(at) = rest.find(": ") {
        let (before, after) = (&rest[..at], &rest[at + 2..]);
        let name_from = before
            .rfind(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .map_or(0, |at| at + 1);
        let default = DEFAULTS.iter().find(|default| {
            after
                .strip_prefix(**default)
                .is_some_and(|next| next.starts_with(", ") || next.starts_with(" }"))
        });
        match default {
            Some(default) => {
                shown.push_str(&before[..name_from]);
                let next = &after[default.len()..];
                rest = next.strip_prefix(", ").unwrap_or(next);
            }
            None => {
                shown.push_str(before);
                shown.push_str(": ");
                rest = after;
            }
        }
    }
    shown.push_str(rest);
    shown
        .replace(",  }", " }")
        .replace("{  }", "{}")
        .replace("request: Some(", "(")
        .replace("response: Some(", "(")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_omit_default_fields() {
        let step = Step {
            client: 1,
            call: Call::Range(pb::RangeRequest {
                key: "a".into(),
                limit: 2,
                revision: crate::revision::now(-3),
                ..Default::default()
            }),
        };
        assert_eq!(
            step.to_string(),
            "client 1: Range(RangeRequest { key: b\"a\", limit: 2, revision: now-3, sort_target: Key })"
        );
    }
}
