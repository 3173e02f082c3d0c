//! Health probes: they measure round-trip times and periodically log an unreachable peer.

use std::sync::Arc;
use std::time::Duration;

use ferrite_go_text as go_text;
use http::{Method, Request, StatusCode};
use serde::Deserialize;
use tokio::time::Instant;

use crate::body::full_body;
use crate::client::{Conn, FetchError, Timeouts};
use crate::format::hex;
use crate::peer::Peer;
use crate::url::PeerUrl;

/// Interval between probes of a healthy peer. It is below the read timeout, so that idle connections stay open.
const INTERVAL: Duration = Duration::from_secs(4);
/// Interval between probes of an unhealthy peer, and thus between its log lines.
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(5);
/// Shortest interval between probes that events trigger.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(200);
/// A peer that has not responded yet is logged as unhealthy only after this time.
const GRACE: Duration = Duration::from_secs(5);
const ANSWER_LIMIT: usize = 4096;

/// etcd probes with two HTTP clients and names them in its log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundTripper {
    RaftMessage,
    Snapshot,
}

impl RoundTripper {
    fn name(self) -> &'static str {
        match self {
            RoundTripper::RaftMessage => "ROUND_TRIPPER_RAFT_MESSAGE",
            RoundTripper::Snapshot => "ROUND_TRIPPER_SNAPSHOT",
        }
    }
}

#[derive(Deserialize)]
struct Health {
    #[serde(rename = "OK")]
    ok: bool,
}

pub(crate) async fn run(peer: Arc<Peer>, tripper: RoundTripper) {
    let config = &peer.core.config;
    // With the usual dial timeout of two seconds, the interval and this limit together stay below the five seconds
    // within which a lost peer must be logged.
    let limit =
        (config.dial_timeout * 9 / 20).clamp(Duration::from_millis(900), Duration::from_secs(4));
    let started = Instant::now();
    let mut changes = peer.status.subscribe();
    let mut kept: Option<Conn> = None;
    let mut was_healthy = false;
    let mut logged: Option<Instant> = None;
    loop {
        let begun = Instant::now();
        changes.mark_unchanged();
        let result = match peer.picker.pick() {
            None => Err("the member has no peer URL that can be used".to_owned()),
            Some(url) => {
                let keep = tripper == RoundTripper::Snapshot;
                let work = probe(&peer, &url, &mut kept, keep);
                match tokio::time::timeout(limit, work).await {
                    Ok(Ok(())) => Ok(()),
                    Ok(Err(error)) => Err(error.to_string()),
                    Err(_) => Err(format!("no answer to the probe of {url} within {limit:?}")),
                }
            }
        };
        let next = match result {
            Ok(()) => {
                let rtt = begun.elapsed();
                peer.rtt.observe(rtt);
                peer.counters.rtt_seconds.observe(rtt);
                was_healthy = true;
                logged = None;
                begun + INTERVAL
            }
            Err(error) => {
                kept = None;
                let now = Instant::now();
                let due = match logged {
                    Some(at) => now >= at + UNHEALTHY_INTERVAL - PROBE_PAUSE_MIN,
                    None => was_healthy || now >= started + GRACE,
                };
                if due {
                    tracing::warn!(
                        "round-tripper-name" = tripper.name(),
                        "remote-peer-id" = hex(peer.id),
                        rtt = go_text::duration(peer.rtt.get().unwrap_or_default()),
                        error,
                        "prober detected unhealthy status"
                    );
                    logged = Some(now);
                }
                match logged {
                    // End the next probe no later than its log line is due.
                    Some(at) if error_is_slow(now, begun, limit) => at + UNHEALTHY_INTERVAL - limit,
                    Some(at) => at + UNHEALTHY_INTERVAL,
                    None => (started + GRACE).max(begun + PROBE_PAUSE_MIN),
                }
            }
        };
        tokio::time::sleep_until(begun + PROBE_PAUSE_MIN).await;
        let _ = tokio::time::timeout_at(next, async {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
        .await;
    }
}

fn error_is_slow(now: Instant, begun: Instant, limit: Duration) -> bool {
    now.duration_since(begun) >= limit
}

async fn probe(
    peer: &Peer,
    url: &PeerUrl,
    kept: &mut Option<Conn>,
    keep: bool,
) -> Result<(), FetchError> {
    let usable = match kept.take() {
        Some(conn) => conn.ready().await,
        None => None,
    };
    // The idle connection may belong to an earlier process of the peer. Only a new connection shows the peer's
    // current state.
    if let Some(mut conn) = usable
        && send_probe(&mut conn, url).await.is_ok()
    {
        *kept = Some(conn);
        return Ok(());
    }
    let limits = Timeouts {
        dial: peer.core.config.dial_timeout,
        read: None,
        write: None,
    };
    let mut conn = Conn::open(&*peer.core.connector, url, limits).await?;
    send_probe(&mut conn, url).await?;
    if keep {
        *kept = Some(conn);
    }
    Ok(())
}

async fn send_probe(conn: &mut Conn, url: &PeerUrl) -> Result<(), FetchError> {
    let request = Request::builder()
        .method(Method::GET)
        .uri("/raft/probing")
        .header(http::header::HOST, url.authority())
        .body(full_body(""))?;
    let (parts, mut body) = conn.send(request).await?.into_parts();
    let body = conn.collect(&mut body, ANSWER_LIMIT).await?;
    let unhealthy = |text: String| FetchError::Status {
        url: url.to_string(),
        status: parts.status,
        text,
    };
    if parts.status != StatusCode::OK {
        return Err(unhealthy(
            String::from_utf8_lossy(&body).trim_end().to_owned(),
        ));
    }
    let health: Health = serde_json::from_slice(&body).map_err(|error| FetchError::Json {
        url: url.to_string(),
        error,
    })?;
    if !health.ok {
        return Err(unhealthy("the peer says that it is not healthy".to_owned()));
    }
    Ok(())
}
