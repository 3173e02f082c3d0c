//! Prints the results of commands in the five formats of `--write-out`.

pub mod fields;
pub mod json;
pub mod kubernetes;
pub mod simple;
pub mod table;

pub use ferrite_cli::output_format::OutputFormat;
use ferrite_client::pb;
use prost::Message;

use crate::console;
use crate::exit::{self, Failure};

/// Result of an endpoint's health check.
pub struct Health {
    /// The endpoint.
    pub endpoint: String,
    /// Whether the endpoint is healthy.
    pub healthy: bool,
    /// Duration of the check as text; empty if the endpoint was not reached.
    pub took: String,
    /// The error; empty if there is none.
    pub error: String,
}

/// The response of one endpoint.
pub struct EndpointResponse<T> {
    /// The endpoint.
    pub endpoint: String,
    /// The response.
    pub response: T,
}

/// The protobuf format prints only the header of a lease response, because etcd's client returns a type that is not a
/// protobuf message.
fn header_bytes(header: Option<&pb::ResponseHeader>) -> Vec<u8> {
    header.map(Message::encode_to_vec).unwrap_or_default()
}

/// Prints responses.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    /// The output format.
    pub form: OutputFormat,
    /// Whether bytes and IDs are printed in hexadecimal.
    pub hex: bool,
    /// Whether simple output leaves keys out.
    pub value_only: bool,
}

impl Printer {
    /// Creates a printer.
    pub fn new(form: OutputFormat, hex: bool) -> Self {
        Self {
            form,
            hex,
            value_only: false,
        }
    }

    /// The error for a format that a command does not support.
    pub fn unsupported(self) -> Failure {
        Failure::new(
            exit::BAD_FEATURE,
            format!("{} not supported as output format", self.form.name()),
        )
    }

    /// Prints in the selected format. Returns an error if the command has no `fields` or `table` format.
    fn emit(
        self,
        message: Option<&dyn Fn() -> Vec<u8>>,
        simple: &dyn Fn(&mut Vec<u8>),
        fields: Option<&dyn Fn(&mut String)>,
        json: &dyn Fn() -> String,
        table: Option<&dyn Fn() -> table::Rows>,
    ) -> Result<(), Failure> {
        let bytes = match self.form {
            OutputFormat::Simple => {
                let mut out = Vec::new();
                simple(&mut out);
                out
            }
            OutputFormat::Fields => {
                let mut out = String::new();
                fields.ok_or_else(|| self.unsupported())?(&mut out);
                out.into_bytes()
            }
            OutputFormat::Json => {
                let mut out = json();
                out.push('\n');
                out.into_bytes()
            }
            OutputFormat::Protobuf => message.ok_or_else(|| self.unsupported())?(),
            OutputFormat::Table => {
                let rows = table.ok_or_else(|| self.unsupported())?();
                let text = match console::width() {
                    Some(width) => {
                        ferrite_cli::table::render_within(&rows.header, &rows.cells, width)
                    }
                    None => ferrite_cli::table::render(&rows.header, &rows.cells),
                };
                text.into_bytes()
            }
        };
        console::out(&bytes);
        Ok(())
    }

    /// Prints a response of the KV service, which has every format except `table`.
    fn emit_kv<M: Message>(
        self,
        r: &M,
        simple: fn(Self, &mut Vec<u8>, &M),
        fields: fn(Self, &mut String, &M),
        json: fn(&M) -> String,
    ) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple(self, out, r),
            Some(&|out| fields(self, out, r)),
            &|| json(r),
            None,
        )
    }

    /// Whether the format is JSON, for a command that prints only text or JSON.
    pub fn wants_json(self) -> Result<bool, Failure> {
        match self.form {
            OutputFormat::Simple => Ok(false),
            OutputFormat::Json => Ok(true),
            _ => Err(self.unsupported()),
        }
    }

    /// Prints the response to `put`.
    pub fn put(self, r: &pb::PutResponse) -> Result<(), Failure> {
        self.emit_kv(r, simple::put, fields::put, json::put)
    }

    /// Prints the response to `get`.
    pub fn get(self, r: &pb::RangeResponse) -> Result<(), Failure> {
        /// Pairs that are printed together. The text of all pairs would take as much memory as the response.
        const PAIRS_AT_ONCE: usize = 64;
        if self.form != OutputFormat::Simple {
            return self.emit_kv(r, simple::get, fields::get, json::get);
        }
        let mut out = Vec::new();
        for pairs in r.kvs.chunks(PAIRS_AT_ONCE) {
            out.clear();
            pairs
                .iter()
                .for_each(|pair| simple::kv(self, &mut out, pair));
            console::out(&out);
        }
        Ok(())
    }

    /// Prints the response to `del`.
    pub fn del(self, r: &pb::DeleteRangeResponse) -> Result<(), Failure> {
        self.emit_kv(r, simple::del, fields::del, json::del)
    }

    /// Prints the response to `txn`.
    pub fn txn(self, r: &pb::TxnResponse) -> Result<(), Failure> {
        self.emit_kv(r, simple::txn, fields::txn, json::txn)
    }

    /// Prints the response to `lease grant`.
    pub fn lease_grant(self, r: &pb::LeaseGrantResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| header_bytes(r.header.as_ref())),
            &|out| simple::lease_grant(out, r),
            Some(&|out| fields::lease(self, out, r.header.as_ref(), r.id, r.ttl)),
            &|| json::lease_grant(r),
            None,
        )
    }

    /// Prints the response to `lease revoke`.
    pub fn lease_revoke(self, id: i64, r: &pb::LeaseRevokeResponse) -> Result<(), Failure> {
        self.emit(
            None,
            &|out| simple::lease_revoke(out, id),
            Some(&|out| fields::header(self, out, r.header.as_ref())),
            &|| json::header_only(r.header.as_ref()),
            None,
        )
    }

    /// Prints one response to `lease keep-alive`.
    pub fn lease_keep_alive(self, r: &pb::LeaseKeepAliveResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| header_bytes(r.header.as_ref())),
            &|out| simple::lease_keep_alive(out, r),
            Some(&|out| fields::lease(self, out, r.header.as_ref(), r.id, r.ttl)),
            &|| json::lease_keep_alive(r),
            None,
        )
    }

    /// Prints the response to `lease timetolive`; `keys` is true if the keys were requested.
    pub fn lease_time_to_live(
        self,
        r: &pb::LeaseTimeToLiveResponse,
        keys: bool,
    ) -> Result<(), Failure> {
        self.emit(
            Some(&|| header_bytes(r.header.as_ref())),
            &|out| simple::lease_time_to_live(out, r, keys),
            Some(&|out| fields::lease_time_to_live(self, out, r)),
            &|| json::lease_time_to_live(r),
            None,
        )
    }

    /// Prints the response to `lease list`.
    pub fn lease_list(self, r: &pb::LeaseLeasesResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| header_bytes(r.header.as_ref())),
            &|out| simple::lease_list(out, r),
            Some(&|out| fields::lease_list(self, out, r)),
            &|| json::lease_list(r),
            None,
        )
    }

    /// Prints the members.
    pub fn member_list(self, r: &pb::MemberListResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::rows(out, &table::members(&r.members)),
            Some(&|out| fields::member_list(self, out, r)),
            &|| json::members(self, r.header.as_ref(), None, &r.members),
            Some(&|| table::members(&r.members)),
        )
    }

    /// Prints the response to `member add`.
    pub fn member_add(self, r: &pb::MemberAddResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::member_add(out, r),
            None,
            &|| json::members(self, r.header.as_ref(), Some(r.member.as_ref()), &r.members),
            None,
        )
    }

    /// Prints the response to a membership change; `done` describes the change in the simple format.
    pub fn member_change<M: Message>(
        self,
        done: &str,
        id: u64,
        header: Option<&pb::ResponseHeader>,
        members: &[pb::Member],
        raw: &M,
    ) -> Result<(), Failure> {
        self.emit(
            Some(&|| raw.encode_to_vec()),
            &|out| simple::member_change(out, done, id, header),
            None,
            &|| json::members(self, header, None, members),
            None,
        )
    }

    /// Prints the health of endpoints. In the simple format, errors go to standard error.
    pub fn health(self, list: &[Health]) -> Result<(), Failure> {
        self.emit(
            None,
            &|out| simple::health(out, list),
            Some(&|out| fields::health(out, list)),
            &|| json::health(list),
            Some(&|| table::health(list)),
        )
    }

    /// Prints the status of endpoints.
    pub fn status(self, list: &[EndpointResponse<pb::StatusResponse>]) -> Result<(), Failure> {
        self.emit(
            None,
            &|out| simple::rows(out, &table::status(list)),
            Some(&|out| fields::status(self, out, list)),
            &|| json::status(list),
            Some(&|| table::status(list)),
        )
    }

    /// Prints the hashes of endpoints.
    pub fn hash_kv(self, list: &[EndpointResponse<pb::HashKvResponse>]) -> Result<(), Failure> {
        self.emit(
            None,
            &|out| simple::rows(out, &table::hash_kv(list)),
            Some(&|out| fields::hash_kv(self, out, list)),
            &|| json::hash_kv(list),
            Some(&|| table::hash_kv(list)),
        )
    }

    /// Prints alarms.
    pub fn alarms(self, r: &pb::AlarmResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::alarms(out, r),
            Some(&|out| fields::alarms(self, out, r)),
            &|| json::alarms(r),
            None,
        )
    }

    /// Prints the response to `move-leader`.
    pub fn move_leader(
        self,
        from: u64,
        to: u64,
        r: &pb::MoveLeaderResponse,
    ) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| {
                out.extend_from_slice(
                    format!("Leadership transferred from {from:x} to {to:x}\n").as_bytes(),
                );
            },
            None,
            &|| json::header_only(r.header.as_ref()),
            None,
        )
    }

    /// Prints a watch response.
    pub fn watch(self, r: &pb::WatchResponse) -> Result<(), Failure> {
        let message = || {
            let shown = pb::WatchResponse {
                watch_id: 0,
                cancel_reason: String::new(),
                fragment: false,
                ..r.clone()
            };
            shown.encode_to_vec()
        };
        self.emit(
            Some(&message),
            &|out| simple::watch(self, out, r),
            Some(&|out| fields::watch(self, out, r)),
            &|| json::watch(r),
            None,
        )
    }

    /// Prints the response to a change that returns no data; `done` describes the change.
    pub fn done<M: Message>(
        self,
        done: &str,
        header: Option<&pb::ResponseHeader>,
        raw: &M,
    ) -> Result<(), Failure> {
        self.emit(
            Some(&|| raw.encode_to_vec()),
            &|out| out.extend_from_slice(format!("{done}\n").as_bytes()),
            Some(&|out| fields::header(self, out, header)),
            &|| json::header_only(header),
            None,
        )
    }

    /// Prints the response to `role get`.
    pub fn role_get(self, role: &str, r: &pb::AuthRoleGetResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::role_get(out, role, r),
            Some(&|out| fields::role_get(self, out, r)),
            &|| json::role_get(r),
            None,
        )
    }

    /// Prints the response to `role list`.
    pub fn role_list(self, r: &pb::AuthRoleListResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::names(out, &r.roles),
            Some(&|out| fields::role_list(self, out, r)),
            &|| json::names(r.header.as_ref(), "roles", &r.roles),
            None,
        )
    }

    /// Prints the response to `user get`.
    pub fn user_get(self, user: &str, r: &pb::AuthUserGetResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::user_get(out, user, r),
            None,
            &|| json::names(r.header.as_ref(), "roles", &r.roles),
            None,
        )
    }

    /// Prints the response to `user list`.
    pub fn user_list(self, r: &pb::AuthUserListResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::names(out, &r.users),
            None,
            &|| json::names(r.header.as_ref(), "users", &r.users),
            None,
        )
    }

    /// Prints the response to `auth status`.
    pub fn auth_status(self, r: &pb::AuthStatusResponse) -> Result<(), Failure> {
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| simple::auth_status(out, r),
            None,
            &|| json::auth_status(r),
            None,
        )
    }

    /// Prints the response to a `downgrade` command.
    pub fn downgrade(self, step: &str, r: &pb::DowngradeResponse) -> Result<(), Failure> {
        let text = format!("Downgrade {step} success, cluster version {}\n", r.version);
        self.emit(
            Some(&|| r.encode_to_vec()),
            &|out| out.extend_from_slice(text.as_bytes()),
            None,
            &|| json::downgrade(r),
            None,
        )
    }
}
