//! What a line of the audit log says about a request. No type here can hold a value, a password or a token.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_cli::key_text::{json_member, json_string};
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::response_op::Response as OpResponse;
use ferrite_proto::etcdserverpb::{TxnRequest, TxnResponse};

/// Methods that are only logged with `--audit-log-reads` or when they are refused. `Snapshot` is not among them,
/// because it hands out every key.
const READS: &[&str] = &[
    "Range",
    "RangeStream",
    "Watch",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "LeaseLeases",
    "MemberList",
    "Status",
    "Hash",
    "HashKV",
    "AuthStatus",
    "UserGet",
    "UserList",
    "RoleGet",
    "RoleList",
    "Check",
    "List",
    "Leader",
    "Observe",
    "Usage",
    "Load",
];

/// Names are cut after this many bytes, and so are the keys of a request that failed. Otherwise a client without any
/// permission could crowd the lines of others out of the queue.
const UNCHECKED_BYTES_MAX: usize = 1024;
/// Most operations that are listed for a request that failed.
const UNCHECKED_OPERATIONS_MAX: usize = 256;

/// What a request does with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads or watches them.
    Range,
    /// Writes one.
    Put,
    /// Deletes them.
    DeleteRange,
}

#[derive(Debug, Clone)]
struct Operation {
    access: Access,
    key: Bytes,
    range_end: Bytes,
}

impl Operation {
    fn is_under(&self, prefix: &[u8]) -> bool {
        let ends_inside = || match &self.range_end[..] {
            [] => true,
            [0] => false,
            end => end <= &ferrite_client::prefix_end(prefix)[..],
        };
        self.key.starts_with(prefix) && ends_inside()
    }

    fn json_members(&self) -> String {
        let key = json_member("key", &self.key);
        match self.range_end.is_empty() {
            true => key,
            false => format!("{key},{}", json_member("rangeEnd", &self.range_end)),
        }
    }
}

/// The description of one request.
#[derive(Debug, Default)]
pub struct Entry {
    /// Whether the request changes nothing. `None` if its method decides.
    is_read: Option<bool>,
    operations: Vec<Operation>,
    /// The keys that a revocation deletes. They can be any number, and an operation for each would take much more memory.
    deleted_keys: Vec<Arc<[u8]>>,
    /// The range of a permission. It is not an operation, so that no prefix excludes it.
    permission: Option<Operation>,
    /// Further members of the JSON object, each after a comma.
    members: String,
    is_cut: bool,
    revision: i64,
}

impl Entry {
    /// Sets whether the request changes nothing, for methods that can do both.
    pub fn set_read(&mut self, is_read: bool) {
        self.is_read = Some(is_read);
    }

    /// Sets the revision of the store after the request.
    pub fn set_revision(&mut self, revision: i64) {
        self.revision = revision;
    }

    /// Adds a key or a range. The request is a read as long as it only reads keys.
    pub fn access(&mut self, access: Access, key: &Bytes, range_end: &Bytes) {
        self.is_read = Some(access == Access::Range && self.is_read != Some(false));
        self.operations.push(Operation {
            access,
            key: key.clone(),
            range_end: range_end.clone(),
        });
    }

    /// Replaces the keys with those of a transaction: of the executed branches, or of all without a response.
    pub fn txn(&mut self, request: &TxnRequest, response: Option<&TxnResponse>) {
        self.operations.clear();
        self.is_read = Some(true);
        self.add_branches(request, response);
        if self.operations.is_empty() || response.is_none() {
            for compare in &request.compare {
                self.access(Access::Range, &compare.key, &compare.range_end);
            }
        }
    }

    fn add_branches(&mut self, request: &TxnRequest, response: Option<&TxnResponse>) {
        let succeeded = response.map(|response| response.succeeded);
        let success = request.success.iter().filter(|_| succeeded != Some(false));
        let failure = request.failure.iter().filter(|_| succeeded != Some(true));
        for (index, op) in success.chain(failure).enumerate() {
            match &op.request {
                Some(Op::RequestRange(it)) => self.access(Access::Range, &it.key, &it.range_end),
                Some(Op::RequestPut(it)) => self.access(Access::Put, &it.key, &Bytes::new()),
                Some(Op::RequestDeleteRange(it)) => {
                    self.access(Access::DeleteRange, &it.key, &it.range_end);
                }
                Some(Op::RequestTxn(nested)) => {
                    let answer = response.and_then(|response| response.responses.get(index));
                    match answer.and_then(|answer| answer.response.as_ref()) {
                        Some(OpResponse::ResponseTxn(answer)) => {
                            self.add_branches(nested, Some(answer))
                        }
                        _ => self.add_branches(nested, None),
                    }
                }
                None => {}
            }
        }
    }

    /// Adds a lease that is revoked, and the keys that are deleted with it.
    pub fn revocation(&mut self, lease: i64, keys: Vec<Arc<[u8]>>) {
        self.id("lease", lease.cast_unsigned());
        self.set_deleted_keys(keys);
    }

    /// Replaces the keys with those that a revocation deletes.
    pub fn set_deleted_keys(&mut self, keys: Vec<Arc<[u8]>>) {
        self.operations.clear();
        if !keys.is_empty() {
            self.is_read = Some(false);
        }
        self.deleted_keys = keys;
    }

    fn all_operations(&self) -> impl Iterator<Item = Operation> {
        let deletions = self.deleted_keys.iter().map(|key| Operation {
            access: Access::DeleteRange,
            key: Bytes::copy_from_slice(key),
            range_end: Bytes::new(),
        });
        self.operations.iter().cloned().chain(deletions)
    }

    /// Adds a name, such as that of a role.
    pub fn text(&mut self, name: &str, text: &str) {
        let kept = &text.as_bytes()[..text.len().min(UNCHECKED_BYTES_MAX)];
        self.is_cut |= kept.len() < text.len();
        self.literal(name, json_string(&String::from_utf8_lossy(kept)));
    }

    /// Adds the ID of a lease or a member, in hexadecimal as `etcdctl` takes it.
    pub fn id(&mut self, name: &str, id: u64) {
        self.literal(name, format_args!("\"{id:x}\""));
    }

    /// Adds a number or a Boolean.
    pub fn literal(&mut self, name: &str, value: impl std::fmt::Display) {
        let _infallible = write!(self.members, ",\"{name}\":{value}");
    }

    /// Shortens the description of a request that failed.
    pub(super) fn cut(&mut self) {
        self.is_cut |= self.operations.len() + self.deleted_keys.len() > UNCHECKED_OPERATIONS_MAX;
        self.operations = Vec::from_iter(self.all_operations().take(UNCHECKED_OPERATIONS_MAX));
        self.deleted_keys.clear();
        for operation in self.operations.iter_mut().chain(&mut self.permission) {
            for bytes in [&mut operation.key, &mut operation.range_end] {
                self.is_cut |= bytes.len() > UNCHECKED_BYTES_MAX;
                bytes.truncate(UNCHECKED_BYTES_MAX);
            }
        }
    }

    pub(super) fn is_read(&self, method: &str) -> bool {
        self.is_read.unwrap_or_else(|| READS.contains(&method))
    }

    /// Whether the request has keys, and all of them are under these prefixes.
    pub(super) fn is_under(&self, prefixes: &[String]) -> bool {
        let is_under = |op: Operation| prefixes.iter().any(|it| op.is_under(it.as_bytes()));
        let mut operations = self.all_operations().peekable();
        operations.peek().is_some() && operations.all(is_under)
    }

    /// Appends the members of the JSON object, each after a comma.
    pub(super) fn write(&self, method: &str, line: &mut String) {
        match (&self.operations[..], method) {
            ([], _) if self.deleted_keys.is_empty() => {}
            ([only], "Put" | "DeleteRange" | "Range" | "RangeStream" | "Watch") => {
                line.extend([",", &only.json_members()]);
            }
            _ => {
                for (position, op) in self.all_operations().enumerate() {
                    line.push_str(if position == 0 { ",\"ops\":[" } else { "," });
                    let _infallible =
                        write!(line, "{{\"op\":\"{:?}\",{}}}", op.access, op.json_members());
                }
                line.push(']');
            }
        }
        line.push_str(&self.members);
        if let Some(range) = &self.permission {
            line.extend([",", &range.json_members()]);
        }
        if self.is_cut {
            line.push_str(",\"cut\":true");
        }
        if self.revision != 0 {
            let _infallible = write!(line, ",\"revision\":{}", self.revision);
        }
    }

    /// Adds the range of a permission.
    pub fn permission_range(&mut self, key: &Bytes, range_end: &Bytes) {
        let range = Operation {
            access: Access::Range,
            key: key.clone(),
            range_end: range_end.clone(),
        };
        self.permission = Some(range);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_excluded_only_if_all_of_it_is_under_a_prefix() {
        for (key, end, excluded) in [
            ("/a/x", "", true),
            ("/a/", "/a0", true),
            ("/a/b", "/a/c", true),
            ("/a", "", false),
            ("/a/", "/a00", false),
            ("/a/", "\0", false),
        ] {
            let mut entry = Entry::default();
            entry.access(Access::DeleteRange, &key.into(), &end.into());
            assert_eq!(entry.is_under(&["/a/".to_owned()]), excluded, "{key} {end}");
        }
    }
}
