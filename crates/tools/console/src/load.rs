//! The load of all members together, for the view "Load".

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ferrite_client::Status;
use ferrite_client::ferritepb::load_request::Window;
use ferrite_client::ferritepb::{self, KeyLoad, Load, LoadRequest, SlowRequest};
use ferrite_client::insight::{ClusterLoad, merge_loads};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::api::explain;
use crate::members::{MEMBER_TIMEOUT, Members};

/// Number of rows in each list.
const ROWS: usize = 10;
/// Number of rows that each member sends. A row may be heavy only in the sum of all members.
const MEMBER_ROWS: u32 = 50;

/// Answers `{period}`. Members that do not answer are listed in `missing`, each with its error.
pub async fn answer(members: &Members, request: &Value) -> Result<Value, Status> {
    let window = if request["period"] == "hour" {
        Window::Hour
    } else {
        Window::Minute
    };
    let calls = members
        .all()
        .await?
        .into_iter()
        .map(async |(name, member)| {
            let mut request = tonic::Request::new(LoadRequest {
                window: window.into(),
                limit: MEMBER_ROWS,
            });
            request.set_timeout(MEMBER_TIMEOUT);
            match member {
                Ok(member) => (name, member.client.insight().load(request).await),
                Err(status) => (name, Err(status)),
            }
        });
    let (mut responses, mut missing) = (Vec::new(), Vec::new());
    for (name, result) in join_all(calls).await {
        match result {
            Ok(response) => responses.push((name, response.into_inner())),
            Err(status) => missing.push(json!({"name": name, "code": i32::from(status.code()), "message": explain(&status)})),
        }
    }
    let answered = responses.len();
    let mut all = merge_loads(responses, ROWS);
    // The page asks every two seconds. On a quiet cluster, that would hide the clients that the user looks for.
    let is_console = |client: &ferritepb::Client| client.user_agent == crate::USER_AGENT;
    (all.load.clients).sort_by_key(|row| row.client.as_ref().is_some_and(is_console));
    let figures = |load: Option<Load>| figures(load.unwrap_or_default(), all.load.covered_millis);
    let key =
        |row: &KeyLoad| json!({"name": STANDARD.encode(&row.name), "load": figures(row.load)});
    let clients = all.load.clients.iter().map(|row| {
        json!({"client": client(&all, row.client.as_ref()), "prefix": STANDARD.encode(&row.prefix), "load": figures(row.load)})
    });
    Ok(json!({
        "answered": answered,
        "missing": missing,
        "total": figures(all.load.total),
        "clients": clients.collect::<Value>(),
        "prefixes": all.load.prefixes.iter().map(key).collect::<Value>(),
        "keys": all.load.keys.iter().map(key).collect::<Value>(),
        "slowest": all.load.slowest.iter().map(|request| slow(&all, request)).collect::<Value>(),
    }))
}

/// Requests, bytes and reads of history are rates for one second.
fn figures(load: Load, covered_millis: u64) -> Value {
    let rate = |count: u64| count as f64 * 1000.0 / covered_millis.max(1) as f64;
    json!({
        "weight": load.weight(),
        "requests": rate(load.requests),
        "bytesIn": rate(load.bytes_in),
        "bytesOut": rate(load.bytes_out),
        "historyReads": rate(load.history_reads),
        "meanMicros": load.waited_micros / load.requests.max(1),
        "errors": load.errors,
        "watchers": load.watchers,
        "lag": load.watcher_lag,
    })
}

fn client(all: &ClusterLoad, client: Option<&ferritepb::Client>) -> Value {
    let client = client.cloned().unwrap_or_default();
    json!({"user": client.user, "address": client.address, "agent": client.user_agent, "member": all.member_of(&client)})
}

fn slow(all: &ClusterLoad, request: &SlowRequest) -> Value {
    let stages = request
        .stages
        .iter()
        .map(|stage| json!({"name": stage.name, "micros": stage.micros}));
    json!({
        "startMillis": request.start_unix_micros / 1000,
        "micros": request.micros,
        "method": request.method,
        "client": client(all, request.client.as_ref()),
        "key": STANDARD.encode(&request.key),
        "isRange": !request.range_end.is_empty(),
        "error": request.error,
        "stages": stages.collect::<Value>(),
    })
}
