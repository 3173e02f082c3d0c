//! The audit log: a JSON line for each change, login and refusal. `docs/run/monitor.md` describes the lines.
//!
//! The member that receives a request logs it. Each member logs the changes of the membership that it applies, so that none is
//! missed, whichever member or port it has come from. Lines pass through a queue of the ordinary log's kind, so that a slow
//! output delays no request.

mod entry;

use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use ferrite_auth::Error as AuthError;
use ferrite_cli::key_text::json_string;
use ferrite_membership::Change;
use ferrite_metrics::grpc::code_name;
use ferrite_node::state::membership_observer;
use ferrite_node::{Error, Node};
use ferrite_proto::LogIndex;
use tonic::{Code, Status};

use super::load::ClientName;
use super::log::output::{Line, Queue, open_target};
use super::log::{AUDIT_QUEUE, timestamp};
pub use entry::{Access, Entry};
use ferrite_settings::audit::{self, AuditConfig};
use ferrite_settings::log::Severity;
use ferrite_settings::values::Values;

/// Permissions of a new file: it contains keys and user names.
const MODE: u32 = 0o600;

static LOG: OnceLock<AuditLog> = OnceLock::new();

/// The open audit log.
pub struct AuditLog {
    config: AuditConfig,
    queue: Arc<Queue>,
}

/// Opens the audit log, if the flags ask for one.
///
/// # Errors
/// Returns a message if the flags are invalid, or the file cannot be opened.
pub fn start(values: &Values) -> Result<(), String> {
    let Some(config) = audit::read(values)? else {
        return Ok(());
    };
    let output = open_target(&config.target, MODE).map_err(|why| format!("--audit-log: {why}"))?;
    let queue = Queue::start(output, Some(loss_notice));
    let queue = queue.map_err(|error| format!("--audit-log: {error}"))?;
    AUDIT_QUEUE.get_or_init(|| Arc::clone(&queue));
    LOG.get_or_init(|| AuditLog { config, queue });
    membership_observer::set(write_membership_change);
    Ok(())
}

/// Returns the audit log; `None` without `--audit-log`.
pub fn log() -> Option<&'static AuditLog> {
    LOG.get()
}

/// Makes the audit log, if there is one, also name the leases that expire while this member leads.
pub fn follow_expiries(node: &Node) {
    if log().is_some() {
        node.observe_expiries(write_expiry);
    }
}

fn write_expiry(lease: i64, keys: Vec<Arc<[u8]>>, revision: Result<i64, &Error>) {
    let mut entry = Entry::default();
    entry.revocation(lease, keys);
    entry.set_revision(revision.unwrap_or_default());
    let unknown = revision.map_err(|error| Status::unavailable(error.to_string()));
    if let Some(log) = log() {
        log.write(None, "LeaseExpire", entry, unknown.as_ref().err());
    }
}

fn write_membership_change(index: LogIndex, change: &Change) {
    let Some(log) = log() else { return };
    let (method, id) = match change {
        Change::Added(member) => ("MemberAdded", member.id),
        Change::Updated(member) => ("MemberUpdated", member.id),
        Change::Promoted(id) => ("MemberPromoted", *id),
        Change::Removed(id) => ("MemberRemoved", *id),
    };
    let mut entry = Entry::default();
    entry.id("member", id.0);
    if let Change::Added(member) | Change::Updated(member) = change {
        entry.text("peerURLs", &member.peer_urls.join(","));
    }
    if let Change::Added(member) = change {
        entry.literal("isLearner", member.is_learner);
    }
    entry.literal("index", index.0);
    log.write(None, method, entry, None);
}

fn line(members: &str) -> Line {
    let time = timestamp(SystemTime::now(), 0);
    Line {
        severity: Severity::Info,
        caller: String::new(),
        text: format!("{{\"time\":\"{time}\"{members}}}\n"),
        readable: None,
    }
}

fn loss_notice(lines: u64) -> Line {
    line(&format!(",\"lost\":{lines}"))
}

/// Whether a request failed for its credentials, its permissions or a limit. The lock and election services drop the
/// code, so the message counts too.
fn is_refusal(status: &Status) -> bool {
    use AuthError::{InvalidToken, OldRevision, PermissionDenied, UserEmpty};
    let is_message = |error: &AuthError| status.message().ends_with(&error.to_string());
    status.code() == Code::ResourceExhausted
        || status.message().starts_with("etcdserver: limit ")
        || status.message() == "etcdserver: too many requests"
        || [InvalidToken, OldRevision, PermissionDenied, UserEmpty]
            .iter()
            .any(is_message)
}

/// Who made a request.
pub struct Origin<'a> {
    /// The connection, and the authenticated user.
    pub client: ClientName<'a>,
    /// The common name of the client's certificate.
    pub certificate: Option<&'a str>,
}

impl AuditLog {
    /// Logs a request, unless the settings leave it out. `origin` is `None` for what the cluster does by itself.
    pub fn write(
        &self,
        origin: Option<Origin<'_>>,
        method: &str,
        mut entry: Entry,
        error: Option<&Status>,
    ) {
        let is_left_out = (entry.is_read(method) && !self.config.reads)
            || entry.is_under(&self.config.excluded_prefixes);
        if is_left_out && !error.is_some_and(is_refusal) {
            return;
        }
        let mut members = String::with_capacity(256);
        let mut text =
            |name: &str, text: &str| members.extend([",\"", name, "\":", &json_string(text)]);
        if let Some(Origin {
            client,
            certificate,
        }) = origin
        {
            text("user", client.user);
            if let Some(certificate) = certificate {
                text("certificate", certificate);
            }
            text("address", client.address);
        }
        text("method", method);
        text(
            "result",
            code_name(error.map_or(Code::Ok, Status::code) as usize),
        );
        if let Some(error) = error {
            text("error", error.message());
            entry.cut();
        }
        entry.write(method, &mut members);
        self.queue.push(&Arc::new(line(&members)));
    }
}
