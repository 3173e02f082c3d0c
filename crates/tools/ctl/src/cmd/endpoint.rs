//! `endpoint …`: sends a request to each endpoint separately.

use std::time::{Duration, Instant};

use ferrite_cli::program::Invocation;
use ferrite_client::status_reader::read_all;
use ferrite_client::survey::{self, Answer};
use ferrite_client::{Client, Status, connect_errors, describe, pb};
use ferrite_diagnosis::{Severity, Witness};
use tokio::task::JoinSet;

use crate::connect_advice::explain;
use crate::console;
use crate::exit::{self, Failure};
use crate::go_text;
use crate::output::{EndpointResponse, Health};
use crate::session::Session;

/// Returns the given endpoints or, with `--cluster`, those of all members.
pub async fn endpoints(session: &Session) -> Result<Vec<String>, Failure> {
    Ok(endpoints_and_members(session).await?.0)
}

async fn endpoints_and_members(
    session: &Session,
) -> Result<(Vec<String>, Vec<pb::Member>), Failure> {
    // As in etcd, a failed discovery is an error even if its result is not used.
    session.members().await?;
    if !session.values.bool("cluster") {
        return Ok((session.endpoints.clone(), Vec::new()));
    }
    let client = session.client().await?;
    let members = client.members().await.map_err(|status| {
        let text = format!(
            "failed to fetch endpoints from etcd cluster member list: {}",
            describe(&status)
        );
        Failure::of_call(exit::ERROR, text, &status)
    })?;
    let urls = members.iter().flat_map(|m| m.client_urls.clone());
    Ok((urls.collect(), members))
}

/// `endpoint health`.
pub async fn health(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let mut checks = JoinSet::new();
    for (index, endpoint) in endpoints(session).await?.into_iter().enumerate() {
        let client = match session.client_at(&endpoint).await {
            Ok(client) => Ok(client),
            Err(failure) if failure.code == exit::BAD_CONNECTION => Err(failure),
            Err(failure) => return Err(failure),
        };
        let timeout = session.command_timeout();
        checks.spawn(async move {
            let (health, cause) = match client {
                Ok(client) => {
                    let health = check(endpoint, &client, timeout).await;
                    let errors = client.channel().connect_errors();
                    let cause = Failure::silent(exit::ERROR).because(&errors).cause;
                    (health, cause)
                }
                Err(failure) => {
                    let health = Health {
                        endpoint,
                        healthy: false,
                        took: String::new(),
                        error: failure.message.unwrap_or_default(),
                    };
                    (health, failure.cause)
                }
            };
            (index, health, cause)
        });
    }
    let mut checked = checks.join_all().await;
    checked.sort_by_key(|(index, ..)| *index);
    let (list, causes): (Vec<Health>, Vec<_>) = checked
        .into_iter()
        .map(|(_, health, cause)| (health, cause))
        .unzip();
    session.printer.health(&list)?;
    if list.iter().all(|h| h.error.is_empty()) {
        return Ok(());
    }
    let causes: Vec<String> = causes.into_iter().flatten().collect();
    Err(Failure {
        cause: (!causes.is_empty()).then(|| causes.join("\n")),
        ..Failure::new(exit::ERROR, "unhealthy cluster")
    })
}

/// If a call failed because its endpoint could not be reached, prints why the connection failed.
pub fn print_cause(status: &Status) {
    for error in connect_errors(status) {
        console::err(&explain(error));
    }
}

/// Does a linearizable read and then checks for alarms, both within one timeout.
async fn check(endpoint: String, client: &Client, timeout: Duration) -> Health {
    let start = Instant::now();
    let read = client.read_health().await;
    let took = go_text::duration(start.elapsed());
    let mut error = read.err().as_ref().map(describe).unwrap_or_default();
    if error.is_empty() {
        let left = timeout.saturating_sub(start.elapsed());
        match tokio::time::timeout(left, client.alarms()).await {
            Ok(Ok(response)) if response.alarms.is_empty() => {}
            Ok(Ok(response)) => {
                error.push_str("Active Alarm(s): ");
                for alarm in &response.alarms {
                    error.push_str(match alarm.alarm() {
                        pb::AlarmType::Nospace => "NOSPACE ",
                        pb::AlarmType::Corrupt => "CORRUPT ",
                        pb::AlarmType::None => "UNKNOWN ",
                    });
                }
            }
            Ok(Err(_)) | Err(_) => error.push_str("Unable to fetch the alarm list"),
        }
    }
    Health {
        endpoint,
        healthy: error.is_empty(),
        took,
        error,
    }
}

/// `endpoint status`.
pub async fn status(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let mut list = Vec::new();
    let (endpoints, members) = endpoints_and_members(session).await?;
    let asked = endpoints.len();
    let mut clients = Vec::new();
    for endpoint in &endpoints {
        clients.push(session.client_at(endpoint).await?);
    }
    for reading in read_all(clients, None).await {
        let endpoint = reading.endpoint;
        match reading.status {
            Ok(response) => list.push(EndpointResponse { endpoint, response }),
            Err(status) => {
                print_cause(&status);
                console::err(&format!(
                    "Failed to get the status of endpoint {endpoint} ({})",
                    describe(&status)
                ));
            }
        }
    }
    session.printer.status(&list)?;
    if session.values.bool("cluster") {
        print_notes(session, &members, &list).await?;
    }
    if list.len() < asked {
        return Err(Failure::silent(exit::ERROR));
    }
    Ok(())
}

/// Prints what is wrong with the cluster. The table names the members by their endpoints, and so do the notes.
async fn print_notes(
    session: &Session,
    members: &[pb::Member],
    list: &[EndpointResponse<pb::StatusResponse>],
) -> Result<(), Failure> {
    let statuses = list
        .iter()
        .map(|it| (it.endpoint.clone(), Ok(it.response.clone())));
    let mut answers = Answer::of_all(members, &Vec::from_iter(statuses));
    for answer in answers.iter_mut().filter(|it| it.status.is_ok()) {
        answer.listed.name.clone_from(&answer.endpoint);
    }
    let (witnesses, tls) = (Witness::all_in(members), session.http_tls()?);
    let facts = survey::confirmed_facts(&answers, &witnesses, tls.as_deref()).await;
    for witness in facts.witnesses.iter().filter(|w| !w.is_away()) {
        let (name, state) = (&witness.name, witness.state());
        console::err(&format!("Info: the witness {name} is {state}"));
    }
    for finding in ferrite_diagnosis::state(&facts) {
        let is_info = finding.severity == Severity::Info;
        console::err(&format!(
            "{}: {finding}",
            if is_info { "Info" } else { "Note" }
        ));
    }
    Ok(())
}

/// `endpoint hashkv`.
pub async fn hash_kv(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let request = pb::HashKvRequest {
        revision: session.values.int("rev"),
    };
    let mut list = Vec::new();
    let mut failed = None;
    for endpoint in endpoints(session).await? {
        let client = session.client_at(&endpoint).await?;
        match client.maintenance().hash_kv(request).await {
            Ok(response) => list.push(EndpointResponse {
                endpoint,
                response: response.into_inner(),
            }),
            Err(status) => {
                print_cause(&status);
                let error = describe(&status);
                console::err(&format!(
                    "Failed to get the hash of endpoint {endpoint} ({error})"
                ));
                failed = Some(error);
            }
        }
    }
    session.printer.hash_kv(&list)?;
    match failed {
        Some(error) => Err(Failure::new(exit::ERROR, error)),
        None => Ok(()),
    }
}
