//! The `json` format: the messages as Go's `encoding/json` writes them. Numbers are JSON numbers, bytes are base64,
//! and zero values are omitted. Fields have the order of the message definition.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ferrite_client::pb::{self, response_op::Response};
use ferrite_proto::authpb::Permission;
use ferrite_proto::mvccpb::{Event, KeyValue};

use super::{EndpointResponse, Health, Printer};
use crate::go_text::json_string;

/// A JSON object under construction.
struct Object(String);

impl Object {
    fn new() -> Self {
        Self("{".to_owned())
    }

    /// Adds a field, whose value `write` appends.
    fn field(mut self, name: &str, write: impl FnOnce(&mut String)) -> Self {
        let separator = if self.0.len() > 1 { "," } else { "" };
        self.0.extend([separator, "\"", name, "\":"]);
        write(&mut self.0);
        self
    }

    fn raw(self, name: &str, value: &str) -> Self {
        self.field(name, |out| out.push_str(value))
    }

    fn optional(self, name: &str, value: Option<String>) -> Self {
        match value {
            Some(value) => self.raw(name, &value),
            None => self,
        }
    }

    fn number<N: Default + PartialEq + std::fmt::Display>(self, name: &str, value: N) -> Self {
        if value == N::default() {
            return self;
        }
        self.raw(name, &value.to_string())
    }

    fn flag(self, name: &str, value: bool) -> Self {
        self.optional(name, value.then(|| value.to_string()))
    }

    fn text(self, name: &str, value: &str) -> Self {
        if value.is_empty() {
            return self;
        }
        self.raw(name, &json_string(value))
    }

    fn bytes(self, name: &str, value: &[u8]) -> Self {
        if value.is_empty() {
            return self;
        }
        self.field(name, |out| {
            out.push('"');
            STANDARD.encode_string(value, out);
            out.push('"');
        })
    }

    fn texts(self, name: &str, values: &[String]) -> Self {
        self.list(name, values, |v| json_string(v))
    }

    fn list<T>(self, name: &str, values: &[T], one: impl Fn(&T) -> String) -> Self {
        if values.is_empty() {
            return self;
        }
        self.field(name, |out| push_array(out, values, one))
    }

    fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

fn push_array<T>(out: &mut String, values: &[T], one: impl Fn(&T) -> String) {
    out.push('[');
    for (position, value) in values.iter().enumerate() {
        out.extend([if position > 0 { "," } else { "" }, &one(value)]);
    }
    out.push(']');
}

fn array<T>(values: &[T], one: impl Fn(&T) -> String) -> String {
    let mut out = String::new();
    push_array(&mut out, values, one);
    out
}

/// A JSON array. An empty one becomes `null`, like a nil slice in Go.
fn slice<T>(values: &[T], one: impl Fn(&T) -> String) -> String {
    if values.is_empty() {
        return "null".to_owned();
    }
    array(values, one)
}

/// Standard base64 with padding.
fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

fn header(header: &pb::ResponseHeader) -> String {
    under_header(Some(header)).end()
}

fn kv(kv: &KeyValue) -> String {
    Object::new()
        .bytes("key", &kv.key)
        .number("create_revision", kv.create_revision)
        .number("mod_revision", kv.mod_revision)
        .number("version", kv.version)
        .bytes("value", &kv.value)
        .number("lease", kv.lease)
        .end()
}

/// Starts an object whose first field is the header.
fn response(h: Option<&pb::ResponseHeader>) -> Object {
    Object::new().optional("header", h.map(header))
}

/// Starts an object with the fields of the header, as in the responses about leases.
fn under_header(h: Option<&pb::ResponseHeader>) -> Object {
    let Some(h) = h else {
        return Object::new();
    };
    Object::new()
        .number("cluster_id", h.cluster_id)
        .number("member_id", h.member_id)
        .number("revision", h.revision)
        .number("raft_term", h.raft_term)
}

pub fn lease_grant(r: &pb::LeaseGrantResponse) -> String {
    under_header(r.header.as_ref())
        .raw("ID", &r.id.to_string())
        .raw("TTL", &r.ttl.to_string())
        .raw("Error", &json_string(&r.error))
        .end()
}

pub fn lease_keep_alive(r: &pb::LeaseKeepAliveResponse) -> String {
    under_header(r.header.as_ref())
        .raw("ID", &r.id.to_string())
        .raw("TTL", &r.ttl.to_string())
        .end()
}

pub fn lease_time_to_live(r: &pb::LeaseTimeToLiveResponse) -> String {
    under_header(r.header.as_ref())
        .raw("id", &r.id.to_string())
        .raw("ttl", &r.ttl.to_string())
        .raw("granted-ttl", &r.granted_ttl.to_string())
        .raw(
            "keys",
            &slice(&r.keys, |key| format!("\"{}\"", base64(key))),
        )
        .end()
}

pub fn lease_list(r: &pb::LeaseLeasesResponse) -> String {
    let one = |lease: &pb::LeaseStatus| Object::new().raw("id", &lease.id.to_string()).end();
    under_header(r.header.as_ref())
        .raw("leases", &array(&r.leases, one))
        .end()
}

/// A response that has only a header.
pub fn header_only(h: Option<&pb::ResponseHeader>) -> String {
    response(h).end()
}

pub fn put(r: &pb::PutResponse) -> String {
    response(r.header.as_ref())
        .optional("prev_kv", r.prev_kv.as_ref().map(kv))
        .end()
}

pub fn get(r: &pb::RangeResponse) -> String {
    response(r.header.as_ref())
        .list("kvs", &r.kvs, kv)
        .flag("more", r.more)
        .number("count", r.count)
        .end()
}

pub fn del(r: &pb::DeleteRangeResponse) -> String {
    response(r.header.as_ref())
        .number("deleted", r.deleted)
        .list("prev_kvs", &r.prev_kvs, kv)
        .end()
}

pub fn txn(r: &pb::TxnResponse) -> String {
    response(r.header.as_ref())
        .flag("succeeded", r.succeeded)
        .list("responses", &r.responses, |op| {
            let inner = Object::new();
            let inner = match &op.response {
                Some(Response::ResponseRange(r)) => inner.raw("response_range", &get(r)),
                Some(Response::ResponsePut(r)) => inner.raw("response_put", &put(r)),
                Some(Response::ResponseDeleteRange(r)) => {
                    inner.raw("response_delete_range", &del(r))
                }
                Some(Response::ResponseTxn(r)) => inner.raw("response_txn", &txn(r)),
                None => inner,
            };
            Object::new().raw("Response", &inner.end()).end()
        })
        .end()
}

fn member(p: Printer, member: &pb::Member) -> String {
    let object = Object::new();
    let object = if p.hex {
        object.raw("ID", &format!("\"{:x}\"", member.id))
    } else {
        object.number("ID", member.id)
    };
    object
        .text("name", &member.name)
        .texts("peerURLs", &member.peer_urls)
        .texts("clientURLs", &member.client_urls)
        .flag("isLearner", member.is_learner)
        .end()
}

/// The members, and the added member if there is one.
pub fn members(
    p: Printer,
    h: Option<&pb::ResponseHeader>,
    added: Option<Option<&pb::Member>>,
    members: &[pb::Member],
) -> String {
    if !p.hex {
        return response(h)
            .optional("member", added.flatten().map(|m| member(p, m)))
            .list("members", members, |m| member(p, m))
            .end();
    }
    let null = || "null".to_owned();
    let h = h.map_or_else(null, |h| {
        Object::new()
            .raw("cluster_id", &format!("\"{:x}\"", h.cluster_id))
            .raw("member_id", &format!("\"{:x}\"", h.member_id))
            .number("revision", h.revision)
            .number("raft_term", h.raft_term)
            .end()
    });
    let object = Object::new().raw("header", &h);
    let object = match added {
        Some(added) => object.raw("member", &added.map_or_else(null, |m| member(p, m))),
        None => object,
    };
    object
        .raw("members", &array(members, |m| member(p, m)))
        .end()
}

pub fn health(list: &[Health]) -> String {
    slice(list, |h| {
        Object::new()
            .raw("endpoint", &json_string(&h.endpoint))
            .raw("health", &h.healthy.to_string())
            .raw("took", &json_string(&h.took))
            .text("error", &h.error)
            .end()
    })
}

pub fn status(list: &[EndpointResponse<pb::StatusResponse>]) -> String {
    slice(list, |at| {
        let r = &at.response;
        let status = response(r.header.as_ref())
            .text("version", &r.version)
            .number("dbSize", r.db_size)
            .number("leader", r.leader)
            .number("raftIndex", r.raft_index)
            .number("raftTerm", r.raft_term)
            .number("raftAppliedIndex", r.raft_applied_index)
            .texts("errors", &r.errors)
            .number("dbSizeInUse", r.db_size_in_use)
            .flag("isLearner", r.is_learner)
            .text("storageVersion", &r.storage_version)
            .number("dbSizeQuota", r.db_size_quota)
            .optional(
                "downgradeInfo",
                r.downgrade_info.as_ref().map(|info| {
                    Object::new()
                        .flag("enabled", info.enabled)
                        .text("targetVersion", &info.target_version)
                        .end()
                }),
            )
            .end();
        Object::new()
            .raw("Endpoint", &json_string(&at.endpoint))
            .raw("Status", &status)
            .end()
    })
}

pub fn hash_kv(list: &[EndpointResponse<pb::HashKvResponse>]) -> String {
    slice(list, |at| {
        let r = &at.response;
        let hash = response(r.header.as_ref())
            .number("hash", r.hash)
            .number("compact_revision", r.compact_revision)
            .number("hash_revision", r.hash_revision)
            .end();
        Object::new()
            .raw("Endpoint", &json_string(&at.endpoint))
            .raw("HashKV", &hash)
            .end()
    })
}

pub fn alarms(r: &pb::AlarmResponse) -> String {
    response(r.header.as_ref())
        .list("alarms", &r.alarms, |alarm| {
            Object::new()
                .number("memberID", alarm.member_id)
                .number("alarm", alarm.alarm)
                .end()
        })
        .end()
}

/// A watch response. It is a struct of etcd's client that has no omitted fields.
pub fn watch(r: &pb::WatchResponse) -> String {
    let event = |event: &Event| {
        Object::new()
            .number("type", event.r#type)
            .optional("kv", event.kv.as_ref().map(kv))
            .optional("prev_kv", event.prev_kv.as_ref().map(kv))
            .end()
    };
    let h = r.header.as_ref().map_or_else(|| "{}".to_owned(), header);
    Object::new()
        .raw("Header", &h)
        .raw("Events", &slice(&r.events, event))
        .raw("CompactRevision", &r.compact_revision.to_string())
        .raw("Canceled", &r.canceled.to_string())
        .raw("Created", &r.created.to_string())
        .raw("CancelReason", &json_string(&r.cancel_reason))
        .end()
}

/// A response that consists of a header and a list of names.
pub fn names(h: Option<&pb::ResponseHeader>, what: &str, names: &[String]) -> String {
    response(h).texts(what, names).end()
}

pub fn role_get(r: &pb::AuthRoleGetResponse) -> String {
    let permission = |p: &Permission| {
        Object::new()
            .number("permType", p.perm_type)
            .bytes("key", &p.key)
            .bytes("range_end", &p.range_end)
            .end()
    };
    response(r.header.as_ref())
        .list("perm", &r.perm, permission)
        .end()
}

pub fn auth_status(r: &pb::AuthStatusResponse) -> String {
    response(r.header.as_ref())
        .flag("enabled", r.enabled)
        .number("authRevision", r.auth_revision)
        .end()
}

pub fn downgrade(r: &pb::DowngradeResponse) -> String {
    response(r.header.as_ref())
        .text("version", &r.version)
        .end()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::OutputFormat;

    #[test]
    fn base64_output_is_padded() {
        for (bytes, text) in [
            (&b""[..], ""),
            (b"f", "Zg=="),
            (b"fo", "Zm8="),
            (b"foo", "Zm9v"),
            (b"\xff\xfe\xfd\xfc", "//79/A=="),
        ] {
            assert_eq!(base64(bytes), text);
        }
    }

    #[test]
    fn json_keys_follow_the_field_order_of_the_message() {
        let h = pb::ResponseHeader {
            cluster_id: 1,
            member_id: 2,
            revision: 3,
            raft_term: 4,
        };
        let pair = KeyValue {
            key: "abc".into(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            value: "123".into(),
            lease: 0,
        };
        let range = pb::RangeResponse {
            header: Some(h),
            kvs: vec![pair],
            more: false,
            count: 1,
        };
        assert_eq!(
            get(&range),
            r#"{"header":{"cluster_id":1,"member_id":2,"revision":3,"raft_term":4},"kvs":[{"key":"YWJj","create_revision":2,"mod_revision":2,"version":1,"value":"MTIz"}],"count":1}"#
        );
        let status_response = pb::StatusResponse {
            header: Some(h),
            version: "3.7.5".into(),
            db_size: 20480,
            leader: 1,
            raft_index: 4,
            raft_term: 2,
            raft_applied_index: 4,
            db_size_in_use: 16384,
            storage_version: "3.7.0".into(),
            db_size_quota: 2_147_483_648,
            downgrade_info: Some(pb::DowngradeInfo::default()),
            ..Default::default()
        };
        assert_eq!(
            status(&[EndpointResponse {
                endpoint: "h:1".into(),
                response: status_response
            }]),
            r#"[{"Endpoint":"h:1","Status":{"header":{"cluster_id":1,"member_id":2,"revision":3,"raft_term":4},"version":"3.7.5","dbSize":20480,"leader":1,"raftIndex":4,"raftTerm":2,"raftAppliedIndex":4,"dbSizeInUse":16384,"storageVersion":"3.7.0","dbSizeQuota":2147483648,"downgradeInfo":{}}}]"#
        );
        assert_eq!(status(&[]), "null");
    }

    #[test]
    fn ids_in_hexadecimal_are_strings() {
        let h = pb::ResponseHeader {
            cluster_id: 255,
            member_id: 16,
            revision: 0,
            raft_term: 2,
        };
        let one = pb::Member {
            id: 171,
            name: "a".into(),
            ..Default::default()
        };
        assert_eq!(
            members(
                Printer::new(OutputFormat::Json, true),
                Some(&h),
                None,
                &[one]
            ),
            r#"{"header":{"cluster_id":"ff","member_id":"10","raft_term":2},"members":[{"ID":"ab","name":"a"}]}"#
        );
    }
}
