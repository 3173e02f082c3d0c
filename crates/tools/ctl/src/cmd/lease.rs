//! `lease …`.

use std::time::{Duration, Instant};

use ferrite_cli::program::Invocation;
use ferrite_client::{Client, Status, connect_errors, is_misconfigured, pb};

use super::{Words, one_word};
use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::parse_int;
use crate::output::OutputFormat;
use crate::output::simple::lease_id;
use crate::session::Session;

/// Minimum interval between two renewals.
const RENEW_PAUSE_MIN: Duration = Duration::from_millis(500);

/// Minimum time limit for one renewal. A shorter one could not open a connection over a slow network.
const RENEW_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Time without an answer after which a lease of unknown TTL counts as expired, if `--dial-timeout` is 0. The value is
/// etcd's.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The server's error message for an unknown lease.
const NOT_FOUND: &str = "etcdserver: requested lease not found";

fn id(words: &Words, missing: &str) -> Result<i64, Failure> {
    let word = one_word(words, missing)?;
    parse_int(&word, 16)
        .map_err(|e| Failure::args(format!("bad lease ID arg ({e}), expecting ID in Hex")))
}

fn failed(what: &str, status: &Status) -> Failure {
    let text = ferrite_client::describe(status);
    Failure::of_call(
        exit::ERROR,
        format!("failed to {what} lease ({text})"),
        status,
    )
}

fn unanswered(status: Status) -> Failure {
    Failure {
        code: exit::BAD_CONNECTION,
        ..status.into()
    }
}

/// `lease grant`.
pub async fn grant(call: &Invocation) -> Result<(), Failure> {
    let ttl = one_word(&call.words, "lease grant command needs TTL argument")?;
    let ttl = parse_int(&ttl, 10).map_err(|e| Failure::args(format!("bad TTL ({e})")))?;
    let request = pb::LeaseGrantRequest { id: 0, ttl };
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let response = client.lease().lease_grant(request).await;
    let response = response.map_err(|status| failed("grant", &status))?;
    session.printer.lease_grant(response.get_ref())
}

/// `lease revoke`.
pub async fn revoke(call: &Invocation) -> Result<(), Failure> {
    let id = id(&call.words, "lease revoke command needs 1 argument")?;
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let response = client
        .lease()
        .lease_revoke(pb::LeaseRevokeRequest { id })
        .await;
    let response = response.map_err(|status| failed("revoke", &status))?;
    session.printer.lease_revoke(id, response.get_ref())
}

/// `lease timetolive`.
pub async fn time_to_live(call: &Invocation) -> Result<(), Failure> {
    let id = id(
        &call.words,
        "lease timetolive command needs lease ID as argument",
    );
    if call.words.len() != 1 {
        return id.map(drop);
    }
    let session = &Session::open(call)?;
    // As in etcd, an invalid ID is reported last.
    let id = id?;
    let keys = session.values.bool("keys");
    let client = session.patient_client().await?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let response = client.lease().lease_time_to_live(request).await;
    let response = response.map_err(unanswered)?;
    session.printer.lease_time_to_live(response.get_ref(), keys)
}

/// `lease list`.
pub async fn list(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let response = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
    let response = response.map_err(unanswered)?;
    session.printer.lease_list(response.get_ref())
}

/// Renews a lease once.
async fn renew(client: &Client, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut answers = client.lease().lease_keep_alive(request).await?.into_inner();
    match answers.message().await? {
        Some(answer) => Ok(answer),
        None => Err(Status::new(
            ferrite_client::Code::Unavailable,
            "the server ended the stream without an answer",
        )),
    }
}

/// Whether a renewal that failed with this status may succeed on another member or a moment later.
fn is_retryable(status: &Status) -> bool {
    let passing = matches!(
        status.code(),
        ferrite_client::Code::Unavailable | ferrite_client::Code::Internal
    );
    passing || !connect_errors(status).is_empty()
}

/// Whether this error says nothing about the lease, so that renewals go on while its TTL lasts: the connection broke, the member is
/// overloaded, or users and roles have changed since the login.
fn may_pass(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
        || status.code() == ferrite_client::Code::ResourceExhausted
        || ferrite_client::ServerError::OldAuthRevision.is(status)
}

/// Renews a lease until it has expired. `over` is the time at which it expires without a renewal. `answered` is
/// called after each renewal.
///
/// The lease counts as expired when its TTL has passed by this client's clock, even if no server can confirm it,
/// because another client may then acquire the lock that depends on it. The TTL starts when the renewal is sent.
pub async fn keep_alive_until_expired(
    client: &Client,
    id: i64,
    mut over: Instant,
    mut answered: impl FnMut(&pb::LeaseKeepAliveResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    loop {
        let sent = Instant::now();
        // Leave time for attempts on other endpoints if this one does not answer.
        let limit = (over.saturating_duration_since(sent) / 3).max(RENEW_TIMEOUT_MIN);
        let until = over.min(sent + limit);
        let pause = match tokio::time::timeout_at(until.into(), renew(client, id)).await {
            Ok(Ok(answer)) if answer.ttl <= 0 => return Ok(()),
            Ok(Ok(answer)) => {
                answered(&answer)?;
                let ttl = Duration::from_secs(answer.ttl.unsigned_abs());
                over = sent + ttl;
                ttl / 3
            }
            Ok(Err(status)) if is_misconfigured(&status) => return Err(status.into()),
            Ok(Err(status)) if !is_retryable(&status) && !may_pass(&status) => return Ok(()),
            Ok(Err(_)) | Err(_) => RENEW_PAUSE_MIN,
        };
        let next = Instant::now() + pause.max(RENEW_PAUSE_MIN);
        tokio::time::sleep_until(next.min(over).into()).await;
        if Instant::now() >= over {
            return Ok(());
        }
    }
}

/// `lease keep-alive`: renews a lease until it expires, or once with `--once`.
pub async fn keep_alive(call: &Invocation) -> Result<(), Failure> {
    let id = id(
        &call.words,
        "lease keep-alive command needs lease ID as argument",
    )?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    if session.values.bool("once") {
        return keep_alive_once(session, &client, id).await;
    }
    // The lease's TTL is unknown before the first response.
    let limit = match session.values.duration("dial-timeout") {
        Duration::ZERO => FIRST_ANSWER_TIMEOUT,
        limit => limit + Duration::from_secs(1),
    };
    let over = Instant::now() + limit;
    keep_alive_until_expired(&client, id, over, |answer| {
        session.printer.lease_keep_alive(answer)
    })
    .await?;
    if session.printer.form == OutputFormat::Simple {
        let text = format!("lease {} expired or revoked.\n", lease_id(id));
        console::out(text.as_bytes());
    }
    Ok(())
}

async fn keep_alive_once(session: &Session, client: &Client, id: i64) -> Result<(), Failure> {
    loop {
        match renew(client, id).await {
            Ok(answer) if answer.ttl <= 0 => {
                return Err(Failure::new(exit::BAD_CONNECTION, NOT_FOUND));
            }
            Ok(answer) => return session.printer.lease_keep_alive(&answer),
            Err(status) if is_misconfigured(&status) => return Err(unanswered(status)),
            Err(status) if is_retryable(&status) => tokio::time::sleep(RENEW_PAUSE_MIN).await,
            Err(status) => return Err(unanswered(status)),
        }
    }
}
