//! What fills the database, for the view "Size".

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ferrite_client::ferritepb::{Usage, UsageRequest};
use ferrite_client::insight::{self, UsageReport};
use ferrite_client::{Client, Code, Status};
use serde_json::{Value, json};

use crate::api::bytes_of;
use crate::members::Members;

/// Number of entries on the first level. More do not fit a map.
const ENTRIES: u32 = 50;
/// Number of entries on the second level, which are drawn inside the others.
const INNER_ENTRIES: u32 = 300;
/// Number of largest keys.
const LARGEST_KEYS: u32 = 10;

/// Answers `{prefix, separator, inner, scan}`. `inner` asks for the second level below the prefix.
///
/// If no member has the service, the error is `UNIMPLEMENTED`, unless `scan` permits reading all keys.
pub async fn answer(client: &Client, members: &Members, request: &Value) -> Result<Value, Status> {
    let is_inner = request["inner"] == true;
    let asked = UsageRequest {
        prefix: bytes_of(&request["prefix"])?.into(),
        separator: bytes_of(&request["separator"])?.into(),
        depth: if is_inner { 2 } else { 1 },
        limit: if is_inner { INNER_ENTRIES } else { ENTRIES },
        largest_keys: LARGEST_KEYS,
    };
    let report = match from_index(client, members, &asked).await {
        Err(status) if status.code() == Code::Unimplemented && request["scan"] == true => {
            insight::usage(client, asked, |_| ()).await?
        }
        report => report?,
    };
    let response = report.response;
    Ok(json!({
        "hasHistory": report.has_history,
        "total": entry(&response.total.unwrap_or_default()),
        "entries": response.entries.iter().map(entry).collect::<Value>(),
        "rest": entry(&response.rest.unwrap_or_default()),
        "more": response.rest_entries,
        "largest": response.largest_keys.iter().map(entry).collect::<Value>(),
    }))
}

/// Asks any member. If that one runs etcd, asks the others.
async fn from_index(
    client: &Client,
    members: &Members,
    request: &UsageRequest,
) -> Result<UsageReport, Status> {
    let mut answer = client.insight().usage(request.clone()).await;
    let runs_etcd = |answer: &Result<_, Status>| matches!(answer, Err(status) if status.code() == Code::Unimplemented);
    if runs_etcd(&answer) {
        for member in members
            .all()
            .await?
            .into_iter()
            .flat_map(|(_, member)| member)
        {
            match member.client.insight().usage(request.clone()).await {
                Err(status)
                    if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {}
                other => answer = other,
            }
            if !runs_etcd(&answer) {
                break;
            }
        }
    }
    Ok(UsageReport {
        response: answer?.into_inner(),
        has_history: true,
    })
}

fn entry(usage: &Usage) -> Value {
    json!({
        "name": STANDARD.encode(&usage.name),
        "isKey": usage.is_key,
        "keys": usage.keys,
        "live": usage.live_bytes,
        "history": usage.history_bytes,
    })
}
