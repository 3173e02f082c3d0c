//! Asks processes that serve no gRPC what they wait for. They tell it in their metrics, over HTTP/1.
//!
//! The page names no address: only the members' client URLs and the user's endpoints are asked.

use std::time::Duration;

use ferrite_client::http1::Http1;
use ferrite_client::{Status, metrics};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::Options;
use crate::members::Members;

/// Time limit for a process. Most silent members have stopped, and each sample of the page waits for them.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the lines of `ferrite_member_waiting` for each decimal ID in `members`, or without that list for each endpoint.
pub async fn answer(
    members: &Members,
    options: &Options,
    request: &Value,
) -> Result<Value, Status> {
    let targets: Vec<(String, String)> = match request["members"].as_array() {
        Some(ids) => (members.list().await?.into_iter())
            .filter_map(|m| Some((m.id.to_string(), m.client_urls.into_iter().next()?)))
            .filter(|(id, _)| ids.iter().any(|wanted| wanted == id))
            .collect(),
        None => options
            .endpoints
            .iter()
            .map(|endpoint| (endpoint.clone(), endpoint.clone()))
            .collect(),
    };
    let http = Http1 {
        tls: options.http_tls.as_deref(),
        timeout: TIMEOUT,
    };
    let pages = targets.into_iter().map(async |(key, endpoint)| {
        let response = http.get(&endpoint, metrics::PATH).await.ok()?;
        let page = String::from_utf8_lossy(response.body());
        let lines = page
            .split_inclusive('\n')
            .filter(|line| line.starts_with("ferrite_member_waiting{"));
        Some((key, json!(lines.collect::<String>())))
    });
    Ok(join_all(pages).await.into_iter().flatten().collect())
}
